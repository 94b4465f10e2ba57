//! Frees what a durable checkpoint has made unnecessary: events in memory, and entries of the raft log.

use super::interface::CommittedCheckpoint;
use super::{CheckpointScheduler, conf_state};
use crate::consensus::node::Node;
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::Replica;
use crate::fatal::FatalError;
use crate::limits::WINDOW_BYTES_MIN;
use crate::storage::views::ViewPublisher;
use ringd_state_machine::state::State;
use std::time::Duration;

impl CheckpointScheduler {
    /// Finishes a durable checkpoint: publishes it to readers, trims the in-memory event window and releases the WAL.
    /// `views` is `None` while an entry is partly applied; that entry publishes the checkpoint when it completes.
    pub(crate) fn conclude(
        &mut self,
        committed: &CommittedCheckpoint,
        views: Option<&mut ViewPublisher>,
        replica: &mut Replica,
        state: &mut State,
        now: Duration,
    ) -> Result<(), FatalError> {
        let root = &committed.root;
        let position = EntryIndexAndTerm {
            index: root.fields().applied_index,
            term: root.fields().term,
        };
        assert!(
            position.index <= state.applied_index(),
            "rule 7: a checkpoint is ahead of apply"
        );
        assert_eq!(
            root.generation(),
            self.store.root().generation(),
            "rule 5: not the newest durable checkpoint"
        );
        if let Some(views) = views {
            views.publish(state, replica.node_ref(), root.clone());
        }
        self.trim_window(state);
        let conf_state = conf_state::decode(&root.fields().membership).map_err(|error| FatalError::Entry {
            index: position.index,
            reason: format!("failed to decode the membership in its checkpoint: {error}"),
        })?;
        self.demand.is_wanted &= state.applied_index() > position.index;
        let stored_bytes = self.store.size_in_use();
        let spare_bytes = (!self.facts.is_disk_full).then(|| self.spare_disk_bytes());
        let mut retained = self
            .retention
            .retained_after(position.index, stored_bytes, spare_bytes, replica, now);
        // A follower is expected to lag no further than a watcher. Older entries are read back from the WAL.
        retained.bytes_max = retained.bytes_max.min(self.bounds.window_bytes.max(WINDOW_BYTES_MIN));
        self.reclaimer.retained_after = Some(retained.on_disk_after);
        replica.checkpointed(position, conf_state, retained);
        // Recovery may have to fall back to the older of the two meta pages (safety rule 6).
        let needed_after = self.store.log_needed_after();
        assert!(
            needed_after <= position.index,
            "rule 6: the WAL would lose unstored entries"
        );
        replica.wal().release_to(needed_after, retained.on_disk_after);
        Ok(())
    }

    /// Drops checkpointed records from the in-memory event window as new ones arrive, a few blocks at a time, so that
    /// their memory can be reused.
    pub(crate) fn trim_window(&self, state: &mut State) {
        let window = state.window_mut();
        // While checkpoints lag, the window grows again by about the uncheckpointed bytes before the next one commits.
        let headroom = self.bounds.unstored_max.saturating_sub(window.bytes() as u64);
        let regrowth = self.unstored_bytes().min(headroom) as usize;
        let stored = self.store.root().fields().revision;
        let first_needed = window.first_main().max(stored + 1);
        window.trim(stored, self.bounds.window_bytes, regrowth);
        assert!(
            window.first_main() <= first_needed,
            "rule 12: the event window dropped unstored records"
        );
    }

    /// Tracks the members that are receiving a snapshot; they need the entries after it.
    pub(crate) fn track_snapshots(&mut self, node: &Node, now: Duration) {
        self.retention.track_snapshots(node, now);
    }

    /// Removes the WAL segments that are kept only for lagging followers, to free disk space.
    pub(crate) fn release_spare_wal(&self, replica: &mut Replica) {
        replica.wal().release_to(self.store.log_needed_after(), u64::MAX);
        replica.wal().free_space();
    }
}
