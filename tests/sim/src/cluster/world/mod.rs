//! The cluster simulation's event loop, and the checks after every loop iteration.

pub(super) mod admin;
pub(super) mod autopilot;
mod backups;
mod cancellations;
pub(super) mod clients;
mod corruption;
mod deltas;
mod divergence;
mod exports;
pub(super) mod failover;
mod fences;
pub(super) mod finish;
pub(super) mod mix;
mod native;
pub(super) mod nemesis;
pub(super) mod pods;
mod progress;
mod quotas;
mod rewrites;
pub(super) mod script;
mod slow_disks;
pub(super) mod snapshots;
mod space;
mod standalone;

use super::alarms::{AlarmAudit, alarm_request};
use super::audit::AutopilotChecker;
use super::leases::{Clocks, LeaseLifecycleTimes};
use super::ledger::{AppliedLog, LeaseEvent, request_id};
use super::member::{ClusterConfig, Member, StartupFault};
use super::network::Network;
use super::{InjectedBug, RunStats, SimulationFailure};
use crate::driver::stream;
use crate::linearizability::History;
use crate::model::Op;
use crate::observe::check_lagging_member;
use clients::Client;
use mix::{Feature, MixedFaults};
use nemesis::FaultSchedule;
use pods::StatefulSet;
use prost::Message as _;
use raft::eraftpb::{Entry, MessageType};
use rewrites::RewriteObserver;
use ringd_disk::medium::SeededRng;
use ringd_log_core::assembly::volume::SetAside;
use ringd_log_core::core::{FatalError, LogCore};
use ringd_log_core::mailbox::messages::MemberChange;
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use script::Step;
use snapshots::SnapshotTransfer;
use space::KeyIndexSizeSample;
use standalone::StandaloneSchedule;
use std::collections::{BTreeMap, BTreeSet};

const CLIENTS: u64 = 5;
/// On average, watches advance once in this many iterations of a member's log core.
const ITERATIONS_PER_WATCH_ITERATION: u64 = 4;

pub struct SimulatedCluster {
    pub(super) canary: InjectedBug,
    /// Whether a script chooses the faults, rather than the seed.
    is_scripted: bool,
    /// The random streams of the fault schedule, the clients, the snapshot transfers and the checks.
    pub(super) random: SeededRng,
    workload_random: SeededRng,
    transfer_random: SeededRng,
    check_random: SeededRng,
    pub(super) plan: ClusterConfig,
    /// The simulation's true time, from which the members' clocks drift, in microseconds.
    pub(super) now_us: u64,
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) network: Network,
    /// Snapshot transfers in progress.
    pub(super) transfers: Vec<SnapshotTransfer>,
    pub(super) nemesis: FaultSchedule,
    pub(super) clients: Vec<Client>,
    /// Clients pause for less than this between two requests.
    pub(super) pause_us: u64,
    /// Whether clients send new requests.
    pub(super) is_load_running: bool,
    /// The member to which a script directs all clients.
    load_target: Option<u64>,
    pub(super) ledger: AppliedLog,
    pub(super) history: History,
    pub(super) tokens: u64,
    pub(super) leases: LeaseLifecycleTimes,
    /// The clock readings when each lease grant was requested, by request ID.
    pub(super) grant_times: BTreeMap<u64, Clocks>,
    /// The tokens of the requests that have had no reply.
    pub(super) unanswered: BTreeSet<u64>,
    /// Pending membership changes, by the token that matches a reply to its request.
    pub(super) pending_changes: BTreeMap<u64, MemberChange>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    pub(super) audit: AutopilotChecker,
    /// The term of the last automatic removal of each voter.
    pub(super) removal_terms: BTreeMap<u64, u64>,
    alarms: AlarmAudit,
    /// Alarm requests, with their IDs, that have appeared in a message or a leader's log and are not checked yet.
    alarm_proposals: Vec<(u64, AlarmRequest)>,
    /// Whether clients also disarm the alarms that members must disarm by themselves.
    disarms_all_alarms: bool,
    /// When the operator next changes a quota; `None` in a run without quotas.
    next_quota_change_us: Option<u64>,
    /// When the operator next sets or removes a fence; `None` in a run without fences.
    next_fence_change_us: Option<u64>,
    /// By member, the progress of its scrubs and rewrites; `None` in a run that provokes none.
    rewrites: Option<BTreeMap<u64, RewriteObserver>>,
    mixed: MixedFaults,
    set: StatefulSet,
    standalone: StandaloneSchedule,
    pub(super) report: RunStats,
}

