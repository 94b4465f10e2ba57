//! A key that shares its memory with the index, so that neither a lease nor a deletion's event holds it again.

use super::entry::{Entry, SHARES_MAX};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

/// An owner of an index entry's key. It stays valid after the index has dropped the entry, or has itself been dropped.
pub(crate) struct SharedKey(Entry);

// SAFETY: the key's bytes never change, and the owners agree through an atomic on which of them frees the entry.
unsafe impl Send for SharedKey {}
// SAFETY: a shared reference only reads those bytes.
unsafe impl Sync for SharedKey {}

impl SharedKey {
    /// Shares an entry's key for its lease.
    ///
    /// # Safety
    /// The entry is in the writer's tree.
    pub(super) unsafe fn of(entry: Entry) -> SharedKey {
        // SAFETY: the caller guarantees that the entry is in the writer's tree.
        unsafe { SharedKey::within(entry, SHARES_MAX) }
    }

    /// Shares an entry's key for an event. That leaves a share for a lease, whose copy would not be counted.
    ///
    /// # Safety
    /// The entry is in the writer's tree.
    pub(super) unsafe fn for_event(entry: Entry) -> SharedKey {
        // SAFETY: the caller guarantees that the entry is in the writer's tree.
        unsafe { SharedKey::within(entry, SHARES_MAX - 1) }
    }

    /// Copies the key if it has `shares_max` owners beside the tree already.
    unsafe fn within(entry: Entry, shares_max: u32) -> SharedKey {
        // SAFETY: the caller guarantees that the entry is in the writer's tree.
        unsafe {
            if entry.share(shares_max) {
                SharedKey(entry)
            } else {
                SharedKey::copy_of(entry.key())
            }
        }
    }

    pub(crate) fn copy_of(key: &[u8]) -> SharedKey {
        SharedKey(Entry::separator(key))
    }
}

impl Drop for SharedKey {
    fn drop(&mut self) {
        // SAFETY: this is an owner, and no borrow of its key outlives it.
        unsafe { self.0.free() }
    }
}

impl Deref for SharedKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the entry is not freed while it has this owner.
        unsafe { self.0.key() }
    }
}

impl Borrow<[u8]> for SharedKey {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Ord for SharedKey {
    fn cmp(&self, other: &SharedKey) -> Ordering {
        self[..].cmp(&other[..])
    }
}

impl PartialOrd for SharedKey {
    fn partial_cmp(&self, other: &SharedKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SharedKey {
    fn eq(&self, other: &SharedKey) -> bool {
        self[..] == other[..]
    }
}

impl Eq for SharedKey {}

impl fmt::Debug for SharedKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(formatter)
    }
}
