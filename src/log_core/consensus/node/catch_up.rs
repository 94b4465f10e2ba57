//! Lets followers catch up from entries that are only in the leader's WAL.

use super::Node;
use raft::ProgressState;
use raft::eraftpb::Entry;

impl Node {
    /// The next range to read from the WAL for a follower, as `(low, high)` with `high` exclusive.
    pub(in crate::consensus) fn pending_disk_read(&mut self) -> Option<(u64, u64)> {
        if !self.is_leader() {
            return None;
        }
        self.raw.mut_store().on_disk().requested()
    }

    /// Stores the entries read from `low` on and sends them to the followers that need them. An empty `entries` means
    /// that the WAL no longer has them, and a snapshot is sent instead.
    pub(in crate::consensus) fn complete_disk_read(&mut self, low: u64, entries: Vec<Entry>) {
        let next = entries.last().map_or(low + 1, |last| last.index + 1);
        self.raw.mut_store().on_disk().take(low, entries);
        if !self.is_leader() {
            return;
        }
        let raft = &mut self.raw.raft;
        let lagging = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        let waiting: Vec<u64> = lagging
            .filter(|(_, progress)| (low..next).contains(&progress.next_idx))
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
            self.raw.raft.send_append(id);
            // Read the next range of entries from the WAL while the follower processes this one.
            let progress = self.raw.raft.prs().get(id);
            let replicating =
                progress.filter(|progress| progress.state == ProgressState::Replicate && !progress.is_paused());
            if let Some(next) = replicating.map(|progress| progress.next_idx) {
                self.raw.mut_store().on_disk().request(next);
            }
        }
    }
}
