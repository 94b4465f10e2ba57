//! Divides `--memory-budget` into shares. `docs/sizing.md` lists the shares in a table.

use crate::limits::{
    CHECKPOINT_DIRTY_BYTES, GRPC_OVERHEAD_BYTES, LOG_CORE_CACHE_BYTES, PAGE_CACHE_BYTES_MAX, PAGE_CACHE_BYTES_MIN,
    PROPOSALS_PENDING_BYTES_MAX, UNSTORED_BYTES_MAX, WINDOW_BYTES_MAX,
};
use crate::log_core::memory::{BUDGET_PARTS, INDEX_PARTS, MemoryLimits};
use ringd_base::cgroup;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_config::{self as config, Config, ConfigError};
use ringd_storage::limits::pages::DICTIONARIES_BYTES;
use ringd_storage::pages::CompressionOptions;

/// The shares of `--memory-budget`, in bytes. They add up to at most the budget, unless a share is raised to fit the
/// largest message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The whole memory budget, in bytes.
    pub total: u64,
    /// The log core's memory limits: event window, changes not yet checkpointed, caches, index and proposals.
    pub log_core: MemoryLimits,
    /// The page caches of all serve cores.
    pub page_caches: usize,
    /// The shared page cache (resident set), which all threads read.
    pub resident_pages: usize,
    /// Compression dictionaries.
    pub dictionaries: usize,
    /// Unsent responses, across all connections.
    pub answers: usize,
    /// Partially received requests, across all connections.
    pub requests: usize,
    /// Memory held by long reads, across all threads.
    pub reads: usize,
    /// Long watch keys, across all threads.
    pub watch_keys: usize,
}

impl MemoryBudget {
    /// The page store's options for compressing large values.
    pub fn compression(&self, config: &Config) -> CompressionOptions {
        CompressionOptions {
            is_enabled: config.value_compression,
            dictionary_bytes: self.dictionaries,
        }
    }

    /// The shares that the resident set may borrow while they are unused. A small budget lends nothing: the program
    /// itself and the allocator's overhead need that slack.
    pub fn lendable(&self) -> usize {
        (self.log_core.index_max + self.dictionaries).saturating_sub(MEMORY_BUDGET_MIN as usize)
    }

    /// The configured memory budget, or by default half of the available memory.
    pub fn of(config: &Config) -> MemoryBudget {
        let total = match config.memory_budget {
            0 => default_total(),
            bytes => bytes,
        };
        MemoryBudget::shares(total, config.max_request_bytes, config.quota_bytes)
    }

    /// A warning if the configured budget exceeds the available memory.
    pub fn warning(config: &Config) -> Option<String> {
        overcommit_warning(config.memory_budget, available_memory())
    }

    /// Divides a memory budget of `total` bytes into its shares.
    pub fn shares(total: u64, max_request_bytes: usize, quota: Option<u64>) -> MemoryBudget {
        let share = |parts: u64| usize::try_from(total / BUDGET_PARTS * parts).unwrap_or(usize::MAX);
        let message = max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
        let unstored = (share(3) as u64).min(UNSTORED_BYTES_MAX);
        let log_core = MemoryLimits {
            window: share(7).min(WINDOW_BYTES_MAX),
            checkpoint_at: (unstored / 3).min(CHECKPOINT_DIRTY_BYTES),
            // Uncheckpointed changes are held twice, as entries and as events, so they take 6/32 of the memory budget.
            unstored_max: unstored,
            pending_max: share(1).max(message).min(PROPOSALS_PENDING_BYTES_MAX.max(message)),
            // The log core has two page caches of this size, which together take 1/32 of the memory budget.
            cache: (share(1) / 2).min(LOG_CORE_CACHE_BYTES),
            index_max: share(INDEX_PARTS),
        };
        let watch_keys = share(1) / 2;
        // Of the budget's 32 parts, page caching gets 2.5, plus whatever the event window and uncheckpointed changes
        // leave of their 13. Each serve core has its own cache, so without the cap at the backend quota many threads
        // would cache the store many times over.
        let for_pages = share(16) - watch_keys - log_core.window - 2 * unstored as usize;
        let store = usize::try_from(quota.unwrap_or(0)).unwrap_or(usize::MAX);
        // The shared page cache serves most reads. Per-thread caches matter only once the store outgrows it.
        let page_caches = (for_pages / 4).max((for_pages / 2).min(PAGE_CACHE_BYTES_MIN));
        let page_caches = page_caches.min(store.max(PAGE_CACHE_BYTES_MAX));
        MemoryBudget {
            total,
            log_core,
            page_caches,
            resident_pages: for_pages - page_caches - for_pages / 8,
            dictionaries: for_pages / 8,
            answers: share(2).max(message),
            requests: share(1).max(message),
            reads: share(4).max(message.saturating_mul(2)),
            watch_keys,
        }
    }
}

