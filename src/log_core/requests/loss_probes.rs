//! Finds out whether a bound proposal was lost, without sending its payload again.
//!
//! A proposal that is overdue is usually just slow, and copies of it would fill a narrow link for good. So the follower
//! proposes a *probe*: an entry of a few bytes that has no effect. A stream keeps its order, and so does the log. If
//! the probe is applied while an earlier proposal is still pending, the leader has not appended that proposal.
//!
//! This covers a broken connection as well as a leader that drops proposals, and needs no support from the leader.
//! Without a stream a probe can overtake a proposal. The leader then ignores the copy, and the pauses between copies
//! double.

use ringd_injected_bugs::is_injected;
use std::time::Duration;

/// The last transmission of a bound proposal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Transmission {
    at: Duration,
    /// The time after which the proposal is overdue.
    patience: Duration,
    /// The number of the last probe that was sent before it.
    previous_probe: u64,
}

impl Transmission {
    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        now >= self.at.saturating_add(self.patience)
    }
}

/// A follower's probes, which have rising numbers.
#[derive(Default)]
pub(crate) struct LossProbes {
    interval: Duration,
    next_at: Duration,
    sent: u64,
    applied: u64,
}

impl LossProbes {
    pub(super) fn new(election_timeout: Duration) -> LossProbes {
        LossProbes {
            interval: election_timeout / 2,
            ..LossProbes::default()
        }
    }

    /// A transmission that takes place now, and repeats `previous` if there is one.
    pub(super) fn transmission(&self, previous: Option<Transmission>, now: Duration) -> Transmission {
        let previous = previous.filter(|_| !is_injected!(ResendsByTimer));
        Transmission {
            at: now,
            patience: previous.map_or(self.interval, |previous| previous.patience.saturating_mul(2)),
            previous_probe: self.sent,
        }
    }

    /// Whether a probe has overtaken this transmission of a pending proposal.
    pub(super) fn is_lost(&self, transmission: Transmission) -> bool {
        self.applied > transmission.previous_probe || is_injected!(ResendsByTimer)
    }

    pub(super) fn may_send(&self, now: Duration) -> bool {
        now >= self.next_at
    }

    pub(super) fn on_sent(&mut self, number: u64, now: Duration) {
        self.sent = number;
        self.next_at = now + self.interval;
    }

    pub(super) fn on_applied(&mut self, number: u64) {
        if number <= self.sent {
            self.applied = self.applied.max(number);
        }
    }
}
