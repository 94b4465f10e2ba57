//! The log core's interface to the memory budget.

use super::LogCore;
use crate::budget::MemoryBudget;
use crate::memory::MemoryUse;
use ringd_memory::pool::Pool;

impl LogCore {
    /// Warns if the index leaves no room for writes. Call it at startup, once the index's limit is final.
    pub fn log_index_overflow(&self) {
        self.storage.space().log_index_overflow(&self.cx.state);
    }

    /// Resizes all shares to `budget`, and moves the index and the caches into the pool that the serve cores use.
    /// During startup they have a pool of their own.
    pub fn share_memory(&mut self, pool: &Pool, budget: &MemoryBudget) {
        let limits = self.storage.share_memory(&self.cx.state, pool, budget);
        self.requests.set_pending_max(limits.pending_max);
        self.health.set_unapplied_max(limits.unapplied_max());
    }

    /// The memory used by the raft log, the state machine and their caches.
    pub fn memory(&self) -> MemoryUse {
        self.storage.memory_use(&self.cx, self.requests.proposals().bytes())
    }
}
