//! Reads etcd's WAL without changing it, and finds how it continues etcd's database.

use super::directories::SnapAndWalDirs;
use super::error::{ConversionError, invalid};
use super::etcd_database::EtcdDatabase;
use super::membership_log::published_attributes;
use bytes::Bytes;
use raft::eraftpb::EntryType;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::legacy;
use ringd_storage::bbolt::FileByteSource;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::wal::offline::{SegmentEnd, SegmentReader};
use ringd_storage::wal::{Entry, HardState, Metadata, SegmentName, Snapshot, WalRecordPayload};
use std::path::{Path, PathBuf};

/// etcd's WAL, as seen from a database's applied index.
#[derive(Debug, Default)]
pub(super) struct EtcdWal {
    /// The database's applied index.
    applied: u64,
    identity: Option<Metadata>,
    pub hard_state: HardState,
    /// The newest committed snapshot record at or below the database's applied index.
    base: Option<Snapshot>,
    /// The newest committed snapshot record above the database's applied index.
    pub ahead: Option<Snapshot>,
    /// The index of the first snapshot record above 0.
    first_snapshot: Option<u64>,
    /// Snapshot records above the commit index, each with whether the WAL has the entry at the next index after it.
    uncommitted: Vec<(Snapshot, bool)>,
    /// Consecutive entries after the snapshot record `base`. Up to the database's applied index, only membership
    /// changes, members' attributes and v2 writes keep their data.
    pub entries: Vec<Entry>,
    pub segments: Vec<SegmentName>,
    pub end: SegmentEnd,
    last_path: PathBuf,
    /// Whether the last segment ends with its last record, as etcd leaves a segment when it starts the next one.
    is_last_segment_closed: bool,
}

/// How etcd's WAL continues from the applied index of etcd's database.
pub(super) struct WalAfterAppliedIndex {
    pub identity: Metadata,
    /// The snapshot record from which the membership is derived.
    pub base: Snapshot,
    /// The term of the entry at the applied index.
    pub term: u64,
    /// Whether the database holds entries that the WAL does not. A follower applies committed entries while it is still
    /// writing them.
    pub is_database_ahead: bool,
}

/// Why a record cannot belong to the WAL that precedes it.
#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error("the segment belongs to another member than the one before it")]
    OtherMember,
    #[error("a WAL entry has the invalid index {0}")]
    InvalidIndex(u64),
}

/// Why an entry cannot be imported. Each message continues a sentence that begins with the entry's index.
#[derive(Debug, thiserror::Error)]
enum EntryError {
    #[error("has the unsupported type {0}")]
    UnsupportedType(u64),
    #[error(
        "writes to the v2 store, which neither ringd nor etcd 3.7 has; stop the v2 clients, and run etcd 3.5 with \
         --snapshot-count=1 until it has written a snapshot"
    )]
    V2Write,
    #[error(
        "is not a v3 request: {0}. The likely cause is a user or role name that is not UTF-8: start etcd, delete that \
         user or role, and stop etcd with SIGTERM"
    )]
    Undecodable(String),
}

impl EtcdWal {
    /// Reads all segments, as etcd does.
    pub(super) fn read(
        directories: &SnapAndWalDirs,
        segments: &[SegmentName],
        applied: u64,
    ) -> Result<EtcdWal, ConversionError> {
        let mut wal = EtcdWal {
            applied,
            segments: segments.to_vec(),
            ..Default::default()
        };
        let mut previous: Option<SegmentName> = None;
        for name in segments {
            let path = directories.wal.join(name.file_name());
            if let Some(previous) = previous.filter(|previous| previous.sequence.checked_add(1) != Some(name.sequence))
            {
                let problem = format!(
                    "it does not follow {}; a segment is missing or foreign",
                    previous.file_name()
                );
                return Err(invalid(&path, problem));
            }
            let file = directories.files.open(&path)?;
            let length = file.length();
            let previous_crc = previous.map(|_| wal.end.crc);
            let is_last = Some(name) == segments.last();
            let add = |record| wal.add(record).map_err(|error| error.to_string());
            let end = SegmentReader::new(file, length).read(*name, previous_crc, is_last, add);
            wal.end = end.map_err(|error| invalid(&path, error))?;
            (wal.is_last_segment_closed, wal.last_path) = (wal.end.offset == length, path);
            previous = Some(*name);
        }
        Ok(wal)
    }

