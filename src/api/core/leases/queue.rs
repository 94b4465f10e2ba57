//! Decides which of a serve core's lease requests travel together, and when.
//!
//! The requests stay with their calls, which take turns. A batch is one attempt: whatever it leaves unanswered returns
//! to its call, so a request that must wait holds up no other call.

use crate::core::Caller;
use crate::core::call::table::Calls;
use crate::limits::leases::{BATCH_LEASES, BATCH_LEASES_WITH_KEYS, BATCHES_MAX, PIPELINE_LEASES, STREAM_PIPELINES};
use ringd_grpc_server::ConnectionKey;
use ringd_log_core::mailbox::leases::LeaseOperation;
use ringd_peers::limits::transport::{LEADER_POLL_INTERVAL, LEADER_RETRY_DELAY};
use ringd_reactor::serve::Notify;
use rustc_hash::FxHashSet;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Requests of one stream that enter a batch before the next stream has its turn.
const TURN_REQUESTS: usize = 8;
/// After a batch that was not full, the next waits this long for each one in flight. That spreads the batches over a
/// round trip of up to half a second, and a lone request never waits.
const BATCH_SPACING: Duration = Duration::from_micros(500);

/// A serve core's lease requests on their way to the leader.
#[derive(Default)]
pub(crate) struct LeaseQueues {
    /// A queue for each operation, so that queries cannot delay renewals.
    queues: [LeaseQueue; LeaseOperation::ALL.len()],
    /// The last known leader.
    leader: u64,
    /// The ID and term of a leader that lacks the endpoint for batches.
    pub unbatched_leader: Option<(u64, u64)>,
    /// The most connections that each operation may have to such a leader.
    pub pipelines_max: usize,
    /// The connections that are not read while too many requests are pending.
    pub paused: FxHashSet<ConnectionKey>,
    /// When the calls are next checked for timeouts.
    pub check_at: Duration,
    /// When a timer next wakes the serve core.
    pub wake_at: Duration,
}

impl LeaseQueues {
    pub(crate) fn of(&mut self, operation: LeaseOperation) -> &mut LeaseQueue {
        &mut self.queues[operation as usize]
    }

    /// Abandons the batches in flight once another member leads, since a frozen leader never responds.
    pub(crate) fn follow(&mut self, leader: u64) {
        if std::mem::replace(&mut self.leader, leader) != leader {
            for queue in &mut self.queues {
                queue.in_flight.iter().for_each(|abandoned| abandoned.notify());
                queue.reset_backoff();
            }
        }
    }
}

/// A request in a batch.
#[derive(Clone, Copy)]
pub(crate) struct BatchedRequest {
    pub caller: Caller,
    /// Its sequence number within the call.
    pub number: usize,
    pub id: i64,
}

pub(crate) struct Batch {
    pub operation: LeaseOperation,
    pub requests: Vec<BatchedRequest>,
    pub abandoned: Rc<Notify>,
}

/// The calls that have unsent requests of one operation. Its lists may name calls that have ended.
#[derive(Default)]
pub(crate) struct LeaseQueue {
    ready: VecDeque<Caller>,
    /// The calls that become ready again at `retry_at`.
    deferred: Vec<Caller>,
    retry_at: Duration,
    backoff: Duration,
    /// [`Batch::abandoned`] of each batch in flight.
    in_flight: Vec<Rc<Notify>>,
    /// When the last batch started, unless it was full.
    drained_at: Duration,
}

impl LeaseQueue {
    /// Gives a call that has unsent requests a turn.
    pub(crate) fn enqueue(&mut self, calls: &mut Calls, caller: Caller) {
        if calls
            .get_mut(caller)
            .is_some_and(|state| !std::mem::replace(&mut state.leases.is_ready, true))
        {
            self.ready.push_back(caller);
        }
    }

