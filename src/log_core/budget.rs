//! Derives the memory pool and the log core's limits from `--memory-budget`. `docs/operating/sizing.md` has them as a
//! table.

use crate::limits::{
    CHECKPOINT_DIRTY_BYTES, GRPC_OVERHEAD_BYTES, LOG_CORE_CACHE_BYTES, PROPOSALS_PENDING_BYTES_MAX,
    SERVE_CORE_CACHE_BYTES, UNSTORED_BYTES_MAX, WINDOW_BYTES_MAX,
};
use crate::memory::{INDEX_SIXTEENTHS, MemoryLimits};
use ringd_cgroup::MemoryLimitFiles;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_config::{self as config, CompressionConfig, Config, ConfigError, ResourceConfig};
use ringd_memory::pool::{Class, Pool, PoolBounds};
use ringd_storage::limits::pages::DICTIONARIES_BYTES;
use ringd_storage::pages::CompressionOptions;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The fewest bytes of entries that trigger an early checkpoint, which a small store gets.
const CHECKPOINT_EARLY_BYTES: u64 = 8 << 20;
/// The caches leave this much of their part of the budget to the program, its buffers and the allocator's free memory.
const CACHES_SLACK_BYTES: usize = 32 << 20;
/// Even the smallest budget has room for a few thousand connections or lock waiters.
const CONNECTIONS_BYTES_MIN: usize = 48 << 20;
/// The resident set's table suits a budget that grows by this factor. Beyond it, more pages compete for a slot.
const BUDGET_GROWTH_FACTOR: u64 = 16;
/// Compression dictionaries get a larger part of the memory budget above this size.
const DICTIONARIES_SMALL_BUDGET_BYTES: usize = 384 << 20;

/// The part of the budget that an index may take if it is already beyond its share.
const INHERITED_INDEX_EIGHTHS: usize = 7;

/// The memory that the process takes outside a budget of any size.
const PROCESS_BYTES: u64 = 32 << 20;

/// The limits that follow from `--memory-budget`, in bytes. Writes and page caches have memory set aside, because they
/// must always make progress; the rest is the pool. A limit is raised if it cannot hold the largest message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The whole memory budget, in bytes.
    pub total: u64,
    /// The log core's limits, and the bounds of the pool.
    pub log_core: MemoryLimits,
    /// The page caches of all serve cores.
    pub page_caches: usize,
    /// Compression dictionaries.
    pub dictionaries: usize,
    /// The largest index that the container can hold beside everything else. If `--memory-budget` is given, this is
    /// only the index's share.
    index_capacity: usize,
}

impl MemoryBudget {
    /// This budget for an index of `index_bytes` that grew under a limit of `previous_max`. An index cannot shrink
    /// with the container, so an index that is near or beyond its new share keeps as much of that limit as fits.
    #[must_use]
    pub(crate) fn keeping_index(mut self, index_bytes: usize, previous_max: usize) -> MemoryBudget {
        let share = self.log_core.index_max;
        if index_bytes >= share / 4 * 3 {
            self.log_core.index_max = previous_max.min(self.index_capacity).max(share);
        }
        self
    }

    /// This budget with room for an index of `index_bytes` that grew under a higher limit, if it fits. Such an index
    /// comes from a larger budget, or from a release that charged less for it.
    #[must_use]
    pub(crate) fn with_inherited_index(mut self, index_bytes: usize) -> MemoryBudget {
        let limit = usize::try_from(self.total).unwrap_or(usize::MAX) / 8 * INHERITED_INDEX_EIGHTHS;
        if (self.log_core.index_max..limit).contains(&index_bytes) {
            self.log_core.index_max = limit;
        }
        self
    }

    /// The page store's options for compressing large values.
    pub fn compression(&self, compression: &CompressionConfig) -> CompressionOptions {
        CompressionOptions {
            is_enabled: compression.value_compression,
            dictionary_bytes: self.dictionaries,
        }
    }

    /// The most that a class of the pool ever holds.
    pub fn ceiling(&self, class: Class) -> usize {
        self.log_core.pool.of(class).ceiling
    }

