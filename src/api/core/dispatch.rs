//! Entry point for events from connections: admits calls and dispatches their messages to the services.

use super::ApiCore;
use super::authn::Credentials;
use super::caller::Caller;
use super::calls::{CallState, unreadable};
use super::request_prefix;
use super::spans::SpanContext;
use crate::api::error;
use crate::api::http::response::ListenerRole;
use crate::api::method::Method;
use crate::grpc::{Code, Metadata, Request as GrpcRequest, Status};
use crate::http::http1;
use crate::net::{Call, ClientInfo, Exchange, Handler, Net};
use crate::peers::transport::Transport;
use crate::reactor::serve::Stream;
use bytes::Bytes;
use std::rc::Rc;
use std::time::Duration;

/// The parsed request headers of a call.
pub enum Head {
    /// A method of the API.
    Known {
        /// The method.
        method: Method,
        /// Whether `client-api-version` is absent or valid UTF-8. If not, a unary call is rejected when its message
        /// arrives.
        has_version: bool,
        /// Whether the call has `hasleader: true` in its metadata.
        wants_leader: bool,
        /// Set if the call is traced.
        span_context: Option<Box<SpanContext>>,
        /// The client's token or certificate name.
        credentials: Rc<Credentials>,
    },
    /// A call that is rejected with this status.
    Refused(Status),
}

/// The metadata keys that etcd reads. The first value of each counts.
#[derive(Default)]
struct CallMetadata<'a> {
    version: Option<&'a [u8]>,
    leader: Option<&'a [u8]>,
    token: Option<&'a [u8]>,
    /// Set by a grpc-gateway, whose certificate is its own and not that of its clients.
    gateway: Option<&'a [u8]>,
}

