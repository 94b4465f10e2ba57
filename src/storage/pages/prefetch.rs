//! CPU cache prefetching.
//!
//! It is in `pages` because that is the lowest module that needs it; `mvcc` uses it too.

/// Maximum lookups that run in lockstep: what they prefetch must stay in the L1 cache until it is read.
pub const PREFETCH_BATCH: usize = 32;
/// Bytes of a cache line.
pub const LINE_BYTES: usize = 64;

/// Prefetches `lines` cache lines starting at `address`. This is only a hint, so any address is allowed.
fn prefetch<T>(address: *const T, lines: usize) {
    for line in 0..lines {
        let address = address.cast::<i8>().wrapping_add(line * LINE_BYTES);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch has no observable effect and never faults.
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address);
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = address;
    }
}

/// Prefetches up to `lines` cache lines of `bytes`.
pub fn prefetch_bytes(bytes: &[u8], lines: usize) {
    prefetch(bytes.as_ptr(), bytes.len().div_ceil(LINE_BYTES).min(lines));
}

/// Prefetches the memory that a sequential writer reaches a few appends after `appended`. The hardware prefetcher stops
/// at page boundaries, and the next atomic operation would wait for every store that missed the cache.
pub fn prefetch_ahead_of(appended: &[u8]) {
    const DISTANCE_LINES: usize = 16;
    let distance = appended.len().max(DISTANCE_LINES * LINE_BYTES);
    let lines = appended.len().div_ceil(LINE_BYTES).min(DISTANCE_LINES);
    prefetch(appended.as_ptr().wrapping_add(distance), lines);
}

/// Prefetches the first `lines` cache lines at each of the first [`PREFETCH_BATCH`] addresses.
///
/// A prefetch waits for address translation. With gigabytes of data a TLB miss costs as much as a cache miss, and more
/// on a virtual machine. Translations overlap only if few instructions separate them, so all addresses are computed
/// first, and all first lines are prefetched before any second line.
pub fn prefetch_all<T>(pieces: impl Iterator<Item = *const T>, lines: usize) {
    let mut addresses = [std::ptr::null::<u8>(); PREFETCH_BATCH];
    let mut count = 0;
    for (address, piece) in addresses.iter_mut().zip(pieces) {
        *address = piece.cast();
        count += 1;
    }
    for address in &addresses[..count] {
        prefetch(*address, 1);
    }
    for address in &addresses[..count] {
        prefetch(address.wrapping_add(LINE_BYTES), lines - 1);
    }
}
