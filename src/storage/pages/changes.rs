//! The changes that a checkpoint makes to one tree, consumed in key order.

use super::page::TreeId;
use super::record::{ID_BYTES, KeyVersionToStore, RecordId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;

/// Updates of a metadata tree (leases, users, ...): the new value of a key, or `None` to delete it.
pub type TreeUpdates = BTreeMap<Vec<u8>, Option<Bytes>>;

/// The new MVCC records of a checkpoint, in ascending revision order.
pub type Records = Box<dyn Iterator<Item = KeyVersionToStore> + Send>;

/// Whether the user key of a stored record has a newer version, so that a later compaction will delete the record.
pub type IsSuperseded = Box<dyn Fn(&[u8], RecordId) -> bool + Send>;

/// A key in the records tree or in a metadata tree.
pub(super) enum TreeKey {
    Record([u8; ID_BYTES]),
    Bytes(Vec<u8>),
}

impl std::ops::Deref for TreeKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            TreeKey::Record(bytes) => bytes,
            TreeKey::Bytes(bytes) => bytes,
        }
    }
}

/// A change to one key.
pub(super) enum TreeKeyChange {
    Delete,
    /// Appends a new MVCC record.
    Append(KeyVersionToStore),
    /// Puts an entry into a metadata tree: the bytes stored inline in the leaf, and those for overflow pages.
    Put {
        head: Vec<u8>,
        payload: Option<Bytes>,
    },
}

/// The changes to one tree that the checkpoint has not applied yet.
pub(super) enum PendingTreeChanges {
    Records {
        deletes: Vec<RecordId>,
        /// The index in `deletes` of the first record deletion not yet applied.
        at: usize,
        records: Peekable<Records>,
        last: Option<RecordId>,
    },
    Tree {
        tree: TreeId,
        updates: TreeUpdates,
    },
}

impl PendingTreeChanges {
    /// Changes to the records tree. `deletes` must be ascending.
    pub(super) fn records(deletes: Vec<RecordId>, records: Records) -> PendingTreeChanges {
        PendingTreeChanges::Records {
            deletes,
            at: 0,
            records: records.peekable(),
            last: None,
        }
    }

    pub(super) fn tree(&self) -> TreeId {
        match self {
            PendingTreeChanges::Records { .. } => TreeId::Records,
            PendingTreeChanges::Tree { tree, .. } => *tree,
        }
    }

    /// Whether any pending change has a key below `upper`; `None` is unbounded.
    pub(super) fn any_below(&mut self, upper: Option<&[u8]>) -> bool {
        match self {
            PendingTreeChanges::Records {
                deletes, at, records, ..
            } => match upper {
                None => *at < deletes.len() || records.peek().is_some(),
                Some(upper) => deletes.get(*at).is_some_and(|delete| delete.encode()[..] < *upper),
            },
            PendingTreeChanges::Tree { updates, .. } => match (updates.first_key_value(), upper) {
                (Some((first, _)), Some(upper)) => first.as_slice() < upper,
                (first, None) => first.is_some(),
                (None, _) => false,
            },
        }
    }

    /// Whether any record is yet to be appended.
    pub(super) fn has_new_records(&mut self) -> bool {
        match self {
            PendingTreeChanges::Records { records, .. } => records.peek().is_some(),
            PendingTreeChanges::Tree { .. } => false,
        }
    }

    /// Whether any pending change has a key in `low..upper`.
    pub(super) fn any_in_range(&mut self, low: &[u8], upper: Option<&[u8]>) -> bool {
        match self {
            PendingTreeChanges::Records {
                deletes, at, records, ..
            } => {
                let rest = &deletes[*at..];
                let next = rest.get(rest.partition_point(|delete| delete.encode()[..] < *low));
                match upper {
                    None => next.is_some() || records.peek().is_some(),
                    Some(upper) => next.is_some_and(|delete| delete.encode()[..] < *upper),
                }
            }
            PendingTreeChanges::Tree { updates, .. } => {
                let upper = upper.map_or(Bound::Unbounded, Bound::Excluded);
                updates.range::<[u8], _>((Bound::Included(low), upper)).next().is_some()
            }
        }
    }

