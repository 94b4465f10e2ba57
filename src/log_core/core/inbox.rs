//! Dispatches requests from the serve cores and events from the peer transport to the groups.

use super::LogCore;
use crate::context::LogContext;
use crate::mailbox::messages::{Reply, Request, RequestDropReason};
use crate::mailbox::replies::Waiter;
use crate::membership::attributes;
use crate::peer_protocol::hashes::Difference;
use crate::peer_protocol::messages::{TransportCommand, TransportEvent};
use crate::replication::progress_hints::HintEndpoint;
use crate::requests::proposals::ClientProposal;
use crate::requests::read_index::ReadWaiter;
use crate::space;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state_table::{MemberState, Operation};
use std::time::Duration;

impl LogCore {
    /// Handles a request from the serve core with index `core`.
    pub fn handle(&mut self, core: usize, request: Request, now: Duration) {
        let cx = &mut self.cx;
        let waiter = |token| Waiter { core, token };
        match request {
            Request::Propose { .. } => self.handle_proposal(core, request, now),
            Request::Withdraw { token } => self.requests.withdraw(cx, waiter(token)),
            Request::WatchPressure(pressure) => self.requests.set_watch_pressure(core, pressure),
            Request::FreeSpace { write_bytes } => self.storage.set_free_space(cx, write_bytes),
            Request::ReadIndex { token } => self.confirm(ReadWaiter::Reader(waiter(token)), now),
            Request::ChangeMembers { .. } => self.propose_change(core, request, now),
            Request::CheckMemberChange {
                token,
                change,
                reachable,
            } => {
                let reachable = reachable.as_deref();
                let result = self.membership.check_change(cx, &self.requests, change, reachable, now);
                let result = result.map(drop);
                cx.replies.send(core, Reply::MemberChangeChecked { token, result });
            }
            Request::MoveLeader { token, to } => self.membership.move_leader(cx, to, waiter(token), now),
            Request::Checkpoint { token } => self.storage.checkpoint_for(waiter(token)),
            Request::NewestCheckpoint { token } => self.reply_with_checkpoint(core, token),
            // A defragmentation waits for the running compaction, which does not resume until the repair has ended.
            Request::Defragment { token } if !self.health.may(cx, Operation::Compact) => {
                cx.replies.fail(waiter(token), RequestDropReason::TimedOut)
            }
            Request::Defragment { token } => self.storage.defragment_for(waiter(token)),
            Request::LeaseBatch { token, operation, ids } => {
                self.confirm(ReadWaiter::Leases(waiter(token), operation, ids), now)
            }
            Request::CheckLeases { token, checks, writes } => {
                self.requests.check_leases(cx, waiter(token), checks, writes)
            }
            Request::Leader { token } => self.reply_with_leader(core, token),
            Request::Leases { token } => self.requests.list_leases(waiter(token)),
            Request::Status { token } => self.reply_with_status(core, token, now),
            Request::Quotas { token, query } => {
                let report = Box::new(self.query_quotas(query, now));
                self.cx.replies.send(core, Reply::Quotas { token, report });
            }
            Request::Standby { token, with_accounts } => {
                let report = Box::new(self.standby_report(with_accounts));
                self.cx.replies.send(core, Reply::Standby { token, report });
            }
            Request::Metadata {
                token,
                after,
                with_state,
            } => {
                let report = Box::new(cx.state.metadata_changes(after, with_state, now));
                cx.replies.send(core, Reply::Metadata { token, report });
            }
            Request::LastWitness { token } => {
                let index = cx.state.last_witness_index();
                cx.replies.send(core, Reply::LastWitness { token, index });
            }
            Request::Damaged { damage, description } => {
                self.health.repair_mut().on_damage(cx, damage, &description, now)
            }
            Request::DataDiffers => self.health.repair_mut().report_difference(cx, Difference::Known),
            Request::Hashes { hashes, took } => self.health.repair_mut().on_hashes(cx, hashes, took, now),
            Request::ScrubTargets { token } => self.reply_with_scrub_targets(core, token),
            Request::Assembly { token, applicant } => {
                self.membership
                    .on_assembly(cx, &self.health, waiter(token), applicant, now)
            }
            Request::Rewrite(corruption) => self.storage.rewrite(cx, corruption),
            Request::RaiseCorrupt { member } => self.propose_internal(space::alarm(AlarmType::Corrupt, member), now),
            Request::SetClusterVersion { version } => self.set_cluster_version(version, now),
            Request::Subscribe(subscription) => cx.views.subscribe(core, subscription, &mut cx.replies),
            Request::ProgressHints(message) => self.membership.relay_hints(cx, HintEndpoint::Core(core), message, now),
            Request::PeerProfile { profile } => self.membership.on_profile(cx, &self.storage, profile, now),
            // The request only wakes this thread; its next loop iteration checks whether readers block compaction.
            Request::CompactionHashed => {}
        }
    }

