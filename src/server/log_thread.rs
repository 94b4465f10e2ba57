//! Runs the log core (raft, WAL, apply and checkpoints) on its thread: each iteration drains the message queues,
//! advances the log core, sends its output and waits.
//!
//! After a snapshot from the leader is installed, a new `LogCore` starts from it and takes over from the old one.
//! Clients and peers only see a pause.

use super::compression::CompressionThread;
use super::repairs::{self, RepairHistory};
use super::{MainThreadEvent, ServerError};
use crate::api::core::reads::store::MvccStoreHandle;
use crate::limits::{
    LOG_REQUESTS_PER_ITERATION, PEER_LANE, PROGRESS_HINT_LANE, PUBLISHED_LANE, REPLY_LANE, SHUTDOWN_LOG,
    SHUTDOWN_TRANSFER, SHUTDOWN_TRANSFER_POLL_INTERVAL,
};
use crate::peers::settled::SettledIndex;
use ringd_base::io::disk::{Disk, DiskError};
use ringd_engine::budget::LiveBudget;
use ringd_engine::consensus::replica::Identity;
use ringd_engine::conversion::link_old_name;
use ringd_engine::limits::repair::STARTUP_REPAIRS_MAX;
use ringd_engine::log_core::boot::repair::RepairPlan;
use ringd_engine::log_core::boot::{self, BootError, BootOptions};
use ringd_engine::log_core::core::{FatalError, LogCore, RepairRestart};
use ringd_engine::log_core::mailbox::messages::{Reply, Request};
use ringd_engine::log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_engine::peer_protocol::messages::{TransportCommand, TransportEvent};
use ringd_flow::BackgroundBudget;
use ringd_runtime::limits::{BURST_BYTES, BURST_POLL_INTERVAL};
use ringd_runtime::reactor::activity::ThreadActivity;
use ringd_runtime::reactor::allocator::{self, WorkBurstEndDetector};
use ringd_runtime::reactor::disk::{DiskOptions, OsFileSystem};
use ringd_runtime::reactor::log::{DiskBackend, LogReactor};
use ringd_runtime::reactor::mailbox::{Receiver, ReservedMailboxSlot, SendError, Sender};
use ringd_runtime::reactor::{Doorbell, huge_page, roles, stall, time_slice};
use ringd_state_machine::auth::Permissions;
use ringd_state_machine::state::members;
use ringd_storage::wal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The log core's ends of its message queues to one serve core.
pub struct ServeCoreMailboxes {
    /// Requests from the serve core.
    pub requests: Receiver<Request, 1>,
    /// Replies, and notifications of store updates, to the serve core.
    pub replies: Sender<Reply, 3>,
    /// One reserved reply slot per pending request.
    pub reservations: Vec<ReservedMailboxSlot>,
}

impl ServeCoreMailboxes {
    /// Wraps the queues to one serve core, with no pending requests.
    pub fn new(requests: Receiver<Request, 1>, replies: Sender<Reply, 3>) -> ServeCoreMailboxes {
        ServeCoreMailboxes {
            requests,
            replies,
            reservations: Vec::new(),
        }
    }
}

/// The log core's ends of its message queues to the peer transport.
pub struct PeerTransportMailboxes {
    /// Messages and events from the transport.
    pub events: Receiver<TransportEvent, 1>,
    /// Messages and commands to the transport.
    pub commands: Sender<TransportCommand, 1>,
    /// Commands that did not fit in the mailbox and must not be dropped. At most a few of each kind.
    pub backlog: Vec<TransportCommand>,
    pub settled: SettledIndex,
}

/// All message queues of the log core.
pub struct LogCoreMailboxes {
    /// The message queues to each serve core.
    pub cores: Vec<ServeCoreMailboxes>,
    /// The mailboxes to the peer transport.
    pub peers: PeerTransportMailboxes,
    /// The compression thread; `None` while checkpoints compress their own values.
    pub compression: Option<CompressionThread>,
}

/// The parameters of the log core.
pub struct LogThread {
    /// The thread's name and CPUs.
    pub role: roles::ThreadPlacement,
    /// The disk backend.
    pub writer: DiskBackend,
    /// Options of the disk backend.
    pub disk: DiskOptions,
    /// The CPUs that the thread and its helpers use during startup, when the other threads are idle or waiting for it.
    pub boot_cpus: roles::CpuSet,
    /// The parameters for recovering the storage and starting raft.
    pub boot: BootOptions,
    /// The memory that the log core shares with the serve cores.
    pub memory: LiveBudget,
    /// The repairs that limit further ones.
    pub repairs: RepairHistory,
    /// Lets other threads wake the log core.
    pub doorbell: Doorbell,
    /// Shutdown signals.
    pub shutdown: Arc<Shutdown>,
    /// Notified once, when the member becomes ready.
    pub ready: Option<mpsc::Sender<MainThreadEvent>>,
}

