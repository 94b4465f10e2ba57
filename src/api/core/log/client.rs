//! The client through which a serve core uses the log core. It sends requests, matches replies to their waiters, and
//! bounds what is in flight.

use super::outbox::ProposalOutbox;
use super::read_index::ReadIndexQueue;
use super::waiter::Waiter;
use crate::core::ApiSettings;
use crate::error;
use crate::limits::{API_MAILBOX_LANE, API_PROPOSALS_BYTES, API_WAITING};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ringd_flow::limits::API_WAITING_BYTES;
use ringd_flow::{BacklogShare, WatchPressure, WriteBacklog, WriteCost};
use ringd_grpc_server::ConnectionKey;
use ringd_log_core::limits::PROGRESS_HINTS_PER_MESSAGE;
use ringd_log_core::mailbox::messages::Request;
use ringd_memory::ordered_slab::OrderedSlab;
use ringd_proto::depth::NormalForm;
use ringd_proto::etcdserverpb::{RequestHeader, TxnRequest};
use ringd_reactor::mailbox::{SendError, Sender};
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth::AuthError;
use ringd_state_machine::mvcc::watch::{ProgressHint, ProgressHintMessage};
use ringd_state_machine::state::delta::{DeltaEncoder, GuardedPut};
use ringd_storage::pages::prefetch::prefetch_ahead_of;
use ringd_wire_format::varint::{put_varint, varint_length};
use std::collections::VecDeque;
use std::time::Duration;

/// The log core times out requests itself and reports why. A request handler waits this much longer for that reply.
const API_LOG_CORE_GRACE: Duration = Duration::from_millis(500);
/// The shortest time between two of a serve core's subscriptions to progress hints. Subscriptions are repeated for
/// peers that have restarted.
const PROGRESS_HINT_RESUBSCRIBE: Duration = Duration::from_millis(500);

/// The bits of a request id that hold the counter. The rest identify the member.
const REQUEST_ID_MASK: u64 = (1 << 48) - 1;

/// The protobuf field number of `InternalRaftRequest.header`.
const HEADER_FIELD: u32 = 100;

/// A client's write, to be wrapped in an `InternalRaftRequest` without being encoded again.
pub(crate) struct Proposal<'a> {
    /// The request's protobuf field number in `InternalRaftRequest`.
    pub field: u32,
    pub message: &'a NormalForm,
    pub cost: WriteCost,
    /// The position in `message` of a put to make a delta entry for.
    pub guarded_put: Option<GuardedPut>,
    pub denial: Option<Denial>,
}

/// A write that this member's users and roles do not permit.
#[derive(Clone, Copy)]
pub(crate) struct Denial {
    pub(super) error: AuthError,
    pub(super) auth_revision: u64,
}

/// A request to the log core that has no reply yet.
struct PendingRaftRequest {
    /// Part of the reply token, so that a late reply does not match a later request with the same in-flight table key.
    generation: u32,
    waiter: Waiter,
    since: Duration,
    /// `None` unless it is a proposal.
    share: Option<BacklogShare>,
}

/// The progress hints and the subscription that a serve core has yet to send to the log core.
#[derive(Default)]
struct ProgressHintOutbox {
    hints: Vec<ProgressHint>,
    subscribes: bool,
    resubscribe_at: Duration,
}

/// Sends one serve core's requests to the log core, and tracks them until their replies arrive.
pub(crate) struct LogClient {
    to_log_core: Sender<Request, 1>,
    /// Requests that did not fit into the log core's mailbox. There are at most as many as are in flight, plus a few
    /// that expect no reply.
    backlog: VecDeque<Request>,
    /// Whether a request since the last flush is not a proposal, which could wait for the log core's next round.
    has_urgent: bool,
    in_flight: OrderedSlab<PendingRaftRequest>,
    generation: u32,
    timeout: Duration,

    pub(in crate::core) writes: WriteBacklog<ConnectionKey>,
    pub(super) outbox: ProposalOutbox,
    pub(in crate::core) read_index: ReadIndexQueue,
    hints: ProgressHintOutbox,

    member_id: u64,
    last_id: u64,
    max_request_bytes: usize,
    /// Log entries are split off this buffer, to avoid an allocation for each.
    entry_buffer: BytesMut,
    pub(super) deltas: DeltaEncoder,
    /// An empty transaction whose allocations the next one reuses.
    pub(super) spare_txn: TxnRequest,
}

