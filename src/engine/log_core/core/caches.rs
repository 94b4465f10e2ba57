//! Gathers the facts for the cache planner, and gives the caches the sizes that it returns.

use super::LogCore;
use crate::log_core::storage::caches::{CacheFacts, CachePlanner};
use crate::log_core::storage::space;
use ringd_base::memory::Pool;
use std::time::Duration;

impl LogCore {
    /// Moves the index and the caches into the pool that the serve cores use. During startup they have their own.
    pub fn share_memory(&mut self, pool: &Pool) {
        self.caches = CachePlanner::new(pool, self.checkpoints.memory().window);
    }

    pub(super) fn resize_caches(&mut self, now: Duration) {
        let index_bytes = space::index_bytes(&self.state);
        let unused_bytes = self.checkpoints.memory().index_max.saturating_sub(index_bytes);
        let table_bytes = self.state.resize_entry_cache(unused_bytes);
        if !self.caches.is_due(now) && !self.startup.is_replaying {
            return;
        }
        let keys = self.state.keys();
        let facts = CacheFacts {
            index_bytes: index_bytes + table_bytes + self.checkpoints.index_bytes(),
            live_bytes: keys.live_key_bytes() + keys.live_value_bytes(),
            appended_bytes: self.state.window().appended_bytes(),
        };
        let sizes = self.caches.plan(facts, now);
        self.checkpoints.resize(sizes, facts.index_bytes);
        // Without writes nothing else trims the window, and the published view keeps its blocks.
        if self.applier.is_idle() && self.views.index() == self.state.applied_index() {
            let before = self.state.window().bytes();
            self.checkpoints.trim_window(&mut self.state);
            if self.state.window().bytes() < before {
                self.publish();
            }
        }
        let resident = self.checkpoints.store().resident_usage();
        self.caches
            .report(sizes.window.saturating_add(resident.bytes.max(resident.capacity)));
    }
}
