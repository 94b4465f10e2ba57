//! Memory accounting and backpressure for one serve core's connections. All serve cores draw on two classes of the
//! memory pool: unsent responses and partially received requests. A core's share is what the others leave.
//!
//! Memory for a response part that takes a while to produce is reserved first, so that producers that start together do
//! not all count on the same free memory.
//!
//! Backpressure on responses has three stages:
//!
//! * Below half of the share, any call with an open flow control window may produce.
//! * Above half, only calls whose clients consume the output immediately may produce. New calls on a connection with a
//!   long queue are refused only from here on, and only if many of its responses are complete and unsent.
//! * When the share is used up, no call produces, connections with a full socket are not read, and
//!   [stalled connections](super::stalled) are closed.
//!
//! So clients that do not read cost the other clients at most half of the share, and the server at most all of it.
//!
//! While partially received requests use more than half of their class, [uploads take turns](super::uploads), and
//! connections whose partial requests make no progress for the stall timeout are closed.

use super::ids::Call;
use super::options::ConnectionOptions;
use crate::limits::{DEFERRED_UPLOADS_BYTES_MAX, UPLOADS_BYTES_MAX};
use ringd_memory::pool::{Account, Class};
use ringd_reactor::allocator::{self, WorkBurstEndDetector};
use ringd_rpc::limits::HTTP_CONNECTION_QUEUE_BYTES;
use rustc_hash::FxHashSet;
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Buffered bytes per serve core that count as a burst. After a burst, free memory is returned to the OS.
const NET_BURST_BYTES: usize = 16 << 20;
/// Bytes received by a serve core after which free memory is returned to the OS: even cancelled calls allocate.
const NET_BURST_RECEIVED_BYTES: u64 = 1 << 20;

/// Bytes buffered for clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientBufferUsage {
    /// Bytes waiting to be sent.
    pub responses: usize,
    /// Bytes of partially received requests.
    pub requests: usize,
    /// The part of `requests` that was added in the current upload turn. It has a bound of its own and is not reported
    /// to the pool, so that a turn on one core fails no call on another.
    pub(super) overdraft: usize,
}

/// Memory reserved for a response part that is being produced; it counts as if the part were queued. Drop it once the
/// part is queued or abandoned.
#[derive(Debug)]
pub struct ResponseMemoryPermit {
    reserved: Rc<Cell<usize>>,
    bytes: usize,
}

impl ResponseMemoryPermit {
    /// The number of bytes reserved.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for ResponseMemoryPermit {
    fn drop(&mut self) {
        self.reserved.set(self.reserved.get() - self.bytes);
    }
}

/// The total memory usage of one thread's connections, and the limits for responses and for partial requests.
pub(super) struct ConnectionMemoryBudget {
    responses: Account,
    requests: Account,
    /// What the thread may hold whatever the others do: the longest message, and the longest body.
    responses_min: usize,
    requests_min: usize,
    pub(super) used: ClientBufferUsage,
    /// The sum of all live [`ResponseMemoryPermit`]s.
    reserved: Rc<Cell<usize>>,
    /// Peak buffered bytes since a burst last caused memory to be returned to the OS.
    used_peak: usize,
    received: WorkBurstEndDetector,
    /// Calls that wait for response memory rather than for their clients to read, in FIFO order.
    waiting: VecDeque<Call>,
    is_waiting: FxHashSet<Call>,
}

impl ConnectionMemoryBudget {
    pub(super) fn new(options: &ConnectionOptions) -> ConnectionMemoryBudget {
        let responses_min = options.grpc.max_message;
        let requests_min = responses_min.max(options.max_body as usize);
        ConnectionMemoryBudget {
            responses: options.pool.account(Class::Responses, responses_min),
            requests: options.pool.account(Class::Requests, requests_min),
            responses_min,
            requests_min,
            used: ClientBufferUsage::default(),
            reserved: Rc::default(),
            used_peak: 0,
            received: WorkBurstEndDetector::new(NET_BURST_RECEIVED_BYTES),
            waiting: VecDeque::new(),
            is_waiting: FxHashSet::default(),
        }
    }

    /// Records that a connection's memory usage changed from `before` to `now`.
    pub(super) fn change(&mut self, before: ClientBufferUsage, now: ClientBufferUsage) {
        self.used.responses = self.used.responses + now.responses - before.responses;
        self.used.requests = self.used.requests + now.requests - before.requests;
        self.used.overdraft = self.used.overdraft + now.overdraft - before.overdraft;
        self.requests.set(self.used.requests - self.used.overdraft);
        self.responses.set(self.committed());
    }

