//! Flags, `ETCD_*` environment, YAML file and feature gates as one struct with etcd's names and defaults.
//!
//! Every flag of etcd 3.7 is recognized. A flag is never silently ignored if that would weaken security or change
//! membership. Every error names the flag. This module does not depend on the rest of the server.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod assembly;
pub mod auth;
mod checks;
pub mod cluster;
pub mod cpu_list;
mod data_directory;
pub mod diagnostics;
mod directories;
pub mod distributed_tracing;
pub mod feature_gates;
mod file;
mod flag;
pub mod flags;
pub mod flow;
mod help;
pub mod http_access;
pub mod input;
mod io_driver;
pub mod limits;
pub mod log;
pub mod membership;
mod misspellings;
mod names;
pub mod parse;
mod pitfalls;
mod raw;
pub mod redaction;
mod sections;
pub mod security;
pub mod urls;
pub mod value_deltas;
pub mod values;
mod yaml;

pub use directories::DirectoryConfig;
pub use help::help;
pub use io_driver::IoDriver;
pub use sections::{
    ApiConfig, BootstrapConfig, CompressionConfig, ConnectionConfig, IntegrityConfig, ListenerConfig, MemberConfig,
    RaftConfig, ResourceConfig, StorageConfig, TlsConfig,
};

use crate::limits::MEMORY_BUDGET_MIN;
use auth::AuthConfig;
use cluster::{Discovery, InitialCluster, LocalMember};
use diagnostics::DiagnosticsConfig;
use distributed_tracing::DistributedTracing;
use feature_gates::FeatureGates;
use log::LogConfig;
use membership::MembershipConfig;
use raw::RawConfig;
use std::collections::HashSet;
use std::time::Duration;
use values::{AutoCompaction, Url};

/// The etcd version whose behavior and file formats ringd implements.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster and storage version that corresponds to `ETCD_VERSION`.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// An invalid configuration, with a message for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
}

impl ConfigError {
    /// An error with this message.
    pub fn new(message: String) -> ConfigError {
        ConfigError { message }
    }

    /// Combines all configuration problems into one error, if there are any.
    pub(crate) fn check_all(problems: &[String]) -> Result<(), ConfigError> {
        let mut problems: Vec<&str> = problems.iter().map(String::as_str).collect();
        // A flag that is checked for both clients and peers is reported once.
        let mut seen = HashSet::new();
        problems.retain(|problem| seen.insert(*problem));
        match problems[..] {
            [] => Ok(()),
            [problem] => Err(ConfigError::new(problem.to_string())),
            _ => Err(ConfigError::new(format!(
                "{} invalid settings:\n  {}",
                problems.len(),
                problems.join("\n  ")
            ))),
        }
    }
}

/// The default quota, for `--quota-backend-bytes=0`.
const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;

/// The validated server configuration, with a section for each part of the server that reads it.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name and the URLs by which clients and peers know this member.
    pub member: MemberConfig,
    /// Where the member's files lie.
    pub directories: DirectoryConfig,
    /// How startup creates, joins or imports a cluster.
    pub bootstrap: BootstrapConfig,
    /// Elections, and the checks of membership changes.
    pub raft: RaftConfig,
    /// The WAL, the quota and compactions.
    pub storage: StorageConfig,
    /// The sockets that the member listens on.
    pub listeners: ListenerConfig,
    /// The limits and options of the services that clients call.
    pub api: ApiConfig,
    /// HTTP/2 on client connections.
    pub connections: ConnectionConfig,
    /// The CPUs, the memory and the I/O driver of the process.
    pub resources: ResourceConfig,
    /// How values are compressed in the page file and in the log.
    pub compression: CompressionConfig,
    /// The checks for corruption, and the repairs that may follow them.
    pub integrity: IntegrityConfig,
    /// TLS for clients and for peers.
    pub tls: TlsConfig,
    /// `--learner-role` and the other flags for automatic membership changes.
    pub membership: MembershipConfig,
    /// `--auth-token` and the other authentication flags.
    pub auth: AuthConfig,
    /// `--flow-weights` and `--flow-rate-limits`.
    pub flow: flow::FlowConfig,
    /// `--log-level` and the other logging flags.
    pub log: LogConfig,
    /// `--audit-log` and `--metrics-prefixes`.
    pub diagnostics: DiagnosticsConfig,
    /// The tracing settings, if `--enable-distributed-tracing` is set.
    pub distributed_tracing: Option<DistributedTracing>,
    /// `--feature-gates`.
    pub gates: FeatureGates,
    /// The flags that are set, with their values unless those could be secrets.
    pub redacted_flags: Vec<(&'static str, String)>,
    /// Warnings to log once the logger is installed.
    pub warnings: Vec<String>,
}

