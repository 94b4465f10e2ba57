//! The slow request log: etcd's "apply request took too long", extended by the time spent in each phase, and its
//! warning "request stats".
//!
//! A fast call costs one comparison. The log is rate-limited, because a slow disk delays many calls at once.

use super::call_metrics::CallTimestamps;
use super::request_prefix::{InFlightRequestHeads, has_keys, is_slow_logged, request_text};
use crate::counters::CoreMetrics;
use crate::limits::diagnostics::USER_NAME_BYTES_MAX;
use crate::method::Method;
use ringd_flow::WaitReason;
use ringd_keys::{printable, truncated};
use ringd_log_core::write_time::WritePart;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::date::timestamp;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tracing::field;

/// Rate limit for slow-request log lines, per serve core.
const API_SLOW_LINES_PER_SECOND: u32 = 10;

/// Whether a call's wait for ReadIndex or for apply has ended, and when.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum RaftWaitProgress {
    /// The call is still waiting for raft, or did not need to wait.
    #[default]
    Pending,
    /// ReadIndex completed at this time, so the read could proceed.
    Readable(Duration),
    /// A write was applied.
    Applied {
        /// When the serve core received the result of the write.
        at: Duration,
        /// Time spent applying the write.
        apply_time: Duration,
        /// What the writes of that moment have waited for most.
        largest_part: WritePart,
    },
}

/// Rate-limits the lines of the slow request log per second.
#[derive(Default)]
struct SlowLogLimiter {
    /// The start of the current one-second rate limit window.
    since: Duration,
    logged: u32,
    /// Slow requests that were not logged since the last line.
    suppressed: u64,
}

