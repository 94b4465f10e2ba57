//! The process: it turns the configuration into threads, connects them, and takes them down again.
//!
//! Startup runs on the main thread ([`run`]), in this order:
//!
//! 1. Assign the CPUs and the memory. Then take every step that a wrong flag can fail, before any file changes: load
//!    the keys, bind the sockets and check the directories (`security`, `resources`, `preflight`).
//! 2. Import the data directory if it is etcd's (`etcd_directory`).
//! 3. Find out whether this member restarts, bootstraps a cluster or joins one (`bootstrap`, `first_start` and
//!    `discovery`, or `assembly`). That may take indefinitely, so `peers::startup` handles the connections that arrive
//!    meanwhile.
//! 4. Start the log core, which recovers the files (`log_thread`), and then the serve cores (`cores`).
//! 5. Accept peers, run the initial corruption check if it is enabled, and only then accept clients.
//!
//! While the member serves, the main thread is the `watchdog`. On a signal it has the log core transfer the leadership,
//! stops the acceptor and the serve cores, and lets the log core write a final checkpoint.
//!
//! The other modules are the process's outputs (`logging`, `audit_log`, `spans`, `systemd`) and the commands that start
//! no member (`config_check`, `tcp_gateway`).

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod assembly;
mod audit_log;
mod audit_refusals;
mod bootstrap;
pub mod config_check;
mod cores;
mod discovery;
mod etcd_directory;
mod first_start;
pub mod limits;
mod log_file;
mod log_outputs;
mod log_queue;
mod log_thread;
pub mod logging;
mod peer_certificates;
mod preflight;
mod recovery;
mod repairs;
mod resources;
mod root_password;
mod security;
mod spans;
pub mod systemd;
pub mod tcp_gateway;
#[cfg(feature = "testing")]
mod test_control;
mod thread_stats;
mod watchdog;

use crate::limits::BOOT_DECODERS_MAX;
use assembly::{Assembly, Search};
use bootstrap::MemberBootstrapPlan;
use cores::ServeCores;
use first_start::Calls;
use log_thread::{LogCoreHandles, LogThread, Shutdown};
use repairs::RepairHistory;
use resources::{listen, lock, lock_existing};
use ringd_api::auth::jwt;
use ringd_api::repair::initial_check::InitialCheckError;
use ringd_config::{CLUSTER_VERSION, Config, ConfigError, ETCD_VERSION, IoDriver};
use ringd_conversion::ConversionError;
use ringd_disk::disk::DiskError;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::DiskLimits;
use ringd_log_core::assembly::obstacle::Obstacle;
use ringd_log_core::boot::directory::snap_directory;
use ringd_log_core::boot::{BootError, BootOptions};
use ringd_log_core::budget::{LiveBudget, MemoryBudget};
use ringd_log_core::consensus::replica::ReplicaOptions;
use ringd_log_core::core::{FatalError, Options};
use ringd_log_core::limits::{GRPC_OVERHEAD_BYTES, LOADER_READS, PIN_BYTES_MAX};
use ringd_log_core::lineage::first_start::other_owner;
use ringd_memory::pool::Class;
use ringd_peers::startup::client::StartupClient;
use ringd_peers::startup::listener::{Listeners, StartupListener};
use ringd_reactor::Doorbell;
use ringd_reactor::accept::AcceptorThread;
use ringd_reactor::disk::{DiskOptions, OsFileSystem};
use ringd_reactor::roles::{AvailableCpus, CpuSet, InvalidCpuFlagsError, ThreadPlacements, assign};
use ringd_reactor::signals::{self, TerminationSignals};
use ringd_reactor::socket::BindError;
use ringd_reactor::start::{IoDriverKind, ReactorStartError, choose};
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::version::ClusterVersionCap;
use ringd_state_machine::state_table::MemberState;
use ringd_storage::{pages, wal};
use ringd_tls::TlsError;
use security::TlsContexts;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;
use watchdog::Watchdog;

