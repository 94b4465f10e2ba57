//! Which of the tasks that work aside has the next slice.
//!
//! A few go on in turn, and others begin as those end. If all went on together, too many of them would end too late,
//! each with a part of its work done. While so many wait that the last would wait long, the newest begins first: who
//! asked for it still waits. Now and then the oldest does.

use crate::limits::overload::{
    BACKGROUND_FIFO_PERIOD, BACKGROUND_LIFO_THRESHOLD, BACKGROUND_START_INTERVAL, BACKGROUND_STARTED_MAX,
};
use std::collections::VecDeque;
use std::time::Instant;

/// The tasks aside that are due, by their keys.
#[derive(Default)]
pub(super) struct BackgroundQueue {
    begun: VecDeque<usize>,
    new: VecDeque<usize>,
    /// When one began last.
    began: Option<Instant>,
    /// Whether that was the last slice.
    has_just_begun: bool,
    beginnings: u32,
}

impl BackgroundQueue {
    /// Adds a task that is due.
    pub fn push(&mut self, key: usize, has_begun: bool) {
        match has_begun {
            true => self.begun.push_back(key),
            false => self.new.push_back(key),
        }
    }

    /// How many are due.
    pub fn len(&self) -> usize {
        self.begun.len() + self.new.len()
    }

    /// Takes the next out.
    pub fn pop(&mut self, now: Instant) -> Option<usize> {
        // Long ones do not keep the others waiting until they end.
        let has_paused = || self.began.is_none_or(|began| now >= began + BACKGROUND_START_INTERVAL);
        let may_begin = self.begun.len() < BACKGROUND_STARTED_MAX || has_paused();
        let is_turn = !self.has_just_begun || self.begun.is_empty();
        self.has_just_begun = may_begin && is_turn && !self.new.is_empty();
        if !self.has_just_begun {
            return self.begun.pop_front().or_else(|| self.new.pop_front());
        }
        self.began = Some(now);
        self.beginnings = self.beginnings.wrapping_add(1);
        let is_oldest_due =
            self.new.len() <= BACKGROUND_LIFO_THRESHOLD || self.beginnings.is_multiple_of(BACKGROUND_FIFO_PERIOD);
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

    /// Tasks of ten slices come at a multiple of the rate at which they can be done; how many of a thousand that can be
    /// done end within `patience`.
    fn ended_in_time(times: usize, patience: Duration) -> usize {
        let (began, mut background) = (Instant::now(), BackgroundQueue::default());
        // When each came, and the slices that it has left.
        let mut tasks: Vec<(Instant, usize)> = Vec::new();
        let mut in_time = 0;
        for slice in 0..1000 * SLICES {
            let now = began + SLICE * slice as u32;
            while tasks.len() * SLICES < slice * times {
                background.push(tasks.len(), false);
                tasks.push((now, SLICES));
            }
            let Some(key) = background.pop(now) else { continue };
            let (came, left) = &mut tasks[key];
            *left -= 1;
            match *left {
                0 => in_time += usize::from(now - *came <= patience),
                _ => background.push(key, true),
            }
        }
        in_time
    }

    #[test]
    fn five_times_too_many_do_not_keep_each_other_from_ending() {
        let patience = Duration::from_millis(100);
        let ended = ended_in_time(5, patience);
        assert!(ended > 800, "{ended} of 1000 ended within {patience:?}");
    }

    #[test]
    fn a_long_one_and_short_ones_go_on_beside_each_other() {
        let (now, mut background) = (Instant::now(), BackgroundQueue::default());
        background.push(0, true);
        for key in 1..10 {
            background.push(key, false);
            let slices = [background.pop(now), background.pop(now)];
            assert!(slices.contains(&Some(0)) && slices.contains(&Some(key)), "{slices:?}");
            background.push(0, true);
        }
    }

    #[test]
    fn long_ones_do_not_keep_others_from_beginning() {
        let (now, mut background) = (Instant::now(), BackgroundQueue::default());
        (0..2 * BACKGROUND_STARTED_MAX).for_each(|key| background.push(key, true));
        background.push(99, false);
        assert_eq!(background.pop(now), Some(99));
        background.push(100, false);
        assert_eq!([background.pop(now), background.pop(now)], [Some(0), Some(1)]);
        assert_eq!(background.pop(now + BACKGROUND_START_INTERVAL), Some(100));
    }
}
