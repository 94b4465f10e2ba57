//! Compresses values, and builds a dictionary for each key class from the values that it sees.
//!
//! From time to time a class runs a trial: its dictionary plus the current value is the candidate, and the next few
//! values are compressed against both. The candidate replaces the dictionary if it saves enough. Trials become rarer
//! as the class ages, so their cost vanishes while the dictionary still follows a slow change of the values.

use super::dictionaries::{Dictionaries, Dictionary};
use super::lz4::{Compressor, PreparedDictionary};
use crate::limits::pages::{
    CLASS_BYTES_MAX, CLASSES_MAX, DICTIONARIES_BYTES_MAX, DICTIONARY_BYTES_MAX, DICTIONARY_MIN_CHARGE_BYTES,
    DICTIONARY_TARGET_BYTES, INCOMPRESSIBLE_PROBE_INTERVAL, INCOMPRESSIBLE_RUN, TRIAL_GAIN_PERCENT, TRIAL_INTERVAL_MAX,
    TRIAL_INTERVAL_MIN, TRIAL_VALUES, WRITE_BYTES,
};
use bytes::{Bytes, BytesMut};
use hashbrown::HashMap;
use std::sync::Arc;

/// The stored form of a large value.
pub struct EncodedValue {
    /// CRC-32C of the original value.
    pub checksum: u32,
    /// The LZ4 block and its dictionary. `None` if the value is stored as it is.
    pub compressed: Option<(Bytes, Option<Dictionary>)>,
}

/// The key's first two path segments, such as `/registry/pods/`: keys that share them have similar values.
fn class_of(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(CLASS_BYTES_MAX)];
    let last_slash = memchr::memchr_iter(b'/', key).filter(|at| *at > 0).take(2).last();
    last_slash.map_or(&[], |at| &key[..=at])
}

/// A dictionary can outlive the records that it was sampled from, which a deleted Kubernetes Secret must not.
fn may_sample(class: &[u8]) -> bool {
    !class.ends_with(b"secrets/")
}

/// What a dictionary counts against [`DICTIONARIES_BYTES_MAX`].
fn charge(content: &[u8]) -> usize {
    content.len().max(DICTIONARY_MIN_CHARGE_BYTES)
}

struct Trial {
    candidate: PreparedDictionary,
    values: usize,
    /// Total size of these values with the current dictionary, and with the candidate.
    current_bytes: usize,
    candidate_bytes: usize,
}

struct Class {
    dictionary: Option<(Dictionary, PreparedDictionary)>,
    trial: Option<Trial>,
    /// Values between two trials, and until the next one.
    interval: usize,
    until_trial: usize,
    /// Consecutive values that did not compress.
    failures: u64,
    last_used: u64,
}

impl Class {
    fn new(stored: Option<&Dictionary>) -> Class {
        // A stored dictionary has been through the early trials.
        let interval = stored.map_or(TRIAL_INTERVAL_MIN, |_| TRIAL_INTERVAL_MAX / 64);
        Class {
            dictionary: stored.map(|stored| (stored.clone(), PreparedDictionary::new(stored.content.clone()))),
            trial: None,
            interval,
            until_trial: interval,
            failures: 0,
            last_used: 0,
        }
    }

    /// Whether the class holds encrypted or compressed values, and this one is not probed.
    fn skips(&self) -> bool {
        self.failures >= INCOMPRESSIBLE_RUN && !self.failures.is_multiple_of(INCOMPRESSIBLE_PROBE_INTERVAL)
    }

    fn begin_trial(&mut self, value: &[u8]) {
        let current = self.dictionary.as_ref().map_or(&[][..], |(stored, _)| &stored.content);
        let kept = current.len().min(DICTIONARY_TARGET_BYTES.saturating_sub(value.len()));
        self.trial = Some(Trial {
            candidate: PreparedDictionary::new([&current[current.len() - kept..], value].concat().into()),
            values: 0,
            current_bytes: 0,
            candidate_bytes: 0,
        });
    }

    /// Ends a trial that has seen enough values. Returns its candidate if that is better and pays for its own size.
    fn finish_trial(&mut self) -> Option<PreparedDictionary> {
        let trial = self.trial.take_if(|trial| trial.values >= TRIAL_VALUES)?;
        self.interval = (2 * self.interval).min(TRIAL_INTERVAL_MAX);
        self.until_trial = self.interval;
        let saved = trial.current_bytes.saturating_sub(trial.candidate_bytes);
        let is_better = saved * 100 >= trial.current_bytes * TRIAL_GAIN_PERCENT;
        let pays = saved * self.interval.max(TRIAL_VALUES) / TRIAL_VALUES >= trial.candidate.content().len();
        (is_better && pays).then_some(trial.candidate)
    }
}

/// See the module's description.
pub struct Encoder {
    compressor: Compressor,
    classes: HashMap<Box<[u8]>, Class>,
    /// The dictionaries of the newest commit.
    stored: Dictionaries,
    /// Their size, with that of the dictionaries adopted since.
    charged_bytes: usize,
    /// `None` once the ids are used up.
    next_id: Option<u32>,
    values: u64,
    block: Vec<u8>,
    trial_block: Vec<u8>,
    /// Blocks share allocations.
    arena: BytesMut,
}

