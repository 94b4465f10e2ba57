//! Combinable CRC-32C: computes the checksum of a long byte sequence from the checksums and lengths of its parts, like
//! zlib's `crc32_combine`, so that unchanged parts need not be read again.

use ringd_disk::crc::crc32c_append;

/// The CRC-32C polynomial. Like all polynomials in this file, it has the coefficient of x^0 in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Element `[n][digit]` is x^(8 · digit · 256^n) modulo the polynomial: the factor that shifts a checksum past
/// digit · 256^n appended bytes.
static SHIFT_FACTORS: [[u32; 256]; 8] = {
    let mut factors = [[1 << 31; 256]; 8];
    let mut unit = 1 << (31 - 8);
    let mut n = 0;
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
    let mut product = 0;
    let mut bit = 1 << 31;
    while bit != 0 {
        // Masks instead of branches, which would be mispredicted half of the time.
        product ^= right & ((left & bit != 0) as u32).wrapping_neg();
        right = (right >> 1) ^ (POLYNOMIAL & (right & 1).wrapping_neg());
        bit >>= 1;
    }
    product
}

/// Element `[n][byte]` is the remainder of that value of byte `n` in the high-degree half of a 64-bit product.
static REMAINDERS: [[u32; 256]; 4] = {
    let mut remainders = [[0; 256]; 4];
    let mut at = 0;
    while at < 4 * 256 {
        // The polynomial's lower terms are the remainder of x^32.
        remainders[at / 256][at % 256] = product((at as u32 % 256) << (at / 256 * 8), POLYNOMIAL);
        at += 1;
    }
    remainders
};

/// [`product`] without a loop over the bits. Each integer multiplication takes every fourth bit of the factors, so that
/// its carries stay in bits that are masked out.
fn fast_product(left: u32, right: u32) -> u32 {
    const EVERY_FOURTH: u64 = 0x1111_1111_1111_1111;
    let part = |factor: u32, offset: usize| u64::from(factor) & (EVERY_FOURTH << (offset % 4));
    let mut whole = 0;
    for offset in 0..4 {
        let sum = (0..4).fold(0, |sum, at| sum ^ (part(left, at) * part(right, 4 + offset - at)));
        whole |= (sum & (EVERY_FOURTH << offset)) << 1;
    }
    let high_degrees = REMAINDERS.iter().zip((whole as u32).to_le_bytes());
    high_degrees.fold((whole >> 32) as u32, |sum, (table, byte)| {
        sum ^ table[usize::from(byte)]
    })
}

/// The CRC-32C and the length of a byte sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    crc: u32,
    bytes: u64,
}

impl Checksum {
    /// The checksum of a sequence of `bytes` bytes whose CRC-32C is `crc`.
    pub(super) fn new(crc: u32, bytes: u64) -> Checksum {
        Checksum { crc, bytes }
    }

    /// The CRC-32C of the checksummed bytes.
    pub(super) fn crc(self) -> u32 {
        self.crc
    }

    /// The number of checksummed bytes.
    pub(super) fn bytes(self) -> u64 {
        self.bytes
    }

    /// Updates the checksum with `bytes`.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.crc = crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Combines two checksums, as if the bytes that `next` covers were appended.
    pub(super) fn append(&mut self, next: Checksum) {
        for (factors, digit) in SHIFT_FACTORS.iter().zip(next.bytes.to_le_bytes()) {
            if digit != 0 {
                self.crc = fast_product(factors[usize::from(digit)], self.crc);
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

    proptest::proptest! {
        #[test]
        fn fast_product_equals_bitwise_product(left: u32, right: u32) {
            for (left, right) in [(left, right), (left, u32::MAX), (u32::MAX, u32::MAX)] {
                assert_eq!(fast_product(left, right), product(left, right));
            }
        }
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
