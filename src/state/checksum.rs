//! Combinable CRC-32C: computes the checksum of a long byte sequence from the checksums and lengths of its parts, like
//! zlib's `crc32_combine`, so that unchanged parts need not be read again.

use crate::io::crc::crc32c_append;

/// The CRC-32C polynomial. Like all polynomials in this file, it has the coefficient of x^0 in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Element `[n][digit]` is x^(8 · digit · 256^n) modulo the polynomial: the factor that shifts a checksum past
/// digit · 256^n appended bytes.
static SHIFT_FACTORS: [[u32; 256]; 8] = {
    let (mut factors, mut unit, mut n) = ([[1 << 31; 256]; 8], 1 << (31 - 8), 0);
    while n < factors.len() {
        let mut digit = 1;
        while digit < 256 {
            factors[n][digit] = product(factors[n][digit - 1], unit);
            digit += 1;
        }
        unit = product(factors[n][255], unit);
        n += 1;
    }
    factors
};

const fn product(left: u32, mut right: u32) -> u32 {
    let (mut product, mut bit) = (0, 1 << 31);
    while bit != 0 {
        // Masks instead of branches, which would be mispredicted half of the time.
        product ^= right & ((left & bit != 0) as u32).wrapping_neg();
        right = (right >> 1) ^ (POLYNOMIAL & (right & 1).wrapping_neg());
        bit >>= 1;
    }
    product
}

/// The CRC-32C and the length of a byte sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    crc: u32,
    bytes: u64,
}

impl Checksum {
    /// The checksum of a sequence of `bytes` bytes whose CRC-32C is `crc`.
    pub fn new(crc: u32, bytes: u64) -> Checksum {
        Checksum { crc, bytes }
    }

    /// The CRC-32C of the checksummed bytes.
    pub fn crc(self) -> u32 {
        self.crc
    }

    /// The number of checksummed bytes.
    pub fn bytes(self) -> u64 {
        self.bytes
    }

    /// Updates the checksum with `bytes`.
    pub fn push(&mut self, bytes: &[u8]) {
        self.crc = crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Combines two checksums, as if the bytes that `next` covers were appended.
    pub fn append(&mut self, next: Checksum) {
        for (factors, digit) in SHIFT_FACTORS.iter().zip(next.bytes.to_le_bytes()) {
            if digit != 0 {
                self.crc = product(factors[usize::from(digit)], self.crc);
            }
        }
        self.crc ^= next.crc;
        self.bytes += next.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(bytes: &[u8]) -> Checksum {
        let mut checksum = Checksum::default();
        checksum.push(bytes);
        checksum
    }

    #[test]
    fn combined_checksum_equals_checksum_of_concatenation() {
        let data: Vec<u8> = (0..70_000u32).map(|at| (at.wrapping_mul(at) >> 5) as u8).collect();
        for splits in [
            [0, 0],
            [0, 1],
            [1, 2],
            [3, 69_999],
            [255, 256],
            [4096, 65_537],
            [70_000, 70_000],
        ] {
            let mut whole = of(&data[..splits[0]]);
            whole.append(of(&data[splits[0]..splits[1]]));
            whole.append(of(&data[splits[1]..]));
            assert_eq!(whole, of(&data), "split at {splits:?}");
            assert_eq!(whole.crc(), crc32c::crc32c(&data));
        }
    }
}
