//! The single-threaded async executor of each serve core: tasks, timers and I/O.
//!
//! Each loop iteration runs the runnable tasks, then enters the kernel once for all the I/O that they
//! requested. If nothing is runnable, the thread sleeps in that same system call. While it is awake it needs no
//! wakeups: it checks its doorbells in every iteration, and senders make a system call only during a sleep.

use super::blocking::BlockingThreadPool;
use super::operations::IoOperationTable;
use super::tasks::{AsyncTaskTable, TaskRunQueueKind};
use super::timers::Timers;
use crate::activity::ThreadActivity;
use crate::limits::PERIODIC_SLACK;
use crate::{Doorbell, start};
use ringd_flow::{BackgroundBudget, Flow};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant};

/// A serve core handles its connections' input for this long before it sends responses and polls again.
const ITERATION_INPUT_TIME: Duration = Duration::from_micros(500);
/// On a busy serve core, long tasks get this part (1/N) of the time that everything else takes.
const LONG_TASK_PART: u32 = 4;
/// Rounds of runnable tasks (which may wake each other) that the async executor runs before it polls for I/O.
const SERVE_ROUNDS: usize = 8;

thread_local! {
    static EXECUTOR: RefCell<Option<AsyncTaskExecutor>> = const { RefCell::new(None) };
}

/// The state shared by the async tasks of one thread.
pub(super) struct AsyncTaskExecutor {
    pub tasks: Rc<AsyncTaskTable>,
    pub timers: Timers,
    /// Timers that end a sleep only [`PERIODIC_SLACK`] after they have expired.
    pub slack_timers: Timers,
    pub operations: IoOperationTable,
    pub pool: BlockingThreadPool,
    pub activity: ThreadActivity,
    /// The doorbells of this thread's mailboxes, each with the task that waits for it.
    mailbox_waiters: RefCell<Vec<(Doorbell, Option<Waker>)>>,
    /// Tasks that resume in the next event loop iteration.
    deferred: RefCell<Vec<Waker>>,
    /// CPU time that long tasks may use even though other tasks are waiting.
    credit: Cell<Duration>,
    pub background: RefCell<BackgroundBudget>,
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
    pub(super) fn new(driver: start::IoDriverKind, name: &str) -> io::Result<AsyncTaskExecutor> {
        let doorbell = Doorbell::new(name)?;
        let operations = IoOperationTable::new(driver, name, &doorbell)?;
        Ok(AsyncTaskExecutor {
            tasks: AsyncTaskTable::new(doorbell),
            timers: Timers::default(),
            slack_timers: Timers::default(),
            operations,
            pool: BlockingThreadPool::new(name),
            activity: ThreadActivity::of_this_thread(),
            mailbox_waiters: RefCell::default(),
            deferred: RefCell::default(),
            credit: Cell::default(),
            background: RefCell::default(),
        })
    }

    /// Runs `main` and the tasks that it spawns until `main` completes, then drops the remaining tasks.
    pub(super) fn run(self, main: impl Future<Output = ()> + 'static) {
        let ended = Rc::new(Cell::new(false));
        let end = ended.clone();
        self.tasks
            .spawn(TaskRunQueueKind::Foreground, Flow::default(), async move {
                main.await;
                end.set(true);
            });
        EXECUTOR.set(Some(self));
        with(|core| {
            while !ended.get() {
                core.iterate();
            }
            // Dropping a task cancels its operations and timers, so the executor must still exist.
            core.tasks.clear();
        });
        drop(EXECUTOR.take());
    }

    /// Lets `doorbell` wake this thread from now on. Returns its key for [`Self::wake_when_rung`].
    pub(super) fn register_doorbell(&self, doorbell: &Doorbell) -> usize {
        self.operations.listen(doorbell);
        let mut waiters = self.mailbox_waiters.borrow_mut();
        waiters.push((doorbell.clone(), None));
        waiters.len() - 1
    }

    /// Wakes `task` once the doorbell with this key has been rung.
    pub(super) fn wake_when_rung(&self, key: usize, task: &Waker) {
        self.mailbox_waiters.borrow_mut()[key].1 = Some(task.clone());
    }

    /// Wakes a task in the next event loop iteration, which then starts without a sleep.
    pub(super) fn defer(&self, task: &Waker) {
        self.deferred.borrow_mut().push(task.clone());
    }

    fn iterate(&self) {
        self.activity.begin_iteration();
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
            sleep = self.is_idle().then(|| self.time_to_sleep());
        }
        self.activity.excuse();
        self.operations.enter(sleep);
        if arms {
            self.operations.awake();
        }
        let now = Instant::now();
        self.timers.fire(now);
        self.slack_timers.fire(now);
    }

    fn time_to_sleep(&self) -> Option<Duration> {
        let now = Instant::now();
        let with_slack = self.slack_timers.next(now - PERIODIC_SLACK);
        self.timers.next(now).into_iter().chain(with_slack).min()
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
        !self.has_short_work() && self.tasks.due(TaskRunQueueKind::Long) == 0
    }

    fn has_short_work(&self) -> bool {
        let due = self.tasks.due(TaskRunQueueKind::Foreground) + self.tasks.due(TaskRunQueueKind::Input);
        due > 0 || !self.deferred.borrow().is_empty()
    }

    /// Reads connections for a bounded time, so that a flow with many of them cannot make the iteration long. Then runs
    /// the runnable foreground tasks, those that they wake, and long tasks.
    fn run_due(&self) {
        let long_tasks_wait = self.tasks.due(TaskRunQueueKind::Long) > 0;
        let began = Instant::now();
        let mut now = began;
        while self.tasks.due(TaskRunQueueKind::Input) > 0 && now < began + ITERATION_INPUT_TIME {
            now = self.tasks.run_next(TaskRunQueueKind::Input, now);
        }
        for _ in 0..SERVE_ROUNDS {
            for _ in 0..self.tasks.due(TaskRunQueueKind::Foreground) {
                now = self.tasks.run_next(TaskRunQueueKind::Foreground, now);
            }
        }
        if long_tasks_wait {
            self.run_long(now - began, now);
        }
    }

    /// Runs slices of long tasks while they have credit, or one if nothing else is runnable. They earn credit in
    /// proportion to the time that the other tasks `took`, so long iterations do not starve short slices.
    fn run_long(&self, took: Duration, mut now: Instant) {
        let mut credit = (self.credit.get() + took / LONG_TASK_PART).min(2 * ITERATION_INPUT_TIME);
        let mut is_due = !self.has_short_work() || !credit.is_zero();
        while is_due {
            let slice_began = now;
            now = self.tasks.run_next(TaskRunQueueKind::Long, now);
            credit = credit.saturating_sub(now - slice_began);
            is_due = !credit.is_zero() && self.tasks.due(TaskRunQueueKind::Long) > 0;
        }
        self.credit.set(credit);
    }
}
