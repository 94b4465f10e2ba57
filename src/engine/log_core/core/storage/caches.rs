//! Gathers the facts for the cache planner, and gives the caches the sizes that it returns.

use super::Storage;
use crate::budget::MemoryBudget;
use crate::log_core::core::{LogContext, LogCore};
use crate::log_core::memory::MemoryUse;
use crate::log_core::storage::caches::{CacheFacts, CachePlanner};
use crate::log_core::storage::space;
use ringd_base::memory::Pool;
use ringd_proto::etcdserverpb::AlarmType;
use std::time::Duration;

impl Storage {
    pub fn resize_caches(&mut self, cx: &mut LogContext, now: Duration) {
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
        // Without writes nothing else trims the window, and the published view keeps its blocks.
        if self.applier.is_idle() && cx.views.index() == cx.state.applied_index() {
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
}

impl LogCore {
    /// Gives the index the limit of releases up to 0.3.0, so that what fitted then still fits. Call it at startup,
    /// before [`Self::share_memory`]. `is_marked` is whether such a release has run on this directory. Otherwise only
    /// an inherited index that needs the limit gets it, as when this member replaces one that had it.
    pub fn keep_former_index_limit(&mut self, budget: &MemoryBudget, is_marked: bool) {
        // 0.4.0 raised the alarm for such an index. Writes that are refused at the limit do not take it that far.
        let own = &self.storage.space.memory;
        let is_far_beyond = space::charged_index_bytes(&self.cx.state, own) / 17 > own.index_max / 16;
        if !is_marked && !is_far_beyond && !self.is_index_inherited() {
            return;
        }
        let permille = space::index_permille_of_former(&self.cx.state);
        let limits = budget.with_former_index_limit(permille).log_core;
        if is_marked || space::charged_index_bytes(&self.cx.state, &limits) < limits.index_max {
            self.storage.space.former_index_permille = Some(permille);
        }
    }

    /// Warns if the index leaves no room for writes. Call it at startup, once its limit is final.
    pub fn log_index_overflow(&self) {
        let limits = &self.storage.space.memory;
        if let Some(overflow) = limits.index_overflow(space::charged_index_bytes(&self.cx.state, limits)) {
            tracing::warn!("{overflow}");
        }
    }

    /// An index that exceeds its limit without the alarm was built under a higher one, as before a restart.
    fn is_index_inherited(&self) -> bool {
        let (state, limits) = (&self.cx.state, &self.storage.space.memory);
        space::charged_index_bytes(state, limits) >= limits.index_max && !state.alarms().is_raised(AlarmType::Nospace)
    }

    /// Resizes all shares to `budget`, and moves the index and the caches into the pool that the serve cores use.
    /// During startup they have their own.
    pub fn share_memory(&mut self, pool: &Pool, budget: &MemoryBudget) {
        let previous = &self.storage.space.memory;
        let index_bytes = space::charged_index_bytes(&self.cx.state, previous);
        let is_inherited = self.is_index_inherited();
        let previous_max = if is_inherited { usize::MAX } else { previous.index_max };
        let mut budget = budget.keeping_index(index_bytes, previous_max);
        if let Some(permille) = self.storage.space.former_index_permille {
            budget = budget.with_former_index_limit(permille);
        }
        let limits = budget.log_core;
        self.storage.caches = CachePlanner::new(pool, limits.window);
        self.storage.checkpoints.set_budget(&budget);
        self.storage.space.memory = limits;
        self.storage.loader.resize_cache(limits.cache);
        self.requests.set_pending_max(limits.pending_max);
        self.health.set_unapplied_max(limits.unapplied_max());
    }

    /// The memory used by the raft log, the state machine and their caches.
    pub fn memory(&self) -> MemoryUse {
        let store = self.storage.checkpoints.store();
        MemoryUse {
            window: self.cx.state.window().bytes(),
            unstored: self.storage.checkpoints.unstored_bytes(),
            entries: self.cx.replica.node_ref().entry_bytes(),
            entry_table: self.cx.replica.node_ref().entry_table_bytes(),
            proposals: self.requests.proposals().bytes(),
            index: space::index_bytes(&self.cx.state),
            index_charged: space::charged_index_bytes(&self.cx.state, &self.storage.checkpoints.memory()),
            index_cache: self.cx.state.keys().entry_cache_bytes(),
            compacted: self.storage.checkpoints.removed_records().bytes(),
            cache: store.cache_usage() + self.storage.loader.cache_usage(),
            resident: store.resident_usage(),
            dictionaries: store.dictionary_usage(),
            limits: self.storage.checkpoints.memory(),
        }
    }
}
