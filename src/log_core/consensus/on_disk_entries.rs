//! The part of the raft log that has left memory but is still in the WAL.
//!
//! These entries serve lagging followers. When raft-rs requests one, it gets `LogTemporarilyUnavailable`; `read_back`
//! reads a range from the WAL, and raft-rs retries. Only the terms, which rarely change, and the range read last are
//! kept in memory. A lookup costs O(log t) for t terms. Owned by the log core.

use super::position::EntryIndexAndTerm;
use raft::eraftpb::Entry;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

/// The range of log entries that are only in the WAL: after the released entries and before those in memory.
#[derive(Debug)]
pub(super) struct OnDiskEntries {
    /// The position of the entry just before the range of WAL-only entries.
    after: EntryIndexAndTerm,
    /// The index of the last WAL-only entry; that of the preceding entry (`after`) if there is none.
    last: u64,
    /// The first entry of each term after `after`.
    terms: VecDeque<EntryIndexAndTerm>,
    /// The first index of each pending request to read entries from the WAL.
    requested: RefCell<BTreeSet<u64>>,
    /// The entries that the latest WAL read returned.
    read: Vec<Entry>,
}

impl OnDiskEntries {
    /// An empty range of WAL-only entries that starts after `after`.
    pub(super) fn new(after: EntryIndexAndTerm) -> OnDiskEntries {
        OnDiskEntries {
            after,
            last: after.index,
            terms: VecDeque::new(),
            requested: RefCell::default(),
            read: Vec::new(),
        }
    }

    /// The position of the entry just before the range of WAL-only entries.
    pub(super) fn after(&self) -> EntryIndexAndTerm {
        self.after
    }

    /// The index of the last WAL-only entry; that of the preceding entry if there is none.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Extends the range of WAL-only entries by the next entry, which has just left memory.
    pub(super) fn push(&mut self, position: EntryIndexAndTerm) {
        assert_eq!(position.index, self.last + 1, "on-disk entries must be consecutive");
        self.last = position.index;
        if self.terms.back().map_or(self.after.term, |last| last.term) != position.term {
            self.terms.push_back(position);
        }
    }

    /// Forgets the WAL-only entries up to and including `index`.
    pub(super) fn release_to(&mut self, index: u64) {
        let index = index.min(self.last);
        let Some(term) = self.term(index).filter(|_| index > self.after.index) else {
            return;
        };
        self.after = EntryIndexAndTerm { index, term };
        while self.terms.front().is_some_and(|first| first.index <= index) {
            self.terms.pop_front();
        }
        self.requested.get_mut().retain(|low| *low > index);
        if self.read.last().is_some_and(|last| last.index <= index) {
            self.read = Vec::new();
        }
    }

    /// The term of a WAL-only entry, or of the entry just before the first one.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if !(self.after.index..=self.last).contains(&index) {
            return None;
        }
        let begun = self.terms.partition_point(|first| first.index <= index);
        Some(
            begun
                .checked_sub(1)
                .map_or(self.after.term, |last| self.terms[last].term),
        )
    }

    /// The entries read back from the WAL, from index `low` on. If there are none, requests a WAL read for them.
    pub(super) fn from(&self, low: u64) -> &[Entry] {
        let start = self.read.partition_point(|entry| entry.index < low);
        match self.read.get(start) {
            Some(entry) if entry.index == low => &self.read[start..],
            _ => {
                self.requested.borrow_mut().insert(low);
                &[]
            }
        }
    }

    /// Requests a WAL read of the entries from `low` on, before raft-rs needs them.
    pub(super) fn request(&self, low: u64) {
        if (self.after.index + 1..=self.last).contains(&low) {
            self.requested.borrow_mut().insert(low);
        }
    }

    /// The next range of entries to read from the WAL, as `(low, high)` with `high` exclusive.
    pub(super) fn requested(&self) -> Option<(u64, u64)> {
        let low = self.requested.borrow().first().copied()?;
        Some((low, self.last + 1))
    }

    /// Stores the entries read from `low` on. An empty result means that the WAL no longer has them, so followers that
    /// need them get a snapshot.
    pub(super) fn take(&mut self, low: u64, entries: Vec<Entry>) {
        match entries.last() {
            Some(last) => self
                .requested
                .get_mut()
                .retain(|requested| !(low..=last.index).contains(requested)),
            None => self.release_to(low),
        }
        self.read = entries;
    }
}
