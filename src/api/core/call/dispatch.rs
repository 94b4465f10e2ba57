//! Entry point for events from connections: admits calls and dispatches their messages to the services.

use super::caller::Caller;
use super::table::{CallState, RequestState, WatchOwner};
use crate::core::ApiCore;
use crate::core::access::admission::CallAdmission;
use crate::core::access::credentials::Credentials;
use crate::core::access::delayed::{Awaited, DelayedRequest};
use crate::core::log::submit::read_index;
use crate::core::observers::observe::RefusedCall;
use crate::core::observers::request_prefix::has_keys;
use crate::core::observers::spans::SpanContext;
use crate::error;
use crate::http::access;
use crate::http::response::ListenerRole;
use crate::limits::REPLACED_STORE_GRACE;
use crate::method::Method;
use bytes::Bytes;
use ringd_grpc_server::limits::NET_TICK;
use ringd_grpc_server::{Call, ClientInfo, ConnectionKey, Gate, HttpExchangeId, Net, RequestHandler};
use ringd_log_core::mailbox::messages::Request;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_proto::health::HealthCheckRequest;
use ringd_proto::v3electionpb::LeaderRequest;
use ringd_reactor::serve::{self, SocketStream};
use ringd_rpc::grpc::{Code, Metadata, Request as GrpcRequest, Status};
use ringd_rpc::http::http1;
use ringd_state_machine::state_table::Permit;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// The parsed request headers of a call.
pub enum ParsedHeaders {
    /// A call of a known method that has passed the checks on its headers.
    Known(AcceptedCallHeaders),
    /// A call that is rejected with this status. If its method is known, that and its credentials are audited.
    Refused(Status, Option<RefusedCall>),
}

/// The fields of a [`CallState`] that come from the request headers.
pub struct AcceptedCallHeaders {
    method: Method,
    /// Whether the `client-api-version` metadata is absent or valid UTF-8. If not, a unary call is rejected when its
    /// message arrives.
    has_version: bool,
    is_go_client: bool,
    redials: bool,
    wants_leader: bool,
    allows_stale: bool,
    address: Option<SocketAddr>,
    span_context: Option<Box<SpanContext>>,
    credentials: Rc<Credentials>,
    parent: Option<Caller>,
    is_proxy: bool,
}

/// The gRPC metadata keys that the server reads. Only the first value of each key is used.
#[derive(Default)]
struct CallMetadata<'a> {
    version: Option<&'a [u8]>,
    leader: Option<&'a [u8]>,
    stale: Option<&'a [u8]>,
    redials: Option<&'a [u8]>,
    token: Option<&'a [u8]>,
    /// The metadata value that marks a call from a grpc-gateway. Such a call's TLS certificate identifies the gateway,
    /// not the gateway's client.
    gateway: Option<&'a [u8]>,
}

impl<'a> CallMetadata<'a> {
    fn parse(metadata: &Metadata<'a>) -> CallMetadata<'a> {
        let mut found = CallMetadata::default();
        let mut authorization = None;
        for (name, value) in metadata.as_sent() {
            let first = match name {
                b"client-api-version" => &mut found.version,
                b"hasleader" => &mut found.leader,
                b"ringd-allow-stale" => &mut found.stale,
                b"ringd-redials" => &mut found.redials,
                b"token" => &mut found.token,
                b"grpcgateway-accept" => &mut found.gateway,
                b"authorization" => &mut authorization,
                _ => continue,
            };
            first.get_or_insert(value);
        }
        found.token = found.token.or(authorization);
        found
    }
}

fn is_from(agent: &[u8], metadata: &Metadata<'_>) -> bool {
    (metadata.as_sent()).any(|(name, value)| name == b"user-agent" && value.starts_with(agent))
}

/// The placeholder call table key of a call that is rejected before it gets a `CallState`.
const REFUSED: u64 = u64::MAX;

impl RequestHandler for ApiCore {
    type Head = ParsedHeaders;

