//! The dictionaries of one commit with their reference counts, and their encoding in the dictionary tree.

use crate::limits::pages::{DICTIONARIES_BYTES_MAX, DICTIONARY_BYTES_MAX};
use crate::pages::changes::TreeUpdates;
use crate::pages::codec::{take, take_u8, take_u64};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The id in a record whose value was compressed by itself.
pub const NO_DICTIONARY: u32 = 0;
/// The last byte of a key in the tree. The count has its own entry because it changes with most checkpoints.
const CONTENT: u8 = 0;
const COUNT: u8 = 1;

/// Sample values that later values of the same key class are compressed against.
#[derive(Clone)]
pub struct Dictionary {
    pub id: u32,
    /// The key prefix that it was built for.
    pub class: Arc<[u8]>,
    pub content: Arc<[u8]>,
}

#[derive(Clone)]
struct Entry {
    dictionary: Dictionary,
    /// Records that use it.
    references: u64,
}

/// Dictionaries by id.
#[derive(Clone, Default)]
pub struct Dictionaries(BTreeMap<u32, Entry>);

fn key(id: u32, part: u8) -> Vec<u8> {
    [&id.to_be_bytes()[..], &[part]].concat()
}

impl Dictionaries {
    /// The content of a dictionary; empty for [`NO_DICTIONARY`].
    pub fn content(&self, id: u32) -> Option<&[u8]> {
        match id {
            NO_DICTIONARY => Some(&[]),
            _ => Some(&self.0.get(&id)?.dictionary.content),
        }
    }

    /// All dictionaries, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Dictionary> {
        self.0.values().map(|entry| &entry.dictionary)
    }

    /// The reference counts by id.
    pub fn references(&self) -> BTreeMap<u32, u64> {
        self.0.iter().map(|(id, entry)| (*id, entry.references)).collect()
    }

    /// Counts a new record that uses `dictionary`.
    pub fn acquire(&mut self, dictionary: &Dictionary) {
        let entry = self.0.entry(dictionary.id).or_insert_with(|| Entry {
            dictionary: dictionary.clone(),
            references: 0,
        });
        entry.references = entry.references.saturating_add(1);
    }

    /// Counts the deletion of a record that used dictionary `id`.
    pub fn release(&mut self, id: u32) {
        if let Some(entry) = self.0.get_mut(&id) {
            entry.references = entry.references.saturating_sub(1);
        }
    }

    /// Drops unused dictionaries, and returns the updates that turn the tree of `stored` into the tree of `self`.
    pub fn finish(&mut self, stored: &Dictionaries) -> TreeUpdates {
        self.0.retain(|_, entry| entry.references > 0);
        let mut updates = TreeUpdates::new();
        for id in stored.0.keys().filter(|id| !self.0.contains_key(id)) {
            updates.extend([(key(*id, CONTENT), None), (key(*id, COUNT), None)]);
        }
        for (id, entry) in &self.0 {
            let before = stored.0.get(id).map(|entry| entry.references);
            if before.is_none() {
                let Dictionary { class, content, .. } = &entry.dictionary;
                let value = [&[class.len() as u8][..], class, content].concat();
                updates.insert(key(*id, CONTENT), Some(value.into()));
            }
            if before != Some(entry.references) {
                updates.insert(key(*id, COUNT), Some(entry.references.to_le_bytes().to_vec().into()));
            }
        }
        updates
    }

    /// Adds an entry of the tree; entries come in key order. `None` if it is malformed.
    pub fn load(&mut self, key: &[u8], mut value: &[u8]) -> Option<()> {
        let (id, part) = key.split_first_chunk::<4>()?;
        let id = u32::from_be_bytes(*id);
        match part {
            [CONTENT] if id != NO_DICTIONARY => {
                let class_length = take_u8(&mut value)?;
                let class = take(&mut value, usize::from(class_length))?.into();
                let bytes: usize = self.iter().map(|dictionary| dictionary.content.len()).sum();
                if value.len() > DICTIONARY_BYTES_MAX || bytes > 2 * DICTIONARIES_BYTES_MAX {
                    return None;
                }
                let content = value.into();
                // Without a count entry the dictionary is kept forever, which is safe.
                let (dictionary, references) = (Dictionary { id, class, content }, u64::MAX);
                self.0.insert(id, Entry { dictionary, references });
            }
            [COUNT] => self.0.get_mut(&id)?.references = take_u64(&mut value)?,
            _ => return None,
        }
        Some(())
    }
}
