//! What a serve core asks of its log core: tokens for the answers, bounds on what is not answered, and its time-out.

use super::ApiCore;
use super::caller::Caller;
use super::write_queue::{WatchBackpressure, WriteQueue};
use super::writes::{Verdict, Writes};
use crate::api::error;
use crate::grpc::Status;
use crate::limits::overload::WATCH_BACKPRESSURE_POLL;
use crate::limits::{API_LOG_CORE_GRACE, API_MAILBOX_LANE, API_PROPOSALS_BYTES, API_WAITING, API_WAITING_BYTES};
use crate::log_core::mailbox::messages::{Dropped, Reply, Request};
use crate::log_core::mailbox::rpc::{self, Applied, Propose, Rpc};
use crate::net::{Connections, Net};
use crate::proto::etcdserverpb::{RangeRequest, TxnRequest};
use crate::proto::wire::{put_varint, varint_length};
use crate::reactor::mailbox::{Refused, Sender};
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
pub enum Waiting {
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
        reads: Vec<Read>,
    },
    /// Whatever a task asks.
    Task {
        /// Where it waits.
        answer: Rc<Awaited<Reply>>,
        /// Whether it is a write.
        is_write: bool,
    },
}

/// A read that waits.
pub enum Read {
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
        answer: Rc<Awaited<()>>,
    },
}

