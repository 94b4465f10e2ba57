//! Chooses the dictionaries of a copy of a store, by reading its values before they are written.
//!
//! A running store learns a dictionary while a family is written in a burst, and the values that it spent on learning
//! are compacted away. A copy gets only the survivors, with all families interleaved, so learning as it goes would make
//! it several times larger than its source.
//!
//! The first pass counts the values of each *group* (a key family or class) and samples as many groups as fit in
//! memory. Further passes, if any, sample the largest of the other groups.
//!
//! 1. The scan counts the values of each family and class, and keeps a random sample: 8 of a family, 256 or 256 KiB
//!    of a class. The longest value is always among them.
//! 2. It builds each class's dictionary, then those of its families. A sample joins a dictionary if that lowers the
//!    estimated size of all values plus the dictionary, by 1 % for a class and 4 % for a family.
//! 3. If the dictionaries exceed their memory, it drops what saves the least for its size: all but the first sample of
//!    a dictionary, or the whole of it.
//! 4. The encoder adopts each dictionary with the first value that needs it. Classes, and families of at least 32
//!    values, go on learning as in a running store, with the memory that is left.
//!
//! The samples are compressed, and take at most as much memory as the dictionaries may, or 4 MiB. Families whose
//! samples did not fit are sampled in up to three more passes, the largest first. Of more than 400 000 families the
//! smallest are forgotten.
//!
//! A scan can be split, to run on several threads. Each part takes a share of the families and of the memory, and
//! trains all classes.
//!
//! A member gives a copy's dictionaries its own share of the budget, so a copy can be larger than a source that has
//! more memory for them. `ringctl snapshot restore` and `ringctl import` take the share of `ETCD_MEMORY_BUDGET`.
//! Without the variable they take that of the machine's default budget, and at least 64 MiB.

use super::class::class_of;
use super::dictionaries::Dictionary;
use super::encoder::family_limit;
use super::lz4::{Compressor, Lz4DictionarySource, PreparedDictionary};
use super::plan::{DictionaryPlan, name_hash};
use super::policy::SamplingPolicy;
use super::samples::{SampleLimits, Samples};
use super::training::{TrainedDictionary, Training};
use crate::limits::pages::{
    DICTIONARY_BYTES_MAX, DICTIONARY_SCAN_GROUPS_MAX, DICTIONARY_SCAN_PART_BYTES_MIN, DICTIONARY_SCAN_PASSES_MAX,
    DICTIONARY_SCAN_SAMPLE_BYTES_MIN, UNCOMPRESSED_VALUE_MAX_BYTES,
};
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

/// The values that are sampled from a key family before a copy.
const DICTIONARY_SCAN_FAMILY_SAMPLES: usize = 8;
/// The values that are sampled from a key class before a copy.
const DICTIONARY_SCAN_CLASS_SAMPLES: usize = 256;
/// The total length of the values that are sampled from a key class before a copy.
const DICTIONARY_SCAN_CLASS_SAMPLE_BYTES: usize = 4 * DICTIONARY_BYTES_MAX;
/// In a copy, only a family with this many values learns dictionaries besides the one that the scan chose.
const DICTIONARY_SCAN_LEARNING_VALUES: u32 = 32;