    fn head(&mut self, request: &GrpcRequest<'_>, peer: &ClientInfo) -> ParsedHeaders {
        let method = match Method::of(request) {
            Ok(method) => method,
            Err(status) => return ParsedHeaders::Refused(status, None),
        };
        let CallMetadata {
            version,
            leader,
            stale,
            redials,
            token,
            gateway,
        } = CallMetadata::parse(&request.metadata());
        let by_certificate = self.env.settings.auth.users_by_certificate && gateway.is_none();
        let common_name = peer.common_name.as_ref().filter(|_| by_certificate);
        let credentials = self.authenticator.credentials(token, common_name);
        if let Some(status) = request.refused_encoding() {
            return refuse(method, credentials, status);
        }
        let has_version = version.is_none_or(|version| std::str::from_utf8(version).is_ok());
        let wants_leader = leader == Some(b"true");
        if !method.is_unary() {
            if let Err(status) = self.admission.check_learner(method, None) {
                return refuse(method, credentials, status);
            }
            if !has_version {
                return refuse(method, credentials, error::unknown_version());
            }
        }
        if has_version {
            let clients = &self.env.metrics.clients;
            clients.count(version, !method.is_unary());
        }
        // A stream waits for a starting member's first leader, because clients do not reopen a stream that has failed
        // with "no leader".
        if !method.is_unary()
            && self.admission.is_ready()
            && let Err(status) = self.admission.check_leader(wants_leader)
        {
            return refuse(method, credentials, status);
        }
        let tracer = self.calls.tracer.as_ref();
        ParsedHeaders::Known(AcceptedCallHeaders {
            method,
            has_version,
            is_go_client: version.is_some(),
            redials: redials == Some(b"true"),
            wants_leader,
            allows_stale: stale == Some(b"true"),
            address: peer.address,
            span_context: tracer.and_then(|tracer| tracer.admit(&request.metadata())),
            credentials,
            parent: None,
            is_proxy: method == Method::Watch && version.is_none() && is_from(b"grpc-go/", &request.metadata()),
        })
    }

    fn inherit(&self, head: &mut ParsedHeaders, call: Call, tag: u64) {
        let parent = Caller { call, tag };
        if let (ParsedHeaders::Known(head), Some(state)) = (head, self.calls.get(parent)) {
            (head.credentials, head.parent) = (state.credentials.clone(), Some(parent));
            head.allows_stale = state.allows_stale;
        }
    }

    fn started(&mut self, net: &mut Net, call: Call, head: ParsedHeaders, timeout: Option<Duration>) -> u64 {
        let (status, refused) = match head {
            ParsedHeaders::Known(AcceptedCallHeaders {
                method, credentials, ..
            }) if !net.admits(call, method.is_endless()) => {
                (error::too_many_calls(), Some(RefusedCall { method, credentials }))
            }
            ParsedHeaders::Known(AcceptedCallHeaders {
                method,
                has_version,
                is_go_client,
                redials,
                wants_leader,
                allows_stale,
                address,
                mut span_context,
                credentials,
                parent,
                is_proxy,
            }) if self.accepts(method) => {
                let now = net.now();
                if let Some(span_context) = &mut span_context {
                    span_context.address = net.local_address(call.connection);
                }
                let deadline = timeout.map(|timeout| self.call_parts().deadline_after(net, call.connection, timeout));
                let caller = self.calls.insert(CallState {
                    deadline,
                    has_version,
                    is_go_client,
                    redials,
                    wants_leader,
                    allows_stale,
                    address,
                    certificate: net.peer(call.connection).and_then(|peer| peer.common_name.clone()),
                    span_context,
                    parent,
                    watcher: WatchOwner {
                        is_proxy,
                        ..Default::default()
                    },
                    charge: net.charge(call.connection, 0),
                    ..CallState::new(call, method, now, credentials)
                });
                self.env.metrics.count_started(method);
                if method.is_endless() {
                    net.set_endless(call);
                }
                if method == Method::Watch {
                    self.watches.open(caller, now, &self.env.metrics);
                    self.watches.charge(&mut self.calls, caller);
                }
                return caller.tag;
            }
            ParsedHeaders::Known(AcceptedCallHeaders {
                method, credentials, ..
            }) => (error::stopped(), Some(RefusedCall { method, credentials })),
            ParsedHeaders::Refused(status, refused) => (status, refused),
        };
        if let Some((refused, client)) = refused.zip(net.peer(call.connection)) {
            self.call_parts().observe_refusal(&refused, client, &status);
        }
        // Sending fails only if the call has been closed.
        let _ = net.finish(call, &status);
        REFUSED
    }

