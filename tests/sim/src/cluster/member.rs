//! One member of a simulated cluster: the production log core and state machine, with its own disk, clock and watches.

use super::clock::Clock;
use super::contact::ContactObserver;
use super::host::SimulatedHost;
use super::refusals::{QuotaAudit, RefusalAudit};
use super::roles::{LEARNERS_MAX, MAX_LAG, RolePlan, STABLE_TIME};
use crate::load::WorkloadProfile;
use crate::member::{CLUSTER_ID, draw, page_file};
use crate::memory::MemoryBudgetChecker;
use crate::reads::InProgressRangeReads;
use crate::report::InjectedBug;
use crate::startup::SimulatedClock;
use crate::swarm::SeedDerivedConfig;
use crate::watchers::SimulatedWatchers;
use raft::eraftpb::{Entry, Message};
use ringd_disk::disk::{Disk, DiskCompletion};
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use ringd_disk::medium::SeededRng;
use ringd_log_core::RepairAllowance;
use ringd_log_core::assembly::presence::Seat;
use ringd_log_core::boot::directory::INSTALLING_FILE;
use ringd_log_core::boot::repair::{self, RepairPlan};
use ringd_log_core::boot::{BootError, BootOptions, applied, start};
use ringd_log_core::consensus::replica::{Identity, ReplicaError};
use ringd_log_core::core::{FatalError, LogCore, RepairRestart};
use ringd_log_core::limits::repair::STARTUP_REPAIRS_MAX;
use ringd_log_core::mailbox::messages::{Reply, Request};
use ringd_log_core::peer_protocol::messages::{
    HashRequest, RepairRequest, SnapshotInstallDecision, SnapshotRefusal, TransportCommand, TransportEvent,
    VersionQuery,
};
use ringd_log_core::repair::RepairOptions;
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::backend::EtcdDbExporter;
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::lease::DelegatedRenewer;
use ringd_state_machine::state::members::Member as MemberRecord;
use ringd_storage::pages::{CompressionOptions, PageStore};
use ringd_storage::wal::offline::SegmentReader;
use ringd_storage::wal::{self, Metadata, SegmentName, StoredTerm, WalRecordPayload};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// A simulated member, across all of its restarts.
pub struct Member {
    pub id: u64,
    pub cluster_id: u64,
    /// The member's disk, which runs on true time rather than on the member's drifting clock.
    pub disk: FaultyDisk,
    /// The member's log core and state machine; `None` while the member is down.
    pub core: Option<LogCore>,
    pub boot: BootOptions,
    /// The number of startups so far.
    pub lifetimes: u64,
    pub clock: Clock,
    pub contact: ContactObserver,
    pub refusals: RefusalAudit,
    /// Only a standalone member can have a quota.
    pub quota: Option<QuotaAudit>,
    host: SimulatedHost,
    /// The page store gets no completions before this true time.
    pub checkpoint_stalled_us: u64,
    withheld_completions: Vec<DiskCompletion>,
    /// Whether the last loop iteration left work.
    is_busy: bool,
    /// The clock's reading at startup.
    started_us: u64,
    /// The true time of the member's next loop iteration.
    pub wake_us: u64,
    /// The member is paused until this true time.
    pub paused_us: u64,
    /// Unprocessed transport events.
    pub inbox: Vec<TransportEvent>,
    /// Unprocessed client requests.
    pub requests: Vec<Request>,
    /// By lease ID, the handles that renew a lease without a message to the log core.
    pub renewers: BTreeMap<i64, DelegatedRenewer>,
    pub watchers: SimulatedWatchers,
    pub reads: InProgressRangeReads,
    /// The highest applied index observed since the member's last startup.
    pub applied: u64,
    /// The highest index that any member had applied at this member's last startup.
    pub applied_at_startup: u64,
    /// The highest log index scanned for lease revocations while this member is the leader.
    pub scanned: u64,
    /// The highest revision that a read has seen since the member's last startup.
    pub revision: i64,
    /// For the injected bug `UnconfirmedExpiry`: lease deadlines remembered from when this member was the leader.
    pub deadlines: BTreeMap<i64, Duration>,
    /// The member was removed from the cluster and has exited.
    pub is_gone: bool,
    /// Whether a snapshot is being received. Only one is received at a time.
    pub is_receiving: bool,
    /// Whether the member has declined a native snapshot, so that its next one is bbolt.
    pub needs_bbolt: bool,
    /// The member's decision on whether to install the received snapshot.
    pub decision: Option<Result<SnapshotInstallDecision, SnapshotRefusal>>,
    /// Whether a fault was injected into this member's disk.
    pub is_disk_failing: bool,
    /// Whether the member's files may be corrupt, or it is being repaired.
    pub is_tainted: bool,
    /// The offsets and contents of the sectors that were corrupted before their file became a WAL segment. Only a
    /// startup reads past a segment's last record.
    pub corrupt_spare_sectors: Vec<(u64, Vec<u8>)>,
    /// Whether the member has another value for a key than the others.
    pub is_diverged: bool,
    /// Whether it has recorded that the members' data differs.
    pub difference: Option<ringd_log_core::peer_protocol::hashes::Difference>,
    /// The former peer URLs that its process calls.
    pub former_urls: Vec<String>,
    /// The WALs that startups have replaced.
    pub replaced_wals: u64,
    canary: InjectedBug,
    /// The time that a sync adds to a disk operation, except during startup.
    sync_us: u64,
    /// The last committed entry that the member has ever had in its durable log. Tracked only for exports and backups.
    pub acknowledged: u64,
    /// The memory checker, present only if the seed also selects the configuration (a swarm run).
    pub memory: Option<MemoryBudgetChecker>,
}

