//! Runs the log core (raft, WAL, apply and checkpoints) on its thread: each iteration reads the peer streams and
//! the mailboxes, advances the log core, sends its output and waits.
//!
//! After a snapshot from the leader is installed, a new `LogCore` starts from it and takes over from the old one.
//! Clients and peers only see a pause.

mod checkpoints;
mod old_copies;
mod peers;
mod serve_cores;
mod wal_end;

pub(crate) use peers::PeerPort;
pub(crate) use serve_cores::ServeCoreMailboxes;

use super::repairs::{self, RepairHistory};
use super::{MainThreadEvent, ServerError};
use crate::limits::SHUTDOWN_TRANSFER_POLL_INTERVAL;
use checkpoints::CheckpointThread;
use ringd_api::core::reads::store::MvccStoreHandle;
use ringd_config::Config;
use ringd_disk::disk::{Disk, DiskError};
use ringd_flow::BackgroundBudget;
use ringd_log_core::boot::repair::{self, RepairPlan};
use ringd_log_core::boot::{self, BootError, BootOptions};
use ringd_log_core::budget::LiveBudget;
use ringd_log_core::consensus::replica::Identity;
use ringd_log_core::core::{FatalError, LogCore, RepairRestart};
use ringd_log_core::limits::repair::STARTUP_REPAIRS_MAX;
use ringd_log_core::lineage::SharedStanding;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_reactor::activity::ThreadActivity;
use ringd_reactor::allocator::{self, WorkBurstEndDetector};
use ringd_reactor::cpu_shortage::CpuShortageMeter;
use ringd_reactor::disk::DiskOptions;
use ringd_reactor::limits::{BURST_BYTES, BURST_POLL_INTERVAL};
use ringd_reactor::log::LogReactor;
use ringd_reactor::start::IoDriverKind;
use ringd_reactor::{Doorbell, huge_page, roles, stall, time_slice};
use ringd_state_machine::auth::Permissions;
use ringd_state_machine::state::members;
use ringd_storage::wal;
use serve_cores::{handle_requests, send_replies};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time allowed at shutdown for the leadership transfer.
const SHUTDOWN_TRANSFER: Duration = Duration::from_secs(5);
/// Time allowed at shutdown for the final checkpoint.
const SHUTDOWN_LOG: Duration = Duration::from_secs(20);

/// All message queues of the log core.
pub(crate) struct LogCoreMailboxes {
    /// The message queues to each serve core.
    pub cores: Vec<ServeCoreMailboxes>,
    /// The mailboxes to the peer transport.
    pub peers: PeerPort,
}

/// The parameters of the log core.
pub(crate) struct LogThread {
    /// The thread's name and CPUs.
    pub role: roles::ThreadPlacement,
    /// The I/O driver.
    pub driver: IoDriverKind,
    /// Options of the disk I/O driver.
    pub disk: DiskOptions,
    /// The CPUs that the thread and its helpers use during startup, when the other threads are idle or waiting for it.
    pub boot_cpus: roles::CpuSet,
    /// The parameters for recovering the storage and starting raft.
    pub boot: BootOptions,
    /// The memory that the log core shares with the serve cores.
    pub memory: LiveBudget,
    /// The record of earlier repairs, from which `--self-repair-limit` is enforced.
    pub repairs: RepairHistory,
    /// Lets other threads wake the log core.
    pub doorbell: Doorbell,
    /// Shutdown signals.
    pub shutdown: Arc<Shutdown>,
    /// Notified once, when the member becomes ready.
    pub ready: Option<mpsc::Sender<MainThreadEvent>>,
    /// The thread that deletes what repairs have left.
    pub tidying: Option<JoinHandle<()>>,
}

/// Shuts the log core down in two steps: transfer leadership while the transport still runs, then stop.
#[derive(Default)]
pub(crate) struct Shutdown {
    /// Set to request a leadership transfer.
    transfer: AtomicBool,
    /// Set by the log core when the leadership transfer has completed or was abandoned.
    transfer_done: AtomicBool,
    /// Set to request that the thread exits.
    stop: AtomicBool,
}

impl Shutdown {
    /// Requests a leadership transfer and waits for it, which takes no longer than an election.
    pub(super) fn transfer_leadership(&self, doorbell: &Doorbell) {
        self.transfer.store(true, Ordering::Release);
        doorbell.ring();
        let began = Instant::now();
        while !self.transfer_done.load(Ordering::Acquire) && began.elapsed() < SHUTDOWN_TRANSFER {
            std::thread::sleep(SHUTDOWN_TRANSFER_POLL_INTERVAL);
        }
    }

    /// Requests the final checkpoint and exit, without waiting.
    pub(super) fn stop(&self, doorbell: &Doorbell) {
        self.stop.store(true, Ordering::Release);
        doorbell.ring();
    }