/// Runs a seed with random faults. `percentages` are the shares of the seeds that have each feature.
pub fn run(seed: u64, percentages: &[(Feature, u64)]) -> Result<RunStats, SimulationFailure> {
    let features = mix::draw_features(seed, percentages);
    let mut world = SimulatedCluster::new(seed, InjectedBug::None, &features, false);
    let swarm = world.plan.swarm;
    let result = world
        .run()
        .map_err(|reason| format!("{reason}\n{features:?}, {swarm:?}"));
    world.conclude(seed, result)
}

/// Runs a script.
pub fn run_script(
    seed: u64,
    canary: InjectedBug,
    features: &[Feature],
    steps: &[Step],
) -> Result<RunStats, SimulationFailure> {
    let mut world = SimulatedCluster::new(seed, canary, features, true);
    let result = world.run_steps(steps);
    world.conclude(seed, result)
}

impl SimulatedCluster {
    fn new(seed: u64, canary: InjectedBug, features: &[Feature], is_scripted: bool) -> SimulatedCluster {
        ringd_injected_bugs::inject(canary.server_bug());
        let plan = mix::configure(seed, features, canary, is_scripted);
        let (count, swarm) = (plan.initial_members, plan.swarm);
        let initial_members: Vec<u64> = (1..=count).collect();
        let mut random = stream(seed, "faults");
        let member = |id: &u64| (*id, Member::new(*id, &initial_members, &plan, &mut random));
        let members = initial_members.iter().map(member).collect();
        let mut world = SimulatedCluster {
            canary,
            is_scripted,
            network: Network::new(random.bits()),
            transfers: Vec::new(),
            nemesis: FaultSchedule::draw(&mut random),
            clients: (0..CLIENTS).map(|at| Client::new(1 + at % count)).collect(),
            pause_us: [20_000, 100_000, 400_000][random.below(3) as usize],
            random,
            workload_random: stream(seed, "workload"),
            transfer_random: stream(seed, "snapshot transfers"),
            check_random: stream(seed, "checks"),
            standalone: StandaloneSchedule::new(seed, &plan, is_scripted),
            plan,
            load_target: None,
            now_us: 0,
            members,
            is_load_running: true,
            ledger: AppliedLog::default(),
            history: History::default(),
            tokens: 0,
            leases: LeaseLifecycleTimes::default(),
            grant_times: BTreeMap::new(),
            leaders: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            pending_changes: BTreeMap::new(),
            audit: AutopilotChecker::default(),
            removal_terms: BTreeMap::new(),
            alarms: AlarmAudit::new(swarm.map_or(usize::MAX, |swarm| swarm.budget.log_core.index_max)),
            alarm_proposals: Vec::new(),
            disarms_all_alarms: !is_scripted && seed % 4 == 3,
            next_quota_change_us: None,
            next_fence_change_us: None,
            rewrites: None,
            mixed: MixedFaults::default(),
            set: StatefulSet::default(),
            report: RunStats::default(),
        };
        world.mix_in(features, seed);
        world
    }

    fn conclude(self, seed: u64, result: Result<(), String>) -> Result<RunStats, SimulationFailure> {
        let seconds = self.now_us as f64 / 1e6;
        result.map(|()| self.stats()).map_err(|reason| SimulationFailure {
            seed,
            reason: format!("at {seconds:.6} s: {reason}"),
        })
    }

    fn stats(&self) -> RunStats {
        let mut report = self.report;
        report.entries = self.ledger.applied();
        report.quota_refusals = self.ledger.model().quotas().refusals;
        report.fence_refusals = self.ledger.fence_refusals;
        (report.delta_entries, report.failed_deltas) = (self.ledger.delta_entries, self.ledger.failed_deltas);
        report.expanded_deltas = self.ledger.expanded_deltas;
        report.leaders = self.leaders.len() as u64;
        (report.expired, report.renewed) = (self.leases.expired, self.leases.renewed);
        (report.messages, report.lost) = (self.network.arrived, self.network.lost);
        report.queued_messages = self.network.queued;
        for member in self.members.values() {
            report.replaced_wals += member.replaced_wals;
            report.watch_messages += member.watchers.messages;
            report.compacted_watches += member.watchers.compacted;
            report.progresses += member.watchers.progresses;
            report.checkpoints += (member.core.as_ref()).map_or(0, |core| core.pages().root().generation());
            report.read_back += member.core.as_ref().map_or(0, LogCore::entries_read_back);
        }
        report
    }

