//! When a lease expires, lent to those who renew it without asking the lessor: a keep-alive costs no message to the log
//! core then.
//!
//! One word holds the time, or that it is not lent. Renewing and taking back are one atomic operation each, so either
//! the lessor sees a renewal or the renewal fails and is the lessor's to decide. The lessor takes the time back before
//! it lets a lease expire, and whenever it ends what the time was lent for: leadership without other voters, the lease,
//! the lessor itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What the word holds while it is not lent: a time that is always over.
const NOT_DELEGATED: u64 = 0;

#[derive(Debug)]
struct Expiry {
    /// In nanoseconds of the lessor's clock.
    at_ns: AtomicU64,
    ttl_s: i64,
}

/// The lessor's end, one for a lease. Takes the time back when it is dropped.
#[derive(Debug)]
pub(super) struct Delegation(Arc<Expiry>);

/// Renews one lease, for as long as the lessor lets it.
#[derive(Clone, Debug)]
pub struct Renewer(Arc<Expiry>);

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Delegation {
    /// For a lease that lives so many seconds from a renewal on. Not lent yet.
    pub fn new(ttl_s: i64) -> Delegation {
        Delegation(Arc::new(Expiry {
            at_ns: AtomicU64::new(NOT_DELEGATED),
            ttl_s,
        }))
    }

    /// Lends the time, unless it is lent already and may have moved on.
    pub fn delegate(&self, expiry: Duration) -> Renewer {
        let at_ns = &self.0.at_ns;
        let _ = at_ns.compare_exchange(NOT_DELEGATED, nanoseconds(expiry), Ordering::AcqRel, Ordering::Acquire);
        Renewer(self.0.clone())
    }

    /// When the lease expires, as far as it is lent.
    pub fn expiry(&self) -> Option<Duration> {
        known(self.0.at_ns.load(Ordering::Acquire))
    }

    /// As `expiry`, and nobody moves it any more.
    pub fn reclaim(&self) -> Option<Duration> {
        known(self.0.at_ns.swap(NOT_DELEGATED, Ordering::AcqRel))
    }

    /// Renews the lease as any other who may; see [`Renewer::renew`].
    pub fn renew(&self, now: Duration) -> Option<i64> {
        self.0.renew(now)
    }
}

impl Drop for Delegation {
    fn drop(&mut self) {
        self.reclaim();
    }
}

fn known(at_ns: u64) -> Option<Duration> {
    (at_ns != NOT_DELEGATED).then(|| Duration::from_nanos(at_ns))
}

impl Expiry {
    fn renew(&self, now: Duration) -> Option<i64> {
        let now_ns = nanoseconds(now);
        let ttl_ns = self.ttl_s.unsigned_abs().saturating_mul(1_000_000_000);
        let until_ns = now_ns.saturating_add(ttl_ns);
        // Clocks are read at different moments on different cores: a renewal never takes from another.
        let renewed = |at_ns: u64| (at_ns > now_ns).then_some(at_ns.max(until_ns));
        self.at_ns
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, renewed)
            .ok()
            .map(|_| self.ttl_s)
    }
}

impl Renewer {
    /// Renews the lease from `now` on, by the lessor's clock, and says for how many seconds. `None` if it has expired
    /// or its time was taken back: only the lessor knows more.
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
    fn renews_until_it_is_taken_back_or_expires() {
        let delegation = Delegation::new(10);
        assert_eq!((delegation.expiry(), delegation.renew(at(0))), (None, None));
        let renewer = delegation.delegate(at(10));
        assert_eq!(renewer.renew(at(9)), Some(10));
        assert_eq!(renewer.renew(at(5)), Some(10), "by a clock read earlier");
        assert_eq!(delegation.expiry(), Some(at(19)));
        assert_eq!(delegation.delegate(at(10)).renew(at(19)), None, "it has expired");
        assert_eq!(delegation.reclaim(), Some(at(19)));
        assert_eq!(renewer.renew(at(1)), None);
        delegation.delegate(at(30));
        assert_eq!(renewer.renew(at(29)), Some(10), "lent again");
        drop(delegation);
        assert_eq!(renewer.renew(at(30)), None);
    }

    /// Two cores renew while the lessor takes the time back over and over: none of their renewals is lost to it.
    #[test]
    fn no_renewal_that_succeeded_is_lost_to_who_takes_the_time_back() {
        const TTL_S: u64 = 10;
        let delegation = Delegation::new(TTL_S as i64);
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
                let expiry = delegation.reclaim().expect("it is lent");
                assert!(
                    expiry >= at(renewed + TTL_S),
                    "{expiry:?} after a renewal at {renewed} s"
                );
                delegation.delegate(expiry);
            }
        });
    }
}
