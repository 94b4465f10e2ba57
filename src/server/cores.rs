//! Starts the serve cores, connects them to the log core, and runs their main tasks.

use super::MainThreadEvent;
use super::Server;
use super::ServerError;
use super::audit_log::AuditLog;
use super::log_thread::{LogCoreHandles, LogCoreMailboxes, PeerPort, ServeCoreMailboxes};
use super::resources::listener_kinds;
use super::security::TlsContexts;
use super::spans::TraceSpanExporter;
use super::system;
use super::thread_stats;
use crate::limits::WRITES_IN_FLIGHT_MAX;
use crate::limits::{
    CONNECTIONS_PER_CORE, PEER_MAILBOX, PROGRESS_HINT_MAILBOX, PUBLISHED_MAILBOX, REPLY_MAILBOX, REQUEST_MAILBOX,
    SHUTDOWN_CONNECTIONS, SHUTDOWN_TRANSFER_POLL_INTERVAL,
};
use ringd_api::auth::jwt::{self, KeyFiles};
use ringd_api::core::observers::audit::Auditor;
use ringd_api::core::observers::load::LoadMeasurementRequest;
use ringd_api::core::observers::spans::Tracer;
use ringd_api::core::reads::store::MvccStoreHandle;
use ringd_api::core::settings::{
    DiagnosticsSettings, FlowSettings, HttpSettings, MemberSettings, MemorySettings, MetricsSources, PeerSettings,
    RequestSettings, WatchSettings,
};
use ringd_api::counters::KeyPrefixMetrics;
use ringd_api::member_files::MemberFiles;
use ringd_api::read::memory::ReadMemoryBudget;
use ringd_api::repair::corruption::{self, CorruptionChecks};
use ringd_api::repair::initial_check;
use ringd_api::{ApiCore, ApiSettings, CoreHandle, PageReader};
use ringd_config::diagnostics::DiagnosticsConfig;
use ringd_config::{Config, ETCD_VERSION};
use ringd_flow::{FlowPolicy, WriteLimits};
use ringd_log_core::boot::directory::PAGE_FILE;
use ringd_log_core::limits::LOAD_MEASUREMENTS_MAX;
use ringd_log_core::mailbox::messages::{Reply, Request};
use ringd_memory::pool::Pool;
use ringd_peers::bridge::{RaftTransportBridge, TransportMailboxEnds};
use ringd_peers::moved::MovedPeers;
use ringd_peers::transport::Transport;
use ringd_peers::transport::counters::TransportMetrics;
use ringd_peers::transport::identity::LocalMemberIdentity;
use ringd_reactor::Doorbell;
use ringd_reactor::accept::{ConnectionTargetCore, PEER_CORE};
use ringd_reactor::mailbox::{Receiver, Sender, mailbox};
use ringd_reactor::serve::{self, DoorbellWaiter, Notify, PageFileReader, ReactorThreadOptions, ServeCore};
use ringd_rpc::{grpc, http};
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::members;
use ringd_storage::pages::CompressionOptions;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Time allowed at shutdown for a thread that serves client connections to exit.
const SHUTDOWN_CORE: Duration = Duration::from_secs(8);

/// A handle for stopping a serve core.
pub(crate) struct ServeCoreStopHandle {
    flag: Arc<AtomicBool>,
    doorbell: Doorbell,
}

impl ServeCoreStopHandle {
    /// Signals the serve core to stop, without waiting for it.
    fn stop(&self) {
        self.flag.store(true, Ordering::Release);
        self.doorbell.ring();
    }
}

/// The running serve cores and their connections to other threads.
pub(crate) struct ServeCores {
    /// The serve cores.
    pub serving: Vec<ServeCore>,
    /// The queues through which the acceptor hands new connections to the serve cores.
    pub targets: Vec<ConnectionTargetCore>,
    /// The log core's ends of its message queues.
    pub ports: LogCoreMailboxes,
    /// One stop handle per serve core.
    pub stops: Vec<ServeCoreStopHandle>,
    /// Wakes the acceptor thread.
    pub acceptor_doorbell: Doorbell,
    /// Exports the tracing spans of requests.
    pub exporter: TraceSpanExporter,
    /// The audit log's writer, if `--audit-log` is set.
    pub audit_log: Option<AuditLog>,
}

