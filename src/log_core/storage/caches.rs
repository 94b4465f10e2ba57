//! Sizes the event window and the resident set: by their use, and within what the pool leaves them.

use crate::limits::{RESIDENT_BYTES_MIN, WINDOW_BYTES_MIN};
use ringd_memory::pool::{Account, Class, Pool};
use ringd_storage::pages::ResidentSetSize;
use std::time::Duration;

/// The event window keeps the checkpointed events of about this long. A watcher that lags further reads pages.
const WINDOW_HISTORY: Duration = Duration::from_millis(500);
/// Without reads, the resident set holds 1/N of the uncompressed size of the current data. That is enough for all of
/// Kubernetes' objects in compressed form, and the next update of an object reads it.
const RESIDENT_LIVE_PART: usize = 4;
/// The period over which the resident set counts the pages that are read.
const RESIDENT_AGE_INTERVAL: Duration = Duration::from_secs(60);
/// How often the event window and the resident set are resized.
const CACHES_INTERVAL: Duration = Duration::from_millis(20);
/// How often the memory pool forgets a part of its peaks.
const POOL_AGE_INTERVAL: Duration = Duration::from_secs(1);

/// What the sizes of the caches depend on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheFacts {
    /// The bytes of [`Class::Index`].
    pub index_bytes: usize,
    /// The uncompressed size of all current keys and values.
    pub live_bytes: usize,
    /// The bytes of all events since startup.
    pub appended_bytes: u64,
}

/// The sizes that the caches are to have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheSizes {
    pub window: usize,
    pub resident: ResidentSetSize,
}

/// The log core's accounts in the memory pool, and its policy for the caches.
pub(crate) struct CachePlanner {
    index: Account,
    caches: Account,
    window_max: usize,
    /// An estimate of the bytes of the events of the last [`WINDOW_HISTORY`].
    recent_bytes: usize,
    appended_bytes: u64,
    planned_at: Option<Duration>,
    /// The time since the first plan. Periods count from there, so that the pages which startup has loaded into the
    /// resident set stay for a whole period.
    age: Duration,
}

impl CachePlanner {
    pub(super) fn new(pool: &Pool, window_max: usize) -> CachePlanner {
        CachePlanner {
            index: pool.account(Class::Index, 0),
            caches: pool.account(Class::Caches, 0),
            window_max,
            recent_bytes: 0,
            appended_bytes: 0,
            planned_at: None,
            age: Duration::ZERO,
        }
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.planned_at.is_none_or(|at| now >= at + CACHES_INTERVAL)
    }

    pub(super) fn plan(&mut self, facts: CacheFacts, now: Duration) -> CacheSizes {
        let elapsed = now.saturating_sub(self.planned_at.replace(now).unwrap_or(now));
        let before = self.age;
        let after = before + elapsed;
        self.age = after;
        let has_passed = |period: Duration| after.as_secs() / period.as_secs() > before.as_secs() / period.as_secs();
        if has_passed(POOL_AGE_INTERVAL) {
            self.caches.pool().age();
        }
        let kept = WINDOW_HISTORY.saturating_sub(elapsed).div_duration_f64(WINDOW_HISTORY);
        let appended = facts.appended_bytes.saturating_sub(self.appended_bytes);
        self.recent_bytes = (self.recent_bytes as f64 * kept) as usize + appended as usize;
        self.appended_bytes = facts.appended_bytes;

        self.index.set(facts.index_bytes);
        let limit = self.caches.limit();
        let window = self.recent_bytes.max(WINDOW_BYTES_MIN);
        let window = window.min(self.window_max).min(limit / 2);
        let resident = ResidentSetSize {
            floor: (facts.live_bytes / RESIDENT_LIVE_PART).max(RESIDENT_BYTES_MIN),
            limit: limit - window,
            ends_period: has_passed(RESIDENT_AGE_INTERVAL),
        };
        CacheSizes { window, resident }
    }

    /// Reports what the caches hold, or may hold before the next plan.
    pub(super) fn report(&mut self, bytes: usize) {
        self.caches.set(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::MemoryBudget;

    fn planner(total: u64) -> (CachePlanner, Pool) {
        let limits = MemoryBudget::new(total, 3 << 19).log_core;
        let pool = Pool::new(limits.pool);
        (CachePlanner::new(&pool, limits.window), pool)
    }

    #[test]
    fn window_follows_the_write_rate() {
        let (mut planner, _) = planner(8 << 30);
        let mut facts = CacheFacts::default();
        let mut now = Duration::ZERO;
        let mut window_at = |mebibytes_per_second: u64| {
            let mut window = 0;
            for _ in 0..50 {
                now += Duration::from_millis(100);
                facts.appended_bytes += (mebibytes_per_second << 20) / 10;
                window = planner.plan(facts, now).window;
            }
            window.div_ceil(1 << 20)
        };
        assert_eq!([1, 100, 1000, 0].map(&mut window_at), [2, 50, 96, 2]);
    }

    #[test]
    fn caches_give_way_to_the_index_and_to_requests() {
        let (mut planner, pool) = planner(256 << 20);
        let mut mebibytes = |index: usize| {
            let facts = CacheFacts {
                index_bytes: index << 20,
                ..CacheFacts::default()
            };
            let sizes = planner.plan(facts, Duration::ZERO);
            (sizes.window + sizes.resident.limit) >> 20
        };
        let [empty, half, full] = [0, 80, 176].map(&mut mebibytes);
        assert_eq!((empty, full), (156, 4));
        assert!(full < half && half < empty, "{half}");
        pool.take(Class::Requests, 4 << 20);
        assert_eq!(mebibytes(80), half - 8);
    }
}
