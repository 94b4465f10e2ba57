//! The calls of a core that are not over: what is kept of them, and their end.

use super::ApiCore;
use super::authn::Credentials;
use super::call_metrics::{CallTimes, CompletedCall};
use super::caller::Caller;
use super::request_prefix::RequestPrefixes;
use super::slow_log::{CallProgress, SlowLogLimiter};
use super::spans::SpanContext;
use crate::api::core::keep_alives::KeepAlives;
use crate::api::error;
use crate::api::method::Method;
use crate::grpc::{Code, Status};
use crate::limits::API_HELD_BYTES;
use crate::net::{Call, Net};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::health::HealthCheckRequest;
use crate::proto::v3electionpb::LeaderRequest;
use crate::reactor::serve::Notify;
use crate::state::depth::decode;
use bytes::Bytes;
use slab::Slab;
use std::rc::Rc;
use std::time::Duration;

/// What is kept of a call.
pub struct CallState {
    pub(super) call: Call,
    pub(super) method: Method,
    /// Whether a message came: a unary call must have one, and no second.
    pub(super) answered: bool,
    /// Keep-alives that were not answered yet.
    pub keep_alives: KeepAlives,
    /// Whether more keep-alives of it are held back.
    pub paused: bool,
    /// Whether the caller has no more to ask.
    pub half_closed: bool,
    pub(super) times: CallTimes,
    /// What it waited for.
    pub(super) decided: CallProgress,
    /// Bytes of an answer that its caller takes bit by bit.
    pub(super) length: usize,
    /// When it ends by itself.
    pub(super) deadline: Option<Duration>,
    /// Wakes the task that produces the answer when there is room.
    pub(super) writable: Option<Rc<Notify>>,
    /// The message of a call that answers with a stream: as in grpc-go the call begins when its caller has sent all.
    pub(super) held: Option<Bytes>,
    /// Whether `client-api-version` is text, or not there.
    pub(super) has_version: bool,
    /// Whether it asked for a leader.
    pub(super) wants_leader: bool,
    /// Its span, if it has one.
    pub(super) span_context: Option<Box<SpanContext>>,
    /// What it shows of its caller.
    pub(super) credentials: Rc<Credentials>,
    /// Whose watches are on the stream, once authentication has asked for that.
    pub watcher: Option<Box<str>>,
}

impl CallState {
    /// That of a call that begins now.
    pub(super) fn new(call: Call, method: Method, now: Duration, credentials: Rc<Credentials>) -> CallState {
        CallState {
            call,
            method,
            answered: false,
            keep_alives: KeepAlives::default(),
            paused: false,
            half_closed: false,
            times: CallTimes::beginning(now),
            decided: CallProgress::Pending,
            length: 0,
            deadline: None,
            writable: None,
            held: None,
            has_version: true,
            wants_leader: false,
            span_context: None,
            credentials,
            watcher: None,
        }
    }
}

/// The calls of a core.
#[derive(Default)]
pub(super) struct Calls {
    states: Slab<CallState>,
    /// Bytes of `CallState::held` of all of them.
    held_bytes: usize,
    /// Those that ended in this turn.
    pub ended: Vec<CompletedCall>,
    pub prefixes: RequestPrefixes,
    pub slow_lines: SlowLogLimiter,
}

impl Calls {
    /// Notes a call that begins.
    pub fn insert(&mut self, state: CallState) -> Caller {
        let call = state.call;
        let tag = self.states.insert(state) as u64;
        Caller { call, tag }
    }

    /// The state of a call that is not over.
    pub fn get_mut(&mut self, caller: Caller) -> Option<&mut CallState> {
        let state = self.states.get_mut(caller.tag as usize);
        state.filter(|state| state.call == caller.call)
    }

    /// The state of a call that is not over.
    pub fn get(&self, caller: Caller) -> Option<&CallState> {
        let state = self.states.get(caller.tag as usize);
        state.filter(|state| state.call == caller.call)
    }

    /// The state of a call by its key.
    pub fn by_tag(&self, tag: u64) -> Option<&CallState> {
        self.states.get(tag as usize)
    }