/// The capacities of the queues from the log core to a serve core.
const REPLY_LANES: [usize; 3] = [REPLY_MAILBOX, PUBLISHED_MAILBOX, PROGRESS_HINT_MAILBOX];

/// Everything that one serve core needs to start.
struct ServeCoreStartupInputs {
    number: usize,
    settings: ApiSettings,
    net: ringd_grpc_server::ConnectionOptions,
    page_file: PathBuf,
    compression: CompressionOptions,
    cache_bytes: usize,
    store: Arc<MvccStoreHandle>,
    readers: ActiveReadRevisions,
    requests: Sender<Request, 1>,
    replies: Receiver<Reply, 3>,
    peers: Option<(LocalMemberIdentity, MovedPeers, TransportMailboxEnds)>,
    /// If the initial corruption check is enabled: the members to compare with, and where to send the result.
    initial_check_job: Option<(Vec<members::Member>, mpsc::Sender<MainThreadEvent>)>,
    corruption_checks: CorruptionChecks,
    tracer: Option<Tracer>,
    observers: Option<ObserverPorts>,
    /// The JWT signing keys.
    token_keys: Option<KeyFiles>,
    doorbell: Doorbell,
    stop: Arc<AtomicBool>,
    /// The number of serve cores that have not closed their connections for a shutdown.
    serving: Arc<AtomicUsize>,
    accepted: mpsc::Receiver<(ringd_reactor::accept::AcceptedReceiver, Doorbell)>,
}

/// A serve core's queue of load measurement requests, and its handle to the audit log.
type ObserverPorts = (mpsc::Receiver<LoadMeasurementRequest>, Option<Auditor>);

fn new_doorbell(name: &str) -> Result<Doorbell, ServerError> {
    Doorbell::new(name).map_err(system("create a doorbell"))
}

/// Creates the message queues between the log core and the peer transport, whose thread `doorbell` wakes.
fn peer_mailboxes(
    log_doorbell: &Doorbell,
    doorbell: &Doorbell,
    counters: Arc<TransportMetrics>,
) -> (PeerPort, TransportMailboxEnds) {
    let (events, inputs) = mailbox([PEER_MAILBOX], log_doorbell, doorbell);
    let (command_sender, commands) = mailbox([PEER_MAILBOX], doorbell, log_doorbell);
    let port = PeerPort::new(inputs, command_sender, counters);
    (port, TransportMailboxEnds { events, commands })
}

/// The identity that this member presents to its peers.
fn local(config: &Config, security: &TlsContexts, member: &LogCoreHandles) -> LocalMemberIdentity {
    LocalMemberIdentity {
        member_id: member.identity.member_id,
        cluster_id: member.identity.cluster_id,
        peer_urls: config.member.advertise_peer_urls.clone(),
        version: ETCD_VERSION,
        security: Some(security.peers.clone()),
        features: ringd_state_machine::state::features::FeatureSet::supported(config.compression.value_deltas),
        request_bytes_max: config.api.max_request_bytes,
        standing: member.standing.clone(),
    }
}