/// The output of one iteration of a member's log core.
pub struct LoopIterationOutput {
    pub replies: Vec<Reply>,
    pub messages: Vec<Message>,
    /// Snapshots to send: the raft message, and the export of its checkpoint.
    pub snapshots: Vec<(Message, EtcdDbExporter)>,
    pub repairs: Vec<RepairRequest>,
    /// Requests for the values of a key.
    pub queries: Vec<VersionQuery>,
    pub comparison: Option<HashRequest>,
    /// The peers whose connections are to be closed.
    pub disconnects: Vec<u64>,
    /// The fatal condition that stopped the log core, if any.
    pub end: Option<FatalError>,
}

/// A disk fault that interrupts a startup.
pub struct StartupFault {
    /// The kind of operation that starts to fail.
    pub operation: &'static str,
    /// How many disk operations of the failing kind succeed first.
    pub skip: u64,
    /// The seed for the crash that follows the disk fault.
    pub seed: u64,
    /// Whether the crash after the disk fault is a power cut rather than a process kill.
    pub is_power_cut: bool,
}

/// The membership record of the member with this ID.
pub fn member_record(id: u64) -> MemberRecord {
    MemberRecord {
        id,
        name: format!("member {id}"),
        peer_urls: vec![format!("http://member{id}:2380")],
        ..Default::default()
    }
}

/// The configuration shared by all members of a simulated cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The number of initial members.
    pub initial_members: u64,
    /// Whether the only member stays alone. It then keeps the quota and the log sizes that it has drawn.
    pub is_standalone: bool,
    pub profile: WorkloadProfile,
    /// `--snapshot-catchup-entries`.
    pub catchup_entries: u64,
    /// The entry bytes after which a checkpoint is due.
    pub checkpoint_at: u64,
    /// The size of WAL segments, if they are especially small.
    pub segment_bytes: Option<u64>,
    /// Whether some members pad their WAL batches. Those never recycle a segment.
    pub may_pad_batches: bool,
    /// `--strict-reconfig-check`.
    pub strict_reconfiguration: bool,
    pub pre_vote: bool,
    /// Whether watches and slow reads run beside the writes.
    pub has_readers: bool,
    /// The member that supports no cluster feature, like etcd; 0 for none.
    pub older_member: u64,
    /// Whether each startup draws the member's `--value-deltas`.
    pub switches_deltas: bool,
    /// Whether members that support native snapshots use them.
    pub has_native_snapshots: bool,
    /// Whether files are corrupted, and members repair them.
    pub has_corruption: bool,
    /// Whether a member gets another value for a key, and repairs itself.
    pub has_divergence: bool,
    pub canary: InjectedBug,
    /// The configuration that the seed selects in a swarm run. It overrides `catchup_entries` and the other sizes.
    pub swarm: Option<SeedDerivedConfig>,
    /// The members' flags for automatic membership changes, if this simulation run uses them.
    pub roles: Option<RolePlan>,
}

