//! Async tasks for calls off the hot path, long reads, and reads that need the disk.
//!
//! A task reaches the log core, the published view and its client through a [`Context`].
//! A long read works in short steps and yields between them, reserves memory before it allocates, and encodes only as
//! the client's send window opens. It stops when its call closes or its deadline passes.

mod log;
mod reads;
mod send;

use super::caller::Caller;
use crate::core::access::authn::{Authenticator, CallAuth};
use crate::core::reads::store::MvccStoreHandle;
use crate::core::{ApiSettings, CallParts, CoreHandle, InProcessClient};
use crate::error;
use crate::method::Permission;
use crate::read::memory::ReadMemoryBudget;
use crate::read::records::{KeyValueReadError, PageReader};
use bytes::Bytes;
use prost::Message;
use ringd_flow::is_too_late;
use ringd_grpc_server::{Net, OriginatingClientRequest};
use ringd_log_core::limits::PIN_AGE_MAX;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::ResponseHeader;
use ringd_proto::schema::HasSchema;
use ringd_reactor::serve::{self, Notify};
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth::Permissions;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

pub use log::forward_corruption;
pub use reads::ScanTurn;

/// An async task's handle to its gRPC call and to the serve core that serves it.
pub struct Context {
    pub(crate) core: CoreHandle,
    pub(crate) caller: Caller,
    writable: Rc<Notify>,
    /// The store that the task reads, and the reader of its page file. Empty after `release_store`.
    source: OnceCell<(Arc<MvccStoreHandle>, PageReader)>,
    memory: ReadMemoryBudget,
    /// When the task started, or last called `reset_deadline`.
    started_at: Cell<Instant>,
    /// The main revision that the task has pinned against compaction, if any.
    reads_at: Rc<Cell<Option<i64>>>,
    /// Reads pinned below this revision have delayed a compaction for too long, and must stop waiting for slow clients.
    overdue: Rc<Cell<i64>>,
}

/// The scheduling class of a task.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TaskPriority {
    /// The task is scheduled with ordinary short calls, because it does no more work than they do.
    Foreground,
    /// The task runs in the queue of long tasks, within the share of its flow.
    Long,
}

/// Why a task exited without sending a response itself.
pub enum TaskExit {
    /// The call was closed, so there is nobody to respond to.
    CallClosed,
    /// The call is to fail with this status.
    Failed(Status),
    /// The call was completed elsewhere, or another task continues it.
    HandedOver,
}

impl From<Status> for TaskExit {
    fn from(status: Status) -> TaskExit {
        TaskExit::Failed(status)
    }
}

impl From<KeyValueReadError> for TaskExit {
    fn from(failure: KeyValueReadError) -> TaskExit {
        match failure {
            KeyValueReadError::Corrupt(_) => TaskExit::Failed(error::corrupt()),
            KeyValueReadError::Disk(description) => {
                tracing::error!("failed to read a database page: {description}");
                TaskExit::Failed(error::page_read_failed(&description))
            }
            KeyValueReadError::Expired => TaskExit::Failed(error::expired()),
        }
    }
}

