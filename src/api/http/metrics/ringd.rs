//! Metrics that etcd does not have: thread activity, mailboxes, page caches and group commits.

use super::memory::{self, LOG};
use crate::core::ApiSettings;
use crate::counters::CoreMetrics;
use crate::member_files::VolumeUsage;
use ringd_log_core::limits::LEADER_CHANGES_WINDOW;
use ringd_log_core::mailbox::messages::Status;
use ringd_log_core::memory::MemoryUse;
use ringd_log_core::write_time::{RecentWriteTime, WritePart};
use ringd_metrics::MetricType::{self, Counter, Gauge, Histogram};
use ringd_metrics::MetricsText;
use ringd_reactor::activity::{MailboxGauge, ThreadStats};
use ringd_state_machine::state_table::MemberState;

/// Writes all ringd-specific metrics; those of the log core only if there is a `status`.
pub(super) fn put(text: &mut MetricsText, settings: &ApiSettings, status: Option<&Status>) {
    text.family("ringd_build_info", Gauge, "1 for the version of ringd that is running.");
    text.series(&[("version", env!("CARGO_PKG_VERSION"))], 1.0);
    text.family(
        "ringd_member_state",
        Gauge,
        "1 for each state that holds, by its letter.",
    );
    let states = settings.member.raft_status.states();
    for state in MemberState::ALL {
        let letter = state.letter().to_string();
        text.series(&[("state", &letter)], f64::from(states.contains(*state)));
    }
    let help = "1 while this member sends its clients to the others, whatever the cause.";
    let is_out_of_service = f64::from(states.is_out_of_service());
    text.single("ringd_out_of_service", Gauge, help, is_out_of_service);
    // The thread statistics are set before the first client is served.
    let Some(activities) = settings.metrics.activities.get() else {
        return;
    };
    put_cores(text, activities);
    super::flow::put(text, &settings.metrics.registry, status);
    super::scrub::put(text, &settings.metrics.scrub, status);
    put_mailboxes(text, &activities.mailboxes);
    if let Some(status) = status {
        put_group_commits(text, status);
        put_deltas(text, status);
        super::space::put(text, status, settings.member.log_core_epoch.elapsed());
        put_write_time(text, &status.write_time);
        let help = "A slightly high estimate of the size of a snapshot, which has the data and its history in etcd's \
                    uncompressed format.";
        let size = status.uncompressed_size as f64;
        text.single("ringd_uncompressed_size_bytes", Gauge, help, size);
        let since = settings
            .member
            .log_core_epoch
            .elapsed()
            .saturating_sub(LEADER_CHANGES_WINDOW);
        let changes = status.counters.leader_change_times.iter().flatten();
        let recent = changes.filter(|time| **time >= since).count();
        let help = "Changes of the leader in the last 15 minutes.";
        text.single("ringd_recent_leader_changes", Gauge, help, recent as f64);
        let help = "1 while writes have waited for a minute without apply making progress.";
        text.single("ringd_apply_stalled", Gauge, help, f64::from(status.stall.is_some()));
    }
    let names = activities.serve.iter().map(|(name, _)| name.as_str());
    let cores: Vec<_> = names.zip(settings.metrics.registry.cores()).collect();
    let memory = status.map(|status| &status.memory);
    put_page_caches(text, &cores, memory);
    memory::put(text, &settings.memory, &cores, memory);
}

pub(super) fn put_volumes(text: &mut MetricsText, volumes: &[VolumeUsage]) {
    text.family("ringd_disk_size_bytes", Gauge, "Size of a directory's file system.");
    for volume in volumes {
        text.series(&[("directory", volume.directory)], volume.size_bytes as f64);
    }
    text.family(
        "ringd_disk_available_bytes",
        Gauge,
        "Free space of a directory's file system.",
    );
    for volume in volumes {
        text.series(&[("directory", volume.directory)], volume.available_bytes as f64);
    }
}