    fn handle_proposal(&mut self, core: usize, request: Request, now: Duration) {
        let Request::Propose {
            token,
            id,
            payload,
            delta,
            cost,
            deadline,
            flow,
            based_on,
        } = request
        else {
            unreachable!("{request:?} is no proposal")
        };
        let proposal = ClientProposal {
            waiter: Waiter { core, token },
            id,
            payload,
            delta: delta.filter(|delta| {
                self.storage
                    .deltas_mut()
                    .has_shared_base(delta, self.cx.replica.node_ref())
            }),
            cost,
            since: now,
            based_on,
            deadline,
        };
        self.requests
            .schedule(&mut self.cx, &self.health, &mut self.storage, proposal, flow, now)
    }

    /// Queues a client's membership change, unless it fails the checks that etcd makes before proposing.
    fn propose_change(&mut self, core: usize, request: Request, now: Duration) {
        let Request::ChangeMembers {
            token,
            id,
            change,
            reachable,
            based_on,
        } = request
        else {
            unreachable!("{request:?} is no membership change")
        };
        let waiter = Waiter { core, token };
        if !self.may(Operation::Propose) {
            return self.cx.replies.fail(waiter, RequestDropReason::Stopping);
        }
        let checked = self
            .membership
            .check_change(&mut self.cx, &self.requests, change, reachable.as_deref(), now);
        let changes = self.requests.changes_mut();
        match checked {
            Ok(change) => changes.add(waiter, id, change, based_on, self.cx.state.members(), now),
            Err(error) => {
                let result = Err(error);
                self.cx.replies.send(core, Reply::Members { token, result });
            }
        }
    }

    fn confirm(&mut self, waiter: ReadWaiter, now: Duration) {
        let is_established = self.membership.leadership().is_established_leader();
        self.requests.confirm(&mut self.cx, waiter, is_established, now);
    }

    fn reply_with_status(&mut self, core: usize, token: u64, now: Duration) {
        let status = Box::new(self.status(now));
        self.cx.replies.send(core, Reply::Status { token, status });
    }

    fn reply_with_scrub_targets(&mut self, core: usize, token: u64) {
        let targets = self.scrub_targets().map(Box::new);
        self.cx.replies.send(core, Reply::ScrubTargets { token, targets });
    }

    fn reply_with_checkpoint(&mut self, core: usize, token: u64) {
        let removed = self.storage.checkpoints().removed_records().clone();
        let checkpoint = Box::new((self.pages().root().clone(), removed));
        self.cx
            .replies
            .send(core, Reply::NewestCheckpoint { token, checkpoint });
    }

    fn set_cluster_version(&mut self, version: String, now: Duration) {
        if self.membership.leadership().is_established_leader() && self.may(Operation::Propose) {
            let request = attributes::set_version(version, self.cx.state.members());
            self.requests.propose_as_leader(request, now);
        }
    }

    fn reply_with_leader(&mut self, core: usize, token: u64) {
        let leadership = self.membership.leadership();
        let leader = leadership.leader_address(self.cx.replica.node(), self.cx.state.members());
        self.cx.replies.send(core, Reply::Leader { token, leader });
    }