const FAMILY_LIMITS: SampleLimits = SampleLimits {
    values: DICTIONARY_SCAN_FAMILY_SAMPLES,
    bytes: usize::MAX,
};
const CLASS_LIMITS: SampleLimits = SampleLimits {
    values: DICTIONARY_SCAN_CLASS_SAMPLES,
    bytes: DICTIONARY_SCAN_CLASS_SAMPLE_BYTES,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupState {
    /// The group is sampled in this pass, if there is memory.
    Wanted,
    /// The group is left to a later pass.
    Waiting,
    Trained,
}

struct Group {
    values: u32,
    /// The length of the longest value, in units of 256 bytes.
    longest: u16,
    state: GroupState,
}

/// The dictionary of a group, and the number of its values.
struct Choice {
    dictionary: TrainedDictionary,
    values: u32,
}

/// Chooses the dictionaries of a new store. [Observe](Self::observe) all its records, in the same order each time,
/// until [`Self::end_pass`] returns false. Then pass it to `PageStore::use_dictionary_scan`.
pub struct DictionaryScan {
    sampling: SamplingPolicy,
    compressor: Compressor,
    /// The memory limit of the dictionaries, and that of the samples.
    dictionary_bytes_max: usize,
    sample_bytes_max: usize,
    /// This scan's number among the parts of a split one, and their count.
    part: (usize, usize),
    passes: usize,
    /// The groups by the hash of their names. A collision only makes a dictionary worse.
    groups: FxHashMap<u64, Group>,
    samples: FxHashMap<u64, (Arc<[u8]>, Samples)>,
    sample_bytes: usize,
    chosen: BTreeMap<Arc<[u8]>, Choice>,
    chosen_bytes: usize,
    /// Whether a dictionary was dropped for lack of memory.
    is_full: bool,
}

impl DictionaryScan {
    pub(in crate::pages) fn new(dictionary_bytes_max: usize, sampling: SamplingPolicy) -> DictionaryScan {
        DictionaryScan {
            sampling,
            compressor: Compressor::new(),
            dictionary_bytes_max,
            sample_bytes_max: dictionary_bytes_max.max(DICTIONARY_SCAN_SAMPLE_BYTES_MIN),
            part: (0, 1),
            passes: 0,
            groups: FxHashMap::default(),
            samples: FxHashMap::default(),
            sample_bytes: 0,
            chosen: BTreeMap::new(),
            chosen_bytes: 0,
            is_full: false,
        }
    }

    /// Splits a new scan into at most `parts_max`, each of which must observe all records.
    pub fn split(self, parts_max: usize) -> Vec<DictionaryScan> {
        let count = (self.dictionary_bytes_max / DICTIONARY_SCAN_PART_BYTES_MIN)
            .min(parts_max)
            .max(1);
        let part = |number| DictionaryScan {
            part: (number, count),
            ..DictionaryScan::new(self.dictionary_bytes_max / count, self.sampling)
        };
        (0..count).map(part).collect()
    }

    /// Adds the results of another part of the same scan. Both must have ended their last pass.
    pub fn merge(&mut self, other: DictionaryScan) {
        self.groups.extend(other.groups);
        for (name, choice) in other.chosen {
            self.chosen.entry(name).or_insert(choice);
        }
    }

    /// Takes note of a record that the store will get.
    pub fn observe(&mut self, key: &[u8], value: &[u8]) {
        if value.len() <= UNCOMPRESSED_VALUE_MAX_BYTES || !self.sampling.may_sample(key, value) {
            return;
        }
        self.observe_in(class_of(key), value, CLASS_LIMITS);
        let (number, count) = self.part;
        // The part is chosen by the high bits of the hash, because the hash tables use the low ones.
        let is_own = |family: &&[u8]| (name_hash(family) >> 32) as usize % count == number;
        if let Some(family) = self.sampling.family_for(key, value).filter(is_own) {
            self.observe_in(family, value, FAMILY_LIMITS);
        }
    }

    fn observe_in(&mut self, name: &[u8], value: &[u8], limits: SampleLimits) {
        let hash = name_hash(name);
        if self.passes == 0 {
            self.count(hash, value.len());
        }
        let bytes = self.sample_bytes;
        let bytes_max = self.sample_bytes_max;
        let is_wanted = (self.groups.get(&hash)).is_some_and(|group| group.state == GroupState::Wanted);
        let samples = match self.samples.entry(hash) {
            Entry::Occupied(entry) if bytes < bytes_max => &mut entry.into_mut().1,
            // A quarter of the memory is left for further samples of the groups that have some.
            Entry::Vacant(entry) if is_wanted && bytes < bytes_max - bytes_max / 4 => {
                let samples = Samples::new(value, limits, &mut self.compressor);
                self.sample_bytes += name.len() + samples.bytes();
                &mut entry.insert((name.into(), samples)).1
            }
            _ => return,
        };
        self.sample_bytes -= samples.bytes();
        samples.offer(value, &mut self.compressor);
        self.sample_bytes += samples.bytes();
    }

    fn count(&mut self, hash: u64, length: usize) {
        if self.groups.len() >= DICTIONARY_SCAN_GROUPS_MAX / self.part.1 && !self.groups.contains_key(&hash) {
            self.forget_small_groups();
        }
        let group = self.groups.entry(hash).or_insert(Group {
            values: 0,
            longest: 0,
            state: GroupState::Wanted,
        });
        group.values = group.values.saturating_add(1);
        group.longest = group.longest.max(length.div_ceil(256) as u16);
    }

    /// Forgets the half of the groups that have the fewest values so far.
    fn forget_small_groups(&mut self) {
        let mut ranks: Vec<_> = self.groups.iter().map(|(hash, group)| (group.values, *hash)).collect();
        let half = ranks.len() / 2;
        for (_, hash) in ranks.select_nth_unstable(half).0 {
            self.groups.remove(hash);
            if let Some((name, samples)) = self.samples.remove(hash) {
                self.sample_bytes -= name.len() + samples.bytes();
            }
        }
    }

    /// Trains the dictionaries of the sampled groups. Returns whether all records must be observed again.
    pub fn end_pass(&mut self) -> bool {
        self.passes += 1;
        self.train();
        self.drop_excess();
        // Once the memory is full, only a larger group can displace a dictionary.
        let smallest = self.chosen.values().map(|choice| choice.values).min();
        let values_min = if self.is_full { smallest.unwrap_or(u32::MAX) } else { 1 };
        let is_open = |group: &&mut Group| group.state != GroupState::Trained && group.values > values_min;
        let mut open: Vec<&mut Group> = self.groups.values_mut().filter(is_open).collect();
        open.sort_by_key(|group| Reverse(group.values));
        // Compressed, the samples of a family take less than one of its values.
        let mut bytes = 0;
        for group in &mut open {
            let fits = bytes < self.sample_bytes_max;
            group.state = if fits { GroupState::Wanted } else { GroupState::Waiting };
            bytes += usize::from(group.longest) * 256;
        }
        let continues = !open.is_empty() && self.passes < DICTIONARY_SCAN_PASSES_MAX;
        self.groups
            .retain(|_, group| group.values > values_min || group.values >= DICTIONARY_SCAN_LEARNING_VALUES);
        continues
    }

    fn train(&mut self) {
        let mut sampled: Vec<_> = std::mem::take(&mut self.samples).into_values().collect();
        self.sample_bytes = 0;
        // Each class comes right before its families, which must do better than its dictionary.
        sampled.sort_unstable_by(|(left, _), (right, _)| (class_of(left), left).cmp(&(class_of(right), right)));
        let mut class: Option<PreparedDictionary> = None;
        for (name, samples) in sampled {
            let Some(group) = self.groups.get_mut(&name_hash(&name)) else {
                continue;
            };
            // The memory ran out before the sample could tell how the values resemble each other.
            if samples.offered() < u64::from(group.values).clamp(2, DICTIONARY_SCAN_FAMILY_SAMPLES as u64) {
                continue;
            }
            group.state = GroupState::Trained;
            let is_family = class_of(&name) != &*name;
            let fallback = match self.chosen.get(class_of(&name)).filter(|_| is_family) {
                Some(choice) => {
                    let content = &choice.dictionary.content;
                    class.take_if(|class| !Arc::ptr_eq(class.content(), content));
                    Lz4DictionarySource::Prepared(class.get_or_insert_with(|| PreparedDictionary::new(content.clone())))
                }
                None => Lz4DictionarySource::None,
            };
            let training = Training {
                samples: &samples.unpack(),
                values: u64::from(group.values).max(samples.offered()),
                is_family,
                fallback,
            };
            if let Some(dictionary) = training.run(&mut self.compressor) {
                let values = group.values;
                self.chosen_bytes += Dictionary::bytes_of(&name, &dictionary.content);
                self.chosen.insert(name, Choice { dictionary, values });
            }
            if self.chosen_bytes > self.dictionary_bytes_max {
                self.drop_excess();
            }
        }
    }

    /// Drops what saves the least for its memory, until the encoder can adopt all dictionaries: either the later
    /// samples of a dictionary, or all of it.
    fn drop_excess(&mut self) {
        let mut parts = Vec::new();
        for (name, Choice { dictionary, .. }) in &self.chosen {
            let (first, later) = dictionary.content.split_at(dictionary.first_length);
            let whole_rank = dictionary.saved_bytes * 256 / Dictionary::bytes_of(name, &dictionary.content) as u64;
            let first_rank = dictionary.first_saved_bytes * 256 / Dictionary::bytes_of(name, first) as u64;
            let later_saved = dictionary.saved_bytes - dictionary.first_saved_bytes;
            let later_rank = (later_saved * 256).checked_div(later.len() as u64);
            parts.extend(
                later_rank
                    .filter(|rank| *rank < first_rank)
                    .map(|rank| (rank, name.clone(), true)),
            );
            parts.push((first_rank.max(whole_rank), name.clone(), false));
        }
        parts.sort_unstable();
        for (_, name, keeps_first) in parts {
            if self.chosen_bytes <= family_limit(self.dictionary_bytes_max) {
                return;
            }
            let Some(Choice { dictionary, .. }) = self.chosen.get_mut(&name) else {
                continue;
            };
            if keeps_first {
                self.chosen_bytes -= dictionary.content.len() - dictionary.first_length;
                dictionary.content = dictionary.content[..dictionary.first_length].into();
                dictionary.saved_bytes = dictionary.first_saved_bytes;
            } else {
                self.chosen_bytes -= Dictionary::bytes_of(&name, &dictionary.content);
                self.chosen.remove(&name);
                self.is_full = true;
            }
        }
    }

    /// The plan for the store's encoder.
    pub(in crate::pages) fn into_plan(self) -> DictionaryPlan {
        let large = (self.groups.into_iter()).filter(|(_, group)| group.values >= DICTIONARY_SCAN_LEARNING_VALUES);
        let contents = self
            .chosen
            .into_iter()
            .map(|(name, choice)| (name, choice.dictionary.content));
        DictionaryPlan::new(contents.collect(), large.map(|(hash, _)| hash).collect())
    }
}
