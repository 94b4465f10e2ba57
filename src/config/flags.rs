//! The table of all etcd 3.7 flags: name, default, type, and how ringd handles each.
//!
//! One row drives the command line, the `ETCD_*` environment, the config file and the help text. Names and defaults are
//! those of etcd 3.7.

pub use super::flag::{Flag, FlagSupportLevel, FlagType};

const fn flag(name: &'static str, default: &'static str, kind: FlagType, handling: FlagSupportLevel) -> Flag {
    Flag {
        name,
        default,
        kind,
        handling,
    }
}

/// A flag that applies only to https URLs, with the usual default for its type.
const fn tls_flag(name: &'static str, kind: FlagType) -> Flag {
    let default = if matches!(kind, FlagType::Boolean) { "false" } else { "" };
    flag(name, default, kind, TlsOnly)
}

use FlagSupportLevel::{Ignored, TlsOnly, Used};
use FlagType::{Boolean, Duration, Integer, List, Path, Text, Urls, Word};

/// All flags. `help.txt` describes them.
pub const FLAGS: &[Flag] = &[
    // Member flags.
    flag("name", "default", Text, Used),
    flag("data-dir", "", Path, Used),
    flag("wal-dir", "", Path, Used),
    flag("snapshot-count", "10000", Integer, Ignored),
    flag("snapshot-catchup-entries", "5000", Integer, Used),
    flag("heartbeat-interval", "100", Integer, Used),
    flag("election-timeout", "1000", Integer, Used),
    flag("initial-election-tick-advance", "true", Boolean, Used),
    flag("listen-peer-urls", "http://localhost:2380", Urls, Used),
    flag("listen-client-urls", "http://localhost:2379", Urls, Used),
    flag("listen-client-http-urls", "", Urls, Used),
    flag("max-wals", "5", Integer, Used),
    flag("max-snapshots", "5", Integer, Ignored),
    flag("memory-mlock", "false", Boolean, Ignored),
    flag("quota-backend-bytes", "0", Integer, Used),
    flag("backend-bbolt-freelist-type", "map", Word, Ignored),
    flag("backend-batch-interval", "0s", Duration, Ignored),
    flag("backend-batch-limit", "0", Integer, Ignored),
    flag("max-txn-ops", "128", Integer, Used),
    flag("max-request-bytes", "1572864", Integer, Used),
    flag("max-concurrent-streams", "4294967295", Integer, Used),
    flag("grpc-keepalive-min-time", "5s", Duration, Used),
    flag("grpc-keepalive-interval", "2h", Duration, Used),
    flag("grpc-keepalive-timeout", "20s", Duration, Used),
    flag("socket-reuse-port", "false", Boolean, Used),
    flag("socket-reuse-address", "false", Boolean, Used),
    flag("enable-grpc-gateway", "true", Boolean, Used),
    flag("raft-read-timeout", "5s", Duration, Ignored),
    flag("raft-write-timeout", "5s", Duration, Ignored),
    flag("feature-gates", "", Text, Used),
    flag("max-learners", "1", Integer, Used),
    // Clustering flags.
    flag("initial-advertise-peer-urls", "http://localhost:2380", Urls, Used),
    flag("initial-cluster", "", Text, Used),
    flag("initial-cluster-state", "new", Word, Used),
    flag("initial-cluster-token", "etcd-cluster", Text, Used),
    flag("advertise-client-urls", "http://localhost:2379", Urls, Used),
    flag("discovery-token", "", Text, Used),
    flag("discovery-endpoints", "", List, Used),
    flag("discovery-dial-timeout", "2s", Duration, Used),
    flag("discovery-request-timeout", "5s", Duration, Used),
    flag("discovery-keepalive-time", "2s", Duration, Ignored),
    flag("discovery-keepalive-timeout", "6s", Duration, Ignored),
    flag("discovery-insecure-transport", "true", Boolean, Used),
    flag("discovery-insecure-skip-tls-verify", "false", Boolean, Used),
    flag("discovery-cert", "", Path, Used),
    flag("discovery-key", "", Path, Used),
    flag("discovery-cacert", "", Path, Used),
    flag("discovery-user", "", Text, Used),
    flag("discovery-password", "", Text, Used),
    flag("discovery-srv", "", Text, Used),
    flag("discovery-srv-name", "", Text, Used),
    flag("discovery-fallback", "exit", Word, Ignored),
    flag("strict-reconfig-check", "true", Boolean, Used),
    flag("pre-vote", "true", Boolean, Used),
    flag("auto-compaction-retention", "0", Text, Used),
    flag("auto-compaction-mode", "periodic", Word, Used),
    flag("v2-deprecation", "write-only", Word, Ignored),
    // Security flags.
    tls_flag("cert-file", Path),
    tls_flag("key-file", Path),
    tls_flag("trusted-ca-file", Path),
    tls_flag("client-cert-auth", Boolean),
    tls_flag("client-cert-file", Path),
    tls_flag("client-key-file", Path),
    tls_flag("client-crl-file", Path),
    tls_flag("client-cert-allowed-hostname", List),
    tls_flag("auto-tls", Boolean),
    tls_flag("peer-auto-tls", Boolean),
    flag("self-signed-cert-validity", "1", Integer, TlsOnly),
    tls_flag("peer-cert-file", Path),
    tls_flag("peer-key-file", Path),
    tls_flag("peer-trusted-ca-file", Path),
    tls_flag("peer-client-cert-auth", Boolean),
    tls_flag("peer-client-cert-file", Path),
    tls_flag("peer-client-key-file", Path),
    tls_flag("peer-cert-allowed-cn", List),
    tls_flag("peer-cert-allowed-hostname", List),
    tls_flag("peer-crl-file", Path),
    tls_flag("peer-skip-client-san-verification", Boolean),
    tls_flag("cipher-suites", List),
    flag("tls-min-version", "TLS1.2", Word, TlsOnly),
    tls_flag("tls-max-version", Word),
    flag("cors", "", List, Used),
    flag("host-whitelist", "*", List, Used),
    flag("auth-token", "simple", Text, Used),
    flag("bcrypt-cost", "10", Integer, Used),
    flag("auth-token-ttl", "300", Integer, Used),
    // Observability flags.
    flag("listen-metrics-urls", "", Urls, Used),
    flag("metrics", "basic", Word, Used),
    flag("enable-pprof", "false", Boolean, Ignored),
    flag("logger", "zap", Word, Ignored),
    flag("log-outputs", "default", List, Used),
    flag("log-format", "json", Word, Used),
    flag("log-level", "info", Word, Used),
    flag("enable-log-rotation", "false", Boolean, Used),
    flag(
        "log-rotation-config-json",
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        Word,
        Used,
    ),
    flag("warning-unary-request-duration", "300ms", Duration, Used),
    flag("warning-apply-duration", "100ms", Duration, Used),
    flag("enable-distributed-tracing", "false", Boolean, Used),
    flag("distributed-tracing-address", "localhost:4317", Word, Used),
    flag("distributed-tracing-service-name", "etcd", Text, Used),
    flag("distributed-tracing-instance-id", "", Text, Used),
    flag("distributed-tracing-sampling-rate", "0", Integer, Used),
    // Feature flags.
    flag("corrupt-check-time", "0s", Duration, Used),
    flag("compact-hash-check-time", "1m", Duration, Used),
    flag("compaction-batch-limit", "0", Integer, Used),
    flag("compaction-sleep-interval", "0s", Duration, Used),
    flag("watch-progress-notify-interval", "10m", Duration, Used),
    flag("bootstrap-defrag-threshold-megabytes", "0", Integer, Ignored),
    flag("downgrade-check-time", "5s", Duration, Ignored),
    // Unsafe flags.
    flag("force-new-cluster", "false", Boolean, Used),
    flag("unsafe-no-fsync", "false", Boolean, Used),
    // Flags that only ringd has.
    flag("audit-log", "", Path, Used),
    flag("audit-log-prefixes", "", List, Used),
    flag(
        "audit-log-rotation-config-json",
        r#"{"maxsize": 100, "maxbackups": 10}"#,
        Word,
        Used,
    ),
    flag("metrics-prefixes", "", List, Used),
    flag("cores", "0", Integer, Used),
    flag("cpus", "", Text, Used),
    flag("memory-budget", "0", Text, Used),
    flag("io-driver", "auto", Text, Used),
    flag("wal-pad-batches", "false", Boolean, Used),
    flag("space-protection", "true", Boolean, Used),
    flag("self-repair-limit", "3", Integer, Used),
    flag("scrub-interval", "12h", Duration, Used),
    flag("value-compression", "true", Boolean, Used),
    flag("value-deltas", "auto", Word, Used),
    flag("watch-eager-progress", "true", Boolean, Used),
    flag("flow-weights", "", List, Used),
    flag("flow-rate-limits", "", List, Used),
    flag("import-etcd-data", "true", Boolean, Used),
    flag("add-members-as-learners", "false", Boolean, Used),
    flag("auto-promote-learners", "false", Boolean, Used),
    flag("learner-role", "none", Word, Used),
    flag("standby-delay", "5m", Duration, Used),
    flag("leader-priority", "0", Integer, Used),
    flag("member-max-lag", "1s", Duration, Used),
    flag("member-stable-time", "5s", Duration, Used),
    flag("initial-root-password-file", "", Path, Used),
    flag("enforce-root-password", "false", Boolean, Used),
    flag("initial-snapshot", "", Path, Used),
    flag("initial-snapshot-bump-revision", "0", Integer, Used),
    flag("keep-revisions", "false", Boolean, Used),
    flag("config-file", "", Path, Used),
];

/// Looks up a flag by name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Whether etcd has a flag too. In [`FLAGS`], ringd's own begin with `audit-log`.
pub(super) fn is_of_etcd(flag: &Flag) -> bool {
    let mut of_etcd = FLAGS.iter().take_while(|known| known.name != "audit-log");
    of_etcd.any(|known| known.name == flag.name)
}