/// The compression options of a tool that builds a page file. The server will hold all its dictionaries in memory, so
/// they get their share of `ETCD_MEMORY_BUDGET`, or else of this machine's default budget.
pub fn offline_compression(is_enabled: bool) -> Result<CompressionOptions, ConfigError> {
    let variable = std::env::var("ETCD_MEMORY_BUDGET").ok().filter(|text| !text.is_empty());
    let total = config::memory_budget(variable.as_deref().unwrap_or("0"));
    let share = |total| MemoryBudget::shares(total, 0, None).dictionaries;
    let dictionary_bytes = match total.map_err(|error| ConfigError::new(format!("ETCD_MEMORY_BUDGET: {error}")))? {
        0 => share(default_total()).max(DICTIONARIES_BYTES),
        total => share(total),
    };
    Ok(CompressionOptions {
        is_enabled,
        dictionary_bytes,
    })
}

fn default_total() -> u64 {
    (available_memory() / 2).max(MEMORY_BUDGET_MIN)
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
fn available_memory() -> u64 {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let total = line
        .and_then(|line| line.trim().split(' ').next()?.parse::<u64>().ok())
        .map_or(1 << 30, |kib| kib << 10);
    cgroup::memory_limit().map_or(total, |limit| limit.min(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: usize = 3 << 19;

    fn sum(budget: &MemoryBudget) -> u64 {
        let log_core = budget.log_core;
        let shares = [
            log_core.window,
            2 * log_core.unstored_max as usize,
            log_core.pending_max,
            2 * log_core.cache,
            log_core.index_max,
            budget.page_caches,
            budget.resident_pages,
            budget.dictionaries,
            budget.answers,
            budget.requests,
            budget.reads,
            budget.watch_keys,
        ];
        shares.iter().sum::<usize>() as u64
    }

    #[test]
    fn shares_do_not_exceed_the_budget() {
        for total in [MEMORY_BUDGET_MIN, 256 << 20, 512 << 20, 8 << 30, 1 << 40] {
            let budget = MemoryBudget::shares(total, REQUEST, Some(u64::MAX));
            assert!(sum(&budget) <= total, "{total}: {budget:?}");
            assert!(budget.log_core.checkpoint_at < budget.log_core.unstored_max);
        }
    }

    #[test]
    fn the_resident_set_gets_most_of_a_large_share_for_pages() {
        let mebibytes = |total, quota| {
            let budget = MemoryBudget::shares(total, REQUEST, quota);
            (budget.page_caches >> 20, budget.resident_pages >> 20)
        };
        assert_eq!(mebibytes(256 << 20, Some(2 << 30)), (10, 7));
        // 6144 MiB, less watch keys (192), event window (96) and uncheckpointed changes (512).
        assert_eq!(mebibytes(12 << 30, Some(2 << 30)), (1336, 3340));
        assert_eq!(mebibytes(12 << 30, None), (1024, 3652));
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
        let budget = MemoryBudget::shares(MEMORY_BUDGET_MIN, 100 << 20, None);
        for share in [
            budget.requests,
            budget.answers,
            budget.reads,
            budget.log_core.pending_max,
        ] {
            assert!(share >= 100 << 20);
        }
    }
}