impl ServeCores {
    /// Starts all serve cores. They are idle until the acceptor hands them connections.
    pub(super) fn start(
        server: &Server<'_>,
        log_doorbell: &Doorbell,
        readers: &ActiveReadRevisions,
        member: &LogCoreHandles,
        initial_check_job: Option<mpsc::Sender<MainThreadEvent>>,
    ) -> Result<ServeCores, ServerError> {
        let config = server.config;
        let roles = &server.roles;
        let security = &server.security;
        let budget = server.memory.current();
        let doorbells = roles.serve.iter().map(|role| new_doorbell(&role.name));
        let doorbells: Vec<Doorbell> = doorbells.collect::<Result<_, _>>()?;
        let local = local(config, security, member);
        let mut settings = settings(server, member, local.clone());
        let (peer_port, mailboxes) =
            peer_mailboxes(log_doorbell, &doorbells[PEER_CORE], settings.metrics.transport.clone());
        let moved = MovedPeers::find(
            &member.described_by(config),
            &member.members,
            &config.bootstrap.listed_peer_urls,
        );
        let mut peers = Some((local, moved, mailboxes));
        let mut initial_check_job = initial_check_job.map(|events| (member.members.clone(), events));
        let exporter = TraceSpanExporter::start(config.distributed_tracing.as_ref(), &doorbells);
        let (exporter, mut tracers) = exporter.map_err(system("start the span exporter"))?;
        let mut cores = ServeCores::empty(peer_port, new_doorbell("accept")?, exporter);
        let mut observers = cores
            .start_observers(&config.diagnostics, &doorbells, &mut settings)?
            .into_iter();
        let net = net_options(config, security, server.memory.pool(), roles.serve.len());
        let serving = Arc::new(AtomicUsize::new(roles.serve.len()));
        for (number, role) in roles.serve.iter().enumerate() {
            let doorbell = doorbells[number].clone();
            let accept_doorbell = new_doorbell(&role.name)?;
            let (requests, request_receiver) = mailbox([REQUEST_MAILBOX], log_doorbell, &doorbell);
            let (reply_sender, replies) = mailbox(REPLY_LANES, &doorbell, log_doorbell);
            let stop = Arc::new(AtomicBool::new(false));
            let (accepted_sender, accepted) = mpsc::channel();
            let init = ServeCoreStartupInputs {
                number,
                settings: settings.clone(),
                token_keys: jwt::open(&config.auth.tokens)?,
                net: net.clone(),
                page_file: config.directories.data.join("member").join("snap").join(PAGE_FILE),
                compression: budget.compression(&config.compression),
                cache_bytes: budget.page_cache(roles.serve.len()),
                store: member.store.clone(),
                readers: readers.clone(),
                requests,
                replies,
                peers: peers.take_if(|_| number == PEER_CORE),
                initial_check_job: initial_check_job.take_if(|_| number == PEER_CORE),
                corruption_checks: corruption_checks(config),
                tracer: tracers.next(),
                observers: observers.next(),
                doorbell: doorbell.clone(),
                stop: stop.clone(),
                serving: serving.clone(),
                accepted,
            };
            let options = ReactorThreadOptions {
                name: role.name.clone(),
                cpus: Some(role.cpus.clone()),
                driver: server.driver,
            };
            let core = ServeCore::start(options, move || init.serve())?;
            let (target, receiver) =
                ConnectionTargetCore::new(core.activity().1, &accept_doorbell, &cores.acceptor_doorbell);
            let _ = accepted_sender.send((receiver, accept_doorbell));
            cores.serving.push(core);
            cores.targets.push(target);
            let mailboxes = ServeCoreMailboxes::new(request_receiver, reply_sender);
            cores.ports.cores.push(mailboxes);
            cores.stops.push(ServeCoreStopHandle { flag: stop, doorbell });
        }
        let stats = thread_stats::collect(&cores.serving, &member.activity, &cores.ports, &cores.targets);
        let _ = settings.metrics.activities.set(stats);
        Ok(cores)
    }

    /// Starts the audit log and creates the queues for load measurements. Returns each serve core's handles.
    fn start_observers(
        &mut self,
        diagnostics: &DiagnosticsConfig,
        doorbells: &[Doorbell],
        settings: &mut ApiSettings,
    ) -> Result<Vec<ObserverPorts>, ServerError> {
        let mut auditors = Vec::new();
        if let Some(audit) = &diagnostics.audit {
            let path = audit.path.clone();
            let started = AuditLog::start(audit, doorbells).map_err(|source| ServerError::AuditLog { path, source })?;
            settings.metrics.audit = Some(started.0.counters.clone());
            (self.audit_log, auditors) = (Some(started.0), started.1);
        }
        let queues = doorbells.iter().map(|_| mpsc::sync_channel(LOAD_MEASUREMENTS_MAX));
        let (senders, receivers): (Vec<_>, Vec<_>) = queues.unzip();
        settings.diagnostics.measurements = senders.into();
        let mut auditors = auditors.into_iter();
        Ok(receivers.into_iter().map(|queue| (queue, auditors.next())).collect())
    }

    fn empty(peers: PeerPort, acceptor_doorbell: Doorbell, exporter: TraceSpanExporter) -> ServeCores {
        ServeCores {
            serving: Vec::new(),
            targets: Vec::new(),
            ports: LogCoreMailboxes {
                cores: Vec::new(),
                peers,
            },
            stops: Vec::new(),
            acceptor_doorbell,
            exporter,
            audit_log: None,
        }
    }
}

