//! The limits within which checkpoints work, and how they follow the memory budget.

use super::CheckpointScheduler;
use crate::budget::MemoryBudget;
use crate::limits::PIN_BYTES_MAX;
use crate::memory::MemoryLimits;
use crate::options::Options;
use crate::storage::caches::CacheSizes;
use ringd_memory::pool::Class;

/// The scheduler's current limits, in bytes.
pub(super) struct Bounds {
    pub memory: MemoryLimits,
    /// The current value of [`MemoryLimits::checkpoint_at`], which a large index lowers.
    pub checkpoint_at: u64,
    /// The current value of [`MemoryLimits::unstored_max`], which a large index lowers.
    pub unstored_max: u64,
    /// The size to which the event window is trimmed.
    pub window_bytes: usize,
    /// Reads that keep more than this many bytes of the page file from being reused are aborted.
    pub pin_bytes_max: u64,
}

impl Bounds {
    pub(super) fn new(options: &Options) -> Bounds {
        Bounds {
            memory: options.memory,
            checkpoint_at: options.memory.checkpoint_at,
            unstored_max: options.memory.unstored_max,
            window_bytes: options.memory.window,
            pin_bytes_max: PIN_BYTES_MAX,
        }
    }
}

impl CheckpointScheduler {
    /// The log core's shares of the memory budget.
    pub(crate) fn memory(&self) -> MemoryLimits {
        self.bounds.memory
    }

    /// Changes those shares. The caches and the limits for writes follow with the next [`Self::resize`].
    pub(crate) fn set_budget(&mut self, budget: &MemoryBudget) {
        self.bounds.memory = budget.log_core;
        self.retention.bytes_max = self.bounds.memory.catchup_max();
        self.store.set_memory(
            self.bounds.memory.cache,
            budget.ceiling(Class::Caches),
            budget.dictionaries,
        );
    }

    /// The memory that counts with the index: the dictionaries and the queued deletions.
    pub(crate) fn index_bytes(&self) -> usize {
        self.store.dictionary_usage().bytes + self.removed_records().bytes()
    }

    /// Resizes the caches, and the memory for uncheckpointed changes beside an index of `index_bytes`.
    pub(crate) fn resize(&mut self, sizes: CacheSizes, index_bytes: usize) {
        (self.bounds.checkpoint_at, self.bounds.unstored_max) = self.bounds.memory.write_limits(index_bytes);
        self.bounds.window_bytes = sizes.window;
        self.store.resize_resident_set(sizes.resident);
    }

    #[cfg(test)]
    pub(crate) fn set_pin_bytes_max(&mut self, bytes: u64) {
        self.bounds.pin_bytes_max = bytes;
    }
}