impl ClusterConfig {
    fn draw_options(&self, id: u64, initial_members: &[u64], random: &mut SeededRng) -> BootOptions {
        let mut boot = draw(random, self.profile.value_bytes_max);
        boot.replica.identity = Some(Identity {
            cluster_id: CLUSTER_ID,
            member_id: id,
        });
        boot.member = member_record(id);
        boot.member.client_urls = vec![format!("http://member{id}:2379")];
        boot.initial_members = initial_members.iter().copied().map(member_record).collect();
        boot.readers = ActiveReadRevisions::new(1);
        boot.replica.pre_vote = self.pre_vote;
        boot.replica.wal.segment_bytes = self.segment_bytes.unwrap_or(boot.replica.wal.segment_bytes);
        boot.replica.wal.pad_batches &= self.may_pad_batches;
        boot.options.strict_reconfiguration = self.strict_reconfiguration;
        if !self.is_standalone {
            boot.replica.catchup_entries = self.catchup_entries;
            boot.options.catchup_entries = self.catchup_entries;
            boot.options.memory.checkpoint_at = self.checkpoint_at;
            boot.options.memory.unstored_max = 8 * self.checkpoint_at;
        }
        if let Some(swarm) = &self.swarm {
            swarm.configure(&mut boot);
        }
        if let Some(roles) = &self.roles {
            boot.options.learners_max = LEARNERS_MAX;
            boot.options.membership = roles.flags(id);
            boot.options.membership.adds_learners &= !roles.drops_learner_first;
        }
        if id == self.older_member {
            boot.options.features = FeatureSet::NONE;
        }
        boot.options.quota_bytes.take_if(|_| !self.is_standalone);
        boot.repair.allowance = (self.has_corruption || self.has_divergence).then(RepairAllowance::default);
        boot
    }
}

impl Member {
    /// Creates a member that has never run. `initial_members` is empty for a member that joins later.
    pub fn new(id: u64, initial_members: &[u64], plan: &ClusterConfig, random: &mut SeededRng) -> Member {
        let boot = plan.draw_options(id, initial_members, random);
        let readers = boot.readers.clone();
        let seed = random.bits();
        Member {
            id,
            cluster_id: CLUSTER_ID,
            disk: FaultyDisk::new(seed),
            host: SimulatedHost::new(seed),
            checkpoint_stalled_us: 0,
            withheld_completions: Vec::new(),
            is_busy: true,
            core: None,
            boot,
            lifetimes: 0,
            clock: Clock::default(),
            contact: ContactObserver::default(),
            refusals: RefusalAudit::default(),
            quota: None,
            started_us: 0,
            wake_us: 0,
            paused_us: 0,
            inbox: Vec::new(),
            requests: Vec::new(),
            renewers: BTreeMap::new(),
            reads: InProgressRangeReads::new(plan.canary, random.bits(), readers),
            watchers: SimulatedWatchers::new(plan.canary, random.bits(), plan.profile),
            applied: 0,
            applied_at_startup: 0,
            scanned: 0,
            revision: 0,
            deadlines: BTreeMap::new(),
            is_gone: false,
            is_receiving: false,
            needs_bbolt: false,
            decision: None,
            is_disk_failing: false,
            is_tainted: false,
            corrupt_spare_sectors: Vec::new(),
            is_diverged: false,
            difference: None,
            former_urls: Vec::new(),
            replaced_wals: 0,
            canary: plan.canary,
            sync_us: 0,
            acknowledged: 0,
            memory: plan.swarm.as_ref().map(SeedDerivedConfig::memory_checker),
        }
    }

    /// Gives the member `--initial-cluster-state=auto`.
    pub fn assemble_in(&mut self, seat: &Seat, has_root_password: bool) {
        self.boot.member = seat.voter(self.id);
        self.boot.member.client_urls = vec![format!("http://{}:2379", seat.name)];
        self.boot.root_password_hash = has_root_password.then(|| "aGFzaA==".to_string());
        self.boot.options.learners_max = 2;
        let flags = &mut self.boot.options.membership;
        (flags.assembles, flags.max_lag, flags.stable_time) = (true, MAX_LAG, STABLE_TIME);
    }

    /// The time since startup, on the member's clock.
    pub fn now(&self, true_us: u64) -> Duration {
        Duration::from_micros(self.clock.at(true_us).saturating_sub(self.started_us))
    }

    /// The cluster features that the member supports.
    pub fn features(&self) -> FeatureSet {
        self.boot.options.features
    }

    /// Draws `--value-deltas` for the next startup.
    pub fn draw_delta_flag(&mut self, random: &mut SeededRng) {
        crate::deltas::draw_flag(&mut self.boot.options, random);
    }

