//! The table of a serve core's open gRPC calls.

use super::caller::Caller;
use super::task_requests::{HeldRequest, TaskRequests};
use crate::core::access::credentials::Credentials;
use crate::core::leases::requests::{LeaseRequest, LeaseRequests, RenewalResult};
use crate::core::observers::call_metrics::{CallTimestamps, CompletedCall, LocalMetrics};
use crate::core::observers::slow_log::{RaftWaitProgress, SlowCall, SlowLog};
use crate::core::observers::spans::{SpanContext, Tracer};
use crate::error;
use crate::method::{Method, Permission};
use bytes::Bytes;
use ringd_flow::{Flow, Wait, WaitReason};
use ringd_grpc_server::{Call, Charge};
use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_memory::ordered_slab::OrderedSlab;
use ringd_reactor::limits::WAIT_MIN;
use ringd_reactor::serve::{self, Notify};
use ringd_rpc::grpc::{Code, Status};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// How much of a call's request side has arrived.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestState {
    /// No request message has arrived yet.
    Awaiting,
    /// At least one request message has arrived.
    Received,
    /// The only message of a server-streaming call. As in grpc-go, it is dispatched once the client has half-closed.
    Held(Bytes),
    /// The client has closed a request stream, and the call completes after its last response.
    HalfClosed,
}

impl RequestState {
    /// Records the arrival of a message. Returns whether it is the first.
    pub(in crate::core) fn receive(&mut self) -> bool {
        let is_first = matches!(self, RequestState::Awaiting);
        if is_first {
            *self = RequestState::Received;
        }
        is_first
    }

    fn take_held(&mut self) -> Option<Bytes> {
        let RequestState::Held(message) = self else { return None };
        let message = std::mem::take(message);
        *self = RequestState::Received;
        Some(message)
    }
}

/// The state of an open call.
pub(crate) struct CallState {
    pub(in crate::core) call: Call,
    pub method: Method,
    /// The flow of the latest request message.
    pub(in crate::core) flow: Flow,
    /// The Lock or Election call that has made this call in process.
    pub(in crate::core) parent: Option<Caller>,
    /// The token of the latest proposal that was sent to the log core for this call, or for a call whose parent it is.
    pub(in crate::core) proposal: Option<u64>,
    pub request: RequestState,
    /// The keep-alives, or the TTL query, that have no response yet.
    pub leases: LeaseRequests,
    /// Whether the delivery of this stream's further request messages is paused, for backpressure.
    pub paused: bool,
    pub(in crate::core) times: CallTimestamps,
    pub(in crate::core) progress: RaftWaitProgress,
    /// The client's address; `None` on a Unix socket. Kept here, because a call can outlive its connection.
    pub(in crate::core) address: Option<SocketAddr>,
    /// The common name of the connection's client certificate. Only for logs: `credentials` decide what is allowed.
    pub(in crate::core) certificate: Option<Rc<str>>,
    /// The size of the latest request message.
    pub(in crate::core) request_length: usize,
    /// The size of a response that is being sent in parts, or the total size of the messages a stream has sent so far.
    pub(in crate::core) response_length: usize,
    /// The call's deadline, from the client's `grpc-timeout`.
    pub(in crate::core) deadline: Option<Duration>,
    /// Wakes the call's task when there is send capacity or the call completes.
    pub(in crate::core) writable: Option<Rc<Notify>>,
    /// Whether the `client-api-version` metadata is absent or valid UTF-8.
    pub(in crate::core) has_version: bool,
    /// Whether the call has that metadata, which etcd's Go client sends.
    pub(in crate::core) is_go_client: bool,
    /// Whether the call has `ringd-redials: true` in its metadata: its client looks for another member by itself.
    pub(in crate::core) redials: bool,
    /// Whether the call has `hasleader: true` in its metadata.
    pub(in crate::core) wants_leader: bool,
    /// Whether the call has `ringd-allow-stale: true` in its metadata.
    pub(in crate::core) allows_stale: bool,
    /// The trace context, if the call is traced.
    pub(in crate::core) span_context: Option<Box<SpanContext>>,
    pub(in crate::core) credentials: Rc<Credentials>,
    pub watcher: WatchOwner,
    /// The charge to the call's connection for its watches, or for the message in [`RequestState::Held`].
    pub charge: Charge,
}

/// The recipient of a watch stream's events.
#[derive(Default)]
pub(crate) struct WatchOwner {
    /// Set once authentication has required a user.
    pub user: Option<Box<str>>,
    /// The auth revision at which that user or its password was created, as of the stream's login.
    pub user_since: Option<u64>,
    /// Whether that user had a password. If not, the credentials prove only the name, for whichever user has it.
    pub has_password: bool,
    /// Whether the stream looks like that of etcd's `grpc-proxy`: from Go, but without the Go client's metadata.
    pub is_proxy: bool,
}

