//! A fast seeded generator of pseudo-random numbers and bytes (wyrand).

#[derive(Clone, Copy)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Seeds a generator. Every combination of `parts` gives an independent sequence.
    pub fn of(parts: &[u64]) -> SeededRng {
        SeededRng(parts.iter().fold(0, |state, part| SeededRng(state ^ part).next()))
    }

    #[inline]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x2d35_8dcc_aa6c_78a5);
        let product = u128::from(self.0) * u128::from(self.0 ^ 0x8bb8_4b93_962e_acc9);
        product as u64 ^ (product >> 64) as u64
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    #[inline]
    pub fn fill(&mut self, bytes: &mut [u8]) {
        let (words, rest) = bytes.as_chunks_mut::<8>();
        for word in words {
            *word = self.next().to_le_bytes();
        }
        rest.copy_from_slice(&self.next().to_le_bytes()[..rest.len()]);
    }

    pub fn hex<const N: usize>(&mut self) -> [u8; N] {
        let mut digits = [0; N];
        self.fill(&mut digits);
        digits.map(|byte| b"0123456789abcdef"[usize::from(byte & 15)])
    }

    pub fn uuid(&mut self) -> [u8; 36] {
        let mut uuid = self.hex::<36>();
        for dash in [8, 13, 18, 23] {
            uuid[dash] = b'-';
        }
        uuid
    }
}