/// Stops the serve cores and waits for them to exit.
pub(super) fn stop(stops: &[ServeCoreStopHandle], serving: Vec<ServeCore>) {
    stops.iter().for_each(ServeCoreStopHandle::stop);
    for core in serving {
        core.join(SHUTDOWN_CORE);
    }
}

/// The enabled corruption checks and their intervals.
fn corruption_checks(config: &Config) -> CorruptionChecks {
    let periodic = Some(config.integrity.corrupt_check_time).filter(|time| !time.is_zero());
    CorruptionChecks {
        periodic,
        compactions: config.integrity.compact_hash_check_time,
        raises_alarm: config.gates.is_enabled("CompactHashCheck"),
        scrub: Some(config.integrity.scrub_interval).filter(|interval| !interval.is_zero()),
        may_repair: config.integrity.self_repair_limit > 0,
    }
}

impl ServeCoreStartupInputs {
    /// The main task of a serve core.
    async fn serve(self) {
        serve::set_background_budget(self.settings.flow.background.clone());
        let pages = PageReader::new(PageFileReader::new(self.store.file()), self.cache_bytes);
        let counters = self.settings.metrics.transport.clone();
        let version_hold = self.settings.member.version_hold.clone();
        let core = ApiCore::new(
            &ringd_api::ApiRouter,
            self.settings,
            self.store,
            pages,
            self.number,
            self.requests,
            self.readers,
        );
        let connections = ringd_grpc_server::Connections::new(core, self.net);
        let handle = CoreHandle::new(&connections);
        connections.with(|core, _| {
            core.attach(handle.clone());
            core.trace(self.tracer);
            if let Some((measurements, auditor)) = self.observers {
                core.connect_observers(measurements, auditor);
            }
            if let Some(keys) = self.token_keys {
                core.sign_tokens(keys);
            }
        });
        let Ok((accepted, accept_doorbell)) = self.accepted.recv() else {
            return;
        };
        let accepting = connections.clone();
        let waiter = DoorbellWaiter::new(&accept_doorbell);
        serve::spawn(async move { accepting.accept_all(accepted, waiter).await });
        let leader_changed = Rc::new(Notify::new());
        serve::spawn(run_timers(connections.clone()));
        serve::spawn(ringd_api::core::forward_corruption(handle.clone()));
        let waiter = DoorbellWaiter::new(&self.doorbell);
        let peers = self.peers.map(|(local, moved, mailboxes)| {
            let peers =
                RaftTransportBridge::start(local, moved, counters, mailboxes, &self.page_file, self.compression);
            connections.with(|core, _| ringd_api::start_store_tasks(core));
            serve::spawn(ringd_api::peers::versions::monitor(
                handle.clone(),
                leader_changed.clone(),
            ));
            if let Some(hold) = version_hold {
                let marker = self
                    .page_file
                    .with_file_name(ringd_log_core::boot::file_names::IMPORTED_FILE);
                serve::spawn(ringd_api::peers::version_hold::run(handle.clone(), hold, marker));
            }
            serve::spawn(ringd_api::peers::profiles::monitor(handle.clone()));
            start_corruption_checks(
                &connections,
                peers.transport().clone(),
                self.corruption_checks,
                self.initial_check_job,
            );
            peers
        });
        let replies = (self.replies, waiter);
        dispatch_replies(&connections, replies, peers, &leader_changed, &self.stop, &self.serving).await;
        connections.with(|core, _| core.close_audit_log());
    }
}

/// Starts the enabled initial and periodic corruption checks. The transport holds raft requests until the log core
/// runs, which is after the initial check has passed.
fn start_corruption_checks(
    connections: &ringd_grpc_server::Connections<ApiCore>,
    transport: Transport,
    corruption_checks: CorruptionChecks,
    first: Option<(Vec<members::Member>, mpsc::Sender<MainThreadEvent>)>,
) {
    connections.with(|core, _| core.serve_peers(transport));
    let handle = CoreHandle::new(connections);
    if let Some((members, events)) = first {
        let handle = handle.clone();
        serve::spawn(async move {
            let result = initial_check::run(&handle, &members, corruption_checks.may_repair).await;
            let _ = events.send(MainThreadEvent::InitialCheck(result));
        });
    }
    if let Some(interval) = corruption_checks.scrub {
        serve::spawn_background(ringd_api::repair::scrub::run(handle.clone(), interval));
    }
    if let Some(interval) = corruption_checks.periodic {
        serve::spawn(corruption::monitor(handle.clone(), interval));
    }
    let CorruptionChecks {
        compactions,
        raises_alarm,
        ..
    } = corruption_checks;
    serve::spawn(corruption::monitor_compactions(
        handle.clone(),
        compactions,
        raises_alarm,
    ));
}

