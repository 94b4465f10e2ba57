//! The pool of memory behind `--memory-budget`, which all threads share without locks.
//!
//! Each [`Class`] is guaranteed its floor, and may grow to its ceiling into whatever the others do not hold. The caches
//! stay out of the way of every class that is growing, so such a class waits at most until the log core has evicted.
//! Nobody is notified when a limit rises: a thread that waits for memory polls. `log_core::budget` derives the
//! bounds, and owns a member's only pool.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// A thread reports its memory to the pool in steps of this size.
const POOL_REPORT_BYTES: usize = 64 << 10;
/// The caches leave a class this many times its recent peak, because backpressure begins well below a limit.
const POOL_GROWTH_FACTOR: usize = 4;
/// The caches leave the index this part (1/N) more than it holds, because not all evicted pages can be reused for the
/// index's small allocations. The same goes for connections.
const POOL_INDEX_GROWTH_PART: usize = 2;

/// The memory that an allocation of `size` bytes takes. mimalloc has four size classes for each power of two, and the
/// untouched pages of a large allocation are not resident.
pub fn allocation_bytes(size: usize) -> usize {
    let step = (size.next_power_of_two() / 8).clamp(16, 4096);
    (size + step - 1) & !(step - 1)
}

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The key index, leases and compression dictionaries. Apply cannot wait for memory, so the others give way.
    Index,
    /// Partly received requests.
    Requests,
    /// Responses that clients have not read.
    Responses,
    /// Reads that cannot be streamed, and scans of the whole store.
    Reads,
    /// Long keys of watches.
    WatchKeys,
    /// Client connections and all that they hold open. It cannot wait for memory, so only its ceiling limits it.
    Connections,
    /// The checkpointed part of the event window, and the resident set.
    Caches,
}

impl Class {
    pub const ALL: [Class; 7] = [
        Class::Index,
        Class::Requests,
        Class::Responses,
        Class::Reads,
        Class::WatchKeys,
        Class::Connections,
        Class::Caches,
    ];
}

/// The bytes that a class can always have, and those that it never exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassBounds {
    pub floor: usize,
    pub ceiling: usize,
}

/// The size of a pool, and the bounds of its classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolBounds {
    pub total: usize,
    classes: [ClassBounds; Class::ALL.len()],
}

impl PoolBounds {
    /// A ceiling below its floor is raised to it.
    pub fn new(total: usize, floor_and_ceiling: impl Fn(Class) -> (usize, usize)) -> PoolBounds {
        let classes = Class::ALL.map(floor_and_ceiling).map(|(floor, ceiling)| ClassBounds {
            floor,
            ceiling: ceiling.max(floor),
        });
        PoolBounds { total, classes }
    }

    /// Bounds with which each class has a constant limit.
    pub fn fixed(limit: impl Fn(Class) -> usize) -> PoolBounds {
        PoolBounds::new(0, |class| (limit(class), 0))
    }

    pub fn of(&self, class: Class) -> ClassBounds {
        self.classes[class as usize]
    }
}

/// A member's memory. Clones share it.
#[derive(Clone, Debug)]
pub struct Pool(Arc<PoolState>);

#[derive(Debug, Default)]
struct PoolState {
    total: AtomicUsize,
    floors: [AtomicUsize; Class::ALL.len()],
    ceilings: [AtomicUsize; Class::ALL.len()],
    used: [AtomicUsize; Class::ALL.len()],
    /// The most that each class has recently held or asked for.
    wanted: [AtomicUsize; Class::ALL.len()],
}

impl Pool {
    pub fn new(bounds: PoolBounds) -> Pool {
        let pool = Pool(Arc::default());
        pool.resize(bounds);
        pool
    }

    /// Replaces the bounds. A class that exceeds its new limit keeps its bytes, and gets no more.
    pub fn resize(&self, bounds: PoolBounds) {
        self.0.total.store(bounds.total, Relaxed);
        for class in Class::ALL {
            debug_assert!(
                bounds.of(class).floor <= bounds.of(class).ceiling,
                "a class can reach its floor"
            );
            self.0.floors[class as usize].store(bounds.of(class).floor, Relaxed);
            self.0.ceilings[class as usize].store(bounds.of(class).ceiling, Relaxed);
        }
    }

    pub fn bounds(&self, class: Class) -> ClassBounds {
        let floor = self.0.floors[class as usize].load(Relaxed);
        // During a resize, the two may belong to different budgets.
        let ceiling = self.0.ceilings[class as usize].load(Relaxed).max(floor);
        ClassBounds { floor, ceiling }
    }

    /// The bytes that `class` holds, on all threads.
    pub fn used(&self, class: Class) -> usize {
        self.0.used[class as usize].load(Relaxed)
    }

    /// The bytes that `class` may hold now, on all threads.
    pub fn limit(&self, class: Class) -> usize {
        match class {
            Class::Caches => self.rest(class, |other| self.expected(other)),
            _ => self.rest(class, |other| self.used(other)),
        }
    }

    /// The limit that `class` reaches by waiting: all others but the index are then down to their floors.
    pub fn reachable(&self, class: Class) -> usize {
        self.rest(class, |other| if other == Class::Index { self.used(other) } else { 0 })
    }

    fn rest(&self, class: Class, held: impl Fn(Class) -> usize) -> usize {
        let others = Class::ALL.into_iter().filter(|other| *other != class);
        let taken = others.map(|other| held(other).max(self.bounds(other).floor));
        let ClassBounds { floor, ceiling } = self.bounds(class);
        let rest = taken.fold(self.0.total.load(Relaxed), usize::saturating_sub);
        rest.clamp(floor, ceiling)
    }

