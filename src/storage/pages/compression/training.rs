//! Builds the dictionary of a key family or class from a sample of its values.
//!
//! The dictionary is some of the samples, concatenated. Each change to it is kept if it lowers the estimated stored
//! size of all the values plus the dictionary itself.

use super::family::fits_family;
use super::lz4::{Compressor, Lz4DictionarySource, PreparedDictionary};
use crate::limits::pages::DICTIONARY_TARGET_BYTES;
use std::sync::Arc;

/// The samples that are tried in the dictionary of a key family before a copy.
const DICTIONARY_SCAN_FAMILY_TRIALS: u64 = 3;
/// The samples that are tried in the dictionary of a key class before a copy.
const DICTIONARY_SCAN_CLASS_TRIALS: u64 = 64;
/// How much a sample must save to enter the dictionary of a key family. Families are many, so their dictionaries take
/// more memory in all than those of the classes.
const DICTIONARY_SCAN_FAMILY_GAIN_PERCENT: u64 = 4;
/// How much a sample must save to enter the dictionary of a key class.
const DICTIONARY_SCAN_CLASS_GAIN_PERCENT: u64 = 1;
/// A sample that the dictionary already compresses by this factor is not tried.
const DICTIONARY_SCAN_COVERED_RATIO: usize = 16;

/// The stored size of a dictionary in addition to its content: its name and its two entries in the dictionary tree.
const STORED_OVERHEAD_BYTES: u64 = 128;

/// The values for which a dictionary is built.
pub(crate) struct Training<'a> {
    /// The sample values, the longest first.
    pub samples: &'a [Vec<u8>],
    /// The number of values that the samples stand for.
    pub values: u64,
    pub is_family: bool,
    /// What the values are compressed against if they get no dictionary of their own.
    pub fallback: Lz4DictionarySource<'a>,
}

/// A possible dictionary, and its effect.
struct Estimate {
    /// The samples that the dictionary consists of.
    chosen: Vec<usize>,
    content: Arc<[u8]>,
    /// The stored size of each sample.
    sizes: Vec<usize>,
    /// The stored size of all values and the dictionary.
    total: u64,
}

/// A dictionary that pays for its stored size.
pub(crate) struct TrainedDictionary {
    pub content: Arc<[u8]>,
    pub saved_bytes: u64,
    /// The length of the first sample in `content`, and what that alone saves.
    pub first_length: usize,
    pub first_saved_bytes: u64,
}

impl Training<'_> {
    /// The best dictionary found. `None` if none pays for its size.
    pub(super) fn run(&self, compressor: &mut Compressor) -> Option<TrainedDictionary> {
        let (trials, gain_percent) = if self.is_family {
            (DICTIONARY_SCAN_FAMILY_TRIALS, DICTIONARY_SCAN_FAMILY_GAIN_PERCENT)
        } else {
            (DICTIONARY_SCAN_CLASS_TRIALS, DICTIONARY_SCAN_CLASS_GAIN_PERCENT)
        };
        let size = |sample: &Vec<u8>| compressor.measure(sample, self.fallback).min(sample.len());
        let plain: Vec<usize> = self.samples.iter().map(size).collect();
        let plain_total = self.extrapolate(&plain, 0)?;
        let mut best = Estimate {
            chosen: Vec::new(),
            content: Arc::default(),
            sizes: plain.clone(),
            total: plain_total,
        };
        let mut first = None;
        // A trial compresses all samples, so a small class gets fewer.
        let mut trials = trials.min(DICTIONARY_SCAN_FAMILY_TRIALS + self.values / 8);
        for (index, sample) in self.samples.iter().enumerate() {
            let is_covered =
                !best.chosen.is_empty() && best.sizes[index] * DICTIONARY_SCAN_COVERED_RATIO <= sample.len();
            if is_covered || trials == 0 {
                continue;
            }
            trials -= 1;
            // The first choice may be an outlier, so it can be replaced as well as extended.
            for extends in [false, true] {
                let fits = best.content.len() + sample.len() <= DICTIONARY_TARGET_BYTES;
                let chosen = match best.chosen[..] {
                    [] | [_] if !extends => vec![index],
                    [.., last] if extends && fits && last != index => [&best.chosen[..], &[index]].concat(),
                    _ => continue,
                };
                let required = best.total - best.total / 100 * gain_percent;
                if let Some(estimate) = self.estimate(chosen, &plain, required, compressor) {
                    best = estimate;
                    if best.chosen.len() == 1 {
                        first = Some((best.content.len(), plain_total - best.total));
                    }
                }
            }
        }
        first.map(|(first_length, first_saved_bytes)| TrainedDictionary {
            content: best.content,
            saved_bytes: plain_total - best.total,
            first_length,
            first_saved_bytes,
        })
    }

    /// The effect of the dictionary that consists of the samples `chosen`, if the total is below `required`. `plain`
    /// has the size of each sample without it.
    fn estimate(
        &self,
        chosen: Vec<usize>,
        plain: &[usize],
        required: u64,
        compressor: &mut Compressor,
    ) -> Option<Estimate> {
        let parts = chosen.iter().map(|index| &self.samples[*index][..]);
        let content: Arc<[u8]> = parts.collect::<Vec<_>>().concat().into();
        let stored = compressor.measure(&content, Lz4DictionarySource::None) as u64 + STORED_OVERHEAD_BYTES;
        if stored >= required {
            return None;
        }
        // The dictionary is hashed as the encoder will hash it, so that the estimate matches the real sizes.
        let mut prepared = PreparedDictionary::new(if self.is_family {
            Arc::default()
        } else {
            content.clone()
        });
        prepared.load(&content);
        let size = |(index, sample): (usize, &Vec<u8>)| {
            if chosen.contains(&index) {
                return 0;
            }
            let block = compressor.measure(sample, Lz4DictionarySource::Prepared(&prepared));
            let is_used = !self.is_family || fits_family(block, sample.len());
            if is_used { block.min(sample.len()) } else { plain[index] }
        };
        let sizes: Vec<usize> = self.samples.iter().enumerate().map(size).collect();
        let total = stored + self.extrapolate(&sizes, chosen.len())?;
        (total < required).then_some(Estimate {
            chosen,
            content,
            sizes,
            total,
        })
    }

    /// The stored size of all values. The `chosen` samples in the dictionary cost nothing and stand for no other value.
    fn extrapolate(&self, sizes: &[usize], chosen: usize) -> Option<u64> {
        let values = self.values - chosen as u64;
        let samples = (sizes.len() - chosen) as u64;
        let bytes = sizes.iter().sum::<usize>() as u64;
        (bytes * values).checked_div(samples).or((values == 0).then_some(0))
    }
}
