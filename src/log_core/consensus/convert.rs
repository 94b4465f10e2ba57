//! Conversions between raft-rs's types and the WAL's records.

use raft::eraftpb::{Entry, HardState};
use ringd_storage::wal;

/// raftpb's `ConfChangeType` numbers. raft-rs uses a different number for adding a learner and has none for updates.
pub mod kind {
    /// A voter is added, or a learner promoted.
    pub const ADD: i32 = 0;
    /// A member is removed.
    pub const REMOVE: i32 = 1;
    /// A member's peer URLs change.
    pub const UPDATE: i32 = 2;
    /// A learner is added.
    pub const ADD_LEARNER: i32 = 3;
}

pub(super) fn to_wal(entry: Entry) -> wal::Entry {
    wal::Entry {
        kind: entry.entry_type as u64,
        term: entry.term,
        index: entry.index,
        data: entry.data,
    }
}

pub(super) fn from_wal(entry: &wal::Entry) -> Entry {
    Entry {
        entry_type: entry.kind as i32,
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        ..Default::default()
    }
}

pub(super) fn wal_state(state: &HardState) -> wal::HardState {
    wal::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
    }
}