impl CallParts<'_> {
    /// Creates the context for a task. `None` if the call is closed or this thread is shutting down.
    fn task(&mut self, caller: Caller, reads_at: Option<i64>) -> Option<Context> {
        let core = self.env.handle()?;
        let writable = Rc::new(Notify::new());
        self.calls.get_mut(caller)?.writable = Some(writable.clone());
        Some(Context {
            core,
            caller,
            writable,
            source: OnceCell::from((self.reads.store.clone(), self.reads.pages.clone())),
            memory: self.env.settings.memory.reads.clone(),
            started_at: Cell::new(Instant::now()),
            reads_at: Rc::new(Cell::new(reads_at)),
            overdue: self.reads.pins.overdue().clone(),
        })
    }

    /// Completes the call of a task that has returned.
    fn task_ended(&mut self, net: &mut Net, caller: Caller, result: Result<(), TaskExit>) {
        match result {
            // The response bytes were already counted in the metrics as they were sent.
            Ok(()) => self.complete_ok(net, caller, 0),
            Err(TaskExit::CallClosed | TaskExit::HandedOver) => {}
            Err(TaskExit::Failed(status)) => self.fail(net, caller, &status),
        }
    }

    /// Spawns a task, unless the call is closed or this thread is shutting down. `reads_at` is a revision that the
    /// calling code has pinned against compaction; it is unpinned when the task exits, at the latest.
    pub(crate) fn spawn_task<F>(
        &mut self,
        caller: Caller,
        priority: TaskPriority,
        reads_at: Option<i64>,
        body: impl FnOnce(Context) -> F,
    ) where
        F: Future<Output = Result<(), TaskExit>> + 'static,
    {
        let Some(task) = self.task(caller, reads_at) else {
            reads_at.into_iter().for_each(|at_main| self.reads.pins.unpin(at_main));
            return;
        };
        self.run_task(task, priority, body);
    }

    fn run_task<F>(&mut self, task: Context, priority: TaskPriority, body: impl FnOnce(Context) -> F)
    where
        F: Future<Output = Result<(), TaskExit>> + 'static,
    {
        let core = task.core.clone();
        let caller = task.caller;
        let reads_at = task.reads_at.clone();
        // An `async` block stores a future twice if it captures and awaits it, and these have kilobytes.
        let body = Box::pin(body(task));
        let charge = self.calls.get(caller).map(|state| state.charge_task(size_of::<F>()));
        let task = async move {
            let result = body.await;
            drop(charge);
            core.with_calls(|parts, net| {
                reads_at
                    .take()
                    .into_iter()
                    .for_each(|at_main| parts.reads.pins.unpin(at_main));
                parts.calls.add_cpu_wait(caller);
                parts.task_ended(net, caller, result);
            });
        };
        match priority {
            TaskPriority::Foreground => serve::spawn(task),
            TaskPriority::Long => serve::spawn_long(self.calls.flow_of(caller), task),
        }
    }
}

/// Decodes the request of a unary call and runs its `async` handler as a task.
pub(crate) fn unary<Q, A>(
    parts: &mut CallParts<'_>,
    caller: Caller,
    message: Bytes,
    handler: impl AsyncFnOnce(&Context, Q) -> Result<A, Status> + 'static,
) -> Result<(), Status>
where
    Q: Message + Default + HasSchema + 'static,
    A: Message + 'static,
{
    let held = parts.calls.hold_request(caller, &message)?;
    // Copied, because the task may last, and the message may be a slice of a much larger buffer.
    let request: Q = decode(Bytes::copy_from_slice(&message)).map_err(|error| error::status(&error.into()))?;
    if parts.env.is_detached() {
        return Err(error::stopped());
    }
    parts.spawn_task(caller, TaskPriority::Foreground, None, |mut cx| async move {
        let _held = held;
        cx.release_store();
        let response = handler(&cx, request).await?;
        cx.respond(&response);
        Err(TaskExit::HandedOver)
    });
    Ok(())
}

