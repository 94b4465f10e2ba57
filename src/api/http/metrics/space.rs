//! The metrics of the quota, of refused writes and of checkpoints.

use ringd_log_core::counters::{CheckpointReason, Refusal};
use ringd_log_core::mailbox::messages::Status;
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::MetricsText;
use std::time::Duration;

/// `now` is the time on the log core's clock.
pub(super) fn put(text: &mut MetricsText, status: &Status, now: Duration) {
    let counters = &status.counters;
    let help = "The data and its history, as --quota-backend-bytes counts them.";
    text.single("ringd_data_bytes", Gauge, help, status.data_bytes as f64);
    let help = "1 while recent compactions show that the history is disposable, so that it may be compacted early.";
    text.single(
        "ringd_history_disposable",
        Gauge,
        help,
        f64::from(status.is_history_disposable),
    );
    let help = "Compactions that a member has proposed because history was about to exhaust a limit.";
    text.single(
        "ringd_early_compactions_total",
        Counter,
        help,
        counters.early_compactions as f64,
    );
    let help = "Time since the last early compaction, or since startup if there has been none.";
    let age = now.saturating_sub(counters.early_compacted_at.unwrap_or_default());
    text.single("ringd_early_compaction_age_seconds", Gauge, help, age.as_secs_f64());
    let help = "Writes that this member has refused for lack of capacity, by reason.";
    text.family("ringd_refused_writes_total", Counter, help);
    for (reason, count) in Refusal::NAMES.into_iter().zip(counters.refusals) {
        text.series(&[("reason", reason)], count as f64);
    }
    text.family(
        "ringd_checkpoints_total",
        Counter,
        "Checkpoints begun, by kind and reason.",
    );
    for ((kind, reason), count) in CheckpointReason::NAMES.into_iter().zip(counters.checkpoints) {
        text.series(&[("kind", kind), ("reason", reason)], count as f64);
    }
}