    fn message(&mut self, net: &mut Net, call: Call, tag: u64, message: Bytes, last: bool) {
        let caller = Caller { call, tag };
        let now = net.now();
        self.authenticator.set_time(now);
        if self.admission.is_outdated() {
            self.resume_delayed(net);
        }
        let Some(state) = self.calls.get_mut(caller) else {
            return;
        };
        let method = state.method;
        let has_version = state.has_version;
        // etcd's Go client never gets "no leader" from a starting etcd, and ends a watch whose login fails that way.
        let is_delayed = || self.admission.permit(state, now) == Permit::Delayed;
        let wants_leader = state.wants_leader && !(state.is_go_client && is_delayed());
        (state.times.received, state.request_length) = (now, message.len());
        let is_first = state.request.receive();
        if !is_first && !method.streams_requests() {
            let status = decode_error(method, &message).unwrap_or_else(Status::second_stream_message);
            return self.fail(net, caller, &status);
        }
        if method.is_unary() && !last {
            // grpc-go ignores whatever follows the message of a unary call.
            net.ignore_input(call);
        }
        self.env.metrics.count_received(method, message.len());
        self.calls.slow_log.record_request(tag as usize, method, &message);
        if self.observers.inspects_requests(method) {
            self.call_parts().observe_request(caller, method, &message);
        }
        if method.is_unary() {
            let admitted = self.admission.check_learner(method, Some(&message));
            let admitted = admitted.and_then(|()| has_version.then_some(()).ok_or_else(error::unknown_version));
            if let Err(status) = admitted.and_then(|()| self.admission.check_leader(wants_leader)) {
                return self.fail(net, caller, &status);
            }
        } else if is_first && let Err(status) = self.admission.check_learner(method, None) {
            // The stream may have been opened before this member knew that it is a learner.
            return self.fail(net, caller, &status);
        }
        let is_whole = last || method.is_unary() || method.streams_requests();
        if !is_whole {
            // A malformed message is rejected without waiting for the half-close.
            let held = decode_error(method, &message).map_or_else(|| self.calls.hold(caller, &message), Err);
            return self.fail_if(net, caller, held);
        }
        self.dispatch(net, caller, method, message);
        if last {
            self.half_closed(net, call, tag);
        }
    }

    fn half_closed(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let Some(state) = self.calls.get_mut(caller) else {
            return;
        };
        let method = state.method;
        let has_message = !matches!(state.request, RequestState::Awaiting);
        if let Some(message) = self.calls.release(caller) {
            return self.dispatch(net, caller, method, message);
        }
        if method.streams_requests() {
            if !self.delayed.push_half_close(caller) {
                let services = self.services;
                services.half_closed(self, net, caller, method);
            }
        } else if !has_message {
            let status = if method.is_unary() {
                Status::no_unary_message()
            } else {
                Status::no_stream_message()
            };
            self.fail(net, caller, &status);
        }
    }

    fn truncated(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let Some(state) = self.calls.get_mut(caller) else {
            return;
        };
        let status = if state.method.is_unary() {
            Status::truncated_unary()
        } else {
            Status::truncated_stream()
        };
        self.fail(net, caller, &status);
    }

    fn cancelled(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let now = net.now();
        let deadline = self.calls.get_mut(caller).and_then(|state| state.deadline);
        let expired = deadline.is_some_and(|deadline| deadline <= now);
        let status = if expired {
            Status::new(Code::DeadlineExceeded, "context deadline exceeded")
        } else {
            error::canceled()
        };
        if let Some(auditor) = &mut self.observers.auditor {
            auditor.canceled(call, now);
        }
        let (mut parts, watches) = self.watch_parts();
        parts.complete_with_watches(watches, net, caller, &status);
    }

