//! `/metrics`, with etcd's metric names and descriptions.
//!
//! The values come from the log core's status, the serve cores' counters, and the OS. Series for events that
//! cannot occur in ringd are exported as 0. Metrics named `ringd_*` are additions; `ringd_request_duration_seconds`
//! exists because the buckets of etcd's equivalent start at one millisecond.

mod diagnostics;
mod flow;
mod membership;
mod memory;
mod peers;
mod placeholders;
mod process;
mod quotas;
mod requests;
mod ringd;
mod scrub;
mod space;
mod tls;
mod watches;

pub use process::DROPPED_LOG_LINES;

use super::health::{self, ProbeKind};
use crate::core::settings::MemberSettings;
use crate::core::{ApiSettings, ReadPath};
use crate::counters::{CoreMetrics, Registry};
use crate::member_files::VolumeUsage;
use crate::method::Method;
use requests::{put_clients, put_grpc, put_handling, put_requests};
use ringd_config::feature_gates::FeatureGates;
use ringd_log_core::counters::LeaderChangeCause;
use ringd_log_core::mailbox::messages::{QuotaReport, Status};
use ringd_metrics::MetricType::{Counter, Gauge, Histogram};
use ringd_metrics::{MetricsText, SharedHistogram};
use ringd_proto::etcdserverpb::AlarmType;
use ringd_proto::interval::RangeEnd;
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::features::ClusterFeature;
use ringd_state_machine::state_table::ClusterRole;
use ringd_tls::ConnectedClient;
use std::time::{SystemTime, UNIX_EPOCH};

