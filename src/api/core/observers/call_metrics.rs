//! The request metrics of one serve core.
//!
//! The gRPC counters follow etcd's `grpc_prometheus` interceptor:
//! * a unary call counts one sent message, even if it failed;
//! * the end of a request stream counts as one more received message;
//! * a call that its client abandoned has the status Canceled, or DeadlineExceeded if its deadline had passed.
//!
//! Unary latency runs from the loop iteration that received the request to the one that starts sending the response. It
//! therefore needs no extra clock reads, and does not depend on how fast the client reads.

use crate::counters::{CoreMetrics, Registry};
use crate::method::Method;
use ringd_flow::Wait;
use ringd_rpc::grpc::Code;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// A gRPC call that completed in this event loop iteration.
pub(in crate::core) struct CompletedCall {
    pub method: Method,
    pub code: Code,
    pub times: CallTimestamps,
}

/// The timestamps of a call.
#[derive(Clone, Copy)]
pub(in crate::core) struct CallTimestamps {
    /// When the call started.
    pub started: Duration,
    /// When the call's latest request message arrived.
    pub received: Duration,
    /// When a response that is sent in parts started. `None` if the response was sent as the call completed.
    pub responded: Option<Duration>,
    /// How long the call has waited for its turn.
    pub wait: Wait,
}

impl CallTimestamps {
    /// The timestamps of a call that starts `now`.
    pub(crate) fn new(now: Duration) -> CallTimestamps {
        CallTimestamps {
            started: now,
            received: now,
            responded: None,
            wait: Wait::default(),
        }
    }

    /// The latency of a call that completes `now`.
    pub(super) fn took(&self, now: Duration) -> Duration {
        self.responded.unwrap_or(now).saturating_sub(self.received)
    }
}

/// One serve core's part of the metrics registry.
#[derive(Clone)]
pub(crate) struct LocalMetrics {
    registry: Arc<Registry>,
    core: usize,
}

impl Deref for LocalMetrics {
    type Target = CoreMetrics;

    fn deref(&self) -> &CoreMetrics {
        self.registry.core(self.core)
    }
}

impl LocalMetrics {
    pub(in crate::core) fn new(registry: Arc<Registry>, core: usize) -> LocalMetrics {
        LocalMetrics { registry, core }
    }

    pub(in crate::core) fn count_received(&self, method: Method, length: usize) {
        let metrics = &**self;
        metrics.methods[method as usize].received.add(1);
        metrics.received_bytes.add(length as u64);
    }

    pub(crate) fn count_sent_bytes(&self, length: usize) {
        self.sent_bytes.add(length as u64);
    }

    pub(in crate::core) fn count_started(&self, method: Method) {
        self.methods[method as usize].started.add(1);
    }

    /// Counts a sent message of a stream.
    pub(crate) fn count_streamed(&self, method: Method, length: usize) {
        self.methods[method as usize].sent.add(1);
        self.count_sent_bytes(length);
    }

    /// Counts the calls that completed in this loop iteration, whose responses are flushed `now`.
    pub(in crate::core) fn count_completed(&self, calls: impl Iterator<Item = CompletedCall>, now: Duration) {
        let core = &**self;
        for CompletedCall { method, code, times } in calls {
            let metrics = &core.methods[method as usize];
            metrics.handled[code as usize].add(1);
            // As in etcd's metrics, the end of a request stream counts as a received message.
            metrics.received.add(u64::from(method.streams_requests()));
            let time = times.took(now);
            match method {
                Method::Range | Method::RangeStream => core.range_times[usize::from(code == Code::Ok)].observe(time, 1),
                Method::HashKv => core.hash_kv_times.observe(time, 1),
                Method::Hash => core.hash_times.observe(time, 1),
                Method::Defragment if code == Code::Ok => core.defragment_times.observe(time, 1),
                Method::Snapshot if code == Code::Ok => {
                    core.snapshot_times.observe(now.saturating_sub(times.received), 1)
                }
                _ => {}
            }
            if let Some(handling) = &metrics.handling {
                // etcd times a stream from the start of the call.
                let of_stream = now.saturating_sub(times.started);
                handling.observe(if method.is_unary() { time } else { of_stream }, 1);
            }
            if method.streams_responses() {
                continue;
            }
            metrics.sent.add(1);
            if code == Code::Ok {
                metrics.succeeded.observe(time);
            } else {
                metrics.failed.observe(time);
            }
        }
    }
}
