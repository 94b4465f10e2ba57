//! Gives the caches, the index and the uncheckpointed changes their shares of the memory budget, and reports their use.

use super::Storage;
use super::caches::{CacheFacts, CachePlanner};
use crate::budget::MemoryBudget;
use crate::context::LogContext;
use crate::memory::{MemoryLimits, MemoryUse};
use crate::space;
use ringd_memory::pool::Pool;
use ringd_state_machine::state::State;
use std::time::Duration;

impl Storage {
    pub(super) fn resize_caches(&mut self, cx: &mut LogContext, now: Duration) {
        let index_bytes = space::index_bytes(&cx.state);
        let unused_bytes = self.checkpoints.memory().index_max.saturating_sub(index_bytes);
        let table_bytes = cx.state.resize_entry_cache(unused_bytes);
        if !self.caches.is_due(now) && !cx.is_replaying {
            return;
        }
        let keys = cx.state.keys();
        // An entry is applied whole, so the caches must give way to the events of a mass deletion.
        let overrun = self
            .checkpoints
            .unstored_bytes()
            .saturating_sub(self.checkpoints.memory().unstored_max);
        let facts = CacheFacts {
            index_bytes: index_bytes + table_bytes + self.checkpoints.index_bytes() + overrun as usize,
            live_bytes: keys.live_key_bytes() + keys.live_value_bytes(),
            appended_bytes: cx.state.window().appended_bytes(),
        };
        let sizes = self.caches.plan(facts, now);
        self.checkpoints.resize(sizes, facts.index_bytes - overrun as usize);
        // Without writes nothing else frees fetched values or trims the window, whose blocks the published view keeps.
        if self.applier.is_idle() && cx.views.index() == cx.state.applied_index() {
            self.loader.release();
            let before = cx.state.window().bytes();
            self.checkpoints.trim_window(&mut cx.state);
            if cx.state.window().bytes() < before {
                self.publish(cx);
            }
        }
        let resident = self.checkpoints.store().resident_usage();
        self.caches
            .report(sizes.window.saturating_add(resident.bytes.max(resident.capacity)));
    }

    /// Resizes the shares to `budget`, and moves the index and the caches into `pool`. Returns the new shares.
    pub(crate) fn share_memory(&mut self, state: &State, pool: &Pool, budget: &MemoryBudget) -> MemoryLimits {
        let budget = self.space.adopt_budget(state, budget);
        let limits = budget.log_core;
        self.caches = CachePlanner::new(pool, limits.window);
        self.checkpoints.set_budget(&budget);
        self.loader.resize_cache(limits.cache);
        limits
    }

    /// The memory used by the raft log, the state machine, their caches, and `proposal_bytes` of proposals.
    pub(crate) fn memory_use(&self, cx: &LogContext, proposal_bytes: usize) -> MemoryUse {
        let store = self.checkpoints.store();
        MemoryUse {
            window: cx.state.window().bytes(),
            unstored: self.checkpoints.unstored_bytes(),
            entries: cx.replica.node_ref().entry_bytes(),
            entry_table: cx.replica.node_ref().entry_table_bytes(),
            proposals: proposal_bytes,
            index: space::index_bytes(&cx.state),
            index_charged: space::charged_index_bytes(&cx.state, &self.checkpoints.memory()),
            index_cache: cx.state.keys().entry_cache_bytes(),
            compacted: self.checkpoints.removed_records().bytes(),
            cache: store.cache_usage() + self.loader.cache_usage(),
            resident: store.resident_usage(),
            dictionaries: store.dictionary_usage(),
            limits: self.checkpoints.memory(),
        }
    }
}
