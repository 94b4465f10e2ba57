//! Swarm testing: each seed selects its own configuration and workload, which covers combinations that nobody planned.

use super::load::{LargeRequestMix, WorkloadProfile};
use super::memory::MemoryBudgetChecker;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_disk::medium::SeededRng;
use ringd_log_core::boot::BootOptions;
use ringd_log_core::budget::MemoryBudget;
use ringd_memory::pool::Class;
use ringd_state_machine::limits::WINDOW_BLOCK_BYTES;
use ringd_storage::limits::pages::{
    CHUNK_PAGES, EXTENT_PACK_BYTES, EXTENT_TARGET_BYTES, INLINE_VALUE_MAX_BYTES, KEY_MAX_BYTES, PAGE_BYTES,
};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// etcd's default for `--max-request-bytes`.
const REQUEST_BYTES: u64 = 3 * MIB / 2;

/// The bounds of the value size classes, by how a value is stored: inline in a B-tree leaf, in contiguous pages shared
/// with other values, in pages of its own within one chunk of the page file, across chunks, and in a block of its own
/// among the recent writes in memory.
const VALUE_CLASSES: [u64; 9] = [
    0,
    64,
    INLINE_VALUE_MAX_BYTES as u64 + 1,
    PAGE_BYTES as u64 + 1,
    EXTENT_TARGET_BYTES as u64 + 1,
    EXTENT_PACK_BYTES as u64 + 1,
    CHUNK_PAGES as u64 * PAGE_BYTES as u64 + 1,
    WINDOW_BLOCK_BYTES as u64 + 1,
    REQUEST_BYTES - 4 * KIB,
];

/// The member configuration and workload that one seed selects.
#[derive(Clone, Copy, Debug)]
pub struct SeedDerivedConfig {
    /// The memory budget. The smallest one simulated is below the server's minimum, so a few MB reach its limits.
    pub budget: MemoryBudget,
    pub profile: WorkloadProfile,
    /// `--quota-backend-bytes`.
    pub quota_bytes: Option<u64>,
    /// The size of the disk, if it is small enough to fill up.
    pub disk_bytes: Option<u64>,
    /// `--snapshot-catchup-entries`.
    pub catchup_entries: u64,
    /// The number of serve cores that share the memory for page caches. Only one of them is simulated.
    pub serve_cores: usize,
}