    /// Whether the log core waits for a disk operation.
    pub fn awaits_disk(&self) -> bool {
        self.disk.in_flight() > 0 || !self.withheld_completions.is_empty()
    }

    pub fn sync_us(&self) -> u64 {
        self.sync_us
    }

    /// Sets the time that each later sync takes, also after a restart.
    pub fn set_sync_us(&mut self, sync_us: u64) {
        self.sync_us = sync_us;
        self.disk.set_sync_delay_us(sync_us);
    }

    /// Makes the disk fast: startup waits for it at every step, and could otherwise outlast the simulation.
    fn speed_up_disk(&mut self, true_us: u64) {
        self.disk.set_now(true_us);
        self.disk.set_delay_us(10..200);
        self.disk.set_sync_delay_us(0);
    }

    pub fn compression(&self) -> CompressionOptions {
        self.boot.pages.compression
    }

    /// Whether the member is up and not paused.
    pub fn is_awake(&self, true_us: u64) -> bool {
        self.core.is_some() && self.paused_us <= true_us
    }

    /// Starts the member, and schedules its first loop iteration for when the startup's disk I/O has completed.
    pub fn start(&mut self, true_us: u64, timeouts: u64) -> Result<(), BootError> {
        self.disk.clear_faults();
        self.disk.clear_events();
        self.is_disk_failing = false;
        let mut core = self.try_start(true_us)?;
        core.seed_election_timeouts(timeouts);
        self.disk.set_sync_delay_us(self.sync_us);
        self.wake_us = self.disk.now();
        self.started_us = self.clock.at(self.wake_us);
        (self.applied, self.scanned, self.revision) = (0, 0, 0);
        self.deadlines.clear();
        self.contact = ContactObserver::default();
        self.refusals = RefusalAudit::default();
        self.reads.forget();
        self.watchers.restarted(&core, Duration::ZERO);
        self.host.start(&mut core);
        self.core = Some(core);
        Ok(())
    }

    /// Switches to an installed snapshot within the same process. Clients and watches see only a pause.
    pub fn resume_after_install(&mut self, true_us: u64, timeouts: u64, drops_log: bool) -> Result<(), BootError> {
        let core = self.core.take().expect("the member is up");
        let (was_repairing, handoff) = (core.is_repairing(), core.into_handoff());
        self.disk.close_cleanly();
        if drops_log && was_repairing {
            self.drop_log()?;
        }
        // Startup deletes any other snapshot received meanwhile.
        self.inbox.retain(|event| {
            !matches!(
                event,
                TransportEvent::Snapshot(_) | TransportEvent::RepairFetched { .. }
            )
        });
        (self.is_receiving, self.decision) = (false, None);
        self.lifetimes += 1;
        self.speed_up_disk(true_us);
        self.boot.prepare_restart(was_repairing);
        let now = self.now(true_us);
        // As in any startup, other threads must not decide what is freed.
        let _guard = crossbeam_epoch::pin();
        let mut core = start(&mut self.disk, self.boot.clone(), SimulatedClock::at(now))?;
        core.inherit(handoff);
        core.seed_election_timeouts(timeouts);
        self.disk.set_sync_delay_us(self.sync_us);
        self.wake_us = self.disk.now();
        self.reads.forget();
        self.watchers.follow_store();
        self.host.start(&mut core);
        self.core = Some(core);
        Ok(())
    }

    fn try_start(&mut self, true_us: u64) -> Result<LogCore, BootError> {
        assert!(self.core.is_none() && !self.is_gone);
        self.lifetimes += 1;
        self.speed_up_disk(true_us);
        self.boot.options.first_id = (self.id << 48) + (self.lifetimes << 32);
        self.boot.repair = RepairOptions {
            allowance: self.boot.repair.allowance,
            bumps_revision: self.boot.repair.bumps_revision,
            ..RepairOptions::default()
        };
        let mut boot = self.boot.clone();
        let clock = || SimulatedClock::at(Duration::ZERO);
        // Startup replaces views too. Without this guard, those of other threads would decide when it frees them.
        let _guard = crossbeam_epoch::pin();
        for _ in 0..STARTUP_REPAIRS_MAX {
            let error = match start(&mut self.disk, boot.clone(), clock()) {
                Err(error) if self.is_tainted => error,
                started => return started,
            };
            self.disk.close_cleanly();
            let mut plan = repair::plan(&mut self.disk, &boot, &error)?.ok_or(error)?;
            if let RepairPlan::ReplaceWal { stored, .. } | RepairPlan::DiscardEverything(stored) = &mut plan {
                self.replaced_wals += 1;
                stored.term -= u64::from(self.canary == InjectedBug::ForgottenTerm);
            }
            repair::prepare(&mut self.disk, &mut boot, plan)?;
            self.disk.close_cleanly();
        }
        start(&mut self.disk, boot, clock())
    }

