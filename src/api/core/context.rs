//! What runs as a task: calls that are not hot, long reads, and reads that need the disk.
//!
//! A task has a [`Context`], through which it reaches the log core, other members, what is published, and its caller. A
//! read works in slices and yields between them, takes hold of the memory that it needs, and produces bytes only as the
//! caller's window opens. It ends when its call is over, or when it takes too long. What it reads stays: a read that is
//! noted keeps compactions from removing what it needs, so the newest view shows its records as the first did. A view
//! that is cloned pins a whole window, so no task holds one while it waits for its caller.

use super::ApiCore;
use super::caller::Caller;
use super::log_client::{propose, query};
use super::read_index::read_index;
use super::slow_log::CallProgress;
use super::store::Store;
use crate::api::error;
use crate::api::method::Method;
use crate::api::read::memory::{Grant, GrowResult, ReadMemory};
use crate::api::read::records::{PageReader, RecordError, Records};
use crate::auth::Permissions;
use crate::grpc::Status;
use crate::limits::{API_MEMORY_POLL, API_MEMORY_WAIT, API_PART_BYTES, FETCHED_RECORD_BYTES, PIN_AGE_MAX};
use crate::log_core::mailbox::messages::{Dropped, Request};
use crate::log_core::mailbox::rpc::{self, Applied, Rpc};
use crate::mvcc::index::Index;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::net::{Connections, LocalClient, Net, ParentRequest, Reservation};
use crate::proto::etcdserverpb::{InternalRaftRequest, RequestHeader, ResponseHeader};
use crate::proto::schema::HasSchema;
use crate::reactor::serve::{self, Notify};
use crate::state::StateError;
use crate::state::depth::decode;
use crate::state::outcome::ApplyResponse;
use bytes::Bytes;
use prost::Message;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

/// A task's hold on its call.
pub struct Context {
    pub(in crate::api) connections: Connections<ApiCore>,
    pub(in crate::api) caller: Caller,
    writable: Rc<Notify>,
    store: Arc<Store>,
    /// The store's.
    pub(in crate::api) pages: PageReader,
    pub(in crate::api) index: Arc<Index<View>>,
    memory: ReadMemory,
    /// Since when it has been under way, or come on.
    started_at: Cell<Instant>,
    /// The main revision at which it is noted as a reader, while it is.
    reads_at: Rc<Cell<Option<i64>>>,
    /// Reads below this are not to wait for their callers any more.
    overdue: Rc<Cell<i64>>,
}

/// Among what a task gets its share of the core's time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The calls: it does no more than they do in their own turns.
    Foreground,
    /// The long reads, aside.
    Background,
}

/// Why a task ends without an answer of its own.
pub enum TaskExit {
    /// The call is over.
    CallClosed,
    /// It gets this status.
    Failed(Status),
    /// A page is damaged.
    Corrupt(String),
    /// Another task goes on with the call.
    HandedOver,
}

impl From<Status> for TaskExit {
    fn from(status: Status) -> TaskExit {
        TaskExit::Failed(status)
    }
}

impl From<RecordError> for TaskExit {
    fn from(failure: RecordError) -> TaskExit {
        match failure {
            RecordError::Corrupt(description) => TaskExit::Corrupt(description),
            RecordError::Disk(description) => {
                tracing::error!("a page could not be read: {description}");
                TaskExit::Failed(error::page_read_failed(&description))
            }
            RecordError::Expired => TaskExit::Failed(error::expired()),
        }
    }
}

impl ApiCore {
    /// A task's hold on a call; `None` while the core shuts down.
    fn task(&mut self, caller: Caller, reads_at: Option<i64>) -> Option<Context> {
        let connections = self.connections.clone()?;
        let writable = Rc::new(Notify::new());
        self.state(caller)?.writable = Some(writable.clone());
        let (pages, index) = (self.pages.clone(), self.index.clone());
        Some(Context {
            connections,
            caller,
            writable,
            store: self.store.clone(),
            pages,
            index,
            memory: self.settings.read_memory.clone(),
            started_at: Cell::new(Instant::now()),
            reads_at: Rc::new(Cell::new(reads_at)),
            overdue: self.reading.overdue(),
        })
    }

    /// Ends what `task` began.
    fn task_ended(&mut self, net: &mut Net, caller: Caller, result: Result<(), TaskExit>) {
        match result {
            // What it sent was counted as it went.
            Ok(()) => self.complete_ok(net, caller, 0),
            Err(TaskExit::CallClosed | TaskExit::HandedOver) => {}
            Err(TaskExit::Failed(status)) => self.fail(net, caller, &status),
            Err(TaskExit::Corrupt(description)) => {
                self.post(Request::Corrupt { description });
                self.fail(net, caller, &error::corrupt());
            }
        }
    }