    /// Handles an event from the peer transport.
    pub fn handle_peer(&mut self, event: TransportEvent, now: Duration) {
        let for_state = matches!(
            event,
            TransportEvent::Message(_)
                | TransportEvent::Unreachable(_)
                | TransportEvent::Gone(_)
                | TransportEvent::SnapshotSent { .. }
                | TransportEvent::Removed { .. }
                | TransportEvent::SnapshotStarted
                | TransportEvent::Versions { .. }
        );
        if self.health.is_installing() && for_state {
            // Any other response would come from the state that is being replaced.
            if let TransportEvent::Message(message) = &event
                && let Some(response) = self.followed_leader().respond(message)
            {
                self.cx.outgoing.push(TransportCommand::Messages(vec![response]));
            }
            return;
        }
        // A contested sole voter has started on an old volume, and has committed other entries than its former cluster.
        // The two logs must not meet.
        let is_apart =
            self.raft_status().states().contains(MemberState::Contested) && self.cx.replica.node_ref().is_sole_voter();
        let cx = &mut self.cx;
        let connected = self.membership.connected();
        let excludes =
            |cx: &LogContext, id| is_apart || cx.lineage.excludes(id) || self.membership.support(cx).excludes(id);
        match event {
            TransportEvent::Message(mut message) => {
                if excludes(cx, message.from) || self.health.withholds(cx, &message, connected, now) {
                    return;
                }
                self.requests.enforce_conditions(cx, &mut message);
                let takes_refusal = |id| self.membership.takes_large_writes(id);
                self.requests
                    .check_forwarded(cx, &self.storage, &mut message, takes_refusal);
                self.membership.on_message(&message, now);
                // A late message of an earlier term proves no contact, even if its sender leads the current term too.
                let is_current = message.term >= cx.replica.node_ref().term();
                let heard = is_current.then(|| (message.get_msg_type(), message.from));
                self.health.step(cx, *message, now);
                self.requests.check_contact(cx, heard, now);
            }
            TransportEvent::ProgressHints { from, message } => {
                self.membership.relay_hints(cx, HintEndpoint::Peer(from), message, now)
            }
            TransportEvent::Unreachable(id) => self.unreachable(id),
            TransportEvent::SnapshotSent { id, received } => {
                self.storage.track_snapshots(cx, now);
                cx.replica.node().snapshot_sent(id, received);
            }
            TransportEvent::Supports { id, features } => self.membership.on_advertised(cx, id, features),
            TransportEvent::Met(meeting) => {
                let node = cx.replica.node_ref();
                cx.lineage
                    .on_meeting(*meeting, node, cx.state.members(), &mut cx.outgoing, now);
            }
            TransportEvent::Gone(id) => {
                if self.health.may(cx, Operation::Raft) {
                    self.membership.on_peer_gone(cx, id, now);
                }
            }
            TransportEvent::Removed { by } => self.health.on_removal_reported(by, now),
            TransportEvent::Connected { id, is_connected } => self.membership.on_connection(cx, id, is_connected, now),
            TransportEvent::Snapshot(received) => {
                let is_excluded = excludes(cx, received.message.from);
                self.health.handle_snapshot(cx, received, is_excluded, connected, now);
            }
            TransportEvent::SnapshotStarted => self.storage.checkpoints().release_spare_wal(&mut cx.replica),
            TransportEvent::SnapshotStaged(staging) => self.health.on_snapshot_staged(staging),
            TransportEvent::RepairFetched { index } => self.health.on_repair_fetched(cx, index),
            TransportEvent::RepairFailed(failure) => self.health.repair_mut().on_fetch_failed(cx, &failure, now),
            TransportEvent::Versions { from, reply } => {
                let deltas = self.storage.deltas_mut();
                self.health.repair_mut().on_versions(cx, deltas, from, &reply, now);
            }
            TransportEvent::DifferenceRecorded(found) => self.health.repair_mut().report_difference(cx, found),
            TransportEvent::CheckpointWanted { index } => self.storage.report_checkpoint(cx, &self.health, index),
        }
    }
}
