//! A byte buffer aligned for O_DIRECT.

use ringd_memory::tally::{DISK_BUFFERS, Tallied};
use std::ops::{Deref, DerefMut};

/// Alignment of address, offset and length for O_DIRECT. A device that needs more gets buffered I/O.
pub const ALIGNMENT: usize = 4096;

/// Whether all bytes are zero. Uses slice comparison, which stays fast in debug builds, where tests scan whole
/// segments.
pub fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; ALIGNMENT] = [0; ALIGNMENT];
    bytes.chunks(ALIGNMENT).all(|piece| *piece == ZEROS[..piece.len()])
}

/// A zeroed, owned, 4096-byte aligned buffer whose length is a multiple of 4096.
pub struct AlignedBuffer {
    /// Over-allocated by one alignment and never grown, so that the aligned part never moves.
    bytes: Vec<u8>,
    start: usize,
    length: usize,
    _tallied: Tallied,
}

impl AlignedBuffer {
    /// A zeroed buffer of `length` bytes rounded up to the alignment.
    pub fn zeroed(length: usize) -> AlignedBuffer {
        AlignedBuffer::zeroed_with_alignment(length, ALIGNMENT)
    }

    /// Like [`AlignedBuffer::zeroed`], at an address that is a multiple of `alignment`, a power of two from 4096 up.
    pub fn zeroed_with_alignment(length: usize, alignment: usize) -> AlignedBuffer {
        let length = length.next_multiple_of(ALIGNMENT);
        let mut bytes = vec![0u8; length + alignment];
        let start = bytes.as_ptr().align_offset(alignment);
        assert!(alignment >= ALIGNMENT && start <= alignment);
        bytes.truncate(start + length);
        AlignedBuffer {
            bytes,
            start,
            length,
            _tallied: DISK_BUFFERS.count(length + alignment),
        }
    }

    /// The maximum length that the buffer can have without reallocating.
    pub fn capacity(&self) -> usize {
        (self.bytes.len() - self.start) / ALIGNMENT * ALIGNMENT
    }

    /// Resizes the buffer to `length`, rounded up to the alignment, which must fit its capacity. The contents are
    /// unspecified.
    pub fn with_length(mut self, length: usize) -> AlignedBuffer {
        let length = length.next_multiple_of(ALIGNMENT);
        assert!(length <= self.capacity());
        self.length = length;
        self
    }
}

impl Clone for AlignedBuffer {
    fn clone(&self) -> AlignedBuffer {
        let mut copy = AlignedBuffer::zeroed(self.length);
        copy.copy_from_slice(self);
        copy
    }
}

impl std::fmt::Debug for AlignedBuffer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "AlignedBuffer({} bytes)", self.length)
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.length]
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + self.length]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_aligned_and_rounded_up() {
        for length in [1, 4096, 4097, 1 << 20] {
            let buffer = AlignedBuffer::zeroed(length);
            assert_eq!(buffer.as_ptr() as usize % ALIGNMENT, 0);
            assert_eq!(buffer.len(), length.next_multiple_of(ALIGNMENT));
            assert!(buffer.capacity() >= buffer.len());
            let shorter = buffer.with_length(1);
            assert_eq!(shorter.len(), ALIGNMENT);
            assert_eq!(shorter.as_ptr() as usize % ALIGNMENT, 0);
        }
    }
}