    fn add(&mut self, record: WalRecordPayload) -> Result<(), RecordError> {
        match record {
            WalRecordPayload::Metadata(identity) => {
                if self
                    .identity
                    .replace(identity)
                    .is_some_and(|earlier| earlier != identity)
                {
                    return Err(RecordError::OtherMember);
                }
            }
            WalRecordPayload::Entry(entry) if !(1..=i64::MAX as u64).contains(&entry.index) => {
                return Err(RecordError::InvalidIndex(entry.index));
            }
            WalRecordPayload::Entry(entry) => self.add_entry(entry),
            WalRecordPayload::State(state) => {
                self.hard_state = state;
                self.commit_snapshots();
            }
            WalRecordPayload::Snapshot(snapshot) => {
                self.first_snapshot = self.first_snapshot.or(Some(snapshot.index).filter(|index| *index > 0));
                self.uncommitted.push((snapshot, false));
                self.commit_snapshots();
            }
            WalRecordPayload::Checksum => {}
        }
        Ok(())
    }

    /// Adds an entry, replacing those from its index on. After an index gap, the earlier entries are dropped.
    fn add_entry(&mut self, mut entry: Entry) {
        for (snapshot, is_followed) in &mut self.uncommitted {
            *is_followed |= snapshot.index == entry.index - 1;
        }
        let position = self
            .entries
            .first()
            .and_then(|first| entry.index.checked_sub(first.index));
        let position = position.filter(|position| *position <= self.entries.len() as u64);
        self.entries.truncate(position.unwrap_or(0) as usize);
        let is_normal = entry.kind == EntryType::EntryNormal as u64;
        let is_needed = || legacy::is_key_write(&entry.data) || published_attributes(&entry).is_some();
        if entry.index <= self.applied && is_normal && !is_needed() {
            entry.data = Bytes::new();
        }
        self.entries.push(entry);
    }

    /// Accepts the snapshot records that the commit index has reached. etcd may crash between writing a snapshot record
    /// and its commit index.
    fn commit_snapshots(&mut self) {
        let commit = self.hard_state.commit;
        let committed = self
            .uncommitted
            .extract_if(.., |(snapshot, _)| snapshot.index <= commit);
        for (snapshot, is_followed) in committed.collect::<Vec<_>>() {
            if self.base.as_ref().is_some_and(|base| base.index >= snapshot.index) {
                continue;
            }
            // A snapshot from the leader supersedes the entries before it, even those with a higher index.
            let continues_log = self.term_at(snapshot.index) == Some(snapshot.term);
            let covered = match continues_log || is_followed {
                true => self.entries.partition_point(|entry| entry.index <= snapshot.index),
                false => self.entries.len(),
            };
            if snapshot.index <= self.applied || !continues_log {
                self.entries.drain(..covered);
            }
            match snapshot.index <= self.applied {
                true => self.base = Some(snapshot),
                false => self.ahead = Some(snapshot),
            }
        }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        let position = index.checked_sub(self.entries.first()?.index)?;
        self.entries
            .get(usize::try_from(position).ok()?)
            .map(|entry| entry.term)
    }

    /// Why the WAL does not hold the member's whole history, from which an empty database could be rebuilt.
    fn incompleteness(&self) -> Option<String> {
        let last = self.entries.last().map_or(0, |entry| entry.index);
        // A restore writes one entry for each member and a snapshot record. Its keys are only in the database.
        let is_restore = |index: &u64| {
            let mut covered = self.entries.iter().take_while(|entry| entry.index <= *index);
            covered.all(|entry| entry.kind == EntryType::EntryConfChange as u64)
        };
        if self.base.is_none() {
            Some("its first segments were purged".to_string())
        } else if self.entries.first().is_some_and(|first| first.index > 1)
            || self.ahead.as_ref().is_some_and(|ahead| ahead.index > last)
        {
            let index = self.ahead.as_ref().map_or(0, |ahead| ahead.index);
            Some(format!(
                "it continues from a snapshot, whose database {index:016x}.snap.db is missing"
            ))
        } else if self.first_snapshot.as_ref().is_some_and(is_restore) {
            Some("the member was restored from a backup, whose keys are not in the WAL".to_string())
        } else if self.is_last_segment_closed && self.end.offset >= WAL_SEGMENT_BYTES {
            Some("its last segment is full, so a later one is missing".to_string())
        } else {
            None
        }
    }

