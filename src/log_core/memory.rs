//! The memory limits and usage of the raft log, the state machine and their caches.

use crate::limits::pages::RESERVE_WRITES_BYTES_MAX;
use crate::limits::{
    CHECKPOINT_DIRTY_BYTES, LOG_CORE_CACHE_BYTES, PROPOSALS_PENDING_BYTES_MAX, RAFT_CATCHUP_BYTES_MAX,
    RAFT_UNAPPLIED_BYTES_MAX, SPACE_MARGIN_PART, UNSTORED_BYTES_MAX, WINDOW_BYTES_MAX,
};
use ringd_memory::pool::{Class, PoolBounds};
use ringd_proto::texts::INDEX_FULL;
use ringd_storage::limits::pages::{BOOT_LEAVES, BOOT_LEAVES_MIN, PAGE_BYTES, RESERVE_PAGES};
use ringd_storage::pages::CacheUsage;

/// The largest part of the memory budget that the index and the leases may take.
pub(crate) const INDEX_SIXTEENTHS: usize = 11;

/// The log core's limits within `--memory-budget`, in bytes. The default has every limit at its maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The largest size of the event window after a checkpoint. It grows by the changes not yet checkpointed.
    pub window: usize,
    /// Bytes not yet checkpointed that trigger a checkpoint.
    pub checkpoint_at: u64,
    /// The fewest such bytes that trigger one, if the store is small and commits are cheap.
    pub early_checkpoint_at: u64,
    /// Uncheckpointed bytes at which apply waits for a checkpoint. They are held twice: as raft entries, and as records
    /// in the in-memory event window.
    pub unstored_max: u64,
    /// The limit for proposals that are not applied yet.
    pub pending_max: usize,
    /// The size of the page cache for key-values that apply reads; the page store's own cache has the same size.
    pub cache: usize,
    /// The limit for index and leases. Above it, writes that add to them are refused with NOSPACE.
    pub index_max: usize,
    /// `index_max` as a part of the budget, in sixteenths.
    pub index_sixteenths: usize,
    /// The memory that the machine or the container leaves for the index and the events of one entry.
    pub entry_peak_max: usize,
    /// The pool that the index shares with the caches and the serve cores.
    pub pool: PoolBounds,
}

impl MemoryLimits {
    /// `checkpoint_at` and `unstored_max` while the index holds `index_bytes` of the pool. An index that has
    /// emptied the pool takes up to two thirds of the memory for uncheckpointed changes, because slower writes are
    /// better than none.
    pub(crate) fn write_limits(&self, index_bytes: usize) -> (u64, u64) {
        let floors = Class::ALL.map(|class| self.pool.of(class).floor);
        let available = floors.into_iter().fold(self.pool.total, usize::saturating_sub);
        let excess = index_bytes.saturating_sub(available) as u64;
        if excess == 0 {
            return (self.checkpoint_at, self.unstored_max);
        }
        let unstored_max = self.unstored_max - excess.div_ceil(2).min(self.unstored_max / 3 * 2);
        (self.checkpoint_at.min(unstored_max / 3), unstored_max)
    }

    /// Bytes of entries kept in memory after a checkpoint for lagging followers.
    pub(super) fn catchup_max(&self) -> usize {
        (self.unstored_max as usize / 3).min(RAFT_CATCHUP_BYTES_MAX)
    }

    /// Bytes of unapplied entries above which a follower whose apply lags accepts no more.
    pub fn unapplied_max(&self) -> usize {
        (self.unstored_max as usize).min(RAFT_UNAPPLIED_BYTES_MAX)
    }

    /// Bytes of applied entries in memory above which, while checkpoints fail for lack of space, only compactions and
    /// alarms are accepted.
    pub fn full_disk_admission_max(&self) -> usize {
        self.unstored_max as usize + self.catchup_max() + 2 * self.pending_max
    }

    /// The most pages reserved for writes that are not checkpointed yet when the disk fills up. Padding can make
    /// those writes up to twice as large in the page file.
    pub fn reserve_pages(&self) -> u32 {
        let bytes = (2 * (self.unstored_max + self.pending_max as u64)).min(RESERVE_WRITES_BYTES_MAX);
        ((bytes / PAGE_BYTES as u64) as u32).max(RESERVE_PAGES)
    }

    /// Leaf pages per batch when startup rebuilds the index, so that all batches in flight fit the memory reserved for
    /// uncheckpointed changes, which is unused at that time.
    pub fn boot_leaves(&self, decoders: usize) -> usize {
        (self.unstored_max as usize / (decoders + 3) / PAGE_BYTES).clamp(BOOT_LEAVES_MIN, BOOT_LEAVES)
    }

    /// An error message with cause and remedy if a key index of `index` bytes is so large that writes are refused.
    pub fn index_overflow(&self, index: usize) -> Option<String> {
        if index < self.index_max {
            return None;
        }
        let with_margin = index as u64 * SPACE_MARGIN_PART / (SPACE_MARGIN_PART - 1);
        let needed = (with_margin * 16 / self.index_sixteenths as u64).div_ceil(1 << 20);
        Some(format!(
            "the {INDEX_FULL} takes {index} bytes, but its share of --memory-budget is {}: puts and lease grants are \
             refused with NOSPACE; restart with --memory-budget={needed}MiB or more, or delete keys and compact",
            self.index_max
        ))
    }
}

impl Default for MemoryLimits {
    fn default() -> MemoryLimits {
        MemoryLimits {
            window: WINDOW_BYTES_MAX,
            checkpoint_at: CHECKPOINT_DIRTY_BYTES,
            early_checkpoint_at: u64::MAX,
            unstored_max: UNSTORED_BYTES_MAX,
            pending_max: PROPOSALS_PENDING_BYTES_MAX,
            cache: LOG_CORE_CACHE_BYTES,
            index_max: usize::MAX,
            index_sixteenths: INDEX_SIXTEENTHS,
            entry_peak_max: usize::MAX,
            pool: PoolBounds::new(usize::MAX, |_| (0, usize::MAX)),
        }
    }
}

/// The current memory usage of the raft log, the state machine and their caches, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// The event window, including the changes not yet checkpointed.
    pub window: usize,
    /// Bytes of applied entries that no durable checkpoint contains.
    pub unstored: u64,
    /// Payloads of the raft log in memory: uncheckpointed and unapplied entries, and those kept for lagging followers.
    pub entries: usize,
    /// The table of those entries.
    pub entry_table: usize,
    /// Bytes of proposals that are not applied yet.
    pub proposals: usize,
    /// Bytes of the key index and the leases.
    pub index: usize,
    /// The bytes that count against the limit of `index`.
    pub index_charged: usize,
    /// The hash table in front of the index.
    pub index_cache: usize,
    /// The list of compacted records that checkpoints have yet to delete.
    pub compacted: usize,
    /// The log core's two page caches: for the key-values that apply and compaction read, and for checkpoints.
    pub cache: CacheUsage,
    /// The shared page cache (resident set), which all threads read.
    pub resident: CacheUsage,
    /// Compression dictionaries.
    pub dictionaries: CacheUsage,
    /// The limit of each share of the memory budget.
    pub limits: MemoryLimits,
}

impl MemoryUse {
    /// The total memory usage. A leader counts its proposals twice, since they are log entries too.
    pub fn total(&self) -> usize {
        self.window
            + self.entries
            + self.proposals
            + self.index
            + self.cache.bytes
            + self.resident.bytes
            + self.dictionaries.bytes
    }
}
