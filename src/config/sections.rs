//! The sections of [`Config`](crate::Config) that only gather flags. Each serves one part of the server, which takes
//! that section instead of the whole configuration. A section with rules of its own has its own file, such as `auth`.

use super::assembly::InitialContents;
use super::cluster::{Discovery, InitialCluster};
use super::http_access::BrowserAccessPolicy;
use super::io_driver::IoDriver;
use super::raw::RawConfig;
use super::security::{TlsConnectionKind, TlsSettings};
use super::value_deltas::ValueDeltas;
use super::values::{AutoCompaction, CompactionPace, Url};
use super::{
    ConfigError, advertised, auto_compaction, boolean, compaction_pace, cpu_list, duration, extensive_metrics,
    listen_urls, memory_budget, progress_interval, quota, streams, unsigned,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The name and the URLs by which clients and peers know this member.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    /// `--name`.
    pub name: String,
    /// `--initial-advertise-peer-urls`.
    pub advertise_peer_urls: Vec<String>,
    /// `--advertise-client-urls`.
    pub advertise_client_urls: Vec<String>,
}

impl MemberConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<MemberConfig, ConfigError> {
        Ok(MemberConfig {
            name: raw.get("name").to_string(),
            advertise_peer_urls: advertised(raw, "initial-advertise-peer-urls")?,
            advertise_client_urls: advertised(raw, "advertise-client-urls")?,
        })
    }
}

/// How startup creates, joins or imports a cluster.
#[derive(Debug, Clone)]
pub struct BootstrapConfig {
    /// `--initial-cluster` and `--initial-cluster-state`.
    pub initial_cluster: InitialCluster,
    /// The peer URLs of `--initial-cluster` by name, even if the member has a WAL. Empty if the flag is invalid.
    pub listed_peer_urls: BTreeMap<String, Vec<String>>,
    /// The root password and the backup that a new cluster starts with.
    pub initial_contents: InitialContents,
    /// `--discovery-srv`, or `--discovery-endpoints` and `--discovery-token`.
    pub discovery: Option<Discovery>,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// `--import-etcd-data`.
    pub import_etcd_data: bool,
    /// A flag that selects a new cluster's data or members, and is empty on the command line.
    empty_flag: Option<&'static str>,
}

impl BootstrapConfig {
    pub(super) fn from_raw(
        raw: &RawConfig,
        initial_cluster: InitialCluster,
        discovery: Option<Discovery>,
    ) -> Result<BootstrapConfig, ConfigError> {
        let listed = InitialCluster::parse(raw.get("initial-cluster"), false);
        Ok(BootstrapConfig {
            empty_flag: empty_flag(raw, discovery.is_some()),
            initial_cluster,
            listed_peer_urls: listed.unwrap_or_default().members,
            initial_contents: InitialContents::from_raw(raw)?,
            discovery,
            cluster_token: raw.get("initial-cluster-token").to_string(),
            force_new_cluster: boolean(raw, "force-new-cluster")?,
            import_etcd_data: boolean(raw, "import-etcd-data")?,
        })
    }

    /// Fails if a new cluster would begin with other data or members than a script meant, because a variable was unset.
    /// A member that restarts or joins gets both from elsewhere, and need not call this.
    pub fn refuse_empty_flag(&self) -> Result<(), ConfigError> {
        self.empty_flag.map_or(Ok(()), |flag| {
            Err(ConfigError::new(format!(
                "--{flag} is empty, so no cluster is bootstrapped; give it a value, or leave the flag out"
            )))
        })
    }
}

/// etcd's sample config file has keys without values, so only the command line counts.
fn empty_flag(raw: &RawConfig, has_discovery: bool) -> Option<&'static str> {
    let flags = [
        ("data-dir", true),
        ("config-file", !raw.is_set("data-dir")),
        ("initial-cluster", !has_discovery),
        ("initial-snapshot", true),
        ("initial-root-password-file", true),
    ];
    let is_empty = |flag| !raw.is_from_file && raw.is_set(flag) && raw.os_str(flag).is_empty();
    let (flag, _) = flags.into_iter().find(|(flag, selects)| *selects && is_empty(*flag))?;
    Some(flag)
}

