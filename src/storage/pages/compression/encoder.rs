//! Compresses each value against the dictionary of its sibling keys (its family), or else of its resource type (its
//! class), and adopts new dictionaries.

use super::class::{KeyPrefixCompression, class_of};
use super::dictionaries::{Dictionaries, Dictionary, NO_DICTIONARY};
use super::family::{CandidateDictionaries, fits_family};
use super::lz4::{Compressor, Lz4DictionarySource, PreparedDictionary};
use super::plan::DictionaryPlan;
use super::policy::SamplingPolicy;
use super::table::{NewDictionaries, encode_content};
use crate::limits::pages::{CLASSES_MAX, WRITE_BYTES};
use crate::pages::prefetch::prefetch_bytes;
use crate::pages::record::KeyVersionToStore;
use bytes::{Bytes, BytesMut};
use hashbrown::HashMap;
use ringd_disk::crc::crc32c;
use std::sync::Arc;

/// A group of sibling keys drops its compression dictionary after this many consecutive values compress poorly.
const FAMILY_POOR_RUN: u32 = 8;
/// CPU cache lines of the next value that are prefetched while one value is compressed.
const COMPRESS_PREFETCH_LINES: usize = 32;

/// The stored form of a large value.
pub(crate) enum StoredLargeValue {
    /// The value is stored unchanged. Its checksum is computed when it is copied into its page, so that its memory is
    /// read only once.
    Uncompressed,
    /// An LZ4 block, with the id of its dictionary and the CRC-32C of the original value.
    Compressed {
        block: Bytes,
        dictionary: u32,
        checksum: u32,
    },
}

/// The part of the dictionaries' memory that families may fill. The rest is kept for each class's first dictionary.
pub(super) fn family_limit(bytes_max: usize) -> usize {
    bytes_max - bytes_max / 8
}

/// The compression dictionary that new values under one key prefix use.
struct CurrentDictionary {
    dictionary: Dictionary,
    /// Consecutive values of sibling keys that this dictionary compressed poorly.
    poor: u32,
}

/// The dictionaries in use, and the memory limit for all dictionaries.
struct DictionaryRegistry {
    current: HashMap<Arc<[u8]>, CurrentDictionary>,
    /// The compression dictionaries created since the last checkpoint.
    new: NewDictionaries,
    /// The memory that the stored and the new dictionaries use, in bytes.
    bytes: usize,
    /// The memory that is kept for planned dictionaries which no value has needed yet.
    reserved: usize,
    bytes_max: usize,
    /// The id of the next dictionary; `None` once the ids are used up.
    next_id: Option<u32>,
}

impl DictionaryRegistry {
    fn select(&mut self, dictionary: Dictionary) {
        (self.current).insert(dictionary.name.clone(), CurrentDictionary { dictionary, poor: 0 });
    }

    /// Makes `content` the compression dictionary of the key prefix `name`, if there is memory for it.
    fn adopt(&mut self, name: &[u8], content: Arc<[u8]>, compressor: &mut Compressor) -> Option<Dictionary> {
        let id = self.next_id?;
        let is_first = class_of(name) == name && !self.current.contains_key(name);
        let limit = if is_first {
            self.bytes_max
        } else {
            family_limit(self.bytes_max)
        };
        let name = name.into();
        let dictionary = Dictionary { id, name, content };
        let mut block = Vec::new();
        if self.bytes + self.reserved + dictionary.bytes() > limit
            || !compressor.compress(&dictionary.content, Lz4DictionarySource::None, &mut block)
        {
            return None;
        }
        self.bytes += dictionary.bytes();
        self.next_id = id.checked_add(1);
        (self.new).insert(id, (dictionary.clone(), encode_content(&dictionary, &block)));
        self.select(dictionary.clone());
        Some(dictionary)
    }

    fn has_space(&self, bytes: usize) -> bool {
        self.bytes + self.reserved + bytes <= family_limit(self.bytes_max)
    }
}

