//! Schedules the time slices of background tasks.
//!
//! A limited number of tasks run round-robin, and new ones start as those finish. If all ran together, under overload
//! most would finish after their deadlines. When the backlog is long, the newest task starts first (LIFO), because its
//! client is most likely still waiting. Occasionally the oldest starts instead.

use crate::limits::overload::{
    BACKGROUND_FIFO_PERIOD, BACKGROUND_LIFO_THRESHOLD, BACKGROUND_START_INTERVAL, BACKGROUND_STARTED_MAX,
};
use std::collections::VecDeque;
use std::time::Instant;

/// The keys of the runnable background tasks.
#[derive(Default)]
pub(super) struct BackgroundTaskQueue {
    started: VecDeque<usize>,
    new: VecDeque<usize>,
    /// When a task last started.
    last_start: Option<Instant>,
    /// Whether the last background time slice went to a task that had not started before.
    has_just_started: bool,
    starts: u32,
}

impl BackgroundTaskQueue {
    /// Adds a runnable task.
    pub fn push(&mut self, key: usize, has_started: bool) {
        match has_started {
            true => self.started.push_back(key),
            false => self.new.push_back(key),
        }
    }

    /// The number of runnable tasks.
    pub fn len(&self) -> usize {
        self.started.len() + self.new.len()
    }

    /// Removes and returns the task that runs next.
    pub fn pop(&mut self, now: Instant) -> Option<usize> {
        // Long background tasks must not delay the start of new ones indefinitely.
        let is_start_overdue = || {
            self.last_start
                .is_none_or(|last_start| now >= last_start + BACKGROUND_START_INTERVAL)
        };
        let may_start = self.started.len() < BACKGROUND_STARTED_MAX || is_start_overdue();
        let is_turn = !self.has_just_started || self.started.is_empty();
        self.has_just_started = may_start && is_turn && !self.new.is_empty();
        if !self.has_just_started {
            return self.started.pop_front().or_else(|| self.new.pop_front());
        }
        self.last_start = Some(now);
        self.starts = self.starts.wrapping_add(1);
        let is_oldest_due =
            self.new.len() <= BACKGROUND_LIFO_THRESHOLD || self.starts.is_multiple_of(BACKGROUND_FIFO_PERIOD);
        match is_oldest_due {
            true => self.new.pop_front(),
            false => self.new.pop_back(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SLICE: Duration = Duration::from_micros(50);
    const SLICES: usize = 10;

    /// Simulates tasks of ten time slices each, arriving at `times` the rate that can be served. Returns how many of
    /// the thousand that can be served finish within `deadline`.
    fn finished_in_time(times: usize, deadline: Duration) -> usize {
        let (start, mut background) = (Instant::now(), BackgroundTaskQueue::default());
        // Each task's arrival time and remaining time slices.
        let mut tasks: Vec<(Instant, usize)> = Vec::new();
        let mut in_time = 0;
        for slice in 0..1000 * SLICES {
            let now = start + SLICE * slice as u32;
            while tasks.len() * SLICES < slice * times {
                background.push(tasks.len(), false);
                tasks.push((now, SLICES));
            }
            let Some(key) = background.pop(now) else { continue };
            let (arrived, left) = &mut tasks[key];
            *left -= 1;
            match *left {
                0 => in_time += usize::from(now - *arrived <= deadline),
                _ => background.push(key, true),
            }
        }
        in_time
    }

    #[test]
    fn goodput_stays_high_under_fivefold_overload() {
        let deadline = Duration::from_millis(100);
        let ended = finished_in_time(5, deadline);
        assert!(ended > 800, "{ended} of 1000 finished within {deadline:?}");
    }

    #[test]
    fn long_and_short_tasks_interleave() {
        let (now, mut background) = (Instant::now(), BackgroundTaskQueue::default());
        background.push(0, true);
        for key in 1..10 {
            background.push(key, false);
            let slices = [background.pop(now), background.pop(now)];
            assert!(slices.contains(&Some(0)) && slices.contains(&Some(key)), "{slices:?}");
            background.push(0, true);
        }
    }

    #[test]
    fn long_tasks_do_not_starve_new_ones() {
        let (now, mut background) = (Instant::now(), BackgroundTaskQueue::default());
        (0..2 * BACKGROUND_STARTED_MAX).for_each(|key| background.push(key, true));
        background.push(99, false);
        assert_eq!(background.pop(now), Some(99));
        background.push(100, false);
        assert_eq!([background.pop(now), background.pop(now)], [Some(0), Some(1)]);
        assert_eq!(background.pop(now + BACKGROUND_START_INTERVAL), Some(100));
    }
}
