//! The executor of a serve core: tasks, timers, and what they wait for, on one thread.
//!
//! A turn runs what is due, then enters the kernel once for everything that this has asked for. Only when nothing is
//! due the thread sleeps, in the same system call. While it is awake nobody has to wake it: tasks that wait for a
//! mailbox look into it in every turn, and its bell is armed for the time of a sleep alone.

use super::blocking::Pool;
use super::operations::Operations;
use super::tasks::{Queue, Tasks};
use super::timers::Timers;
use crate::limits::{SERVE_BACKGROUND_SHARES, SERVE_ROUNDS};
use crate::reactor::activity::Activity;
use crate::reactor::{Doorbell, start};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant};

thread_local! {
    static EXECUTOR: RefCell<Option<Executor>> = const { RefCell::new(None) };
}

/// What the tasks of a core share.
pub(super) struct Executor {
    pub tasks: Rc<Tasks>,
    pub timers: Timers,
    pub operations: Operations,
    pub pool: Pool,
    pub activity: Activity,
    /// Tasks that look into their mailbox again in each turn.
    looking: RefCell<Vec<Waker>>,
    /// Tasks that go on in the next turn.
    deferred: RefCell<Vec<Waker>>,
    /// Time that work aside may take although others wait.
    credit: Cell<Duration>,
}

/// Gives `act` the calling core's executor.
pub(super) fn with<R>(act: impl FnOnce(&Executor) -> R) -> R {
    try_with(act).expect("the calling thread is a serve core")
}

/// As `with`; `None` if the calling thread is no serve core, or ends.
pub(super) fn try_with<R>(act: impl FnOnce(&Executor) -> R) -> Option<R> {
    let executor = |slot: &RefCell<Option<Executor>>| slot.borrow().as_ref().map(act);
    EXECUTOR.try_with(executor).ok().flatten()
}

impl Executor {
    /// An executor for the calling thread, called `name`.
    pub fn new(driver: start::Driver, name: &str) -> io::Result<Executor> {
        let bell = Doorbell::new(name)?;
        let operations = Operations::new(driver, name, &bell)?;
        Ok(Executor {
            tasks: Tasks::new(bell),
            timers: Timers::default(),
            operations,
            pool: Pool::new(name),
            activity: Activity::of_this_thread(),
            looking: RefCell::default(),
            deferred: RefCell::default(),
            credit: Cell::default(),
        })
    }

    /// Runs `main` and whatever it spawns until `main` has ended; the other tasks are dropped then.
    pub fn run(self, main: impl Future<Output = ()> + 'static) {
        let ended = Rc::new(Cell::new(false));
        let end = ended.clone();
        self.tasks.spawn(Queue::Foreground, async move {
            main.await;
            end.set(true);
        });
        EXECUTOR.set(Some(self));
        with(|core| {
            while !ended.get() {
                core.turn();
            }
            // Tasks give up what they wait for when they are dropped, so the rest has to be there still.
            core.tasks.clear();
        });
        drop(EXECUTOR.take());
    }

    /// Has a task look into its mailbox again when the next turn begins, and before the core sleeps.
    pub fn look_again(&self, task: &Waker) {
        self.looking.borrow_mut().push(task.clone());
    }

    /// Has a task go on in the next turn, which comes without a sleep.
    pub fn defer(&self, task: &Waker) {
        self.deferred.borrow_mut().push(task.clone());
    }

    fn turn(&self) {
        self.activity.turns.add(1);
        self.look();
        self.deferred.borrow_mut().drain(..).for_each(Waker::wake);
        self.run_due();
        let arms = self.is_idle();
        let mut sleep = None;
        if arms {
            self.operations.about_to_sleep();
            // What came before the bells were armed is found now, what comes later rings.
            self.look();
            self.run_due();
            sleep = self.is_idle().then(|| self.timers.next(Instant::now()));
        }
        self.operations.enter(sleep);
        if arms {
            self.operations.awake();
        }
        self.timers.fire(Instant::now());
    }

    fn look(&self) {
        self.looking.borrow_mut().drain(..).for_each(Waker::wake);
    }

    fn is_idle(&self) -> bool {
        self.tasks.collect();
        self.tasks.due(Queue::Foreground) == 0
            && self.tasks.due(Queue::Background) == 0
            && self.deferred.borrow().is_empty()
    }

    /// Runs the tasks that are due, those that they wake, and one slice of work aside if it is its turn.
    fn run_due(&self) {
        let background_waits = self.tasks.due(Queue::Background) > 0;
        let began = background_waits.then(Instant::now);
        for _ in 0..SERVE_ROUNDS {
            let due = self.tasks.due(Queue::Foreground);
            if due == 0 {
                break;
            }
            (0..due).for_each(|_| self.tasks.run_next());
        }
        if let Some(began) = began {
            self.run_background(began);
        }
    }

    /// Runs a slice of work aside if nothing else is due, or if it had less than its share of the time since the turn
    /// `began`, and before.
    fn run_background(&self, began: Instant) {
        let share = began.elapsed() * SERVE_BACKGROUND_SHARES / 1000;
        let credit = (self.credit.get() + share).min(CREDIT_MAX);
        self.credit.set(credit);
        let others_wait = self.tasks.due(Queue::Foreground) > 0 || !self.deferred.borrow().is_empty();
        if others_wait && credit.is_zero() {
            return;
        }
        let began = Instant::now();
        self.tasks.run_background(began);
        if others_wait {
            self.credit.set(credit.saturating_sub(began.elapsed()));
        }
    }
}

/// Of what work aside did not use of its share no more than this is kept for later.
const CREDIT_MAX: Duration = Duration::from_millis(1);
