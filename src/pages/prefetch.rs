//! Asking the memory for something before it is needed.
//!
//! It stands here because this is the first module whose readers wait for memory; `mvcc` asks by it as well.

/// Most lookups that go together, step by step: what they ask for has to fit the nearest cache until it is looked at.
pub const TOGETHER: usize = 32;
/// Bytes of a cache line.
pub const LINE_BYTES: usize = 64;

/// Asks for the first `lines` cache lines of a piece of memory at `address`. A hint: any address will do.
fn prefetch<T>(address: *const T, lines: usize) {
    for line in 0..lines {
        let address = address.cast::<i8>().wrapping_add(line * LINE_BYTES);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch reads nothing that the program could see, and faults at no address.
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address);
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = address;
    }
}

/// Asks for up to `lines` cache lines of `bytes`.
pub fn prefetch_bytes(bytes: &[u8], lines: usize) {
    prefetch(bytes.as_ptr(), bytes.len().div_ceil(LINE_BYTES).min(lines));
}

/// Asks for the first `lines` cache lines of each of the first [`TOGETHER`] pieces of memory.
///
/// A prefetch waits until its address is translated, which among gigabytes takes as long as the memory does, and longer
/// on a virtual machine. Translations overlap only if few instructions lie between them: so all addresses are worked
/// out first, and each piece's first line goes before any second one.
pub fn prefetch_all<T>(pieces: impl Iterator<Item = *const T>, lines: usize) {
    let (mut addresses, mut count) = ([std::ptr::null::<u8>(); TOGETHER], 0);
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
