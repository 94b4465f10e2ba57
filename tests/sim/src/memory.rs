//! The memory checker: each use of memory by the log core stays within its part of the budget, at startup too.

use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_log_core::budget::MemoryBudget;
use ringd_log_core::core::LogCore;
use ringd_memory::pool::Class;
use ringd_state_machine::limits::WINDOW_BLOCK_BYTES;
use ringd_storage::limits::pages::{CACHE_MIN_ENTRIES, CACHE_MIN_LARGE_EXTENTS, EXTENT_PACK_BYTES};
use ringd_storage::limits::{WAL_BATCH_BYTES_MAX, WAL_READ_BYTES};

/// The size of one block of the in-memory event window with its table of record headers, which for the shortest records
/// is three times as large as the block.
const BLOCK_BYTES_MAX: usize = 4 * WINDOW_BLOCK_BYTES;

/// Checks one member's memory use against its budget, across restarts.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudgetChecker {
    budget: MemoryBudget,
    request_bytes: usize,
    /// The log core's peak memory use while the member served, in bytes.
    serving_peak: usize,
    index_peak: usize,
}

impl MemoryBudgetChecker {
    /// Creates a checker for a member with this budget, whose requests have at most `request_bytes`.
    pub fn new(budget: MemoryBudget, request_bytes: usize) -> MemoryBudgetChecker {
        MemoryBudgetChecker {
            budget,
            request_bytes,
            serving_peak: 0,
            index_peak: 0,
        }
    }

    /// Checks the log core's memory use after a loop iteration. Each part of the memory budget may be exceeded by
    /// what one request adds, since an entry is applied whole.
    pub fn check_serving(&mut self, core: &LogCore, voters: usize) -> Result<(), String> {
        let (used, shares, request) = (core.memory(), self.budget.log_core, self.request_bytes);
        self.serving_peak = self.serving_peak.max(used.total());
        self.index_peak = self.index_peak.max(used.index);
        let pending = voters * (shares.pending_max + request);
        // The limit on uncheckpointed changes. One delete may add tombstones as large as all keys in the index.
        let unstored = shares.unstored_max as usize + request + self.index_peak;
        let pinned = CACHE_MIN_LARGE_EXTENTS * (request + EXTENT_PACK_BYTES) + CACHE_MIN_ENTRIES * EXTENT_PACK_BYTES;
        let followers = if voters > 1 { shares.unapplied_max() } else { 0 };
        let window = shares.window + unstored + pending + 2 * BLOCK_BYTES_MAX;
        let entries = shares.full_disk_admission_max() + pending + followers;
        within("the event window", used.window, window)?;
        within("raft entries", used.entries, entries)?;
        within("proposals", used.proposals, shares.pending_max + request)?;
        within("the index", used.index, shares.index_max + pending)?;
        within("page caches", used.cache.bytes, used.cache.capacity + 2 * pinned)?;
        within(
            "the resident set",
            used.resident.bytes,
            self.budget.ceiling(Class::Caches),
        )?;
        // The caches give way to the index, which may have grown by the pending writes since they were resized.
        let beside_index = (shares.pool.total + pending).saturating_sub(used.index);
        let floor = shares.pool.of(Class::Caches).floor;
        within(
            "the resident set beside the index",
            used.resident.bytes,
            beside_index.max(floor),
        )?;
        self.check_total("the log core", used.total())
    }

    /// Checks the memory use of a startup, which may additionally hold the WAL read buffer and the writes of replayed
    /// entries that had not been applied.
    pub fn check_startup(&self, core: &LogCore) -> Result<(), String> {
        let read_window = 2 * WAL_READ_BYTES + WAL_BATCH_BYTES_MAX.max(self.request_bytes);
        let replayed = 2 * (self.budget.log_core.pending_max + WINDOW_BLOCK_BYTES);
        within(
            "startup",
            core.startup_bytes(),
            self.serving_peak + read_window + replayed + core.memory().resident.capacity,
        )?;
        self.check_total("startup", core.startup_bytes())
    }

    /// Whether the uncheckpointed changes exceed their limit.
    pub fn is_saturated(&self, core: &LogCore) -> bool {
        core.memory().unstored > self.budget.log_core.unstored_max
    }

    fn check_total(&self, what: &str, bytes: usize) -> Result<(), String> {
        within(what, bytes, self.budget.total.max(MEMORY_BUDGET_MIN) as usize)
    }
}

fn within(what: &str, bytes: usize, limit: usize) -> Result<(), String> {
    match bytes <= limit {
        true => Ok(()),
        false => Err(format!("memory: {what} took {bytes} bytes, the limit is {limit}")),
    }
}
