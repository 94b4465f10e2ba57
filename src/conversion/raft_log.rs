//! The part of the raft log that a database does not hold yet, and writing it as a new WAL.
//!
//! The new segments get the names of the old ones. A failed `kubeadm upgrade` writes an older copy of the directory
//! over the current one and removes nothing. The old segments then replace the new ones, whereas a mixture of both
//! would be a corrupt WAL.

use super::directories::SnapAndWalDirs;
use super::error::{ConversionError, failed};
use raft::eraftpb::EntryType;
use ringd_disk::buffer::ALIGNMENT;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::wal::offline::SegmentWriter;
use ringd_storage::wal::{Entry, HardState, Metadata, SegmentName, Snapshot};
use std::io;

/// A member's raft state from its database's applied index on.
#[derive(Debug)]
pub(super) struct RaftLog {
    pub identity: Metadata,
    /// The database's applied index, with its term and membership.
    pub start: Snapshot,
    /// The entries after `start`, committed or not.
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
}

impl RaftLog {
    /// Keeps the entries after `start`, and makes the hard state consistent with them. The stored commit index may lag
    /// behind the database, and so may the term if the database is ahead of the WAL.
    pub(super) fn new(identity: Metadata, start: Snapshot, mut entries: Vec<Entry>, stored: HardState) -> RaftLog {
        entries.retain(|entry| entry.index > start.index);
        let (last_index, last_term) =
            (entries.last()).map_or((start.index, start.term), |last| (last.index, last.term));
        let hard_state = HardState {
            term: stored.term.max(last_term),
            vote: if stored.term >= last_term { stored.vote } else { 0 },
            commit: stored.commit.clamp(start.index, last_index),
        };
        RaftLog {
            identity,
            start,
            entries,
            hard_state,
        }
    }

    pub(super) fn entry_bytes(&self) -> u64 {
        let bytes = |entry: &Entry| (entry.data.len() + size_of::<Entry>()) as u64;
        self.entries.iter().map(bytes).sum()
    }

    /// The highest cluster version that an entry sets.
    pub(super) fn highest_version(&self) -> Option<MinorVersion> {
        let version = |request: InternalRaftRequest| MinorVersion::parse(&request.cluster_version_set?.ver);
        self.requests().filter_map(version).max()
    }

    /// The requests in the entries.
    pub(super) fn requests(&self) -> impl Iterator<Item = InternalRaftRequest> {
        let decode = |entry: &Entry| {
            let mut request = InternalRaftRequest::default();
            decode_entry(&entry.data, &mut request).ok().map(|()| request)
        };
        let is_normal = |entry: &&Entry| entry.kind == EntryType::EntryNormal as u64;
        self.entries.iter().filter(is_normal).filter_map(decode)
    }

    /// Writes the WAL into `staging`, without syncing it. `old` lists the segments that it replaces.
    ///
    /// The last segment is padded to `old_end`, where the records of its namesake end. A server may still be running
    /// when the older copy is written over its files, and its next batch must not overwrite the copy's records.
    /// Its capacity is a multiple of `capacity_step`.
    pub(super) fn write(
        &self,
        staging: &SnapAndWalDirs,
        old: &[SegmentName],
        old_end: u64,
        capacity_step: u64,
    ) -> Result<(), ConversionError> {
        let names = self.segment_names(old);
        let at_start = HardState {
            commit: self.start.index,
            ..self.hard_state
        };
        let mut crc = 0;
        let mut rest = &self.entries[..];
        for (number, name) in names.iter().enumerate() {
            let next = names.get(number + 1);
            let count = rest.partition_point(|entry| next.is_none_or(|next| entry.index < next.first_index));
            let entries;
            (entries, rest) = rest.split_at(count);
            let path = staging.wal.join(name.file_name());
            let mut file = staging.files.create(&path)?;
            let write = || -> io::Result<u32> {
                // Recovery starts the log at a snapshot record only if that is ahead of the commit index.
                let head_state = if number == 0 { HardState::default() } else { at_start };
                let mut writer =
                    SegmentWriter::begin(&mut file, *name, crc, &self.identity, &head_state, rand::random())?;
                if number == 0 && self.start.index > 0 {
                    writer.snapshot(&self.start)?;
                    writer.hard_state(&at_start)?;
                }
                entries.iter().try_for_each(|entry| writer.entry(entry))?;
                if next.is_some() {
                    let end = writer.finish(0)?;
                    return file.finish(0).map(|()| end.crc);
                }
                if !self.hard_state.is_empty() {
                    writer.hard_state(&self.hard_state)?;
                }
                let end = writer.finish(old_end.min(WAL_SEGMENT_BYTES) + ALIGNMENT as u64)?;
                let length = WAL_SEGMENT_BYTES.max(end.offset + ALIGNMENT as u64);
                file.allocate(end.offset.next_multiple_of(capacity_step).min(length))?;
                file.finish(length)?;
                Ok(end.crc)
            };
            crc = write().map_err(failed("write", &path))?;
        }
        Ok(())
    }

    /// Names for the new WAL segments: the old names from the segment that holds the applied index on, as far as they
    /// match the entries. Names of segments whose entries were truncated later do not match.
    fn segment_names(&self, old: &[SegmentName]) -> Vec<SegmentName> {
        let Some(first) = old.iter().rposition(|name| name.first_index <= self.start.index) else {
            return vec![SegmentName {
                sequence: old.first().map_or(0, |name| name.sequence),
                first_index: self.start.index,
            }];
        };
        let last_index = self.start.index + self.entries.len() as u64;
        let fits = |pair: &&[SegmentName]| {
            pair[0].sequence.checked_add(1) == Some(pair[1].sequence)
                && pair[0].first_index < pair[1].first_index
                && pair[1].first_index - 1 <= last_index
        };
        let later = old[first..].windows(2).take_while(fits).count();
        old[first..=first + later].to_vec()
    }
}
