//! Counts buffers that pass between threads or outlive their owners, for the memory metrics.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The bytes of all buffers of one kind in this process.
#[derive(Debug)]
pub struct Tally(AtomicUsize);

/// Buffers of disk reads and writes.
pub static DISK_BUFFERS: Tally = Tally(AtomicUsize::new(0));
/// Blocks of events: in the event window, kept for reuse, or held by an old view.
pub static EVENT_BLOCKS: Tally = Tally(AtomicUsize::new(0));
/// Compressed values that await their checkpoint.
pub static COMPRESSION: Tally = Tally(AtomicUsize::new(0));

impl Tally {
    pub fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub fn count(&'static self, bytes: usize) -> Tallied {
        self.0.fetch_add(bytes, Relaxed);
        Tallied { tally: self, bytes }
    }
}

/// Bytes that count in a [`Tally`] until this is dropped.
#[derive(Debug)]
pub struct Tallied {
    tally: &'static Tally,
    bytes: usize,
}

impl Drop for Tallied {
    fn drop(&mut self) {
        self.tally.0.fetch_sub(self.bytes, Relaxed);
    }
}
