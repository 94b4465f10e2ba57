//! The dynamic table of the decoder, RFC 7541 §2.3.2 and §4.
//!
//! Entries are contiguous in one growing buffer, oldest first. The front is trimmed lazily, so an insertion costs a
//! copy of the entry and no allocation. A connection that indexes nothing uses no memory.

use std::collections::VecDeque;

use crate::http::headers::{ENTRY_OVERHEAD, HeaderNameClass};

/// The number of evicted bytes at the front of the buffer above which compaction is worthwhile.
const COMPACT_BYTES: usize = 1_024;

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    start: u32,
    name_length: u16,
    value_length: u16,
    /// The role of the field name in HTTP/2, computed once at insertion.
    pub class: HeaderNameClass,
    /// Whether name and value conform to RFC 9113 §8.2.1.
    pub valid: bool,
}

#[derive(Debug)]
pub(super) struct Table {
    entries: VecDeque<Entry>,
    bytes: Vec<u8>,
    /// The offset in `bytes` of the HPACK dynamic table's oldest entry.
    front: usize,
    /// The dynamic table's size, counted as in RFC 7541 §4.1.
    size: usize,
    maximum: usize,
    /// Increases with every change to the table, so that the decoder can detect a stale cached header block.
    generation: u32,
}

impl Table {
    pub(super) fn new(maximum: usize) -> Self {
        // Entries store their lengths as u16, so the dynamic table must not be larger than that.
        assert!(maximum <= usize::from(u16::MAX), "HPACK table too large: {maximum}");
        Self {
            entries: VecDeque::new(),
            bytes: Vec::new(),
            front: 0,
            size: 0,
            maximum,
            generation: 0,
        }
    }

    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    /// The entry at `index`, counted from the newest, with its name and value.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<(Entry, &[u8], &[u8])> {
        let position = self.entries.len().checked_sub(index + 1)?;
        let entry = *self.entries.get(position)?;
        let start = entry.start as usize;
        let middle = start + usize::from(entry.name_length);
        let end = middle + usize::from(entry.value_length);
        Some((entry, &self.bytes[start..middle], &self.bytes[middle..end]))
    }

    pub(super) fn resize(&mut self, maximum: usize) {
        self.maximum = maximum;
        self.evict(maximum);
        self.generation = self.generation.wrapping_add(1);
    }

    /// Inserts a name (the first `name_length` bytes of `field`) and its value (the rest). An entry larger than the
    /// table empties it, which is not an error (RFC 7541 §4.4).
    pub(super) fn insert(&mut self, field: &[u8], name_length: usize, class: HeaderNameClass, valid: bool) {
        self.generation = self.generation.wrapping_add(1);
        let cost = field.len() + ENTRY_OVERHEAD;
        if cost > self.maximum {
            return self.evict(0);
        }
        self.evict(self.maximum - cost);
        if self.front >= COMPACT_BYTES && self.front * 2 >= self.bytes.len() {
            self.compact();
        }
        let entry = Entry {
            start: self.bytes.len() as u32,
            name_length: name_length as u16,
            value_length: (field.len() - name_length) as u16,
            class,
            valid,
        };
        self.bytes.extend_from_slice(field);
        self.entries.push_back(entry);
        self.size += cost;
    }

    fn evict(&mut self, limit: usize) {
        while self.size > limit {
            let Some(oldest) = self.entries.pop_front() else { break };
            let length = usize::from(oldest.name_length) + usize::from(oldest.value_length);
            self.front += length;
            self.size -= length + ENTRY_OVERHEAD;
        }
        if self.entries.is_empty() {
            debug_assert_eq!(self.size, 0);
            self.bytes.clear();
            self.front = 0;
        }
    }

    fn compact(&mut self) {
        self.bytes.drain(..self.front);
        for entry in &mut self.entries {
            entry.start -= self.front as u32;
        }
        self.front = 0;
    }

    /// The bytes of memory that the dynamic table uses.
    #[cfg(test)]
    fn memory(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * size_of::<Entry>()
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn insert(table: &mut Table, name: &str, value: &str) {
        let field = format!("{name}{value}");
        table.insert(field.as_bytes(), name.len(), HeaderNameClass::Other, true);
    }

    #[test]
    fn an_entry_larger_than_the_table_empties_it() {
        let mut table = Table::new(100);
        insert(&mut table, "a", "b");
        assert!(table.get(0).is_some());
        insert(&mut table, "name", &"v".repeat(65));
        assert!(table.get(0).is_none());
        assert_eq!(table.size(), 0);
        insert(&mut table, "name", &"v".repeat(64));
        assert_eq!(table.size(), 100);
    }

    #[test]
    fn memory_stays_near_the_tables_size_however_many_entries_pass() {
        let mut table = Table::new(4096);
        for i in 0..100_000 {
            insert(&mut table, "grpc-timeout", &format!("{i}m"));
        }
        assert!(table.memory() < 4 * 4096, "{} bytes", table.memory());
    }

    proptest! {
        #[test]
        fn behaves_as_a_queue_of_pairs(
            steps in proptest::collection::vec((0usize..600, 0usize..900, proptest::option::of(0usize..2000)), 1..200),
        ) {
            let mut table = Table::new(2000);
            let mut maximum = 2000;
            let mut model: VecDeque<(String, String)> = VecDeque::new();
            for (number, (name, value, resize)) in steps.into_iter().enumerate() {
                if let Some(size) = resize {
                    table.resize(size);
                    maximum = size;
                }
                let name = format!("{number}{}", "n".repeat(name));
                let value = "v".repeat(value);
                insert(&mut table, &name, &value);
                model.push_front((name, value));
                let mut total = 0;
                model = model.into_iter().take_while(|(name, value)| {
                    total += name.len() + value.len() + ENTRY_OVERHEAD;
                    total <= maximum
                }).collect();
                for (index, (name, value)) in model.iter().enumerate() {
                    let (_, found_name, found_value) = table.get(index).unwrap();
                    prop_assert_eq!(found_name, name.as_bytes());
                    prop_assert_eq!(found_value, value.as_bytes());
                }
                prop_assert!(table.get(model.len()).is_none());
            }
        }
    }
}