/// Interval between checkpoints of a lease. Same as etcd.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// Why the server failed to start, or exited without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The reactor could not start on this system.
    #[error(transparent)]
    Start(#[from] ReactorStartError),
    /// `--cores` is invalid for the available CPUs.
    #[error(transparent)]
    Roles(#[from] InvalidCpuFlagsError),
    /// A listen URL does not resolve to a bindable address.
    #[error("--{flag}: {problem}")]
    Listen {
        /// The name of the command-line flag that gave the listen URL.
        flag: &'static str,
        /// Why the URL can't be used.
        problem: String,
    },
    /// A socket could not be bound.
    #[error("--{flag}: {source}")]
    Bind {
        /// The name of the command-line flag that gave the listen address.
        flag: &'static str,
        /// The listen address, and why binding it failed.
        source: BindError,
    },
    /// The data directory, the WAL directory or the path of a log is locked or unusable.
    #[error("--{flag}: {path}: {problem}")]
    Directory {
        /// The name of the command-line flag that gave the directory.
        flag: &'static str,
        /// The directory.
        path: PathBuf,
        /// Why the directory can't be used, and how to fix that.
        problem: String,
    },
    /// The audit log could not be opened.
    #[error("--audit-log: failed to open {path}: {source}")]
    AuditLog {
        /// The audit log's path.
        path: PathBuf,
        /// The OS error.
        source: std::io::Error,
    },
    /// The member has no data, but the cluster knows that it has run before.
    #[error(
        "member {id:x} has already been bootstrapped, according to {url}; its data is lost or --data-dir is wrong, \
        and it must not rejoin without its log and votes: correct --data-dir, or remove the member (`etcdctl member \
        remove {id:x}`), add it again (`etcdctl member add`) and start it with an empty directory and \
        --initial-cluster-state=existing"
    )]
    AlreadyBootstrapped {
        /// This member's ID.
        id: u64,
        /// The URL of the peer that reported that this member has run before.
        url: String,
    },
    /// The member would start in a new cluster, but an existing cluster calls it.
    #[error(
        "member {id:x} has already been bootstrapped at this peer URL, according to a call from member {caller:x}, so \
        starting on this directory would form a second cluster; correct --data-dir, or replace the member (see \
        docs/runbooks/lost-member.md); to give up the existing cluster, stop its members first"
    )]
    CalledAsMember {
        /// The ID of the member that has called.
        caller: u64,
        /// The ID of the member that it has asked for.
        id: u64,
    },
    /// The flags are inconsistent once host names are resolved.
    #[error(transparent)]
    Flags(#[from] ConfigError),
    /// Joining an existing cluster failed.
    #[error("--initial-cluster-state=existing: {problem}")]
    Join {
        /// Why joining failed.
        problem: String,
    },
    /// The initial corruption check found a hash mismatch.
    #[error(
        "checkInitialHashKV failed: {0}; if the others agree with each other, remove this member (`etcdctl member \
         remove`), add it again and start it with an empty directory"
    )]
    Inconsistent(InitialCheckError),
    /// Discovery of the initial cluster failed.
    #[error("discovery failed: {problem}")]
    Discovery {
        /// Why discovery failed.
        problem: discovery::DiscoveryError,
    },
    /// The TLS or JWT key files could not be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// etcd's data directory could not be imported.
    #[error("failed to import etcd's data directory: {0}")]
    Import(#[from] ConversionError),
    /// The data directory could not be opened or recovered.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The log core hit a fatal error, or the member was removed.
    #[error(transparent)]
    Fatal(#[from] FatalError),
    /// A termination signal arrived while the log core was stuck.
    #[error("the log core is stuck; exiting without a final checkpoint")]
    LogCoreStuck,
    /// The member has stopped for a repair, and its process must start again.
    #[error("restarting to repair this member")]
    Restart,
    /// The member has left its cluster or is to force a new one, and its process must start again.
    #[error("restarting to join or recover the cluster")]
    Reassemble,
    /// The first member's directory could not be created.
    #[error("failed to bootstrap the cluster: {0}")]
    Bootstrap(assembly::CreateClusterError),
    /// A step of `--initial-cluster-state=auto` could not be recorded.
    #[error(transparent)]
    Volume(#[from] DiskError),
    /// The member must not start on its volume.
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    /// A thread or a signal handler could not be set up.
    #[error("failed to {what}: {source}")]
    System {
        /// The startup action that failed, worded to follow "failed to".
        what: &'static str,
        /// The OS error.
        source: std::io::Error,
    },
}

impl ServerError {
    /// Whether the error is caused by the flags, rather than by the state of the machine, data or cluster.
    pub fn is_usage_error(&self) -> bool {
        matches!(self, ServerError::Roles(_) | ServerError::Flags(_))
    }
}

/// An event that the main thread waits for.
enum MainThreadEvent {
    /// SIGTERM or SIGINT.
    Signal,
    /// There is a leader, and the cluster knows this member.
    Ready,
    /// The log core exited.
    Log(Result<(), ServerError>),
    /// The responses of the known peers have shown that the cores must stop.
    Stop(ServerError),
    /// The bootstrap mode has been determined.
    Bootstrap(Result<MemberBootstrapPlan, ServerError>),
    /// The initial corruption check has completed.
    InitialCheck(Result<(), InitialCheckError>),
}

/// Runs a member until it receives a termination signal or fails.
pub fn run(config: &Config) -> Result<(), ServerError> {
    let memory = LiveBudget::of(config);
    let budget = memory.current();
    logging::log_configuration(config);
    let termination = block_signals()?;
    let available = select_cpus(config)?;
    start_allocator(memory.clone())?;
    let roles = assign(
        (config.resources.cores > 0).then_some(config.resources.cores),
        &available,
        budget.total,
    )?;
    let driver = choose(requested_driver(config.resources.io_driver), roles.serve.len())?;
    if let Some(warning) = MemoryBudget::warning(&config.resources) {
        tracing::warn!("{warning}");
    }
    logging::log_resources(&roles, &budget);
    let (security, listeners) = try_flags(config)?;
    let (events, event_receiver) = mpsc::channel();
    watch_signals(termination, events.clone())?;
    // Until the log core and the serve cores start, signals are the only events.
    if etcd_directory::prepare(config, &budget, || event_receiver.try_recv().is_ok())?.is_break() {
        return Ok(());
    }
    let assembly = Assembly::of(config, &security);
    // Locking creates the directories. Only `auto` needs them this early, to store the ID of a joining member.
    let locks = assembly.as_ref().map(|_| lock(&config.directories)).transpose()?;
    let (startup_listener, search) = match &assembly {
        Some(assembly) => {
            let boot = boot(
                config,
                &roles,
                &budget,
                &ActiveReadRevisions::new(1),
                Default::default(),
            );
            assembly::begin(assembly, listeners, boot)?
        }
        None => begin_bootstrap(config, &security, listeners)?,
    };
    let Some(mut bootstrap) = determine_bootstrap(search, &events, &event_receiver)? else {
        return Ok(());
    };
    let _locks = locks.map_or_else(|| lock(&config.directories), Ok)?;
    etcd_directory::upgrade_layout(&config.directories)?;
    bootstrap.forces_new_cluster = bootstrap.identity.is_none() && recovery::is_due(config)?;
    let imported = ringd_conversion::imported_from(OsFileSystem, &config.directories.data)?;
    let server = Server {
        config,
        version_hold: imported.and_then(ClusterVersionCap::new).map(Arc::new),
        driver,
        roles,
        memory,
        assembly,
        security,
        events,
        event_receiver,
    };
    let result = server.run(bootstrap, startup_listener);
    match &server.assembly {
        Some(assembly) => assembly::conclude(assembly, result, &server.event_receiver),
        None => result,
    }
}

/// Confines the calling thread and its future threads to `--cpus`, and returns the CPUs that the member may use.
pub fn select_cpus(config: &Config) -> Result<AvailableCpus, ServerError> {
    let mut available = AvailableCpus::of_this_process().map_err(system("read the CPU affinity mask"))?;
    if !config.resources.cpus.is_empty() {
        available = available.restrict(&config.resources.cpus)?;
        CpuSet::of(&available.cpus).pin_this_thread();
    }
    Ok(available)
}

/// Takes the steps that a wrong flag can fail. They come first, so that such a mistake changes no file.
fn try_flags(config: &Config) -> Result<(TlsContexts, Listeners), ServerError> {
    let writes_certificate = config.tls.clients.generated.is_some() || config.tls.peers.generated.is_some();
    let security = (!writes_certificate)
        .then(|| TlsContexts::open(&config.tls))
        .transpose()?;
    // Each serve core loads the JWT keys itself.
    jwt::open(&config.auth.tokens)?;
    preflight::check_audit_log(&config.diagnostics)?;
    let listeners = listen(&config.listeners)?;
    let _locks = lock_existing(&config.directories)?;
    preflight::check_directories(config)?;
    Ok((security.map_or_else(|| TlsContexts::open(&config.tls), Ok)?, listeners))
}

/// The allocator's thread wakes every second anyway, so it also follows the container's limit.
fn start_allocator(memory: LiveBudget) -> Result<(), ServerError> {
    let started = ringd_reactor::allocator::start(move || memory.refresh().total);
    started.map_err(system("start the thread that releases free memory"))
}

/// Prepares the bootstrap with `--initial-cluster-state=new` or `existing`.
fn begin_bootstrap(
    config: &Config,
    security: &TlsContexts,
    listeners: Listeners,
) -> Result<(StartupListener, Search), ServerError> {
    let (calls, policy) = Calls::listen(config, security);
    let listener = StartupListener::start(listeners, policy);
    let listener = listener.map_err(system("spawn the thread for early peer connections"))?;
    let config = config.clone();
    let client = StartupClient::new(security.peers.clone());
    let search = move || {
        let plan = MemberBootstrapPlan::determine(&config, &client)?;
        calls.check(plan.initial_members.len() == 1)?;
        Ok(plan)
    };
    Ok((listener, Box::new(search)))
}

/// Determines the bootstrap mode, which may block indefinitely. Returns `None` if a signal arrives first.
fn determine_bootstrap(
    search: Search,
    events: &mpsc::Sender<MainThreadEvent>,
    event_receiver: &mpsc::Receiver<MainThreadEvent>,
) -> Result<Option<MemberBootstrapPlan>, ServerError> {
    let events = events.clone();
    let find = move || drop(events.send(MainThreadEvent::Bootstrap(search())));
    let thread = std::thread::Builder::new().name("origin".to_string());
    thread.spawn(find).map_err(system("spawn the bootstrap thread"))?;
    match event_receiver.recv() {
        Ok(MainThreadEvent::Bootstrap(bootstrap)) => bootstrap.map(Some),
        event => exit_result(event).map(|()| None),
    }
}

/// A member's configuration and resources, and the main thread's event channel.
struct Server<'a> {
    config: &'a Config,
    version_hold: Option<Arc<ClusterVersionCap>>,
    driver: IoDriverKind,
    roles: ThreadPlacements,
    memory: LiveBudget,
    assembly: Option<Arc<Assembly>>,
    security: TlsContexts,
    events: mpsc::Sender<MainThreadEvent>,
    event_receiver: mpsc::Receiver<MainThreadEvent>,
}

impl Server<'_> {
    /// Builds the parameters of the log core.
    fn log_thread(
        &self,
        bootstrap: MemberBootstrapPlan,
        readers: &ActiveReadRevisions,
        doorbell: &Doorbell,
        shutdown: &Arc<Shutdown>,
    ) -> LogThread {
        let mut boot = boot(self.config, &self.roles, &self.memory.current(), readers, bootstrap);
        boot.repair.bumps_revision = !self.config.bootstrap.initial_contents.keeps_revisions;
        boot.pages.resident_growth_bytes = self.memory.largest_expected().ceiling(Class::Caches);
        if let Some(hold) = &self.version_hold {
            boot.cluster_version = hold.version.to_string();
        }
        LogThread {
            role: self.roles.log.clone(),
            driver: self.driver,
            disk: DiskOptions {
                no_fsync: self.config.storage.unsafe_no_fsync,
                ..DiskOptions::default()
            },
            repairs: RepairHistory {
                directory: snap_directory(&self.config.directories.data),
                limit: self.config.integrity.self_repair_limit,
            },
            boot_cpus: self.roles.cpus(),
            boot,
            memory: self.memory.clone(),
            doorbell: doorbell.clone(),
            shutdown: shutdown.clone(),
            ready: Some(self.events.clone()),
            tidying: None,
        }
    }

    /// Takes the steps between the log core's startup and its first message.
    fn commit_start(&self, member: &LogCoreHandles) -> Result<(), ServerError> {
        if let Some(owner) = other_owner(&member.described_by(self.config), &member.members) {
            return Err(Obstacle::ForeignVolume(owner.to_string()).into());
        }
        let volume = assembly::volume(&self.config.directories);
        volume.record_force_flag(&mut OsFileSystem.disk(), self.config.bootstrap.force_new_cluster)?;
        volume.commit_start(&mut OsFileSystem.disk())?;
        let watching = recovery::watch(self.config, member.raft_status.clone(), self.events.clone());
        watching.map_err(system("spawn the thread for `ringctl recover`"))?;
        let Some(assembly) = self.assembly.clone() else {
            return Ok(());
        };
        if assembly
            .status
            .known_peers()
            .check_volume(member.identity.member_id, &member.members)?
        {
            // The log core publishes its states again only after the serve cores have started.
            let status = &member.raft_status;
            status.set_contested(true);
            status.set_states(status.states().with(MemberState::Contested));
        }
        let watching = assembly::watch(assembly, member.raft_status.clone(), self.events.clone());
        watching.map_err(system("spawn the thread that watches the peers"))
    }

    fn watchdog(&self, member: &LogCoreHandles, cores: &ServeCores) -> Watchdog {
        let stats = thread_stats::collect(&cores.serving, &member.activity, &cores.ports, &cores.targets);
        Watchdog::new(stats, member.raft_status.clone(), self.config.raft.election_timeout)
    }

    /// Returns the first event that ends the member's service.
    fn await_end(&self, mut watchdog: Watchdog) -> Result<MainThreadEvent, mpsc::RecvError> {
        tracing::info!("now serving peer/client/metrics");
        loop {
            match watchdog.watch_until(&self.event_receiver)? {
                MainThreadEvent::Ready => {}
                // An orderly shutdown would wait for the log core without end.
                MainThreadEvent::Signal if watchdog.is_log_core_stuck() => {
                    return Ok(MainThreadEvent::Log(Err(ServerError::LogCoreStuck)));
                }
                event => return Ok(event),
            }
            if let Some(assembly) = &self.assembly {
                assembly.status.known_peers().stays_out = true;
            }
            log_ready(self.config, self.roles.serve.len());
            systemd::notify(systemd::READY);
        }
    }

    /// Whether the process goes on after `event`, as a joining member or to wait for its stop.
    fn reassembles_after(&self, event: &MainThreadEvent) -> bool {
        let is_removed = matches!(
            event,
            MainThreadEvent::Log(Err(ServerError::Fatal(FatalError::Removed)))
        );
        matches!(event, MainThreadEvent::Stop(_)) || is_removed && self.assembly.is_some()
    }

    /// Waits for the log core to exit after a termination signal, which cancels any restart.
    fn await_log_core(&self, log: std::thread::JoinHandle<()>) -> Result<(), ServerError> {
        let mut events = self.event_receiver.iter();
        let last = events.find(|event| !matches!(event, MainThreadEvent::Ready | MainThreadEvent::Stop(_)));
        let _ = log.join();
        let last = last.filter(|last| !matches!(last, MainThreadEvent::Log(Err(ServerError::Restart))));
        exit_result(last.filter(|last| !self.reassembles_after(last)).ok_or(mpsc::RecvError))
    }

    /// Serves until a termination signal arrives or the member fails.
    fn run(&self, bootstrap: MemberBootstrapPlan, startup_listener: StartupListener) -> Result<(), ServerError> {
        // A new member has no data to check.
        let runs_initial_check =
            self.config.gates.is_enabled("InitialCorruptCheck") && bootstrap == MemberBootstrapPlan::default();
        let log_shutdown = Arc::new(Shutdown::default());
        let log_doorbell = Doorbell::new("log").map_err(system("create a doorbell"))?;
        let readers = ActiveReadRevisions::new(self.roles.serve.len());
        let thread = self.log_thread(bootstrap, &readers, &log_doorbell, &log_shutdown);
        let events = self.events.clone();
        let check_result = runs_initial_check.then(|| events.clone());
        let (ports_sender, ports_receiver) = mpsc::channel();
        let (started_sender, started) = mpsc::channel();
        let log = std::thread::Builder::new()
            .name(self.roles.log.name.clone())
            .stack_size(ringd_proto::limits::APPLY_STACK_BYTES)
            .spawn(move || {
                let result = thread.run(&started_sender, &ports_receiver);
                drop(started_sender);
                let _ = events.send(MainThreadEvent::Log(result));
            })
            .map_err(system("start the log core"))?;
        let member = match started.recv() {
            Ok(member) => member?,
            Err(_) => return exit_result(self.event_receiver.recv()),
        };
        self.commit_start(&member)?;
        let cores = ServeCores::start(self, &log_doorbell, &readers, &member, check_result)?;
        let watchdog = self.watchdog(&member, &cores);
        // The braces drop the other handles. They would keep the first store alive, and through it every store that a
        // snapshot installs later.
        let permissions = { member }.permissions;
        // Members that start together compare with each other, so peers are served during the check.
        let doorbell = &cores.acceptor_doorbell;
        let acceptor = AcceptorThread::start_for_peers(startup_listener.stop(), cores.targets, doorbell);
        let acceptor = acceptor.map_err(system("start the acceptor thread"))?;
        if runs_initial_check {
            let event = self.event_receiver.recv();
            if !matches!(event, Ok(MainThreadEvent::InitialCheck(Ok(())))) {
                acceptor.stop();
                cores::stop(&cores.stops, cores.serving);
                drop(ports_sender);
                let _ = log.join();
                return exit_result(event);
            }
        }
        let _ = ports_sender.send(cores.ports);
        acceptor.open_to_clients();
        root_password::report_mismatch(self.config, permissions);
        let event = self.await_end(watchdog);
        tracing::info!("stopping");
        let restarts = matches!(event, Ok(MainThreadEvent::Log(Err(ServerError::Restart))));
        if !restarts && !event.as_ref().is_ok_and(|event| self.reassembles_after(event)) {
            systemd::notify(systemd::STOPPING);
        }
        if matches!(event, Ok(MainThreadEvent::Signal)) {
            log_shutdown.transfer_leadership(&log_doorbell);
        }
        acceptor.stop();
        cores::stop(&cores.stops, cores.serving);
        log_shutdown.stop(&log_doorbell);
        cores.exporter.stop();
        cores.audit_log.into_iter().for_each(audit_log::AuditLog::stop);
        match event {
            Ok(MainThreadEvent::Signal) => self.await_log_core(log),
            Ok(MainThreadEvent::Stop(end)) => {
                let _ = log.join();
                Err(end)
            }
            _ if restarts && self.event_receiver.try_recv().is_ok() => Ok(()),
            other => exit_result(other),
        }
    }
}

