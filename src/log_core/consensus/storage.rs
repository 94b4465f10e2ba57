//! raft-rs's `Storage`: the newest entries in memory, and older ones read back from the WAL.
//!
//! Every entry here is also in the WAL or in a batch being written to it; the WAL is the durable copy and this is the
//! readable one. Checkpointed entries leave memory, except those retained for slightly lagging followers. A follower
//! that lags further gets entries from the WAL (`on_disk_entries`), and beyond that a snapshot. Reads cost O(1) per
//! entry. Owned by the log core.

use super::on_disk_entries::OnDiskEntries;
use super::position::EntryIndexAndTerm;
use crate::limits::LOG_ENTRIES_CAPACITY;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use ringd_proto::delta::expanded_length;
use std::cell::Cell;
use std::collections::VecDeque;

/// The raft log, with the hard state and membership that raft-rs starts from.
#[derive(Debug)]
pub(crate) struct LogStorage {
    /// The entries before `entries` that are only in the WAL.
    on_disk: OnDiskEntries,
    /// The total payload bytes of the entries that have left memory.
    released_bytes: u64,
    entries: VecDeque<StoredEntry>,
    /// The last entry that was applied.
    applied: u64,
    hard_state: HardState,
    conf_state: ConfState,
    /// The newest durable checkpoint, which can be sent as a snapshot.
    snapshot: Option<SnapshotMetadata>,
    /// Whether a follower needed a snapshot and no usable one existed.
    snapshot_wanted: Cell<bool>,
}

#[derive(Debug)]
struct StoredEntry {
    entry: Entry,
    /// The running total of the raft log's payload bytes, up to and including this entry. A delta entry counts as
    /// the entry that it expands to.
    bytes: u64,
}

/// Which checkpointed entries stay available to lagging followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RetainedEntries {
    /// How many of the newest checkpointed entries stay in memory.
    pub entries: u64,
    /// The byte limit for the retained entries in memory plus the entries after the checkpoint.
    pub bytes_max: usize,
    /// Entries after this index stay available in the WAL.
    pub on_disk_after: u64,
}

impl RetainedEntries {
    /// Retains as few entries as possible.
    pub(crate) const NOTHING: RetainedEntries = RetainedEntries {
        entries: 0,
        bytes_max: 0,
        on_disk_after: u64::MAX,
    };
}