/// Shuts the log core down in two steps: transfer leadership while the transport still runs, then stop.
#[derive(Default)]
pub struct Shutdown {
    /// Set to request a leadership transfer.
    transfer: AtomicBool,
    /// Set by the log core when the leadership transfer has completed or was abandoned.
    transfer_done: AtomicBool,
    /// Set to request that the thread exits.
    stop: AtomicBool,
}

impl Shutdown {
    /// Requests a leadership transfer and waits for it, which takes no longer than an election.
    pub fn transfer_leadership(&self, doorbell: &Doorbell) {
        self.transfer.store(true, Ordering::Release);
        doorbell.ring();
        let began = Instant::now();
        while !self.transfer_done.load(Ordering::Acquire) && began.elapsed() < SHUTDOWN_TRANSFER {
            std::thread::sleep(SHUTDOWN_TRANSFER_POLL_INTERVAL);
        }
    }

    /// Requests the final checkpoint and exit, without waiting.
    pub fn stop(&self, doorbell: &Doorbell) {
        self.stop.store(true, Ordering::Release);
        doorbell.ring();
    }

    fn is_in_progress(&self) -> bool {
        self.stop.load(Ordering::Acquire)
            || self.transfer.load(Ordering::Acquire) && !self.transfer_done.load(Ordering::Acquire)
    }
}