/// Creates the metrics of `cores` serve cores; `extensive` is `--metrics=extensive`.
pub fn registry(cores: usize, extensive: bool) -> Registry {
    Registry::new(cores, Method::ALL.len(), health::CHECKS, extensive)
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Renders all metrics. If the log core did not reply, the metrics that need its `status` are omitted.
pub(super) fn render(
    settings: &ApiSettings,
    reads: &ReadPath,
    status: Option<&Status>,
    quotas: &QuotaReport,
    volumes: &[VolumeUsage],
    clients: Option<&[ConnectedClient]>,
) -> String {
    let mut text = MetricsText::default();
    let registry = &*settings.metrics.registry;
    if let Some(status) = status {
        put_members(settings.member.identity.member_id, &mut text, status);
        put_raft(&mut text, status);
        put_cluster(&mut text, status);
        put_operations(&mut text, status, registry);
        put_store(reads, &mut text, status);
        put_compactions(&mut text, status);
        put_disk(&mut text, status);
        put_leases(&mut text, status, registry);
        put_alarms(&mut text, status);
        membership::put(&mut text, status);
        put_failover(&mut text, status);
        put_repairs(&mut text, status);
    }
    quotas::put(&mut text, quotas, settings.metrics.prefixes.as_deref());
    put_versions(&settings.member, &mut text);
    put_gates(&mut text, &settings.member.gates);
    peers::put(
        &mut text,
        settings.member.identity.member_id,
        &settings.metrics.transport,
    );
    placeholders::put(&mut text);
    watches::put(&mut text, registry);
    put_health(&mut text, registry);
    put_requests(&mut text, registry);
    put_reads(&mut text, registry);
    put_clients(&mut text, registry);
    put_grpc(&mut text, registry);
    put_handling(&mut text, registry);
    process::put(&mut text, registry);
    ringd::put(&mut text, settings, status);
    ringd::put_volumes(&mut text, volumes);
    diagnostics::put(&mut text, &settings.metrics);
    tls::put(&mut text, &settings.metrics, clients);
    text.finish()
}

fn put_versions(member: &MemberSettings, text: &mut MetricsText) {
    text.family(
        "etcd_server_version",
        Gauge,
        "Which version is running. 1 for 'server_version' label with current version.",
    );
    text.series(&[("server_version", member.version)], 1.0);
    text.family(
        "etcd_server_id",
        Gauge,
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
    );
    let id = format!("{:x}", member.identity.member_id);
    text.series(&[("server_id", &id)], 1.0);
    let quota = member.quota_reported as f64;
    text.single(
        "etcd_server_quota_backend_bytes",
        Gauge,
        "Current backend storage quota size in bytes.",
        quota,
    );
}

fn put_members(own: u64, text: &mut MetricsText, status: &Status) {
    if let Some(version) = &status.cluster_version {
        let minor = version.rsplit_once('.').map_or(version.as_str(), |(minor, _)| minor);
        text.family(
            "etcd_cluster_version",
            Gauge,
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
        );
        text.series(&[("cluster_version", minor)], 1.0);
    }
    text.family("etcd_network_known_peers", Gauge, "The current number of known peers.");
    let local = format!("{own:x}");
    for member in &status.members {
        text.series(&[("Local", &local), ("Remote", &format!("{:x}", member.id))], 1.0);
    }
    let learner = status
        .members
        .iter()
        .any(|member| member.id == own && member.is_learner);
    let help = "Whether or not this member is a learner. 1 if is, 0 otherwise.";
    text.single("etcd_server_is_learner", Gauge, help, flag(learner));
}

fn put_failover(text: &mut MetricsText, status: &Status) {
    text.family(
        "ringd_cluster_feature_enabled",
        Gauge,
        "Whether a cluster feature is on. 1 if it is, 0 otherwise.",
    );
    for feature in ClusterFeature::ALL {
        text.series(&[("name", feature.name())], flag(status.features.contains(feature)));
    }
    text.family(
        "ringd_cluster_role",
        Gauge,
        "Whether the cluster is open, a standby or fenced. 1 for its role, 0 for the others.",
    );
    for role in ClusterRole::ALL {
        text.series(&[("role", role.name())], flag(status.role == role));
    }
    text.family(
        "ringd_leader_changes_total",
        Counter,
        "The number of new leaders seen, by cause.",
    );
    for (cause, count) in LeaderChangeCause::ALL
        .into_iter()
        .zip(status.counters.leader_changes_by_cause)
    {
        text.series(&[("cause", cause.name())], count as f64);
    }
}

fn put_repairs(text: &mut MetricsText, status: &Status) {
    let help = "Whether this member is being repaired, or waits for a repair. 1 if it is, 0 otherwise.";
    text.single("ringd_repair_in_progress", Gauge, help, flag(status.repair.is_some()));
    let help = "The number of times that this member's data directory was repaired.";
    text.single("ringd_repairs_total", Counter, help, status.repairs as f64);
    let help = "Whether this member has found that the members' data differs. 1 until all agree again.";
    text.single("ringd_data_differs", Gauge, help, flag(status.data_differs));
}

fn put_gates(text: &mut MetricsText, gates: &FeatureGates) {
    text.family(
        "etcd_server_feature_enabled",
        Gauge,
        "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
    );
    for (name, stage, is_open) in gates.all() {
        text.series(&[("name", name), ("stage", stage.name())], flag(is_open));
    }
}

fn put_raft(text: &mut MetricsText, status: &Status) {
    let counters = &status.counters;
    let numbers = [
        (
            "etcd_server_has_leader",
            Gauge,
            "Whether or not a leader exists. 1 is existence, 0 is not.",
            flag(status.leader != 0),
        ),
        (
            "etcd_server_is_leader",
            Gauge,
            "Whether or not this member is a leader. 1 if is, 0 otherwise.",
            flag(status.is_leader),
        ),
        (
            "etcd_server_leader_changes_seen_total",
            Counter,
            "The number of leader changes seen.",
            counters.leader_changes as f64,
        ),
        (
            "etcd_server_proposals_committed_total",
            Gauge,
            "The total number of consensus proposals committed.",
            status.commit_index as f64,
        ),
        (
            "etcd_server_proposals_applied_total",
            Gauge,
            "The total number of consensus proposals applied.",
            status.applied_index as f64,
        ),
        (
            "etcd_server_proposals_pending",
            Gauge,
            "The current number of pending proposals to commit.",
            status.pending as f64,
        ),
    ];
    put_numbers(text, &numbers);
}

fn put_cluster(text: &mut MetricsText, status: &Status) {
    let counters = &status.counters;
    let numbers = [
        (
            "etcd_server_slow_read_indexes_total",
            Counter,
            "The total number of pending read indexes not in sync with leader's or timed out read index requests.",
            counters.reads_timed_out as f64,
        ),
        (
            "etcd_server_read_indexes_failed_total",
            Counter,
            "The total number of failed read indexes seen.",
            counters.reads_failed as f64,
        ),
        (
            "etcd_server_heartbeat_send_failures_total",
            Counter,
            "The total number of leader heartbeat send failures (likely overloaded from slow disk).",
            counters.heartbeats_late as f64,
        ),
        (
            "etcd_server_learner_promote_successes",
            Counter,
            "The total number of successful learner promotions while this member is leader.",
            counters.promotions as f64,
        ),
    ];
    put_numbers(text, &numbers);
    if !counters.promotions_refused.is_empty() {
        let help = "The total number of failed learner promotions (likely learner not ready) while this member is \
             leader.";
        text.family("etcd_server_learner_promote_failures", Counter, help);
    }
    for (reason, count) in &counters.promotions_refused {
        text.series(&[("Reason", reason)], *count as f64);
    }
}

fn put_store(reads: &ReadPath, text: &mut MetricsText, status: &Status) {
    let counters = &status.counters;
    let (revision, compact_revision) = {
        let pinned = reads.index.pin();
        (pinned.view().revision, pinned.view().compact_revision)
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let compacted_at = status.compaction_age.map_or(0, |age| now.saturating_sub(age).as_secs());
    let numbers = [
        (
            // The size that counts toward the quota: the page file, and records not yet checkpointed.
            "etcd_mvcc_db_total_size_in_bytes",
            Gauge,
            "Total size of the underlying database physically allocated in bytes.",
            status.size as f64,
        ),
        (
            // The database size without free pages.
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            Gauge,
            "Total size of the underlying database logically in use in bytes.",
            status.size_in_use as f64,
        ),
        (
            "etcd_debugging_mvcc_keys_total",
            Gauge,
            "Total number of keys.",
            live_keys(&reads.index) as f64,
        ),
        (
            "etcd_debugging_auth_revision",
            Gauge,
            "The current revision of auth store.",
            status.auth_revision as f64,
        ),
        (
            "etcd_debugging_mvcc_current_revision",
            Gauge,
            "The current revision of store.",
            revision as f64,
        ),
        (
            "etcd_debugging_mvcc_compact_revision",
            Gauge,
            "The revision of the last compaction in store.",
            compact_revision as f64,
        ),
        (
            "etcd_debugging_mvcc_db_compaction_last",
            Gauge,
            "The unix time of the last db compaction. Resets to 0 on start.",
            compacted_at as f64,
        ),
        (
            "etcd_debugging_mvcc_db_compaction_keys_total",
            Counter,
            "Total number of db keys compacted.",
            counters.records_compacted as f64,
        ),
        (
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            Gauge,
            "The total size of put kv pairs seen by this member.",
            counters.put_bytes as f64,
        ),
    ];
    put_numbers(text, &numbers);
}

fn live_keys(index: &SharedKeyIndex<View>) -> u64 {
    let mut start = Vec::new();
    let mut total = 0;
    loop {
        let pinned = index.pin();
        let (count, resume) = pinned.count(&start, RangeEnd::Unbounded, pinned.view().revision);
        total += count;
        match resume {
            Some(resume) => start = resume,
            None => return total,
        }
    }
}

/// Counters of key-value operations.
fn put_operations(text: &mut MetricsText, status: &Status, registry: &Registry) {
    let counters = &status.counters;
    let ranges = registry.sum(|core| &core.ranges) + counters.ranges;
    let txns = registry.sum(|core| &core.read_txns) + counters.txns;
    let numbers = [
        (
            "etcd_mvcc_put_total",
            "Total number of puts seen by this member.",
            counters.puts,
        ),
        (
            "etcd_mvcc_delete_total",
            "Total number of deletes seen by this member.",
            counters.deletes,
        ),
        (
            "etcd_mvcc_range_total",
            "Total number of ranges seen by this member.",
            ranges,
        ),
        ("etcd_mvcc_txn_total", "Total number of txns seen by this member.", txns),
    ];
    for (name, help, value) in numbers {
        text.single(name, Counter, help, value as f64);
    }
}

fn put_numbers(text: &mut MetricsText, numbers: &[(&'static str, ringd_metrics::MetricType, &str, f64)]) {
    for (name, kind, help, value) in numbers {
        text.single(name, *kind, help, *value);
    }
}

fn put_compactions(text: &mut MetricsText, status: &Status) {
    let help = "Bucketed histogram of db compaction total duration.";
    let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
    text.family(name, Histogram, help);
    text.histogram(&[], &status.counters.compactions_ms.buckets());
}

fn put_disk(text: &mut MetricsText, status: &Status) {
    let counters = &status.counters;
    let written = counters.log_bytes as f64;
    text.single(
        "etcd_disk_wal_write_bytes_total",
        Gauge,
        "Total number of bytes written in WAL.",
        written,
    );
    let help = "The latency distributions of fsync called by WAL.";
    // A WAL write and its sync are one operation here, so this histogram covers both.
    text.family("etcd_disk_wal_fsync_duration_seconds", Histogram, help);
    text.histogram(&[], &counters.group_commits.syncs.buckets());
    let help = "The latency distributions of commit called by backend.";
    // The duration of a checkpoint's last disk write, and the time that client writes waited for it.
    text.family("etcd_disk_backend_commit_duration_seconds", Histogram, help);
    text.histogram(&[], &counters.commits.buckets());
    text.single(
        "ringd_disk_full",
        Gauge,
        "1 while writes are rejected because a disk is full.",
        flag(status.shortage.is_some()),
    );
    text.single(
        "ringd_out_of_space",
        Gauge,
        "1 while this member is over its quota, or its disk or key index is full.",
        flag(status.membership.own.space.lacks.is_some()),
    );
}

/// Writes the alarm metrics. As in etcd, the family is absent before the first alarm. In etcd, the metric's value is
/// the number of activations since startup.
fn put_alarms(text: &mut MetricsText, status: &Status) {
    if status.alarms.is_empty() {
        return;
    }
    text.family(
        "etcd_debugging_server_alarms",
        Gauge,
        "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for \
             'alarm_type' label with type of this alarm",
    );
    for alarm in &status.alarms {
        let member = format!("{:x}", alarm.member_id);
        let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
        text.series(&[("server_id", &member), ("alarm_type", kind)], 1.0);
    }
}

fn put_leases(text: &mut MetricsText, status: &Status, registry: &Registry) {
    let counters = &status.counters;
    let numbers = [
        (
            "etcd_debugging_lease_granted_total",
            "The total number of granted leases.",
            counters.leases_granted,
        ),
        (
            "etcd_debugging_lease_revoked_total",
            "The total number of revoked leases.",
            counters.leases_revoked,
        ),
        (
            "etcd_debugging_lease_renewed_total",
            "The number of renewed leases seen by the leader.",
            counters.leases_renewed + registry.sum(|core| &core.leases_renewed),
        ),
        (
            "etcd_debugging_server_lease_expired_total",
            "The total number of expired leases.",
            counters.leases_expired,
        ),
    ];
    for (name, help, value) in numbers {
        text.single(name, Counter, help, value as f64);
    }
    text.family(
        "etcd_debugging_lease_ttl_total",
        Histogram,
        "Bucketed histogram of lease TTLs.",
    );
    text.histogram(&[], &counters.lease_ttls.buckets());
}

fn put_health(text: &mut MetricsText, registry: &Registry) {
    let healthy = registry.sum(|core| &core.healthy);
    let unhealthy = registry.sum(|core| &core.unhealthy);
    text.single(
        "etcd_server_health_success",
        Counter,
        "The total number of successful health checks",
        healthy as f64,
    );
    text.single(
        "etcd_server_health_failures",
        Counter,
        "The total number of failed health checks",
        unhealthy as f64,
    );
    let checks = || {
        let of_kind = |kind: ProbeKind| kind.checks().iter().map(move |check| (kind, *check));
        [ProbeKind::Live, ProbeKind::Ready].into_iter().flat_map(of_kind)
    };
    text.family(
        "etcd_server_healthcheck",
        Gauge,
        "The result of each kind of healthcheck.",
    );
    for (kind, check) in checks() {
        let number = health::check_number(kind, check);
        let passed = registry.cores().filter_map(|core| core.last_check(number)).min();
        if let Some(passed) = passed {
            text.series(&[("name", check.name()), ("type", kind.name())], flag(passed));
        }
    }
    text.family(
        "etcd_server_healthchecks_total",
        Counter,
        "The total number of each kind of healthcheck.",
    );
    for (kind, check) in checks() {
        let number = health::check_number(kind, check);
        for (passed, result) in [(0, "error"), (1, "success")] {
            let count = registry.sum(|core| &core.checks[number][passed]);
            if count > 0 {
                let labels = [("name", check.name()), ("status", result), ("type", kind.name())];
                text.series(&labels, count as f64);
            }
        }
    }
}

/// Read latencies, and the number of long reads in flight.
fn put_reads(text: &mut MetricsText, registry: &Registry) {
    let help = "The latency distributions of txn.Range";
    text.family("etcd_server_range_duration_seconds", Histogram, help);
    for (number, success) in [(0, "false"), (1, "true")] {
        let times = SharedHistogram::sum(registry.cores().map(|core| &core.range_times[number]));
        if let Some(times) = times.filter(|times| times.count > 0) {
            text.histogram(&[("success", success)], &times);
        }
    }
    let scans: [(&str, &str, HistogramSelector); 4] = [
        (
            "etcd_disk_backend_defrag_duration_seconds",
            "The latency distribution of backend defragmentation.",
            |core| &core.defragment_times,
        ),
        (
            "etcd_disk_backend_snapshot_duration_seconds",
            "The latency distribution of backend snapshots.",
            |core| &core.snapshot_times,
        ),
        (
            "etcd_mvcc_hash_duration_seconds",
            "The latency distribution of storage hash operation.",
            |core| &core.hash_times,
        ),
        (
            "etcd_mvcc_hash_rev_duration_seconds",
            "The latency distribution of storage hash by revision operation.",
            |core| &core.hash_kv_times,
        ),
    ];
    for (name, help, of) in scans {
        put_times(text, registry, name, help, of);
    }
    text.single(
        // Long reads that have a revision pinned.
        "etcd_mvcc_db_open_read_transactions",
        Gauge,
        "The number of currently open read transactions",
        registry.sum(|core| &core.long_reads) as f64,
    );
}

/// Selects one of a serve core's histograms.
type HistogramSelector = fn(&CoreMetrics) -> &SharedHistogram;

/// Writes a histogram summed over all serve cores.
fn put_times(text: &mut MetricsText, registry: &Registry, name: &'static str, help: &str, of: HistogramSelector) {
    text.family(name, Histogram, help);
    if let Some(times) = SharedHistogram::sum(registry.cores().map(of)) {
        text.histogram(&[], &times);
    }
}

#[cfg(test)]
mod tests;
