//! Collects the intact entries of a corrupt WAL.

use super::medium;
use super::segment::{Item, Segment};
use raft::eraftpb::EntryType;
use ringctl_data_files::disk::ReadOnlyDisk;
use ringd_log_core::boot::applied;
use ringd_proto::delta::DeltaEntry;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::delta::DeltaDecoder;
use ringd_state_machine::state::entry::decode_entry;
use ringd_storage::limits::WAL_SEGMENT_READ_BYTES_MAX;
use ringd_storage::pages::{Root, StateMachineMetadata};
use ringd_storage::wal::{
    CORRUPT_SUFFIX, DURABLE_END_FILE, DurableEnd, Entry, IncompleteWalError, Metadata, NewestSegmentFile, SegmentName,
};
use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

#[derive(Default)]
pub(crate) struct Log {
    pub entries: BTreeMap<u64, Entry>,
    /// The highest index that is known to have existed.
    pub known_last: u64,
    /// Why entries after `known_last` may have existed.
    pub lost_end: Option<String>,
    /// Whether any bytes were skipped.
    pub is_corrupt: bool,
    pub notes: Vec<String>,
    owner: Option<Metadata>,
    first_snapshot: Option<u64>,
    commit: u64,
    /// The commit index before the bytes that were skipped since the last entry, if any were.
    commit_before_gap: Option<u64>,
    next_sequence: u64,
}

/// An entry's request, which is empty if the entry has none. `None` if it is malformed. The value of a delta entry
/// with a base is zeros.
pub(super) fn request(entry: &Entry) -> Option<InternalRaftRequest> {
    request_with_base(entry, None)
}

/// As [`request`], with the value of a delta entry expanded against `base`. `None` also if that does not fit.
pub(super) fn request_with_base(entry: &Entry, base: Option<&[u8]>) -> Option<InternalRaftRequest> {
    let mut request = InternalRaftRequest::default();
    if entry.is_delta() {
        let data = DeltaDecoder::default()
            .expand(&DeltaEntry::parse(&entry.data)?, base)
            .ok()?;
        decode_entry(&data, &mut request).ok()?;
    } else if entry.kind == EntryType::EntryNormal as u64 && !entry.data.is_empty() {
        decode_entry(&entry.data, &mut request).ok()?;
    }
    Some(request)
}

impl Log {
    /// A log of which nothing is known.
    pub(super) fn missing(reason: String) -> Log {
        Log {
            lost_end: Some(reason),
            ..Log::default()
        }
    }

    /// Reads the WAL in `directory`. `snap` is the directory of the file that tracks its newest segment.
    ///
    /// With `includes_set_aside`, it begins with the segments that a repair has set aside. Their numbers are lower.
    pub(super) fn read(directory: &Path, snap: &Path, includes_set_aside: bool) -> Result<Log, Box<dyn Error>> {
        let failed = |path: &Path, error| format!("{}: {error}", path.display());
        let mut names = Vec::new();
        match fs::read_dir(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            listed => {
                for entry in listed.map_err(|error| failed(directory, error))? {
                    let name = entry.map_err(|error| failed(directory, error))?.file_name();
                    let text = name.to_string_lossy();
                    let original = text.strip_suffix(CORRUPT_SUFFIX).filter(|_| includes_set_aside);
                    let segment = SegmentName::parse(original.unwrap_or(&text));
                    names.extend(segment.map(|segment| (segment, directory.join(&name))));
                }
            }
        }
        names.sort();
        let (mut log, mut last) = (Log::default(), None);
        for (name, path) in names {
            let file = File::open(&path).map_err(|error| failed(&path, error))?;
            let length = file.metadata().map_err(|error| failed(&path, error))?.len();
            let bytes = medium::read(&file, 0, length.min(WAL_SEGMENT_READ_BYTES_MAX) as usize);
            log.add_segment(name, last.insert(Segment::new(bytes, name.sequence)));
        }
        let Some(last) = last else {
            let reason = format!("{} has no segment (check --wal-dir)", directory.display());
            return Ok(Log::missing(reason));
        };
        if last.is_truncated() {
            log.lost_end = Some("the last WAL segment is truncated".to_string());
        }
        let mut disk = ReadOnlyDisk::open()?;
        if let Some(recorded) = DurableEnd::read(&mut disk, &snap.join(DURABLE_END_FILE)) {
            log.check_end(&recorded, &last);
        }
        match NewestSegmentFile::open(&mut disk, snap, directory) {
            Err(error @ IncompleteWalError::Foreign { .. }) if last.is_key_confirmed => return Err(error.into()),
            Err(error @ IncompleteWalError::SegmentMissing { .. }) => log.lost_end = Some(error.to_string()),
            Err(error @ IncompleteWalError::HeadCorrupt { .. }) if last.end == 0 => {
                log.lost_end = Some(error.to_string());
            }
            _ => {}
        }
        Ok(log)
    }

