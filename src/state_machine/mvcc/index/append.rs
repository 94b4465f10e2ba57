//! A fixed-capacity, append-only byte block with one writer and any number of concurrent readers.
//!
//! The writer copies bytes after the filled part and then stores the new length with release ordering. A reader loads
//! the length with acquire ordering and takes slices below it. Bytes below the length never change, so a slice stays
//! valid as long as the block. Cost: one copy per append, one load per read.

#[cfg(loom)]
use loom::{
    cell::UnsafeCell,
    sync::Arc,
    sync::atomic::{AtomicUsize, Ordering},
};
#[cfg(not(loom))]
use std::{
    cell::UnsafeCell,
    sync::Arc,
    sync::atomic::{AtomicUsize, Ordering},
};

/// The readers' side of an append-only byte block.
pub(crate) struct AppendOnlyBlock {
    bytes: Box<[UnsafeCell<u8>]>,
    length: AtomicUsize,
    #[cfg(not(loom))]
    _tallied: ringd_memory::tally::Tallied,
}

// SAFETY: bytes at or above `length` are touched by the one `AppendOnlyBlockWriter` alone (it can't be cloned); bytes
// below it are only read. The release store of `length` orders the writer's copies before any reader's acquire load
// that sees it.
unsafe impl Sync for AppendOnlyBlock {}

/// The writing side of a block. There is one per block.
pub(crate) struct AppendOnlyBlockWriter {
    block: Arc<AppendOnlyBlock>,
}

impl AppendOnlyBlock {
    /// The bytes appended to the block so far.
    #[cfg(not(loom))]
    pub(crate) fn filled(&self) -> &[u8] {
        let length = self.length.load(Ordering::Acquire);
        let start = self.bytes.as_ptr().cast::<u8>();
        // SAFETY: `length` never exceeds the capacity, the bytes below it are initialised (the block is zeroed at
        // creation) and nobody writes to them any more.
        unsafe { std::slice::from_raw_parts(start, length) }
    }

    /// Returns a copy, so that loom can check the access to each byte.
    #[cfg(loom)]
    pub(crate) fn filled(&self) -> Vec<u8> {
        let filled = &self.bytes[..self.length.load(Ordering::Acquire)];
        // SAFETY: nobody writes to the bytes below `length` any more; loom checks the accesses.
        filled.iter().map(|byte| byte.with(|byte| unsafe { *byte })).collect()
    }

    /// Bytes the block can hold.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.len()
    }
}

impl AppendOnlyBlockWriter {
    /// A new block of `capacity` bytes. Untouched memory of a large block is not resident.
    pub(crate) fn new(capacity: usize) -> AppendOnlyBlockWriter {
        AppendOnlyBlockWriter {
            block: Arc::new(AppendOnlyBlock {
                bytes: zeroed(capacity),
                length: AtomicUsize::new(0),
                #[cfg(not(loom))]
                _tallied: ringd_memory::tally::EVENT_BLOCKS.count(capacity),
            }),
        }
    }

    /// Reuses the memory of `block` for an empty block, if there is no other reference to it.
    #[cfg(not(loom))]
    pub(crate) fn reuse(mut block: Arc<AppendOnlyBlock>) -> Result<AppendOnlyBlockWriter, Arc<AppendOnlyBlock>> {
        match Arc::get_mut(&mut block) {
            Some(unique) => *unique.length.get_mut() = 0,
            None => return Err(block),
        }
        Ok(AppendOnlyBlockWriter { block })
    }

    /// The readers' side of the block.
    pub(crate) fn block(&self) -> &Arc<AppendOnlyBlock> {
        &self.block
    }

    /// The block's remaining capacity, in bytes.
    pub(crate) fn free(&self) -> usize {
        self.block.capacity() - self.length()
    }

    /// The number of bytes appended to the block.
    pub(crate) fn length(&self) -> usize {
        self.block.length.load(Ordering::Relaxed)
    }

    /// Lets `fill` write the next `length` bytes and makes them readable. Panics if they do not fit.
    pub(crate) fn append(&mut self, length: usize, fill: impl FnOnce(&mut [u8])) {
        let start = self.length();
        assert!(
            length <= self.block.capacity() - start,
            "append of {length} bytes to a block with {} free",
            self.free()
        );
        // SAFETY: the bytes are above `length`, where only this writer, which is borrowed mutably, reads or writes.
        unsafe { with_bytes(&self.block.bytes[start..start + length], fill) };
        self.block.length.store(start + length, Ordering::Release);
    }
}