impl SlowLogLimiter {
    /// Applies the slow log's rate limit. `None` if this line must be suppressed; otherwise the number of lines
    /// suppressed since the last logged one.
    fn admit(&mut self, now: Duration) -> Option<u64> {
        if now.saturating_sub(self.since) >= Duration::from_secs(1) {
            (self.since, self.logged) = (now, 0);
        }
        if self.logged == API_SLOW_LINES_PER_SECOND {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// A call's latency, split into phases.
#[derive(Debug, Default, PartialEq, Eq)]
struct LatencyPhases {
    /// Time spent waiting for ReadIndex.
    read_index: Option<Duration>,
    /// Time until the write was committed and durable in the local WAL.
    commit: Option<Duration>,
    /// Time until the write was applied, including any wait for a checkpoint.
    apply: Option<Duration>,
    /// Time until the response was encoded.
    respond: Option<Duration>,
}

impl LatencyPhases {
    fn of(is_read: bool, received: Duration, took: Duration, progress: RaftWaitProgress) -> LatencyPhases {
        let respond = |at: Duration| Some((received + took).saturating_sub(at));
        match progress {
            RaftWaitProgress::Readable(at) => LatencyPhases {
                read_index: Some(at.saturating_sub(received)),
                respond: respond(at),
                ..LatencyPhases::default()
            },
            RaftWaitProgress::Applied { at, apply_time, .. } => {
                let waited = at.saturating_sub(received);
                let apply = apply_time.min(waited);
                LatencyPhases {
                    commit: Some(waited - apply),
                    apply: Some(apply),
                    respond: respond(at),
                    ..LatencyPhases::default()
                }
            }
            RaftWaitProgress::Pending if is_read => LatencyPhases {
                respond: Some(took),
                ..LatencyPhases::default()
            },
            RaftWaitProgress::Pending => LatencyPhases {
                commit: Some(took),
                ..LatencyPhases::default()
            },
        }
    }
}

/// A call that exceeded the slow request threshold.
pub(in crate::core) struct SlowCall<'a> {
    pub tag: usize,
    /// Formats the client's address.
    pub remote: &'a dyn Fn() -> String,
    pub user: &'a str,
    pub method: Method,
    pub times: CallTimestamps,
    pub progress: RaftWaitProgress,
    /// The size of the response, or the error.
    pub result: Result<usize, &'a Status>,
}

/// The slow request log of one serve core.
pub(in crate::core) struct SlowLog {
    /// `--warning-apply-duration`.
    threshold: Duration,
    pub prefixes: InFlightRequestHeads,
    limiter: SlowLogLimiter,
    /// `--warning-unary-request-duration`.
    unary_threshold: Duration,
    unary_limiter: SlowLogLimiter,
}

impl SlowLog {
    pub(crate) fn new(threshold: Duration, unary_threshold: Duration) -> SlowLog {
        SlowLog {
            threshold,
            prefixes: InFlightRequestHeads::default(),
            limiter: SlowLogLimiter::default(),
            unary_threshold,
            unary_limiter: SlowLogLimiter::default(),
        }
    }

    /// Keeps the start of a request, in case its call turns out slow or is sampled.
    pub(crate) fn record_request(&mut self, tag: usize, method: Method, request: &[u8]) {
        if has_keys(method) || is_slow_logged(method) {
            self.prefixes.record(tag, request);
        }
    }

    pub(crate) fn is_slow(&self, times: &CallTimestamps, now: Duration) -> bool {
        times.took(now) > self.threshold.min(self.unary_threshold)
    }

    /// Counts and logs a slow call that completed `now`.
    #[cold]
    pub(crate) fn log(&mut self, call: SlowCall<'_>, now: Duration, metrics: &CoreMetrics) {
        let took = call.times.took(now);
        // `Load` samples for as long as it is asked to, and must not make the doctor set off alerts on slow requests.
        let is_watched = call.method.is_unary() && call.method != Method::Load;
        // At debug level, every call has a `request stats` line already.
        if took > self.unary_threshold && is_watched && !tracing::enabled!(tracing::Level::DEBUG) {
            self.log_stats(&call, now);
        }
        if took > self.threshold {
            self.log_phases(call, now, metrics);
        }
    }

    /// Omits etcd's counts of operations and keys, because every fast call would have to collect them too.
    fn log_stats(&mut self, call: &SlowCall<'_>, now: Duration) {
        let Some(suppressed) = self.unary_limiter.admit(now) else {
            return;
        };
        let took = call.times.took(now);
        let wall_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (service, name) = call.method.path();
        let request = self.prefixes.get(call.tag).filter(|_| has_keys(call.method));
        let content = request.map(|(start, length)| request_text(call.method, start, length));
        tracing::warn!(
            "start time" = timestamp(wall_time.saturating_sub(took)),
            "time spent" = ?took,
            remote = (call.remote)(),
            "response type" = format!("/{service}/{name}"),
            "request size" = request.map_or(-1, |(_, length)| length as i64),
            "response size" = request.map_or(-1, |_| call.result.unwrap_or(0) as i64),
            "request content" = content.unwrap_or_default(),
            "not-logged" = (suppressed > 0).then_some(suppressed),
            "request stats"
        );
    }

    fn log_phases(&mut self, call: SlowCall<'_>, now: Duration, metrics: &CoreMetrics) {
        let SlowCall {
            tag,
            remote,
            user,
            method,
            times,
            progress,
            result,
        } = call;
        if !is_slow_logged(method) {
            return;
        }
        let is_read = method == Method::Range || matches!(progress, RaftWaitProgress::Readable(_));
        // As in etcd, a write's wait for its commit is no slow apply.
        let is_slow_apply =
            matches!(progress, RaftWaitProgress::Applied { apply_time, .. } if apply_time > self.threshold);
        metrics.slow.add(u64::from(is_read || is_slow_apply));
        let Some(suppressed) = self.limiter.admit(now) else {
            return;
        };
        let took = times.took(now);
        let phases = LatencyPhases::of(is_read, times.received, took, progress);
        let cause = match progress {
            RaftWaitProgress::Applied { largest_part, .. } => Some(largest_part.name()),
            RaftWaitProgress::Pending | RaftWaitProgress::Readable(_) => None,
        };
        let has_waited = !times.wait.time.is_zero();
        tracing::warn!(
            took = ?took,
            "expected-duration" = ?self.threshold,
            prefix = match method {
                Method::Range => "read-only range ",
                _ if is_read => "read-only txn ",
                _ => "",
            },
            request = self.prefixes.text(tag, method),
            response = result.map(|length| format!("size:{length}")).unwrap_or_default(),
            error = result.err().map(|status| &*status.message),
            remote = remote(),
            user = (!user.is_empty()).then(|| printable(truncated(user.as_bytes(), USER_NAME_BYTES_MAX))),
            cause,
            waited = has_waited.then(|| field::debug(times.wait.time)),
            "waited-for" = has_waited.then_some(WaitReason::NAMES[times.wait.reason as usize]),
            "read-index" = phases.read_index.map(field::debug),
            commit = phases.commit.map(field::debug),
            apply = phases.apply.map(field::debug),
            respond = phases.respond.map(field::debug),
            "not-logged" = (suppressed > 0).then_some(suppressed),
            "apply request took too long"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn limiter_caps_lines_and_reports_the_suppressed_count() {
        let mut lines = SlowLogLimiter::default();
        let logged = (0..API_SLOW_LINES_PER_SECOND + 7).filter_map(|_| lines.admit(SECOND / 2));
        assert_eq!(logged.collect::<Vec<_>>(), vec![0; API_SLOW_LINES_PER_SECOND as usize]);
        assert_eq!(lines.admit(SECOND), Some(7));
        assert_eq!(lines.admit(SECOND), Some(0));
    }

    #[test]
    fn phases_add_up_to_the_total() {
        let applied = |apply_time| RaftWaitProgress::Applied {
            at: 4 * SECOND,
            largest_part: WritePart::Apply,
            apply_time,
        };
        let table = [
            (true, RaftWaitProgress::Pending, [None, None, None, Some(5)]),
            (false, RaftWaitProgress::Pending, [None, Some(5), None, None]),
            (
                true,
                RaftWaitProgress::Readable(3 * SECOND),
                [Some(2), None, None, Some(3)],
            ),
            (false, applied(SECOND), [None, Some(2), Some(1), Some(2)]),
            (false, applied(9 * SECOND), [None, Some(0), Some(3), Some(2)]),
        ];
        for (is_read, progress, expected) in table {
            let phases = LatencyPhases::of(is_read, SECOND, 5 * SECOND, progress);
            let found = [phases.read_index, phases.commit, phases.apply, phases.respond];
            assert_eq!(
                found,
                expected.map(|seconds| seconds.map(|seconds| seconds * SECOND)),
                "{progress:?}"
            );
        }
    }
}