    /// Injects the bug `RepairDropsLog`: empties the WAL before a snapshot is installed.
    fn drop_log(&mut self) -> Result<(), BootError> {
        let (path, disk) = (page_file().with_file_name(INSTALLING_FILE), &mut self.disk);
        let store = PageStore::open(disk, &path, self.boot.pages.clone())?;
        let start = applied(store.root(), &path)?.snapshot_record();
        let stored = StoredTerm::read(disk, &self.boot.wal_directory)?.expect("a term file");
        let (directory, options) = (&self.boot.wal_directory, &self.boot.replica.wal);
        let replaced = wal::replace(disk, directory, options, stored, &start, 0);
        Ok(replaced.map_err(ReplicaError::from)?)
    }

    pub fn wal_directory(&self) -> &Path {
        &self.boot.wal_directory
    }

    /// Exits the process, and prepares the directory for the repair that its next startup continues.
    pub fn exit_for_repair(&mut self, restart: RepairRestart) -> Result<(), BootError> {
        self.exit_cleanly();
        self.speed_up_disk(self.disk.now());
        let metadata = Metadata {
            node_id: self.id,
            cluster_id: CLUSTER_ID,
        };
        repair::prepare_restart(&mut self.disk, &mut self.boot.clone(), metadata, restart)
    }

    /// Starts the member with a disk fault, and crashes it during or right after startup.
    pub fn start_interrupted(&mut self, true_us: u64, interruption: &StartupFault) {
        self.disk.add_fault(DiskFaultRule {
            operation: interruption.operation,
            path: String::new(),
            skip: interruption.skip,
            times: u64::MAX,
            errno: Errno::IO,
        });
        drop(self.try_start(true_us));
        self.disk.clear_faults();
        self.crash(interruption.seed, interruption.is_power_cut);
    }

    /// Crashes the member with a power cut or a process kill.
    pub fn crash(&mut self, seed: u64, is_power_cut: bool) {
        self.clear_volatile_state();
        self.is_tainted |= self.has_corrupt_spare();
        if is_power_cut {
            self.disk.power_cut(seed);
        } else {
            self.disk.kill(seed);
        }
    }

    /// Completes the disk operations in flight without telling the log core, which must crash next.
    pub fn complete_disk_operations_unnoticed(&mut self) {
        while self.disk.in_flight() > 0 {
            self.disk.wait(&mut Vec::new());
        }
    }

    /// Exits the process without losing any writes.
    pub fn exit_cleanly(&mut self) {
        self.clear_volatile_state();
        self.disk.close_cleanly();
    }

    fn clear_volatile_state(&mut self) {
        self.core = None;
        self.withheld_completions.clear();
        self.former_urls.clear();
        self.inbox.clear();
        self.requests.clear();
        for (id, renewer) in std::mem::take(&mut self.renewers) {
            let renewed = renewer.renew(Duration::ZERO);
            assert!(renewed.is_none(), "lease {id} was renewed after its lessor was dropped");
        }
        self.is_receiving = false;
        self.decision = None;
    }

    /// Reads a log entry from the WAL's files, bypassing the disk's queue of operations.
    pub fn entry_in_wal(&self, index: u64) -> Option<Entry> {
        let volume = self.disk.volume();
        let files = volume.directory(volume.resolve(&self.boot.wal_directory).ok()?).ok()?;
        let mut found = None;
        // Names sort by sequence number, and a later record replaces an earlier one with the same index.
        for (name, inode) in files {
            let Some(name) = SegmentName::parse(name) else { continue };
            let bytes = volume.contents(*inode).ok()?.to_vec();
            let scanned = SegmentReader::new(&bytes[..], bytes.len() as u64).read(name, None, true, |payload| {
                if let WalRecordPayload::Entry(entry) = payload
                    && entry.index == index
                {
                    found = Some(entry);
                }
                Ok::<_, std::convert::Infallible>(())
            });
            scanned.ok()?;
        }
        found.map(|entry| Entry {
            index,
            term: entry.term,
            entry_type: entry.kind as i32,
            data: entry.data,
            ..Default::default()
        })
    }

