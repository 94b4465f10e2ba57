//! The methods by which startup, the log thread and the simulation reach a part of one of the groups.

use super::LogCore;
use crate::apply::pause::ApplyPause;
use crate::lineage::SharedStanding;
use crate::mailbox::raft_status::SharedRaftStatus;
use crate::membership::attributes::MemberAttributes;
use crate::membership::autopilot::Autopilot;
use crate::repair::self_repair::SelfRepair;
use ringd_flow::BackgroundBudget;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::features::ClusterFeature;
use ringd_storage::wal::DurableEnd;
use std::sync::Arc;
use std::time::Duration;

impl LogCore {
    /// Adjusts the spacing of raft rounds. Call it before every loop iteration. `is_cpu_short` is called rarely.
    pub fn pace_rounds(&mut self, now: Duration, is_cpu_short: impl FnOnce() -> bool) {
        let node = self.cx.replica.node_ref();
        self.requests.pacer_mut().adjust(node, now, is_cpu_short);
    }

    /// Keeps the time in which this thread did not run from counting against leases. Call it before every loop
    /// iteration, unless the clock is simulated and skips idle time.
    pub fn detect_pause(&mut self, now: Duration) {
        self.requests.detect_pause(self.cx.ticker.next(), now);
    }

    /// How far the WAL is durable, for the file that recovery compares it with.
    pub fn wal_end(&self) -> Option<DurableEnd> {
        self.cx.replica.wal_ref().durable_end()
    }

    /// The current spacing of raft rounds.
    #[cfg(test)]
    pub(super) fn round_spacing(&self) -> Duration {
        self.requests.pacer().spacing
    }

    /// Sets the spacing of raft rounds, in place of [`Self::pace_rounds`].
    #[cfg(any(test, feature = "testing"))]
    pub fn set_round_spacing(&mut self, spacing: Duration) {
        self.requests.pacer_mut().spacing = spacing;
    }

    /// Whether writes wait for the next round. A new write then needs no loop iteration before the deadline.
    pub fn awaits_round(&self) -> bool {
        self.requests.next_round(&self.cx).is_some()
    }

    /// Proposes an internal request, which has no waiter. A follower forwards it to the leader.
    pub fn propose_internal(&mut self, request: InternalRaftRequest, now: Duration) {
        self.requests.propose_internal(request, now);
    }

    /// Publishes this member's attributes to the cluster as soon as there is a leader.
    pub(crate) fn publish_attributes(&mut self, attributes: MemberAttributes) {
        self.requests.publish_attributes(attributes);
    }

    /// Whether the entry that publishes this member's name and client URLs is applied.
    pub(crate) fn is_published(&self) -> bool {
        self.requests.is_published(&self.cx)
    }

    /// What the transport tells the peers about this member's lineage.
    pub fn standing(&self) -> &SharedStanding {
        self.cx.lineage.shared()
    }

    /// Whether this member has learned that it is outdated.
    pub(crate) fn is_outdated(&self) -> bool {
        self.cx.lineage.is_outdated()
    }

    /// On the only voter: whether its lineage is still to be founded or stored.
    pub(crate) fn awaits_lineage(&self) -> bool {
        self.cx.lineage.is_awaited(self.cx.state.members(), true)
    }

    /// The number of proposals that are not applied yet.
    pub fn pending(&self) -> usize {
        self.requests.pending()
    }

    /// The budget that all background work of this member shares.
    pub fn background(&self) -> &BackgroundBudget {
        self.requests.writes().background()
    }

    /// The number of writes that flow control holds, and their cost in bytes.
    pub fn queued_writes(&self) -> (usize, u64) {
        self.requests.writes().queued()
    }

    /// Starts a member that is not the sole voter by publishing its local state. `initial_tick_advance` shortens the
    /// first election timeout once two peers are connected.
    pub(crate) fn start_multi_voter(&mut self, initial_tick_advance: usize) {
        self.membership.set_initial_tick_advance(initial_tick_advance);
        self.storage.publish(&mut self.cx);
        self.health.find_unconfirmed_users(&self.cx);
        self.publish_states();
    }

    /// The leader's ID and the learner flag, shared with the serve cores.
    pub fn raft_status(&self) -> &Arc<SharedRaftStatus> {
        self.membership.leadership().raft_status()
    }

    /// Whether a cluster feature is on, and no member is known to lack it.
    pub fn uses(&self, feature: ClusterFeature) -> bool {
        self.membership.uses(&self.cx, feature)
    }

    /// Whether this member polls its peers' profiles, for simulations.
    pub fn needs_profiles(&self) -> bool {
        self.membership.needs_profiles(&self.cx)
    }

    /// The autopilot, for simulations.
    pub fn autopilot(&mut self) -> &mut Autopilot {
        self.membership.autopilot_mut()
    }

    /// The planner of repairs, to which startup gives its allowance and a lost state.
    pub(crate) fn repair(&mut self) -> &mut SelfRepair {
        self.health.repair_mut().self_repair_mut()
    }

    /// Whether this member's page file is corrupt, and is to be replaced by a peer's.
    pub fn is_repairing(&self) -> bool {
        self.health.repair().self_repair().is_running()
    }

    /// Whether no entry is partly applied.
    pub(crate) fn is_apply_idle(&self) -> bool {
        self.storage.is_apply_idle()
    }

    /// Whether apply waits for something that startup cannot bring about: memory or disk space.
    pub(crate) fn lacks_memory_to_apply(&self) -> bool {
        self.storage
            .pause()
            .is_some_and(|pause| pause != ApplyPause::Checkpoint)
    }

    /// The entry for which apply waits for a peer's value, if any.
    pub(crate) fn awaited_entry(&self) -> Option<u64> {
        self.health.repair().awaited_entry()
    }
}