    /// The [`read_memory_max`] of a member with this budget whose index takes `index_bytes`.
    pub fn read_memory_beside(&self, index_bytes: usize, max_request_bytes: usize) -> usize {
        let pool = Pool::new(self.log_core.pool);
        pool.take(Class::Index, index_bytes);
        read_memory_max(&pool, max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES))
    }

    /// The size of each serve core's page cache. It holds only the pages of reads in progress.
    pub fn page_cache(&self, serve_cores: usize) -> usize {
        (self.page_caches / serve_cores).min(SERVE_CORE_CACHE_BYTES)
    }

    /// The configured memory budget, or by default half of the available memory.
    pub fn of(config: &Config) -> MemoryBudget {
        MemoryBudget::on_this_machine(config.resources.memory_budget, config.api.max_request_bytes)
    }

    /// The budget of a server with these flags, under this process's limits.
    pub fn on_this_machine(flag: u64, max_request_bytes: usize) -> MemoryBudget {
        MemoryBudget::within(available_memory(), flag, max_request_bytes)
    }

    /// A warning if the configured budget exceeds the available memory.
    pub fn warning(resources: &ResourceConfig) -> Option<String> {
        overcommit_warning(resources.memory_budget, available_memory())
    }

    /// The limits for a memory budget of `total` bytes.
    pub fn new(total: u64, max_request_bytes: usize) -> MemoryBudget {
        MemoryBudget::within(u64::MAX, total, max_request_bytes)
    }

    fn within(available: u64, flag: u64, max_request_bytes: usize) -> MemoryBudget {
        let total = if flag == 0 {
            (available / 2).max(MEMORY_BUDGET_MIN)
        } else {
            flag
        };
        let bytes = usize::try_from(total).unwrap_or(usize::MAX);
        let message = max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
        let unstored = (total / 32 * 3).min(UNSTORED_BYTES_MAX);
        let pending_max = (bytes / 32).min(PROPOSALS_PENDING_BYTES_MAX).max(message);
        let cache = (bytes / 64).min(LOG_CORE_CACHE_BYTES);
        let page_caches = bytes / 128 * 5;
        // Deleting all keys can double the index. That must fit the budget, or else leave room in the container.
        let affordable = (available / 2).saturating_mul(INDEX_SIXTEENTHS as u64) / total;
        let index_sixteenths = affordable.clamp(8, INDEX_SIXTEENTHS as u64) as usize;
        let index_max = bytes / 16 * index_sixteenths;
        let dictionaries = (bytes / 512 * 5).max(bytes.saturating_sub(DICTIONARIES_SMALL_BUDGET_BYTES) / 18);
        // Uncheckpointed changes are held twice, as entries and as events, and the log core has two page caches.
        let set_aside = pending_max.saturating_add(2 * unstored as usize + 2 * cache + page_caches);
        let floor = (bytes / 32).max(message);
        let caches_max = (bytes / 4).max((bytes / 4 * 3).saturating_sub(CACHES_SLACK_BYTES));
        let pool = PoolBounds::new(bytes.saturating_sub(set_aside), |class| match class {
            Class::Index => (0, index_max + dictionaries),
            Class::Requests => (floor, bytes / 8),
            Class::Responses => (floor, bytes / 16),
            Class::Reads => (floor, bytes / 8),
            Class::WatchKeys => (bytes / 128, bytes / 64),
            Class::Connections => (0, (bytes / 2).max(CONNECTIONS_BYTES_MIN)),
            Class::Caches => (bytes / 64, caches_max),
        });
        let log_core = MemoryLimits {
            window: (bytes / 4).min(WINDOW_BYTES_MAX),
            checkpoint_at: (unstored / 3).min(CHECKPOINT_DIRTY_BYTES),
            early_checkpoint_at: CHECKPOINT_EARLY_BYTES,
            unstored_max: unstored,
            pending_max,
            cache,
            index_max,
            index_sixteenths,
            // A deletion waits only if it cannot fit, so this assumes the smallest process.
            entry_peak_max: usize::try_from(available.saturating_sub(PROCESS_BYTES / 2)).unwrap_or(usize::MAX),
            pool,
        };
        MemoryBudget {
            total,
            log_core,
            page_caches,
            dictionaries,
            index_capacity: if flag == 0 {
                usize::try_from(available.saturating_sub(PROCESS_BYTES)).unwrap_or(usize::MAX) / 16 * INDEX_SIXTEENTHS
            } else {
                index_max
            },
        }
    }
}

