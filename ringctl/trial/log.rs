//! Finds the entries that were committed between two snapshots.
//!
//! A WAL also holds entries that a later leader replaced, and its tail may be uncommitted or torn. But the second
//! snapshot names the index and term of its last entry. Once the WAL holds that entry, all entries before it are the
//! committed ones, by raft's log matching property. So a first pass reads that far and notes the terms, and a second
//! one picks the entries that have them. Neither keeps entries in memory.

use super::segment::Segment;
use ringd_storage::wal::offline::SegmentError;
use ringd_storage::wal::{Entry, WalRecordPayload};
use std::error::Error;
use std::ops::{ControlFlow, RangeInclusive};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    /// 0 if a snapshot does not record it.
    pub term: u64,
}

/// Why the WAL does not lead from one snapshot to the other.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    #[error("the WAL lacks entries {} to {}; etcd purges old segments", .0.start(), .0.end())]
    Entries(RangeInclusive<u64>),
    #[error("the WAL lacks segment {0:016x}, which etcd may have purged")]
    Segment(u64),
    #[error("the member caught up by a snapshot at entry {0}, so its WAL lacks entries before that")]
    Snapshot(u64),
    #[error("the WAL ends at entry {0}, before the second snapshot")]
    EndsEarly(u64),
    #[error("entry {0} has a term in the WAL that contradicts the snapshots")]
    OtherTerm(u64),
    #[error("the WAL segment {segment} is corrupt at offset {offset}: {reason}")]
    Corrupt {
        segment: String,
        offset: u64,
        reason: String,
    },
}

/// The terms of consecutive entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The first entry of each term.
    starts: Vec<Position>,
    last: u64,
}

impl Terms {
    pub(super) fn at(&self, index: u64) -> Option<u64> {
        let later = self.starts.partition_point(|start| start.index <= index);
        (self.starts[..later].last().map(|start| start.term)).filter(|_| index <= self.last)
    }

    /// The number of terms that begin after entry `after`, up to entry `last`.
    pub(super) fn changes(&self, after: Position, last: u64) -> usize {
        let term = self.at(after.index).unwrap_or(after.term);
        let later = |start: &&Position| start.term > term && start.index <= last;
        self.starts.iter().filter(later).count()
    }

    /// Adds an entry, which replaces those from its index on.
    fn add(&mut self, entry: Position) {
        if entry.index > self.last.saturating_add(1) {
            self.starts.clear();
        }
        while self.starts.pop_if(|start| start.index >= entry.index).is_some() {}
        if self.starts.last().is_none_or(|start| start.term != entry.term) {
            self.starts.push(entry);
        }
        self.last = entry.index;
    }
}

/// The first pass.
struct Search {
    before: Position,
    after: Position,
    terms: Terms,
    commit: u64,
}

impl Search {
    /// Breaks once the outcome is certain.
    fn add(&mut self, record: &WalRecordPayload) -> ControlFlow<Result<(), Gap>> {
        let Search { before, after, .. } = *self;
        match record {
            WalRecordPayload::Entry(Entry { index, term, .. }) => {
                let next = self.terms.last.max(before.index).saturating_add(1);
                if *index > next && !self.terms.starts.is_empty() {
                    return ControlFlow::Break(Err(Gap::Entries(next..=index - 1)));
                }
                self.terms.add(Position {
                    index: *index,
                    term: *term,
                });
            }
            WalRecordPayload::State(state) => self.commit = state.commit,
            // The leader's snapshot replaces the member's entries, even those that reach its index.
            WalRecordPayload::Snapshot(snapshot)
                if self
                    .terms
                    .starts
                    .first()
                    .is_none_or(|first| first.index <= snapshot.index)
                    && self.terms.at(snapshot.index) != Some(snapshot.term) =>
            {
                if snapshot.index > before.index {
                    return ControlFlow::Break(Err(Gap::Snapshot(snapshot.index)));
                }
                self.terms = Terms::default();
            }
            _ => {}
        }
        let is_committed = self.commit >= after.index;
        match self.terms.at(after.index) {
            Some(term) if term == after.term || after.term == 0 && is_committed => ControlFlow::Break(self.check()),
            Some(_) if is_committed => ControlFlow::Break(Err(Gap::OtherTerm(after.index))),
            None if self.terms.last > after.index => ControlFlow::Break(self.check()),
            _ => ControlFlow::Continue(()),
        }
    }