/// Elections, and the checks of membership changes.
#[derive(Debug, Clone)]
pub struct RaftConfig {
    /// `--heartbeat-interval`.
    pub heartbeat_interval: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--initial-election-tick-advance`.
    pub advance_election: bool,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// `--strict-reconfig-check`.
    pub strict_reconfiguration: bool,
    /// `--max-learners`.
    pub learners_max: usize,
}

impl RaftConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<RaftConfig, ConfigError> {
        Ok(RaftConfig {
            heartbeat_interval: Duration::from_millis(unsigned(raw, "heartbeat-interval")?),
            election_timeout: Duration::from_millis(unsigned(raw, "election-timeout")?),
            advance_election: boolean(raw, "initial-election-tick-advance")?,
            pre_vote: boolean(raw, "pre-vote")?,
            strict_reconfiguration: boolean(raw, "strict-reconfig-check")?,
            learners_max: unsigned(raw, "max-learners")? as usize,
        })
    }
}

/// The WAL, the quota and compactions.
#[derive(Debug, Clone)]
pub struct StorageConfig {
    /// `--snapshot-catchup-entries`.
    pub catchup_entries: u64,
    /// Whether `--snapshot-catchup-entries` was given. Its default is only an upper bound.
    pub is_catchup_entries_set: bool,
    /// `--max-wals`; 0 keeps all.
    pub max_wals: usize,
    /// Whether `--max-wals` was given. Otherwise the WAL keeps only the segments that it needs.
    pub is_max_wals_set: bool,
    /// `--quota-backend-bytes`; `None` when there is no quota.
    pub quota_bytes: Option<u64>,
    /// The backend quota as the `Status` RPC reports it.
    pub quota_reported: i64,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// `--wal-pad-batches`.
    pub wal_pad_batches: bool,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// `--space-protection`.
    pub protects_space: bool,
    /// `--compaction-batch-limit` and `--compaction-sleep-interval`.
    pub compaction_pace: CompactionPace,
}

impl StorageConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<StorageConfig, ConfigError> {
        Ok(StorageConfig {
            catchup_entries: unsigned(raw, "snapshot-catchup-entries")?,
            is_catchup_entries_set: raw.is_set("snapshot-catchup-entries"),
            max_wals: unsigned(raw, "max-wals")? as usize,
            is_max_wals_set: raw.is_set("max-wals"),
            quota_bytes: u64::try_from(quota(raw)?).ok(),
            quota_reported: quota(raw)?,
            unsafe_no_fsync: boolean(raw, "unsafe-no-fsync")?,
            wal_pad_batches: boolean(raw, "wal-pad-batches")?,
            auto_compaction: auto_compaction(raw)?,
            protects_space: boolean(raw, "space-protection")?,
            compaction_pace: compaction_pace(raw)?,
        })
    }
}

/// The sockets that the member listens on.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// `--listen-client-urls`.
    pub client_urls: Vec<Url>,
    /// `--listen-client-http-urls`.
    pub client_http_urls: Vec<Url>,
    /// `--listen-metrics-urls`.
    pub metrics_urls: Vec<Url>,
    /// `--listen-peer-urls`.
    pub peer_urls: Vec<Url>,
    /// `--socket-reuse-port`.
    pub reuse_port: bool,
    /// `--socket-reuse-address`.
    pub reuse_address: bool,
}

impl ListenerConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<ListenerConfig, ConfigError> {
        Ok(ListenerConfig {
            client_urls: listen_urls(raw, "listen-client-urls")?,
            client_http_urls: listen_urls(raw, "listen-client-http-urls")?,
            metrics_urls: listen_urls(raw, "listen-metrics-urls")?,
            peer_urls: listen_urls(raw, "listen-peer-urls")?,
            reuse_port: boolean(raw, "socket-reuse-port")?,
            reuse_address: boolean(raw, "socket-reuse-address")?,
        })
    }
}

/// The limits and options of the services that clients call.
#[derive(Debug, Clone)]
pub struct ApiConfig {
    /// `--max-txn-ops`.
    pub max_txn_operations: usize,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--enable-grpc-gateway`.
    pub has_gateway: bool,
    /// `--cors` and `--host-whitelist`.
    pub http_access: BrowserAccessPolicy,
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
    /// `--watch-eager-progress`.
    pub watch_eager_progress: bool,
    /// Whether `--metrics` is `extensive`.
    pub extensive_metrics: bool,
    /// `--warning-apply-duration`.
    pub expected_duration: Duration,
}