    /// Schedules a request to be sent again after a delay, which grows while nothing is answered.
    pub(crate) fn defer(&mut self, calls: &mut Calls, request: BatchedRequest, now: Duration) {
        let Some(state) = calls.get_mut(request.caller) else {
            return;
        };
        state.leases.put_back(request.number);
        if self.deferred.is_empty() {
            self.backoff = (2 * self.backoff).clamp(LEADER_POLL_INTERVAL, LEADER_RETRY_DELAY);
            self.retry_at = now + self.backoff;
        }
        if !std::mem::replace(&mut state.leases.is_deferred, true) {
            self.deferred.push(request.caller);
        }
    }

    pub(crate) fn reset_backoff(&mut self) {
        self.backoff = Duration::ZERO;
    }

    /// Forgets the calls that have ended, which would pile up while there is no leader.
    pub(crate) fn forget_ended(&mut self, calls: &Calls) {
        self.ready.retain(|caller| calls.get(*caller).is_some());
    }

    fn next_start(&self) -> Duration {
        self.drained_at + BATCH_SPACING * self.in_flight.len() as u32
    }

    /// When the passing of time alone may make a batch due.
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let start = (!self.ready.is_empty()).then(|| self.next_start());
        let retry = (!self.deferred.is_empty()).then_some(self.retry_at);
        start.into_iter().chain(retry).filter(|at| *at > now).min()
    }

    /// Takes the next batch, if one is due. `pipelines` is the limit of connections to a leader that handles each
    /// request separately: calls share a connection only if there are too few.
    pub(crate) fn start(
        &mut self,
        calls: &mut Calls,
        operation: LeaseOperation,
        pipelines: Option<usize>,
        now: Duration,
    ) -> Option<Batch> {
        while let Some(caller) = self.deferred.pop_if(|_| now >= self.retry_at) {
            let Some(state) = calls.get_mut(caller) else { continue };
            state.leases.is_deferred = false;
            state.leases.rewind();
            self.enqueue(calls, caller);
        }
        let in_flight = self.in_flight.len();
        // Such a leader does not bound the keys in its responses, so fewer are requested at once.
        let has_keys = operation == LeaseOperation::TimeToLiveWithKeys;
        let pipelines = pipelines.map(|max| if has_keys { max.min(BATCH_LEASES_WITH_KEYS) } else { max });
        let (leases_max, mut turns) = match pipelines {
            _ if in_flight >= pipelines.unwrap_or(BATCHES_MAX) => return None,
            Some(_) if has_keys => (1, 1),
            Some(pipelines) => (PIPELINE_LEASES, (self.ready.len() + in_flight).div_ceil(pipelines)),
            None if now < self.next_start() => return None,
            None if has_keys => (BATCH_LEASES_WITH_KEYS, usize::MAX),
            None => (BATCH_LEASES, usize::MAX),
        };
        let mut requests = Vec::new();
        while requests.len() < leases_max && (turns > 0 || requests.is_empty()) {
            let Some(caller) = self.ready.pop_front() else { break };
            let Some(state) = calls.get_mut(caller) else { continue };
            let share = match pipelines {
                Some(_) => state.leases.count().div_ceil(STREAM_PIPELINES),
                None => TURN_REQUESTS,
            };
            let unsent = std::iter::from_fn(|| state.leases.take_unsent());
            let turn = unsent.take(share.min(leases_max - requests.len()));
            requests.extend(turn.map(|(number, id)| BatchedRequest { caller, number, id }));
            turns = turns.saturating_sub(1);
            state.leases.is_ready = state.leases.may_have_unsent();
            self.ready.extend(state.leases.is_ready.then_some(caller));
        }
        if requests.is_empty() {
            return None;
        }
        self.drained_at = if requests.len() < leases_max {
            now
        } else {
            Duration::ZERO
        };
        let abandoned = Rc::new(Notify::new());
        self.in_flight.push(abandoned.clone());
        Some(Batch {
            operation,
            requests,
            abandoned,
        })
    }

    pub(crate) fn finish(&mut self, batch: &Batch) {
        self.in_flight.retain(|other| !Rc::ptr_eq(other, &batch.abandoned));
    }
}
