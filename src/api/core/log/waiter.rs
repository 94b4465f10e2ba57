//! The recipients of the log core's replies. Hot-path calls have their own `Waiter` variants and need no async task.

use crate::core::call::caller::Caller;
use crate::read::memory::ReadMemoryReservation;
use bytes::Bytes;
use ringd_log_core::mailbox::messages::Reply;
use ringd_proto::etcdserverpb::{RangeRequest, TxnRequest};
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::Status;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The recipient of a reply from the log core.
pub(crate) enum Waiter {
    /// A put, deletion or transaction.
    Write { caller: Caller, payload: WriteRequest },
    /// The reads of one ReadIndex round.
    Reads { round: ReadRound },
    /// An async task that waits for the result of a query or proposal.
    Task {
        result: Rc<Oneshot<Reply>>,
        kind: TaskRequestKind,
    },
}

/// The kind of request that a task has sent to the log core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskRequestKind {
    Query,
    /// A query for work whose duration grows with the store.
    LongQuery,
    Proposal,
    /// A compaction whose reply waits until its records are removed.
    PhysicalCompaction {
        revision: i64,
    },
}

impl Waiter {
    pub(in crate::core) fn is_write(&self) -> bool {
        match self {
            Waiter::Write { .. } => true,
            Waiter::Task { kind, .. } => !matches!(kind, TaskRequestKind::Query | TaskRequestKind::LongQuery),
            Waiter::Reads { .. } => false,
        }
    }

    /// Whether the request timeout applies. As in etcd, it does not cover a defragmentation, or the removal of a
    /// physical compaction, which begins when the store is compacted to its revision.
    pub(in crate::core) fn can_time_out(&self, compact_revision: i64) -> bool {
        match self {
            Waiter::Task {
                kind: TaskRequestKind::PhysicalCompaction { revision },
                ..
            } => compact_revision < *revision,
            Waiter::Task { kind, .. } => *kind != TaskRequestKind::LongQuery,
            _ => true,
        }
    }
}

/// A serve core's ReadIndex round in flight.
pub(crate) struct ReadRound {
    /// In order of arrival.
    pub(super) reads: Vec<PendingRead>,
    pub(super) bytes: usize,
    pub(super) started_at: Duration,
}

/// A linearizable read that waits for ReadIndex.
pub(crate) enum PendingRead {
    Range {
        caller: Caller,
        request: RangeRequest,
    },
    RangeStream {
        caller: Caller,
        request: RangeRequest,
    },
    /// A read-only transaction.
    Txn {
        caller: Caller,
        request: TxnRequest,
    },
    /// A task that waits for ReadIndex and then reads by itself.
    Task {
        result: Rc<Oneshot<()>>,
    },
}

impl PendingRead {
    /// Approximate memory use. A request keeps its whole message alive, however little of that it has decoded.
    pub(in crate::core) fn bytes(&self, message_length: impl Fn(Caller) -> usize) -> usize {
        let request = match self {
            PendingRead::Range { caller, .. } | PendingRead::RangeStream { caller, .. } => message_length(*caller),
            PendingRead::Txn { caller, request } => {
                let operations = size_of_val(&request.success[..]) + size_of_val(&request.failure[..]);
                message_length(*caller) + size_of_val(&request.compare[..]) + operations
            }
            PendingRead::Task { .. } => 0,
        };
        request + size_of::<PendingRead>()
    }
}

/// The part of a write's request that is needed to encode its response.
pub(crate) enum WriteRequest {
    Put,
    Delete,
    /// A transaction in flight. Most responses do not need the request, so its decoded form is freed at once, while
    /// that memory is still in the CPU cache. A large response has its memory reserved.
    EncodedTxn(Bytes, Option<Box<ReadMemoryReservation>>),
    Txn(Box<TxnRequest>),
}

/// A single-threaded channel for one result.
pub(crate) struct Oneshot<T> {
    result: RefCell<Option<Result<T, Status>>>,
    arrived: Notify,
}

impl<T> Oneshot<T> {
    pub(in crate::core) fn new() -> Rc<Oneshot<T>> {
        Rc::new(Oneshot {
            result: RefCell::new(None),
            arrived: Notify::new(),
        })
    }

    /// Stores the result and wakes the task.
    pub(crate) fn complete(&self, result: Result<T, Status>) {
        self.result.replace(Some(result));
        self.arrived.notify();
    }

    pub(in crate::core) async fn wait(&self) -> Result<T, Status> {
        loop {
            if let Some(result) = self.result.take() {
                return result;
            }
            self.arrived.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn physical_compaction_can_time_out_until_it_is_applied() {
        let waiter = Waiter::Task {
            result: Oneshot::new(),
            kind: TaskRequestKind::PhysicalCompaction { revision: 8 },
        };
        assert!(waiter.can_time_out(5));
        assert!(!waiter.can_time_out(8));
    }
}
