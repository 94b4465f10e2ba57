//! Compares this member's data with its peers' (safety rule 53): requests the hashes that [`Divergence`] judges, holds
//! snapshots back until those are known, and gets a peer's value for a delta entry that does not fit this member's.

use super::Repairer;
use crate::apply::deltas::DeltaExpansion;
use crate::context::LogContext;
use crate::fatal::PageFileLoadError;
use crate::limits::repair::HASHED_SNAPSHOT_BYTES_MAX;
use crate::peer_protocol::hashes::{Difference, MemberHashes};
use crate::peer_protocol::messages::{HashRequest, TransportCommand, VersionQuery, VersionReply};
use crate::repair::divergence::Divergence;
use crate::replication::connectivity::ConnectedPeers;
use ringd_disk::damage::Damage;
use std::time::Duration;

impl Repairer {
    pub(crate) fn divergence(&self) -> &Divergence {
        &self.divergence
    }

    /// Raises the warning that the members' data differs.
    pub(crate) fn report_difference(&mut self, cx: &mut LogContext, difference: Difference) {
        self.divergence.is_raised = true;
        self.divergence.is_outvoted |= difference == Difference::Outvoted;
        self.record_difference(cx);
    }

    fn record_difference(&mut self, cx: &mut LogContext) {
        let difference = self.divergence.difference();
        if std::mem::replace(&mut self.divergence.recorded, difference) == difference {
            return;
        }
        match difference {
            Some(Difference::Known) => {
                tracing::error!("the members' data differs; serving on, see docs/runbooks/corrupt-member.md");
            }
            Some(Difference::Outvoted) => tracing::error!(
                "this member's data differs from that of a quorum; going out of service, see \
                 docs/runbooks/corrupt-member.md"
            ),
            None => tracing::warn!("all members have the same data again"),
        }
        cx.outgoing.push(TransportCommand::RecordDifference(difference));
    }

    fn compare_hashes(&mut self, cx: &mut LogContext, now: Duration) {
        if self.divergence.begin(cx.state.readable().revision, now) {
            cx.outgoing.push(TransportCommand::CompareHashes(HashRequest {
                voters: self.self_repair.known_voters(cx.replica.node_ref()).to_vec(),
                // The CORRUPT alarm also names a member for its hash, and only that hash can show it to be outvoted.
                includes_own: !self.is_corrupt(cx) || self.divergence.is_raised,
            }));
        }
    }

    /// Records the result of a comparison, whose hashing `took` this long.
    pub(crate) fn on_hashes(&mut self, cx: &mut LogContext, hashes: MemberHashes, took: Duration, now: Duration) {
        if let Some(differs) = self.divergence.finish(hashes, took, &cx.peer_ids(), now) {
            self.divergence.is_raised = differs || self.disputed.is_some() || self.divergence.is_outvoted;
        }
        self.record_difference(cx);
    }

    /// Holds back this leader's snapshots until the hashes allow them, or the quorum needs them. Raft tries again after
    /// the next heartbeat.
    pub(crate) fn screen_snapshots(&mut self, cx: &mut LogContext, now: Duration) {
        for command in cx.outgoing.take_snapshots() {
            let TransportCommand::Snapshot { message, root, .. } = &command else {
                continue;
            };
            if self.divergence.is_raised || root.bytes_in_use() <= HASHED_SNAPSHOT_BYTES_MAX {
                self.compare_hashes(cx, now);
                let node = cx.replica.node_ref();
                let voters = &node.conf_state().voters;
                let could_help = node.commit_index() < node.last_index() && voters.contains(&message.to);
                let is_needed = could_help
                    && (self.divergence.is_commit_stalled(node.term(), node.commit_index(), now)
                        || self.divergence.awaits_silent_voters(voters, now));
                if !self.divergence.may_send_snapshot(is_needed, now) {
                    cx.replica.node().snapshot_sent(message.to, false);
                    continue;
                }
                self.divergence.record_transfer();
            }
            cx.outgoing.push(command);
        }
    }

    /// The entry for which apply waits for a peer's value, if any.
    pub(crate) fn awaited_entry(&self) -> Option<u64> {
        self.disputed.as_ref().map(|(index, _)| *index)
    }

    /// Records a peer's raft message, which shows that the peer's hash is worth waiting for.
    pub(crate) fn on_message(&mut self, cx: &LogContext, from: u64, now: Duration) {
        let voters = &cx.replica.node_ref().conf_state().voters;
        self.divergence.on_message(from, voters, now);
    }

    /// Pauses apply before the delta entry `index`, which does not fit this member's base.
    pub(crate) fn dispute_entry(&mut self, cx: &mut LogContext, index: u64, query: VersionQuery) {
        assert!(
            self.disputed.is_none(),
            "safety rule 45: apply went past a disputed delta entry"
        );
        tracing::error!(
            index,
            revision = query.base_revision,
            "a key-value differs from that of the member that proposed a delta entry against it; asking the peers"
        );
        self.report_difference(cx, Difference::Known);
        cx.outgoing.push(TransportCommand::FetchVersions(query.clone()));
        self.disputed = Some((index, query));
    }

    /// Continues with a peer's value if it fits the entry. If a confirmed source has applied the entry and no longer
    /// has the value, only its snapshot can help.
    pub(crate) fn on_versions(
        &mut self,
        cx: &LogContext,
        deltas: &mut DeltaExpansion,
        from: u64,
        reply: &VersionReply,
        now: Duration,
    ) {
        let Some((index, _)) = self.disputed.as_ref().filter(|(_, query)| *query == reply.query) else {
            return;
        };
        let index = *index;
        let hashes = self.divergence.hashes();
        // A reply without a value may come from a proxy, so the peer's hash must also show that it is past the entry.
        let is_past =
            reply.applied_index >= index && hashes.of(from).any(|hash| hash.revision >= reply.query.next_revision);
        if deltas.expand_from_peer(
            cx.replica.node_ref(),
            index,
            reply.base.as_deref(),
            reply.next.as_deref(),
        ) {
            let peer = format!("{from:x}");
            tracing::warn!(
                index,
                "remote-peer-id" = peer,
                "expanded a delta entry with a peer's key-value"
            );
            self.disputed = None;
        } else if is_past && hashes.confirm(from) {
            self.disputed = None;
            let problem = PageFileLoadError::OtherBase { index };
            self.on_damage(cx, Damage::Corrupt, &problem.to_string(), now);
            if let Some(error) = self.self_repair.on_apply_failed(problem.into()) {
                self.corruption.halt_apply(error, now);
            }
        }
    }

    /// Repeats the request for a disputed value, and compares the hashes if they are needed. Call it every tick.
    pub(crate) fn poll_divergence(&mut self, cx: &mut LogContext, connected: &ConnectedPeers, now: Duration) {
        // The transport does not know the peers before startup has ended.
        if cx.is_replaying {
            return;
        }
        if let Some((_, query)) = &self.disputed {
            cx.outgoing.push(TransportCommand::FetchVersions(query.clone()));
        }
        let mut voters = cx.replica.node_ref().conf_state().voters.iter();
        let is_owed =
            self.divergence.owes_comparison && voters.all(|id| *id == cx.member_id() || connected.is_connected(*id));
        if self.divergence.is_raised || is_owed || self.self_repair.is_fetch_due(now) {
            self.compare_hashes(cx, now);
        }
    }
}