impl LogStorage {
    /// Creates a raft log whose `entries` follow the last released entry, `released`, without a gap.
    pub(super) fn new(
        released: EntryIndexAndTerm,
        entries: impl IntoIterator<Item = Entry>,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> LogStorage {
        let mut storage = LogStorage {
            on_disk: OnDiskEntries::new(released),
            released_bytes: 0,
            entries: VecDeque::new(),
            applied: released.index,
            hard_state,
            conf_state,
            snapshot: None,
            snapshot_wanted: Cell::new(false),
        };
        storage.append(entries);
        storage
    }

    /// Appends entries, replacing any at the same or later indexes (raft's log truncation).
    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            assert!(
                entry.index > self.on_disk.last(),
                "entry {} is released already",
                entry.index
            );
            let offset = entry.index - self.on_disk.last() - 1;
            assert!(
                offset <= self.entries.len() as u64,
                "entry {} leaves a gap",
                entry.index
            );
            while self.entries.len() as u64 > offset {
                let replaced = self.entries.pop_back().expect("longer than offset").entry;
                assert!(replaced.index > self.applied, "entry {} is applied", replaced.index);
            }
            let bytes = self.bytes_to(self.last()) + expanded_length(&entry.data) as u64;
            self.entries.push_back(StoredEntry { entry, bytes });
        }
    }

    /// Records the hard state raft-rs asked to persist.
    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        let old = &self.hard_state;
        assert!(hard_state.term >= old.term, "rule 40: the term went back");
        assert!(hard_state.commit >= old.commit, "rule 5: the commit index went back");
        assert!(
            hard_state.term > old.term || old.vote == 0 || hard_state.vote == old.vote,
            "rule 40: a second vote in one term"
        );
        self.hard_state = hard_state;
    }

    /// Records an applied membership.
    pub(super) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// The applied membership.
    pub(super) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Records that a durable checkpoint holds everything up to `position`, with this membership.
    pub(super) fn set_snapshot(&mut self, position: EntryIndexAndTerm, conf_state: ConfState) {
        assert!(
            self.snapshot.as_ref().is_none_or(|old| old.index <= position.index),
            "rule 7: a checkpoint went back"
        );
        self.snapshot = Some(SnapshotMetadata {
            conf_state: Some(conf_state),
            index: position.index,
            term: position.term,
        });
    }

    /// Whether a follower needs a new checkpoint as its snapshot. Clears the flag.
    pub(super) fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    /// Records that the state machine has applied everything up to and including `index`.
    pub(super) fn applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
    }

    /// Drops the checkpointed entries up to and including `index` from memory, except the `retained` ones and the last
    /// entry.
    pub(super) fn release_to(&mut self, index: u64, retained: RetainedEntries) {
        self.applied(index.min(self.last()));
        let retained_after = index.saturating_sub(retained.entries);
        while self.entries.len() > 1
            && self.entries[0].entry.index <= index
            && (self.entries[0].entry.index <= retained_after || self.bytes_after(0) > retained.bytes_max)
        {
            let StoredEntry { entry, bytes } = self.entries.pop_front().expect("not empty");
            self.released_bytes = bytes;
            self.on_disk.push(EntryIndexAndTerm {
                index: entry.index,
                term: entry.term,
            });
        }
        self.on_disk.release_to(retained.on_disk_after);
        // After a write burst, the queue's unused capacity would take more memory than the remaining entries.
        let capacity_max = LOG_ENTRIES_CAPACITY.max(4 * self.entries.len());
        if self.entries.capacity() > capacity_max {
            self.entries.shrink_to(capacity_max / 2);
        }
    }

    /// The entry at `index`, if it is in memory.
    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.stored(index).map(|stored| &stored.entry)
    }

    fn stored(&self, index: u64) -> Option<&StoredEntry> {
        let offset = index.checked_sub(self.on_disk.last() + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Payload bytes of the unapplied entries in memory.
    pub(super) fn unapplied_bytes(&self) -> usize {
        self.bytes_after(self.applied)
    }

    /// The memory of the entries, without their payloads.
    pub(super) fn table_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<StoredEntry>()
    }

    /// Payload bytes of the entries in memory after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> usize {
        (self.bytes_to(self.last()) - self.bytes_to(index.min(self.last()))) as usize
    }

    fn bytes_to(&self, index: u64) -> u64 {
        self.stored(index).map_or(self.released_bytes, |stored| stored.bytes)
    }

    /// Whether the raft entry at `index` is no longer held in memory.
    pub(super) fn is_on_disk_only(&self, index: u64) -> bool {
        index <= self.on_disk.last()
    }

    /// The entries that are only in the WAL.
    pub(super) fn on_disk(&mut self) -> &mut OnDiskEntries {
        &mut self.on_disk
    }

    fn last(&self) -> u64 {
        self.on_disk.last() + self.entries.len() as u64
    }
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.conf_state.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.on_disk.after().index || low <= self.on_disk.last() && !context.can_async() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(
            low <= high && high <= self.last() + 1,
            "entries {low}..{high} of a log that ends at {}",
            self.last()
        );
        let count = (high - low) as usize;
        let max_size = max_size.into().unwrap_or(u64::MAX);
        if low <= self.on_disk.last() {
            return match self.on_disk.from(low) {
                [] => Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable)),
                read => Ok(limit_size(read.iter().take(count), max_size)),
            };
        }
        let start = (low - self.on_disk.last() - 1) as usize;
        let stored = self.entries.range(start..start + count);
        Ok(limit_size(stored.map(|stored| &stored.entry), max_size))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index <= self.on_disk.last() {
            // Term 0 means unknown. A follower would reject an append after it, so make raft send a snapshot.
            let known = self.on_disk.term(index).filter(|term| *term > 0 || index == 0);
            return known.ok_or(raft::Error::Store(StorageError::Compacted));
        }
        match self.entries.get((index - self.on_disk.last() - 1) as usize) {
            Some(stored) => Ok(stored.entry.term),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.on_disk.after().index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// A member accepts only a snapshot that lists it, so one that joined after the last checkpoint waits for the next.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let is_usable = |metadata: &&SnapshotMetadata| {
            let ConfState { voters, learners, .. } = metadata.get_conf_state();
            let is_member = voters.contains(&to) || learners.contains(&to);
            is_member && metadata.index >= request_index.max(self.on_disk.after().index)
        };
        let Some(metadata) = self.snapshot.as_ref().filter(is_usable) else {
            self.snapshot_wanted.set(true);
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        Ok(Snapshot {
            metadata: Some(metadata.clone()),
            ..Default::default()
        })
    }
}

