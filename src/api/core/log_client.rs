//! What a serve core asks of its log core: tokens for the answers, bounds on what is not answered, and its time-out.

use super::ApiCore;
use super::backpressure::{WriteAdmission, WriteBackpressure};
use super::caller::Caller;
use super::write_queue::{WriteQueue, WriteThrottle};
use crate::api::error;
use crate::grpc::Status;
use crate::limits::overload::THROTTLE_POLL;
use crate::limits::{API_LOG_CORE_GRACE, API_MAILBOX_LANE, API_PROPOSALS_BYTES, API_WAITING, API_WAITING_BYTES};
use crate::log_core::mailbox::messages::{Dropped, Reply, Request};
use crate::log_core::mailbox::rpc::{self, Applied, Propose, Rpc};
use crate::net::{Connections, Net};
use crate::proto::etcdserverpb::{RangeRequest, TxnRequest};
use crate::proto::wire::{put_varint, varint_length};
use crate::reactor::mailbox::{SendError, Sender};
use crate::reactor::serve::{self, Notify};
use bytes::{BufMut, BytesMut};
use prost::Message;
use slab::Slab;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Of a request id, what does not tell the member.
const REQUEST_ID_MASK: u64 = (1 << 48) - 1;

/// What a reply of the log core is for. Hot calls are told apart; all else waits in a task.
pub enum Waiter {
    /// The answer to a write.
    Write {
        /// Whose.
        caller: Caller,
        /// What has to be known of it.
        payload: WriteRequest,
    },
    /// A keep-alive of a stream.
    KeepAlive {
        /// Whose.
        caller: Caller,
        /// Its number in the stream.
        nth: u64,
        /// The lease.
        id: i64,
    },
    /// Reads that wait for the confirmation that what they will see is recent enough.
    Reads {
        /// In the order in which they came.
        reads: Vec<PendingRead>,
    },
    /// Whatever a task asks.
    Task {
        /// Where it waits.
        answer: Rc<Oneshot<Reply>>,
        /// Whether it is a write.
        is_write: bool,
    },
}

/// A read that waits.
pub enum PendingRead {
    /// `Range`.
    Range {
        /// Whose.
        caller: Caller,
        /// What it asks.
        request: RangeRequest,
    },
    /// `RangeStream`.
    RangeStream {
        /// Whose.
        caller: Caller,
        /// What it asks.
        request: RangeRequest,
    },
    /// `Txn` that only reads.
    Txn {
        /// Whose.
        caller: Caller,
        /// What it asks.
        request: TxnRequest,
    },
    /// What a task reads.
    Task {
        /// Where it waits.
        answer: Rc<Oneshot<()>>,
    },
}

impl PendingRead {
    pub(super) fn bytes(&self) -> usize {
        let request = match self {
            PendingRead::Range { request, .. } | PendingRead::RangeStream { request, .. } => request.encoded_len(),
            PendingRead::Txn { request, .. } => request.encoded_len(),
            PendingRead::Task { .. } => 0,
        };
        request + size_of::<PendingRead>()
    }
}

/// What has to be known of a write to answer it.
pub enum WriteRequest {
    /// `Put`.
    Put,
    /// `DeleteRange`.
    Delete,
    /// `Txn`.
    Txn(Box<TxnRequest>),
}

/// A request for the log: an `InternalRaftRequest` with one field.
pub struct Proposal<'a> {
    /// The field's number.
    pub field: u32,
    /// What is in it.
    pub message: &'a [u8],
    /// Bytes that the quota counts for it; 0 for what the quota does not hold back.
    pub quota_bytes: usize,
}

/// An answer that a task waits for.
pub struct Oneshot<T> {
    answer: RefCell<Option<Result<T, Status>>>,
    arrived: Notify,
}

impl<T> Oneshot<T> {
    pub(super) fn new() -> Rc<Oneshot<T>> {
        Rc::new(Oneshot {
            answer: RefCell::new(None),
            arrived: Notify::new(),
        })
    }