    /// Checks that the WAL continues the database, and that ringd can apply its entries.
    pub(super) fn continuation(
        &self,
        wal: &Path,
        database: &EtcdDatabase,
    ) -> Result<WalAfterAppliedIndex, ConversionError> {
        let applied = self.applied;
        let commit = self.hard_state.commit;
        let name = database.path.display();
        let identity = (self.identity).ok_or_else(|| invalid(&self.last_path, "the metadata record is missing"))?;
        if let Some(cause) = (applied == 0).then(|| self.incompleteness()).flatten() {
            let problem = format!(
                "it is missing or empty, and cannot be rebuilt because the WAL in {} is not complete: {cause}; check \
                 --data-dir and that its volume is mounted, or else replace the member or restore a backup",
                wal.display()
            );
            return Err(invalid(&database.path, problem));
        }
        let starts_at = |base: &&Snapshot| self.entries.first().is_none_or(|first| first.index == base.index + 1);
        let base = self.base.as_ref().filter(starts_at);
        let last = self
            .entries
            .last()
            .map(|last| last.index)
            .or(base.map(|base| base.index));
        if let Some(ahead) = &self.ahead
            && (base.is_none() || last < Some(ahead.index))
        {
            let problem = format!(
                "it ends at entry {applied}, but the WAL continues from a snapshot at entry {0}, whose database \
                 {0:016x}.snap.db is missing",
                ahead.index
            );
            return Err(invalid(&database.path, problem));
        }
        let (Some(base), Some(last)) = (base, last) else {
            let problem = format!("the WAL does not reach back to the last snapshot of {name}; a segment is missing");
            return Err(invalid(wal, problem));
        };
        if commit > last {
            let problem = format!("the WAL ends at entry {last}, before its commit index {commit}");
            return Err(invalid(&self.last_path, problem));
        }
        let found = if applied == base.index {
            Some(base.term)
        } else {
            self.term_at(applied)
        };
        let (term, is_database_ahead) = match (found, database.state.term) {
            (Some(found), stored) if stored == found || stored == 0 || applied == 0 => (found, false),
            (found, stored) if commit < applied && found.unwrap_or(0) < stored && !self.is_last_segment_closed => {
                (stored, true)
            }
            (Some(found), stored) => {
                let problem =
                    format!("entry {applied} has term {found} in the WAL and term {stored} in {name}; check --wal-dir");
                return Err(invalid(wal, problem));
            }
            (None, _) => {
                let problem = format!("the WAL ends at entry {last}, but {name} holds entry {applied}");
                return Err(invalid(&self.last_path, problem + "; a later segment is missing"));
            }
        };
        for entry in &self.entries {
            check_entry(entry).map_err(|problem| invalid(wal, format!("entry {} {problem}", entry.index)))?;
        }
        Ok(WalAfterAppliedIndex {
            identity,
            base: base.clone(),
            term,
            is_database_ahead,
        })
    }
}

/// Rejects an entry that would stop ringd after the import, or whose effect the import would lose.
fn check_entry(entry: &Entry) -> Result<(), EntryError> {
    if entry.kind == EntryType::EntryConfChange as u64
        || entry.kind == EntryType::EntryNormal as u64 && entry.data.is_empty()
    {
        return Ok(());
    }
    if entry.kind != EntryType::EntryNormal as u64 {
        return Err(EntryError::UnsupportedType(entry.kind));
    }
    if legacy::is_key_write(&entry.data) {
        return Err(EntryError::V2Write);
    }
    let mut request = InternalRaftRequest::default();
    decode_entry(&entry.data, &mut request).map_err(|error| EntryError::Undecodable(error.to_string()))
}