    /// Those that something is true of.
    pub fn which(&self, is_meant: impl Fn(&CallState) -> bool) -> Vec<Caller> {
        let meant = self.states.iter().filter(|(_, state)| is_meant(state));
        let callers = meant.map(|(key, state)| Caller {
            call: state.call,
            tag: key as u64,
        });
        callers.collect()
    }

    /// Wakes all tasks that wait for room.
    pub fn wake_tasks(&self) {
        let rooms = self.states.iter().filter_map(|(_, state)| state.writable.as_ref());
        rooms.for_each(|writable| writable.notify());
    }
}

/// Why a message of a call that answers with a stream can't be read.
pub(super) fn unreadable(method: Method, message: &Bytes) -> Option<Status> {
    let decoded = match method {
        Method::RangeStream => decode::<RangeRequest>(message.clone()).map(drop),
        Method::Observe => decode::<LeaderRequest>(message.clone()).map(drop),
        _ => decode::<HealthCheckRequest>(message.clone()).map(drop),
    };
    decoded.err().map(|error| error::stream_status(&error))
}

impl ApiCore {
    /// The state of a call that is not over.
    pub(in crate::api) fn state(&mut self, caller: Caller) -> Option<&mut CallState> {
        self.calls.get_mut(caller)
    }

    /// What a call waited for is there.
    pub(in crate::api) fn decided(&mut self, caller: Caller, decided: CallProgress) {
        if let Some(state) = self.state(caller) {
            state.decided = decided;
        }
    }

    /// Keeps the message of a call until its caller has sent all. One that can't be read is refused at once.
    pub(super) fn hold(&mut self, net: &mut Net, caller: Caller, method: Method, message: &Bytes) {
        if let Some(status) = unreadable(method, message) {
            return self.fail(net, caller, &status);
        }
        if self.calls.held_bytes + message.len() > API_HELD_BYTES {
            let text = "grpc: too many bytes of requests whose callers have not sent all";
            return self.fail(net, caller, &Status::new(Code::ResourceExhausted, text));
        }
        self.calls.held_bytes += message.len();
        if let Some(state) = self.state(caller) {
            // A copy: the message may be a slice of a far larger buffer.
            state.held = Some(Bytes::copy_from_slice(message));
        }
    }

    /// The message that was kept, once its caller has sent all.
    pub(super) fn release(&mut self, caller: Caller) -> Option<Bytes> {
        let message = self.state(caller)?.held.take()?;
        self.calls.held_bytes -= message.len();
        Some(message)
    }

    /// A unary call's answer of `length` bytes begins to leave, as its caller takes it.
    pub(in crate::api) fn response_started(&mut self, net: &Net, caller: Caller, length: usize) {
        self.count_sent_bytes(length);
        if let Some(state) = self.state(caller) {
            state.times.answered = Some(net.now());
            state.length = length;
        }
    }

    /// A call was answered to its end, with a message of `length` bytes if that leaves now.
    pub(in crate::api) fn complete_ok(&mut self, net: &Net, caller: Caller, length: usize) {
        self.count_sent_bytes(length);
        self.forget(net, caller, Ok(length));
    }

    /// A call is over, with an answer of so many bytes or an error.
    pub(super) fn forget(&mut self, net: &Net, caller: Caller, result: Result<usize, &Status>) {
        let Some(state) = self.state(caller) else { return };
        let (method, writable, times) = (state.method, state.writable.take(), state.times);
        let (decided, length) = (state.decided, state.length);
        let (held, span_context) = (state.held.take(), state.span_context.take());
        self.calls.held_bytes -= held.map_or(0, |message| message.len());
        self.calls.states.remove(caller.tag as usize);
        if times.took(net.now()) > self.settings.slow_request_threshold {
            let result = result.map(|now| now.max(length));
            self.tell_slow(caller.tag as usize, method, &times, decided, net.now(), result);
        }
        if let Some(span_context) = span_context {
            self.end_span(span_context, method, &times, net.now(), result.err());
        }
        let code = result.err().map_or(Code::Ok, |status| status.code);
        self.calls.ended.push(CompletedCall { method, code, times });
        if method == Method::Watch {
            self.watches.close(caller, self.settings.metrics.core(self.number));
        }
        if let Some(writable) = writable {
            writable.notify();
        }
    }
}