fn pick<T: Copy>(random: &mut SeededRng, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl SeedDerivedConfig {
    /// A seed's configuration. The run writes at most about `bytes_max`.
    pub fn draw(seed: u64, bytes_max: u64) -> SeedDerivedConfig {
        let random = &mut SeededRng::new(!seed);
        let min = MEMORY_BUDGET_MIN;
        let total = pick(random, &[min / 8, min / 8, min, min, min, 2 * min, 4 * min, 12 << 30]);
        let request_bytes = if total < min { 256 * KIB } else { REQUEST_BYTES };
        let class = random.below(VALUE_CLASSES.len() as u64 - 1) as usize;
        let value_bytes_max = VALUE_CLASSES[class + 1].min(request_bytes - 4 * KIB);
        // Values of similar size fill the page file differently from values of mixed sizes, so test both.
        let value_bytes_min = match random.below(3) {
            0 => 0,
            1 => VALUE_CLASSES[class].min(value_bytes_max - 1),
            _ => value_bytes_max - 1 - random.below(value_bytes_max / 4),
        };
        let long_key = KEY_MAX_BYTES as u64;
        let key_bytes = pick(
            random,
            &[0, 0, 0, 100, long_key, long_key + 1, 20 * KIB, 300 * KIB, MIB],
        );
        let key_bytes = key_bytes.min(request_bytes * 2 / 3);
        let keys = pick(random, &[4, 30, 300, 2000]);
        let bytes_max = pick(random, &[4 * MIB, 4 * MIB, 16 * MIB, 16 * MIB, 64 * MIB]).min(bytes_max);
        let profile = WorkloadProfile {
            keys,
            value_bytes_max,
            compactions: pick(random, &[0, 1, 5]),
            guarded_puts: 0,
            bulk: Some(LargeRequestMix {
                value_bytes_min,
                key_bytes,
                long_key_stride: (keys * key_bytes).div_ceil(bytes_max / 2).max(1),
                request_bytes,
                sweeps: pick(random, &[0, 3, 20]),
                mass_deletions: pick(random, &[0, 1, 3]),
                bytes_max,
            }),
        };
        let least = (bytes_max / 4).max(8 * request_bytes);
        let quota_bytes = (random.below(4) == 0).then(|| least + random.below(least));
        SeedDerivedConfig {
            budget: MemoryBudget::new(total, request_bytes as usize),
            profile,
            quota_bytes,
            disk_bytes: (random.below(4) == 0).then(|| 32 * MIB + random.below(2 * bytes_max)),
            catchup_entries: pick(random, &[0, 200, 5000, 5000]),
            serve_cores: pick(random, &[1, 1, 4, 64]),
        }
    }

    /// A seed's configuration, changed so that a few dozen keys fill the memory budgeted for the key index.
    pub fn with_small_index(seed: u64) -> SeedDerivedConfig {
        let mut config = SeedDerivedConfig::draw(seed, MIB);
        config.budget.log_core.index_max = 64 * KIB as usize;
        config.profile.keys = 300;
        config.profile.value_bytes_max = 64;
        if let Some(bulk) = &mut config.profile.bulk {
            (bulk.key_bytes, bulk.long_key_stride) = (2 * KIB, 1);
            (bulk.value_bytes_min, bulk.sweeps) = (0, 0);
        }
        config
    }

    /// The smallest budget, shared by many serve cores, with values that soon fill it.
    pub fn with_small_budget() -> SeedDerivedConfig {
        let request_bytes = 256 * KIB;
        let bulk = LargeRequestMix {
            value_bytes_min: 0,
            key_bytes: 0,
            long_key_stride: 1,
            request_bytes,
            sweeps: 0,
            mass_deletions: 0,
            bytes_max: 32 * MIB,
        };
        SeedDerivedConfig {
            budget: MemoryBudget::new(MEMORY_BUDGET_MIN / 8, request_bytes as usize),
            profile: WorkloadProfile {
                value_bytes_max: 100 * KIB,
                bulk: Some(bulk),
                ..WorkloadProfile::scripted(0)
            },
            quota_bytes: None,
            disk_bytes: None,
            catchup_entries: 5000,
            serve_cores: 64,
        }
    }

    pub(super) fn memory_checker(&self) -> MemoryBudgetChecker {
        let request_bytes = self.profile.bulk.map_or(REQUEST_BYTES, |bulk| bulk.request_bytes);
        MemoryBudgetChecker::new(self.budget, request_bytes as usize)
    }

    /// Configures a member as the server would, but with WAL segments of a few requests.
    pub fn configure(&self, boot: &mut BootOptions) {
        let memory = self.budget.log_core;
        boot.options.memory = memory;
        boot.options.quota_bytes = self.quota_bytes;
        boot.options.catchup_entries = self.catchup_entries;
        boot.replica.catchup_entries = self.catchup_entries;
        boot.replica.wal.segment_bytes = 8 * MIB;
        boot.replica.wal.max_wals = boot.replica.wal.max_wals.pow(2);
        boot.pages.compression.dictionary_bytes = self.budget.dictionaries;
        boot.pages.resident_bytes = self.budget.ceiling(Class::Caches);
        boot.pages.cache_bytes = memory.cache;
        boot.pages.boot_leaves = memory.boot_leaves(boot.decoders);
        // Scale down the page file's reserve of free pages along with the simulation's small memory budget.
        boot.pages.reserve_pages = memory.reserve_pages() / (MEMORY_BUDGET_MIN / self.budget.total).clamp(1, 4) as u32;
    }
}
