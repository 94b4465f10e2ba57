//! Passes calls to the [observers](super) (load accounting, audit log, `request stats`), and runs their timers and load
//! measurements.

use super::audit::is_audited;
use super::load::LoadReport;
use super::slow_log::RaftWaitProgress;
use crate::core::CallParts;
use crate::core::access::credentials::Credentials;
use crate::core::call::caller::Caller;
use crate::core::call::table::address_text;
use crate::core::watch::watches::Watches;
use crate::limits::diagnostics::{LOAD_WATCHES_MAX, USER_NAME_BYTES_MAX};
use crate::method::Method;
use bytes::Bytes;
use ringd_grpc_server::ClientInfo;
use ringd_keys::PREFIX_BYTES_MAX;
use ringd_keys::truncated;
use ringd_log_core::mailbox::rpc::AppliedProposal;
use ringd_proto::ringdpb::LaggingWatch;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

/// A call that is refused because of its headers, and so never has a `CallState`.
pub struct RefusedCall {
    pub(in crate::core) method: Method,
    pub(in crate::core) credentials: Rc<Credentials>,
}

impl CallParts<'_> {
    /// Passes a request message to load accounting, the audit log and `request stats`.
    pub(in crate::core) fn observe_request(&mut self, caller: Caller, method: Method, message: &Bytes) {
        // The user is resolved now, because the call itself may delete the user or invalidate the token.
        let user = (self.observers.auditor.is_some() && is_audited(method)).then(|| self.auth(caller).user_name());
        let Some(state) = self.calls.get(caller) else { return };
        if let (Some(auditor), Some(user)) = (&mut self.observers.auditor, user) {
            auditor.received(state, &user, message, self.env.settings.requests.max_txn_operations);
        }
        self.observers.received(state, message);
    }

    /// Passes a call that was refused because of its headers to the audit log.
    #[cold]
    pub(in crate::core) fn observe_refusal(&mut self, call: &RefusedCall, client: &ClientInfo, status: &Status) {
        if let Some(auditor) = self.observers.auditor.as_mut().filter(|_| is_audited(call.method)) {
            self.authenticator
                .verify_token(&call.credentials, self.reads.index.pin().view());
            auditor.rejected(call.method, call.credentials.known_user(), client, status);
        }
    }

    /// Notifies the audit log that a request reaches its handler. If it was delayed, its user may be known only now.
    pub(in crate::core) fn observe_dispatch(&mut self, caller: Caller, method: Method) {
        let auditor = self.observers.auditor.as_mut().filter(|_| is_audited(method));
        if let (Some(auditor), Some(state)) = (auditor, self.calls.get(caller)) {
            let pinned = self.reads.index.pin();
            self.authenticator.verify_token(&state.credentials, pinned.view());
            auditor.dispatched(state, pinned.view().permissions.is_some());
        }
    }

    /// Records that a call's proposal was applied, for the metrics, the slow request log and the observers.
    pub(crate) fn observe_apply(&mut self, caller: Caller, applied: &AppliedProposal, at: Duration) {
        let AppliedProposal { apply_time, wait, .. } = *applied;
        self.calls.add_wait(caller, wait);
        if let Some(state) = self.calls.get(caller) {
            let times = &self.env.metrics.apply_times[state.method as usize];
            times[usize::from(applied.outcome.result.is_ok())].observe(apply_time, 1);
        }
        let progress = RaftWaitProgress::Applied {
            at,
            apply_time,
            largest_part: self.env.settings.member.raft_status.largest_write_part(),
        };
        self.calls.set_progress(caller, progress);
        self.observers.applied(caller, &applied.outcome);
    }

    /// Starts the load measurements that were requested, and expires audit records. Called periodically.
    pub(in crate::core) fn tick_observers(&mut self, watches: &mut Watches, now: Duration) {
        if let Some(auditor) = &mut self.observers.auditor {
            auditor.expire(now.saturating_sub(2 * self.env.settings.requests.timeout));
        }
        self.observers.load.tick(now);
        while let Some(request) = self.observers.load.next_request() {
            // First account for the bytes that watches have already sent, so that the new measurement excludes them.
            self.record_watch_traffic(watches);
            let duration = request.duration;
            let report = request.report.clone();
            if let Some(core) = self.env.handle()
                && self.observers.load.start(request)
            {
                serve::spawn(async move {
                    serve::sleep(duration).await;
                    core.with_watches(|parts, watches| parts.finish_measurement(watches, &report));
                });
            }
        }
    }

    /// Passes a completed call to the observers. Inlined, so that a call that only load accounting could want, and that
    /// its sampler skips, costs no function call.
    #[inline]
    pub(in crate::core) fn observe_completion(
        &mut self,
        caller: Caller,
        now: Duration,
        result: Result<usize, &Status>,
    ) {
        if self.observers.sees_every_call() {
            if let Some(state) = self.calls.get(caller).filter(|_| result.is_err()) {
                // The call may have failed before anything needed its user.
                self.authenticator
                    .verify_token(&state.credentials, self.reads.index.pin().view());
            }
            self.observers.completed(self.calls, caller, now, result);
        }
        let Some(state) = self.calls.get(caller) else { return };
        // The messages of a request stream were counted as they arrived.
        if state.method.streams_requests() {
            return;
        }
        let sent = result.unwrap_or(0).max(state.response_length);
        let took = state.times.took(now);
        if let Some(weight) = (self.observers.load).sample(state.method, state.request_length + sent, took) {
            (self.observers).record_sampled_call(self.calls, caller, weight, now, result);
        }
    }

    /// Adds the bytes sent by a watch stream that is about to close to load accounting.
    #[cold]
    pub(in crate::core) fn record_closing_watch(&mut self, watches: &mut Watches, caller: Caller) {
        if let Some(state) = self.calls.get(caller).filter(|state| state.method == Method::Watch) {
            let bytes = watches.take_sent_bytes(caller.tag);
            self.observers.load.record_watch_bytes(state, bytes);
        }
    }

    fn record_watch_traffic(&mut self, watches: &mut Watches) {
        for (stream, bytes) in watches.take_all_sent_bytes() {
            if let Some(state) = self.calls.by_tag(stream) {
                self.observers.load.record_watch_bytes(state, bytes);
            }
        }
    }

    fn finish_measurement(&mut self, watches: &mut Watches, report: &Weak<LoadReport>) {
        self.record_watch_traffic(watches);
        let (Some(mut load), Some(report)) = (self.observers.load.finish(report), report.upgrade()) else {
            return;
        };
        let revision = self.reads.index.pin().view().revision;
        for lag in watches.lagging(revision, LOAD_WATCHES_MAX) {
            let Some(state) = self.calls.by_tag(lag.stream) else {
                continue;
            };
            load.lagging_watches.push(LaggingWatch {
                key: Bytes::copy_from_slice(truncated(lag.key, PREFIX_BYTES_MAX)),
                address: address_text(state.address),
                user: Bytes::copy_from_slice(truncated(state.known_user().as_bytes(), USER_NAME_BYTES_MAX)),
                revisions_behind: lag.revisions,
                blocked: lag.is_blocked,
            });
        }
        report.get_or_init(|| Some(load));
    }
}