impl LogClient {
    /// Creates the client through which serve core number `core` sends requests to the log core.
    pub(in crate::core) fn new(to_log_core: Sender<Request, 1>, settings: &ApiSettings, core: usize) -> LogClient {
        LogClient {
            to_log_core,
            backlog: VecDeque::new(),
            has_urgent: false,
            in_flight: OrderedSlab::default(),
            generation: 0,
            timeout: settings.requests.timeout + API_LOG_CORE_GRACE,
            writes: WriteBacklog::new(settings.flow.write_limits),
            outbox: ProposalOutbox::default(),
            read_index: ReadIndexQueue::default(),
            hints: ProgressHintOutbox::default(),
            member_id: settings.member.identity.member_id,
            last_id: settings.requests.first_id.wrapping_add((core as u64) << 40),
            max_request_bytes: settings.requests.max_bytes,
            entry_buffer: BytesMut::with_capacity(API_PROPOSALS_BYTES),
            deltas: DeltaEncoder::default(),
            spare_txn: TxnRequest::default(),
        }
    }

    /// A request id that is unique in the cluster: the low bits of the member id, then a counter whose start differs
    /// between serve cores and between restarts.
    pub(crate) fn next_request_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        (self.member_id << 48) | (self.last_id & REQUEST_ID_MASK)
    }

    /// Encodes the log entry for a proposal. Fails if it exceeds `--max-request-bytes`.
    pub(in crate::core) fn encode_entry(
        &mut self,
        header: &RequestHeader,
        proposal: &Proposal<'_>,
    ) -> Result<Bytes, Status> {
        let Proposal { field, message, .. } = *proposal;
        let header_length = header.encoded_len();
        let length = field_length(HEADER_FIELD, header_length) + field_length(field, message.request_length());
        if length > self.max_request_bytes {
            return Err(error::too_large());
        }
        let message = message.bytes();
        let entry = &mut self.entry_buffer;
        entry.reserve(length - (proposal.message.request_length() - message.len()));
        put_varint(entry, u64::from(HEADER_FIELD) << 3 | 2);
        put_varint(entry, header_length as u64);
        header.encode_raw(entry);
        put_varint(entry, u64::from(field) << 3 | 2);
        put_varint(entry, message.len() as u64);
        entry.put_slice(message);
        prefetch_ahead_of(entry);
        Ok(entry.split().freeze())
    }

    /// Whether a request of `bytes` bytes may be sent to the log core. The limit bounds memory use when that thread
    /// falls behind.
    pub(in crate::core) fn has_capacity(&self, bytes: usize) -> bool {
        let used = self.writes.bytes();
        (used == 0 || bytes == 0 || used + bytes <= API_WAITING_BYTES) && self.in_flight.len() < API_WAITING
    }

    /// Returns the token for a new request. The reply with that token goes to `waiter`.
    pub(super) fn register(&mut self, now: Duration, waiter: Waiter, share: Option<BacklogShare>) -> u64 {
        self.generation = self.generation.wrapping_add(1);
        if let Some(share) = share {
            self.writes.add(share, now);
        }
        let key = self.in_flight.insert(PendingRaftRequest {
            generation: self.generation,
            waiter,
            since: now,
            share,
        });
        (u64::from(self.generation) << 32) | key as u64
    }

    /// Reports a change of the watches' lag. It replaces a report that still waits, so that they cannot pile up.
    pub(in crate::core) fn report_watch_pressure(&mut self, pressure: WatchPressure) {
        self.backlog
            .retain(|request| !matches!(request, Request::WatchPressure(_)));
        self.post(Request::WatchPressure(pressure));
    }

    /// Sends a request to the log core without waiting for a reply.
    pub(crate) fn post(&mut self, request: Request) {
        self.has_urgent |= !matches!(request, Request::Propose { .. });
        if !self.backlog.is_empty() {
            self.backlog.push_back(request);
            return;
        }
        match self.to_log_core.push(API_MAILBOX_LANE, request) {
            Ok(()) | Err(SendError::Closed(_)) => {}
            Err(SendError::Full(request)) => self.backlog.push_back(request),
        }
    }

    /// Like `post`, for a request that may be lost: it is dropped if the log core is behind.
    fn post_or_drop(&mut self, request: Request) {
        if self.backlog.is_empty() {
            self.post(request);
        }
    }

    /// Moves as many backlogged requests as fit into the log core's mailbox, and wakes that thread.
    pub(in crate::core) fn flush(&mut self) {
        let is_urgent = std::mem::take(&mut self.has_urgent) || !self.backlog.is_empty();
        while let Some(request) = self.backlog.pop_front() {
            if let Err(SendError::Full(request)) = self.to_log_core.push(API_MAILBOX_LANE, request) {
                self.backlog.push_front(request);
                break;
            }
        }
        if is_urgent {
            self.to_log_core.ring();
        } else {
            self.to_log_core.ring_unless_dozing();
        }
    }

    /// Takes the call or task that waits for the reply with this token; `None` if the request has timed out.
    pub(in crate::core) fn take(&mut self, token: u64, now: Duration) -> Option<Waiter> {
        self.is_in_flight(token)
            .then(|| self.remove(token as u32 as usize, now))
    }

    /// Like [`Self::take`], for a proposal that was never sent.
    pub(super) fn take_unsent(&mut self, token: u64) -> Option<Waiter> {
        let key = self.is_in_flight(token).then_some(token as u32 as usize)?;
        let request = self.in_flight.remove(key)?;
        self.writes.release(request.share.expect("a proposal has a share"));
        Some(request.waiter)
    }

    /// Whether the request with this token has neither got its reply nor timed out.
    pub(super) fn is_in_flight(&self, token: u64) -> bool {
        let request = self.in_flight.get(token as u32 as usize);
        request.is_some_and(|request| u64::from(request.generation) == token >> 32)
    }

    /// The table keys of all requests in flight to the log core.
    pub(in crate::core) fn keys(&self) -> Vec<usize> {
        self.in_flight.iter().map(|(key, _)| key).collect()
    }

    /// The table keys of the in-flight requests that have timed out.
    pub(in crate::core) fn expired_keys(&self, now: Duration, compact_revision: i64) -> Vec<usize> {
        let expired = self.in_flight.iter().filter(|(_, request)| {
            request.since + self.timeout <= now && request.waiter.can_time_out(compact_revision)
        });
        expired.map(|(key, _)| key).collect()
    }

    /// Removes an in-flight request, and returns the call or task that waits for its reply.
    pub(in crate::core) fn remove(&mut self, key: usize, now: Duration) -> Waiter {
        let PendingRaftRequest {
            waiter, since, share, ..
        } = self.in_flight.remove(key).expect("the key of a request in flight");
        if let Some(share) = share {
            self.writes.remove(share, since, now);
        }
        waiter
    }

    /// Asks for the progress hints of other serve cores and members, unless that was done recently.
    pub(in crate::core) fn subscribe_to_hints(&mut self, now: Duration) {
        if now >= self.hints.resubscribe_at {
            self.hints.subscribes = true;
            self.hints.resubscribe_at = now + PROGRESS_HINT_RESUBSCRIBE;
        }
    }

    /// Queues a progress hint for the other serve cores and members.
    pub(in crate::core) fn queue_hint(&mut self, hint: ProgressHint) {
        if self.hints.hints.len() == PROGRESS_HINTS_PER_MESSAGE {
            self.send_hints();
        }
        if !self.hints.hints.contains(&hint) {
            self.hints.hints.push(hint);
        }
    }

    /// Sends the hints of this loop iteration. A lost hint only makes a client wait as long as it does on etcd.
    pub(in crate::core) fn send_hints(&mut self) {
        if std::mem::take(&mut self.hints.subscribes) {
            let subscribe = ProgressHintMessage::Subscribe;
            self.post_or_drop(Request::ProgressHints(subscribe));
        }
        if !self.hints.hints.is_empty() {
            let hints = ProgressHintMessage::Hints(std::mem::take(&mut self.hints.hints));
            self.post_or_drop(Request::ProgressHints(hints));
        }
    }
}

/// The encoded size of a length-delimited field with `length` bytes of content.
fn field_length(number: u32, length: usize) -> usize {
    varint_length(u64::from(number) << 3) + varint_length(length as u64) + length
}
