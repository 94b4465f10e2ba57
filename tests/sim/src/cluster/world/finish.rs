//! The end of a cluster simulation: faults stop, the cluster must recover on its own, and its final state is checked.

use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::load::SHORT_LEASES;
use crate::observe::{ObservedMemberState, check_view, published};

/// A cluster without faults must have a leader and serve requests within this time, in microseconds.
const RECOVERY_TIMEOUT_US: u64 = 20_000_000;
/// How long clients keep sending requests after faults stop.
const LOAD_AFTER_FAULTS_US: u64 = 2_000_000;
/// Leases that are no longer renewed must expire within this time.
const EXPIRY_TIMEOUT_US: u64 = 40_000_000;
/// A standalone member's time leaps, so its waits are limited to this many loop iterations, however much data it has.
const STANDALONE_ITERATIONS_MAX: u32 = 20_000;

impl SimulatedCluster {
    pub(in crate::cluster) fn finish(&mut self) -> Result<(), String> {
        if self.plan.is_standalone {
            self.settle()?;
            return self.history.check(self.ledger.model());
        }
        self.stop_faults()?;
        if !self.await_assembly()? {
            return self.history.check(self.ledger.model());
        }
        self.recover_on_slow_disks()?;
        let until = self.now_us + LOAD_AFTER_FAULTS_US;
        self.wait("writes succeed again", |world| {
            world.now_us >= until && world.has_recovered()
        })?;
        self.wait("all members are repaired", |world| {
            world
                .members
                .values()
                .all(|member| !member.is_tainted || member.is_gone)
        })?;
        self.fail_over_on_slow_disks()?;
        self.diverge_a_member()?;
        self.is_load_running = false;
        self.await_autopilot()?;
        self.wait("the fence is removed", |world| world.ledger.model().fence.is_none())?;
        self.quiesce()?;
        self.await_lease_expiry()?;
        self.quiesce()?;
        self.check_members()?;
        if self.ledger.model().is_full() {
            self.recover_from_nospace()?;
            self.check_members()?;
        }
        self.history.check(self.ledger.model())
    }

    pub(super) fn wait(&mut self, what: &str, done: impl FnMut(&mut SimulatedCluster) -> bool) -> Result<(), String> {
        self.wait_within(RECOVERY_TIMEOUT_US, what, done)
    }

    pub(super) fn wait_within(
        &mut self,
        limit_us: u64,
        what: &str,
        mut done: impl FnMut(&mut SimulatedCluster) -> bool,
    ) -> Result<(), String> {
        let until = self.now_us + limit_us;
        let acknowledged = self.report.acknowledged;
        let mut steps = 0;
        while !done(self) {
            steps += 1;
            let is_late = if self.plan.is_standalone {
                steps > STANDALONE_ITERATIONS_MAX
            } else {
                self.now_us > until
            };
            if is_late {
                let since = self.report.acknowledged - acknowledged;
                let states = self.describe();
                return Err(format!(
                    "liveness: timed out waiting until {what}; {since} requests were acknowledged; {states}"
                ));
            }
            self.step()?;
            self.heal_due_faults()?;
        }
        Ok(())
    }

    /// The state of every member and snapshot transfer, for a failure message.
    pub(in crate::cluster) fn describe(&mut self) -> String {
        let mut lines = Vec::new();
        for member in self.members.values_mut() {
            let Some(core) = &mut member.core else {
                lines.push(format!("{}: down", member.id));
                continue;
            };
            let (leads, applied, pending) = (core.is_leader(), core.state().applied_index(), core.pending());
            let (leader, last) = (core.leader(), core.last_index());
            let (term, commit) = (core.node().term(), core.node().commit_index());
            let (repairing, lost) = (core.is_repairing(), core.node().lost_term());
            let progress = core.node().describe_progress();
            lines.push(format!(
                "{}: term {term}, leads {leads}, leader {leader}, log {applied}/{commit}/{last}, pending {pending}, \
                 repairing {repairing}, lost term {lost:?}, {progress}",
                member.id
            ));
        }
        let transfers = self.transfers.iter().map(|transfer| transfer.describe());
        lines.extend(transfers);
        lines.push(format!("NOSPACE alarms: {:?}", self.ledger.model().alarms()));
        lines.join("; ")
    }