impl CallState {
    /// The state of a call that starts `now`.
    pub(in crate::core) fn new(call: Call, method: Method, now: Duration, credentials: Rc<Credentials>) -> CallState {
        CallState {
            call,
            method,
            request: RequestState::Awaiting,
            flow: Flow::default(),
            parent: None,
            proposal: None,
            leases: LeaseRequests::default(),
            paused: false,
            times: CallTimestamps::new(now),
            progress: RaftWaitProgress::Pending,
            address: None,
            certificate: None,
            request_length: 0,
            response_length: 0,
            deadline: None,
            writable: None,
            has_version: true,
            is_go_client: false,
            redials: false,
            wants_leader: false,
            allows_stale: false,
            span_context: None,
            credentials,
            watcher: WatchOwner::default(),
            charge: Charge::default(),
        }
    }

    /// Charges the connection for a task of `bytes`, and for its request if the client can keep the task waiting.
    pub(in crate::core) fn charge_task(&self, bytes: usize) -> Charge {
        use Method::{Campaign, Lock, Observe, Range, RangeStream};
        let may_wait = matches!(self.method, Range | RangeStream | Lock | Campaign | Observe);
        self.charge
            .another(bytes + if may_wait { self.request_length } else { 0 })
    }

    pub(crate) fn allows_stale(&self) -> bool {
        self.allows_stale
    }

    /// The caller's name for logs and load reports: its user if that has been verified, or else its certificate's name.
    pub(in crate::core) fn known_user(&self) -> &str {
        match self.credentials.known_user() {
            "" => self.certificate.as_deref().unwrap_or_default(),
            user => user,
        }
    }
}

/// Formats a client's address for logs and load reports.
pub(in crate::core) fn address_text(address: Option<SocketAddr>) -> String {
    match address {
        Some(address) => SocketAddr::new(address.ip().to_canonical(), address.port()).to_string(),
        None => "unix".to_string(),
    }
}

/// The open calls of a serve core, with the metrics, slow log and tracing of their completion.
pub(crate) struct Calls {
    states: OrderedSlab<CallState>,
    task_requests: TaskRequests,
    /// The sum of all calls' [`LeaseRequests::count`].
    lease_requests: usize,
    /// Calls that completed in this loop iteration.
    completed: Vec<CompletedCall>,
    pub(in crate::core) slow_log: SlowLog,
    pub(in crate::core) tracer: Option<Tracer>,
    metrics: LocalMetrics,
}

impl Calls {
    pub(in crate::core) fn new(slow_log: SlowLog, metrics: LocalMetrics) -> Calls {
        Calls {
            states: OrderedSlab::default(),
            task_requests: TaskRequests::default(),
            lease_requests: 0,
            completed: Vec::new(),
            slow_log,
            tracer: None,
            metrics,
        }
    }

    /// Adds a call that has started.
    pub(in crate::core) fn insert(&mut self, state: CallState) -> Caller {
        let call = state.call;
        let tag = self.states.insert(state) as u64;
        Caller { call, tag }
    }

    /// The state of a call; `None` once the call has completed, even if another call has reused its table key.
    pub(crate) fn get(&self, caller: Caller) -> Option<&CallState> {
        let state = self.states.get(caller.tag as usize);
        state.filter(|state| state.call == caller.call)
    }

    /// Like [`Calls::get`], but returns the call's state mutably.
    pub(crate) fn get_mut(&mut self, caller: Caller) -> Option<&mut CallState> {
        let state = self.states.get_mut(caller.tag as usize);
        state.filter(|state| state.call == caller.call)
    }

    /// The state of the call that currently has this key in the call table.
    pub(crate) fn by_tag(&self, tag: u64) -> Option<&CallState> {
        self.states.get(tag as usize)
    }

    /// The open calls that match `predicate`.
    pub(crate) fn matching(&self, predicate: impl Fn(&CallState) -> bool) -> Vec<Caller> {
        let matches = self.states.iter().filter(|(_, state)| predicate(state));
        let callers = matches.map(|(key, state)| Caller {
            call: state.call,
            tag: key as u64,
        });
        callers.collect()
    }

    /// Wakes all tasks that wait for send capacity, so that they check their deadlines.
    pub(in crate::core) fn wake_tasks(&self) {
        let tasks = self.states.iter().filter_map(|(_, state)| state.writable.as_ref());
        tasks.for_each(|task| task.notify());
    }

    /// Records the end of a call's wait for raft, for the slow request log.
    pub(crate) fn set_progress(&mut self, caller: Caller, progress: RaftWaitProgress) {
        if let Some(state) = self.get_mut(caller) {
            state.progress = progress;
        }
    }

    /// Buffers a call's message until its client half-closes. Fails if its connection holds too much.
    pub(in crate::core) fn hold(&mut self, caller: Caller, message: &[u8]) -> Result<(), Status> {
        let Some(state) = self.get_mut(caller) else {
            return Ok(());
        };
        if !state.charge.has_room(true) {
            return Err(error::too_many_calls());
        }
        state.charge.set(message.len());
        // Copied, because the message may be a slice of a much larger buffer.
        state.request = RequestState::Held(Bytes::copy_from_slice(message));
        Ok(())
    }

