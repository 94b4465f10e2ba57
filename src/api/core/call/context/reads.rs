//! A task's resources for reads: its store, a pinned revision and read memory.
//!
//! A read pins its revision against compaction, so later views contain the same records as the first. A cloned view
//! keeps a whole block of the event window in memory, so no task holds a view while it waits for its client.

use super::{Context, TaskExit, TaskPriority};
use crate::core::call::caller::Caller;
use crate::core::reads::pins::ReadPin;
use crate::core::reads::store::MvccStoreHandle;
use crate::core::{CallParts, ReadPath};
use crate::error;
use crate::limits::{API_MEMORY_POLL, COMPACTION_READER_GRACE};
use crate::method::Permission;
use crate::read::memory::{ReadMemoryReservation, ScanKind};
use crate::read::records::PageReader;
use crate::read::scan_queue::ScanPermit;
use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::StateError;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a read waits for memory that other reads hold.
const API_MEMORY_WAIT: Duration = Duration::from_secs(30);

/// The turn of a scan of the whole store, and the read memory that it has reserved.
pub struct ScanTurn {
    pub(crate) memory: ReadMemoryReservation,
    pub(crate) permit: ScanPermit,
}

impl CallParts<'_> {
    /// Runs a read as a task.
    pub(crate) fn spawn_read<F>(
        &mut self,
        caller: Caller,
        ReadPin(at_main): ReadPin,
        priority: TaskPriority,
        body: impl FnOnce(Context) -> F + 'static,
    ) where
        F: Future<Output = Result<(), TaskExit>> + 'static,
    {
        self.spawn_task(caller, priority, Some(at_main), |task| task.start_in_time(body));
    }

    /// Calls `start` when it is the turn of a hash or usage scan. Until then the call holds no view.
    pub(crate) fn queue_scan(
        &mut self,
        caller: Caller,
        start: impl FnOnce(&mut CallParts<'_>, ScanTurn) -> Result<(), Status> + 'static,
    ) {
        self.spawn_task(caller, TaskPriority::Long, None, |cx| async move {
            let turn = cx.scan_turn(ScanKind::Summary).await?;
            // The view may have advanced past a change of permissions during the wait.
            cx.authorize(Permission::Root)?;
            cx.core.with_calls(|parts, _| start(parts, turn))?;
            Err(TaskExit::HandedOver)
        });
    }

    /// If the newest compaction waits for reads on this thread, starts the deadline for those reads.
    pub(crate) fn start_read_deadline(&mut self) {
        let compacted = self.reads.compact_revision();
        if self.env.is_detached() || !self.reads.pins.start_deadline(compacted) {
            return;
        }
        let Some(core) = self.env.handle() else { return };
        serve::spawn(async move {
            serve::sleep(COMPACTION_READER_GRACE).await;
            core.with_calls(|parts, _| {
                parts.reads.pins.overdue().set(compacted);
                parts.calls.wake_tasks();
            });
        });
    }
}

impl Context {
    /// Drops the task's reference to the store, so that a task that waits without a time limit, as for a lock, keeps no
    /// replaced store in memory. If the task reads after all, it takes the store that is current then.
    pub(crate) fn release_store(&mut self) {
        self.source.take();
    }

    fn source(&self) -> &(Arc<MvccStoreHandle>, PageReader) {
        let current = |reads: &mut ReadPath| (reads.store.clone(), reads.pages.clone());
        self.source.get_or_init(|| self.core.with_reads(current))
    }

    pub(crate) fn index(&self) -> &Arc<SharedKeyIndex<View>> {
        self.source().0.index()
    }

    pub(crate) fn pages(&self) -> &PageReader {
        &self.source().1
    }

    /// The newest view of the store that the task reads. Must not be held while waiting for the client.
    pub(crate) fn view(&self) -> View {
        self.index().pin().view().clone()
    }

    /// An empty reservation of read memory.
    pub(crate) fn grant(&self) -> ReadMemoryReservation {
        self.memory.grant()
    }

    /// Unpins the revision that the task reads at, so that compactions no longer wait for the task.
    pub(crate) fn unpin_revision(&self) {
        if let Some(at_main) = self.reads_at.take() {
            self.core.with_reads(|reads| reads.pins.unpin(at_main));
        }
    }

    /// Pins a revision against compaction again. Fails if the revision has been compacted in the meantime.
    pub(crate) fn pin_revision(&self, at_main: i64) -> Result<(), TaskExit> {
        self.unpin_revision();
        self.core.with_reads(|reads| reads.pins.pin(at_main));
        self.reads_at.set(Some(at_main));
        if self.index().pin().view().compact_revision > at_main {
            Err(TaskExit::Failed(error::status(&StateError::Compacted)))
        } else {
            Ok(())
        }
    }

    /// Whether this read has delayed a compaction for too long.
    pub(crate) fn is_overdue(&self) -> bool {
        self.reads_at.get().is_some_and(|at_main| at_main < self.overdue.get())
    }

    /// Grows `grant` to `bytes`, or to the most that a read may have. Waits a bounded time for that memory.
    pub(crate) async fn grow_to(&self, grant: &mut ReadMemoryReservation, bytes: usize) -> Result<(), TaskExit> {
        let deadline = Instant::now() + API_MEMORY_WAIT;
        while !grant.grow_to(bytes) {
            if Instant::now() >= deadline || self.is_overdue() {
                return Err(TaskExit::Failed(error::dropped(RequestDropReason::TooManyRequests)));
            }
            serve::sleep(API_MEMORY_POLL).await;
            self.check_open()?;
        }
        Ok(())
    }

    /// Waits for the turn to scan the whole store. The wait does not count towards the task's time limit.
    pub(crate) async fn scan_turn(&self, kind: ScanKind) -> Result<ScanTurn, TaskExit> {
        let queue = self.core.with_reads(|reads| reads.scans[kind as usize].clone());
        let check_open = || {
            self.reset_deadline();
            self.check_open()
        };
        let permit = queue.acquire(&self.writable, check_open).await?;
        let mut memory = self.grant();
        // Unlike `grow_to`, this wait has no limit of its own, because a backup that is half sent must outlast the
        // reads of stalled clients.
        while !memory.grow_to(self.memory.scan_bytes()) {
            serve::sleep(API_MEMORY_POLL).await;
            self.check_open()?;
        }
        Ok(ScanTurn { memory, permit })
    }
}
