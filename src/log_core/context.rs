//! The state that the log core's groups share.

use crate::consensus::replica::Replica;
use crate::counters::LogCoreCounters;
use crate::lineage::keeper::LineageKeeper;
use crate::mailbox::replies::Replies;
use crate::replication::outgoing::PeerTransportCommands;
use crate::replication::ticker::RaftTickSchedule;
use crate::storage::views::ViewPublisher;
use ringd_state_machine::state::State;

/// The raft log, the state built from it, and the output to the serve cores and the peers.
pub(crate) struct LogContext {
    pub ticker: RaftTickSchedule,
    pub replica: Replica,
    pub state: State,
    pub lineage: LineageKeeper,
    /// Whether startup is still replaying the WAL.
    pub is_replaying: bool,
    pub views: ViewPublisher,
    pub replies: Replies,
    pub outgoing: PeerTransportCommands,
    pub counters: LogCoreCounters,
}

impl LogContext {
    pub(super) fn member_id(&self) -> u64 {
        self.replica.identity().member_id
    }

    pub(super) fn peer_ids(&self) -> Vec<u64> {
        let ids = self.state.members().iter().map(|member| member.id);
        ids.filter(|id| *id != self.member_id()).collect()
    }

    /// Why the member's lineage keeps it from serving.
    pub(super) fn lineage_obstacle(&self) -> Option<&str> {
        self.lineage.obstacle(self.replica.node_ref())
    }

    pub(super) fn publish_standing(&mut self) {
        self.lineage.publish(self.replica.node_ref(), self.state.members());
    }

    /// The leader's ID, or 0. An outdated member that is the only voter still leads in raft.
    pub(super) fn leader(&self) -> u64 {
        if self.lineage.is_outdated() {
            0
        } else {
            self.replica.node_ref().leader()
        }
    }

    /// Sends the current member list to the transport.
    pub(super) fn update_peers(&mut self) {
        self.outgoing.update_peers(self.state.members(), self.member_id());
    }
}