    /// Takes the log core's next step of a shutdown, if one is requested. Returns whether its thread is to exit.
    fn advance(&self, core: &mut LogCore, stopping_since: &mut Option<Duration>, now: Duration) -> bool {
        if self.transfer.load(Ordering::Acquire) && core.prepare_shutdown(now) {
            self.transfer_done.store(true, Ordering::Release);
        }
        self.stop.load(Ordering::Acquire)
            && (core.finish_shutdown() || now > *stopping_since.get_or_insert(now) + SHUTDOWN_LOG)
    }

    fn is_in_progress(&self) -> bool {
        self.stop.load(Ordering::Acquire)
            || self.transfer.load(Ordering::Acquire) && !self.transfer_done.load(Ordering::Acquire)
    }
}

/// The handles that the serve cores need from the log core once its startup is complete.
pub(crate) struct LogCoreHandles {
    /// Cluster and member ID.
    pub identity: Identity,
    /// The MVCC store that reads are served from.
    pub store: Arc<MvccStoreHandle>,
    /// The published raft status.
    pub raft_status: Arc<SharedRaftStatus>,
    /// What the transport tells the peers about this member's lineage.
    pub standing: SharedStanding,
    /// The budget for background work.
    pub background: BackgroundBudget,
    /// The origin of the log core's clock.
    pub began: Instant,
    /// The cluster's members, as known locally.
    pub members: Vec<members::Member>,
    /// The users at startup, if authentication is enabled.
    pub permissions: Option<Arc<Permissions>>,
    /// Activity counters of the log core.
    pub activity: ThreadActivity,
}

impl LogCoreHandles {
    /// This member as its flags describe it.
    pub(super) fn described_by(&self, config: &Config) -> members::Member {
        members::Member {
            id: self.identity.member_id,
            name: config.member.name.clone(),
            peer_urls: config.member.advertise_peer_urls.clone(),
            ..members::Member::default()
        }
    }
}

/// The result of the log core's startup.
pub(crate) type StartupResult = Result<LogCoreHandles, BootError>;

impl LogThread {
    /// Runs the log core until it exits. Reports the result of startup on `started`, then waits to receive its
    /// message queues on `ports`.
    pub(super) fn run(
        mut self,
        started: &mpsc::Sender<StartupResult>,
        ports: &mpsc::Receiver<LogCoreMailboxes>,
    ) -> Result<(), ServerError> {
        let began = Instant::now();
        let activity = ThreadActivity::of_this_thread();
        let (mut reactor, mut core, mut store) = match self.start_or_repair(began) {
            Ok(started) => started,
            Err(error) => {
                let _ = started.send(Err(error));
                return Ok(());
            }
        };
        self.log_startup(&mut core);
        let _ = started.send(Ok(LogCoreHandles {
            identity: core.identity(),
            store: store.clone(),
            raft_status: core.raft_status().clone(),
            standing: core.standing().clone(),
            background: core.background().clone(),
            began,
            members: core.state().members().iter().cloned().collect(),
            permissions: core.state().accounts().permissions().cloned(),
            activity: activity.clone(),
        }));
        let Ok(mut ports) = ports.recv() else { return Ok(()) };
        // The wait for the mailboxes included the initial corruption check, and must not count as a stall.
        stall::resume();
        loop {
            let end = self.serve(&mut core, &mut reactor, &mut ports, began, &activity);
            // Starting from a snapshot takes as long as its size requires.
            activity.excuse();
            if matches!(end, Err(FatalError::Installed | FatalError::Restart(_))) {
                self.tidying.take().map(JoinHandle::join);
            }
            match end {
                Err(FatalError::Installed) => {}
                Err(FatalError::Restart(restart)) => {
                    let identity = core.identity();
                    drop((core, reactor));
                    self.prepare_process_restart(identity, restart)?;
                    return Err(ServerError::Restart);
                }
                end => return Ok(end?),
            }
            let was_repairing = core.is_repairing();
            send_replies(&mut core, &mut ports.cores);
            ports.peers.send(&mut core, began.elapsed());
            let leader = core.followed_leader();
            let handoff = core.into_handoff();
            // Otherwise the thread that drives the streams during the restart would inherit the log core's one CPU.
            self.boot_cpus.pin_this_thread();
            let restarted = ports.peers.during_restart(began, leader, || {
                // Close the files and finish all writes before the restarted log core opens them.
                drop(reactor);
                self.boot.prepare_restart(was_repairing);
                if was_repairing {
                    tracing::info!("repaired the page file from a peer");
                    self.repairs.record(repairs::unix_time());
                }
                self.start(began)
            });
            let next;
            (reactor, core, next) = match restarted {
                // The repair may empty a state that clients have seen, so it needs a new process (safety rule 39).
                Err(error) if self.plan_repair(&error)?.is_some() => {
                    tracing::error!("{}", repair::cause(&error));
                    return Err(ServerError::Restart);
                }
                started => started?,
            };
            core.inherit(handoff);
            std::mem::replace(&mut store, next.clone()).replace(next);
        }
    }