    fn writable(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let Some(state) = self.calls.get_mut(caller) else {
            return;
        };
        if let Some(writable) = &state.writable {
            writable.notify();
        }
        let method = state.method;
        if method.streams_requests() {
            let services = self.services;
            services.writable(self, net, caller, method);
        }
    }

    fn takes_over(&self, listener: usize, request: &http1::Request) -> bool {
        let http = &self.env.settings.http;
        let role = http.listener_roles.get(listener).copied().unwrap_or_default();
        let is_tls = http.listener_tls.get(listener) == Some(&true);
        if role != ListenerRole::Peer || access::refusal(&http.access, role, is_tls, request).is_some() {
            return false;
        }
        if let Some(assembly) = &self.env.settings.peers.assembly {
            assembly.note_call(request);
        }
        self.peers.transport_serves(request)
    }

    fn streams_body(&self, request: &http1::Request) -> bool {
        self.services.streams_body(request)
    }

    fn take_over(
        &mut self,
        listener: usize,
        stream: SocketStream,
        connection: http1::Connection,
        request: http1::Request,
    ) {
        if let Some(handle) = self.env.handle() {
            self.peers
                .hand_over(stream, connection, request, handle.connections.take_back(listener));
        }
    }

    fn idle_timeout(&self, listener: usize) -> Option<Duration> {
        // etcd keeps idle connections to a peer until the peer closes them, and a firewall may forget them meanwhile.
        let is_peer = self.env.settings.http.listener_roles.get(listener) == Some(&ListenerRole::Peer);
        is_peer.then_some(ringd_peers::limits::transport::CONNECTION_IO_TIMEOUT)
    }

    fn http_request(&mut self, net: &mut Net, exchange: HttpExchangeId, request: http1::Request, body: Vec<u8>) {
        self.follow_store();
        let services = self.services;
        services.http(self, net, exchange, &request, &body);
    }

    fn defers_uploads(&self, arriving: usize, now: Duration) -> bool {
        self.log.writes.is_nearly_full(arriving, now)
    }

    fn tolerates_pauses(&self) -> bool {
        self.env.settings.memory.reads.is_plentiful()
    }

    fn set_upload_parked(&mut self, connection: ConnectionKey, is_parked: bool, now: Duration) {
        self.call_parts().record_pause(connection, is_parked, now);
    }

    fn iteration_end(&mut self, net: &mut Net) {
        if self.admission.is_outdated() {
            self.resume_delayed(net);
        }
        net.set_gate(self.admission.gate());
        let services = self.services;
        services.iteration_end(self, net);
        self.calls.flush_metrics(net.now());
        if let Some(pressure) = self.watches.changed_pressure() {
            self.log.report_watch_pressure(pressure);
        }
        if let Some(subscription) = self
            .watches
            .changed_subscription(self.admission.is_ready() && !self.delayed.is_empty())
        {
            self.log.post(Request::Subscribe(subscription));
        }
        self.log.send_hints();
        self.call_parts().start_read_index(net);
        self.call_parts().send_proposals(net);
        self.log.flush();
        self.call_parts().resume_writers(net);
    }

    fn shutting_down(&mut self, net: &mut Net) {
        self.env.stopping_since = Some(net.instant());
        // Send the published events before their streams are closed.
        let services = self.services;
        services.iteration_end(self, net);
        for caller in self.calls.matching(|state| state.method.is_endless()) {
            net.set_expendable(caller.call);
            self.fail(net, caller, &error::stopped());
        }
        for delayed in self.delayed.take_if(|_| true) {
            self.fail(net, delayed.caller, &error::not_ready());
        }
    }
}

/// Rejects a call because of its headers, before it has a `CallState`.
#[cold]
fn refuse(method: Method, credentials: Rc<Credentials>, status: Status) -> ParsedHeaders {
    ParsedHeaders::Refused(status, Some(RefusedCall { method, credentials }))
}

impl ApiCore {
    /// Completes a call of any method with a status.
    fn fail(&mut self, net: &mut Net, caller: Caller, status: &Status) {
        let (mut parts, watches) = self.watch_parts();
        parts.fail_with_watches(watches, net, caller, status);
    }

