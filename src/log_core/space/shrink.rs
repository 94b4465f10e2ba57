//! Shrinks the page file without waiting for writes to cause checkpoints: after its values have been compressed, and
//! once the member is idle.

use crate::limits::CHECKPOINT_NO_PROGRESS_MAX;
use ringd_storage::limits::pages::RELOCATE_FREE_PERCENT;

/// Decides for how long checkpoints run only to move pages towards the start of the file.
#[derive(Default)]
pub(crate) struct BackgroundShrink {
    /// How many more checkpoints may pass without a new smallest size. 0 while inactive.
    attempts_left: u32,
    smallest_bytes: u64,
}

impl BackgroundShrink {
    /// Starts shrinking.
    pub(crate) fn start(&mut self) {
        (self.attempts_left, self.smallest_bytes) = (CHECKPOINT_NO_PROGRESS_MAX, u64::MAX);
    }

    /// Whether another checkpoint should run.
    pub(crate) fn is_active(&self) -> bool {
        self.attempts_left > 0
    }

    /// Records the database size and the size in use after a checkpoint.
    pub(crate) fn committed(&mut self, size: u64, in_use: u64) {
        let is_compact = size.saturating_sub(in_use) * 100 < size * u64::from(RELOCATE_FREE_PERCENT);
        self.attempts_left = match size < self.smallest_bytes {
            _ if is_compact || !self.is_active() => 0,
            true => CHECKPOINT_NO_PROGRESS_MAX,
            false => self.attempts_left - 1,
        };
        self.smallest_bytes = self.smallest_bytes.min(size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoints(sizes: impl IntoIterator<Item = u64>) -> usize {
        let mut shrink = BackgroundShrink::default();
        shrink.start();
        let continues = |size: &u64| {
            shrink.committed(*size, 100);
            shrink.is_active()
        };
        sizes.into_iter().take_while(continues).count() + 1
    }

    #[test]
    fn ends_when_the_file_is_compact_or_stops_shrinking() {
        assert_eq!(checkpoints((100..=200).rev()), 77);
        assert_eq!(checkpoints(200..1000), 1 + CHECKPOINT_NO_PROGRESS_MAX as usize);
    }
}