    /// Checks that the entries continue the first snapshot.
    fn check(&self) -> Result<(), Gap> {
        let Search { before, terms, .. } = self;
        let next = before.index + 1;
        if let Some(first) = terms.starts.first().filter(|first| first.index > next) {
            return Err(Gap::Entries(next..=first.index - 1));
        }
        if before.term != 0 && terms.at(before.index).is_some_and(|term| term != before.term) {
            return Err(Gap::OtherTerm(before.index));
        }
        if terms.at(next) < Some(before.term) || !terms.starts.is_sorted_by_key(|start| start.term) {
            return Err(Gap::OtherTerm(next));
        }
        Ok(())
    }
}

/// The terms of the committed entries after `before`, up to `after`.
pub fn find(segments: &[Segment], before: Position, after: Position) -> Result<Result<Terms, Gap>> {
    let mut search = Search {
        before,
        after,
        terms: Terms::default(),
        commit: 0,
    };
    if before.index == after.index {
        return Ok(Ok(search.terms));
    }
    let mut previous: Option<(u64, u32)> = None;
    for (number, segment) in segments.iter().enumerate() {
        let expected = previous.map(|(sequence, _)| sequence.saturating_add(1));
        if let Some(missing) = expected.filter(|expected| *expected != segment.name.sequence) {
            return Ok(Err(Gap::Segment(missing)));
        }
        let is_last = number + 1 == segments.len();
        match segment.read(previous.map(|(_, crc)| crc), is_last, |record| search.add(&record)) {
            Ok(ControlFlow::Break(outcome)) => return Ok(outcome.map(|()| search.terms)),
            Ok(ControlFlow::Continue(end)) => previous = Some((segment.name.sequence, end.crc)),
            Err(SegmentError::Corrupt { offset, reason }) => {
                let segment = segment.name.file_name();
                return Ok(Err(Gap::Corrupt {
                    segment,
                    offset,
                    reason,
                }));
            }
            Err(error) => return Err(segment.describe(&error).into()),
        }
    }
    Ok(Err(Gap::EndsEarly(search.terms.last)))
}