/// Compresses values and trains the dictionaries.
pub(crate) struct ValueCompressor {
    sampling: SamplingPolicy,
    compressor: Compressor,
    registry: DictionaryRegistry,
    classes: HashMap<Box<[u8]>, KeyPrefixCompression>,
    candidates: CandidateDictionaries,
    /// The dictionaries that were chosen in advance. Only the encoder of a store's copy has a plan.
    plan: Option<DictionaryPlan>,
    /// The hashed dictionary of the sibling keys whose value was compressed last.
    last_family: Option<PreparedDictionary>,
    values: u64,
    block: Vec<u8>,
    /// The buffer from which compressed blocks are split, so that they share allocations.
    arena: BytesMut,
}

impl ValueCompressor {
    /// An encoder for a store whose newest commit has these dictionaries. It adopts no more than fit in `bytes_max`.
    pub(crate) fn new(stored: &Dictionaries, bytes_max: usize, sampling: SamplingPolicy) -> ValueCompressor {
        let sorted = stored.sorted();
        let mut registry = DictionaryRegistry {
            current: HashMap::new(),
            new: NewDictionaries::new(),
            bytes: stored.bytes(),
            reserved: 0,
            bytes_max,
            next_id: sorted.last().map_or(NO_DICTIONARY, |newest| newest.id).checked_add(1),
        };
        sorted
            .into_iter()
            .for_each(|dictionary| registry.select(dictionary.clone()));
        ValueCompressor {
            sampling,
            compressor: Compressor::new(),
            registry,
            classes: HashMap::new(),
            candidates: CandidateDictionaries::default(),
            plan: None,
            last_family: None,
            values: 0,
            block: Vec::new(),
            arena: BytesMut::new(),
        }
    }

    /// Makes the encoder use the dictionaries that a scan chose.
    pub(crate) fn follow(&mut self, plan: DictionaryPlan) {
        self.registry.reserved = plan.bytes();
        self.plan = Some(plan);
    }

    /// The dictionaries adopted since the last commit.
    pub(super) fn new_dictionaries(&self) -> &NewDictionaries {
        &self.registry.new
    }

    /// Updates the encoder after a commit. Dictionaries that the commit deleted or did not need are never used again.
    /// A deletion also ends the candidate and planned ones, which may hold the same deleted data.
    pub(super) fn committed(&mut self, stored: &Dictionaries, deleted: Vec<Dictionary>) {
        if !deleted.is_empty() {
            self.plan = None;
            self.candidates = CandidateDictionaries::default();
            self.registry.reserved = 0;
        }
        let new = std::mem::take(&mut self.registry.new).into_values();
        let unused = (new.map(|(dictionary, _)| dictionary)).filter(|new| stored.content(new.id).is_none());
        for Dictionary { id, name, .. } in unused.chain(deleted) {
            if (self.registry.current.get(&name)).is_some_and(|current| current.dictionary.id == id) {
                self.registry.current.remove(&name);
            }
            if self.classes.get(&*name).is_some_and(|class| class.base().0 == id) {
                self.classes.remove(&*name);
            }
        }
        self.registry.bytes = stored.bytes();
        self.candidates.committed();
        (self.last_family, self.block, self.arena) = Default::default();
    }