#[cfg(not(loom))]
fn zeroed(capacity: usize) -> Box<[UnsafeCell<u8>]> {
    let bytes = vec![0u8; capacity].into_boxed_slice();
    // SAFETY: `UnsafeCell<u8>` has the layout of `u8`, so the allocation is one of `[UnsafeCell<u8>]` as well.
    unsafe { Box::from_raw(Box::into_raw(bytes) as *mut [UnsafeCell<u8>]) }
}

#[cfg(loom)]
fn zeroed(capacity: usize) -> Box<[UnsafeCell<u8>]> {
    (0..capacity).map(|_| UnsafeCell::new(0)).collect()
}

/// Passes `bytes` to `fill` as a mutable slice.
///
/// # Safety
/// No other access to them may be concurrent with the call.
#[cfg(not(loom))]
unsafe fn with_bytes(bytes: &[UnsafeCell<u8>], fill: impl FnOnce(&mut [u8])) {
    let start = UnsafeCell::raw_get(bytes.as_ptr());
    // SAFETY: the bytes are in bounds and initialised, and the caller guarantees exclusive access.
    // `UnsafeCell::raw_get` preserves write permission.
    fill(unsafe { std::slice::from_raw_parts_mut(start, bytes.len()) });
}

/// # Safety
/// Same as the non-loom version; loom reports a violation as a race.
#[cfg(loom)]
unsafe fn with_bytes(bytes: &[UnsafeCell<u8>], fill: impl FnOnce(&mut [u8])) {
    let mut copy = vec![0; bytes.len()];
    fill(&mut copy);
    for (byte, value) in bytes.iter().zip(copy) {
        // SAFETY: loom checks the access.
        byte.with_mut(|byte| unsafe { *byte = value });
    }
}

#[cfg(test)]
#[cfg(loom)]
mod model {
    use super::*;

    #[test]
    fn readers_see_whole_appends() {
        loom::model(|| {
            let mut writer = AppendOnlyBlockWriter::new(3);
            let block = writer.block().clone();
            let reader = loom::thread::spawn(move || {
                for _ in 0..2 {
                    let filled = block.filled();
                    assert_eq!(filled, &[1, 2, 3][..filled.len()]);
                    assert_ne!(filled.len(), 1, "half an append");
                }
            });
            writer.append(2, |bytes| bytes.copy_from_slice(&[1, 2]));
            writer.append(1, |bytes| bytes[0] = 3);
            reader.join().unwrap();
            assert_eq!(writer.block().filled(), [1, 2, 3]);
        });
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;

    #[test]
    fn appends_up_to_capacity() {
        let mut writer = AppendOnlyBlockWriter::new(4);
        writer.append(3, |bytes| bytes.copy_from_slice(b"abc"));
        writer.append(0, |_| {});
        writer.append(1, |bytes| bytes[0] = b'd');
        assert_eq!(writer.block().filled(), b"abcd");
        assert_eq!(writer.free(), 0);
    }

    #[test]
    #[should_panic(expected = "append of 2 bytes")]
    fn append_beyond_capacity_panics() {
        AppendOnlyBlockWriter::new(1).append(2, |_| {});
    }

    /// Readers on other threads see only whole appends, and never a byte change.
    #[test]
    fn readers_see_whole_appends() {
        const RECORDS: usize = 20_000;
        let mut writer = AppendOnlyBlockWriter::new(RECORDS * 8);
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let block = writer.block().clone();
                std::thread::spawn(move || {
                    let mut seen = 0;
                    while seen < RECORDS {
                        let filled = block.filled();
                        assert_eq!(filled.len() % 8, 0);
                        for (number, record) in filled.as_chunks::<8>().0.iter().enumerate().skip(seen) {
                            assert_eq!(u64::from_le_bytes(*record), number as u64);
                        }
                        seen = filled.len() / 8;
                    }
                })
            })
            .collect();
        for number in 0..RECORDS as u64 {
            writer.append(8, |bytes| bytes.copy_from_slice(&number.to_le_bytes()));
        }
        for reader in readers {
            reader.join().unwrap();
        }
    }
}