/// The second pass: visits the committed entries with these indexes, which `terms` must cover.
pub fn for_each(
    segments: &[Segment],
    terms: &Terms,
    indexes: RangeInclusive<u64>,
    mut visit: impl FnMut(&Entry) -> Result<()>,
) -> Result<()> {
    let (mut next, last) = indexes.into_inner();
    if next > last {
        return Ok(());
    }
    for segment in segments {
        let read = segment.read(None, true, |record| match record {
            WalRecordPayload::Entry(entry) if entry.index == next && terms.at(next) == Some(entry.term) => {
                next += 1;
                match visit(&entry) {
                    Ok(()) if next <= last => ControlFlow::Continue(()),
                    result => ControlFlow::Break(result),
                }
            }
            _ => ControlFlow::Continue(()),
        });
        if let ControlFlow::Break(result) = read.map_err(|error| segment.describe(&error))? {
            return result;
        }
    }
    Err(format!("the WAL has changed during the trial, and no longer holds entry {next}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_storage::wal::offline::SegmentWriter;
    use ringd_storage::wal::{HardState, Metadata, SegmentName, Snapshot};
    use std::fs::{self, File};
    use std::path::Path;

    fn position(text: &str) -> Position {
        let (index, term) = text.split_once('@').unwrap();
        Position {
            index: index.parse().unwrap(),
            term: term.parse().unwrap(),
        }
    }

    /// Writes a WAL. `|` separates segments, `5@2` is entry 5 of term 2, `s5@2` a snapshot and `c5` a commit index.
    fn write(directory: &Path, wal: &str) -> Vec<Segment> {
        let (mut segments, mut crc) = (Vec::new(), 0);
        for (sequence, records) in (1..).zip(wal.split('|')) {
            let name = SegmentName {
                sequence,
                first_index: 0,
            };
            let path = directory.join(name.file_name());
            let (file, mut state) = (File::create(&path).unwrap(), HardState::default());
            let mut writer = SegmentWriter::begin(file, name, crc, &Metadata::default(), &state, 7).unwrap();
            for record in records.split_whitespace() {
                if let Some(commit) = record.strip_prefix('c') {
                    (state.term, state.commit) = (9, commit.parse().unwrap());
                    writer.hard_state(&state).unwrap();
                } else if let Some(Position { index, term }) = record.strip_prefix('s').map(position) {
                    let conf_state = None;
                    writer
                        .snapshot(&Snapshot {
                            index,
                            term,
                            conf_state,
                        })
                        .unwrap();
                } else {
                    let Position { index, term } = position(record);
                    let (kind, data) = (0, record.to_string().into());
                    writer
                        .entry(&Entry {
                            kind,
                            term,
                            index,
                            data,
                        })
                        .unwrap();
                }
            }
            crc = writer.finish(0).unwrap().crc;
            segments.push(Segment::at(name, path).unwrap());
        }
        segments
    }

    fn entries(segments: &[Segment], before: &str, after: &str) -> Result<String, Gap> {
        let (before, after) = (position(before), position(after));
        let terms = find(segments, before, after).unwrap()?;
        let mut visited = Vec::new();
        let visit = |entry: &Entry| {
            visited.push(String::from_utf8(entry.data.to_vec())?);
            Ok(())
        };
        for_each(segments, &terms, before.index + 1..=after.index, visit).unwrap();
        Ok(visited.join(" "))
    }

    #[test]
    fn only_the_committed_entries_between_the_snapshots_are_visited() {
        for (wal, before, after, expected) in [
            ("1@1 2@1 3@1 | 4@1 5@1", "2@1", "4@1", Ok("3@1 4@1")),
            ("3@1 4@1", "2@1", "4@1", Ok("3@1 4@1")),
            ("1@1 2@1", "2@1", "2@1", Ok("")),
            ("2@1 3@1 4@1 5@1 | 4@2 5@2 | 5@3 6@3", "2@1", "5@3", Ok("3@1 4@2 5@3")),
            ("4@1 5@1 3@2 4@2", "2@1", "4@2", Ok("3@2 4@2")),
            ("2@1 3@1 s1@1 s3@1 4@1", "2@1", "4@1", Ok("3@1 4@1")),
            ("1@1 2@1 s2@2 3@2", "2@2", "3@2", Ok("3@2")),
            ("2@1 3@1 s9@2 10@2", "2@1", "3@1", Ok("3@1")),
            ("2@1 3@1 3@2 c3", "2@0", "3@0", Ok("3@2")),
            ("2@1 3@1 c2", "2@0", "3@0", Err(Gap::EndsEarly(3))),
            ("2@1 3@1", "2@1", "4@1", Err(Gap::EndsEarly(3))),
            ("2@1 3@1", "2@1", "3@2", Err(Gap::EndsEarly(3))),
            ("5@1 6@1", "2@1", "6@1", Err(Gap::Entries(3..=4))),
            ("8@1 9@1", "2@1", "6@1", Err(Gap::Entries(3..=7))),
            ("2@1 3@1 6@1", "2@1", "6@1", Err(Gap::Entries(4..=5))),
            ("2@1 3@1 s7@1 8@1", "2@1", "8@1", Err(Gap::Snapshot(7))),
            ("2@1 3@1 4@1 s4@2 5@2", "2@1", "5@2", Err(Gap::Snapshot(4))),
            ("2@1 3@1 c3", "2@1", "3@2", Err(Gap::OtherTerm(3))),
            ("2@1 3@2", "2@2", "3@2", Err(Gap::OtherTerm(2))),
            ("3@3 4@2", "2@1", "4@2", Err(Gap::OtherTerm(3))),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let found = entries(&write(directory.path(), wal), before, after);
            assert_eq!(found, expected.map(str::to_string), "{wal}");
        }
    }

    #[test]
    fn missing_segment_is_a_gap_although_the_indexes_continue() {
        let directory = tempfile::tempdir().unwrap();
        let mut segments = write(directory.path(), "2@1 3@1 | 3@2 | 4@2");
        segments.remove(1);
        assert_eq!(entries(&segments, "2@1", "4@2"), Err(Gap::Segment(2)));
    }

    #[test]
    fn corruption_matters_only_before_the_second_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let segments = write(directory.path(), "2@1 3@1 4@1 5@1");
        let mut bytes = fs::read(&segments[0].path).unwrap();
        let at = bytes.windows(3).position(|window| window == b"4@1").unwrap();
        bytes[at] ^= 1;
        fs::write(&segments[0].path, bytes).unwrap();
        assert_eq!(entries(&segments, "2@1", "3@1").unwrap(), "3@1");
        assert!(matches!(entries(&segments, "2@1", "5@1"), Err(Gap::Corrupt { .. })));
    }
}