    /// Hands the answer over.
    pub fn complete(&self, answer: Result<T, Status>) {
        self.answer.replace(Some(answer));
        self.arrived.notify();
    }

    pub(super) async fn wait(&self) -> Result<T, Status> {
        loop {
            if let Some(answer) = self.answer.take() {
                return answer;
            }
            self.arrived.notified().await;
        }
    }
}

/// Asks the log core on a task's behalf.
pub async fn query<Q: Rpc>(connections: &Connections<ApiCore>, question: Q) -> Result<Q::Response, Status> {
    query_as(connections, question, false).await
}

/// Has the log core put a request through the log, on a task's behalf.
pub(super) async fn propose(connections: &Connections<ApiCore>, proposal: Propose) -> Result<Applied, Status> {
    query_as(connections, proposal, true).await
}

async fn query_as<Q: Rpc>(
    connections: &Connections<ApiCore>,
    question: Q,
    is_write: bool,
) -> Result<Q::Response, Status> {
    let answer = Oneshot::new();
    let waiting = Waiter::Task {
        answer: answer.clone(),
        is_write,
    };
    connections.with(|core, net| core.send_request(net, waiting, |token| question.request(token)));
    match rpc::response::<Q>(answer.wait().await?) {
        Ok(answer) => Ok(answer),
        Err(reason) => Err(error::dropped(reason)),
    }
}

/// A request that the log core has not answered yet.
struct InFlight {
    generation: u32,
    waiting: Waiter,
    since: Duration,
    /// What it takes in memory.
    bytes: usize,
}

/// The requests of one core.
pub(super) struct Requests {
    waiting: Slab<InFlight>,
    writes: WriteBackpressure,
    queue: WriteQueue<Request>,
    /// Whether a task polls the queue.
    is_polled: bool,
    generation: u32,
    to_log_core: Sender<Request, 1>,
    /// What the full mailbox did not take. No longer than what waits, and a few that nobody waits for.
    backlog: VecDeque<Request>,
    last_id: u64,
    /// Room for the next proposals.
    entry_buffer: BytesMut,
}

impl Requests {
    /// None yet; the ids of this core's proposals begin behind `first_id`.
    pub fn new(
        to_log_core: Sender<Request, 1>,
        first_id: u64,
        writes: WriteBackpressure,
        backpressure: WriteThrottle,
    ) -> Requests {
        Requests {
            waiting: Slab::new(),
            writes,
            queue: WriteQueue::new(backpressure),
            is_polled: false,
            generation: 0,
            to_log_core,
            backlog: VecDeque::new(),
            last_id: first_id,
            entry_buffer: BytesMut::with_capacity(API_PROPOSALS_BYTES),
        }
    }

    /// Takes out what waits for the answer with this token; `None` if it was given up.
    fn take(&mut self, token: u64, now: Duration) -> Option<Waiter> {
        let key = token as u32 as usize;
        let in_flight = self.waiting.get(key)?;
        (u64::from(in_flight.generation) == token >> 32).then(|| self.remove(key, now))
    }

    fn remove(&mut self, key: usize, now: Duration) -> Waiter {
        let in_flight = self.waiting.remove(key);
        if let Waiter::Write { caller, .. } = &in_flight.waiting {
            let waited = now.saturating_sub(in_flight.since);
            self.writes
                .remove(caller.call.connection.slot(), in_flight.bytes, waited);
            self.queue.completed(in_flight.bytes);
        }
        in_flight.waiting
    }

    /// Sends a request that is not answered, or has a token.
    fn post(&mut self, request: Request) {
        if !self.backlog.is_empty() {
            self.backlog.push_back(request);
            return;
        }
        match self.to_log_core.push(API_MAILBOX_LANE, request) {
            Ok(()) | Err(SendError::Closed(_)) => {}
            Err(SendError::Full(request)) => self.backlog.push_back(request),
        }
    }