impl<'a> CallMetadata<'a> {
    fn parse(metadata: &Metadata<'a>) -> CallMetadata<'a> {
        let (mut found, mut authorization) = (CallMetadata::default(), None);
        for (name, value) in metadata.as_sent() {
            let first = match name {
                b"client-api-version" => &mut found.version,
                b"hasleader" => &mut found.leader,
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

/// The tag of a call that is rejected before it gets a state.
const REFUSED: u64 = u64::MAX;

impl Handler for ApiCore {
    type Head = Head;

    fn head(&mut self, request: &GrpcRequest<'_>, peer: &ClientInfo) -> Head {
        let method = match Method::of(request) {
            Ok(method) => method,
            Err(status) => return Head::Refused(status),
        };
        if let Some(status) = request.refused_encoding() {
            return Head::Refused(status);
        }
        let CallMetadata {
            version,
            leader,
            token,
            gateway,
        } = CallMetadata::parse(&request.metadata());
        let has_version = version.is_none_or(|version| std::str::from_utf8(version).is_ok());
        let wants_leader = leader == Some(b"true");
        if !method.is_unary() {
            if let Err(status) = self.admits_learner(method, None) {
                return Head::Refused(status);
            }
            if !has_version {
                return Head::Refused(error::unknown_version());
            }
        }
        if has_version {
            let clients = &self.metrics().clients;
            clients.count(version, !method.is_unary());
        }
        if !method.is_unary()
            && let Err(status) = self.admits_leaderless(wants_leader)
        {
            return Head::Refused(status);
        }
        let by_certificate = self.settings.access.users_by_certificate && gateway.is_none();
        let common_name = peer.common_name.as_ref().filter(|_| by_certificate);
        let credentials = self.shown.credentials(token, common_name, self.now_s);
        let tracer = self.tracer.as_ref();
        Head::Known {
            method,
            has_version,
            wants_leader,
            span_context: tracer.and_then(|tracer| tracer.admit(&request.metadata())),
            credentials,
        }
    }

    fn inherit(&self, head: &mut Head, call: Call, tag: u64) {
        if let (Head::Known { credentials, .. }, Some(parent)) = (head, self.calls.get(Caller { call, tag })) {
            *credentials = parent.credentials.clone();
        }
    }

    fn started(&mut self, net: &mut Net, call: Call, head: Head, timeout: Option<Duration>) -> u64 {
        let refusal = match head {
            Head::Known {
                method,
                has_version,
                wants_leader,
                mut span_context,
                credentials,
            } if !self.is_stopping => {
                let now = net.now();
                if let Some(span_context) = &mut span_context {
                    span_context.address = net.local_address(call.connection);
                }
                let caller = self.calls.insert(CallState {
                    deadline: timeout.map(|timeout| now.saturating_add(timeout)),
                    has_version,
                    wants_leader,
                    span_context,
                    ..CallState::new(call, method, now, credentials)
                });
                self.count_started(method);
                if method == Method::Watch {
                    let metrics = self.settings.metrics.core(self.number);
                    self.watches.open(caller, now, metrics);
                }
                return caller.tag;
            }
            Head::Known { .. } => error::stopped(),
            Head::Refused(status) => status,
        };
        let _ = net.finish(call, &refusal);
        REFUSED
    }

    fn message(&mut self, net: &mut Net, call: Call, tag: u64, message: Bytes, last: bool) {
        let caller = Caller { call, tag };
        let now = net.now();
        self.now_s = now.as_secs();
        let Some(state) = self.state(caller) else { return };
        let (method, has_version, wants_leader) = (state.method, state.has_version, state.wants_leader);
        state.times.received = now;
        if std::mem::replace(&mut state.answered, true) && !method.streams_requests() {
            let unreadable = unreadable(method, &message);
            self.fail(net, caller, &unreadable.unwrap_or_else(Status::second_stream_message));
            return;
        }
        if method.is_unary() && !last {
            // grpc-go ignores whatever follows the message of a unary call.
            net.ignore_input(call);
        }
        self.count_received(method, message.len());
        if request_prefix::is_slow_logged(method) {
            self.calls.prefixes.record(tag as usize, &message);
        }
        if method.is_unary() {
            let admitted = self.admits_learner(method, Some(&message));
            let admitted = admitted.and_then(|()| has_version.then_some(()).ok_or_else(error::unknown_version));
            if let Err(status) = admitted.and_then(|()| self.admits_leaderless(wants_leader)) {
                return self.fail(net, caller, &status);
            }
        }
        let is_whole = last || method.is_unary() || method.streams_requests();
        if !is_whole {
            return self.hold(net, caller, method, &message);
        }
        self.dispatch(net, caller, method, message);
        if last {
            self.half_closed(net, call, tag);
        }
    }

    fn half_closed(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let Some(state) = self.state(caller) else { return };
        let (method, has_message) = (state.method, state.answered);
        if let Some(message) = self.release(caller) {
            return self.dispatch(net, caller, method, message);
        }
        if method.streams_requests() {
            let services = self.services;
            services.half_closed(self, net, caller, method);
        } else if !has_message {
            let status = match method.is_unary() {
                true => Status::no_unary_message(),
                false => Status::no_stream_message(),
            };
            self.fail(net, caller, &status);
        }
    }

    fn truncated(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let Some(state) = self.state(caller) else { return };
        let status = match state.method.is_unary() {
            true => Status::truncated_unary(),
            false => Status::truncated_stream(),
        };
        self.fail(net, caller, &status);
    }

    fn cancelled(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let now = net.now();
        let deadline = self.state(caller).and_then(|state| state.deadline);
        let expired = deadline.is_some_and(|deadline| deadline <= now);
        let status = match expired {
            true => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
            false => Status::new(Code::Canceled, "context canceled"),
        };
        self.forget(net, caller, Err(&status));
    }

    fn writable(&mut self, net: &mut Net, call: Call, tag: u64) {
        let caller = Caller { call, tag };
        let Some(state) = self.state(caller) else { return };
        if let Some(room) = &state.writable {
            room.notify();
        }
        let method = state.method;
        if method.streams_requests() {
            let services = self.services;
            services.writable(self, net, caller, method);
        }
    }

    fn takes_over(&self, listener: usize, request: &http1::Request) -> bool {
        let role = self.settings.listener_roles.get(listener).copied().unwrap_or_default();
        self.transport.is_some() && role == ListenerRole::Peer && Transport::serves(request.path())
    }

    fn take_over(&mut self, stream: Stream, connection: http1::Connection, request: http1::Request) {
        if let Some(transport) = &self.transport {
            transport.serve(stream, connection, request);
        }
    }

    fn http_request(&mut self, net: &mut Net, exchange: Exchange, request: http1::Request, body: Vec<u8>) {
        self.follow_store();
        let services = self.services;
        services.http(self, net, exchange, &request, &body);
    }

    fn turn_end(&mut self, net: &mut Net) {
        let services = self.services;
        services.turn_end(self, net);
        self.count_ended(net.now());
        self.release_writes(net);
        self.requests.post_backlog();
        self.read_on(net);
    }

    fn shutting_down(&mut self, net: &mut Net) {
        self.is_stopping = true;
        self.asker.stop();
        for caller in self.calls.which(|state| state.method.is_endless()) {
            self.fail(net, caller, &error::stopped());
        }
        self.connections = None;
    }
}

impl ApiCore {
    pub(super) fn dispatch(&mut self, net: &mut Net, caller: Caller, method: Method, message: Bytes) {
        self.follow_store();
        if self.keeps_ahead(net, caller, method, &message) {
            return;
        }
        let services = self.services;
        let result = match self.admits_asker(caller, method.permission()) {
            Ok(()) => services.call(self, net, caller, method, message),
            Err(status) => Err(status),
        };
        self.fail_if(net, caller, result);
    }
}