    /// Takes the request message that `hold` buffered until the client half-closed.
    pub(in crate::core) fn release(&mut self, caller: Caller) -> Option<Bytes> {
        let state = self.get_mut(caller)?;
        let message = state.request.take_held()?;
        state.charge.set(0);
        Some(message)
    }

    /// The number of keep-alives and TTL queries that have no response yet.
    pub(crate) fn lease_requests(&self) -> usize {
        self.lease_requests
    }

    /// Adds a request about the lease `id`, which has arrived at `revision`.
    pub(crate) fn push_lease_request(&mut self, caller: Caller, id: i64, revision: i64, now: Duration) {
        if let Some(state) = self.get_mut(caller) {
            state.leases.push(id, revision, now);
            self.lease_requests += 1;
        }
    }

    /// Removes a stream's oldest keep-alive if its result is known.
    pub(crate) fn pop_keep_alive(&mut self, caller: Caller, now: Duration) -> Option<(LeaseRequest, RenewalResult)> {
        let resolved = self.get_mut(caller)?.leases.pop(now)?;
        self.lease_requests -= 1;
        Some(resolved)
    }

    /// Records that a unary response of `length` bytes starts `now`, to be sent in parts.
    pub(super) fn response_started(&mut self, caller: Caller, now: Duration, length: usize) {
        self.metrics.count_sent_bytes(length);
        if let Some(state) = self.get_mut(caller) {
            state.times.responded = Some(now);
            state.response_length = length;
        }
    }

    /// Counts a message of a `RangeStream` or a `Snapshot`.
    pub(super) fn count_streamed(&mut self, caller: Caller, method: Method, length: usize) {
        self.metrics.count_streamed(method, length);
        if let Some(state) = self.get_mut(caller) {
            state.response_length += length;
        }
    }

    /// Removes a completed call and wakes its task; `result` is the response size in bytes, or the error. Returns the
    /// call's method, or `None` if the call had already completed.
    pub(in crate::core) fn complete(
        &mut self,
        caller: Caller,
        now: Duration,
        result: Result<usize, &Status>,
    ) -> Option<Method> {
        let state = self.get_mut(caller)?;
        let method = state.method;
        let writable = state.writable.take();
        let times = state.times;
        let progress = state.progress;
        let response_length = state.response_length;
        let has_request = !matches!(state.request, RequestState::Awaiting);
        let span_context = state.span_context.take();
        self.lease_requests -= state.leases.count();
        let tag = caller.tag as usize;
        if self.slow_log.is_slow(&times, now) {
            if !has_request {
                // No request arrived, so clear the slow log's entry, which still holds that of an earlier call.
                self.slow_log.record_request(tag, method, &[]);
            }
            let result = result.map(|length| length.max(response_length));
            let state = self.states.get(tag).expect("a completed call keeps its state");
            let call = SlowCall {
                tag,
                remote: &|| address_text(state.address),
                user: state.known_user(),
                method,
                times,
                progress,
                result,
            };
            self.slow_log.log(call, now, &self.metrics);
        }
        self.states.remove(tag);
        if let (Some(span_context), Some(tracer)) = (span_context, &mut self.tracer) {
            tracer.end_span(span_context, method, &times, now, result.err());
        }
        let code = result.err().map_or(Code::Ok, |status| status.code);
        self.completed.push(CompletedCall { method, code, times });
        if let Some(writable) = writable {
            writable.notify();
        }
        Some(method)
    }

    /// Moves the calls completed in this loop iteration into the metrics.
    pub(in crate::core) fn flush_metrics(&mut self, now: Duration) {
        self.metrics.count_completed(self.completed.drain(..), now);
    }

    /// Reserves space for a request that the call's task is going to hold.
    pub(crate) fn hold_request(&self, caller: Caller, message: &[u8]) -> Result<HeldRequest, Status> {
        let permission = self.get(caller).map(|state| state.method.permission());
        let held = self
            .task_requests
            .hold(message.len(), permission == Some(Permission::Anybody));
        held.ok_or_else(|| error::dropped(RequestDropReason::TooManyRequests))
    }

    /// The flow of a call.
    pub(in crate::core) fn flow_of(&self, caller: Caller) -> Flow {
        self.get(caller).map(|state| state.flow).unwrap_or_default()
    }

    /// Adds to a call's wait, for the metrics, the slow request log and load measurements.
    pub(in crate::core) fn add_wait(&mut self, caller: Caller, wait: Wait) {
        if wait.time >= WAIT_MIN
            && let Some(state) = self.get_mut(caller)
        {
            state.times.wait.add(wait);
            self.metrics.waits[wait.reason as usize].observe(wait.time, 1);
        }
    }

    /// Adds the time that the running task has waited for the CPU to a call's wait.
    pub(in crate::core) fn add_cpu_wait(&mut self, caller: Caller) {
        let time = serve::waited();
        let reason = WaitReason::Cpu;
        self.add_wait(caller, Wait { time, reason });
    }
}