/// Logs etcd's readiness messages.
fn log_ready(config: &Config, cores: usize) {
    tracing::info!("published local member to cluster through raft");
    tracing::info!(
        name = config.member.name,
        version = ETCD_VERSION,
        cores,
        "ready to serve client requests"
    );
    tracing::info!(service = "", status = "SERVING", "grpc service status changed");
    for url in &config.listeners.client_urls {
        let address = &url.text;
        match url.uses_tls() {
            true => tracing::info!(address, "serving client traffic securely"),
            false => tracing::info!(
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            ),
        }
    }
}

fn exit_result(event: Result<MainThreadEvent, mpsc::RecvError>) -> Result<(), ServerError> {
    match event {
        Ok(MainThreadEvent::Log(result)) => result,
        Ok(MainThreadEvent::Stop(end)) => Err(end),
        Ok(MainThreadEvent::InitialCheck(result)) => result.map_err(ServerError::Inconsistent),
        // A second signal: exit without waiting for the log core.
        Ok(MainThreadEvent::Signal | MainThreadEvent::Bootstrap(_) | MainThreadEvent::Ready) | Err(_) => Ok(()),
    }
}

fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> ServerError {
    move |source| ServerError::System { what, source }
}

/// Blocks the termination signals for `watch_signals`, and ignores SIGXFSZ.
fn block_signals() -> Result<TerminationSignals, ServerError> {
    signals::ignore_file_size_signal().map_err(system("ignore SIGXFSZ"))?;
    TerminationSignals::block().map_err(system("set up signal handling"))
}

