//! The async tasks of one thread and their run queues.
//!
//! A task is polled only when it is runnable ("due"): newly spawned, or woken since its last poll. Wakers work on any
//! thread. On the task's own thread they enqueue it directly; elsewhere they send its key to that thread and wake it.

use super::background::BackgroundTaskQueue;
use crate::reactor::Doorbell;
use slab::Slab;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Instant;

thread_local! {
    /// The calling thread's tasks, if it runs an executor. Used for local wakeups.
    static LOCAL_TASKS: OnceCell<Rc<AsyncTaskTable>> = const { OnceCell::new() };
}

/// The run queue of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskRunQueueKind {
    /// Short, latency-sensitive work.
    Foreground,
    /// Long-running work that yields between time slices.
    Background,
}

/// All async tasks of one thread. Spawning, waking and polling take constant time.
pub(super) struct AsyncTaskTable {
    all: RefCell<Slab<AsyncTask>>,
    foreground: RefCell<VecDeque<usize>>,
    background: RefCell<BackgroundTaskQueue>,
    /// The run queue of the running task, which the tasks that it spawns inherit.
    current: Cell<TaskRunQueueKind>,
    woken_elsewhere: mpsc::Receiver<usize>,
    remote: Arc<CrossThreadWakeups>,
}

struct AsyncTask {
    queue: TaskRunQueueKind,
    has_started: bool,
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
    pub fn new(doorbell: Doorbell) -> Rc<AsyncTaskTable> {
        let (woken, woken_elsewhere) = mpsc::channel();
        let tasks = Rc::new(AsyncTaskTable {
            all: RefCell::new(Slab::new()),
            foreground: RefCell::default(),
            background: RefCell::default(),
            current: Cell::new(TaskRunQueueKind::Foreground),
            woken_elsewhere,
            remote: Arc::new(CrossThreadWakeups { woken, doorbell }),
        });
        let is_first = LOCAL_TASKS.with(|local| local.set(tasks.clone()).is_ok());
        assert!(is_first, "a thread runs only one executor");
        tasks
    }

    /// The run queue (foreground or background) of the running task.
    pub fn current(&self) -> TaskRunQueueKind {
        self.current.get()
    }

    /// Adds a runnable task to `queue`.
    pub fn spawn(&self, queue: TaskRunQueueKind, future: impl Future<Output = ()> + 'static) {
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
        slot.insert(AsyncTask {
            queue,
            has_started: false,
            work: Some(work),
        });
        drop(all);
        self.enqueue(key);
    }

    /// The number of runnable tasks in `queue`.
    pub fn due(&self, queue: TaskRunQueueKind) -> usize {
        match queue {
            TaskRunQueueKind::Foreground => self.foreground.borrow().len(),
            TaskRunQueueKind::Background => self.background.borrow().len(),
        }
    }

    /// Enqueues the tasks that other threads have woken.
    pub fn collect(&self) {
        while let Ok(key) = self.woken_elsewhere.try_recv() {
            self.enqueue(key);
        }
    }

    /// Polls the foreground task that has been runnable the longest.
    pub fn run_next(&self) {
        let next = self.foreground.borrow_mut().pop_front();
        next.into_iter()
            .for_each(|key| self.run(TaskRunQueueKind::Foreground, key));
    }

    /// Polls one background task.
    pub fn run_background(&self, now: Instant) {
        let next = self.background.borrow_mut().pop(now);
        next.into_iter()
            .for_each(|key| self.run(TaskRunQueueKind::Background, key));
    }

    fn run(&self, queue: TaskRunQueueKind, key: usize) {
        let begin = |task: &mut AsyncTask| {
            task.has_started = true;
            task.work.take()
        };
        // The task may have finished and been removed since another thread woke it.
        let Some(mut work) = self.all.borrow_mut().get_mut(key).and_then(begin) else {
            return;
        };
        self.current.set(queue);
        // A swap, not a store, so that the task sees the writes of the threads that woke it.
        work.is_due.is_due.swap(false, Ordering::AcqRel);
        let is_finished = work
            .future
            .as_mut()
            .poll(&mut Context::from_waker(&work.waker))
            .is_ready();
        if is_finished {
            work.is_due.is_due.store(true, Ordering::Release);
            self.all.borrow_mut().remove(key);
            // Drop the future after the borrow has ended: dropping it may wake and spawn other tasks.
            drop(work);
        } else {
            self.all.borrow_mut()[key].work = Some(work);
        }
        self.current.set(TaskRunQueueKind::Foreground);
    }

    /// Drops all tasks, including those spawned while dropping.
    pub fn clear(&self) {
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
        match task.queue {
            TaskRunQueueKind::Foreground => self.foreground.borrow_mut().push_back(key),
            TaskRunQueueKind::Background => self.background.borrow_mut().push(key, task.has_started),
        }
    }
}