/// Periodically runs watch timers and times out expired requests.
async fn run_timers(connections: ringd_grpc_server::Connections<ApiCore>) {
    loop {
        let until_tick =
            connections.with(|core, net| core.next_watch_tick().map(|tick| tick.saturating_sub(net.now())));
        let until_tick = until_tick.unwrap_or(Duration::MAX).max(Duration::from_millis(5));
        // The period starts again after an early tick, since a longer gap would look like a stall (`STALE_INPUT_AGE`).
        let mut periodic = serve::Periodic::new(ringd_grpc_server::limits::NET_TICK);
        serve::timeout(until_tick, periodic.tick()).await;
        if connections.with(|core, net| {
            core.watch_tick(net.now());
            core.expire_requests(net);
            core.end_leaderless(net);
            core.count_memory(net);
            core.tick_observers(net.now());
            core.is_stopping()
        }) {
            return;
        }
    }
}

/// Dispatches the log core's replies until this thread is asked to stop, then shuts down its connections.
async fn dispatch_replies(
    connections: &ringd_grpc_server::Connections<ApiCore>,
    (mut replies, mut waiter): (Receiver<Reply, 3>, DoorbellWaiter),
    mut peers: Option<RaftTransportBridge>,
    leader_changed: &Notify,
    stop: &AtomicBool,
    serving: &AtomicUsize,
) {
    let handle = CoreHandle::new(connections);
    let mut stopping = false;
    let mut is_closed = false;
    let mut leader = 0;
    loop {
        connections.with(|core, net| {
            while let Some(reply) = replies.pop() {
                ringd_api::reply(core, net, reply);
            }
            if std::mem::replace(&mut leader, core.leader()) != leader {
                leader_changed.notify();
            }
        });
        if let Some(peers) = &mut peers {
            peers.work(|request, peers| ringd_api::repair::member_hashes::spawn(&handle, request, peers));
        }
        if stop.load(Ordering::Acquire) && !stopping {
            stopping = true;
            let ended = connections.clone();
            serve::spawn(async move { ended.shutdown(SHUTDOWN_CONNECTIONS).await });
        }
        if stopping && !is_closed && connections.with(|_, net| net.statistics().connections == 0) {
            is_closed = true;
            connections.with(|core, _| core.detach());
            serving.fetch_sub(1, Ordering::AcqRel);
        }
        // The other serve cores' last writes need the transport too.
        if is_closed && (peers.is_none() || serving.load(Ordering::Acquire) == 0) {
            peers.iter().for_each(RaftTransportBridge::stop);
            return;
        }
        if stopping && replies.is_closed() {
            connections.with(|core, net| core.log_core_ended(net));
        }
        let rung = waiter.wait_unless(|| {
            let has_commands = peers.as_mut().is_some_and(RaftTransportBridge::has_commands);
            has_commands || !replies.is_empty() || !stopping && stop.load(Ordering::Acquire)
        });
        match stopping {
            // A closing connection does not wake this task.
            true => drop(serve::timeout(SHUTDOWN_TRANSFER_POLL_INTERVAL, rung).await),
            false => rung.await,
        }
    }
}

