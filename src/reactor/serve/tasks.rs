//! The async tasks of one thread and their run queues.
//!
//! A task is polled only when it is runnable ("due"): newly spawned, or woken since its last poll. Wakers work on any
//! thread. On the task's own thread they enqueue it directly; elsewhere they send its key to that thread and wake it.

use crate::Doorbell;
use ringd_flow::{FairQueue, Flow};
use slab::Slab;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

/// Within a flow, a long task counts as having arrived later by this many times its CPU time, so short ones pass it.
const LONG_TASK_DEMOTION: u32 = 16;

thread_local! {
    /// The calling thread's tasks, if it runs an executor. Used for local wakeups.
    static LOCAL_TASKS: OnceCell<Rc<AsyncTaskTable>> = const { OnceCell::new() };
}

/// The run queue of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TaskRunQueueKind {
    /// Short, latency-sensitive work, in order of wakeup.
    #[default]
    Foreground,
    /// The tasks that read client connections, fairly among flows.
    Input,
    /// Long-running work that yields between slices, fairly among flows.
    Long,
}

/// A task's place in the schedule, and its times.
#[derive(Clone, Copy, Default)]
pub(super) struct TaskAccount {
    pub queue: TaskRunQueueKind,
    pub flow: Flow,
    /// A long task's order within its flow, in nanoseconds.
    rank: u64,
    pub waited: Duration,
    /// CPU time that was not charged to the budget for background work.
    unpaced: Duration,
}

/// All async tasks of one thread.
pub(super) struct AsyncTaskTable {
    all: RefCell<Slab<AsyncTask>>,
    foreground: RefCell<VecDeque<usize>>,
    /// The runnable tasks of `Input` and of `Long`, each with the time at which it became runnable.
    fair: [RefCell<FairQueue<(usize, Instant)>>; 2],
    pub running: Cell<TaskAccount>,
    began: Instant,
    woken_elsewhere: mpsc::Receiver<usize>,
    remote: Arc<CrossThreadWakeups>,
}

struct AsyncTask {
    account: TaskAccount,
    /// The task's future and waker; `None` while the task is polled.
    work: Option<TaskFuture>,
}

struct TaskFuture {
    future: Pin<Box<dyn Future<Output = ()>>>,
    is_due: Arc<TaskWakerState>,
    waker: Waker,
}

/// The channel for wakeups from other threads.
struct CrossThreadWakeups {
    woken: mpsc::Sender<usize>,
    doorbell: Doorbell,
}

/// The state shared by a task's wakers. A finished task stays marked runnable, so that late wakeups do nothing.
struct TaskWakerState {
    key: usize,
    is_due: AtomicBool,
    remote: Arc<CrossThreadWakeups>,
}

impl Wake for TaskWakerState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_due.swap(true, Ordering::AcqRel) {
            return;
        }
        let is_local = LOCAL_TASKS.try_with(|local| {
            let tasks = local.get().filter(|tasks| Arc::ptr_eq(&tasks.remote, &self.remote));
            tasks.inspect(|tasks| tasks.enqueue(self.key)).is_some()
        });
        if is_local != Ok(true) {
            // The send fails only if the task's thread has exited.
            let _ = self.remote.woken.send(self.key);
            self.remote.doorbell.ring();
        }
    }
}

impl AsyncTaskTable {
    /// Creates the calling thread's empty task set. `doorbell` wakes that thread.
    pub(super) fn new(doorbell: Doorbell) -> Rc<AsyncTaskTable> {
        let (woken, woken_elsewhere) = mpsc::channel();
        let tasks = Rc::new(AsyncTaskTable {
            all: RefCell::new(Slab::new()),
            foreground: RefCell::default(),
            fair: Default::default(),
            running: Cell::default(),
            began: Instant::now(),
            woken_elsewhere,
            remote: Arc::new(CrossThreadWakeups { woken, doorbell }),
        });
        let is_first = LOCAL_TASKS.with(|local| local.set(tasks.clone()).is_ok());
        assert!(is_first, "a thread runs only one executor");
        tasks
    }

    /// Moves the running task to `flow`, if it reads a connection.
    pub(super) fn set_flow(&self, flow: Flow) {
        let running = self.running.get();
        if running.queue == TaskRunQueueKind::Input {
            self.running.set(TaskAccount { flow, ..running });
        }
    }

    /// Returns and resets the CPU time of the running task's earlier runs.
    pub(super) fn take_unpaced(&self) -> Duration {
        let mut running = self.running.get();
        let unpaced = std::mem::take(&mut running.unpaced);
        self.running.set(running);
        unpaced
    }

