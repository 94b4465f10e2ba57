//! What a serve core's event loop does with its [`ApiCore`]: construction, startup, timers and shutdown.

use super::access::admission::CallAdmission;
use super::access::authn::Authenticator;
use super::access::delayed::DelayedRequests;
use super::call::table::Calls;
use super::log::client::LogClient;
use super::observers::CallObservers;
use super::observers::audit::Auditor;
use super::observers::load::LoadMeasurementRequest;
use super::observers::slow_log::SlowLog;
use super::observers::spans::Tracer;
use super::reads::pins::ReadPins;
use super::reads::store::MvccStoreHandle;
use super::{ApiCore, ApiSettings, CoreEnv, CoreHandle, LocalMetrics, PeerLink, ReadPath, RequestHandlers, Watches};
use crate::auth::jwt::KeyFiles;
use crate::core::leases::Leases;
use crate::counters::PerCoreKeyPrefixMetrics;
use crate::error;
use crate::read::records::PageReader;
use ringd_config::auth::{JwtConfig, TokenKind};
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::messages::Request;
use ringd_peers::transport::Transport;
use ringd_reactor::mailbox::Sender;
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

impl ApiCore {
    /// The API state of serve core `number`, which reads `store` through `pages` and reaches the log core through
    /// `requests`.
    pub fn new(
        services: &'static dyn RequestHandlers,
        settings: ApiSettings,
        store: Arc<MvccStoreHandle>,
        pages: PageReader,
        number: usize,
        requests: Sender<Request, 1>,
        readers: ActiveReadRevisions,
    ) -> ApiCore {
        let metrics = LocalMetrics::new(settings.metrics.registry.clone(), number);
        let revision = store.index().pin().view().revision;
        let pins = ReadPins::new(readers, number, metrics.clone());
        let diagnostics = &settings.diagnostics;
        let slow_log = SlowLog::new(diagnostics.slow_request_threshold, diagnostics.slow_unary_threshold);
        ApiCore {
            services,
            admission: CallAdmission::new(
                settings.member.raft_status.clone(),
                settings.member.election_timeout,
                settings.requests.max_txn_operations,
            ),
            delayed: DelayedRequests::default(),
            calls: Calls::new(slow_log, metrics.clone()),
            authenticator: Authenticator::new(&settings.auth, settings.member.log_core_epoch),
            observers: CallObservers::new(settings.requests.max_txn_operations),
            reads: ReadPath::new(store, pages, pins, &settings.memory.reads),
            log: LogClient::new(requests, &settings, number),
            watches: Watches::new(&settings, number, revision),
            leases: Leases::new(settings.memory.budget.pool()),
            peers: PeerLink::new(settings.peers.local.clone()),
            compaction_hasher: None,
            env: CoreEnv::new(settings, number, metrics),
        }
    }

    /// Stores the handle through which async tasks reach this `ApiCore` and its connections.
    pub fn attach(&mut self, handle: CoreHandle) {
        self.env.handle = Some(handle);
    }

    /// Enables or disables distributed tracing.
    pub fn trace(&mut self, tracer: Option<Tracer>) {
        self.calls.tracer = tracer;
    }

    /// Issues and verifies JWTs with the keys in `files`, if `--auth-token` selects them.
    pub fn sign_tokens(&mut self, files: KeyFiles) {
        if let TokenKind::Jwt(JwtConfig { ttl, .. }) = self.env.settings.auth.tokens {
            self.authenticator.enable_jwt(files, ttl);
        }
    }

    /// Makes this thread pass the raft connections of peers to `transport`.
    pub fn serve_peers(&mut self, transport: Transport) {
        self.peers.set_transport(transport);
    }

    /// When the next timer of the watches is due.
    pub fn next_watch_tick(&self) -> Option<Duration> {
        self.watches.next_tick()
    }

    /// The leader's ID; 0 if unknown.
    pub fn leader(&self) -> u64 {
        self.env.leader()
    }

    /// Runs the timer of the watches if it is due.
    pub fn watch_tick(&mut self, now: Duration) {
        let pinned = self.reads.index.pin();
        let view = pinned.view();
        let is_stale = self.authenticator.is_stale(view);
        (self.watches).time_staleness(is_stale, view.freshness.fenced_prefix_count(), now);
        self.watches.tick(now);
    }

    /// Applies the current memory budget, evicts idle pages from the page cache, and updates the memory gauges. Called
    /// periodically.
    pub fn count_memory(&mut self, net: &Net) {
        let budget = self.env.settings.memory.budget.current();
        self.log.writes.set_bytes_limit(budget.log_core.pending_max / 2);
        self.reads
            .pages
            .resize(budget.page_cache(self.env.settings.metrics.registry.cores().count()));
        self.reads.pages.cache().shed(net.now());
        let metrics = &*self.env.metrics;
        let pages = self.reads.pages.cache().usage();
        let (used, limits) = net.memory();
        metrics.answers.set(used.responses, limits.responses);
        metrics.requests.set(used.requests, limits.requests);
        metrics.page_cache.set(pages.bytes, pages.capacity);
        self.reads.count_shared_pages();
        metrics.connection_bytes.set(net.connection_bytes() as u64);
        metrics.page_hits.set(pages.hits);
        metrics.page_misses.set(pages.misses);
    }

    /// Whether this serve core is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.env.is_stopping()
    }

    /// Ends a shutdown once the last connection has closed.
    pub fn detach(&mut self) {
        self.peers.client.stop();
        self.env.handle = None;
    }

    /// Connects this thread to its queue of load measurement requests, and to the audit log if there is one.
    pub fn connect_observers(&mut self, measurements: Receiver<LoadMeasurementRequest>, auditor: Option<Auditor>) {
        let metrics = self.env.settings.metrics.prefixes.clone();
        let metrics = metrics.map(|metrics| PerCoreKeyPrefixMetrics::new(metrics, self.env.number));
        self.observers.load.connect(measurements, metrics);
        self.observers.auditor = auditor;
    }

    /// Logs the audited calls that are still pending, and lets the audit log's writer thread exit.
    pub fn close_audit_log(&mut self) {
        self.observers.auditor.take().into_iter().for_each(Auditor::close);
    }

    /// Fails all requests in flight after the log core has exited, so that their connections can close. Requests that
    /// are sent as a consequence fail the next time this function is called.
    pub fn log_core_ended(&mut self, net: &mut Net) {
        for key in self.log.keys() {
            let waiter = self.log.remove(key, net.now());
            self.call_parts().fail_waiter(net, waiter, &error::stopped());
        }
    }

    /// Fails the requests that have exceeded the request timeout. Called periodically.
    pub fn expire_requests(&mut self, net: &mut Net) {
        let now = net.now();
        self.resume_delayed(net);
        self.peers.client.close_idle();
        for key in self.log.expired_keys(now, self.reads.compact_revision()) {
            let waiter = self.log.remove(key, now);
            self.env.metrics.proposals_failed.add(u64::from(waiter.is_write()));
            self.call_parts().fail_waiter(net, waiter, &error::timed_out());
        }
    }

    /// Starts the load measurements that were requested, and expires audit records. Called periodically.
    pub fn tick_observers(&mut self, now: Duration) {
        let (mut parts, watches) = self.watch_parts();
        parts.tick_observers(watches, now);
    }
}