    /// Runs a read at `at_main` as a task. A compaction that went past that revision between the call's look at its
    /// view and now may have begun to remove what the read needs, so the read is refused as one that came after it
    /// (rule 10). One of a view whose store was replaced meanwhile can be tried again.
    pub(in crate::api) fn spawn_read<F>(
        &mut self,
        net: &mut Net,
        caller: Caller,
        view: View,
        at_main: i64,
        priority: Priority,
        body: impl FnOnce(Context, View) -> F,
    ) where
        F: Future<Output = Result<(), TaskExit>> + 'static,
    {
        if !self.store.owns(&view) {
            return self.fail(net, caller, &error::expired());
        }
        self.begin_reading(at_main);
        if self.index.pin().view().compact_revision > at_main.max(view.compact_revision) {
            self.end_reading(at_main);
            return self.fail(net, caller, &error::status(&StateError::Compacted));
        }
        // A hash reads from the compact revision on, once: that is no reason to keep the whole history in memory.
        if view.compact_revision.max(0) < at_main && at_main < view.revision {
            self.horizon.note_read(at_main);
        }
        self.spawn_task(caller, priority, Some(at_main), |task| body(task, view));
    }

    /// Runs a task, unless the call or the core is about to end. `reads_at` is the revision at which the caller of this
    /// has noted it as a reader, which is over with the task at the latest.
    pub(in crate::api) fn spawn_task<F>(
        &mut self,
        caller: Caller,
        priority: Priority,
        reads_at: Option<i64>,
        body: impl FnOnce(Context) -> F,
    ) where
        F: Future<Output = Result<(), TaskExit>> + 'static,
    {
        let Some(task) = self.task(caller, reads_at) else {
            reads_at.into_iter().for_each(|at_main| self.end_reading(at_main));
            return;
        };
        let (connections, reads_at) = (task.connections.clone(), task.reads_at.clone());
        let body = body(task);
        let task = async move {
            let result = body.await;
            connections.with(|core, net| {
                reads_at
                    .take()
                    .into_iter()
                    .for_each(|at_main| core.end_reading(at_main));
                core.task_ended(net, caller, result);
            });
        };
        match priority {
            Priority::Foreground => serve::spawn(task),
            Priority::Background => serve::spawn_background(task),
        }
    }

    /// Answers with a message that may be long: in parts, as the caller takes them. An error if no memory is left.
    pub(in crate::api) fn respond_bytes(&mut self, net: &mut Net, caller: Caller, bytes: &[u8]) -> Result<(), Status> {
        if bytes.len() <= API_PART_BYTES && caller.has_memory(net, bytes.len()) {
            self.reply(net, caller, bytes.len(), |out| out.extend_from_slice(bytes));
            return Ok(());
        }
        let mut grant = self.settings.read_memory.grant();
        if grant.grow(bytes.len()) != GrowResult::Granted {
            return Err(error::dropped(Dropped::TooManyRequests));
        }
        let bytes = Bytes::copy_from_slice(bytes);
        self.spawn_task(caller, Priority::Background, None, |task| async move {
            let sent = task.send_whole(bytes).await;
            drop(grant);
            sent
        });
        Ok(())
    }
}

/// Answers a unary call by what `answer` makes of its request.
pub fn unary<Q, A>(
    core: &mut ApiCore,
    caller: Caller,
    message: Bytes,
    answer: impl AsyncFnOnce(&Context, Q) -> Result<A, Status> + 'static,
) -> Result<(), Status>
where
    Q: Message + Default + HasSchema + 'static,
    A: Message + 'static,
{
    let request: Q = decode(message).map_err(|error| error::status(&error))?;
    if core.connections.is_none() {
        return Err(error::stopped());
    }
    core.spawn_task(caller, Priority::Foreground, None, |cx| async move {
        let response = answer(&cx, request).await?;
        cx.connections.with(|core, net| core.respond(net, caller, &response));
        Err(TaskExit::HandedOver)
    });
    Ok(())
}

impl Context {
    /// Makes nested calls with the caller's identity, which outlives the caller's token from here on.
    pub(in crate::api) fn client(&self) -> LocalClient<ApiCore> {
        self.connections.with(|core, _| core.pin_identity(self.caller));
        let Caller { call, tag } = self.caller;
        LocalClient::new(self.connections.clone(), ParentRequest::Call(call, tag), Vec::new())
    }

