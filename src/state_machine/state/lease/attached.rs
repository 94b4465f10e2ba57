//! The keys attached to one lease: a sorted list while they are few, a tree once they are many.
//!
//! Most leases have one key or none, and there may be a million leases; a few have very many keys.

use crate::mvcc::index::SharedKey;
use std::collections::BTreeSet;
use std::ops::Bound;

/// A lease keeps up to this many keys in a list, and more in a tree.
const LEASE_KEYS_IN_LIST: usize = 32;

/// The keys attached to a lease, in order.
#[derive(Debug)]
pub(crate) enum AttachedKeys {
    /// A sorted list of keys, for a lease that has few.
    Few(Vec<SharedKey>),
    /// A tree, for a lease that had more than [`LEASE_KEYS_IN_LIST`] keys at some point.
    Many(BTreeSet<SharedKey>),
}

impl Default for AttachedKeys {
    fn default() -> AttachedKeys {
        AttachedKeys::Few(Vec::new())
    }
}

impl AttachedKeys {
    /// Adds a key, or replaces an equal one.
    pub(super) fn insert(&mut self, key: SharedKey) {
        match self {
            AttachedKeys::Few(list) => {
                let at = match list.binary_search(&key) {
                    Ok(at) => return list[at] = key,
                    Err(at) => at,
                };
                if list.len() < LEASE_KEYS_IN_LIST {
                    list.reserve_exact(1);
                    list.insert(at, key);
                } else {
                    let mut tree = BTreeSet::from_iter(std::mem::take(list));
                    tree.insert(key);
                    *self = AttachedKeys::Many(tree);
                }
            }
            AttachedKeys::Many(tree) => {
                tree.replace(key);
            }
        }
    }

    /// Removes a key, if it is attached.
    pub(super) fn remove(&mut self, key: &[u8]) {
        match self {
            AttachedKeys::Few(list) => {
                if let Ok(at) = list.binary_search_by(|other| other[..].cmp(key)) {
                    list.remove(at);
                }
            }
            AttachedKeys::Many(tree) => {
                tree.remove(key);
                if tree.len() <= LEASE_KEYS_IN_LIST / 2 {
                    *self = AttachedKeys::Few(std::mem::take(tree).into_iter().collect());
                }
            }
        }
    }

    /// The first key that is not below `start`.
    pub(super) fn first_from(&self, start: &[u8]) -> Option<&[u8]> {
        let first = match self {
            AttachedKeys::Few(list) => list.get(list.partition_point(|key| key[..] < *start)),
            AttachedKeys::Many(tree) => tree.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).next(),
        };
        first.map(|key| &key[..])
    }

    pub(super) fn len(&self) -> usize {
        match self {
            AttachedKeys::Few(list) => list.len(),
            AttachedKeys::Many(tree) => tree.len(),
        }
    }

    /// Iterates over the attached keys, in order.
    pub(super) fn iter(&self) -> Box<dyn Iterator<Item = &[u8]> + '_> {
        match self {
            AttachedKeys::Few(list) => Box::new(list.iter().map(|key| &key[..])),
            AttachedKeys::Many(tree) => Box::new(tree.iter().map(|key| &key[..])),
        }
    }
}

impl IntoIterator for AttachedKeys {
    type Item = SharedKey;
    type IntoIter = Box<dyn Iterator<Item = SharedKey> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        match self {
            AttachedKeys::Few(list) => Box::new(list.into_iter()),
            AttachedKeys::Many(tree) => Box::new(tree.into_iter()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn is_an_ordered_set(steps in prop::collection::vec((any::<bool>(), 0u8..80), 0..300)) {
            let mut attached = AttachedKeys::default();
            let mut model = BTreeSet::new();
            for (insert, key) in steps {
                if insert {
                    attached.insert(SharedKey::copy_of(&[key]));
                    model.insert(vec![key]);
                } else {
                    attached.remove(&[key]);
                    model.remove(&vec![key]);
                }
                prop_assert_eq!(attached.len(), model.len());
                prop_assert!(attached.iter().eq(model.iter().map(|key| &key[..])));
            }
            prop_assert!(attached.into_iter().map(|key| key.to_vec()).eq(model));
        }
    }
}