/// The most memory that one read may reserve. It is never less than the largest message, of `message_bytes`.
#[inline]
pub fn read_memory_max(pool: &Pool, message_bytes: usize) -> usize {
    (pool.reachable(Class::Reads) / 2).max(message_bytes)
}

/// A running member's budget and its pool. A default budget follows the container's limit. Clones share it.
#[derive(Clone, Debug)]
pub struct LiveBudget {
    pool: Pool,
    flag: u64,
    max_request_bytes: usize,
    machine: u64,
    available: Arc<AtomicU64>,
    /// The files with the container's limit; `None` if `--memory-budget` is given.
    limit: Option<Arc<MemoryLimitFiles>>,
    /// Whether the last read of that limit failed. Only the first of consecutive failures is logged.
    is_limit_unreadable: Arc<AtomicBool>,
}

impl LiveBudget {
    pub fn of(config: &Config) -> LiveBudget {
        let available = available_memory();
        let budget = MemoryBudget::within(available, config.resources.memory_budget, config.api.max_request_bytes);
        LiveBudget {
            pool: Pool::new(budget.log_core.pool),
            flag: config.resources.memory_budget,
            max_request_bytes: config.api.max_request_bytes,
            machine: machine_memory(),
            available: Arc::new(available.into()),
            limit: (config.resources.memory_budget == 0).then(|| Arc::new(MemoryLimitFiles::of_this_process())),
            is_limit_unreadable: Arc::default(),
        }
    }

    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// The memory from which the budget is derived. Each core polls it, and then resizes its own shares.
    pub fn available(&self) -> u64 {
        self.available.load(Ordering::Relaxed)
    }

    pub fn current(&self) -> MemoryBudget {
        MemoryBudget::within(self.available(), self.flag, self.max_request_bytes)
    }

    /// The budget for which to size a table that cannot grow.
    pub fn largest_expected(&self) -> MemoryBudget {
        let available = self.available().saturating_mul(BUDGET_GROWTH_FACTOR).min(self.machine);
        MemoryBudget::within(available, self.flag, self.max_request_bytes)
    }

    /// Reads the container's limit, and resizes the pool if it has changed. An unreadable limit changes nothing.
    pub fn refresh(&self) -> MemoryBudget {
        let before = self.current();
        if let Some(read) = self.limit.as_deref().map(MemoryLimitFiles::read) {
            let was_unreadable = self.is_limit_unreadable.swap(read.is_err(), Ordering::Relaxed);
            match read {
                Ok(limit) => self.available.store(limit.min(self.machine), Ordering::Relaxed),
                Err(_) if was_unreadable => {}
                Err(error) => tracing::warn!(%error, "failed to read the memory limit; keeping the memory budget"),
            }
        }
        let budget = self.current();
        if budget != before {
            self.pool.resize(budget.log_core.pool);
            tracing::info!(
                previous = before.total,
                "memory-budget" = budget.total,
                "memory limit has changed; resizing the memory budget"
            );
        }
        budget
    }
}

/// Like [`compression_within`], for the budget in the variable `ETCD_MEMORY_BUDGET`.
pub fn offline_compression(is_enabled: bool) -> Result<CompressionOptions, ConfigError> {
    let variable = std::env::var("ETCD_MEMORY_BUDGET").ok().filter(|text| !text.is_empty());
    let flag = config::memory_budget(variable.as_deref().unwrap_or("0"));
    let flag = flag.map_err(|error| ConfigError::new(format!("ETCD_MEMORY_BUDGET: {error}")))?;
    Ok(compression_within(flag, is_enabled))
}

/// The compression options of a tool that builds a page file. The server will hold all its dictionaries in memory, so
/// they get their share of its `--memory-budget`, or else of this machine's default budget.
pub fn compression_within(flag: u64, is_enabled: bool) -> CompressionOptions {
    let share = MemoryBudget::on_this_machine(flag, 0).dictionaries;
    CompressionOptions {
        is_enabled,
        dictionary_bytes: if flag == 0 {
            share.max(DICTIONARIES_BYTES)
        } else {
            share
        },
    }
}