    /// Asks the log core.
    pub(in crate::api) async fn query<Q: Rpc>(&self, question: Q) -> Result<Q::Response, Status> {
        query(&self.connections, question).await
    }

    /// Waits until what is published contains everything that was committed before.
    pub(in crate::api) async fn read_index(&self) -> Result<(), Status> {
        read_index(&self.connections).await
    }

    /// Puts a request through the log: the header of its answer, and what it did.
    pub(in crate::api) async fn propose(
        &self,
        request: InternalRaftRequest,
        quota_bytes: usize,
    ) -> Result<(ResponseHeader, ApplyResponse), Status> {
        let header = self.connections.with(|core, _| match &request.authenticate {
            // Who logs in is nobody yet, whatever it shows.
            Some(_) => Ok(RequestHeader {
                id: core.request_id(),
                ..Default::default()
            }),
            None => core.request_header(self.caller),
        })?;
        self.propose_with(header, request, quota_bytes).await
    }

    /// Puts a request through the log for somebody who may be gone, by name.
    pub(in crate::api) async fn propose_for(&self, name: &str, request: InternalRaftRequest) -> Result<(), Status> {
        let header = self.connections.with(|core, _| core.request_header_of(name));
        self.propose_with(header, request, 0).await.map(drop)
    }

    async fn propose_with(
        &self,
        header: RequestHeader,
        mut request: InternalRaftRequest,
        quota_bytes: usize,
    ) -> Result<(ResponseHeader, ApplyResponse), Status> {
        let id = header.id;
        request.header = Some(header);
        if request.encoded_len() > self.connections.with(|core, _| core.settings.max_request_bytes) {
            return Err(error::too_large());
        }
        let payload = request.encode_to_vec().into();
        let proposal = rpc::Propose {
            id,
            payload,
            quota_bytes,
        };
        let Applied {
            outcome,
            view,
            apply_time: applying,
            ..
        } = propose(&self.connections, proposal).await?;
        let header = self.connections.with(|core, net| {
            let at = net.now();
            core.decided(self.caller, CallProgress::Applied { at, applying });
            core.settings.identity.header(outcome.revision, view.term)
        });
        Ok((header, outcome.result.map_err(|error| error::status(&error))?))
    }

    /// A header as of the newest view.
    pub(in crate::api) fn header(&self) -> ResponseHeader {
        self.connections.with(|core, _| core.header())
    }

    /// Who may do what by now, also if another store has taken the place of the task's.
    pub(in crate::api) fn permissions(&self) -> Option<Arc<Permissions>> {
        self.connections
            .with(|core, _| core.index.pin().view().permissions.clone())
    }

    /// The newest view of the task's store. Not to be kept while the caller is waited for.
    pub(in crate::api) fn view(&self) -> View {
        self.index.pin().view().clone()
    }

    /// A grant of nothing yet.
    pub(in crate::api) fn grant(&self) -> Grant {
        self.memory.grant()
    }

    /// All that is needed was read: compactions need not wait for this task any more.
    pub(in crate::api) fn unpin_revision(&self) {
        if let Some(at_main) = self.reads_at.take() {
            self.connections.with(|core, _| core.end_reading(at_main));
        }
    }

    /// Goes on with a read at a revision that was let go of, unless a compaction has passed it meanwhile.
    pub(in crate::api) fn pin_revision(&self, at_main: i64) -> Result<(), TaskExit> {
        self.unpin_revision();
        self.connections.with(|core, _| core.begin_reading(at_main));
        self.reads_at.set(Some(at_main));
        match self.index.pin().view().compact_revision > at_main {
            true => Err(TaskExit::Failed(error::status(&StateError::Compacted))),
            false => Ok(()),
        }
    }

    /// Whether a compaction has waited long enough for what this reads.
    pub(in crate::api) fn is_overdue(&self) -> bool {
        self.reads_at.get().is_some_and(|at_main| at_main < self.overdue.get())
    }

    /// Takes hold of more memory. Waits while others have it; not for ever, and not for more than there is.
    pub(in crate::api) async fn grow(&self, grant: &mut Grant, bytes: usize) -> Result<(), TaskExit> {
        let deadline = Instant::now() + API_MEMORY_WAIT;
        loop {
            match grant.grow(bytes) {
                GrowResult::Granted => return Ok(()),
                GrowResult::TooLarge => return Err(TaskExit::Failed(error::exceeds_read_memory(self.memory.max()))),
                GrowResult::Busy if Instant::now() >= deadline || self.is_overdue() => {
                    return Err(TaskExit::Failed(error::dropped(Dropped::TooManyRequests)));
                }
                GrowResult::Busy => serve::sleep(API_MEMORY_POLL).await,
            }
            self.check_open()?;
        }
    }

