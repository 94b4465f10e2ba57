//! Delegates the renewal of a lease to the serve cores, so that a keep-alive bypasses the log core.
//!
//! One atomic word holds the expiry time, or `NOT_DELEGATED`. Renewing and reclaiming are one atomic operation each, so
//! either the lessor sees a renewal, or the renewal fails and goes to the lessor. The lessor reclaims the expiry before
//! it lets the lease expire, and whenever a precondition of delegation ends: leadership as the only voter, the lease,
//! or the lessor itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// An expiry that is always in the past, so that every renewal fails.
const NOT_DELEGATED: u64 = 0;

#[derive(Debug)]
struct SharedLeaseExpiry {
    /// The lease's expiry time, in nanoseconds of the lessor's clock.
    at_ns: AtomicU64,
    ttl_s: i64,
}

/// The lessor's handle to a lease expiry that serve cores may renew. Dropping it stops their renewals.
#[derive(Debug)]
pub(super) struct DelegatedLeaseExpiry(Arc<SharedLeaseExpiry>);

/// A handle with which a serve core renews one lease, until the lessor reclaims it.
#[derive(Clone, Debug)]
pub struct DelegatedRenewer(Arc<SharedLeaseExpiry>);

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl DelegatedLeaseExpiry {
    /// Creates the shared expiry of a lease, initially not delegated.
    pub(super) fn new(ttl_s: i64) -> DelegatedLeaseExpiry {
        DelegatedLeaseExpiry(Arc::new(SharedLeaseExpiry {
            at_ns: AtomicU64::new(NOT_DELEGATED),
            ttl_s,
        }))
    }

    /// Lets serve cores renew the lease, which now expires at `expiry`. If they already may, keeps the shared expiry,
    /// which may be later.
    pub(super) fn delegate(&self, expiry: Duration) -> DelegatedRenewer {
        let at_ns = &self.0.at_ns;
        let _ = at_ns.compare_exchange(NOT_DELEGATED, nanoseconds(expiry), Ordering::AcqRel, Ordering::Acquire);
        DelegatedRenewer(self.0.clone())
    }

    /// The lease's expiry as serve cores renew it, or `None` if renewal is not delegated to them.
    pub(super) fn expiry(&self) -> Option<Duration> {
        decode_expiry(self.0.at_ns.load(Ordering::Acquire))
    }

    /// Stops serve cores from renewing the lease, and returns its last expiry.
    pub(super) fn reclaim(&self) -> Option<Duration> {
        decode_expiry(self.0.at_ns.swap(NOT_DELEGATED, Ordering::AcqRel))
    }

    /// See [`DelegatedRenewer::renew`].
    pub(super) fn renew(&self, now: Duration) -> Option<i64> {
        self.0.renew(now)
    }
}

impl Drop for DelegatedLeaseExpiry {
    fn drop(&mut self) {
        self.reclaim();
    }
}

fn decode_expiry(at_ns: u64) -> Option<Duration> {
    (at_ns != NOT_DELEGATED).then(|| Duration::from_nanos(at_ns))
}

impl SharedLeaseExpiry {
    fn renew(&self, now: Duration) -> Option<i64> {
        let now_ns = nanoseconds(now);
        let ttl_ns = self.ttl_s.unsigned_abs().saturating_mul(1_000_000_000);
        let until_ns = now_ns.saturating_add(ttl_ns);
        // Threads read the clock at different moments, so never move the expiry backwards.
        let renewed = |at_ns: u64| (at_ns > now_ns).then_some(at_ns.max(until_ns));
        self.at_ns
            .try_update(Ordering::AcqRel, Ordering::Acquire, renewed)
            .ok()
            .map(|_| self.ttl_s)
    }
}

impl DelegatedRenewer {
    /// Renews the lease from `now`, on the lessor's clock, and returns its TTL in seconds. `None` if the lease has
    /// expired or was reclaimed; the caller must then go to the lessor.
    pub fn renew(&self, now: Duration) -> Option<i64> {
        self.0.renew(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn renews_until_reclaimed_or_expired() {
        let delegation = DelegatedLeaseExpiry::new(10);
        assert_eq!((delegation.expiry(), delegation.renew(at(0))), (None, None));
        let renewer = delegation.delegate(at(10));
        assert_eq!(renewer.renew(at(9)), Some(10));
        assert_eq!(renewer.renew(at(5)), Some(10), "with an earlier clock reading");
        assert_eq!(delegation.expiry(), Some(at(19)));
        assert_eq!(delegation.delegate(at(10)).renew(at(19)), None, "it has expired");
        assert_eq!(delegation.reclaim(), Some(at(19)));
        assert_eq!(renewer.renew(at(1)), None);
        delegation.delegate(at(30));
        assert_eq!(renewer.renew(at(29)), Some(10), "delegated again");
        drop(delegation);
        assert_eq!(renewer.renew(at(30)), None);
    }

    /// Two threads renew a lease while the lessor repeatedly reclaims its expiry.
    #[test]
    fn concurrent_reclaim_loses_no_successful_renewal() {
        const TTL_S: u64 = 10;
        let delegation = DelegatedLeaseExpiry::new(TTL_S as i64);
        let newest = &AtomicU64::new(0);
        std::thread::scope(|scope| {
            let cores = [(); 2].map(|()| {
                let renewer = delegation.delegate(at(TTL_S));
                scope.spawn(move || {
                    for second in 1..100_000 {
                        while renewer.renew(at(second)).is_none() {
                            std::thread::yield_now();
                        }
                        newest.fetch_max(second, Ordering::AcqRel);
                    }
                })
            });
            while !cores.iter().all(|core| core.is_finished()) {
                let renewed = newest.load(Ordering::Acquire);
                let expiry = delegation.reclaim().expect("renewal is delegated");
                assert!(
                    expiry >= at(renewed + TTL_S),
                    "{expiry:?} after a renewal at {renewed} s"
                );
                delegation.delegate(expiry);
            }
        });
    }
}
