//! The calls that follow their connection to another serve core: watch streams, keep-alive streams without a pending
//! renewal, and calls whose request has not arrived yet. No task and no reply of the log core refers to those.

use super::caller::Caller;
use super::table::{CallState, RequestState, WatchOwner};
use crate::core::ApiCore;
use crate::core::access::credentials::{Credentials, UserAtCallStart, VerifiedUser};
use crate::core::observers::call_metrics::CallTimestamps;
use crate::core::observers::slow_log::RaftWaitProgress;
use crate::core::observers::spans::SpanContext;
use crate::core::watch::watches::MovedWatches;
use crate::leases::requests::LeaseRequests;
use crate::method::Method;
use ringd_flow::Flow;
use ringd_grpc_server::{Call, CallMover, ConnectionKey, MoveReadiness, Net};
use ringd_reactor::limits::placement::{MOVE_DRAIN_TIMEOUT, MOVED_CALLS_MAX};
use std::cell::OnceCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// A call between two serve cores: its [`CallState`] and [`Credentials`], without the values that cannot leave their
/// thread.
pub struct MovedCall {
    method: Method,
    flow: Flow,
    request: RequestState,
    paused: bool,
    times: CallTimestamps,
    address: Option<SocketAddr>,
    request_length: usize,
    response_length: usize,
    deadline: Option<Duration>,
    has_version: bool,
    is_go_client: bool,
    wants_leader: bool,
    allows_stale: bool,
    span_context: Option<Box<SpanContext>>,
    watcher: WatchOwner,
    token: Option<Box<[u8]>>,
    common_name: Option<Box<str>>,
    verified: OnceCell<VerifiedUser>,
    pinned: Option<UserAtCallStart>,
    watches: Option<MovedWatches>,
}

impl CallMover for ApiCore {
    type Moved = MovedCall;

    fn readiness(
        &mut self,
        connection: ConnectionKey,
        calls: impl Iterator<Item = (Call, u64)>,
        now: Duration,
    ) -> MoveReadiness {
        // Each core ends the streams that require a leader only once, which a moving stream could miss.
        let has_leader = self.env.leader() != 0 && self.is_serving();
        let is_paused = self.leases.has_paused(connection);
        if !has_leader || is_paused || !self.delayed.is_empty() || self.call_parts().has_stale_input(connection, now) {
            return MoveReadiness::Bound;
        }
        let mut readiness = MoveReadiness::Ready;
        let mut watches = 0;
        for caller in calls.map(|(call, tag)| Caller { call, tag }) {
            let Some(state) = self.calls.get(caller) else { continue };
            watches += self.watches.watch_count(caller);
            match state.method {
                _ if state.request == RequestState::Awaiting => {}
                Method::Watch if !self.watches.is_busy(caller) && watches <= MOVED_CALLS_MAX => {}
                Method::LeaseKeepAlive if state.leases.count() == 0 => {}
                method if method.is_endless() && method != Method::LeaseKeepAlive => return MoveReadiness::Bound,
                Method::Lock | Method::Campaign | Method::Snapshot => return MoveReadiness::Bound,
                _ if state.response_length > 0 || now > state.times.received + MOVE_DRAIN_TIMEOUT => {
                    readiness = MoveReadiness::Busy;
                }
                _ => readiness = readiness.max(MoveReadiness::Draining),
            }
        }
        readiness
    }

    fn release(&mut self, call: Call, tag: u64) -> Option<MovedCall> {
        let caller = Caller { call, tag };
        if self.observers.is_active() {
            let (mut parts, watches) = self.watch_parts();
            parts.record_closing_watch(watches, caller);
        }
        let state = self.calls.get_mut(caller)?;
        let moved = MovedCall {
            method: state.method,
            flow: state.flow,
            request: std::mem::replace(&mut state.request, RequestState::Awaiting),
            paused: state.paused,
            times: state.times,
            address: state.address,
            request_length: state.request_length,
            response_length: state.response_length,
            deadline: state.deadline,
            has_version: state.has_version,
            is_go_client: state.is_go_client,
            wants_leader: state.wants_leader,
            allows_stale: state.allows_stale,
            span_context: state.span_context.take(),
            watcher: std::mem::take(&mut state.watcher),
            token: state.credentials.token.clone(),
            common_name: state.credentials.common_name.as_deref().map(Box::from),
            verified: state.credentials.verified.clone(),
            pinned: state.credentials.pinned.clone(),
            watches: (state.method == Method::Watch).then(|| self.watches.release(caller, &self.env.metrics)),
        };
        self.calls.remove(caller);
        Some(moved)
    }

    fn arrived(&mut self, net: &Net) {
        // This serve core may have been asleep, and must not serve an older store than the one that the connection has
        // left.
        self.follow_store();
        self.authenticator.set_time(net.now());
        self.env.metrics.moved_connections.add(1);
    }

    fn adopt(&mut self, net: &mut Net, call: Call, moved: MovedCall) -> u64 {
        let caller = self.calls.insert(CallState {
            call,
            method: moved.method,
            flow: moved.flow,
            parent: None,
            proposal: None,
            request: moved.request,
            leases: LeaseRequests::default(),
            paused: moved.paused,
            times: moved.times,
            progress: RaftWaitProgress::Pending,
            address: moved.address,
            certificate: net.peer(call.connection).and_then(|peer| peer.common_name.clone()),
            request_length: moved.request_length,
            response_length: moved.response_length,
            deadline: moved.deadline,
            writable: None,
            has_version: moved.has_version,
            is_go_client: moved.is_go_client,
            redials: false,
            wants_leader: moved.wants_leader,
            allows_stale: moved.allows_stale,
            span_context: moved.span_context,
            credentials: Rc::new(Credentials {
                are_logins_applied: false.into(),
                token: moved.token,
                common_name: moved.common_name.map(Rc::from),
                verified: moved.verified,
                pinned: moved.pinned,
            }),
            watcher: moved.watcher,
            charge: net.charge(call.connection, 0),
        });
        if let Some(watches) = moved.watches {
            if watches.stream.expects_waits() {
                self.log.subscribe_to_hints(net.now());
            }
            let pinned = self.reads.index.pin();
            self.watches.adopt(caller, watches, pinned.view(), &self.env.metrics);
            self.watches.charge(&mut self.calls, caller);
        }
        if matches!(moved.method, Method::Watch | Method::LeaseKeepAlive) {
            // The stream may have been paused, to be resumed by the other core once that had memory.
            caller.request_writable(net);
        }
        caller.tag
    }
}
