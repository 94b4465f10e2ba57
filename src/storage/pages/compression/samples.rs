//! A bounded random sample of the values of one key family or class, kept compressed.

use super::lz4::{Compressor, Lz4DictionarySource, decompress};

/// A value as an LZ4 block.
struct PackedValue {
    /// A hash of the value's position. The values with the lowest ranks are the sample.
    rank: u64,
    length: usize,
    block: Box<[u8]>,
}

impl PackedValue {
    fn new(rank: u64, value: &[u8], base: &[u8], compressor: &mut Compressor) -> PackedValue {
        let mut block = Vec::new();
        compressor.compress(value, Lz4DictionarySource::Content(base), &mut block);
        let length = value.len();
        let block = block.as_slice().into();
        PackedValue { rank, length, block }
    }

    fn unpack(&self, base: &[u8]) -> Vec<u8> {
        let mut value = vec![0; self.length];
        assert!(decompress(&self.block, base, &mut value), "a sample decodes");
        value
    }

    fn bytes(&self) -> usize {
        size_of::<PackedValue>() + self.block.len()
    }
}

/// The limits of one [`Samples`]: a number of values, and their total length.
#[derive(Clone, Copy)]
pub(crate) struct SampleLimits {
    pub values: usize,
    pub bytes: usize,
}

/// The longest of the values that were offered, and a uniform sample of the others.
pub(crate) struct Samples {
    limits: SampleLimits,
    /// The first value. The samples are compressed against it.
    base: PackedValue,
    /// The longest value, then the others by ascending rank.
    values: Vec<PackedValue>,
    /// The lowest rank that was dropped. Accepting a higher one would favour the values that are offered late.
    rank_limit: u64,
    offered: u64,
}

impl Samples {
    /// An empty sample, whose values are expected to resemble `first`.
    pub(super) fn new(first: &[u8], limits: SampleLimits, compressor: &mut Compressor) -> Samples {
        Samples {
            limits,
            base: PackedValue::new(0, first, &[], compressor),
            values: Vec::new(),
            rank_limit: u64::MAX,
            offered: 0,
        }
    }

    pub(super) fn offer(&mut self, value: &[u8], compressor: &mut Compressor) {
        self.offered += 1;
        let rank = scatter(self.offered);
        let is_longest = self.values.first().is_none_or(|longest| value.len() > longest.length);
        if !is_longest && rank >= self.rank_limit {
            return;
        }
        let mut packed = PackedValue::new(rank, value, &self.base.unpack(&[]), compressor);
        let Some(longest) = self.values.first_mut() else {
            return self.values.push(packed);
        };
        if is_longest {
            std::mem::swap(longest, &mut packed);
        }
        if packed.rank < self.rank_limit {
            let at = 1 + self.values[1..].partition_point(|other| other.rank < packed.rank);
            self.values.insert(at, packed);
        }
        while self.is_over_limit()
            && let Some(dropped) = self.values.pop()
        {
            self.rank_limit = dropped.rank;
        }
    }

    fn is_over_limit(&self) -> bool {
        let bytes: usize = self.values.iter().map(|value| value.length).sum();
        self.values.len() > self.limits.values || bytes > self.limits.bytes
    }

    /// The number of values that were offered.
    pub(super) fn offered(&self) -> u64 {
        self.offered
    }

    /// The memory in use.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Samples>() + self.base.bytes() + self.values.iter().map(PackedValue::bytes).sum::<usize>()
    }

    /// The longest value, then the others in random order.
    pub(super) fn unpack(&self) -> Vec<Vec<u8>> {
        let base = self.base.unpack(&[]);
        self.values.iter().map(|value| value.unpack(&base)).collect()
    }
}

/// SplitMix64's mixing function. A fixed stride would miss most of the families that are written in turns.
fn scatter(position: u64) -> u64 {
    let mut bits = position.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
