//! Submits queries to the log core on behalf of calls and tasks, and fails requests that are rejected or time out.

use super::waiter::{Oneshot, PendingRead, ReadRound, TaskRequestKind, Waiter};
use crate::core::{CallParts, CoreHandle};
use crate::error;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::messages::{Reply, Request, RequestDropReason};
use ringd_log_core::mailbox::rpc::{self, LogCoreRequest};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;

/// Sends a query to the log core and waits for the reply.
pub(crate) async fn query<Q: LogCoreRequest>(core: &CoreHandle, request: Q) -> Result<Q::Response, Status> {
    round_trip(core, request, TaskRequestKind::Query).await
}

/// Like [`query`], without the request timeout.
pub(in crate::core) async fn long_query<Q: LogCoreRequest>(
    core: &CoreHandle,
    request: Q,
) -> Result<Q::Response, Status> {
    round_trip(core, request, TaskRequestKind::LongQuery).await
}

async fn round_trip<Q: LogCoreRequest>(
    core: &CoreHandle,
    request: Q,
    kind: TaskRequestKind,
) -> Result<Q::Response, Status> {
    let result = Oneshot::new();
    let waiter = Waiter::Task {
        result: result.clone(),
        kind,
    };
    core.with_calls(|parts, net| parts.send_request(net, waiter, |token| request.request(token)));
    rpc::response::<Q>(result.wait().await?).map_err(error::dropped)
}

/// Waits until the published view contains everything that was committed before this call.
pub(crate) async fn read_index(core: &CoreHandle) -> Result<(), Status> {
    let result = Oneshot::new();
    core.with_calls(|parts, net| {
        if parts.reads.is_multi_voter() {
            parts.enqueue_read(net, PendingRead::Task { result: result.clone() })
        } else {
            result.complete(Ok(()))
        }
    });
    result.wait().await
}

impl CallParts<'_> {
    /// Sends the log core a request whose reply goes to `waiter`, or fails the waiter if too many are in flight.
    pub(crate) fn send_request(&mut self, net: &mut Net, waiter: Waiter, request: impl FnOnce(u64) -> Request) {
        if !self.log.has_capacity(0) {
            return self.fail_waiter(net, waiter, &error::dropped(RequestDropReason::TooManyRequests));
        }
        let token = self.log.register(net.now(), waiter, None);
        self.log.post(request(token));
    }

    /// Queues a linearizable read for the next ReadIndex round.
    pub(crate) fn enqueue_read(&mut self, net: &mut Net, read: PendingRead) {
        let bytes = read.bytes(|caller| self.calls.get(caller).map_or(0, |state| state.request_length));
        if !self.log.read_index.has_capacity(bytes) {
            return self.fail_read(net, read, &error::dropped(RequestDropReason::TooManyRequests));
        }
        self.log.read_index.push(read, bytes);
    }

    /// Starts a ReadIndex round for the queued reads, now or when it is due. Called at the end of each loop iteration.
    pub(in crate::core) fn start_read_index(&mut self, net: &mut Net) {
        let Some(due) = self.log.read_index.next_start() else {
            return;
        };
        let wait = due.saturating_sub(net.now());
        if wait.is_zero() {
            let round = self.log.read_index.start_round(net.now());
            self.send_request(net, Waiter::Reads { round }, |token| Request::ReadIndex { token });
        } else if !self.log.read_index.has_timer
            && let Some(core) = self.env.handle()
        {
            self.log.read_index.has_timer = true;
            serve::spawn(async move {
                serve::sleep(wait).await;
                core.with_calls(|parts, _| parts.log.read_index.has_timer = false);
            });
        }
    }

    /// Ends a ReadIndex round that has succeeded, and returns its reads.
    pub(crate) fn read_index_completed(&mut self, net: &Net, round: ReadRound) -> Vec<PendingRead> {
        self.log.read_index.finish_round(round, Some(net.now()))
    }

    /// Finds the waiter for a reply from the log core. `None` if the request has timed out, or if the reply was
    /// delivered to a task.
    pub(crate) fn take_waiter(&mut self, net: &Net, reply: Reply) -> Option<(Waiter, Reply)> {
        let waiter = self.log.take(reply.token()?, net.now())?;
        if let Reply::Dropped { reason, .. } = reply
            && !matches!(
                reason,
                RequestDropReason::TooManyRequests
                    | RequestDropReason::NoSpace
                    | RequestDropReason::DeletesTooMuch
                    | RequestDropReason::Stopping
                    | RequestDropReason::Unconfirmed
            )
        {
            self.env.metrics.proposals_failed.add(u64::from(waiter.is_write()));
        }
        match waiter {
            Waiter::Task { result, .. } => {
                result.complete(Ok(reply));
                None
            }
            waiter => Some((waiter, reply)),
        }
    }

    /// Fails the calls or tasks that wait for a reply from the log core.
    pub(crate) fn fail_waiter(&mut self, net: &mut Net, waiter: Waiter, status: &Status) {
        match waiter {
            Waiter::Write { caller, .. } => self.fail(net, caller, status),
            Waiter::Reads { round } => {
                let reads = self.log.read_index.finish_round(round, None);
                reads.into_iter().for_each(|read| self.fail_read(net, read, status));
            }
            Waiter::Task { result, .. } => result.complete(Err(status.clone())),
        }
    }

    fn fail_read(&mut self, net: &mut Net, read: PendingRead, status: &Status) {
        match read {
            PendingRead::Range { caller, .. }
            | PendingRead::RangeStream { caller, .. }
            | PendingRead::Txn { caller, .. } => self.fail(net, caller, status),
            PendingRead::Task { result } => result.complete(Err(status.clone())),
        }
    }
}
