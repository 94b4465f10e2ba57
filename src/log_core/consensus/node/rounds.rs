//! Lets a leader hold back its next round: the new entries, their appends, and a commit index that can ride on those.
//! raft-rs merges all of that into one append for each follower. `log_core::requests::round_pacer` decides when.

use super::Node;
use crate::limits::ROUND_HELD_BYTES_MAX;
use raft::eraftpb::MessageType;

/// The batches with entries that raft has handed out.
#[derive(Default)]
pub(super) struct Rounds {
    count: u64,
    entries_of_last: usize,
    is_paused: bool,
}

impl Rounds {
    pub(super) fn record(&mut self, entries: usize) {
        if entries > 0 {
            self.count += 1;
            self.entries_of_last = entries;
        }
    }
}

impl Node {
    /// The number of rounds that have begun.
    pub(crate) fn rounds(&self) -> u64 {
        self.rounds.count
    }

    /// Sets whether the next round should wait for more entries.
    pub(crate) fn set_rounds_paused(&mut self, is_paused: bool) {
        self.rounds.is_paused = is_paused;
    }

    /// Whether entries wait for the end of the pause. A lone write never waits, and a read, a heartbeat or a vote
    /// ends the wait.
    pub(crate) fn holds_round(&self) -> bool {
        let raft = &self.raw.raft;
        let unstable = &raft.raft_log.unstable;
        if !self.rounds.is_paused || !self.is_leader() || unstable.entries.is_empty() {
            return false;
        }
        let is_lone = unstable.entries.len() == 1
            && self.rounds.entries_of_last == 1
            && self.commit_index() + 1 >= unstable.offset;
        !is_lone
            && unstable.entries_size < ROUND_HELD_BYTES_MAX
            && self.voted == (raft.term, raft.vote)
            && raft.read_states.is_empty()
            && (raft.msgs.iter()).all(|message| message.get_msg_type() == MessageType::MsgAppend)
    }
}
