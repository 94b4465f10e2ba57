//! On the leader: brings back a member that has paused apply because its index is full (safety rule 19).
//!
//! Such a member cannot reach the deletions and the compaction that would cure it, because the entries before those do
//! not fit. So it gets a snapshot once the leader's index fits its memory. Until then it gets none, since it could not
//! start from one.

use crate::context::LogContext;
use crate::membership::Membership;
use crate::peer_protocol::messages::TransportCommand;
use crate::requests::Requests;
use crate::space;
use crate::storage::Storage;
use ringd_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use std::collections::BTreeMap;
use std::time::Duration;

/// The paused members, each with the entry that its snapshot must have; `None` while no snapshot would fit.
#[derive(Default)]
pub(crate) struct PausedMembers(BTreeMap<u64, Option<u64>>);

impl Membership {
    /// Makes raft send a snapshot to each paused member that can hold one.
    pub(crate) fn resume_paused(
        &mut self,
        cx: &mut LogContext,
        storage: &mut Storage,
        requests: &mut Requests,
        now: Duration,
    ) {
        let before = std::mem::take(&mut self.paused.0);
        if !self.leadership.is_established_leader() {
            return;
        }
        for member in cx.state.members().iter() {
            let profile = self.autopilot.last_profile(member.id);
            let Some((profile, _)) = profile.filter(|(profile, _)| profile.space.is_paused) else {
                continue;
            };
            let fits = !space::is_index_nearly_full(&profile.space, &cx.state);
            let needed = fits.then(|| {
                before.get(&member.id).copied().flatten().unwrap_or_else(|| {
                    // A member ignores a snapshot whose entries it has, so one more is needed.
                    requests.propose_internal(list_alarms(), now);
                    cx.replica.node_ref().last_index() + 1
                })
            });
            self.paused.0.insert(member.id, needed);
        }
        for (id, needed) in &self.paused.0 {
            if let (Some(needed), Some((matched, _))) = (*needed, cx.replica.node_ref().progress(*id))
                && matched < needed
                && self.connected.is_connected(*id)
            {
                storage.force_snapshot(cx, needed, needed);
            }
        }
    }

    /// Takes back the snapshots that a paused member could not hold.
    pub(in crate::membership) fn withhold_from_paused(&self, cx: &mut LogContext) {
        if self.paused.0.is_empty() {
            return;
        }
        for command in cx.outgoing.take_snapshots() {
            if let TransportCommand::Snapshot { message, root, .. } = &command
                && let Some(needed) = self.paused.0.get(&message.to)
                && needed.is_none_or(|needed| root.fields().applied_index < needed)
            {
                cx.replica.node().snapshot_sent(message.to, false);
            } else {
                cx.outgoing.push(command);
            }
        }
    }
}

/// An entry that changes nothing, in etcd too.
fn list_alarms() -> InternalRaftRequest {
    InternalRaftRequest {
        alarm: Some(AlarmRequest::default()),
        ..Default::default()
    }
}
