//! The revocations and lease checkpoints that the leader proposes, with the exceptions for frozen leases.
//!
//! A lease is *frozen* if a standby cluster or a fence has left it to another cluster (safety rule 49).

use crate::state::State;
use std::time::Duration;

impl State {
    /// Returns at most `max` leases that had expired at `expired_at`, for which the leader proposes revocations. A
    /// frozen lease gets its TTL again instead.
    pub fn expired_leases(&mut self, expired_at: Duration, max: usize) -> Vec<i64> {
        let mut expired = self.lessor.expired(expired_at, max);
        expired.retain(|id| {
            let is_frozen = self.standby.freezes_lease(*id, &self.lessor);
            if is_frozen {
                self.lessor.refresh(*id, expired_at);
            }
            !is_frozen
        });
        expired
    }

    /// Gives a lease that has expired its TTL again, in place of its revocation.
    pub fn keep_expired_lease(&mut self, id: i64, expired_at: Duration) {
        self.lessor.refresh(id, expired_at);
    }

    /// Returns at most `max` lease checkpoints for the leader to propose. That of a frozen lease is cleared, because
    /// its holder renews it in another cluster.
    pub fn due_lease_checkpoints(&mut self, now: Duration, max: usize) -> Vec<(i64, i64)> {
        let mut due = self.lessor.due_checkpoints(now, max);
        for (id, remaining_s) in &mut due {
            if self.standby.freezes_lease(*id, &self.lessor) {
                *remaining_s = 0;
            }
        }
        due
    }
}