impl Config {
    /// Validates and converts the raw flag values. An error also includes any warnings about the config file.
    pub fn from_raw(mut raw: RawConfig) -> Result<Config, ConfigError> {
        let warning = data_directory::check(&raw)?;
        raw.warnings.extend(warning);
        let file_warnings = raw.file_warnings.iter();
        let file_warnings: String = file_warnings.map(|warning| format!("\n  {warning}")).collect();
        let checked = ConfigError::check_all(&checks::problems(&raw)).and_then(|()| Config::from_all(raw));
        checked.map_err(|error| ConfigError::new(format!("{error}{file_warnings}")))
    }

    /// Builds the sections. Only the first error is reported, so their order decides which one an operator sees.
    fn from_all(mut raw: RawConfig) -> Result<Config, ConfigError> {
        let directories = DirectoryConfig::from_raw(&raw);
        let has_log = cluster::has_run(&directories.data, &directories.wal);
        let (initial_cluster, discovery) = initial_cluster(&mut raw, has_log)?;
        Ok(Config {
            directories,
            bootstrap: BootstrapConfig::from_raw(&raw, initial_cluster, discovery)?,
            member: MemberConfig::from_raw(&raw)?,
            raft: RaftConfig::from_raw(&raw)?,
            membership: MembershipConfig::from_raw(&raw)?,
            storage: StorageConfig::from_raw(&raw)?,
            listeners: ListenerConfig::from_raw(&raw)?,
            api: ApiConfig::from_raw(&mut raw)?,
            connections: ConnectionConfig::from_raw(&raw)?,
            log: LogConfig::from_raw(&raw)?,
            diagnostics: DiagnosticsConfig::from_raw(&raw)?,
            auth: AuthConfig::from_raw(&mut raw)?,
            distributed_tracing: DistributedTracing::from_raw(&raw)?,
            resources: ResourceConfig::from_raw(&raw)?,
            flow: flow::FlowConfig::from_raw(&raw)?,
            compression: CompressionConfig::from_raw(&raw)?,
            integrity: IntegrityConfig::from_raw(&raw)?,
            tls: TlsConfig::from_raw(&raw)?,
            redacted_flags: raw.redacted(),
            gates: raw.gates,
            warnings: raw.warnings,
        })
    }
}

/// The initial members, or the way to discover them. Adds the warnings about them and about security to `raw`.
fn initial_cluster(raw: &mut RawConfig, has_log: bool) -> Result<(InitialCluster, Option<Discovery>), ConfigError> {
    let peer_urls = &advertised(raw, "initial-advertise-peer-urls")?;
    let discovery = Discovery::from_raw(raw, has_log)?;
    let local = LocalMember {
        name: raw.get("name"),
        peer_urls,
        has_log,
    };
    let cluster = InitialCluster::from_raw(raw, &local, discovery.as_ref())?;
    let warnings = [cluster.warnings(), security::warnings(raw)].concat();
    raw.warnings.extend(warnings);
    Ok((cluster, discovery))
}

/// Whether `--metrics` is `extensive`. As in etcd, an unknown value means `basic`; ringd also warns about it.
fn extensive_metrics(raw: &mut RawConfig) -> bool {
    let word = raw.get("metrics");
    if !["basic", "extensive"].contains(&word) {
        let warning = format!("--metrics: {word:?} is neither basic nor extensive; using basic");
        raw.warnings.push(warning);
        return false;
    }
    word == "extensive"
}

