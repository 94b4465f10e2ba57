//! Everything that reports on calls: metrics, the slow request log, spans, and the [`CallObservers`].
//!
//! The `CallObservers` are off by default, and then cost a call one test of a flag when its request arrives and one
//! when it completes.

pub mod audit;
pub mod audit_record;
pub(super) mod call_metrics;
pub mod load;
pub(super) mod observe;
pub(super) mod request_prefix;
mod request_stats;
mod sampler;
pub(super) mod slow_log;
pub mod spans;

use super::call::caller::Caller;
use super::call::table::{CallState, Calls, RequestState};
use crate::method::Method;
use audit::Auditor;
use bytes::Bytes;
use load::{CallLoadTotals, LoadAccounting, SampledGrpcCall};
use request_prefix::has_keys;
use request_stats::RequestStats;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::outcome::Outcome;
use std::time::Duration;

/// The load accounting, audit log and `request stats` log of one serve core.
pub(crate) struct CallObservers {
    pub(super) load: LoadAccounting,
    pub(super) auditor: Option<Auditor>,
    /// The state for etcd's `request stats` log line; set only with `--log-level=debug`.
    stats: Option<RequestStats>,
}

impl CallObservers {
    pub(super) fn new(max_txn_operations: usize) -> CallObservers {
        CallObservers {
            load: LoadAccounting::default(),
            auditor: None,
            stats: tracing::enabled!(tracing::Level::DEBUG).then(|| RequestStats::new(max_txn_operations)),
        }
    }

    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.load.is_active() || self.sees_every_call()
    }

    /// Whether an observer that does not sample is active.
    #[inline]
    pub(super) fn sees_every_call(&self) -> bool {
        self.auditor.is_some() || self.stats.is_some()
    }

    /// Whether [`Self::received`] needs to be called. Load accounting counts most calls only as they complete.
    #[inline]
    pub(super) fn inspects_requests(&self, method: Method) -> bool {
        self.sees_every_call() || (method.streams_requests() && self.load.is_active())
    }

    /// Whether any observer needs to see encoded responses, through [`Self::response_encoded`].
    #[inline]
    pub(super) fn inspects_responses(&self) -> bool {
        self.stats.is_some()
    }

    /// A request message has arrived. The audit log is notified separately, because it needs the verified user.
    pub(super) fn received(&mut self, state: &CallState, message: &Bytes) {
        if let Some(stats) = &mut self.stats {
            stats.received(state, message);
        }
        if state.method.streams_requests()
            && let Some(weight) = self.load.sample(state.method, message.len(), Duration::ZERO)
        {
            let totals = CallLoadTotals {
                calls: weight,
                received_bytes: weight * message.len() as u64,
                ..CallLoadTotals::default()
            };
            self.load.record(&SampledGrpcCall::new(state, None, totals));
        }
    }

    /// The entry that a call proposed has been applied. The client may have gone.
    #[inline]
    fn applied(&mut self, caller: Caller, outcome: &Outcome) {
        if let Some(auditor) = &mut self.auditor {
            auditor.applied(caller.call, outcome);
        }
        if let Some(stats) = &mut self.stats {
            stats.applied(caller.call, outcome);
        }
    }

    /// A unary response, or a part of it that consists of whole fields, is about to be sent.
    pub(super) fn response_encoded(&mut self, caller: Caller, response: &[u8]) {
        if let Some(stats) = &mut self.stats {
            stats.response_encoded(caller.call, response);
        }
    }

    /// Passes a call's completion to the audit log and `request stats`; `result` is the response size in bytes, or the
    /// error. If the client has canceled the call, this is called again when its handler has finished.
    pub(super) fn completed(&mut self, calls: &Calls, caller: Caller, now: Duration, result: Result<usize, &Status>) {
        let state = calls.get(caller);
        let request = keyed_request(calls, caller);
        if let Some(auditor) = &mut self.auditor {
            auditor.completed(caller.call, state, request.map(|(start, _)| start), result.err());
        }
        if let (Some(stats), Some(state)) = (&mut self.stats, state) {
            let sent = result.map(|length| length.max(state.response_length));
            stats.completed(state, request, state.times.took(now), sent);
        }
    }

    /// Adds a completed call, which stands for `weight` calls, to load accounting.
    #[cold]
    pub(super) fn record_sampled_call(
        &mut self,
        calls: &Calls,
        caller: Caller,
        weight: u64,
        now: Duration,
        result: Result<usize, &Status>,
    ) {
        let Some(state) = calls.get(caller) else { return };
        let has_failed = result.is_err_and(|status| *status != Status::OK);
        let mut totals = CallLoadTotals {
            calls: weight,
            errors: weight * u64::from(has_failed),
            received_bytes: weight * state.request_length as u64,
            sent_bytes: weight * result.unwrap_or(0).max(state.response_length) as u64,
            ..CallLoadTotals::default()
        };
        if has_latency(state.method) {
            totals.latency_max_us = state.times.took(now).as_micros() as u64;
            (totals.timed_calls, totals.latency_sum_us) = (weight, weight * totals.latency_max_us);
            totals.waits_us[state.times.wait.reason as usize] = weight * state.times.wait.time.as_micros() as u64;
        }
        let heads = &calls.slow_log.prefixes;
        let key = keyed_request(calls, caller).and_then(|_| heads.main_key(caller.tag as usize, state.method));
        self.load.record(&SampledGrpcCall::new(state, key, totals));
    }
}

/// The first bytes and the length of an open call's request, if it names keys.
fn keyed_request(calls: &Calls, caller: Caller) -> Option<(&[u8], usize)> {
    // Until this call's request arrives, the stored leading bytes are still those of an earlier call's request.
    let state = calls.get(caller);
    state.filter(|state| state.request != RequestState::Awaiting && has_keys(state.method))?;
    calls.slow_log.prefixes.get(caller.tag as usize)
}

/// Whether calls of this method reflect the member's latency. Calls of other methods block by design.
fn has_latency(method: Method) -> bool {
    !method.is_endless() && !matches!(method, Method::Lock | Method::Campaign | Method::Load)
}