    /// Sends what found no room before, and wakes the log core.
    pub fn post_backlog(&mut self) {
        while let Some(request) = self.backlog.pop_front() {
            if let Err(SendError::Full(request)) = self.to_log_core.push(API_MAILBOX_LANE, request) {
                self.backlog.push_front(request);
                break;
            }
        }
        self.to_log_core.ring();
    }
}

impl ApiCore {
    /// A request id, different from every other of the cluster: a member's ids begin with its own, and go on from a
    /// number that differs from one life to the next.
    pub(in crate::api) fn request_id(&mut self) -> u64 {
        self.requests.last_id = self.requests.last_id.wrapping_add(1);
        (self.settings.identity.member_id << 48) | (self.requests.last_id & REQUEST_ID_MASK)
    }

    /// Sends a request to the log core, whose reply will find `waiting`.
    pub(in crate::api) fn send_request(
        &mut self,
        net: &mut Net,
        waiting: Waiter,
        request: impl FnOnce(u64) -> Request,
    ) {
        self.send_sized(net, waiting, 0, request);
    }

    /// As `ask`, for a request of `bytes` bytes. With too much waiting already it is given up at once, so that a log
    /// core that falls behind costs no more memory.
    fn send_sized(&mut self, net: &mut Net, waiting: Waiter, bytes: usize, request: impl FnOnce(u64) -> Request) {
        let requests = &mut self.requests;
        let held = requests.writes.bytes();
        let is_over_limit = held > 0 && held + bytes > API_WAITING_BYTES;
        if is_over_limit || requests.waiting.len() >= API_WAITING {
            return self.fail_waiter(net, waiting, &error::dropped(Dropped::TooManyRequests));
        }
        requests.generation = requests.generation.wrapping_add(1);
        let is_write = matches!(waiting, Waiter::Write { .. });
        if let Waiter::Write { caller, .. } = &waiting {
            requests.writes.add(caller.call.connection.slot(), bytes);
        }
        let key = requests.waiting.insert(InFlight {
            generation: requests.generation,
            waiting,
            since: net.now(),
            bytes,
        });
        let request = request((u64::from(requests.generation) << 32) | key as u64);
        if !is_write {
            requests.post(request);
        } else if let Some(request) = requests.queue.push(request, bytes, net.now()) {
            requests.post(request);
        }
    }

    /// Sends the queued writes that may go, and makes sure of another turn while watches delay some.
    pub(super) fn release_writes(&mut self, net: &Net) {
        let requests = &mut self.requests;
        while let Some(request) = requests.queue.pop(net.now()) {
            requests.post(request);
        }
        if requests.queue.is_throttled()
            && !requests.is_polled
            && let Some(connections) = self.connections.clone()
        {
            requests.is_polled = true;
            serve::spawn(async move {
                serve::sleep(THROTTLE_POLL).await;
                connections.with(|core, _| core.requests.is_polled = false);
            });
        }
    }

    /// Proposes a client's write, of which `payload` has to be known when it is answered.
    pub(in crate::api) fn propose(
        &mut self,
        net: &mut Net,
        caller: Caller,
        proposal: &Proposal<'_>,
        payload: WriteRequest,
    ) -> Result<(), Status> {
        let connection = caller.call.connection;
        match self.requests.writes.admit(connection.slot()) {
            WriteAdmission::Accept => {}
            WriteAdmission::AcceptAndPause => net.pause_reading(connection),
            WriteAdmission::Reject => return Err(error::dropped(Dropped::TooManyRequests)),
        }
        let Proposal { field, message, .. } = *proposal;
        let header = self.request_header(caller)?;
        let id = header.id;
        let header_length = header.encoded_len();
        let fields = [
            field_length(HEADER_FIELD, header_length),
            field_length(field, message.len()),
        ];
        let length = fields.iter().sum();
        if length > self.settings.max_request_bytes {
            return Err(error::too_large());
        }
        let entry = &mut self.requests.entry_buffer;
        entry.reserve(length);
        put_varint(entry, u64::from(HEADER_FIELD) << 3 | 2);
        put_varint(entry, header_length as u64);
        header.encode_raw(entry);
        put_varint(entry, u64::from(field) << 3 | 2);
        put_varint(entry, message.len() as u64);
        entry.put_slice(message);
        let (entry, quota_bytes) = (entry.split().freeze(), proposal.quota_bytes);
        self.send_sized(net, Waiter::Write { caller, payload }, length, |token| {
            Propose {
                id,
                payload: entry,
                quota_bytes,
            }
            .request(token)
        });
        Ok(())
    }

