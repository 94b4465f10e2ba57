//! Which revisions this core's long reads are at, so that compactions keep what they need, and how long they wait for
//! it.
//!
//! A compaction waits for a read, and never for who asked for it: what a client holds open must not keep a member from
//! its upkeep. So a read lets go as soon as it has read all it needs, and between the chunks of a stream. One that is
//! in the middle of a message when a compaction passes it has [`COMPACTION_READER_GRACE`]; then it reads the rest at once
//! and holds that for its caller, and is ended where there is no memory for it.

use super::ApiCore;
use crate::limits::COMPACTION_READER_GRACE;
use crate::reactor::serve;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The long reads of a core.
#[derive(Default)]
pub(super) struct Reading {
    /// How many are at each main revision.
    at: BTreeMap<i64, usize>,
    /// The newest compaction for whose sake reads were given a time.
    awaited: i64,
    /// Reads below this main revision have had theirs.
    overdue: Rc<Cell<i64>>,
}

impl Reading {
    /// The revision below which reads are not to wait for their callers any more, now and later.
    pub fn overdue(&self) -> Rc<Cell<i64>> {
        self.overdue.clone()
    }
}

impl ApiCore {
    /// Notes a read in slices at a main revision: compaction keeps what it needs.
    pub(in crate::api) fn begin_reading(&mut self, at_main: i64) {
        *self.reading.at.entry(at_main).or_default() += 1;
        self.metrics().long_reads.add(1);
        self.publish_reading();
    }

    /// A read noted with `begin_reading` is over.
    pub(in crate::api) fn end_reading(&mut self, at_main: i64) {
        if let Some(count) = self.reading.at.get_mut(&at_main) {
            *count -= 1;
            self.settings.metrics.core(self.number).long_reads.subtract(1);
            if *count == 0 {
                self.reading.at.remove(&at_main);
            }
        }
        self.publish_reading();
    }

    /// Says what this core keeps from being removed: what its reads need, and what is still to be hashed.
    pub(in crate::api) fn publish_reading(&self) {
        let lowest = self.reading.at.keys().next().copied().unwrap_or(i64::MAX);
        let hashed = self.compaction_hashes.through.unwrap_or(i64::MAX);
        self.readers.set(self.number, lowest.min(hashed));
    }

    /// Something was published: if it is a compaction that waits for reads of this core, their time begins.
    pub(in crate::api) fn start_read_deadline(&mut self) {
        let compacted = self.index.pin().view().compact_revision;
        let lowest = self.reading.at.keys().next();
        if self.reading.awaited >= compacted || lowest.is_none_or(|lowest| *lowest >= compacted) {
            return;
        }
        let Some(connections) = self.connections.clone() else {
            return;
        };
        self.reading.awaited = compacted;
        serve::spawn(async move {
            serve::sleep(COMPACTION_READER_GRACE).await;
            connections.with(|core, _| {
                core.reading.overdue.set(compacted);
                // Those that wait for their callers look again.
                core.calls.wake_tasks();
            });
        });
    }
}