/// The longest prefix of `entries` within `max_size` bytes, but at least one entry, as raft-rs requires.
fn limit_size<'a>(entries: impl ExactSizeIterator<Item = &'a Entry>, max_size: u64) -> Vec<Entry> {
    let mut budget = max_size;
    let mut limited = Vec::with_capacity(entries.len().min(1024));
    for entry in entries {
        let size = expanded_length(&entry.data) as u64 + 24;
        if !limited.is_empty() && size > budget {
            break;
        }
        budget = budget.saturating_sub(size);
        limited.push(entry.clone());
    }
    limited
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            data: vec![b'x'; 10].into(),
            ..Default::default()
        }
    }

    /// Retains entries in memory only.
    fn retained(entries: u64, bytes_max: usize) -> RetainedEntries {
        RetainedEntries {
            entries,
            bytes_max,
            ..RetainedEntries::NOTHING
        }
    }

    fn storage() -> LogStorage {
        let released = EntryIndexAndTerm { index: 4, term: 1 };
        LogStorage::new(
            released,
            [entry(5, 1), entry(6, 2), entry(7, 2)],
            HardState::default(),
            ConfState::default(),
        )
    }

    #[test]
    fn returns_stored_entries_and_terms() {
        let storage = storage();
        assert_eq!((storage.first_index().unwrap(), storage.last_index().unwrap()), (5, 7));
        let indexes = |low, high, size: u64| {
            let entries = storage
                .entries(low, high, size, GetEntriesContext::empty(false))
                .unwrap();
            entries.iter().map(|entry| entry.index).collect::<Vec<_>>()
        };
        assert_eq!(indexes(5, 8, u64::MAX), [5, 6, 7]);
        assert_eq!(indexes(5, 8, 0), [5]);
        assert_eq!(indexes(5, 8, 70), [5, 6]);
        assert_eq!(storage.term(4).unwrap(), 1);
        assert_eq!(storage.term(6).unwrap(), 2);
        assert!(storage.term(3).is_err());
        assert!(storage.term(8).is_err());
        assert!(
            storage
                .entries(4, 6, u64::MAX, GetEntriesContext::empty(false))
                .is_err()
        );
    }

    #[test]
    fn append_replaces_a_conflicting_tail() {
        let mut storage = storage();
        storage.append([entry(6, 3)]);
        assert_eq!(storage.last_index().unwrap(), 6);
        assert_eq!(storage.term(6).unwrap(), 3);
        assert_eq!((storage.bytes_after(0), storage.unapplied_bytes()), (20, 20));
    }

    #[test]
    fn release_shrinks_the_entry_buffer() {
        let mut storage = storage();
        let last = 10 * LOG_ENTRIES_CAPACITY as u64;
        storage.append((8..=last).map(|index| entry(index, 2)));
        storage.release_to(last - 100, retained(0, usize::MAX));
        assert!(storage.entries.capacity() <= LOG_ENTRIES_CAPACITY);
        assert_eq!(
            (storage.first_index().unwrap(), storage.last_index().unwrap()),
            (last - 99, last)
        );
        assert_eq!(storage.entry(last).unwrap().index, last);
    }

    #[test]
    fn release_keeps_the_last_entry() {
        let mut storage = storage();
        storage.release_to(6, retained(0, usize::MAX));
        assert_eq!(storage.first_index().unwrap(), 7);
        assert_eq!(storage.term(6).unwrap(), 2);
        storage.release_to(100, retained(0, usize::MAX));
        assert_eq!(storage.last_index().unwrap(), 7);
        assert_eq!((storage.bytes_after(0), storage.unapplied_bytes()), (10, 0));
    }

    #[test]
    fn on_disk_entries_are_requested_and_served_once_read() {
        let mut storage = storage();
        storage.append((8..=20).map(|index| entry(index, 2 + index / 12)));
        let on_disk = RetainedEntries {
            on_disk_after: 5,
            ..retained(2, usize::MAX)
        };
        storage.release_to(18, on_disk);
        assert!(storage.is_on_disk_only(16) && !storage.is_on_disk_only(17));
        assert_eq!((storage.first_index().unwrap(), storage.last_index().unwrap()), (6, 20));
        let terms: Vec<_> = (4..=18).map(|index| storage.term(index).ok()).collect();
        let expected = (4..=18).map(|index| match index {
            4 => None,
            5 => Some(1),
            6..12 => Some(2),
            _ => Some(3),
        });
        assert_eq!(terms, expected.collect::<Vec<_>>());

        let indexes = |storage: &LogStorage, low, size: u64, can_wait| {
            let entries = storage.entries(low, 21, size, GetEntriesContext::empty(can_wait));
            entries.map(|entries| entries.iter().map(|entry| entry.index).collect::<Vec<_>>())
        };
        let wait = Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
        let gone = Err(raft::Error::Store(StorageError::Compacted));
        assert_eq!(indexes(&storage, 6, u64::MAX, false), gone);
        assert_eq!(storage.on_disk().requested(), None);
        assert_eq!(indexes(&storage, 9, u64::MAX, true), wait);
        assert_eq!(indexes(&storage, 6, u64::MAX, true), wait);
        assert_eq!(storage.on_disk().requested(), Some((6, 17)));
        storage
            .on_disk()
            .take(6, (6..=9).map(|index| entry(index, 2)).collect());
        assert_eq!(indexes(&storage, 6, u64::MAX, true).unwrap(), [6, 7, 8, 9]);
        assert_eq!(indexes(&storage, 6, 70, true).unwrap(), [6, 7]);
        assert_eq!(indexes(&storage, 9, u64::MAX, true).unwrap(), [9]);
        assert_eq!(storage.on_disk().requested(), None);

        // A follower that needs an unreadable entry gets a snapshot; other followers are unaffected.
        assert_eq!(indexes(&storage, 10, u64::MAX, true), wait);
        storage.on_disk().take(10, Vec::new());
        assert_eq!(indexes(&storage, 10, u64::MAX, true), gone);
        assert_eq!((storage.first_index().unwrap(), storage.term(10).unwrap()), (11, 2));
        assert_eq!(indexes(&storage, 11, u64::MAX, true), wait);
        storage.release_to(18, retained(2, usize::MAX));
        assert_eq!((storage.first_index().unwrap(), storage.term(16).unwrap()), (17, 3));
        assert_eq!(storage.on_disk().requested(), None);
    }

    #[test]
    fn retained_entries_respect_count_and_byte_limits() {
        let mut storage = storage();
        storage.release_to(6, retained(2, usize::MAX));
        assert_eq!(storage.first_index().unwrap(), 5);
        storage.release_to(6, retained(1, usize::MAX));
        assert_eq!(storage.first_index().unwrap(), 6);
        storage.release_to(6, retained(1, 15));
        assert_eq!(storage.first_index().unwrap(), 7);
    }

    /// A recovered WAL may not contain the term of the entry before its first one. Term 0 must not pass for a real
    /// term.
    #[test]
    fn entry_of_unknown_term_counts_as_compacted() {
        let released = EntryIndexAndTerm { index: 4, term: 0 };
        let unknown = LogStorage::new(released, [entry(5, 1)], HardState::default(), ConfState::default());
        let compacted = raft::Error::Store(StorageError::Compacted);
        assert_eq!(unknown.term(4).unwrap_err(), compacted);
        assert_eq!(unknown.term(5).unwrap(), 1);
        let empty = LogStorage::new(
            EntryIndexAndTerm::default(),
            [],
            HardState::default(),
            ConfState::default(),
        );
        assert_eq!(empty.term(0).unwrap(), 0);
    }

    #[test]
    fn retained_entries_do_not_count_as_unapplied() {
        let mut storage = storage();
        assert_eq!(storage.unapplied_bytes(), 30);
        storage.applied(6);
        storage.applied(5);
        assert_eq!((storage.bytes_after(0), storage.unapplied_bytes()), (30, 10));
        storage.append([entry(7, 3), entry(8, 3)]);
        assert_eq!((storage.bytes_after(0), storage.unapplied_bytes()), (40, 20));
        storage.release_to(6, retained(1, usize::MAX));
        assert_eq!((storage.bytes_after(0), storage.unapplied_bytes()), (30, 20));
        storage.applied(8);
        assert_eq!((storage.bytes_after(0), storage.unapplied_bytes()), (30, 0));
    }

    #[test]
    fn snapshot_must_be_recent_and_list_the_receiver() {
        let mut storage = storage();
        assert!(storage.snapshot(0, 1).is_err());
        assert!(storage.take_snapshot_wanted());
        storage.set_snapshot(
            EntryIndexAndTerm { index: 6, term: 2 },
            ConfState::from((vec![1, 2], vec![3])),
        );
        let metadata = storage.snapshot(0, 1).unwrap().metadata.unwrap();
        assert_eq!((metadata.index, metadata.term), (6, 2));
        assert_eq!(metadata.conf_state.unwrap().learners, [3]);
        assert!(!storage.take_snapshot_wanted());
        assert!(storage.snapshot(7, 1).is_err(), "older than what is asked for");
        assert!(storage.take_snapshot_wanted() && !storage.take_snapshot_wanted());
        assert!(storage.snapshot(0, 3).is_ok());
        assert!(
            storage.snapshot(0, 4).is_err(),
            "a member rejects a snapshot that does not list it"
        );
        assert!(storage.take_snapshot_wanted());
    }
}