    /// Reads on where reading was held for too many writes, as far as there is room for more.
    pub(super) fn read_on(&mut self, net: &mut Net) {
        net.resume_reading(self.requests.writes.resumable_connections());
    }

    /// Sends a request that is not answered.
    pub(in crate::api) fn post(&mut self, request: Request) {
        self.requests.post(request);
    }

    /// What waits for a reply, if it was not given up. What waits in a task gets it.
    pub(in crate::api) fn take_waiting(&mut self, net: &Net, reply: Reply) -> Option<(Waiter, Reply)> {
        let waiting = self.requests.take(reply.token()?, net.now())?;
        if let Reply::Dropped { reason, .. } = reply
            && !matches!(reason, Dropped::TooManyRequests | Dropped::NoSpace | Dropped::Stopping)
        {
            self.count_failure(&waiting);
        }
        match waiting {
            Waiter::Task { answer, .. } => {
                answer.complete(Ok(reply));
                None
            }
            waiting => Some((waiting, reply)),
        }
    }

    /// A request came to nothing, and was not refused.
    fn count_failure(&self, waiting: &Waiter) {
        let is_write = matches!(waiting, Waiter::Write { .. } | Waiter::Task { is_write: true, .. });
        self.metrics().proposals_failed.add(u64::from(is_write));
    }

    /// A request will not be answered.
    pub(in crate::api) fn fail_waiter(&mut self, net: &mut Net, waiting: Waiter, status: &Status) {
        match waiting {
            Waiter::Write { caller, .. } | Waiter::KeepAlive { caller, .. } => self.fail(net, caller, status),
            Waiter::Reads { reads } => self.reads_failed(net, reads, status),
            Waiter::Task { answer, .. } => answer.complete(Err(status.clone())),
        }
    }

    /// The log core has ended: gives up what waits for it. Nobody else can answer, and connections end when their calls
    /// have. What is asked on that occasion is left for the next call.
    pub fn log_core_ended(&mut self, net: &mut Net) {
        let keys: Vec<usize> = self.requests.waiting.iter().map(|(key, _)| key).collect();
        for key in keys {
            let waiting = self.requests.remove(key, net.now());
            self.fail_waiter(net, waiting, &error::stopped());
        }
    }

    /// Gives up requests that waited too long, as etcd's request time-out does.
    pub fn expire_requests(&mut self, net: &mut Net) {
        let now = net.now();
        self.requests.writes.update(now);
        self.resume_token_waits(net);
        let timeout = self.settings.request_timeout + API_LOG_CORE_GRACE;
        let waiting = self.requests.waiting.iter();
        let late: Vec<usize> = waiting
            .filter(|(_, in_flight)| in_flight.since + timeout <= now)
            .map(|(key, _)| key)
            .collect();
        for key in late {
            let waiting = self.requests.remove(key, now);
            self.count_failure(&waiting);
            self.fail_waiter(net, waiting, &error::timed_out());
        }
    }
}

/// The number of `InternalRaftRequest`'s header.
const HEADER_FIELD: u32 = 100;

/// What a field of `length` bytes takes.
fn field_length(number: u32, length: usize) -> usize {
    varint_length(u64::from(number) << 3) + varint_length(length as u64) + length
}