    /// Fetches records, having taken hold of what they take.
    pub(in crate::api) async fn fetch(
        &self,
        view: &View,
        records: &mut Records<'_>,
        missing: Vec<Revision>,
        grant: &mut Grant,
    ) -> Result<(), TaskExit> {
        for revision in missing {
            let length = self.pages.record_length(view, revision, true).await?;
            self.grow(grant, length + FETCHED_RECORD_BYTES).await?;
            records.fetch(&self.pages, vec![revision]).await?;
            self.check_open()?;
        }
        Ok(())
    }

    /// An error when the call is over, or has taken too long.
    pub(in crate::api) fn check_open(&self) -> Result<(), TaskExit> {
        let caller = self.caller;
        if !self.connections.with(|_, net| caller.is_open(net)) {
            return Err(TaskExit::CallClosed);
        }
        if self.started_at.get().elapsed() > PIN_AGE_MAX || self.store.is_expired() {
            return Err(TaskExit::Failed(error::expired()));
        }
        Ok(())
    }

    /// It has come on, so that it may take as long again.
    pub(in crate::api) fn reset_deadline(&self) {
        self.started_at.set(Instant::now());
    }

    /// Waits until the caller takes more.
    pub(in crate::api) async fn wait_writable(&self) -> Result<(), TaskExit> {
        let caller = self.caller;
        loop {
            self.check_open()?;
            let has_capacity = self.connections.with(|_, net| {
                let has_capacity = caller.has_capacity(net);
                if !has_capacity {
                    caller.request_writable(net);
                }
                has_capacity
            });
            if has_capacity {
                return Ok(());
            }
            self.writable.notified().await;
        }
    }

    /// Waits until the caller takes more and others leave memory for `bytes` of it, and takes hold of that. Who has it
    /// waits for no other memory. `None` when a compaction has waited long enough for what is read.
    pub(in crate::api) async fn reserve(&self, bytes: usize) -> Result<Option<Reservation>, TaskExit> {
        loop {
            self.check_open()?;
            if self.is_overdue() {
                return Ok(None);
            }
            if let Some(reserved) = self.connections.with(|_, net| self.caller.reserve(net, bytes)) {
                return Ok(Some(reserved));
            }
            self.writable.notified().await;
        }
    }

    /// Sends a message of a stream, once its caller takes more. That may take for ever.
    pub(in crate::api) async fn send_next(&self, method: Method, message: &impl Message) -> Result<(), TaskExit> {
        let (caller, length) = (self.caller, message.encoded_len());
        let send = || {
            self.connections.with(|core, net| {
                if caller.is_open(net) && !caller.has_capacity(net) {
                    caller.request_writable(net);
                    return Ok(false);
                }
                let sent = caller.send_message(net, length, |out| message.encode_raw(out));
                core.count_streamed(method, length);
                sent.map(|()| true).map_err(|_| TaskExit::CallClosed)
            })
        };
        while !send()? {
            self.writable.notified().await;
        }
        Ok(())
    }

    /// Sends a message as the caller takes it. The parts are copies: what is queued of it keeps no more alive than it
    /// is counted for.
    pub(in crate::api) async fn send_whole(&self, message: Bytes) -> Result<(), TaskExit> {
        let length = message.len();
        self.send(|net, caller| caller.begin_message(net, length))?;
        self.connections
            .with(|core, net| core.response_started(net, self.caller, length));
        self.send_parts(&message).await?;
        self.finish()
    }

    /// Sends what is held of a message that was begun, as the caller takes it. Nothing is read for it any more.
    pub(in crate::api) async fn send_parts(&self, held: &[u8]) -> Result<(), TaskExit> {
        self.unpin_revision();
        for part in held.chunks(API_PART_BYTES) {
            self.wait_writable().await?;
            self.send(|net, caller| caller.send_part(net, Bytes::copy_from_slice(part)))?;
        }
        Ok(())
    }

    /// Ends the call with OK.
    pub(in crate::api) fn finish(&self) -> Result<(), TaskExit> {
        self.send(|net, caller| caller.finish(net, &Status::OK))
    }

    pub(in crate::api) fn send(
        &self,
        act: impl FnOnce(&mut Net, Caller) -> Result<(), crate::http::SendError>,
    ) -> Result<(), TaskExit> {
        let sent = self.connections.with(|_, net| act(net, self.caller));
        sent.map_err(|_| TaskExit::CallClosed)
    }
}
