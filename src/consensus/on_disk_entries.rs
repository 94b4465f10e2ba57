//! The raft log's older entries: those that are in memory no more, and in the log on the disk still.
//!
//! They are there for members that lag. raft-rs asks for them as for any others and is told to wait; `read_back` reads
//! a stretch back, and raft-rs asks again. In memory are only the terms, which change seldom, and the stretch
//! that was read last. One owner, the log core; a look-up costs O(log t) with t terms.

use super::position::Position;
use raft::eraftpb::Entry;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

/// Entries between the released ones and those in memory.
#[derive(Debug)]
pub(super) struct OnDiskEntries {
    /// The entry before the first one.
    after: Position,
    /// The last one's index; `after`'s when there are none.
    last: u64,
    /// Where the terms of entries behind `after` begin.
    terms: VecDeque<Position>,
    /// What was asked for and is not read, by the first entry that is missing.
    requested: RefCell<BTreeSet<u64>>,
    /// The stretch that was read last.
    read: Vec<Entry>,
}

impl OnDiskEntries {
    /// None, behind `after`.
    pub fn new(after: Position) -> OnDiskEntries {
        OnDiskEntries {
            after,
            last: after.index,
            terms: VecDeque::new(),
            requested: RefCell::default(),
            read: Vec::new(),
        }
    }

    /// The entry before the first one.
    pub fn after(&self) -> Position {
        self.after
    }

    /// The last one's index; that of the entry before the first when there are none.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The entry behind the last one left memory.
    pub fn push(&mut self, position: Position) {
        assert_eq!(position.index, self.last + 1, "older entries follow each other");
        self.last = position.index;
        if self.terms.back().map_or(self.after.term, |last| last.term) != position.term {
            self.terms.push_back(position);
        }
    }

    /// Drops the entries up to and including `index`.
    pub fn release_to(&mut self, index: u64) {
        let index = index.min(self.last);
        let Some(term) = self.term(index).filter(|_| index > self.after.index) else {
            return;
        };
        self.after = Position { index, term };
        while self.terms.front().is_some_and(|first| first.index <= index) {
            self.terms.pop_front();
        }
        self.requested.get_mut().retain(|low| *low > index);
        if self.read.last().is_some_and(|last| last.index <= index) {
            self.read = Vec::new();
        }
    }

    /// The term of an entry here, or of the one before the first.
    pub fn term(&self, index: u64) -> Option<u64> {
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

    /// The entries from `low` on that are at hand. If there are none it is noted that they are asked for.
    pub fn from(&self, low: u64) -> &[Entry] {
        let start = self.read.partition_point(|entry| entry.index < low);
        match self.read.get(start) {
            Some(entry) if entry.index == low => &self.read[start..],
            _ => {
                self.requested.borrow_mut().insert(low);
                &[]
            }
        }
    }

    /// Asks for the entries from `low` on before raft-rs does.
    pub fn request(&self, low: u64) {
        if (self.after.index + 1..=self.last).contains(&low) {
            self.requested.borrow_mut().insert(low);
        }
    }

    /// What is to be read: entries from the first of these indexes on, below the second.
    pub fn requested(&self) -> Option<(u64, u64)> {
        let low = self.requested.borrow().first().copied()?;
        Some((low, self.last + 1))
    }

    /// Takes what was read from `low` on. When that is nothing, the log has not got it any more, and who needs it gets
    /// a snapshot.
    pub fn take(&mut self, low: u64, entries: Vec<Entry>) {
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
