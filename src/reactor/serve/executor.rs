//! The single-threaded async executor of each serving thread: tasks, timers and I/O.
//!
//! Each loop iteration ("turn") runs the runnable tasks, then enters the kernel once for all the I/O that they
//! requested. If nothing is runnable, the thread sleeps in that same system call. While it is awake it needs no
//! wakeups: it checks its doorbells in every iteration, and senders make a system call only during a sleep.

use super::blocking::BlockingThreadPool;
use super::operations::IoOperationTable;
use super::tasks::{AsyncTaskTable, TaskRunQueueKind};
use super::timers::Timers;
use crate::limits::{RECEIVE_EXTRA_READS, SERVE_BACKGROUND_SHARES, SERVE_ROUNDS};
use crate::reactor::activity::ThreadActivity;
use crate::reactor::{Doorbell, start};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant};

thread_local! {
    static EXECUTOR: RefCell<Option<AsyncTaskExecutor>> = const { RefCell::new(None) };
}

/// The state shared by the async tasks of one thread.
pub(super) struct AsyncTaskExecutor {
    pub tasks: Rc<AsyncTaskTable>,
    pub timers: Timers,
    pub operations: IoOperationTable,
    pub pool: BlockingThreadPool,
    pub activity: ThreadActivity,
    /// The doorbells of this thread's mailboxes, each with the task that waits for it.
    mailbox_waiters: RefCell<Vec<(Doorbell, Option<Waker>)>>,
    /// Tasks that resume in the next event loop iteration.
    deferred: RefCell<Vec<Waker>>,
    /// CPU time that background tasks may use even though foreground tasks are waiting.
    credit: Cell<Duration>,
    /// Whether foreground work is falling behind. Background tasks then get at most one time slice per iteration.
    pub has_backlog: Cell<bool>,
    /// The repeated socket reads of this iteration.
    extra_reads: Cell<usize>,
}

/// Calls `act` with the calling thread's executor.
pub(super) fn with<R>(act: impl FnOnce(&AsyncTaskExecutor) -> R) -> R {
    try_with(act).expect("the calling thread is a serve core")
}

/// Like `with`, but returns `None` if the calling thread has no executor or is exiting.
pub(super) fn try_with<R>(act: impl FnOnce(&AsyncTaskExecutor) -> R) -> Option<R> {
    let executor = |slot: &RefCell<Option<AsyncTaskExecutor>>| slot.borrow().as_ref().map(act);
    EXECUTOR.try_with(executor).ok().flatten()
}

impl AsyncTaskExecutor {
    /// An executor for the calling thread, called `name`.
    pub fn new(driver: start::IoBackendKind, name: &str) -> io::Result<AsyncTaskExecutor> {
        let doorbell = Doorbell::new(name)?;
        let operations = IoOperationTable::new(driver, name, &doorbell)?;
        Ok(AsyncTaskExecutor {
            tasks: AsyncTaskTable::new(doorbell),
            timers: Timers::default(),
            operations,
            pool: BlockingThreadPool::new(name),
            activity: ThreadActivity::of_this_thread(),
            mailbox_waiters: RefCell::default(),
            deferred: RefCell::default(),
            credit: Cell::default(),
            has_backlog: Cell::default(),
            extra_reads: Cell::default(),
        })
    }

    /// Runs `main` and the tasks that it spawns until `main` completes, then drops the remaining tasks.
    pub fn run(self, main: impl Future<Output = ()> + 'static) {
        let ended = Rc::new(Cell::new(false));
        let end = ended.clone();
        self.tasks.spawn(TaskRunQueueKind::Foreground, async move {
            main.await;
            end.set(true);
        });
        EXECUTOR.set(Some(self));
        with(|core| {
            while !ended.get() {
                core.turn();
            }
            // Dropping a task cancels its operations and timers, so the executor must still exist.
            core.tasks.clear();
        });
        drop(EXECUTOR.take());
    }

    /// Lets `doorbell` wake this thread from now on. Returns its key for [`Self::wake_when_rung`].
    pub fn register_doorbell(&self, doorbell: &Doorbell) -> usize {
        self.operations.listen(doorbell);
        let mut waiters = self.mailbox_waiters.borrow_mut();
        waiters.push((doorbell.clone(), None));
        waiters.len() - 1
    }

    /// Wakes `task` once the doorbell with this key has been rung.
    pub fn wake_when_rung(&self, key: usize, task: &Waker) {
        self.mailbox_waiters.borrow_mut()[key].1 = Some(task.clone());
    }

    /// Wakes a task in the next event loop iteration, which then starts without a sleep.
    pub fn defer(&self, task: &Waker) {
        self.deferred.borrow_mut().push(task.clone());
    }

    /// Whether a socket may be read once more in this iteration.
    pub fn take_extra_read(&self) -> bool {
        self.extra_reads.replace(self.extra_reads.get() + 1) < RECEIVE_EXTRA_READS
    }

    fn turn(&self) {
        self.activity.turns.add(1);
        self.extra_reads.set(0);
        self.poll_mailboxes();
        self.deferred.borrow_mut().drain(..).for_each(Waker::wake);
        self.run_due();
        let arms = self.is_idle();
        let mut sleep = None;
        if arms {
            self.operations.about_to_sleep();
            // Find messages sent before the sleep was announced. Later messages wake this thread.
            self.poll_mailboxes();
            self.run_due();
            sleep = self.is_idle().then(|| self.timers.next(Instant::now()));
        }
        self.operations.enter(sleep);
        if arms {
            self.operations.awake();
        }
        self.timers.fire(Instant::now());
    }

    fn poll_mailboxes(&self) {
        for (doorbell, task) in self.mailbox_waiters.borrow_mut().iter_mut() {
            if let Some(task) = task.take_if(|_| doorbell.is_rung()) {
                task.wake();
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.tasks.collect();
        self.tasks.due(TaskRunQueueKind::Foreground) == 0
            && self.tasks.due(TaskRunQueueKind::Background) == 0
            && self.deferred.borrow().is_empty()
    }

    /// Runs the runnable foreground tasks, those that they wake, and then background tasks.
    fn run_due(&self) {
        let background_waits = self.tasks.due(TaskRunQueueKind::Background) > 0;
        let began = background_waits.then(Instant::now);
        for _ in 0..SERVE_ROUNDS {
            let due = self.tasks.due(TaskRunQueueKind::Foreground);
            if due == 0 {
                break;
            }
            (0..due).for_each(|_| self.tasks.run_next());
        }
        if let Some(began) = began {
            self.run_background(began);
        }
    }

    /// Runs time slices of background tasks while they have time credit, or one if nothing else is runnable. They earn
    /// credit in proportion to the foreground time since `began`, so long iterations do not starve short slices.
    fn run_background(&self, began: Instant) {
        let mut now = Instant::now();
        let mut credit = (self.credit.get() + (now - began) * SERVE_BACKGROUND_SHARES / 1000).min(CREDIT_MAX);
        let others_wait = self.tasks.due(TaskRunQueueKind::Foreground) > 0 || !self.deferred.borrow().is_empty();
        let mut is_due = !others_wait || !credit.is_zero();
        while is_due {
            self.tasks.run_background(now);
            let slice_began = std::mem::replace(&mut now, Instant::now());
            credit = credit.saturating_sub(now - slice_began);
            is_due = !credit.is_zero() && !self.has_backlog.get() && self.tasks.due(TaskRunQueueKind::Background) > 0;
        }
        self.credit.set(credit);
    }
}

/// The maximum unused run time that background tasks can accumulate as credit against foreground tasks.
const CREDIT_MAX: Duration = Duration::from_millis(1);
