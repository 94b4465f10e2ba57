//! Counts and logs the spans that do not reach the collector.

use crate::unary_call::CallError;
use ringd_config::values::NetAddress;
use ringd_reactor::mailbox::MailboxStatsProbe;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Minimum interval between warnings about dropped spans.
const SPANS_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Counts dropped spans. The main thread shares it, because the process may exit while an export request hangs.
pub(super) struct DroppedTraceSpanCounter {
    collector: NetAddress,
    /// The statistics of each thread's span queue, which count overflows.
    gauges: Vec<MailboxStatsProbe>,
    counts: Mutex<DroppedTraceSpanCounts>,
}

#[derive(Default)]
struct DroppedTraceSpanCounts {
    /// The number of spans that were sent, but that the collector has not accepted.
    undelivered: u64,
    /// The number of dropped spans logged so far, and when it was last logged.
    logged: u64,
    logged_at: Option<Instant>,
}

impl DroppedTraceSpanCounter {
    pub(super) fn new(collector: NetAddress, gauges: Vec<MailboxStatsProbe>) -> DroppedTraceSpanCounter {
        DroppedTraceSpanCounter {
            collector,
            gauges,
            counts: Mutex::default(),
        }
    }

    /// Counts the spans of a request as dropped until the collector accepts them.
    pub(super) fn record_sent(&self, spans: u64) {
        self.counts().undelivered += spans;
    }

    pub(super) fn record_delivered(&self, spans: u64) {
        self.counts().undelivered -= spans;
    }

    /// Logs the number of newly dropped spans, subject to a rate limit. It is called between requests.
    pub(super) fn log_if_due(&self, error: Option<&CallError>) {
        let logged_at = self.counts().logged_at;
        if logged_at.is_none_or(|at| at.elapsed() >= SPANS_WARNING_INTERVAL) {
            self.log(0, error);
        }
    }

    /// Logs the number of newly dropped spans, including those that are still queued.
    pub(super) fn log_at_exit(&self, error: Option<&CallError>) {
        self.log(self.gauges.iter().map(|gauge| gauge.messages() as u64).sum(), error);
    }

    fn log(&self, queued: u64, error: Option<&CallError>) {
        let mut counts = self.counts();
        let lost = counts.undelivered + queued + self.gauges.iter().map(MailboxStatsProbe::refusals).sum::<u64>();
        if lost <= counts.logged {
            return;
        }
        let (collector, spans) = (&self.collector, lost - counts.logged);
        let error = error.map(|error| error.to_string());
        tracing::warn!(
            %collector,
            spans,
            error,
            "dropped tracing spans: the collector is unreachable or too slow, or rejects them"
        );
        (counts.logged, counts.logged_at) = (lost, Some(Instant::now()));
    }

    fn counts(&self) -> MutexGuard<'_, DroppedTraceSpanCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