    /// Whether there is a pending change for exactly this key.
    pub(super) fn contains_key(&self, key: &[u8]) -> bool {
        match self {
            PendingTreeChanges::Records { deletes, at, .. } => RecordId::decode(key).is_some_and(|id| {
                // The key is in the leaf that is being rewritten, so it is near the front of a possibly long list.
                let rest = &deletes[*at..];
                let mut end = 16;
                while rest.get(end).is_some_and(|delete| *delete <= id) {
                    end *= 4;
                }
                rest[..end.min(rest.len())].binary_search(&id).is_ok()
            }),
            PendingTreeChanges::Tree { updates, .. } => updates.contains_key(key),
        }
    }

    /// Takes the first change at or before `key`.
    pub(super) fn next_to(&mut self, key: &[u8]) -> Option<(TreeKey, TreeKeyChange)> {
        match self {
            PendingTreeChanges::Records { deletes, at, .. } => {
                let id = deletes.get(*at)?.encode();
                if id[..] > *key {
                    return None;
                }
                *at += 1;
                Some((TreeKey::Record(id), TreeKeyChange::Delete))
            }
            PendingTreeChanges::Tree { updates, .. } => {
                let first = updates.first_entry()?;
                if first.key().as_slice() > key {
                    return None;
                }
                Some(put_or_delete(first.remove_entry()))
            }
        }
    }

    /// Takes the first change below `upper`; `None` is unbounded.
    pub(super) fn next_before(&mut self, upper: Option<&[u8]>) -> Option<(TreeKey, TreeKeyChange)> {
        if !self.any_below(upper) {
            return None;
        }
        match self {
            PendingTreeChanges::Records {
                deletes,
                at,
                records,
                last,
            } => {
                if *at < deletes.len() {
                    let id = deletes[*at].encode();
                    *at += 1;
                    return Some((TreeKey::Record(id), TreeKeyChange::Delete));
                }
                let record = records.next()?;
                assert!(
                    last.is_none_or(|last| last < record.id),
                    "records come in order: {:?}",
                    record.id
                );
                assert!(record.id.main >= 0, "a revision is not negative: {:?}", record.id);
                *last = Some(record.id);
                Some((TreeKey::Record(record.id.encode()), TreeKeyChange::Append(record)))
            }
            PendingTreeChanges::Tree { updates, .. } => updates.pop_first().map(put_or_delete),
        }
    }

    /// Records that the tree already contains `key`, so that new records are checked to sort after it.
    pub(super) fn set_last_stored(&mut self, key: &[u8]) {
        if let PendingTreeChanges::Records { last, .. } = self {
            *last = (*last).max(RecordId::decode(key));
        }
    }

    /// Removes and returns the deletes not yet applied.
    pub(super) fn stop_deletes(&mut self) -> Vec<RecordId> {
        match self {
            PendingTreeChanges::Records { deletes, at, .. } => {
                let left = deletes.split_off(*at);
                deletes.truncate(*at);
                left
            }
            PendingTreeChanges::Tree { .. } => Vec::new(),
        }
    }
}

fn put_or_delete((key, value): (Vec<u8>, Option<Bytes>)) -> (TreeKey, TreeKeyChange) {
    let change = match value {
        None => TreeKeyChange::Delete,
        Some(value) if value.len() > crate::limits::pages::INLINE_VALUE_MAX_BYTES => TreeKeyChange::Put {
            head: Vec::new(),
            payload: Some(value),
        },
        Some(value) => TreeKeyChange::Put {
            head: value.into(),
            payload: None,
        },
    };
    (TreeKey::Bytes(key), change)
}