fn put_write_time(text: &mut MetricsText, time: &RecentWriteTime) {
    let help = "Writes of this member's clients in the last minute.";
    text.single("ringd_recent_writes", Gauge, help, time.writes);
    let help = "The mean time of such a write, by what it waited for.";
    text.family("ringd_recent_write_seconds", Gauge, help);
    for (part, seconds) in WritePart::ALL.into_iter().zip(time.of_write) {
        text.series(&[("part", part.name())], seconds);
    }
    let help = "The mean time of any log entry on this member in the last minute, by what it waited for.";
    text.family("ringd_recent_entry_seconds", Gauge, help);
    for (part, seconds) in WritePart::OF_ENTRIES.into_iter().zip(time.of_entry) {
        text.series(&[("part", part.name())], seconds);
    }
    let help = "How long the log core has waited for a CPU in the last minute, in waits of 20 ms or more.";
    text.single("ringd_recent_cpu_stall_seconds", Gauge, help, time.stalled);
}

fn put_deltas(text: &mut MetricsText, status: &Status) {
    let entries = status.counters.delta_entries;
    let saved = status.counters.delta_saved_bytes;
    let help = "Applied log entries that were delta entries.";
    text.single("ringd_delta_entries_total", Counter, help, entries as f64);
    let help = "Bytes by which the applied delta entries were shorter than the originals.";
    text.single("ringd_delta_saved_bytes_total", Counter, help, saved as f64);
}

fn put_cores(text: &mut MetricsText, activities: &ThreadStats) {
    let serve = activities
        .serve
        .iter()
        .map(|(name, activity)| (name.as_str(), activity));
    let cores: Vec<_> = serve.chain([(LOG, &activities.log)]).collect();
    text.family(
        "ringd_core_cpu_seconds_total",
        Counter,
        "CPU time used by a core's thread, in seconds.",
    );
    for (name, activity) in &cores {
        text.series(&[("core", name)], activity.clock.cpu_time().as_secs_f64());
    }
    text.family("ringd_core_turns_total", Counter, "Iterations of a core's event loop.");
    for (name, activity) in &cores {
        text.series(&[("core", name)], activity.iterations.get() as f64);
    }
}

/// Selects one gauge value of a mailbox.
type MailboxSelector = fn(&MailboxGauge) -> u64;

fn put_mailboxes(text: &mut MetricsText, mailboxes: &[MailboxGauge]) {
    let families: [(&str, MetricType, &str, MailboxSelector); 2] = [
        (
            "ringd_mailbox_messages",
            Gauge,
            "Messages queued in a mailbox between a serve core and another thread.",
            |mailbox| mailbox.gauge.messages() as u64,
        ),
        (
            "ringd_mailbox_refusals_total",
            Counter,
            "Number of messages that found a mailbox full and were delayed or dropped.",
            |mailbox| mailbox.gauge.refusals(),
        ),
    ];
    for (family, kind, help, number) in families {
        text.family(family, kind, help);
        for mailbox in mailboxes {
            let labels = [("core", mailbox.core.as_str()), ("mailbox", mailbox.name)];
            text.series(&labels, number(mailbox) as f64);
        }
    }
}

fn put_group_commits(text: &mut MetricsText, status: &Status) {
    let commits = &status.counters.group_commits;
    let families = [
        (
            "ringd_wal_batch_duration_seconds",
            "Latency of a WAL group commit, from the write until it is durable.",
            &commits.times,
        ),
        (
            "ringd_wal_batch_entries",
            "Entries per WAL group commit.",
            &commits.entries,
        ),
        ("ringd_wal_batch_bytes", "Bytes per WAL group commit.", &commits.bytes),
    ];
    for (family, help, histogram) in families {
        text.family(family, Histogram, help);
        text.histogram(&[], &histogram.buckets());
    }
}

fn put_page_caches(text: &mut MetricsText, cores: &[(&str, &CoreMetrics)], memory: Option<&MemoryUse>) {
    let of_cores = cores.iter();
    let of_cores = of_cores.map(|(name, core)| (*name, core.page_hits.get(), core.page_misses.get()));
    let of_log = memory.map(|memory| (LOG, memory.cache.hits, memory.cache.misses));
    let numbers: Vec<_> = of_cores.chain(of_log).collect();
    let help = "Page lookups that hit a core's page cache.";
    text.family("ringd_page_cache_hits_total", Counter, help);
    for (name, hits, _) in &numbers {
        text.series(&[("core", name)], *hits as f64);
    }
    let help = "Page lookups that missed a core's page cache.";
    text.family("ringd_page_cache_misses_total", Counter, help);
    for (name, _, misses) in &numbers {
        text.series(&[("core", name)], *misses as f64);
    }
}
