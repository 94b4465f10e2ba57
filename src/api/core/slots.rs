//! A single-threaded semaphore that never waits.

use std::rc::Rc;

/// Counts operations in flight by the [`Slot`]s that exist.
#[derive(Default)]
pub struct Slots(Rc<()>);

/// A permit, released on drop.
pub struct Slot(#[expect(dead_code, reason = "held only for its reference count")] Rc<()>);

impl Slots {
    /// Acquires a permit, if fewer than `max` are in use.
    pub fn take(&self, max: usize) -> Option<Slot> {
        (Rc::strong_count(&self.0) <= max).then(|| Slot(self.0.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_slots_can_be_taken_again() {
        let slots = Slots::default();
        let taken = [slots.take(2), slots.take(2)];
        assert!(taken.iter().all(Option::is_some) && slots.take(2).is_none());
        drop(taken);
        assert!(slots.take(1).is_some());
    }
}
