//! Request metrics of a serve core.
//!
//! The gRPC counters follow etcd's `grpc_prometheus` interceptor:
//! * a unary call counts one sent message, even if it failed;
//! * the end of a request stream counts as one more received message;
//! * a call that its client abandoned has the status Canceled, or DeadlineExceeded if its deadline had passed.
//!
//! Unary latency runs from the loop iteration that received the request to the one that starts sending the response. It
//! therefore needs no extra clock reads, and does not depend on how fast the client reads.

use super::ApiCore;
use crate::api::method::Method;
use crate::grpc::Code;
use crate::metrics::CoreMetrics;
use crate::net::Net;
use std::time::Duration;

/// A call that completed in this loop iteration.
pub(super) struct CompletedCall {
    pub method: Method,
    pub code: Code,
    pub times: CallTimes,
}

/// The timestamps of a call.
#[derive(Clone, Copy)]
pub(super) struct CallTimes {
    /// When the call started.
    pub started: Duration,
    /// When its latest request message arrived.
    pub received: Duration,
    /// When a response that is sent in parts started. `None` if the response was sent as the call completed.
    pub answered: Option<Duration>,
}

impl CallTimes {
    /// The timestamps of a call that starts `now`.
    pub fn beginning(now: Duration) -> CallTimes {
        CallTimes {
            started: now,
            received: now,
            answered: None,
        }
    }

    /// The latency of a call that completes `now`.
    pub fn took(&self, now: Duration) -> Duration {
        self.answered.unwrap_or(now).saturating_sub(self.received)
    }
}

impl ApiCore {
    /// What this core counts.
    pub(in crate::api) fn metrics(&self) -> &CoreMetrics {
        self.settings.metrics.core(self.number)
    }

    pub(super) fn count_received(&self, method: Method, length: usize) {
        let metrics = self.metrics();
        metrics.methods[method as usize].received.add(1);
        metrics.received_bytes.add(length as u64);
    }

    pub(in crate::api) fn count_sent_bytes(&self, length: usize) {
        self.metrics().sent_bytes.add(length as u64);
    }

    /// A call began.
    pub(super) fn count_started(&self, method: Method) {
        self.metrics().methods[method as usize].started.add(1);
    }

    /// A message of a stream was sent.
    pub(in crate::api) fn count_streamed(&self, method: Method, length: usize) {
        self.metrics().methods[method as usize].sent.add(1);
        self.count_sent_bytes(length);
    }

    /// Tells what this core holds of the memory budget, from time to time, and drops what is of no use any more.
    pub fn count_memory(&self, net: &Net) {
        self.pages.shed(self.index.pin().view());
        let (metrics, pages) = (self.metrics(), self.pages.cache().usage());
        let (held, limits) = net.memory();
        metrics.answers.set(held.responses, limits.responses);
        metrics.requests.set(held.requests, limits.requests);
        metrics.page_cache.set(pages.bytes, pages.capacity);
        metrics.page_hits.set(pages.hits);
        metrics.page_misses.set(pages.misses);
    }

    /// Calls that have ended in this turn so far.
    pub(in crate::api) fn calls_of_turn(&self) -> usize {
        self.calls.ended.len()
    }

    /// The turn is over: what was answered in it goes out now.
    pub(super) fn count_ended(&mut self, now: Duration) {
        let core = self.settings.metrics.core(self.number);
        for CompletedCall { method, code, times } in self.calls.ended.drain(..) {
            let metrics = &core.methods[method as usize];
            metrics.handled[code as usize].add(1);
            // The end of what a caller sends counts as a message.
            metrics.received.add(u64::from(method.streams_requests()));
            let time = times.took(now);
            match method {
                Method::Range | Method::RangeStream => core.range_times[usize::from(code == Code::Ok)].observe(time, 1),
                Method::HashKv => core.hash_kv_times.observe(time, 1),
                Method::Hash => core.hash_times.observe(time, 1),
                _ => {}
            }
            if let Some(handling) = &metrics.handling {
                // etcd's handler of a stream begins with the call.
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