    /// Schedules a loop iteration to handle a message or request.
    pub fn wake(&mut self, true_us: u64) {
        self.wake_us = self.wake_us.min(true_us).max(self.paused_us);
    }

    /// Passes the input to the log core and runs it, with the steps in the same order as in the server. Returns whether
    /// it has more work.
    fn run_log_core(&mut self, now: Duration) -> Result<bool, FatalError> {
        let core = self.core.as_mut().expect("the member is up");
        // Wait out the epoch guards of concurrent simulations, which would delay freeing this one's old pages.
        core.state().index().wait_for_guards();
        // Without this guard, those of other threads would decide whether this iteration frees what it has replaced.
        let _guard = crossbeam_epoch::pin();
        let concerns_only_raft = !self.inbox.is_empty() && self.inbox.iter().all(TransportEvent::concerns_only_raft);
        let mut has_work = self.is_busy || !concerns_only_raft || !self.requests.is_empty();
        for event in self.inbox.drain(..) {
            if let TransportEvent::Message(message) = &event {
                self.contact.on_message(message, now);
            }
            core.handle_peer(event, now);
        }
        for request in self.requests.drain(..) {
            core.handle(0, request, now);
        }
        has_work |= self.host.before_iteration(core)?;
        let mut completions = std::mem::take(&mut self.withheld_completions);
        self.disk.poll(&mut completions);
        if self.canary == InjectedBug::CheckpointHangs || self.disk.now() < self.checkpoint_stalled_us {
            let of_pages = completions.extract_if(.., |completion| core.pages().owns(completion.token));
            self.withheld_completions.extend(of_pages);
        }
        for completion in completions {
            has_work = true;
            core.completed(completion)?;
        }
        self.is_busy = (has_work || core.has_work_after_raft_input(now)) && core.iterate(&mut self.disk, now)?;
        Ok(self.host.after_iteration(core) || self.is_busy)
    }

    /// Runs one loop iteration of the member's log core.
    pub fn iterate(&mut self, true_us: u64) -> LoopIterationOutput {
        let now = self.now(true_us);
        self.disk.set_now(true_us);
        let (busy, end) = match self.run_log_core(now) {
            Ok(busy) => (busy, None),
            Err(end) => (false, Some(end)),
        };
        let core = self.core.as_mut().expect("the member is up");
        self.contact.on_iteration(core.node().term(), core.is_leader(), now);
        let mut replies: Vec<Reply> = core.take_replies().map(|(_, reply)| reply).collect();
        let (mut messages, mut snapshots, mut repairs) = (Vec::new(), Vec::new(), Vec::new());
        let (mut queries, mut comparison) = (Vec::new(), None);
        let mut disconnects = Vec::new();
        for command in core.take_to_peers() {
            match command {
                TransportCommand::Messages(some) => messages.extend(some),
                TransportCommand::Snapshot { message, root, removed } => {
                    snapshots.push((*message, EtcdDbExporter::new(root, removed)))
                }
                TransportCommand::SnapshotDecided(decision) => self.decision = Some(decision),
                TransportCommand::Repair(request) => repairs.push(request),
                TransportCommand::FetchVersions(query) => queries.push(query),
                TransportCommand::CompareHashes(request) => comparison = Some(request),
                TransportCommand::RecordDifference(difference) => self.difference = difference,
                TransportCommand::FormerUrls(urls) => self.former_urls = urls,
                TransportCommand::Disconnect(id) => disconnects.push(id),
                TransportCommand::Checkpoint(_)
                | TransportCommand::Members { .. }
                | TransportCommand::ProgressHints { .. } => {}
            }
        }
        if end.is_some() {
            // Raft has stopped: drop its last output, but keep the replies if it stopped to install a snapshot.
            (messages, snapshots) = Default::default();
            replies.retain(|_| matches!(end, Some(FatalError::Installed)));
        }
        let deadline = self
            .clock
            .true_time_at(self.started_us + core.deadline().as_micros() as u64);
        let next = self.disk.next_due().unwrap_or(deadline).min(deadline);
        self.wake_us = if busy { true_us + 20 } else { next.max(true_us + 20) };
        LoopIterationOutput {
            replies,
            messages,
            snapshots,
            repairs,
            queries,
            comparison,
            disconnects,
            end,
        }
    }
}