    fn fair_queue(&self, queue: TaskRunQueueKind) -> &RefCell<FairQueue<(usize, Instant)>> {
        &self.fair[usize::from(queue == TaskRunQueueKind::Long)]
    }

    /// Adds a runnable task to `queue`.
    pub(super) fn spawn(&self, queue: TaskRunQueueKind, flow: Flow, future: impl Future<Output = ()> + 'static) {
        let mut all = self.all.borrow_mut();
        let slot = all.vacant_entry();
        let key = slot.key();
        let is_due = Arc::new(TaskWakerState {
            key,
            is_due: AtomicBool::new(true),
            remote: self.remote.clone(),
        });
        let work = TaskFuture {
            future: Box::pin(future),
            waker: Waker::from(is_due.clone()),
            is_due,
        };
        let is_long = queue == TaskRunQueueKind::Long;
        let account = TaskAccount {
            queue,
            flow,
            rank: if is_long {
                self.began.elapsed().as_nanos() as u64
            } else {
                0
            },
            ..TaskAccount::default()
        };
        let work = Some(work);
        slot.insert(AsyncTask { account, work });
        drop(all);
        self.enqueue(key);
    }

    /// The number of runnable tasks in `queue`.
    pub(super) fn due(&self, queue: TaskRunQueueKind) -> usize {
        match queue {
            TaskRunQueueKind::Foreground => self.foreground.borrow().len(),
            queue => self.fair_queue(queue).borrow().len(),
        }
    }

    /// Enqueues the tasks that other threads have woken.
    pub(super) fn collect(&self) {
        while let Ok(key) = self.woken_elsewhere.try_recv() {
            self.enqueue(key);
        }
    }

    /// Polls the next task of `queue`, if there is one. Takes and returns the current time.
    pub(super) fn run_next(&self, queue: TaskRunQueueKind, began: Instant) -> Instant {
        let next = match queue {
            TaskRunQueueKind::Foreground => self.foreground.borrow_mut().pop_front().map(|key| (key, began)),
            queue => self
                .fair_queue(queue)
                .borrow_mut()
                .pop_if(|_| true)
                .map(|(_, next)| next),
        };
        let Some((key, due_since)) = next else { return began };
        let begin = |task: &mut AsyncTask| Some((task.work.take()?, task.account));
        // The task may have finished and been removed since another thread woke it.
        let Some((mut work, mut account)) = self.all.borrow_mut().get_mut(key).and_then(begin) else {
            return began;
        };
        account.waited += began.saturating_duration_since(due_since);
        self.running.set(account);
        // A swap, not a store, so that the task sees the writes of the threads that woke it.
        work.is_due.is_due.swap(false, Ordering::AcqRel);
        let is_finished = work
            .future
            .as_mut()
            .poll(&mut Context::from_waker(&work.waker))
            .is_ready();
        let now = Instant::now();
        let account = self.charge(self.running.get(), now - began);
        if is_finished {
            work.is_due.is_due.store(true, Ordering::Release);
            self.all.borrow_mut().remove(key);
            // Drop the future after the borrow has ended: dropping it may wake and spawn other tasks.
            drop(work);
        } else {
            let work = Some(work);
            self.all.borrow_mut()[key] = AsyncTask { account, work };
        }
        self.running.take();
        now
    }

    /// Charges a run to the task and its flow.
    fn charge(&self, mut account: TaskAccount, took: Duration) -> TaskAccount {
        account.unpaced += took;
        match account.queue {
            TaskRunQueueKind::Foreground => return account,
            TaskRunQueueKind::Input => account.waited = Duration::ZERO,
            TaskRunQueueKind::Long => account.rank += (took * LONG_TASK_DEMOTION).as_nanos() as u64,
        }
        (self.fair_queue(account.queue).borrow_mut()).charge(account.flow, took.as_nanos() as u64);
        account
    }

    /// Drops all tasks, including those spawned while dropping.
    pub(super) fn clear(&self) {
        loop {
            let all = std::mem::take(&mut *self.all.borrow_mut());
            if all.is_empty() {
                return;
            }
            drop(all);
        }
    }

    fn enqueue(&self, key: usize) {
        let all = self.all.borrow();
        let Some(task) = all.get(key) else { return };
        let TaskAccount { queue, flow, rank, .. } = task.account;
        match queue {
            TaskRunQueueKind::Foreground => self.foreground.borrow_mut().push_back(key),
            queue => (self.fair_queue(queue).borrow_mut()).push(flow, rank, (key, Instant::now())),
        }
    }
}
