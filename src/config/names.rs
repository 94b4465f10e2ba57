//! Under which names a setting goes: the flag's own, those of etcd 3.6, and those of the config file's blocks.

use super::flags::{self, FLAGS, Flag};

/// What a name stands for.
#[derive(Clone, Copy, Debug)]
pub enum Meaning {
    /// A flag.
    Flag(&'static Flag),
    /// A feature gate, which was a flag of its own.
    Gate(&'static str),
}

/// Flags that etcd once had and still swallows with their value.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// etcd 3.6's experimental spellings: the part after `experimental-`, and what they are now.
const EXPERIMENTAL: &[(&str, &str)] = &[
    ("initial-corrupt-check", "feature-gates:InitialCorruptCheck"),
    ("compact-hash-check-enabled", "feature-gates:CompactHashCheck"),
    ("enable-lease-checkpoint", "feature-gates:LeaseCheckpoint"),
    (
        "enable-lease-checkpoint-persist",
        "feature-gates:LeaseCheckpointPersist",
    ),
    (
        "txn-mode-write-with-shared-buffer",
        "feature-gates:TxnModeWriteWithSharedBuffer",
    ),
    ("stop-grpc-service-on-defrag", "feature-gates:StopGRPCServiceOnDefrag"),
    ("set-member-localaddr", "feature-gates:SetMemberLocalAddr"),
    ("corrupt-check-time", "corrupt-check-time"),
    ("compact-hash-check-time", "compact-hash-check-time"),
    ("compaction-batch-limit", "compaction-batch-limit"),
    ("compaction-sleep-interval", "compaction-sleep-interval"),
    ("watch-progress-notify-interval", "watch-progress-notify-interval"),
    ("warning-apply-duration", "warning-apply-duration"),
    ("warning-unary-request-duration", "warning-unary-request-duration"),
    (
        "bootstrap-defrag-threshold-megabytes",
        "bootstrap-defrag-threshold-megabytes",
    ),
    ("memory-mlock", "memory-mlock"),
    ("max-learners", "max-learners"),
    ("snapshot-catchup-entries", "snapshot-catchup-entries"),
    ("downgrade-check-time", "downgrade-check-time"),
    ("enable-distributed-tracing", "enable-distributed-tracing"),
    ("distributed-tracing-address", "distributed-tracing-address"),
    ("distributed-tracing-service-name", "distributed-tracing-service-name"),
    ("distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    ("distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
    ("peer-skip-client-san-verification", "peer-skip-client-san-verification"),
];

/// Blocks of the config file: where a key stands, and its flag.
const BLOCKS: &[(&str, &str)] = &[
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    (
        "client-transport-security.allowed-hostname",
        "client-cert-allowed-hostname",
    ),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    (
        "peer-transport-security.skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    (
        "discovery-config.client.keepalive-timeout",
        "discovery-keepalive-timeout",
    ),
    (
        "discovery-config.client.secure.insecure-transport",
        "discovery-insecure-transport",
    ),
    (
        "discovery-config.client.secure.insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
];

/// What a flag's name stands for, be it today's or one of etcd 3.6.
pub fn meaning(name: &str) -> Option<Meaning> {
    if let Some(flag) = flags::find(name) {
        return Some(Meaning::Flag(flag));
    }
    let old = name.strip_prefix("experimental-")?;
    let (_, now) = EXPERIMENTAL.iter().find(|(spelling, _)| *spelling == old)?;
    match now.strip_prefix("feature-gates:") {
        Some(gate) => Some(Meaning::Gate(gate)),
        None => flags::find(now).map(Meaning::Flag),
    }
}

/// Whether a flag's name is one that only etcd 3.6 has.
pub fn is_old(name: &str) -> bool {
    name.starts_with("experimental-")
}

/// What a place in the config file stands for: its key, behind the blocks it lies in, with dots between.
pub fn meaning_in_file(path: &str) -> Option<Meaning> {
    match BLOCKS.iter().find(|(place, _)| *place == path) {
        Some((_, flag)) => flags::find(flag).map(Meaning::Flag),
        None => meaning(path),
    }
}

/// Where etcd's config file has a flag that it reads in a block only.
pub fn place_in_block(flag: &str) -> Option<&'static str> {
    BLOCKS.iter().find(|(_, name)| *name == flag).map(|(place, _)| *place)
}

/// Whether a place in the config file has keys of its own.
pub fn is_block(path: &str) -> bool {
    let inside = |place: &str| place.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'));
    BLOCKS.iter().any(|(place, _)| inside(place))
}

/// The flag whose name is most like this one.
pub fn nearest(name: &str) -> Option<&'static str> {
    let flags = FLAGS
        .iter()
        .map(|flag| (strsim::damerau_levenshtein(flag.name, name), flag.name));
    let (distance, flag) = flags.min()?;
    (distance <= 2.max(name.len() / 3)).then_some(flag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_leads_to_a_flag() {
        for (old, _) in EXPERIMENTAL {
            assert!(meaning(&format!("experimental-{old}")).is_some(), "{old}");
        }
        for (place, flag) in BLOCKS {
            assert!(
                matches!(meaning_in_file(place), Some(Meaning::Flag(found)) if found.name == *flag),
                "{place}"
            );
        }
        assert!(is_block("discovery-config") && is_block("discovery-config.client"));
        assert!(!is_block("discovery") && !is_block("name"));
    }
}