    fn fail_if(&mut self, net: &mut Net, caller: Caller, result: Result<(), Status>) {
        if let Err(status) = result {
            self.fail(net, caller, &status);
        }
    }

    /// Whether a new call is served.
    fn accepts(&self, method: Method) -> bool {
        !self.env.is_stopping() || self.admission.accepts_while_stopping(method)
    }

    /// Authorizes a request message and passes it to its handler.
    fn dispatch(&mut self, net: &mut Net, caller: Caller, method: Method, message: Bytes) {
        self.follow_store();
        let Some(state) = self.calls.get(caller) else {
            return;
        };
        let permit = match self.admission.check_states(state, net.now()) {
            Ok(permit) => permit,
            Err(status) => return self.fail(net, caller, &status),
        };
        if permit == Permit::Delayed {
            return self.delay(net, caller, method, &message);
        }
        if let Some(index) = self.call_parts().auth(caller).awaited_login()
            && self
                .delayed
                .push(Awaited::Login(index), net.now(), caller, method, &message)
        {
            return self.confirm_logins(caller);
        }
        if self.observers.auditor.is_some() {
            self.call_parts().observe_dispatch(caller, method);
        }
        let services = self.services;
        let admitted = self.call_parts().auth(caller).authorize(method.permission());
        // Requests with keys are assigned to a flow by their handlers, which decode those keys.
        if !has_keys(method) && method != Method::Watch {
            self.call_parts().classify(caller, b"");
        }
        self.calls.add_cpu_wait(caller);
        let result = match admitted {
            Ok(()) => services.call(self, net, caller, method, message),
            Err(status) => Err(status),
        };
        self.fail_if(net, caller, result);
    }

    /// Delays a request until the member is ready, unless its client is already turning to another member.
    #[cold]
    fn delay(&mut self, net: &mut Net, caller: Caller, method: Method, message: &[u8]) {
        let now = net.now();
        if self.admission.is_out_of_service() && self.calls.get(caller).is_some_and(|state| state.redials) {
            // Such a client needs no GOAWAY and paces its own retries, and it can show its user the status.
            self.fail(net, caller, &self.admission.unavailability());
        } else if net.is_draining(caller.call) {
            self.send_away(net, caller, method);
        } else if !self.delayed.push(Awaited::Readiness, now, caller, method, message) {
            self.fail(net, caller, &error::not_ready());
        }
    }

    /// Refuses a call at the level of HTTP/2. To a proxy, a gRPC status is a successful response.
    fn send_away(&mut self, net: &mut Net, caller: Caller, method: Method) {
        net.send_away(caller.call);
        if !method.streams_requests() && net.is_draining(caller.call) {
            net.refuse(caller.call);
        }
        self.fail(net, caller, &self.admission.unavailability());
    }

    /// Resumes a call that waits for its token's login once a ReadIndex round shows that none is outstanding.
    #[cold]
    fn confirm_logins(&mut self, caller: Caller) {
        let credentials = self.calls.get(caller).map(|state| state.credentials.clone());
        let Some((handle, credentials)) = self.env.handle().zip(credentials) else {
            return;
        };
        serve::spawn(async move {
            while read_index(&handle).await.is_err() {
                serve::sleep(NET_TICK).await;
                if handle.with_calls(|parts, _| parts.calls.get(caller).is_none()) {
                    return;
                }
            }
            if !credentials.are_logins_applied.replace(true) {
                handle.connections.with(|core, net| core.resume_delayed(net));
            }
        });
    }

