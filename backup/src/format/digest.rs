//! The digest of all keys at one revision, by which a cluster shows that it has the history of a backup.
//!
//! It is the sum of one hash for each key, so a revision updates it without reading the other keys.

use super::encryption::Recipients;
use aws_lc_rs::digest::Context;
use ringd_client::proto::KeyValue;
use ringd_state_machine::mvcc::record::KeyValueView;
use std::collections::HashMap;

pub(crate) struct KeysDigest {
    keyed_hash: Context,
    /// The hash of each key's current version, by the hash of its name. A collision can only make a check fail.
    versions: HashMap<u64, u64>,
    sum: u64,
}

impl KeysDigest {
    pub(crate) fn new(recipients: &Recipients) -> KeysDigest {
        KeysDigest {
            keyed_hash: recipients.keyed_hash(),
            versions: HashMap::new(),
            sum: 0,
        }
    }

    pub(crate) fn put(&mut self, pair: &KeyValue) -> u64 {
        let hash = self.version_hash(pair);
        self.put_hash(&pair.key, hash);
        hash
    }

    pub(crate) fn put_fields(&mut self, pair: &KeyValueView<'_>) {
        self.put_hash(pair.key, self.fields_hash(pair));
    }

    /// Sets a key to the version with this [`KeysDigest::version_hash`].
    pub(crate) fn put_hash(&mut self, key: &[u8], hash: u64) {
        let replaced = self.versions.insert(self.hash(&[key]), hash);
        self.sum = self.sum.wrapping_add(hash).wrapping_sub(replaced.unwrap_or(0));
    }

    pub(crate) fn version_hash(&self, pair: &KeyValue) -> u64 {
        self.fields_hash(&KeyValueView {
            key: &pair.key,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            version: pair.version,
            value: &pair.value,
            lease: pair.lease,
        })
    }

    fn fields_hash(&self, pair: &KeyValueView<'_>) -> u64 {
        let key_length = pair.key.len() as i64;
        let numbers = [
            pair.create_revision,
            pair.mod_revision,
            pair.version,
            pair.lease,
            key_length,
        ];
        self.hash(&[numbers.map(i64::to_le_bytes).as_flattened(), pair.key, pair.value])
    }

    pub(crate) fn count(&self) -> usize {
        self.versions.len()
    }

    /// The number of keys that only one of two digests has, or that they have in different versions.
    pub(crate) fn count_differences(&self, other: &KeysDigest) -> usize {
        let differing = self
            .versions
            .iter()
            .filter(|(key, hash)| other.versions.get(key) != Some(hash));
        let missing = other.versions.keys().filter(|key| !self.versions.contains_key(key));
        differing.count() + missing.count()
    }

    pub(crate) fn delete(&mut self, key: &[u8]) {
        let removed = self.versions.remove(&self.hash(&[key]));
        self.sum = self.sum.wrapping_sub(removed.unwrap_or(0));
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.versions.contains_key(&self.hash(&[key]))
    }

    pub(crate) fn value(&self) -> String {
        format!("{:016x}", self.sum)
    }

    fn hash(&self, parts: &[&[u8]]) -> u64 {
        let mut hash = self.keyed_hash.clone();
        parts.iter().for_each(|part| hash.update(part));
        let first = hash.finish().as_ref().first_chunk().copied();
        u64::from_le_bytes(first.expect("SHA-256 has 32 bytes"))
    }
}