fn overcommit_warning(requested: u64, machine: u64) -> Option<String> {
    (requested > machine).then(|| {
        format!(
            "--memory-budget={requested} is more than the {machine} bytes available to this machine or cgroup; the \
            process may be killed for lack of memory; lower it, or omit it to use half of the available memory"
        )
    })
}

/// RAM or the cgroup's limit, whichever is less.
pub fn available_memory() -> u64 {
    machine_memory().min(MemoryLimitFiles::of_this_process().read().unwrap_or(u64::MAX))
}

fn machine_memory() -> u64 {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let Some(kib) = line.and_then(|line| line.trim().split(' ').next()?.parse::<u64>().ok()) else {
        tracing::warn!(
            path = "/proc/meminfo",
            "failed to read the machine's memory size; assuming 1 GiB"
        );
        return 1 << 30;
    };
    kib << 10
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: usize = 3 << 19;

    #[test]
    fn full_index_and_all_floors_fit_the_budget() {
        for mebibytes in (64..8192).step_by(16).chain([12 << 10, 1 << 20]) {
            let budget = MemoryBudget::new(mebibytes << 20, REQUEST);
            let limits = budget.log_core;
            let index = budget.ceiling(Class::Index);
            let floors: usize = Class::ALL.map(|class| limits.pool.of(class).floor).iter().sum();
            let (checkpoint_at, unstored_max) = limits.write_limits(index);
            let writes = 2 * unstored_max as usize + limits.pending_max;
            let sum = index + floors + writes + 2 * limits.cache + budget.page_caches;
            assert!(sum as u64 <= budget.total, "{sum}: {budget:?}");
            assert!(0 < checkpoint_at && checkpoint_at < unstored_max);
            assert_eq!(
                limits.write_limits(index / 2),
                (limits.checkpoint_at, limits.unstored_max)
            );
        }
    }

    #[test]
    fn doubled_index_fits_a_container_that_the_budget_nearly_fills() {
        let index_max = |flag: u64| MemoryBudget::within(256 << 20, flag << 20, REQUEST).log_core.index_max >> 20;
        assert_eq!([0, 64, 128, 144, 208].map(index_max), [88, 44, 88, 81, 104]);
    }

    #[test]
    fn large_index_keeps_as_much_of_its_limit_as_fits_a_smaller_container() {
        let index_max = |flag: u64, index: usize, previous: usize| {
            let budget = MemoryBudget::within(256 << 20, flag << 20, REQUEST);
            budget.keeping_index(index << 20, previous << 20).log_core.index_max >> 20
        };
        assert_eq!([10, 70, 100].map(|index| index_max(0, index, 700)), [88, 154, 154]);
        assert_eq!([44, 120].map(|previous| index_max(0, 100, previous)), [88, 120]);
        assert_eq!(index_max(128, 100, 700), 88);
    }

    #[test]
    fn inherited_index_gets_a_higher_limit_only_if_it_needs_and_fits_that() {
        let index_max = |index: usize| {
            let budget = MemoryBudget::new(64 << 20, REQUEST);
            budget.with_inherited_index(index << 20).log_core.index_max >> 20
        };
        assert_eq!([43, 44, 55, 56].map(index_max), [44, 56, 56, 44]);
    }

    #[test]
    fn budget_above_available_memory_warns() {
        assert_eq!(overcommit_warning(0, 1 << 30), None);
        assert_eq!(overcommit_warning(1 << 30, 1 << 30), None);
        let warning = overcommit_warning((1 << 30) + 1, 1 << 30).unwrap();
        assert!(
            warning.contains("--memory-budget=1073741825 is more than the 1073741824 bytes"),
            "{warning}"
        );
    }

    #[test]
    fn largest_message_fits_in_the_minimum_budget() {
        let budget = MemoryBudget::new(MEMORY_BUDGET_MIN, 100 << 20);
        for class in [Class::Requests, Class::Responses, Class::Reads] {
            assert!(budget.log_core.pool.of(class).floor >= 100 << 20);
        }
        assert!(budget.log_core.pending_max >= 100 << 20);
    }
}