    /// The bytes that the caches leave to `class`.
    fn expected(&self, class: Class) -> usize {
        let used = self.used(class);
        let wanted = self.0.wanted[class as usize].load(Relaxed).max(used);
        let grown = match class {
            Class::Index | Class::Connections => used + used / POOL_INDEX_GROWTH_PART,
            _ => wanted.saturating_mul(POOL_GROWTH_FACTOR),
        };
        grown.min(self.bounds(class).ceiling).max(used)
    }

    /// Takes `bytes` if they fit the limit. Otherwise the caches give way, as long as the caller keeps trying.
    pub fn try_take(&self, class: Class, bytes: usize) -> bool {
        let limit = self.limit(class);
        let grow = |used: usize| used.checked_add(bytes).filter(|used| *used <= limit);
        let result = self.0.used[class as usize].try_update(Relaxed, Relaxed, grow);
        let (Ok(before) | Err(before)) = result;
        self.0.wanted[class as usize].fetch_max(before.saturating_add(bytes), Relaxed);
        result.is_ok()
    }

    /// Takes `bytes` regardless of the limit.
    pub fn take(&self, class: Class, bytes: usize) {
        let before = self.0.used[class as usize].fetch_add(bytes, Relaxed);
        self.0.wanted[class as usize].fetch_max(before + bytes, Relaxed);
    }

    /// Returns bytes that were taken.
    pub fn release(&self, class: Class, bytes: usize) {
        let before = self.0.used[class as usize].fetch_sub(bytes, Relaxed);
        // The count would wrap around, and every other class would be left with its floor.
        debug_assert!(before >= bytes, "{class:?} releases only the bytes that it has taken");
    }

    /// Forgets a part of the recent peaks, so that the caches get that memory back. The log core calls it periodically.
    pub fn age(&self) {
        for wanted in &self.0.wanted {
            wanted.store(wanted.load(Relaxed) / 8 * 7, Relaxed);
        }
    }

    /// Opens an account for one thread, which may hold `minimum` bytes whatever the others hold.
    pub fn account(&self, class: Class, minimum: usize) -> Account {
        Account {
            pool: self.clone(),
            class,
            minimum,
            reported: 0,
        }
    }
}

/// One thread's part of a class. Dropping it releases its bytes.
#[derive(Debug)]
pub struct Account {
    pool: Pool,
    class: Class,
    minimum: usize,
    reported: usize,
}

impl Account {
    /// Records that the thread holds `bytes`. The pool learns it in steps, so small calls write to no shared memory.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes - bytes % POOL_REPORT_BYTES;
        if bytes > self.reported {
            self.pool.take(self.class, bytes - self.reported);
        } else if bytes < self.reported {
            self.pool.release(self.class, self.reported - bytes);
        }
        self.reported = bytes;
    }

    /// The bytes that the class holds on other threads.
    pub fn others(&self) -> usize {
        self.pool.used(self.class).saturating_sub(self.reported)
    }

    /// The bytes that this thread may hold now.
    pub fn limit(&self) -> usize {
        let rest = self.pool.limit(self.class).saturating_sub(self.others());
        rest.max(self.minimum)
    }

    pub fn pool(&self) -> &Pool {
        &self.pool
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MIB: usize = 1 << 20;

    fn pool() -> Pool {
        Pool::new(PoolBounds::new(100 * MIB, |class| match class {
            Class::Index => (0, 90 * MIB),
            Class::Caches => (2 * MIB, 100 * MIB),
            _ => (2 * MIB, 40 * MIB),
        }))
    }

    #[test]
    fn caches_give_way_to_a_waiting_class_and_return_afterwards() {
        let pool = pool();
        let mut caches = pool.account(Class::Caches, 0);
        caches.set(caches.limit());
        assert_eq!(pool.used(Class::Caches), 90 * MIB);
        assert_eq!(pool.reachable(Class::Reads), 40 * MIB);
        assert!(!pool.try_take(Class::Reads, 30 * MIB));
        caches.set(caches.limit());
        assert!(pool.try_take(Class::Reads, 30 * MIB));
        pool.release(Class::Reads, 30 * MIB);
        (0..50).for_each(|_| pool.age());
        assert_eq!(caches.limit(), 90 * MIB);
    }

    #[test]
    fn full_index_leaves_every_class_its_floor() {
        let pool = pool();
        pool.take(Class::Index, 95 * MIB);
        for class in &Class::ALL[1..] {
            assert_eq!((pool.limit(*class), pool.reachable(*class)), (2 * MIB, 2 * MIB));
        }
    }

    #[test]
    fn one_thread_may_use_what_the_others_leave() {
        let pool = pool();
        let [mut first, second] = [(); 2].map(|()| pool.account(Class::Requests, MIB));
        first.set(40 * MIB);
        assert_eq!((first.limit(), second.limit()), (40 * MIB, MIB));
        drop(first);
        assert_eq!(second.limit(), 40 * MIB);
    }

    proptest! {
        #[test]
        fn classes_never_exceed_the_total(steps in prop::collection::vec((0..Class::ALL.len(), 0..60 * MIB), 0..100)) {
            let pool = pool();
            for (class, bytes) in steps {
                let class = Class::ALL[class];
                if !pool.try_take(class, bytes) {
                    pool.release(class, pool.used(class) / 2);
                }
                let held = Class::ALL.map(|class| pool.used(class).max(pool.bounds(class).floor));
                prop_assert!(held.iter().sum::<usize>() <= 100 * MIB);
            }
        }
    }
}
