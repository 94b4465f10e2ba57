//! What a leader does for members that need entries which only the disk has.

use super::Node;
use raft::ProgressState;
use raft::eraftpb::Entry;

impl Node {
    /// Entries that a member needs and only the disk has: from the first index on, below the second.
    pub(in crate::consensus) fn pending_disk_read(&mut self) -> Option<(u64, u64)> {
        if !self.is_leader() {
            return None;
        }
        self.raw.mut_store().on_disk().requested()
    }

    /// Takes entries from `low` on that were read back from the log, and sends them to those who need them. When there
    /// are none they are gone, and a snapshot is sent.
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
            // The next stretch is on its way while the member takes this one.
            let progress = self.raw.raft.prs().get(id);
            let replicating =
                progress.filter(|progress| progress.state == ProgressState::Replicate && !progress.is_paused());
            if let Some(next) = replicating.map(|progress| progress.next_idx) {
                self.raw.mut_store().on_disk().request(next);
            }
        }
    }
}
