//! The tasks of a serve core, and which of them are due.
//!
//! A task is polled only when it is due: it was just spawned, or its waker was used since it was polled last. Wakers
//! may be used on any thread. On their own core they put the task into its queue; elsewhere they send its key home and
//! ring.

use super::background::BackgroundQueue;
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
    /// The tasks of the calling thread, if it is a core, for those who wake them there.
    static HERE: OnceCell<Rc<Tasks>> = const { OnceCell::new() };
}

/// In which queue a task waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    /// Short work that somebody waits for.
    Foreground,
    /// Long work in slices.
    Background,
}

/// All tasks of a core. Spawning, waking and polling take constant time.
pub(super) struct Tasks {
    all: RefCell<Slab<Task>>,
    foreground: RefCell<VecDeque<usize>>,
    background: RefCell<BackgroundQueue>,
    /// The queue of the task that runs: what it spawns waits there, too.
    current: Cell<Queue>,
    woken_elsewhere: mpsc::Receiver<usize>,
    home: Arc<Home>,
}

struct Task {
    queue: Queue,
    has_begun: bool,
    /// `None` while the task is polled.
    work: Option<Work>,
}

struct Work {
    future: Pin<Box<dyn Future<Output = ()>>>,
    is_due: Arc<Due>,
    waker: Waker,
}

/// Where wakers on other threads turn to.
struct Home {
    woken: mpsc::Sender<usize>,
    bell: Doorbell,
}

/// What a task's wakers share. A task that is over stays due for ever, so that late wakers do nothing.
struct Due {
    key: usize,
    is_due: AtomicBool,
    home: Arc<Home>,
}

impl Wake for Due {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_due.swap(true, Ordering::AcqRel) {
            return;
        }
        let is_home = HERE.try_with(|here| {
            let tasks = here.get().filter(|tasks| Arc::ptr_eq(&tasks.home, &self.home));
            tasks.inspect(|tasks| tasks.enqueue(self.key)).is_some()
        });
        if is_home != Ok(true) {
            // The core may have ended.
            let _ = self.home.woken.send(self.key);
            self.home.bell.ring();
        }
    }
}

impl Tasks {
    /// Those of the calling core: none yet. `bell` wakes it.
    pub fn new(bell: Doorbell) -> Rc<Tasks> {
        let (woken, woken_elsewhere) = mpsc::channel();
        let tasks = Rc::new(Tasks {
            all: RefCell::new(Slab::new()),
            foreground: RefCell::default(),
            background: RefCell::default(),
            current: Cell::new(Queue::Foreground),
            woken_elsewhere,
            home: Arc::new(Home { woken, bell }),
        });
        let is_first = HERE.with(|here| here.set(tasks.clone()).is_ok());
        assert!(is_first, "a thread is one core and no other");
        tasks
    }

    /// The queue of the task that runs now.
    pub fn current(&self) -> Queue {
        self.current.get()
    }

    /// Adds a task, which is due, to `queue`.
    pub fn spawn(&self, queue: Queue, future: impl Future<Output = ()> + 'static) {
        let mut all = self.all.borrow_mut();
        let place = all.vacant_entry();
        let key = place.key();
        let is_due = Arc::new(Due {
            key,
            is_due: AtomicBool::new(true),
            home: self.home.clone(),
        });
        let work = Work {
            future: Box::pin(future),
            waker: Waker::from(is_due.clone()),
            is_due,
        };
        place.insert(Task {
            queue,
            has_begun: false,
            work: Some(work),
        });
        drop(all);
        self.enqueue(key);
    }

    /// Tasks of `queue` that are due.
    pub fn due(&self, queue: Queue) -> usize {
        match queue {
            Queue::Foreground => self.foreground.borrow().len(),
            Queue::Background => self.background.borrow().len(),
        }
    }

    /// Takes note of tasks that other threads have woken.
    pub fn collect(&self) {
        while let Ok(key) = self.woken_elsewhere.try_recv() {
            self.enqueue(key);
        }
    }

    /// Polls the prompt task that has been due the longest.
    pub fn run_next(&self) {
        let next = self.foreground.borrow_mut().pop_front();
        next.into_iter().for_each(|key| self.run(Queue::Foreground, key));
    }

    /// Polls one of those aside.
    pub fn run_background(&self, now: Instant) {
        let next = self.background.borrow_mut().pop(now);
        next.into_iter().for_each(|key| self.run(Queue::Background, key));
    }

    fn run(&self, queue: Queue, key: usize) {
        let begin = |task: &mut Task| {
            task.has_begun = true;
            task.work.take()
        };
        // One that another thread woke in its last moment is gone by now.
        let Some(mut work) = self.all.borrow_mut().get_mut(key).and_then(begin) else {
            return;
        };
        self.current.set(queue);
        // Sees what those wrote who woke it before.
        work.is_due.is_due.swap(false, Ordering::AcqRel);
        let is_over = work
            .future
            .as_mut()
            .poll(&mut Context::from_waker(&work.waker))
            .is_ready();
        if is_over {
            work.is_due.is_due.store(true, Ordering::Release);
            self.all.borrow_mut().remove(key);
            // Dropped here, after the borrow: it may wake and spawn others.
            drop(work);
        } else {
            self.all.borrow_mut()[key].work = Some(work);
        }
        self.current.set(Queue::Foreground);
    }

    /// Drops all tasks, and those that they spawn meanwhile.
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
            Queue::Foreground => self.foreground.borrow_mut().push_back(key),
            Queue::Background => self.background.borrow_mut().push(key, task.has_begun),
        }
    }
}
