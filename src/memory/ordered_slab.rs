//! A table of requests in flight that keeps consecutive requests next to each other in memory.
//!
//! A slab with a free list reuses its slots in an order that soon becomes random. With thousands of requests in flight,
//! each access is then a cache and TLB miss. This table always fills its lowest vacant slot, so a batch of requests
//! gets ascending addresses, which the CPU prefetches.

const WORD_BITS: usize = u64::BITS as usize;

/// Values under small integer keys that the table assigns.
#[derive(Debug)]
pub struct OrderedSlab<T> {
    slots: Vec<Option<T>>,
    /// One bit per slot, set if it is occupied.
    occupied: Vec<u64>,
    /// All words of `occupied` before this one are full.
    first_open_word: usize,
    len: usize,
}

impl<T> Default for OrderedSlab<T> {
    fn default() -> Self {
        OrderedSlab {
            slots: Vec::new(),
            occupied: Vec::new(),
            first_open_word: 0,
            len: 0,
        }
    }
}

impl<T> OrderedSlab<T> {
    /// The number of values.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of slots that are allocated.
    pub fn capacity(&self) -> usize {
        self.slots.capacity()
    }

    /// Stores `value` under the lowest vacant key, and returns that key.
    #[inline]
    pub fn insert(&mut self, value: T) -> usize {
        while self.occupied.get(self.first_open_word) == Some(&u64::MAX) {
            self.first_open_word += 1;
        }
        if self.first_open_word == self.occupied.len() {
            self.occupied.push(0);
        }
        let word = &mut self.occupied[self.first_open_word];
        let bit = word.trailing_ones() as usize;
        *word |= 1 << bit;
        let key = self.first_open_word * WORD_BITS + bit;
        match self.slots.get_mut(key) {
            Some(slot) => *slot = Some(value),
            None => self.slots.push(Some(value)),
        }
        self.len += 1;
        key
    }

    /// Removes and returns the value under `key`.
    #[inline]
    pub fn remove(&mut self, key: usize) -> Option<T> {
        let value = self.slots.get_mut(key)?.take()?;
        self.occupied[key / WORD_BITS] &= !(1 << (key % WORD_BITS));
        self.first_open_word = self.first_open_word.min(key / WORD_BITS);
        self.len -= 1;
        Some(value)
    }

    /// The value under `key`.
    #[inline]
    pub fn get(&self, key: usize) -> Option<&T> {
        self.slots.get(key)?.as_ref()
    }

    /// The value under `key`, mutably.
    #[inline]
    pub fn get_mut(&mut self, key: usize) -> Option<&mut T> {
        self.slots.get_mut(key)?.as_mut()
    }

    /// The keys and values, in ascending key order.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        (self.slots.iter().enumerate()).filter_map(|(key, slot)| Some((key, slot.as_ref()?)))
    }

    /// Like [`Self::iter`], with mutable values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (usize, &mut T)> {
        (self.slots.iter_mut().enumerate()).filter_map(|(key, slot)| Some((key, slot.as_mut()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn behaves_like_a_map_that_fills_its_lowest_vacant_key(
            removals in prop::collection::vec(prop::option::weighted(0.4, 0..200usize), 0..600),
        ) {
            let mut slab = OrderedSlab::default();
            let mut model = BTreeMap::new();
            for (value, removal) in removals.into_iter().enumerate() {
                if let Some(key) = removal {
                    prop_assert_eq!(slab.get(key), model.get(&key));
                    prop_assert_eq!(slab.remove(key), model.remove(&key));
                } else {
                    let lowest = (0..=model.len()).find(|key| !model.contains_key(key)).unwrap();
                    prop_assert_eq!(slab.insert(value), lowest);
                    model.insert(lowest, value);
                }
                prop_assert_eq!(slab.len(), model.len());
            }
            prop_assert!(slab.iter().eq(model.iter().map(|(key, value)| (*key, value))));
        }
    }
}