fn watch_signals(termination: TerminationSignals, events: mpsc::Sender<MainThreadEvent>) -> Result<(), ServerError> {
    let waiting = move || {
        loop {
            let signal = termination.wait();
            tracing::info!(signal, "received signal; shutting down");
            if events.send(MainThreadEvent::Signal).is_err() {
                return;
            }
        }
    };
    let thread = std::thread::Builder::new().name("signals".to_string());
    thread.spawn(waiting).map_err(system("set up signal handling"))?;
    Ok(())
}

fn boot(
    config: &Config,
    roles: &ThreadPlacements,
    budget: &MemoryBudget,
    readers: &ActiveReadRevisions,
    bootstrap: MemberBootstrapPlan,
) -> BootOptions {
    let election_ticks = config
        .raft
        .election_timeout
        .as_millis()
        .div_ceil(config.raft.heartbeat_interval.as_millis());
    let data_volume = OsFileSystem.volume_bytes(&snap_directory(&config.directories.data));
    let wal_volume = OsFileSystem.volume_bytes(&config.directories.wal);
    let disk = DiskLimits::new(&config.storage, &budget.log_core, data_volume, wal_volume);
    let member = Member {
        name: config.member.name.clone(),
        peer_urls: config.member.advertise_peer_urls.clone(),
        client_urls: config.member.advertise_client_urls.clone(),
        ..Default::default()
    };
    let decoders = (roles.cores() - 1).min(BOOT_DECODERS_MAX);
    let min_ttl_s = (3 * config.raft.election_timeout / 2).as_secs_f64().ceil() as i64;
    BootOptions {
        data_directory: config.directories.data.clone(),
        wal_directory: config.directories.wal.clone(),
        replica: ReplicaOptions {
            identity: bootstrap.identity,
            election_ticks: election_ticks as usize,
            heartbeat_ticks: 1,
            pre_vote: config.raft.pre_vote,
            catchup_entries: config.storage.catchup_entries,
            force_new_cluster: bootstrap.forces_new_cluster,
            wal: wal_options(config, budget, &disk),
            read_token: wal::TOKENS,
        },
        pages: page_options(config, budget, decoders),
        decoders,
        loader_tokens: 900..900 + LOADER_READS,
        options: Options {
            features: FeatureSet::supported(config.compression.value_deltas),
            value_deltas: config.compression.value_deltas,
            tick: config.raft.heartbeat_interval,
            election_timeout: config.raft.election_timeout,
            first_id: rand::random(),
            started_at: repairs::unix_time(),
            learners_max: config.raft.learners_max,
            membership: config.membership,
            strict_reconfiguration: config.raft.strict_reconfiguration,
            catchup_entries: config.storage.catchup_entries,
            quota_bytes: config.storage.quota_bytes,
            takes_large_writes: config.api.max_request_bytes > ringd_log_core::limits::LARGE_WRITE_BYTES,
            memory: budget.log_core,
            disk: Some(disk),
            simple_token_ttl: config.auth.simple_token_ttl,
            auto_compaction: config.storage.auto_compaction,
            protects_space: config.storage.protects_space,
            compaction_pace: config.storage.compaction_pace,
        },
        lessor: LessorConfig {
            min_ttl_s,
            checkpoint_interval: config
                .gates
                .is_enabled("LeaseCheckpoint")
                .then_some(LEASE_CHECKPOINT_INTERVAL),
        },
        initial_members: bootstrap.initial_members,
        member,
        initial_tick_advance: usize::from(config.raft.advance_election) * (election_ticks as usize).saturating_sub(1),
        cluster_version: CLUSTER_VERSION.to_string(),
        root_password_hash: root_password::hash(config),
        enforces_root_password: config.bootstrap.initial_contents.enforces_root_password,
        readers: readers.clone(),
        repair: Default::default(),
    }
}