    /// Dispatches the delayed requests that can be served now, and fails those that have waited too long.
    pub(crate) fn resume_delayed(&mut self, net: &mut Net) {
        self.admission.update_states(net.now());
        let gate = self.admission.gate();
        if gate != Gate::Open {
            // GOAWAY must precede the refusal of the next call.
            net.set_gate(gate);
        }
        if self.delayed.is_empty() {
            return;
        }
        let now = net.now();
        let timeout = self.env.settings.requests.timeout;
        let applied_index = self.reads.index.pin().view().applied_index;
        let can_serve = |admission: &CallAdmission, state: &CallState, request: &DelayedRequest| match request.awaited {
            Awaited::Readiness => admission.permit(state, now) != Permit::Delayed,
            Awaited::Login(index) => index < applied_index || state.credentials.are_logins_applied.get(),
        };
        let due = self.delayed.take_if(|request| {
            let Some(state) = self.calls.get(request.caller) else {
                return true;
            };
            let waited = now.saturating_sub(request.since);
            can_serve(&self.admission, state, request)
                || state.wants_leader && waited >= timeout
                || gate.has_timed_out(waited)
        });
        for request in due {
            let caller = request.caller;
            let Some(state) = self.calls.get(caller) else {
                continue;
            };
            match request.awaited {
                _ if can_serve(&self.admission, state, &request) => self.resume(net, request),
                Awaited::Readiness if self.admission.is_out_of_service() => self.send_away(net, caller, request.method),
                Awaited::Readiness => self.fail(net, caller, &error::not_ready()),
                Awaited::Login(_) => self.fail(net, caller, &error::timed_out()),
            }
        }
    }

    fn resume(&mut self, net: &mut Net, request: DelayedRequest) {
        let caller = request.caller;
        let method = request.method;
        let Some(message) = request.message else {
            return self.half_closed(net, caller.call, caller.tag);
        };
        // The member may have found out in the meantime that it is a learner.
        let unary_request = method.is_unary().then_some(&message);
        match self.admission.check_learner(method, unary_request) {
            Ok(()) => self.dispatch(net, caller, method, message),
            Err(status) => self.fail(net, caller, &status),
        }
    }

    /// Whether clients' balancers should send calls to this member.
    pub(crate) fn is_serving(&self) -> bool {
        self.admission.gate() == Gate::Open
    }

    /// Switches to the newest store, if a raft snapshot has replaced the one that this thread reads. Called before
    /// anything is read for a request or a reply.
    pub(crate) fn follow_store(&mut self) {
        while self.reads.switch_store() {
            let services = self.services;
            services.store_replaced(self);
            self.watches.store_replaced();
            let Some(handle) = self.env.handle() else {
                continue;
            };
            // After the grace period, wake reads of the old store that are blocked on flow control, so they fail.
            serve::spawn(async move {
                serve::sleep(REPLACED_STORE_GRACE).await;
                handle.with_calls(|parts, _| parts.calls.wake_tasks());
            });
        }
    }

    /// Fails the streams that require a leader, once there has been no leader for a while. After a while out of
    /// service, fails all endless streams, with a status after which clients resume them elsewhere. Called
    /// periodically.
    pub fn end_leaderless(&mut self, net: &mut Net) {
        if !self.admission.poll_leaderless(net.now()) {
            return;
        }
        let (ends, status): (fn(&CallState) -> bool, _) = if self.admission.is_ready() {
            (
                |state| state.wants_leader && !state.method.is_unary(),
                error::no_leader(),
            )
        } else {
            (|state| state.method.is_endless(), self.admission.unavailability())
        };
        for caller in self.calls.matching(ends) {
            self.fail(net, caller, &status);
        }
    }
}

/// The status for a malformed request of a server-streaming call.
fn decode_error(method: Method, message: &Bytes) -> Option<Status> {
    let decoded = match method {
        Method::RangeStream => decode::<RangeRequest>(message.clone()).map(drop),
        Method::Observe => decode::<LeaderRequest>(message.clone()).map(drop),
        _ => decode::<HealthCheckRequest>(message.clone()).map(drop),
    };
    decoded.err().map(|error| error::stream_status(&error.into()))
}