    /// This thread's current limits for unsent responses and for partially received requests.
    pub(super) fn limits(&self) -> ClientBufferUsage {
        ClientBufferUsage {
            responses: self.responses.limit(),
            requests: self.requests.limit().min(UPLOADS_BYTES_MAX),
            overdraft: 0,
        }
    }

    /// Whether unsent responses have reached their memory limit.
    pub(super) fn is_full(&self) -> bool {
        self.used.responses >= self.responses_min && self.used.responses >= self.responses.limit()
    }

    /// The response memory that is used or reserved.
    pub(super) fn committed(&self) -> usize {
        self.used.responses + self.reserved.get()
    }

    /// Whether responses take at least this part (1/N) of their limit. While they are few, the pool is not read.
    pub(super) fn has_committed_part(&self, part: usize) -> bool {
        self.committed() >= self.responses_min / part && self.committed() >= self.responses.limit() / part
    }

    /// The bytes of partially received requests on all serve cores.
    pub(super) fn member_requests(&self) -> usize {
        self.used.requests + self.requests.others()
    }

    /// The member's current share of memory for partially received requests.
    pub(super) fn member_requests_share(&self) -> usize {
        self.requests.pool().limit(Class::Requests).min(UPLOADS_BYTES_MAX)
    }

    /// Whether partially received requests use more than half of their share.
    pub(super) fn has_request_pressure(&self) -> bool {
        self.member_requests() > self.member_requests_share() / 2
    }

    /// This thread's hard limit on partially received requests, apart from the overdraft. It follows the ceiling, so
    /// that no call fails while the caches give way.
    pub(super) fn requests_max(&self) -> usize {
        let ceiling = self.requests.pool().bounds(Class::Requests).ceiling;
        let member_max = ceiling.min(UPLOADS_BYTES_MAX) + DEFERRED_UPLOADS_BYTES_MAX;
        member_max.saturating_sub(self.requests.others()).max(self.requests_min)
    }

    /// Whether a call with an open flow control window may produce output. `flows` returns whether its client consumes
    /// output immediately.
    pub(super) fn admits(&self, flows: impl FnOnce() -> bool) -> bool {
        !self.has_committed_part(2) || !self.has_committed_part(1) && flows()
    }

    /// Reserves memory for a response part.
    pub(super) fn reserve(&mut self, bytes: usize) -> ResponseMemoryPermit {
        let reserved = self.reserved.clone();
        reserved.set(reserved.get() + bytes);
        self.responses.set(self.committed());
        ResponseMemoryPermit { reserved, bytes }
    }

    /// The byte limit on partially received messages for a connection whose current memory usage is `own`.
    pub(super) fn assembly_max(&self, own: ClientBufferUsage) -> usize {
        let others = (self.used.requests - self.used.overdraft) - (own.requests - own.overdraft);
        self.requests_max().saturating_sub(others)
    }

    /// The queued response bytes above which a connection with memory usage `own` refuses new calls. The threshold is
    /// not reached while all connections together use less than half of the response memory limit, because a client
    /// with a single connection may read large values and make other calls concurrently.
    pub(super) fn queue_max(&self, own: ClientBufferUsage) -> usize {
        let others = self.used.responses - own.responses;
        (self.responses.limit() / 2)
            .saturating_sub(others)
            .max(HTTP_CONNECTION_QUEUE_BYTES)
    }

    /// Queues a call to be woken when memory is available.
    pub(super) fn wait(&mut self, call: Call) {
        if self.is_waiting.insert(call) {
            self.waiting.push_back(call);
        }
    }

    /// The number of calls waiting for memory.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Dequeues the call that has waited the longest.
    pub(super) fn next_waiting(&mut self) -> Option<Call> {
        let call = self.waiting.pop_front()?;
        self.is_waiting.remove(&call);
        Some(call)
    }

    /// Returns free memory to the OS after a burst of requests or responses. `received` is the total of bytes received
    /// since startup.
    pub(super) fn give_back(&mut self, now: Duration, received: u64) {
        // Dropping a permit does not update the account in the memory pool, so that is done here.
        self.responses.set(self.committed());
        let used = self.used.responses + self.used.requests;
        self.used_peak = used.max(self.used_peak);
        let burst_ended = self.used_peak >= NET_BURST_BYTES && used < self.used_peak / 4;
        if burst_ended {
            self.used_peak = used;
        }
        if self.received.is_over(now, received) || burst_ended {
            allocator::trim();
        }
    }
}