    /// Log analysers count these lines as restarts, so the log core's start from a snapshot has none.
    fn log_startup(&self, core: &mut LogCore) {
        let is_new = self.boot.replica.identity.is_some();
        tracing::info!(
            "cluster-id" = format_args!("{:x}", core.identity().cluster_id),
            "local-member-id" = format_args!("{:x}", core.identity().member_id),
            "commit-index" = core.node().commit_index(),
            "{} local member",
            if is_new { "starting" } else { "restarting" }
        );
    }

    /// Starts the log core with a new I/O reactor and disk.
    fn start(&mut self, began: Instant) -> Result<(LogReactor, LogCore, Arc<MvccStoreHandle>), BootError> {
        self.boot_cpus.pin_this_thread();
        self.boot.repair.allowance = self.repairs.allowance(repairs::unix_time(), began.elapsed());
        self.boot.options.memory = self.memory.current().log_core;
        let mut reactor = self.reactor()?;
        if self.boot_cpus.cpus().len() == 1 {
            // Otherwise the disk would be idle until the serve core on this CPU has used up its time slice. The
            // kernel's workers inherit the slice, so it is set before the first of them starts.
            time_slice::set(time_slice::SHORTEST);
        }
        let mut core = boot::start(reactor.disk(), self.boot.clone(), || began.elapsed())?;
        let store = MvccStoreHandle::open(core.state().index(), core.pages().path())?;
        reactor.pin(&self.role.cpus);
        let budget = self.memory.current();
        core.share_memory(self.memory.pool(), &budget);
        core.log_index_overflow();
        core.set_wal_buffer(huge_page::buffer());
        Ok((reactor, core, store))
    }

    fn reactor(&self) -> Result<LogReactor, DiskError> {
        LogReactor::with_fallback(self.driver, self.disk, &self.doorbell).map_err(|source| DiskError {
            operation: "set up the disk for",
            path: self.boot.data_directory.clone(),
            source,
        })
    }

    /// Starts the log core for the first time, and again after each corruption that can be repaired.
    fn start_or_repair(&mut self, began: Instant) -> Result<(LogReactor, LogCore, Arc<MvccStoreHandle>), BootError> {
        for _ in 0..STARTUP_REPAIRS_MAX {
            let error = match self.start(began) {
                Err(error) => error,
                started => return started,
            };
            let Some((plan, mut reactor)) = self.plan_repair(&error)? else {
                return Err(error);
            };
            let cause = repair::cause(&error);
            let is_allowed = (self.boot.repair.allowance).is_some_and(|allowance| allowance.next_at <= began.elapsed());
            if !is_allowed && !matches!(plan, RepairPlan::SkipRetainedEntries) {
                return Err(BootError::DiskFailing(cause));
            }
            tracing::error!("{cause}; {plan}");
            let counts = plan.counts();
            repair::prepare(reactor.disk(), &mut self.boot, plan)?;
            if counts {
                self.repairs.record(repairs::unix_time());
            }
        }
        self.start(began)
    }

    fn plan_repair(&self, error: &BootError) -> Result<Option<(RepairPlan, LogReactor)>, BootError> {
        if self.boot.repair.allowance.is_none() {
            return Ok(None);
        }
        let mut reactor = self.reactor()?;
        Ok(repair::plan(reactor.disk(), &self.boot, error)?.map(|plan| (plan, reactor)))
    }

    fn prepare_process_restart(&mut self, identity: Identity, restart: RepairRestart) -> Result<(), BootError> {
        let metadata = wal::Metadata {
            node_id: identity.member_id,
            cluster_id: identity.cluster_id,
        };
        self.repairs.record(repairs::unix_time());
        repair::prepare_restart(self.reactor()?.disk(), &mut self.boot, metadata, restart)
    }