fn settings(server: &Server<'_>, member: &LogCoreHandles, local: LocalMemberIdentity) -> ApiSettings {
    let config = server.config;
    let budget = server.memory.current();
    let request_timeout = Duration::from_secs(5) + 2 * config.raft.election_timeout;
    ApiSettings {
        member: member_settings(server, member),
        requests: RequestSettings {
            first_id: rand::random(),
            max_txn_operations: config.api.max_txn_operations,
            max_bytes: config.api.max_request_bytes,
            timeout: request_timeout,
        },
        flow: FlowSettings {
            write_limits: WriteLimits {
                count: WRITES_IN_FLIGHT_MAX,
                bytes: budget.log_core.pending_max / 2,
                timeout: request_timeout,
            },
            member_backlog: Arc::default(),
            policy: Arc::new(FlowPolicy::new(config.flow.clone())),
            background: member.background.clone(),
        },
        memory: MemorySettings {
            budget: server.memory.clone(),
            reads: ReadMemoryBudget::new(
                server.memory.pool().clone(),
                config.api.max_request_bytes + ringd_log_core::limits::GRPC_OVERHEAD_BYTES,
            ),
        },
        watch: WatchSettings {
            progress_interval: config.api.progress_interval,
            eager_progress: config.api.watch_eager_progress,
        },
        http: http_settings(config),
        peers: PeerSettings {
            local,
            assembly: server.assembly.as_ref().map(|assembly| assembly.status.clone()),
        },
        metrics: metrics_sources(server),
        diagnostics: DiagnosticsSettings {
            slow_request_threshold: config.api.expected_duration,
            slow_unary_threshold: config.diagnostics.slow_unary_threshold,
            redacted_flags: config.redacted_flags.as_slice().into(),
            files: Arc::new(MemberFiles::new(config)),
            measurements: Arc::new([]),
        },
        auth: config.auth.clone(),
    }
}

fn member_settings(server: &Server<'_>, member: &LogCoreHandles) -> MemberSettings {
    let config = server.config;
    let identity = member.identity;
    MemberSettings {
        identity: ringd_api::Identity {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
        },
        version: ETCD_VERSION,
        version_hold: server.version_hold.clone(),
        quota_reported: config.storage.quota_reported,
        gates: config.gates.clone(),
        raft_status: member.raft_status.clone(),
        log_core_epoch: member.began,
        election_timeout: config.raft.election_timeout,
    }
}

fn http_settings(config: &Config) -> HttpSettings {
    HttpSettings {
        has_gateway: config.api.has_gateway,
        listener_roles: listener_kinds(&config.listeners)
            .into_iter()
            .map(|kind| kind.offer)
            .collect(),
        listener_tls: listener_kinds(&config.listeners)
            .into_iter()
            .map(|kind| kind.uses_tls)
            .collect(),
        access: config.api.http_access.clone(),
    }
}

fn metrics_sources(server: &Server<'_>) -> MetricsSources {
    let config = server.config;
    let cores = server.roles.serve.len();
    let prefixes = &config.diagnostics.metrics_prefixes;
    MetricsSources {
        registry: Arc::new(ringd_api::registry(cores, config.api.extensive_metrics)),
        prefixes: (!prefixes.is_empty()).then(|| Arc::new(KeyPrefixMetrics::new(prefixes.clone(), cores))),
        scrub: Arc::default(),
        audit: None,
        activities: Arc::default(),
        transport: Arc::default(),
        client_tls: server.security.clients.clone(),
        peer_tls: server.security.peers.clone(),
    }
}

fn net_options(
    config: &Config,
    security: &TlsContexts,
    pool: &Pool,
    serve_cores: usize,
) -> ringd_grpc_server::ConnectionOptions {
    let keepalive = http::Keepalive {
        minimum_time: config.connections.keepalive_min_time,
        ..http::Keepalive::pinging(
            config.connections.keepalive_interval,
            config.connections.keepalive_timeout,
        )
    };
    let http = http::Config {
        max_concurrent_streams: config.connections.max_concurrent_streams,
        keepalive,
        ..Default::default()
    };
    // As in etcd, a gRPC message may exceed the request size limit by 512 KiB.
    let max_message = config.api.max_request_bytes + ringd_log_core::limits::GRPC_OVERHEAD_BYTES;
    let grpc = grpc::Config {
        max_message,
        plain_http: false,
    };
    // In JSON, base64 adds a third, and there may be whitespace.
    let max_body = 2 * max_message;
    ringd_grpc_server::ConnectionOptions {
        http: Arc::new(http),
        grpc: Arc::new(grpc),
        max_body: max_body as u64,
        connections: CONNECTIONS_PER_CORE,
        pool: pool.clone(),
        serve_cores,
        listeners: security.listeners(&config.tls, &config.listeners),
    }
}