    fn start_all(&mut self) -> Result<(), String> {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        ids.into_iter().try_for_each(|id| self.start(id))
    }

    fn run(&mut self) -> Result<(), String> {
        self.start_all()?;
        if self.plan.is_standalone {
            return self.run_lifetimes();
        }
        while self.now_us < self.nemesis.ends_us {
            self.step()?;
            self.inject_faults()?;
        }
        self.finish()
    }

    pub(super) fn one_in(&mut self, times: u64) -> bool {
        self.random.below(times) == 0
    }

    /// Whether the seed may inject a fault now.
    fn has_random_faults(&self) -> bool {
        !self.is_scripted && self.now_us < self.nemesis.ends_us
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("the member exists")
    }

    fn core(&mut self, id: u64) -> &mut LogCore {
        self.member(id).core.as_mut().expect("the member is up")
    }

    fn leader(&mut self) -> Result<u64, String> {
        self.leading().pop().ok_or_else(|| "there is no leader".to_string())
    }

    pub(super) fn note(&mut self, value: u64) {
        self.report.digest = crc32c::crc32c_append(self.report.digest, &value.to_be_bytes());
    }

    /// Members that are up, including paused ones.
    pub(super) fn up(&self) -> impl Iterator<Item = u64> + '_ {
        let up = self.members.values().filter(|member| member.core.is_some());
        up.map(|member| member.id)
    }

    /// Members that consider themselves the leader.
    pub(super) fn leading(&mut self) -> Vec<u64> {
        let up = self.members.values_mut();
        let leading = up.filter_map(|member| member.core.as_mut()?.is_leader().then_some(member.id));
        leading.collect()
    }

    /// Every member's clock reading.
    pub(super) fn clocks(&self) -> Clocks {
        let readings = self
            .members
            .values()
            .map(|member| (member.id, member.clock.at(self.now_us)));
        readings.collect()
    }

    /// Starts a member's process.
    pub(super) fn start(&mut self, id: u64) -> Result<(), String> {
        if self.set.is_used() {
            self.start_pod(id)
        } else if self.plan.is_standalone {
            self.start_standalone()
        } else {
            self.start_log_core(id)
        }
    }

    /// Starts a member, sometimes after interrupted startups.
    fn start_log_core(&mut self, id: u64) -> Result<(), String> {
        self.switch_deltas(id);
        self.nemesis.forget_connections_of(id);
        while !self.is_scripted && self.one_in(if self.plan.is_standalone { 4 } else { 5 }) {
            let interruption = self.draw_interruption();
            self.report.interrupted_starts += 1;
            let member = self.members.get_mut(&id).expect("the member exists");
            member.start_interrupted(self.now_us, &interruption);
            self.export_after_interruption(id)?;
        }
        if self.plan.is_standalone {
            self.check_pages()?;
        }
        let timeouts = self.random.bits();
        self.report.starts += 1;
        self.alarms.on_process_start(id);
        let member = self.members.get_mut(&id).expect("the member exists");
        member.applied_at_startup = self.ledger.applied();
        match member.start(self.now_us, timeouts) {
            Ok(()) => {}
            Err(error) if !self.plan.is_standalone && error.to_string().contains("os error 28") => {
                // ENOSPC: the member exits and is restarted later.
                self.crash(id);
                return Ok(());
            }
            Err(error) => return Err(format!("member {id} failed to start: {error}")),
        }
        member.disk.set_syncs_lie(self.canary == InjectedBug::SyncsLie);
        member.disk.set_barriers_lie(self.canary == InjectedBug::MetaBeforeData);
        let core = member.core.as_mut().expect("the member is up");
        self.report.starts_without_state += u64::from(core.is_repairing());
        self.check_startup(id)
    }

    /// Checks a member's state after startup.
    fn check_startup(&mut self, id: u64) -> Result<(), String> {
        self.observe(id)?;
        self.check_quotas(id)?;
        self.check_fence(id)?;
        self.check_alarms_at_startup(id)?;
        self.restore_warning(id);
        let member = &self.members[&id];
        if member.is_diverged {
            return Ok(());
        }
        let core = member.core.as_ref().expect("the member is up");
        let memory = member.memory.map_or(Ok(()), |memory| memory.check_startup(core));
        let checked = memory.and_then(|()| check_lagging_member(core, &member.disk, self.ledger.model()));
        self.report_corrupt_read(
            id,
            checked.map_err(|reason| format!("member {id} after startup: {reason}")),
        )
    }

    fn draw_interruption(&mut self) -> StartupFault {
        let operations = [
            "write",
            "sync",
            "sync directory",
            "rename",
            "open",
            "remove",
            "close",
            "truncate",
        ];
        StartupFault {
            operation: operations[self.random.below(operations.len() as u64) as usize],
            skip: self.random.below(10),
            seed: self.random.bits(),
            is_power_cut: self.random.coin(),
        }
    }

    /// Advances to the next event and processes it.
    pub(super) fn step(&mut self) -> Result<(), String> {
        if self.plan.is_standalone {
            return self.step_standalone();
        }
        let members = self.members.values().filter(|member| member.core.is_some());
        let wakes = members.map(|member| member.wake_us.max(member.paused_us));
        let clients = self.clients.iter().map(|client| client.next_us);
        let times = wakes
            .chain(clients)
            .chain(self.network.next_due())
            .chain(self.transfers.iter().map(SnapshotTransfer::next_us))
            .chain(self.set.next_us())
            .chain([self.nemesis.next_us()]);
        let next = times.min().expect("the nemesis never sleeps");
        self.now_us = self.now_us.max(next);
        for message in self.network.arrive(self.now_us) {
            self.deliver(message);
        }
        self.advance_transfers()?;
        self.clients_act()?;
        self.change_quotas();
        self.change_fence();
        self.inject_mixed_faults()?;
        self.drive_pods()?;
        let due: Vec<u64> = self
            .members
            .values()
            .filter(|member| member.is_awake(self.now_us) && member.wake_us <= self.now_us)
            .map(|member| member.id)
            .collect();
        due.into_iter().try_for_each(|id| self.iterate(id))
    }

    fn deliver(&mut self, message: raft::eraftpb::Message) {
        let (from, to, now_us) = (message.from, message.to, self.now_us);
        let clusters = [from, to].map(|id| self.members.get(&id).map(|member| member.cluster_id));
        if matches!(clusters, [Some(one), Some(other)] if one != other) {
            return;
        }
        if self.members.contains_key(&to) && self.drops_delta_entries(&message) {
            return;
        }
        let Some(member) = self.members.get_mut(&to).filter(|member| member.core.is_some()) else {
            return;
        };
        let core = member.core.as_ref().expect("the member is up");
        if core.state().members().is_removed(from) {
            // The transport rejects removed members, which tells the sender of its removal.
            if let Some(sender) = self.members.get_mut(&from).filter(|member| member.core.is_some()) {
                sender.inbox.push(TransportEvent::Removed { by: to });
                sender.wake(now_us);
            }
            return;
        }
        if message.get_msg_type() == MessageType::MsgPropose && message.commit_term != 0 && member.features().is_empty()
        {
            // etcd and older releases ignore the type of a message with bound proposals.
            return;
        }
        self.audit.on_receive(&message, member.clock.at(now_us));
        member.inbox.push(TransportEvent::Message(Box::new(message)));
        member.wake(now_us);
    }

    /// Runs one loop iteration of a member and checks the result.
    fn iterate(&mut self, id: u64) -> Result<(), String> {
        let voters = self.members.len();
        let before = KeyIndexSizeSample::of(&self.members[&id]);
        self.misjudge_space(id, &before);
        let proposals = self.sample_proposals(id);
        let member = self.members.get_mut(&id).expect("the member exists");
        let output = member.iterate(self.now_us);
        if let (Some(memory), Some(core)) = (&mut member.memory, &member.core) {
            self.report.saturated_iterations += u64::from(memory.is_saturated(core));
            let checked = memory.check_serving(core, voters);
            checked.map_err(|reason| format!("member {id}: {reason}"))?;
        }
        self.observe(id)?;
        self.check_alarms(id, &before, &output)?;
        self.check_autopilot(id)?;
        self.check_pod(id)?;
        self.check_cancellations(id, proposals, &output.messages)?;
        self.track_acknowledged(id);
        for reply in output.replies {
            self.continue_backup(id, &reply)?;
            self.on_reply(id, reply)?;
        }
        if let Some(end) = output.end {
            return self.handle_exit(id, end);
        }
        let lifetime = self.members[&id].lifetimes;
        for (message, export) in output.snapshots {
            self.report.snapshots += 1;
            let transfer = match self.native_transfer(&message) {
                Some(native) => SnapshotTransfer::native(message, native, lifetime, self.now_us),
                None => SnapshotTransfer::bbolt(message, export, lifetime, self.now_us),
            };
            self.transfers.push(transfer);
        }
        output
            .repairs
            .into_iter()
            .for_each(|request| self.fetch_for_repair(request));
        self.ask_peers(id, output.queries, output.comparison)?;
        for message in output.messages {
            let to = message.to;
            self.audit.on_send(&message, self.now_us);
            if !self.network.send(message, self.now_us) {
                let member = self.members.get_mut(&id).expect("the member exists");
                member.inbox.push(TransportEvent::Unreachable(to));
            }
        }
        self.expire_without_quorum(id);
        self.serve(id)?;
        self.observe_rewrites(id)
    }

    /// Handles a member whose log core has stopped.
    fn handle_exit(&mut self, id: u64, end: FatalError) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("the member exists");
        match end {
            FatalError::Removed if self.set.is_used() => self.leave_cluster(id, SetAside::Removed),
            FatalError::Removed => {
                member.core = None;
                member.is_gone = true;
                Ok(())
            }
            FatalError::Installed => {
                self.report.installed += 1;
                self.report.repairs_from_peers += u64::from(member.core.as_ref().is_some_and(LogCore::is_repairing));
                if self.is_scripted || self.transfer_random.coin() {
                    return self.resume_after_install(id);
                }
                // Simulate a process that exits before it switches to the installed snapshot.
                let member = self.members.get_mut(&id).expect("the member exists");
                member.exit_cleanly();
                self.start(id)
            }
            FatalError::Restart(restart) => self.restart_for_repair(id, restart),
            _ if member.is_disk_failing => {
                self.report.disk_errors += 1;
                self.crash(id);
                Ok(())
            }
            error => Err(format!("member {id} failed: {error}")),
        }
    }

    /// Switches a member to an installed snapshot without restarting its process.
    fn resume_after_install(&mut self, id: u64) -> Result<(), String> {
        let timeouts = self.random.bits();
        let member = self.members.get_mut(&id).expect("the member exists");
        let core = member.core.as_mut().expect("the member is up");
        let served = core.state().applied_index();
        let acknowledged = core.node().persisted_index().min(core.node().commit_index());
        match member.resume_after_install(self.now_us, timeouts, self.canary == InjectedBug::RepairDropsLog) {
            Ok(()) => {}
            // An I/O error, corruption or ENOSPC: the member exits and is restarted later.
            Err(error) if member.is_disk_failing || member.is_tainted || error.to_string().contains("os error 28") => {
                self.crash(id);
                return Ok(());
            }
            Err(error) => return Err(format!("member {id} failed to install a snapshot: {error}")),
        }
        let core = member.core.as_mut().expect("the member is up");
        if core.pages().root().fields().applied_index <= served {
            return Err(format!("member {id} went back from entry {served} with a snapshot"));
        }
        if core.last_index() < acknowledged {
            return Err(format!(
                "member {id} has lost entries up to {acknowledged} with a snapshot"
            ));
        }
        self.report.installed_in_process += 1;
        self.check_startup(id)
    }

    /// Simulates a member's serve core: advances its watches and reads.
    fn serve(&mut self, id: u64) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("the member exists");
        let now = member.now(self.now_us);
        let core = member.core.as_ref().expect("the member is up");
        let is_early = self.canary == InjectedBug::EarlyReadiness && core.raft_status().leader() != 0;
        if (core.is_ready() || is_early) && core.state().applied_index() < member.applied_at_startup {
            return Err(format!("member {id} serves clients before it has caught up"));
        }
        let is_due = self.plan.is_standalone || self.check_random.below(ITERATIONS_PER_WATCH_ITERATION) == 0;
        if !is_due || member.is_diverged || !self.plan.has_readers {
            return Ok(());
        }
        let served = member.watchers.iterate(core, &member.disk, self.ledger.model(), now);
        let served = served.and_then(|()| member.reads.iterate(core));
        self.report_corrupt_read(id, served.map_err(|reason| format!("member {id}: {reason}")))
    }

    /// The next entry that the member applied and the simulation has not checked yet, up to index `applied`.
    /// `Some(None)` is an entry that is no longer in the member's memory and that the `AppliedLog` already has.
    fn next_applied(&mut self, id: u64, applied: u64) -> Result<Option<Option<Entry>>, String> {
        let member = self.members.get_mut(&id).expect("the member exists");
        if member.applied >= applied {
            return Ok(None);
        }
        member.applied += 1;
        let index = member.applied;
        let core = member.core.as_mut().expect("the member is up");
        if let Some(entry) = core.node().entry(index) {
            return Ok(Some(Some(entry.clone())));
        }
        if index <= self.ledger.applied() {
            return Ok(Some(None));
        }
        let others = self.members.values_mut().filter_map(|member| member.core.as_mut());
        let mut holders = others.filter_map(|core| {
            let is_committed = core.node().commit_index() >= index;
            core.node().entry(index).filter(|_| is_committed).cloned()
        });
        // Startup can apply an entry for the first time, checkpoint it and release it from memory before it returns.
        let held = holders.next();
        self.report.entries_only_in_wal += u64::from(held.is_none());
        match held.or_else(|| self.members[&id].entry_in_wal(index)) {
            Some(entry) => Ok(Some(Some(entry))),
            None => Err(format!("member {id} has applied entry {index}, which no member has")),
        }
    }

    /// Checks a member's leadership and its newly proposed and applied entries.
    fn observe(&mut self, id: u64) -> Result<(), String> {
        let clocks = self.clocks();
        let member = self.members.get_mut(&id).expect("the member exists");
        let core = member.core.as_mut().expect("the member is up");
        let (leads, term, last) = (core.is_leader(), core.node().term(), core.last_index());
        if leads {
            let leader = *self.leaders.entry(term).or_insert(id);
            if leader != id {
                return Err(format!("members {leader} and {id} both lead in term {term}"));
            }
            // Record when lease revocations and alarm requests enter the leader's log.
            for index in member.scanned.max(member.applied) + 1..=last {
                let Some(entry) = core.node().entry(index) else {
                    continue;
                };
                self.alarm_proposals.extend(alarm_request(entry));
                if let Some(request) = own_revocation(entry) {
                    self.leases.proposed(request, clocks.clone());
                }
            }
            member.scanned = last;
        } else {
            member.scanned = 0;
        }
        let applied = core.state().applied_index();
        let mut digest = Vec::new();
        loop {
            let Some(entry) = self.next_applied(id, applied)? else {
                break;
            };
            let Some(entry) = entry else { continue };
            self.check_delta_support(id, &entry)?;
            digest.push(entry.index ^ entry.term << 32);
            let core = self.members[&id].core.as_ref().expect("the member is up");
            self.ledger.follow_members(&entry, core.state().members());
            let event = self
                .ledger
                .record_applied(&entry)
                .map_err(|reason| format!("member {id}: {reason}"))?;
            match event {
                Some(LeaseEvent::Granted { id: lease, request }) => {
                    let ttl_s = match self.ledger.op(request) {
                        Some(Op::Grant { ttl_s, .. }) => *ttl_s,
                        other => unreachable!("{other:?} granted a lease"),
                    };
                    let requested = self.grant_times.remove(&request).unwrap_or_default();
                    self.leases.granted(lease, ttl_s, requested);
                    self.leases.confirmed(lease, self.now_us);
                }
                Some(LeaseEvent::Revoked {
                    id: lease, own: false, ..
                }) => self.leases.revoked(lease),
                Some(LeaseEvent::Revoked {
                    id: lease,
                    request,
                    own: true,
                }) => {
                    self.leases.expired(lease, request, &clocks)?;
                    self.history.invoke(Op::Revoke { id: lease });
                }
                None => {}
            }
        }
        let has_applied = !digest.is_empty();
        digest.into_iter().for_each(|value| self.note(value));
        if has_applied {
            self.check_quotas(id)?;
            self.check_fence(id)?;
        }
        Ok(())
    }
}

/// The request ID, if the entry is a lease revocation.
fn own_revocation(entry: &Entry) -> Option<u64> {
    if entry.entry_type != 0 || entry.data.is_empty() {
        return None;
    }
    let request = InternalRaftRequest::decode(entry.data.clone()).ok()?;
    request.lease_revoke.as_ref()?;
    Some(request_id(&request))
}