impl ApiConfig {
    pub(super) fn from_raw(raw: &mut RawConfig) -> Result<ApiConfig, ConfigError> {
        Ok(ApiConfig {
            max_txn_operations: unsigned(raw, "max-txn-ops")? as usize,
            max_request_bytes: unsigned(raw, "max-request-bytes")? as usize,
            has_gateway: boolean(raw, "enable-grpc-gateway")?,
            http_access: BrowserAccessPolicy::from_raw(raw)?,
            progress_interval: progress_interval(raw)?,
            watch_eager_progress: boolean(raw, "watch-eager-progress")?,
            extensive_metrics: extensive_metrics(raw),
            expected_duration: duration(raw, "warning-apply-duration")?,
        })
    }
}

/// HTTP/2 on client connections, and their placement on serve cores.
#[derive(Debug, Clone)]
pub struct ConnectionConfig {
    /// `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`.
    pub keepalive_timeout: Duration,
}

impl ConnectionConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<ConnectionConfig, ConfigError> {
        Ok(ConnectionConfig {
            max_concurrent_streams: streams(raw)?,
            keepalive_min_time: duration(raw, "grpc-keepalive-min-time")?,
            keepalive_interval: duration(raw, "grpc-keepalive-interval")?,
            keepalive_timeout: duration(raw, "grpc-keepalive-timeout")?,
        })
    }
}

/// The CPUs, the memory and the I/O driver of the process.
#[derive(Debug, Clone)]
pub struct ResourceConfig {
    /// `--cores`; 0 for the default.
    pub cores: usize,
    /// `--cpus`, in the order given; empty if the flag is not set.
    pub cpus: Vec<usize>,
    /// `--memory-budget` in bytes; 0 for the default, half of the available memory.
    pub memory_budget: u64,
    /// `--io-driver`.
    pub io_driver: IoDriver,
}

impl ResourceConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<ResourceConfig, ConfigError> {
        Ok(ResourceConfig {
            cores: unsigned(raw, "cores")? as usize,
            cpus: cpu_list::parse(raw.get("cpus"))?,
            memory_budget: memory_budget(raw.get("memory-budget"))?,
            io_driver: IoDriver::from_text(raw.get("io-driver"))?,
        })
    }
}

/// How values are compressed in the page file and in the log.
#[derive(Debug, Clone)]
pub struct CompressionConfig {
    /// `--value-compression`.
    pub value_compression: bool,
    /// `--value-deltas`.
    pub value_deltas: ValueDeltas,
}

impl CompressionConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<CompressionConfig, ConfigError> {
        Ok(CompressionConfig {
            value_compression: boolean(raw, "value-compression")?,
            value_deltas: ValueDeltas::from_text(raw.get("value-deltas"))?,
        })
    }
}

/// The checks for corruption, and the repairs that may follow them.
#[derive(Debug, Clone)]
pub struct IntegrityConfig {
    /// `--corrupt-check-time`; zero disables the check.
    pub corrupt_check_time: Duration,
    /// `--compact-hash-check-time`.
    pub compact_hash_check_time: Duration,
    /// `--scrub-interval`; zero disables the scrubber.
    pub scrub_interval: Duration,
    /// `--self-repair-limit`.
    pub self_repair_limit: usize,
}

impl IntegrityConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<IntegrityConfig, ConfigError> {
        Ok(IntegrityConfig {
            corrupt_check_time: duration(raw, "corrupt-check-time")?,
            compact_hash_check_time: duration(raw, "compact-hash-check-time")?,
            scrub_interval: duration(raw, "scrub-interval")?,
            self_repair_limit: unsigned(raw, "self-repair-limit")? as usize,
        })
    }
}

/// TLS for clients and for peers.
#[derive(Debug, Clone)]
pub struct TlsConfig {
    /// TLS settings for client listeners.
    pub clients: TlsSettings,
    /// TLS settings for peer connections.
    pub peers: TlsSettings,
}

impl TlsConfig {
    pub(super) fn from_raw(raw: &RawConfig) -> Result<TlsConfig, ConfigError> {
        Ok(TlsConfig {
            clients: TlsSettings::from_raw(raw, TlsConnectionKind::Clients)?,
            peers: TlsSettings::from_raw(raw, TlsConnectionKind::Peers)?,
        })
    }
}
