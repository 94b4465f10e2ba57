//! Reads bytes from a failing disk, and finds a single flipped bit in them.

use ringd_disk::buffer::ALIGNMENT;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The longest block whose correction counts as exact. Other corruption of `n` bits passes for one flipped bit with a
/// chance of `n` in 2^32, which is 1 in 16 384 at this length.
pub(super) const CORRECTION_BYTES_MAX: usize = 32 << 10;
/// The CRC-32C polynomial, in the bit order of the checksum.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Reads a range of a file. What is unreadable or beyond the end reads as zeros, which the checksums then reject.
pub(super) fn read(file: &File, offset: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    if file.read_exact_at(&mut bytes, offset).is_err() {
        for (block, offset) in bytes.chunks_mut(ALIGNMENT).zip((offset..).step_by(ALIGNMENT)) {
            if file.read_exact_at(block, offset).is_err() {
                block.fill(0);
            }
        }
    }
    bytes
}

/// Flips the one bit of `bytes` that changes their CRC-32C by `difference`. Returns false if there is none.
///
/// A CRC is linear, so the change depends only on the bit's distance from the end. No two bits cause the same one.
pub(super) fn correct_bit(bytes: &mut [u8], difference: u32) -> bool {
    let mut change = POLYNOMIAL;
    for bit in (0..bytes.len() * 8).rev() {
        if change == difference {
            bytes[bit / 8] ^= 1 << (bit % 8);
            return true;
        }
        change = (change >> 1) ^ ((change & 1) * POLYNOMIAL);
    }
    false
}