    /// Encodes the values of `records`, and returns them in the same order.
    ///
    /// Values that share the dictionary of their sibling keys go first and together, so that it is read and hashed
    /// once. The others keep their order, because new dictionaries are judged on the values that follow. Calls
    /// `progress` with the length of each value.
    pub(super) fn encode_all(
        &mut self,
        records: &[KeyVersionToStore],
        progress: &mut impl FnMut(usize),
    ) -> Vec<StoredLargeValue> {
        let with_dictionary = |(index, record): (usize, &KeyVersionToStore)| {
            let current = self
                .registry
                .current
                .get(self.sampling.family_for(&record.key, &record.value)?)?;
            Some((current.dictionary.id, index))
        };
        let mut by_dictionary: Vec<_> = records.iter().enumerate().filter_map(with_dictionary).collect();
        by_dictionary.sort_unstable();
        let mut values: Vec<_> = records.iter().map(|_| None).collect();
        let mut encode = |record: &KeyVersionToStore| {
            progress(record.value.len());
            self.encode(&record.key, &record.value)
        };
        let mut order = by_dictionary.into_iter().map(|(_, index)| index).peekable();
        while let Some(index) = order.next() {
            if let Some(next) = order.peek() {
                prefetch_bytes(&records[*next].key, 2);
                prefetch_bytes(&records[*next].value, COMPRESS_PREFETCH_LINES);
            }
            values[index] = Some(encode(&records[index]));
        }
        let values = values.into_iter().zip(records);
        values
            .map(|(value, record)| value.unwrap_or_else(|| encode(record)))
            .collect()
    }

    /// Encodes the value of a record with this key.
    pub(super) fn encode(&mut self, key: &[u8], value: &Bytes) -> StoredLargeValue {
        let Some(dictionary) = self.compress(key, value) else {
            return StoredLargeValue::Uncompressed;
        };
        if self.arena.capacity() < self.block.len() {
            self.arena = BytesMut::with_capacity(self.block.len().max(WRITE_BYTES));
        }
        self.arena.extend_from_slice(&self.block);
        StoredLargeValue::Compressed {
            block: self.arena.split().freeze(),
            dictionary,
            checksum: crc32c(value),
        }
    }

    /// Compresses into `block`, and returns the id of the dictionary. `None` if the value does not shrink enough.
    fn compress(&mut self, key: &[u8], value: &Bytes) -> Option<u32> {
        let family = self.sampling.family_for(key, value);
        if let Some(id) = family.and_then(|family| self.compress_in_family(family, value)) {
            return Some(id);
        }
        let id = self.compress_in_class(class_of(key), value, self.sampling.may_sample(key, value))?;
        let family = family
            .filter(|family| self.wants_dictionary(family))
            .filter(|_| self.registry.has_space(value.len()));
        let adopted = family.and_then(|family| {
            let content = (self.candidates).observe(family, value, self.block.len(), &mut self.compressor)?;
            self.adopt(family, content, value)
        });
        Some(adopted.map_or(id, |dictionary| dictionary.id))
    }

    fn wants_dictionary(&self, family: &[u8]) -> bool {
        (self.registry.current.get(family)).is_none_or(|current| current.poor >= FAMILY_POOR_RUN)
            && self.plan.as_ref().is_none_or(|plan| plan.allows_learning(family))
    }

    /// Adopts the planned dictionary of a family or class that has none. Ids must follow the order of first use, since
    /// the dictionary tree is only appended to.
    fn adopt_planned(&mut self, name: &[u8]) {
        if let Some(content) = self.plan.as_ref().and_then(|plan| plan.content(name))
            && !self.registry.current.contains_key(name)
        {
            let bytes = Dictionary::bytes_of(name, &content);
            self.registry.reserved = self.registry.reserved.saturating_sub(bytes);
            self.registry.adopt(name, content, &mut self.compressor);
        }
    }

