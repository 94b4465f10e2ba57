//! Graceful shutdown of the log core.
//!
//! The member transfers leadership, fails requests that still need a quorum after a grace period, applies what is
//! committed and writes a final checkpoint.

use super::LogCore;
use crate::health::ShutdownStage;
use crate::mailbox::messages::RequestDropReason;
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

impl LogCore {
    /// Advances the first phase of shutdown; call it repeatedly. A leader transfers leadership to the most up-to-date
    /// fit follower. Returns true once this member is not the leader, no transferee exists, or an election timeout has
    /// passed.
    pub fn prepare_shutdown(&mut self, now: Duration) -> bool {
        if now >= self.health.begin_shutdown(now) {
            self.fail_pending_requests();
        }
        self.membership
            .update_fitness(&mut self.cx, &self.health, &mut self.storage);
        self.membership.transfer_for_shutdown(&mut self.cx, now)
    }

    /// Fails the requests that depend on other members, and refuses new ones. Does nothing on a sole voter, whose
    /// requests depend only on its disk.
    fn fail_pending_requests(&mut self) {
        let cx = &mut self.cx;
        if cx.replica.node().is_sole_voter() {
            return;
        }
        self.health.advance_shutdown(ShutdownStage::Finishing);
        self.requests.fail_writes_and_reads(cx, RequestDropReason::Stopping);
        self.requests.fail_changes(cx, RequestDropReason::Stopping);
        self.membership.fail_transfer(cx, RequestDropReason::Stopping);
    }

    /// Advances the last phase of shutdown: refuses new proposals, applies the pending ones and writes a final
    /// checkpoint. Call it after every loop iteration once peer messages have stopped. Returns true when done.
    pub fn finish_shutdown(&mut self) -> bool {
        let stage = self.health.advance_shutdown(ShutdownStage::Finishing);
        self.fail_pending_requests();
        if !self.may(Operation::Apply) {
            return self.cx.replica.wal().is_idle() || self.cx.replica.wal().is_blocked();
        }
        // If neither the WAL nor the page file has space, nothing more can become durable.
        if self.cx.replica.wal().is_blocked() && self.storage.checkpoints().is_out_of_space() {
            return true;
        }
        if !self.is_drained() || self.storage.checkpoints().is_active() || self.cx.lineage.is_storing() {
            return false;
        }
        if self.storage.checkpoints().covers(&self.cx.state) || stage == ShutdownStage::LastCheckpoint {
            return true;
        }
        if self.storage.checkpoints().store().is_idle() {
            self.storage.cut_last_checkpoint(&mut self.cx);
            self.health.advance_shutdown(ShutdownStage::LastCheckpoint);
        }
        false
    }

    /// Whether every proposal is applied, so that the final checkpoint can start.
    pub(crate) fn is_drained(&mut self) -> bool {
        self.pending() == 0 && self.storage.is_apply_idle() && self.cx.replica.wal().is_idle()
    }
}
