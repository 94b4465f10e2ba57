//! The settings of the API, in a section for each consumer. They are the same for every serve core.

use super::observers::audit::AuditCounters;
use super::observers::load::LoadMeasurementRequest;
use crate::assembly::AssemblyStatus;
use crate::counters::{KeyPrefixMetrics, Registry, ScrubMetrics};
use crate::encode::Identity;
use crate::http::response::ListenerRole;
use crate::member_files::MemberFiles;
use crate::read::memory::ReadMemoryBudget;
use ringd_config::auth::AuthConfig;
use ringd_config::feature_gates::FeatureGates;
use ringd_config::http_access::BrowserAccessPolicy;
use ringd_flow::{BackgroundBudget, FlowPolicy, MemberBacklog, WriteLimits};
use ringd_log_core::budget::LiveBudget;
use ringd_log_core::mailbox::messages::Status as MemberStatus;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_peers::transport::counters::TransportMetrics;
use ringd_peers::transport::identity::LocalMemberIdentity;
use ringd_reactor::activity::ThreadStats;
use ringd_state_machine::state::version::{ClusterVersionCap, MinorVersion};
use ringd_tls::TlsContext;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The API's configuration and shared handles.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    pub member: MemberSettings,
    pub requests: RequestSettings,
    pub flow: FlowSettings,
    pub memory: MemorySettings,
    pub watch: WatchSettings,
    pub http: HttpSettings,
    pub peers: PeerSettings,
    pub metrics: MetricsSources,
    pub diagnostics: DiagnosticsSettings,
    /// `--auth-token` and related flags.
    pub auth: AuthConfig,
}

/// What responses report about this member, and what the log core publishes to all serve cores.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    /// The cluster and member ids for response headers.
    pub identity: Identity,
    /// The etcd version that this member reports.
    pub version: &'static str,
    /// Keeps the cluster version from rising; set if the member's data was imported from an older etcd.
    pub version_hold: Option<Arc<ClusterVersionCap>>,
    /// `--quota-backend-bytes` as `Status` reports it.
    pub quota_reported: i64,
    /// `--feature-gates`.
    pub gates: FeatureGates,
    /// The current leader and this member's role, as published by the log core.
    pub raft_status: Arc<SharedRaftStatus>,
    /// The zero point of the log core's clock.
    pub log_core_epoch: Instant,
    /// `--election-timeout`.
    pub election_timeout: Duration,
}

impl MemberSettings {
    /// The old etcd version at which this imported member holds the cluster version; `None` if there is no hold.
    pub(crate) fn held_version(&self, status: &MemberStatus) -> Option<MinorVersion> {
        self.version_hold
            .as_ref()?
            .version_at(status.cluster_version.as_deref())
    }
}

/// The limits of a request, for its validation and its way to the log core.
#[derive(Clone, Debug)]
pub struct RequestSettings {
    /// The base of request ids. Differs between restarts, so that ids are not reused.
    pub first_id: u64,
    /// `--max-txn-ops`.
    pub max_txn_operations: usize,
    /// `--max-request-bytes`.
    pub max_bytes: usize,
    /// Time after which a pending request fails.
    pub timeout: Duration,
}

/// The inputs of flow control.
#[derive(Clone, Debug)]
pub struct FlowSettings {
    /// Limits on the writes that all serve cores have in flight.
    pub write_limits: WriteLimits,
    /// The writes that all serve cores have in flight.
    pub member_backlog: Arc<MemberBacklog>,
    /// `--flow-weights` and `--flow-rate-limits`.
    pub policy: Arc<FlowPolicy>,
    /// The budget for background work.
    pub background: BackgroundBudget,
}

/// The budgets from which calls reserve memory.
#[derive(Clone, Debug)]
pub struct MemorySettings {
    /// The member's memory budget.
    pub budget: LiveBudget,
    /// The memory budget of long reads, shared by all serve cores.
    pub reads: ReadMemoryBudget,
}

/// The settings of the watch hub.
#[derive(Clone, Debug)]
pub struct WatchSettings {
    /// Time between progress notifications of a watch.
    pub progress_interval: Duration,
    /// `--watch-eager-progress`.
    pub eager_progress: bool,
}

/// What each listener serves over plain HTTP, and to whom.
#[derive(Clone, Debug)]
pub struct HttpSettings {
    /// `--enable-grpc-gateway`.
    pub has_gateway: bool,
    /// The role of each listener, by listener index.
    pub listener_roles: Arc<[ListenerRole]>,
    /// Whether each listener's URL requires TLS, by listener index.
    pub listener_tls: Arc<[bool]>,
    /// `--cors` and `--host-whitelist`.
    pub access: BrowserAccessPolicy,
}

/// The settings of HTTP requests to and from other members.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// The identity that this member presents to its peers.
    pub local: LocalMemberIdentity,
    /// The state of the cluster's assembly; set only with `--initial-cluster-state=auto`.
    pub assembly: Option<Arc<AssemblyStatus>>,
}

/// The counters that `/metrics` reports.
#[derive(Clone, Debug)]
pub struct MetricsSources {
    /// The metrics of all serve cores.
    pub registry: Arc<Registry>,
    /// The counters of `--metrics-prefixes`.
    pub prefixes: Option<Arc<KeyPrefixMetrics>>,
    /// The scrubber's metrics.
    pub scrub: Arc<ScrubMetrics>,
    /// The counters of `--audit-log`.
    pub audit: Option<Arc<AuditCounters>>,
    /// Thread and mailbox statistics. Set once all threads have started.
    pub activities: Arc<OnceLock<ThreadStats>>,
    /// Per-peer transport counters.
    pub transport: Arc<TransportMetrics>,
    /// These count the refused handshakes.
    pub client_tls: Arc<TlsContext>,
    pub peer_tls: Arc<TlsContext>,
}

/// The inputs of the slow request log, the Diagnostics service and `/debug/restart`.
#[derive(Clone, Debug)]
pub struct DiagnosticsSettings {
    /// `--warning-apply-duration`: a request that takes longer is logged.
    pub slow_request_threshold: Duration,
    /// `--warning-unary-request-duration`.
    pub slow_unary_threshold: Duration,
    /// The flags that are set, without secrets.
    pub redacted_flags: Arc<[(&'static str, String)]>,
    /// The member's directories and TLS files.
    pub files: Arc<MemberFiles>,
    /// Each serve core's queue of requests to measure its load.
    pub measurements: Arc<[SyncSender<LoadMeasurementRequest>]>,
}