    /// Whether there is exactly one leader and one of the latest requests has completed.
    fn has_recovered(&mut self) -> bool {
        let calls = self.history.operations.iter().rev().take(5);
        calls.filter(|operation| operation.returned.is_some()).count() > 0 && self.leading().len() == 1
    }

    pub(super) fn quiesce(&mut self) -> Result<(), String> {
        self.wait("all members have applied everything", SimulatedCluster::is_quiescent)
    }

    /// Whether nothing is in flight and every current member has applied the whole log.
    pub(super) fn is_quiescent(&mut self) -> bool {
        let applied = self.ledger.applied();
        self.clients.iter().all(|client| client.is_idle())
            && self.transfers.is_empty()
            && self.current().iter().all(|id| {
                let is_outvoted = self.is_outvoted(*id);
                let core = self.members.get_mut(id).and_then(|member| member.core.as_mut());
                core.is_some_and(|core| {
                    (core.is_ready() || is_outvoted)
                        && core.state().applied_index() == applied
                        && core.last_index() == applied
                        && core.pending() == 0
                })
            })
    }

    /// The current members, according to the member with the highest applied index.
    pub(super) fn current(&self) -> Vec<u64> {
        let up = self.members.values().filter_map(|member| member.core.as_ref());
        let newest = up.max_by_key(|core| core.state().applied_index());
        newest.map_or(Vec::new(), |core| {
            core.state().members().iter().map(|member| member.id).collect()
        })
    }

    fn await_lease_expiry(&mut self) -> Result<(), String> {
        self.wait_within(EXPIRY_TIMEOUT_US, "no lease outlives its TTL", |world| {
            !(SHORT_LEASES.clone()).any(|id| world.ledger.model().leases().contains_key(&id))
        })
    }

    /// Checks every member's state, and that its watches catch up.
    pub(super) fn check_members(&mut self) -> Result<(), String> {
        for id in self.current() {
            let context = |reason| format!("member {id} after the faults: {reason}");
            self.check_state(id).map_err(context)?;
            let member = self.members.get_mut(&id).expect("the member is up");
            let core = member.core.as_ref().expect("the member is up");
            let now = member.now(self.now_us);
            let drained = member.watchers.drain(core, &member.disk, self.ledger.model(), now);
            drained.map_err(context)?;
        }
        Ok(())
    }

    /// Compares the entire state of a member that has applied everything with the model.
    pub(super) fn check_state(&mut self, id: u64) -> Result<(), String> {
        self.check_quotas(id)?;
        self.check_fence(id)?;
        let member = &self.members[&id];
        let core = member.core.as_ref().expect("the member is up");
        let model = self.ledger.model();
        let mut observed = ObservedMemberState::of(core, &member.disk)?;
        if self.canary == InjectedBug::DroppedRecord && member.lifetimes > 1 {
            observed.drop_newest();
        }
        observed.differs(model).map_or(Ok(()), Err)?;
        check_view(core, &published(core), &member.disk, model, &mut self.check_random)?;
        if let Some(violation) = member.disk.violations().first() {
            return Err(format!("a file was written after an I/O error: {violation:?}"));
        }
        for id in SHORT_LEASES.filter(|_| self.plan.is_standalone) {
            let lease = core.state().lessor().time_to_live(id, false, member.now(self.now_us));
            if let Some(left_s) = lease.and_then(|lease| lease.remaining_s) {
                self.leases.check_left(id, left_s, self.now_us)?;
            }
        }
        self.note(model.hash(model.revision()).into());
        self.note(self.now_us);
        Ok(())
    }
}