impl Encoder {
    /// An encoder for a store whose newest commit has these dictionaries.
    pub fn new(stored: &Dictionaries) -> Encoder {
        let mut encoder = Encoder {
            compressor: Compressor::new(),
            classes: HashMap::new(),
            stored: Dictionaries::default(),
            charged_bytes: 0,
            next_id: stored.iter().next_back().map_or(0, |newest| newest.id).checked_add(1),
            values: 0,
            block: Vec::new(),
            trial_block: Vec::new(),
            arena: BytesMut::new(),
        };
        encoder.committed(stored);
        encoder
    }

    /// Follows a commit. A dictionary that it deleted is not used again: it may hold deleted data.
    pub fn committed(&mut self, stored: &Dictionaries) {
        for class in self.classes.values_mut() {
            let is_deleted = |(dictionary, _): &(Dictionary, _)| stored.content(dictionary.id).is_none();
            if class.dictionary.as_ref().is_some_and(is_deleted) {
                *class = Class::new(None);
            }
        }
        self.stored = stored.clone();
        self.charged_bytes = stored.iter().map(|dictionary| charge(&dictionary.content)).sum();
        (self.block, self.arena) = Default::default();
    }

    /// Encodes the value of a record with this key.
    pub fn encode(&mut self, key: &[u8], value: &[u8]) -> EncodedValue {
        let name = class_of(key);
        self.add_class(name);
        EncodedValue {
            checksum: crc32c::crc32c(value),
            compressed: self.compress(name, value),
        }
    }

    fn add_class(&mut self, name: &[u8]) {
        if self.classes.contains_key(name) {
            return;
        }
        if self.classes.len() >= CLASSES_MAX {
            let oldest = self.classes.iter().min_by_key(|(name, class)| (class.last_used, *name));
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.classes.remove(&oldest);
            }
        }
        let stored = self.stored.iter().rfind(|dictionary| *dictionary.class == *name);
        self.classes.insert(name.into(), Class::new(stored));
    }

    fn compress(&mut self, name: &[u8], value: &[u8]) -> Option<(Bytes, Option<Dictionary>)> {
        let class = self.classes.get_mut(name)?;
        self.values += 1;
        class.last_used = self.values;
        let current = class.dictionary.as_ref().map(|(_, prepared)| prepared);
        let shrinks = !class.skips()
            && self.compressor.compress(value, current, &mut self.block)
            && self.block.len() <= value.len() - value.len() / 8;
        if !shrinks {
            class.failures += 1;
            return None;
        }
        class.failures = 0;
        if value.len() <= DICTIONARY_BYTES_MAX && may_sample(name) {
            self.run_trial(name, value);
        }
        if self.arena.capacity() < self.block.len() {
            self.arena = BytesMut::with_capacity(self.block.len().max(WRITE_BYTES));
        }
        self.arena.extend_from_slice(&self.block);
        let dictionary = self.classes.get(name)?.dictionary.as_ref();
        Some((
            self.arena.split().freeze(),
            dictionary.map(|(stored, _)| stored.clone()),
        ))
    }

    /// Advances the class's trial by `value`. If the candidate is adopted, `block` becomes the value's block for it.
    fn run_trial(&mut self, name: &[u8], value: &[u8]) {
        let Some(class) = self.classes.get_mut(name) else {
            return;
        };
        let Some(trial) = &mut class.trial else {
            class.until_trial = class.until_trial.saturating_sub(1);
            if class.until_trial == 0 {
                class.begin_trial(value);
            }
            return;
        };
        if !(self.compressor).compress(value, Some(&trial.candidate), &mut self.trial_block) {
            return;
        }
        trial.values += 1;
        trial.current_bytes += self.block.len();
        trial.candidate_bytes += self.trial_block.len();
        let (Some(candidate), Some(id)) = (class.finish_trial(), self.next_id) else {
            return;
        };
        // Half of the limit is kept for classes that have no dictionary yet.
        let limit = DICTIONARIES_BYTES_MAX / if class.dictionary.is_some() { 2 } else { 1 };
        let content = candidate.content().clone();
        if self.charged_bytes + charge(&content) > limit {
            return;
        }
        self.charged_bytes += charge(&content);
        self.next_id = id.checked_add(1);
        let class_name = Arc::from(name);
        class.dictionary = Some((
            Dictionary {
                id,
                class: class_name,
                content,
            },
            candidate,
        ));
        std::mem::swap(&mut self.block, &mut self.trial_block);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_the_first_two_path_segments() {
        assert_eq!(class_of(b"/registry/pods/default/web-1"), b"/registry/pods/");
        assert_eq!(class_of(b"registry/pods/web-1"), b"registry/pods/");
        assert_eq!(class_of(b"/config/web"), b"/config/");
        assert_eq!(class_of(b"/web"), b"");
        assert_eq!(class_of(b""), b"");
        assert_eq!(class_of(&[&[b'a'; 300][..], b"/b/c"].concat()), b"");
    }
}