fn wal_options(config: &Config, budget: &MemoryBudget, disk: &DiskLimits) -> wal::Options {
    wal::Options {
        capacity: disk.segments,
        max_wals: if config.storage.is_max_wals_set {
            config.storage.max_wals
        } else {
            1
        },
        unsafe_no_fsync: config.storage.unsafe_no_fsync,
        entry_bytes_max: config.api.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES),
        // Backpressure begins at half of this share, which leaves the other half for a batch's copy of the writes.
        slow_batch_bytes: budget.log_core.pending_max / 2,
        pad_batches: config.storage.wal_pad_batches,
        end_file: Some(snap_directory(&config.directories.data).join(wal::DURABLE_END_FILE)),
        ..wal::Options::new(rand::random(), 0..wal::TOKENS)
    }
}

fn page_options(config: &Config, budget: &MemoryBudget, decoders: usize) -> pages::Options {
    pages::Options {
        cache_bytes: budget.log_core.cache,
        boot_leaves: budget.log_core.boot_leaves(decoders),
        compression: budget.compression(&config.compression),
        resident_bytes: budget.ceiling(Class::Caches),
        limit_bytes: config.storage.quota_bytes.map_or(u64::MAX, page_file_limit),
        is_foreign: Some(ringd_log_core::boot::database::is_foreign),
        ..pages::Options::new(
            1000..1000 + ringd_storage::limits::pages::OPERATIONS as u64,
            SKIP_SECRETS,
        )
    }
}

/// Maps `--io-driver` to a driver. `None` lets the reactor choose.
fn requested_driver(choice: IoDriver) -> Option<IoDriverKind> {
    match choice {
        IoDriver::Auto => None,
        IoDriver::IoUring => Some(IoDriverKind::IoUring),
        IoDriver::Epoll => Some(IoDriverKind::Epoll),
    }
}

/// The hard size limit of the page file. The quota rejects writes much earlier; the margin is for padding, and for
/// freed pages that readers or the older of the last two checkpoints still hold.
fn page_file_limit(quota_bytes: u64) -> u64 {
    quota_bytes.saturating_mul(2).saturating_add(PIN_BYTES_MAX)
}