/// `--quota-backend-bytes` as `Status` reports it.
fn quota(raw: &RawConfig) -> Result<i64, ConfigError> {
    match integer(raw, "quota-backend-bytes")? {
        0 => Ok(QUOTA_BYTES_DEFAULT),
        quota => Ok(quota),
    }
}

/// Parses the value of `--memory-budget`.
pub fn memory_budget(text: &str) -> Result<u64, ConfigError> {
    let invalid = |problem: String| ConfigError::new(format!("--memory-budget: {problem}"));
    match input::size(text).map_err(|error| invalid(error.to_string()))? {
        bytes @ 1..MEMORY_BUDGET_MIN => Err(invalid(format!(
            "{bytes} bytes is too small; use at least {}MiB, or 0 for half of the available memory",
            MEMORY_BUDGET_MIN >> 20
        ))),
        bytes => Ok(bytes),
    }
}

/// A flag's URLs, sorted and deduplicated as in etcd.
fn urls(raw: &RawConfig, name: &str) -> Result<Vec<Url>, ConfigError> {
    let listed = input::list(raw.get(name));
    let parsed: Result<Vec<Url>, _> = listed.iter().map(|text| values::url(text)).collect();
    let mut urls = parsed.map_err(|problem| ConfigError::new(format!("--{name}: {problem}")))?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// The URLs of a flag such as `--advertise-client-urls`.
fn advertised(raw: &RawConfig, name: &str) -> Result<Vec<String>, ConfigError> {
    Ok(urls(raw, name)?.into_iter().map(|url| url.text).collect())
}

/// The URLs of a flag such as `--listen-client-urls`, which must be bindable.
fn listen_urls(raw: &RawConfig, name: &str) -> Result<Vec<Url>, ConfigError> {
    let urls = urls(raw, name)?;
    let named = urls.iter().find(|url| !url.is_bindable());
    match named {
        Some(url) => Err(ConfigError::new(format!(
            "--{name}: expected IP in URL for binding ({}); give an address of this machine, localhost, or 0.0.0.0 for \
             all of them",
            url.text
        ))),
        None => Ok(urls),
    }
}

fn integer(raw: &RawConfig, name: &str) -> Result<i64, ConfigError> {
    let text = raw.get(name);
    text.parse()
        .map_err(|_| ConfigError::new(format!("--{name}: {text:?} is not a whole number")))
}

fn unsigned(raw: &RawConfig, name: &str) -> Result<u64, ConfigError> {
    u64::try_from(integer(raw, name)?)
        .map_err(|_| ConfigError::new(format!("--{name}: {} must not be negative", raw.get(name))))
}

fn progress_interval(raw: &RawConfig) -> Result<Duration, ConfigError> {
    let interval = duration(raw, "watch-progress-notify-interval")?;
    Ok(if interval.is_zero() {
        Duration::from_secs(600)
    } else {
        interval
    })
}

fn streams(raw: &RawConfig) -> Result<u32, ConfigError> {
    u32::try_from(unsigned(raw, "max-concurrent-streams")?)
        .map_err(|_| ConfigError::new("--max-concurrent-streams must be below 2^32".to_string()))
}

fn duration(raw: &RawConfig, name: &str) -> Result<Duration, ConfigError> {
    input::duration(raw.get(name)).map_err(|problem| ConfigError::new(format!("--{name}: {problem}")))
}

fn auto_compaction(raw: &RawConfig) -> Result<AutoCompaction, ConfigError> {
    let retention = raw.get("auto-compaction-retention");
    AutoCompaction::parse(raw.get("auto-compaction-mode"), retention)
        .map_err(|problem| ConfigError::new(format!("--auto-compaction-retention: {problem}")))
}

fn compaction_pace(raw: &RawConfig) -> Result<values::CompactionPace, ConfigError> {
    let batch_records = usize::try_from(integer(raw, "compaction-batch-limit")?).unwrap_or(0);
    Ok(values::CompactionPace {
        batch_records: std::num::NonZeroUsize::new(batch_records),
        pause: duration(raw, "compaction-sleep-interval")?,
    })
}

fn boolean(raw: &RawConfig, name: &str) -> Result<bool, ConfigError> {
    values::boolean(raw.get(name)).map_err(|problem| ConfigError::new(format!("--{name}: {problem}")))
}

/// The four lines of `--version`.
pub fn version() -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: ringd-{}\nGo Version: go0.0 (Rust)\nGo OS/Arch: linux/{architecture}\n",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn config(arguments: &[&str]) -> Result<Config, String> {
        match parse::read(arguments, []) {
            Ok(parse::CommandLineAction::Start(raw)) => Config::from_raw(raw).map_err(|error| error.to_string()),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn defaults_match_etcd() {
        let config = config(&[]).unwrap();
        assert_eq!(config.directories.data, PathBuf::from("default.etcd"));
        assert_eq!(config.directories.wal, PathBuf::from("default.etcd/member/wal"));
        assert_eq!(config.storage.quota_reported, 2147483648);
        assert_eq!(config.api.max_request_bytes, 1_572_864);
        assert_eq!(config.raft.election_timeout, Duration::from_secs(1));
        assert_eq!(config.api.progress_interval, Duration::from_secs(600));
    }

    #[test]
    fn days_and_rates_in_mi_are_accepted() {
        config(&["--scrub-interval=7d", "--auto-compaction-retention=7d"]).unwrap();
        config(&["--flow-rate-limits=/a/=10Mi"]).unwrap();
    }

    #[test]
    fn inconsistent_flags_are_rejected() {
        let error = config(&["--heartbeat-interval=300"]).unwrap_err();
        assert_eq!(
            error,
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]"
        );
        let error = config(&["--listen-client-urls=http://127.0.0.1:1"]).unwrap_err();
        assert!(error.contains("--advertise-client-urls is required"), "{error}");
        for (flag, expected) in [
            ("--initial-cluster=default=http://localhost:2390", "make them equal"),
            ("--initial-cluster=b=http://localhost:2380", "does not name this member"),
            (
                "--initial-cluster=default=http://localhost:2380,b=http://localhost:2380",
                "twice",
            ),
            (
                "--initial-cluster=default=http://localhost:2380,default=http://localhost:2390",
                "gives the name default to http://localhost:2380 and to http://localhost:2390",
            ),
            ("--initial-cluster=default", "not of the form"),
            ("--initial-cluster-state=old", "not one of new, existing"),
        ] {
            let error = config(&[flag]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        let two = config(&["--initial-cluster=default=http://localhost:2380,b=http://localhost:2390"]).unwrap();
        assert_eq!(two.bootstrap.initial_cluster.members.len(), 2);
        let others: Vec<_> = two.bootstrap.initial_cluster.others("default").collect();
        assert_eq!(others, ["http://localhost:2390"]);
        let one = "--initial-cluster=default=http://localhost:2380,b=http://b:1,b=http://c:1";
        let warnings = config(&[one]).unwrap().warnings;
        assert!(warnings[0].contains("names b more than once"), "{warnings:?}");
        assert!(config(&["--log-level=loud"]).is_err());
        let error = config(&["--compact-hash-check-time=0s"]).unwrap_err();
        assert_eq!(error, "--compact-hash-check-time must be >0 (set to 0s)");
    }

    #[test]
    fn initial_cluster_is_ignored_when_a_wal_exists() {
        let directory = tempfile::tempdir().unwrap();
        let wal_directory = directory.path().join("member").join("wal");
        std::fs::create_dir_all(&wal_directory).unwrap();
        let data_directory = format!("--data-dir={}", directory.path().display());
        let stale = [
            "--initial-cluster=default=http://localhost:2390",
            "--initial-cluster=b=http://localhost:2380",
            "--initial-cluster=default=http://localhost:2380,b=http://localhost:2380",
            "--initial-cluster=default",
        ];
        for flag in stale {
            config(&[&data_directory, flag]).unwrap_err();
        }
        std::fs::write(wal_directory.join("0000000000000000-0000000000000000.wal"), "").unwrap();
        for flag in stale {
            let config = config(&[&data_directory, flag, "--name=new"]).unwrap();
            assert_eq!(
                (
                    config.member.name.as_str(),
                    config.bootstrap.initial_cluster.members.len()
                ),
                ("new", 0)
            );
        }
        // These flag errors do not depend on whether a WAL exists.
        let both = [
            "--discovery-srv=example.com",
            "--initial-cluster=default=http://localhost:2380",
        ];
        for flags in [&["--initial-cluster-state=old"][..], &both] {
            config(&[&[data_directory.as_str()], flags].concat()).unwrap_err();
        }
    }

    #[test]
    fn listen_urls_require_an_ip_or_localhost() {
        for name in ["listen-peer-urls", "listen-metrics-urls", "listen-client-http-urls"] {
            let error = config(&[&format!("--{name}=http://example.com:80")]).unwrap_err();
            let expected = format!("--{name}: expected IP in URL for binding (http://example.com:80)");
            assert!(error.starts_with(&expected), "{error}");
            for host in ["127.0.0.1", "localhost", "[::1]", "0.0.0.0"] {
                assert!(config(&[&format!("--{name}=http://{host}:80")]).is_ok(), "{host}");
            }
        }
    }

    #[test]
    fn duplicate_urls_are_removed() {
        let twice = "--listen-metrics-urls=http://127.0.0.1:2,http://127.0.0.1:1,HTTP://127.0.0.1:2";
        let urls = config(&[twice]).unwrap().listeners.metrics_urls;
        let raw: Vec<&str> = urls.iter().map(|url| url.text.as_str()).collect();
        assert_eq!(raw, ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
        let advertised = config(&["--advertise-client-urls=https://a:1"]).unwrap();
        assert_eq!(
            advertised.member.advertise_client_urls,
            ["https://a:1"],
            "a proxy may terminate TLS"
        );
    }

    #[test]
    fn all_invalid_settings_are_reported_together() {
        let flags = [
            "--auto-compaction-mode=foo",
            "--log-level=zz",
            "--election-timeout=10",
            "--io-driver=x",
        ];
        let error = config(&flags).unwrap_err().to_string();
        let lines: Vec<&str> = error.lines().collect();
        assert_eq!((lines.len(), lines[0]), (5, "4 invalid settings:"), "{error}");
        for name in ["auto-compaction-mode", "log-level", "election-timeout", "io-driver"] {
            assert_eq!(error.matches(name).count(), 1, "{error}");
        }
    }

    #[test]
    fn metrics_are_basic_or_extensive() {
        for (flags, extensive, warnings) in [
            (&[][..], false, 0),
            (&["--metrics=extensive"], true, 0),
            (&["--metrics=basic"], false, 0),
            (&["--metrics=all"], false, 1),
        ] {
            let config = config(flags).unwrap();
            assert_eq!(
                (config.api.extensive_metrics, config.warnings.len()),
                (extensive, warnings)
            );
        }
    }

    #[test]
    fn negative_quota_disables_the_quota() {
        assert_eq!(config(&["--quota-backend-bytes=-1"]).unwrap().storage.quota_bytes, None);
        assert_eq!(
            config(&["--quota-backend-bytes=100"]).unwrap().storage.quota_bytes,
            Some(100)
        );
    }

    #[test]
    fn memory_budget_below_the_minimum_is_rejected() {
        assert_eq!(config(&[]).unwrap().resources.memory_budget, 0);
        assert_eq!(
            config(&["--memory-budget=64MiB"]).unwrap().resources.memory_budget,
            64 << 20
        );
        let error = config(&["--memory-budget=63MiB"]).unwrap_err();
        assert!(
            error.contains("--memory-budget: 66060288 bytes is too small"),
            "{error}"
        );
    }
}