    /// Runs loop iterations until the shutdown is complete, or this log core must end.
    fn serve(
        &mut self,
        core: &mut LogCore,
        reactor: &mut LogReactor,
        ports: &mut LogCoreMailboxes,
        began: Instant,
        activity: &ThreadActivity,
    ) -> Result<(), FatalError> {
        // Each log core gets a new checkpoint thread, so that no stale result arrives after a snapshot.
        let mut checkpoints = CheckpointThread::start(core, self.boot_cpus.clone(), self.doorbell.clone());
        let mut wal_end = wal_end::WalEndRecorder::start(&self.boot, self.boot_cpus.clone());
        let mut old_copies = old_copies::OldCopies::new(core, began.elapsed());
        let mut cpu = CpuShortageMeter::of_this_thread();
        let mut completions = Vec::new();
        let mut trimmer = BurstTrimmer::default();
        let mut stopping_since = None;
        let mut postponed_tick = None;
        let mut busy = true;
        let mut has_been_ready = false;
        let mut available = 0;
        let mut sleep: Option<Range<Duration>> = None;
        loop {
            reactor.begin_iteration();
            activity.begin_iteration();
            #[cfg(feature = "testing")]
            crate::test_control::begin_iteration(core);
            let now = began.elapsed();
            let was_stopping = self.shutdown.is_in_progress();
            let slept = sleep.take().unwrap_or(now..now);
            cpu.record_wakeup(now.saturating_sub(slept.end.max(slept.start)));
            core.account_time(slept.start, now, || cpu.take_wait());
            core.detect_pause(now);
            core.pace_rounds(now, || cpu.is_short(now));
            if postponed_tick.take().is_some_and(|due| due <= now) {
                core.iterate(reactor.disk(), now)?;
            }
            reactor.disk().poll(&mut completions);
            // Raft messages have priority (safety rule 18).
            let mut has_raft_input = false;
            ports.peers.receive(now, |event| {
                has_raft_input = true;
                busy |= !event.concerns_only_raft();
                core.handle_peer(event, now);
            });
            busy |= handle_requests(core, &mut ports.cores, now) | checkpoints.collect(core)? | !completions.is_empty();
            for completion in completions.drain(..) {
                core.completed(completion)?;
            }
            if busy || !has_raft_input || core.has_work_after_raft_input(now) {
                busy = core.iterate(reactor.disk(), now)?;
                checkpoints.submit(core);
            }
            wal_end.record(core.wal_end());
            ports.peers.send(core, now);
            send_replies(core, &mut ports.cores);
            ports.peers.streams.take_waits(|wait| reactor.watch(wait));
            reactor.end_iteration();
            self.follow_budget(core, &mut available);
            if !has_been_ready && core.is_ready() {
                has_been_ready = true;
                self.on_ready();
            }
            old_copies.delete_if_due(core, &self.boot, &self.boot_cpus, now);
            if self.shutdown.advance(core, &mut stopping_since, now) {
                return Ok(());
            }
            // A transfer that has just begun has a message to send.
            busy |= was_stopping && core.node().transferee().is_some() && core.node().has_batch();
            if busy {
                reactor.poll_sockets();
                continue;
            }
            trimmer.poll(core, now);
            #[cfg(feature = "testing")]
            crate::test_control::before_sleep(core);
            let deadline = core.latest_deadline().min(ports.peers.streams.deadline());
            postponed_tick = Some(core.deadline()).filter(|due| *due < deadline);
            let mut until = deadline.saturating_sub(sleep.insert(began.elapsed()..deadline).start);
            if was_stopping {
                until = until.min(SHUTDOWN_TRANSFER_POLL_INTERVAL);
            }
            let has_work = || {
                self.shutdown.is_in_progress() && !was_stopping
                    || ports.peers.has_work()
                    || checkpoints.has_result()
                    || ports.cores.iter_mut().any(|port| !port.requests.is_empty())
            };
            self.doorbell.set_dozing(core.awaits_round());
            activity.excuse();
            reactor.wait(Some(until.max(Duration::from_micros(100))), has_work);
        }
    }

    fn on_ready(&mut self) {
        self.ready.take().map(|events| events.send(MainThreadEvent::Ready));
        self.tidying = self.repairs.conclude(&self.boot.wal_directory);
    }

    /// Resizes the log core's shares unless they were derived from the memory that is `available` now.
    fn follow_budget(&self, core: &mut LogCore, available: &mut u64) {
        if *available != self.memory.available() {
            *available = self.memory.available();
            core.share_memory(self.memory.pool(), &self.memory.current());
        }
    }
}

/// After a burst of writes, checkpoints the changes that it left in memory, then returns the freed memory to the OS.
struct BurstTrimmer {
    bursts: WorkBurstEndDetector,
    needs_trim: bool,
    stored_at: Option<Duration>,
}

impl Default for BurstTrimmer {
    fn default() -> BurstTrimmer {
        BurstTrimmer {
            bursts: WorkBurstEndDetector::new(BURST_BYTES),
            needs_trim: false,
            stored_at: None,
        }
    }
}

impl BurstTrimmer {
    fn poll(&mut self, core: &mut LogCore, now: Duration) {
        if self.bursts.is_over(now, core.log_bytes()) {
            core.request_checkpoint();
            self.needs_trim = true;
        }
        if self.needs_trim && core.is_checkpoint_done() {
            // Memory held by readers of old views is freed slightly later.
            let since = *self.stored_at.get_or_insert(now);
            if now >= since + 4 * BURST_POLL_INTERVAL {
                allocator::trim();
                (self.needs_trim, self.stored_at) = (false, None);
            }
        }
    }
}