impl Context {
    /// Continues the read in a long task. That keeps the store and the pinned revision, so a raft snapshot or a
    /// compaction since the start of the read cannot fail it.
    pub(crate) fn continue_long<F>(mut self, body: impl FnOnce(Context) -> F + 'static) -> TaskExit
    where
        F: Future<Output = Result<(), TaskExit>> + 'static,
    {
        self.core.clone().with_calls(|parts, _| {
            if parts.env.is_detached() {
                return error::stopped().into();
            }
            // The exit of this task unpins what is left in the old cell.
            self.reads_at = Rc::new(Cell::new(self.reads_at.take()));
            parts.run_task(self, TaskPriority::Long, |task| task.start_in_time(body));
            TaskExit::HandedOver
        })
    }

    async fn start_in_time<F>(self, body: impl FnOnce(Context) -> F) -> Result<(), TaskExit>
    where
        F: Future<Output = Result<(), TaskExit>>,
    {
        self.check_in_time()?;
        body(self).await
    }

    /// A client for in-process calls on the caller's behalf. These calls stay authorized after the caller's token
    /// expires.
    pub(crate) fn client(&self) -> InProcessClient {
        self.core.with_calls(|parts, _| {
            let pinned = parts.auth(self.caller).pinned_credentials();
            if let Some((credentials, state)) = pinned.zip(parts.calls.get_mut(self.caller)) {
                state.credentials = Rc::new(credentials);
            }
        });
        let Caller { call, tag } = self.caller;
        self.core
            .in_process_client(OriginatingClientRequest::Call(call, tag), Vec::new())
    }

    /// Checks `permission` against the newest view.
    pub(crate) fn authorize(&self, permission: Permission) -> Result<(), Status> {
        self.auth(|auth| auth.authorize(permission))
    }

    /// A response header for the newest view.
    pub(crate) fn header(&self) -> ResponseHeader {
        self.core.header()
    }

    pub(crate) fn settings<T>(&self, read: impl FnOnce(&ApiSettings) -> T) -> T {
        self.core.settings(read)
    }

    /// The caller's authentication and authorization.
    pub(crate) fn auth<T>(&self, read: impl FnOnce(CallAuth<'_>) -> T) -> T {
        self.core.with_calls(|parts, _| read(parts.auth(self.caller)))
    }

    pub(crate) fn authenticator<T>(&self, act: impl FnOnce(&Authenticator) -> T) -> T {
        self.core.authenticator(act)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.core.is_stopping()
    }

    /// The current users and roles, even if a raft snapshot has replaced the store that the task reads.
    pub(crate) fn permissions(&self) -> Option<Arc<Permissions>> {
        self.core
            .with_reads(|reads| reads.index.pin().view().permissions.clone())
    }

    /// Fails if the call is closed, the task has run too long, or the store it reads was replaced too long ago.
    pub(crate) fn check_open(&self) -> Result<(), TaskExit> {
        let caller = self.caller;
        if !self.core.with_net(|net| caller.is_open(net)) {
            return Err(TaskExit::CallClosed);
        }
        let is_store_expired = self.source.get().is_some_and(|(store, _)| store.is_expired());
        if self.started_at.get().elapsed() > PIN_AGE_MAX || is_store_expired {
            return Err(TaskExit::Failed(error::expired()));
        }
        Ok(())
    }

    /// Fails if the call has closed, or has waited for most of its client's timeout. A call that has waited so long
    /// gets the status with which it would have ended on etcd.
    fn check_in_time(&self) -> Result<(), TaskExit> {
        self.core.with_calls(|parts, net| {
            let state = parts.calls.get(self.caller).ok_or(TaskExit::CallClosed)?;
            match state.deadline {
                Some(deadline) if is_too_late(state.times.received, deadline, net.now()) => {
                    Err(Status::deadline_exceeded().into())
                }
                _ => Ok(()),
            }
        })
    }

    /// Waits until the call has ended, as it does when its client cancels it or its deadline passes.
    pub(crate) async fn closed(&self) {
        while self.core.with_calls(|parts, _| parts.calls.get(self.caller).is_some()) {
            self.writable.notified().await;
        }
    }

    /// The time until the client's deadline, if it has set one.
    pub(crate) fn time_left(&self) -> Option<std::time::Duration> {
        self.core
            .with_calls(|parts, net| Some(parts.calls.get(self.caller)?.deadline?.saturating_sub(net.now())))
    }

    /// Restarts the task's time limit, after the task has made progress.
    pub(crate) fn reset_deadline(&self) {
        self.started_at.set(Instant::now());
    }
}