/// The handles that the serve cores need from the log core once its startup is complete.
pub struct LogCoreHandles {
    /// Cluster and member ID.
    pub identity: Identity,
    /// The MVCC store that reads are served from.
    pub store: Arc<MvccStoreHandle>,
    /// The published raft status.
    pub raft_status: Arc<SharedRaftStatus>,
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

/// The result of the log core's startup.
pub type StartupResult = Result<LogCoreHandles, BootError>;

impl LogThread {
    /// Runs the log core until it exits. Reports the result of startup on `started`, then waits to receive its
    /// message queues on `ports`.
    pub fn run(
        mut self,
        started: &mpsc::Sender<StartupResult>,
        ports: &mpsc::Receiver<LogCoreMailboxes>,
    ) -> Result<(), ServerError> {
        let (began, activity) = (Instant::now(), ThreadActivity::of_this_thread());
        let (mut reactor, mut core, mut store) = match self.start_or_repair(began) {
            Ok(started) => started,
            Err(error) => {
                let _ = started.send(Err(error));
                return Ok(());
            }
        };
        let _ = started.send(Ok(LogCoreHandles {
            identity: core.identity(),
            store: store.clone(),
            raft_status: core.raft_status().clone(),
            background: core.background().clone(),
            began,
            members: core.state().members().iter().cloned().collect(),
            permissions: core.state().accounts().permissions().cloned(),
            activity: activity.clone(),
        }));
        let Ok(mut ports) = ports.recv() else { return Ok(()) };
        // That wait includes the initial corruption check.
        stall::resume();
        loop {
            // Start a new compression thread after each snapshot installation, so that no stale result arrives.
            ports.compression = self.start_compression(&mut core);
            let (shutdown, mut has_been_ready) = (&self.shutdown, false);
            let mut available = 0;
            let mut on_iteration = |core: &mut LogCore| {
                follow_budget(core, &self.memory, &mut available);
                if core.is_ready() && !std::mem::replace(&mut has_been_ready, true) {
                    self.ready.take().map(|events| events.send(MainThreadEvent::Ready));
                    self.repairs.conclude(&self.boot.wal_directory);
                }
            };
            match serve(
                &mut core,
                &mut reactor,
                &mut ports,
                shutdown,
                &mut on_iteration,
                began,
                &activity,
            ) {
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
            send_to_peers(&mut core, &mut ports.peers);
            let handoff = core.into_handoff();
            // Close the files and finish all writes before the restarted log core opens them.
            drop(reactor);
            self.boot.prepare_restart(was_repairing);
            if was_repairing {
                tracing::info!("repaired the page file from a peer");
                self.repairs.record(repairs::unix_time());
            }
            let next;
            (reactor, core, next) = match self.start(began) {
                // A repair may empty the state, which clients have seen. So it needs a new process.
                Err(error) if self.plan_repair(&error)?.is_some() => {
                    tracing::error!("{}", boot::repair::cause(&error));
                    return Err(ServerError::Restart);
                }
                started => started?,
            };
            core.inherit(handoff);
            std::mem::replace(&mut store, next.clone()).replace(next);
        }
    }

    fn start_compression(&self, core: &mut LogCore) -> Option<CompressionThread> {
        if !core.pages().compresses() {
            return None;
        }
        let thread = CompressionThread::start(self.boot_cpus.clone(), self.doorbell.clone());
        let warn = |error: &_| tracing::warn!("failed to spawn the compression thread; using the log core: {error}");
        thread.inspect(|_| core.compression().offload()).inspect_err(warn).ok()
    }

    /// Starts the log core with a new I/O reactor and disk.
    fn start(&mut self, began: Instant) -> Result<(LogReactor, LogCore, Arc<MvccStoreHandle>), BootError> {
        self.boot_cpus.pin_this_thread();
        self.boot.repair.allowance = self.repairs.allowance(repairs::unix_time(), began.elapsed());
        self.boot.options.memory = self.memory.current().log_core;
        let mut reactor = self.reactor()?;
        let mut core = boot::start(reactor.disk(), self.boot.clone(), || began.elapsed())?;
        link_old_name(
            &OsFileSystem,
            &boot::directory::snap_directory(&self.boot.data_directory),
        );
        let store = MvccStoreHandle::open(core.state().index(), core.pages().path())?;
        reactor.pin(&self.role.cpus);
        core.share_memory(self.memory.pool(), &self.memory.current());
        core.set_wal_buffer(huge_page::buffer());
        if self.boot_cpus.cpus().len() == 1 {
            // Otherwise the disk would be idle until the serve core on this CPU has used up its time slice.
            time_slice::set(time_slice::SHORTEST);
        }
        Ok((reactor, core, store))
    }

    fn reactor(&self) -> Result<LogReactor, DiskError> {
        LogReactor::with_fallback(self.writer, self.disk, &self.doorbell).map_err(|source| DiskError {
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
            let cause = boot::repair::cause(&error);
            let is_allowed = (self.boot.repair.allowance).is_some_and(|allowance| allowance.next_at <= began.elapsed());
            if !is_allowed && !matches!(plan, RepairPlan::SkipRetainedEntries) {
                return Err(BootError::DiskFailing(cause));
            }
            tracing::error!("{cause}; {plan}");
            let counts = plan.counts();
            boot::repair::prepare(reactor.disk(), &mut self.boot, plan)?;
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
        Ok(boot::repair::plan(reactor.disk(), &self.boot, error)?.map(|plan| (plan, reactor)))
    }

    fn prepare_process_restart(&mut self, identity: Identity, restart: RepairRestart) -> Result<(), BootError> {
        let metadata = wal::Metadata {
            node_id: identity.member_id,
            cluster_id: identity.cluster_id,
        };
        self.repairs.record(repairs::unix_time());
        boot::repair::prepare_restart(self.reactor()?.disk(), &mut self.boot, metadata, restart)
    }
}

fn serve(
    core: &mut LogCore,
    reactor: &mut LogReactor,
    ports: &mut LogCoreMailboxes,
    shutdown: &Shutdown,
    on_iteration: &mut dyn FnMut(&mut LogCore),
    began: Instant,
    activity: &ThreadActivity,
) -> Result<(), FatalError> {
    let mut completions = Vec::new();
    let mut last_checkpoint: Option<Duration> = None;
    // After a write burst, checkpoint the changes that it left in memory, then return the freed memory to the OS.
    let (mut bursts, mut needs_trim, mut stored_at) = (WorkBurstEndDetector::new(BURST_BYTES), false, None);
    let mut postponed_tick: Option<Duration> = None;
    loop {
        reactor.begin_iteration();
        activity.iterations.add(1);
        let now = began.elapsed();
        let was_stopping = shutdown.is_in_progress();
        if postponed_tick.take().is_some_and(|due| due <= now) {
            core.iterate(reactor.disk(), now)?;
        }
        // Raft messages have priority (safety rule 18).
        let mut busy = handle_peer_events(core, &mut ports.peers, now);
        busy |= handle_requests(core, &mut ports.cores, now);
        reactor.disk().poll(&mut completions);
        for completion in completions.drain(..) {
            core.completed(completion)?;
        }
        busy |= core.iterate(reactor.disk(), now)?;
        send_replies(core, &mut ports.cores);
        send_to_peers(core, &mut ports.peers);
        reactor.end_iteration();
        on_iteration(core);
        if shutdown.transfer.load(Ordering::Acquire) && core.prepare_shutdown(now) {
            shutdown.transfer_done.store(true, Ordering::Release);
        }
        // A transfer that has just begun has a message to send.
        busy |= was_stopping && core.node().transferee().is_some() && core.node().has_batch();
        if shutdown.stop.load(Ordering::Acquire) {
            let since = *last_checkpoint.get_or_insert(now);
            if core.finish_shutdown() || now > since + SHUTDOWN_LOG {
                return Ok(());
            }
        }
        busy |= exchange_compression(core, &mut ports.compression);
        if !busy {
            if bursts.is_over(now, core.log_bytes()) {
                core.request_checkpoint();
                needs_trim = true;
            }
            if needs_trim && core.is_checkpoint_done() {
                // Memory held by readers of old views is freed slightly later.
                let since = *stored_at.get_or_insert(now);
                if now >= since + 4 * BURST_POLL_INTERVAL {
                    allocator::trim();
                    (needs_trim, stored_at) = (false, None);
                }
            }
            let deadline = core.latest_deadline();
            postponed_tick = Some(core.deadline()).filter(|due| *due < deadline);
            let mut until = deadline.saturating_sub(began.elapsed());
            if was_stopping {
                until = until.min(SHUTDOWN_TRANSFER_POLL_INTERVAL);
            }
            let has_work = || {
                shutdown.is_in_progress() && !was_stopping
                    || !ports.peers.events.is_empty()
                    || ports.compression.as_mut().is_some_and(CompressionThread::has_result)
                    || ports.cores.iter_mut().any(|port| !port.requests.is_empty())
            };
            reactor.wait(Some(until.max(Duration::from_micros(100))), has_work);
        }
    }
}

/// Resizes the log core's shares unless they were derived from the memory that is `available` now.
fn follow_budget(core: &mut LogCore, memory: &LiveBudget, available: &mut u64) {
    if *available != memory.available() {
        *available = memory.available();
        core.share_memory(memory.pool(), &memory.current());
    }
}

/// Passes a job to the compression thread, or its result back. Returns whether there was a result.
fn exchange_compression(core: &mut LogCore, thread: &mut Option<CompressionThread>) -> bool {
    let Some(thread) = thread else { return false };
    if let Some(job) = core.compression().take_job() {
        thread.submit(job);
    }
    thread.set_urgent(core.is_checkpoint_urgent());
    thread
        .take_result()
        .map(|result| core.compression().finish_job(result))
        .is_some()
}

/// Handles a batch of events from the peer transport. Returns whether more are queued.
fn handle_peer_events(core: &mut LogCore, port: &mut PeerTransportMailboxes, now: Duration) -> bool {
    for _ in 0..LOG_REQUESTS_PER_ITERATION {
        match port.events.pop() {
            Some(event) => core.handle_peer(event, now),
            None => return false,
        }
    }
    !port.events.is_empty()
}

/// Sends the log core's output to the peer transport. If its queue is full, raft messages are dropped, which raft
/// tolerates, and so are progress hints. Other commands, such as membership updates, are retried.
fn send_to_peers(core: &mut LogCore, port: &mut PeerTransportMailboxes) {
    // Before the transport wakes up, since it may read the other follower's response at once.
    port.settled.set(core.node().settled_index());
    let mut dropped = Vec::new();
    let waiting = std::mem::take(&mut port.backlog);
    for command in waiting.into_iter().chain(core.take_to_peers()) {
        match port.commands.push(PEER_LANE, command) {
            Err(SendError::Full(TransportCommand::Messages(messages))) => dropped.extend(messages),
            Err(SendError::Full(TransportCommand::ProgressHints { .. })) => {}
            Err(SendError::Full(command)) => port.backlog.push(command),
            Ok(()) | Err(SendError::Closed(_)) => {}
        }
    }
    for message in dropped {
        core.unreachable(message.to);
    }
    port.commands.ring();
}

/// Handles a batch of requests, reserving a reply slot for each (safety rule 18). Returns whether more may be queued.
fn handle_requests(core: &mut LogCore, ports: &mut [ServeCoreMailboxes], now: Duration) -> bool {
    let mut has_more = false;
    for (number, port) in ports.iter_mut().enumerate() {
        for taken in 0.. {
            if taken == LOG_REQUESTS_PER_ITERATION {
                has_more = true;
                break;
            }
            let Some(reservation) = port.replies.reserve(REPLY_LANE) else {
                break;
            };
            let Some(request) = port.requests.pop() else {
                port.replies.release(reservation);
                break;
            };
            if request.has_reply() {
                port.reservations.push(reservation);
            } else {
                port.replies.release(reservation);
            }
            core.handle(number, request, now);
        }
    }
    has_more
}

fn send_replies(core: &mut LogCore, ports: &mut [ServeCoreMailboxes]) {
    for (number, reply) in core.take_replies() {
        let port = &mut ports[number];
        if matches!(reply, Reply::Published) {
            // If the mailbox's notification queue is full, an unread notification covers this view.
            let _ = port.replies.push(PUBLISHED_LANE, reply);
            continue;
        }
        if matches!(reply, Reply::ProgressHints(_)) {
            // A lost hint only makes a client wait as long as it does on etcd.
            let _ = port.replies.push(PROGRESS_HINT_LANE, reply);
            continue;
        }
        let reservation = port.reservations.pop().expect("a reservation exists for every reply");
        port.replies.push_reserved(reservation, reply);
    }
    for port in ports {
        port.replies.ring();
    }
}