impl Read {
    pub(super) fn bytes(&self) -> usize {
        let request = match self {
            Read::Range { request, .. } | Read::RangeStream { request, .. } => request.encoded_len(),
            Read::Txn { request, .. } => request.encoded_len(),
            Read::Task { .. } => 0,
        };
        request + size_of::<Read>()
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
pub struct Awaited<T> {
    answer: RefCell<Option<Result<T, Status>>>,
    arrived: Notify,
}

impl<T> Awaited<T> {
    pub(super) fn new() -> Rc<Awaited<T>> {
        Rc::new(Awaited {
            answer: RefCell::new(None),
            arrived: Notify::new(),
        })
    }

    /// Hands the answer over.
    pub fn came(&self, answer: Result<T, Status>) {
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
pub async fn ask<Q: Rpc>(connections: &Connections<ApiCore>, question: Q) -> Result<Q::Response, Status> {
    ask_as(connections, question, false).await
}

/// Has the log core put a request through the log, on a task's behalf.
pub(super) async fn propose(connections: &Connections<ApiCore>, proposal: Propose) -> Result<Applied, Status> {
    ask_as(connections, proposal, true).await
}

async fn ask_as<Q: Rpc>(
    connections: &Connections<ApiCore>,
    question: Q,
    is_write: bool,
) -> Result<Q::Response, Status> {
    let answer = Awaited::new();
    let waiting = Waiting::Task {
        answer: answer.clone(),
        is_write,
    };
    connections.with(|core, net| core.ask(net, waiting, |token| question.request(token)));
    match rpc::response::<Q>(answer.wait().await?) {
        Ok(answer) => Ok(answer),
        Err(reason) => Err(error::dropped(reason)),
    }
}

/// A request that the log core has not answered yet.
struct Asked {
    generation: u32,
    waiting: Waiting,
    since: Duration,
    /// What it takes in memory.
    bytes: usize,
}

/// The requests of one core.
pub(super) struct Requests {
    waiting: Slab<Asked>,
    writes: Writes,
    queue: WriteQueue<Request>,
    /// Whether a task polls the queue.
    is_polled: bool,
    generation: u32,
    to_log_core: Sender<Request, 1>,
    /// What the full mailbox did not take. No longer than what waits, and a few that nobody waits for.
    backlog: VecDeque<Request>,
    last_id: u64,
    /// Room for the next proposals.
    room: BytesMut,
}

impl Requests {
    /// None yet; the ids of this core's proposals begin behind `first_id`.
    pub fn new(
        to_log_core: Sender<Request, 1>,
        first_id: u64,
        writes: Writes,
        backpressure: WatchBackpressure,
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
            room: BytesMut::with_capacity(API_PROPOSALS_BYTES),
        }
    }

    /// Takes out what waits for the answer with this token; `None` if it was given up.
    fn answered(&mut self, token: u64, now: Duration) -> Option<Waiting> {
        let key = token as u32 as usize;
        let asked = self.waiting.get(key)?;
        (u64::from(asked.generation) == token >> 32).then(|| self.remove(key, now))
    }

    fn remove(&mut self, key: usize, now: Duration) -> Waiting {
        let asked = self.waiting.remove(key);
        if let Waiting::Write { caller, .. } = &asked.waiting {
            let waited = now.saturating_sub(asked.since);
            self.writes.remove(caller.call.connection.slot(), asked.bytes, waited);
            self.queue.completed(asked.bytes);
        }
        asked.waiting
    }

    /// Sends a request that is not answered, or has a token.
    fn post(&mut self, request: Request) {
        if !self.backlog.is_empty() {
            self.backlog.push_back(request);
            return;
        }
        match self.to_log_core.push(API_MAILBOX_LANE, request) {
            Ok(()) | Err(Refused::Closed(_)) => {}
            Err(Refused::Full(request)) => self.backlog.push_back(request),
        }
    }

    /// Sends what found no room before, and wakes the log core.
    pub fn post_backlog(&mut self) {
        while let Some(request) = self.backlog.pop_front() {
            if let Err(Refused::Full(request)) = self.to_log_core.push(API_MAILBOX_LANE, request) {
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
    pub(in crate::api) fn ask(&mut self, net: &mut Net, waiting: Waiting, request: impl FnOnce(u64) -> Request) {
        self.ask_for(net, waiting, 0, request);
    }

    /// As `ask`, for a request of `bytes` bytes. With too much waiting already it is given up at once, so that a log
    /// core that falls behind costs no more memory.
    fn ask_for(&mut self, net: &mut Net, waiting: Waiting, bytes: usize, request: impl FnOnce(u64) -> Request) {
        let requests = &mut self.requests;
        let held = requests.writes.bytes();
        let is_too_much = held > 0 && held + bytes > API_WAITING_BYTES;
        if is_too_much || requests.waiting.len() >= API_WAITING {
            return self.give_up(net, waiting, &error::dropped(Dropped::TooManyRequests));
        }
        requests.generation = requests.generation.wrapping_add(1);
        let is_write = matches!(waiting, Waiting::Write { .. });
        if let Waiting::Write { caller, .. } = &waiting {
            requests.writes.add(caller.call.connection.slot(), bytes);
        }
        let key = requests.waiting.insert(Asked {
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
                serve::sleep(WATCH_BACKPRESSURE_POLL).await;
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
        match self.requests.writes.judge(connection.slot()) {
            Verdict::Take => {}
            Verdict::TakeAndHold => net.hold(connection),
            Verdict::Refuse => return Err(error::dropped(Dropped::TooManyRequests)),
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
        let entry = &mut self.requests.room;
        entry.reserve(length);
        put_varint(entry, u64::from(HEADER_FIELD) << 3 | 2);
        put_varint(entry, header_length as u64);
        header.encode_raw(entry);
        put_varint(entry, u64::from(field) << 3 | 2);
        put_varint(entry, message.len() as u64);
        entry.put_slice(message);
        let (entry, quota_bytes) = (entry.split().freeze(), proposal.quota_bytes);
        self.ask_for(net, Waiting::Write { caller, payload }, length, |token| {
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
        net.go_on(self.requests.writes.may_go_on());
    }

    /// Sends a request that is not answered.
    pub(in crate::api) fn post(&mut self, request: Request) {
        self.requests.post(request);
    }

    /// What waits for a reply, if it was not given up. What waits in a task gets it.
    pub(in crate::api) fn take_waiting(&mut self, net: &Net, reply: Reply) -> Option<(Waiting, Reply)> {
        let waiting = self.requests.answered(reply.token()?, net.now())?;
        if let Reply::Dropped { reason, .. } = reply
            && !matches!(reason, Dropped::TooManyRequests | Dropped::NoSpace | Dropped::Stopping)
        {
            self.count_failure(&waiting);
        }
        match waiting {
            Waiting::Task { answer, .. } => {
                answer.came(Ok(reply));
                None
            }
            waiting => Some((waiting, reply)),
        }
    }

    /// A request came to nothing, and was not refused.
    fn count_failure(&self, waiting: &Waiting) {
        let is_write = matches!(waiting, Waiting::Write { .. } | Waiting::Task { is_write: true, .. });
        self.metrics().proposals_failed.add(u64::from(is_write));
    }

    /// A request will not be answered.
    pub(in crate::api) fn give_up(&mut self, net: &mut Net, waiting: Waiting, status: &Status) {
        match waiting {
            Waiting::Write { caller, .. } | Waiting::KeepAlive { caller, .. } => self.fail(net, caller, status),
            Waiting::Reads { reads } => self.reads_failed(net, reads, status),
            Waiting::Task { answer, .. } => answer.came(Err(status.clone())),
        }
    }

    /// The log core has ended: gives up what waits for it. Nobody else can answer, and connections end when their calls
    /// have. What is asked on that occasion is left for the next call.
    pub fn log_core_ended(&mut self, net: &mut Net) {
        let keys: Vec<usize> = self.requests.waiting.iter().map(|(key, _)| key).collect();
        for key in keys {
            let waiting = self.requests.remove(key, net.now());
            self.give_up(net, waiting, &error::stopped());
        }
    }

    /// Gives up requests that waited too long, as etcd's request time-out does.
    pub fn expire_requests(&mut self, net: &mut Net) {
        let now = net.now();
        self.requests.writes.look(now);
        self.look_ahead(net);
        let patience = self.settings.request_timeout + API_LOG_CORE_GRACE;
        let waiting = self.requests.waiting.iter();
        let late: Vec<usize> = waiting
            .filter(|(_, asked)| asked.since + patience <= now)
            .map(|(key, _)| key)
            .collect();
        for key in late {
            let waiting = self.requests.remove(key, now);
            self.count_failure(&waiting);
            self.give_up(net, waiting, &error::timed_out());
        }
    }
}

/// The number of `InternalRaftRequest`'s header.
const HEADER_FIELD: u32 = 100;

/// What a field of `length` bytes takes.
fn field_length(number: u32, length: usize) -> usize {
    varint_length(u64::from(number) << 3) + varint_length(length as u64) + length
}