    /// Notes the entries that are missing before the `recorded` end. Lost votes do not concern a backup.
    fn check_end(&mut self, recorded: &DurableEnd, last: &Segment) {
        let last_index = self.known_last.max(self.last_entry());
        if (last.end_with(recorded.state, last_index)).is_some_and(|found| recorded.is_lost_in(&found)) {
            (self.lost_end)
                .get_or_insert_with(|| format!("the WAL ends before entry {}, which was durable", recorded.last_index));
        }
    }

    fn add_segment(&mut self, name: SegmentName, segment: &mut Segment) {
        self.known_last = self.known_last.max(name.first_index.saturating_sub(1));
        if std::mem::replace(&mut self.next_sequence, name.sequence.wrapping_add(1)) != name.sequence {
            self.commit_before_gap.get_or_insert(self.commit);
        }
        let mut is_intact = true;
        segment.read(|offset, item| {
            let corrupt = || format!("WAL segment {} is corrupt at offset {offset}", name.file_name());
            match item {
                Item::Entry(entry) => self.add_entry(entry),
                Item::Commit(index) => (self.commit, self.known_last) = (index, self.known_last.max(index)),
                Item::Snapshot(index) if index > 0 => self.first_snapshot = self.first_snapshot.or(Some(index)),
                // A flipped bit in the checksum that a segment starts with looks like one in its metadata.
                Item::Metadata(owner) if is_intact => self.owner = Some(owner),
                Item::Snapshot(_) | Item::Metadata(_) => {}
                Item::Corrected => {
                    is_intact = false;
                    self.notes.push(corrupt() + "; corrected one bit");
                }
                Item::Corrupt => {
                    self.is_corrupt = true;
                    self.commit_before_gap.get_or_insert(self.commit);
                    self.lost_end = Some(corrupt() + ", or a power failure has torn its last write");
                    self.notes.push(corrupt());
                }
            }
        });
        self.notes.dedup();
    }

    fn add_entry(&mut self, entry: Entry) {
        // If the leader has changed within a gap, the lost entries may have replaced those that were not committed.
        let is_later_term = self
            .entries
            .last_key_value()
            .is_some_and(|(_, last)| last.term < entry.term);
        if let Some(commit) = self.commit_before_gap.take().filter(|_| is_later_term) {
            self.entries.retain(|index, _| *index <= commit);
        }
        match self.entries.get(&entry.index) {
            // A misdirected write can repeat entries.
            Some(known) if known.term == entry.term => return,
            Some(_) => drop(self.entries.split_off(&entry.index)),
            None => {}
        }
        if self.last_entry() < entry.index {
            self.lost_end = None;
        }
        self.entries.insert(entry.index, entry);
    }

    pub(super) fn last_entry(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Checks that this is the WAL of the page file whose newest commit has `fields`, and that it reaches that commit.
    pub(super) fn check_against(&mut self, fields: &StateMachineMetadata, page_file: &Path) -> Result<(), String> {
        let stored = applied(&Root::empty(fields.clone()), page_file).ok();
        let owners = stored.and_then(|stored| stored.owner).zip(self.owner);
        let is_other =
            owners.is_some_and(|(one, other)| (one.member_id, one.cluster_id) != (other.node_id, other.cluster_id));
        let index = fields.applied_index;
        if is_other || (self.entries.get(&index)).is_some_and(|entry| entry.term != fields.term) {
            return Err(format!(
                "{}: the WAL belongs to another member; check --wal-dir, or name the page file to salvage it alone",
                page_file.display()
            ));
        }
        if self.known_last.max(self.last_entry()) < index {
            (self.lost_end).get_or_insert_with(|| "the WAL ends before the page file's checkpoint".to_string());
        }
        self.known_last = self.known_last.max(index);
        Ok(())
    }

    /// Whether no entry from `first` to `last` is missing.
    pub(super) fn has_all(&self, first: u64, last: u64) -> bool {
        first > last || self.entries.range(first..=last).count() as u64 == last - first + 1
    }

    /// Whether the entries start with an empty store. etcdutl's restore writes an entry for each member and then a
    /// snapshot record, and its keys are only in the database.
    pub(super) fn starts_empty(&self) -> bool {
        let is_membership = |(_, entry): (_, &Entry)| entry.kind != EntryType::EntryNormal as u64;
        let is_restore = |index| self.entries.range(..=index).all(is_membership);
        self.entries.contains_key(&1) && !self.first_snapshot.is_some_and(is_restore)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_lost_ones_may_have_replaced_are_dropped() {
        for (later_term, expected) in [(2, vec![10, 11, 12, 13]), (3, vec![10, 13])] {
            let mut log = Log::default();
            let entry = |index, term| Entry {
                index,
                term,
                ..Entry::default()
            };
            (10..13).for_each(|index| log.add_entry(entry(index, 2)));
            log.commit_before_gap = Some(10);
            log.add_entry(entry(13, later_term));
            assert_eq!(Vec::from_iter(log.entries.into_keys()), expected);
        }
    }
}
