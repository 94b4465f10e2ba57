//! Runs blocking lookups, each on a thread of its own.
//!
//! `getaddrinfo` has no timeout and cannot be cancelled: a caller that times out leaves the thread running. Callers
//! with the same key therefore share lookups, so that a name with unresponsive servers occupies only a few threads and
//! delays no other name. A lookup that has been pending for a while gets a second, concurrent attempt, since the
//! servers may have recovered. The first result goes to all waiters, so a resolver that is slower than their timeout
//! still serves a caller that retries.
//!
//! The locks are taken once per new connection to a name, never for a request on an open one.

use crate::limits::client::{LOOKUP_THREADS_MAX, LOOKUP_THREADS_PER_NAME};
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// A DNS lookup that is still pending after this time gets a second, concurrent attempt.
const LOOKUP_RESTART: Duration = Duration::from_secs(2);

/// The in-flight DNS lookups of one kind, shared by callers with the same key.
pub(super) struct DnsLookupPool<K, V> {
    look_up: fn(&K) -> io::Result<V>,
    in_flight: Mutex<BTreeMap<K, InFlightDnsLookups<V>>>,
}

/// The in-flight lookups of one name or address, and their waiters.
struct InFlightDnsLookups<V> {
    threads: usize,
    /// The start time of the newest DNS lookup, while it runs.
    newest: Option<Instant>,
    waiters: Vec<Weak<Mutex<DnsLookupResultSlot<V>>>>,
}

struct DnsLookupResultSlot<V> {
    /// All waiters of a lookup share its error.
    result: Option<Result<V, Arc<io::Error>>>,
    waker: Option<Waker>,
}

/// A future for the result of a lookup. May be dropped at any time.
pub(super) struct DnsLookupFuture<V>(Arc<Mutex<DnsLookupResultSlot<V>>>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<K: Ord + Clone + Send, V: Clone + Send> DnsLookupPool<K, V> {
    pub(super) const fn new(look_up: fn(&K) -> io::Result<V>) -> DnsLookupPool<K, V> {
        DnsLookupPool {
            look_up,
            in_flight: Mutex::new(BTreeMap::new()),
        }
    }

    /// Starts a lookup of `key`, or joins the in-flight lookups of the same key.
    pub(super) fn start(&'static self, key: K) -> DnsLookupFuture<V> {
        let slot = Arc::new(Mutex::new(DnsLookupResultSlot {
            result: None,
            waker: None,
        }));
        let mut in_flight = lock(&self.in_flight);
        let is_full = in_flight.values().map(|entry| entry.threads).sum::<usize>() >= LOOKUP_THREADS_MAX;
        let entry = in_flight.entry(key.clone()).or_insert(InFlightDnsLookups {
            threads: 0,
            newest: None,
            waiters: Vec::new(),
        });
        entry.waiters.retain(|waiter| waiter.strong_count() > 0);
        entry.waiters.push(Arc::downgrade(&slot));
        let is_due = entry.newest.is_none_or(|started| started.elapsed() >= LOOKUP_RESTART);
        if is_due && !is_full && entry.threads < LOOKUP_THREADS_PER_NAME {
            let started = Instant::now();
            let key = key.clone();
            let thread = std::thread::Builder::new().name("lookup".to_string());
            if thread.spawn(move || self.run(&key, started)).is_ok() {
                entry.threads += 1;
                entry.newest = Some(started);
            }
        }
        if entry.threads == 0 {
            in_flight.remove(&key);
            let error = io::Error::other("too many name lookups are in flight");
            lock(&slot).result = Some(Err(Arc::new(error)));
        }
        DnsLookupFuture(slot)
    }

    fn run(&self, key: &K, started: Instant) {
        let result = (self.look_up)(key).map_err(Arc::new);
        let mut in_flight = lock(&self.in_flight);
        let Some(entry) = in_flight.get_mut(key) else { return };
        entry.threads -= 1;
        entry.newest.take_if(|newest| *newest == started);
        if result.is_err() && entry.newest.is_some() {
            // A newer lookup of the same name may still succeed.
            return;
        }
        let waiters = std::mem::take(&mut entry.waiters);
        if entry.threads == 0 {
            in_flight.remove(key);
        }
        drop(in_flight);
        for slot in waiters.iter().filter_map(Weak::upgrade) {
            let mut slot = lock(&slot);
            slot.result = Some(result.clone());
            let waker = slot.waker.take();
            drop(slot);
            waker.into_iter().for_each(Waker::wake);
        }
    }
}

impl<V> Future for DnsLookupFuture<V> {
    type Output = io::Result<V>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<V>> {
        let mut slot = lock(&self.0);
        if let Some(result) = slot.result.take() {
            return Poll::Ready(result.map_err(io::Error::other));
        }
        slot.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::super::wait;
    use super::*;
    use std::sync::RwLock;
    use std::time::Duration;

    /// Test lookups of all keys but 0 block while this lock is held.
    static SILENT: RwLock<()> = RwLock::new(());
    static POOL: DnsLookupPool<usize, usize> = DnsLookupPool::new(|key| {
        if *key != 0 {
            drop(SILENT.read());
        }
        Ok(*key)
    });

    #[test]
    fn hung_lookups_are_shared_bounded_and_delay_no_others() {
        let deadline = Instant::now() + Duration::from_secs(60);
        let silence = SILENT.write().unwrap();
        let shared: Vec<_> = (0..2 * LOOKUP_THREADS_MAX).map(|_| POOL.start(1)).collect();
        assert_eq!(wait(POOL.start(0), deadline).unwrap(), 0);
        let late = wait(POOL.start(1), Instant::now()).unwrap_err();
        assert_eq!(late.kind(), io::ErrorKind::TimedOut);
        (2..=LOOKUP_THREADS_MAX).for_each(|key| drop(POOL.start(key)));
        let refused = wait(POOL.start(0), deadline).unwrap_err();
        assert!(refused.to_string().contains("too many"), "{refused}");
        drop(silence);
        for lookup in shared {
            assert_eq!(wait(lookup, deadline).unwrap(), 1);
        }
    }
}
