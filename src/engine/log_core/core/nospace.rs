//! Checks writes against the member's space, when they are proposed and when they are applied, and raises NOSPACE.

use super::LogCore;
use crate::log_core::storage::space::{self, WriteSpaceVerdict};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use ringd_state_machine::state::outcome::Outcome;
use std::time::Duration;

impl LogCore {
    /// Whether disk, quota and memory budget allow the entry `payload` to be proposed.
    pub(super) fn has_space(&mut self, payload: &Bytes, quota_bytes: usize, now: Duration) -> bool {
        if !self.may_raise_nospace() {
            return self.space.report(&self.state, &self.checkpoints).lacks.is_none();
        }
        let (wal, state, checkpoints) = (self.replica.wal(), &self.state, &self.checkpoints);
        let verdict = (self.space).admit_write(payload, quota_bytes, wal, state, checkpoints, now);
        self.raise_if_exhausted(verdict, now);
        verdict == WriteSpaceVerdict::Accepted
    }

    /// Raises NOSPACE if an applied write has filled this member. Its proposer may have a larger quota.
    pub(super) fn check_applied_write(&mut self, request: &InternalRaftRequest, outcome: &Outcome, now: Duration) {
        let Some(write) = self.space.take_stored_write(request, outcome) else {
            return;
        };
        if self.may_raise_nospace() {
            let (wal, state, checkpoints) = (self.replica.wal(), &self.state, &self.checkpoints);
            let verdict = self.space.check_stored_write(write, wal, state, checkpoints, now);
            self.raise_if_exhausted(verdict, now);
        }
    }

    /// The alarm stops all writes, and no write depends on a learner or a member that is joining.
    fn may_raise_nospace(&self) -> bool {
        let node = self.replica.node_ref();
        node.conf_state().voters.contains(&node.id())
    }

    fn raise_if_exhausted(&mut self, verdict: WriteSpaceVerdict, now: Duration) {
        if verdict == WriteSpaceVerdict::Exhausted {
            self.propose_internal(space::alarm(AlarmType::Nospace, self.member_id()), now);
        }
    }
}
