//! The timers of one thread's async executor.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::Waker;
use std::time::{Duration, Instant};

/// Timers ordered by deadline. Each operation costs O(log n).
#[derive(Default)]
pub(super) struct Timers {
    waiting: RefCell<BTreeMap<(Instant, u64), Waker>>,
    numbers: Cell<u64>,
}

impl Timers {
    /// Wakes `waiter` at `until` and returns the timer's number. Passing that number again replaces the waker.
    pub(super) fn wait(&self, until: Instant, number: Option<u64>, waiter: &Waker) -> u64 {
        let number = number.unwrap_or_else(|| self.numbers.replace(self.numbers.get() + 1));
        let mut waiting = self.waiting.borrow_mut();
        let stored = waiting.entry((until, number)).or_insert_with(|| waiter.clone());
        stored.clone_from(waiter);
        number
    }

    /// Cancels a timer.
    pub(super) fn cancel(&self, until: Instant, number: u64) {
        self.waiting.borrow_mut().remove(&(until, number));
    }

    /// The time from `now` to the next deadline.
    pub(super) fn next(&self, now: Instant) -> Option<Duration> {
        let waiting = self.waiting.borrow();
        let ((at, _), _) = waiting.first_key_value()?;
        Some(at.saturating_duration_since(now))
    }

    /// Wakes all timers that have expired at `now`.
    pub(super) fn fire(&self, now: Instant) {
        let mut waiting = self.waiting.borrow_mut();
        while let Some(first) = waiting.first_entry()
            && first.key().0 <= now
        {
            first.remove().wake();
        }
    }
}