    /// Compresses a value with the dictionary of its sibling keys. `None` if they have none, or the value is unlike it.
    fn compress_in_family(&mut self, family: &[u8], value: &[u8]) -> Option<u32> {
        self.adopt_planned(family);
        let current = self.registry.current.get_mut(family)?;
        let id = current.dictionary.id;
        let sample_bytes = current.dictionary.content.len();
        let prepared = (self.last_family).get_or_insert_with(|| PreparedDictionary::new(Arc::default()));
        prepared.load(&current.dictionary.content);
        let base = Lz4DictionarySource::Prepared(prepared);
        self.compressor.compress(value, base, &mut self.block).then_some(())?;
        if !fits_family(self.block.len(), value.len()) {
            current.poor = current.poor.saturating_add(1);
            // A copy keeps the dictionary until it has another: the scan has seen later values that it fits.
            if current.poor >= FAMILY_POOR_RUN && self.plan.is_none() {
                self.registry.current.remove(family);
            }
            return None;
        }
        current.poor = 0;
        // Kubernetes objects gain fields as they age, so replace a dictionary sampled from a much smaller one.
        let has_grown = 8 * self.block.len() > value.len() && 4 * value.len() > 5 * sample_bytes;
        let has_grown = has_grown && self.plan.as_ref().is_none_or(|plan| plan.allows_learning(family));
        let adopted = has_grown.then(|| self.adopt(family, value.into(), value)).flatten();
        Some(adopted.map_or(id, |dictionary| dictionary.id))
    }

    fn compress_in_class(&mut self, name: &[u8], value: &[u8], may_sample: bool) -> Option<u32> {
        self.add_class(name);
        let class = self.classes.get_mut(name)?;
        self.values += 1;
        class.last_used = self.values;
        let (id, base) = class.base();
        let is_tried = !class.skips(value) && self.compressor.compress(value, base, &mut self.block);
        let shrinks = is_tried && self.block.len() <= value.len() - value.len() / 8;
        class.failures = if shrinks { 0 } else { class.failures + 1 };
        if !is_tried || !may_sample {
            return shrinks.then_some(id);
        }
        // Values that do not shrink are sampled too: small objects repeat each other, but hardly themselves.
        let content = class.observe(value, self.block.len(), &mut self.compressor);
        let Some(adopted) = content.and_then(|content| self.adopt(name, content, value)) else {
            return shrinks.then_some(id);
        };
        self.classes.get_mut(name)?.set_dictionary(&adopted);
        Some(adopted.id)
    }

    /// Adopts a new dictionary and recompresses `value` with it into `self.block`, so that a record uses it at once.
    fn adopt(&mut self, name: &[u8], content: Arc<[u8]>, value: &[u8]) -> Option<Dictionary> {
        let mut block = Vec::new();
        (self
            .compressor
            .compress(value, Lz4DictionarySource::Content(&content), &mut block))
        .then_some(())?;
        let dictionary = self.registry.adopt(name, content, &mut self.compressor)?;
        self.block = block;
        Some(dictionary)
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
        self.adopt_planned(name);
        let current = self.registry.current.get(name).map(|current| &current.dictionary);
        let mut class = KeyPrefixCompression::new(current);
        if self.plan.is_some() {
            // The scan also sampled values that turn out to use a family's dictionary, so the others may differ.
            class.restart_trials();
        }
        self.classes.insert(name.into(), class);
    }
}

/// What a defragmentation needs to replace the dictionaries.
impl ValueCompressor {
    /// Changes the memory limit for all dictionaries.
    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        self.registry.bytes_max = bytes_max;
    }

    /// Makes `value` the dictionary of its family if that has none, without a trial.
    pub(crate) fn seed_family(&mut self, key: &[u8], value: &[u8]) {
        let family = self.sampling.family_for(key, value);
        if let Some(family) = family.filter(|family| !self.registry.current.contains_key(*family)) {
            self.registry.adopt(family, value.into(), &mut self.compressor);
        }
    }

    /// Makes `value` the dictionary of its class if that has none. Trials then improve it as for a new class.
    pub(crate) fn seed_class(&mut self, key: &[u8], value: &[u8]) {
        let name = class_of(key);
        if self.registry.current.contains_key(name) || !self.sampling.may_sample(key, value) {
            return;
        }
        self.add_class(name);
        if let Some(class) = self.classes.get_mut(name)
            && let Some(dictionary) = self.registry.adopt(name, value.into(), &mut self.compressor)
        {
            class.set_dictionary(&dictionary);
        }
    }
}
