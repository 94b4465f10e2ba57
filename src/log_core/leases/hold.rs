//! Keeps the time in which the leader cannot renew leases from counting against them (safety rules 20 and 67).
//!
//! An *outage* lasts while a core is late, the log core does not run, no quorum is heard, or renewals wait and none is
//! answered. No lease expires meanwhile, and afterwards each gets the time back. Once a running leader has held
//! expiries for [`LEASE_HOLD_MAX`], leases expire again and get no time back. The lessor bounds the sum of what a lease
//! gets back between two renewals, or a series of short outages would keep an abandoned lease for good.
//!
//! Outages below half an election timeout are ignored, unless a core is late. Such a delay is ordinary latency, and a
//! client that renews after a third of the shortest TTL has twice as much to spare.

use crate::consensus::node::{Node, quorum};
use crate::options::Options;
use ringd_state_machine::state::lease::Lessor;
use std::time::Duration;

/// The longest that an outage postpones the expiry of leases. A leader without a successor must release locks too.
pub(crate) const LEASE_HOLD_MAX: Duration = Duration::from_secs(60);

/// The conditions that may keep the leader from renewing, at one tick.
pub(crate) struct RenewalObstacles {
    pub has_late_core: bool,
    pub has_stuck_core: bool,
    /// Whether a renewal has waited since the previous tick, or would have to.
    pub are_renewals_waiting: bool,
}

/// The current outage.
#[derive(Default)]
pub(crate) struct ExpiryHold {
    tick: Duration,
    outage_min: Duration,
    since: Option<Duration>,
    is_active: bool,
    /// Whether the outage has outlasted [`LEASE_HOLD_MAX`].
    is_exhausted: bool,
    /// Whether a core has been stuck during this hold.
    was_stuck: bool,
    /// The voters that were heard since they last formed a quorum.
    heard: Vec<u64>,
    /// Whether a renewal was answered since the last tick.
    has_answered: bool,
}

impl ExpiryHold {
    pub(super) fn new(options: &Options) -> ExpiryHold {
        ExpiryHold {
            tick: options.tick,
            outage_min: options.election_timeout / 2,
            ..ExpiryHold::default()
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(crate) fn on_message(&mut self, from: u64, node: &Node) {
        if !self.heard.contains(&from) && node.conf_state().voters.contains(&from) {
            self.heard.push(from);
        }
    }

    pub(super) fn on_answer(&mut self) {
        self.has_answered = true;
    }

    /// Begins an outage if the tick that was due at `tick_at` is far overdue.
    pub(crate) fn detect_pause(&mut self, tick_at: Duration, now: Duration) {
        if now >= tick_at + self.outage_min {
            self.since.get_or_insert(tick_at.saturating_sub(self.tick));
        }
    }

    /// Begins or ends an outage. Call it every tick, before leases expire.
    pub(super) fn update(&mut self, obstacles: RenewalObstacles, node: &Node, lessor: &mut Lessor, now: Duration) {
        let hears_quorum = self.heard.len() + 1 >= quorum(node.conf_state().voters.len());
        if hears_quorum {
            self.heard.clear();
        }
        let is_stalled = !std::mem::take(&mut self.has_answered) && obstacles.are_renewals_waiting;
        let is_outage = lessor.is_primary() && (obstacles.has_late_core || !hears_quorum || is_stalled);
        let mut lost = Duration::ZERO;
        if is_outage {
            let length = now.saturating_sub(*self.since.get_or_insert(now.saturating_sub(self.tick)));
            self.is_exhausted = length > LEASE_HOLD_MAX;
            self.is_active = !self.is_exhausted && (obstacles.has_late_core || length >= self.outage_min);
        } else if let Some(since) = self.since.take() {
            let length = now.saturating_sub(since);
            let was_exhausted = std::mem::take(&mut self.is_exhausted);
            let counts = std::mem::take(&mut self.is_active) || length >= self.outage_min;
            if counts && !was_exhausted {
                lost = length;
            }
        }
        assert!(
            !self.is_active
                || self
                    .since
                    .is_some_and(|since| now.saturating_sub(since) <= LEASE_HOLD_MAX),
            "a hold lasts only as long as its outage, and at most a minute (safety rule 67)"
        );
        // The clients of a stuck core must reconnect, so they get as much time as under a new leader.
        self.was_stuck |= obstacles.has_stuck_core && self.is_active;
        let is_ttl_restarted = !self.is_active && std::mem::take(&mut self.was_stuck);
        if (is_ttl_restarted || !lost.is_zero()) && lessor.is_primary() {
            lessor.postpone_expiries(lost, is_ttl_restarted, now);
        }
    }
}
