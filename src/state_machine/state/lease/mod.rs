//! The lessor: leases, their attached keys and their expiry.
//!
//! A lease's ID, TTL, checkpointed remaining TTL and keys are replicated. Only `apply` calls `grant`, `revoke`,
//! `checkpoint`, `attach` and `detach`, and their replicated effects depend on nothing else. Expiry times exist only on
//! the leader, between `promote` and `demote`, and apply never acts on them: `expired` returns the leases for which the
//! leader must propose revocations. The caller passes in the time, as a duration since any fixed origin. While this
//! member is the only voter, serve cores renew leases themselves (`delegation`).
//!
//! * The replicated part: `apply` executes the entries, `attached` holds a lease's keys, `access` checks permissions,
//!   `stored` has the rows of a checkpoint, and `replicated` the leases of a standby cluster.
//! * The leader's part: `deadlines` is the timer, `takeover` assigns expiries after an election, and `proposals`
//!   returns what is due. The log core proposes those entries, because only it can confirm its leadership (rule 20).

mod access;
mod apply;
mod attached;
mod deadlines;
mod delegation;
mod proposals;
pub(crate) mod replicated;
mod stored;
mod takeover;

use crate::limits::{LEASE_KEY_SLOT_BYTES, LEASE_REVOKE_RATE_PER_SECOND};
use crate::mvcc::index::{KeyIndexTree, SharedKey};
use crate::state::error::StateError;
use attached::AttachedKeys;
use deadlines::LeaseDeadlineHeap;
use delegation::DelegatedLeaseExpiry;
pub use delegation::DelegatedRenewer;
use indexmap::IndexMap;
use ringd_proto::ringdpb::ReplicatedLease;
use std::collections::BTreeSet;
use std::time::Duration;
pub(super) use stored::decode_stored;
use takeover::NewLeaderLeaseRefresh;

/// Lease timer entries examined per loop iteration.
const LEASE_TIMER_BUDGET: usize = 4096;
/// How long after proposing a revocation the lease timer ignores that lease.
const LEASE_REVOKE_RETRY: Duration = Duration::from_secs(3);

/// The longest time to live that can be granted, in seconds.
pub(super) const MAX_TTL_S: i64 = 9_000_000_000;

#[derive(Clone, Copy, Debug)]
pub struct LessorConfig {
    /// The minimum TTL in seconds; shorter TTLs are raised to it. 1.5 election timeouts, rounded up.
    pub min_ttl_s: i64,
    /// How often the remaining TTL of a long lease is checkpointed through the log; `None` if the feature is off.
    pub checkpoint_interval: Option<Duration>,
}

impl Default for LessorConfig {
    fn default() -> LessorConfig {
        LessorConfig {
            min_ttl_s: 2,
            checkpoint_interval: None,
        }
    }
}

/// The lessor, which owns all leases, their attached keys and their expiry times.
#[derive(Debug, Default)]
pub struct Lessor {
    config: LessorConfig,
    /// The leases by ID. An `IndexMap`, so that a new leader's lease takeover can iterate by position across calls.
    leases: IndexMap<i64, Lease>,
    primary: bool,
    /// Whether serve cores may renew leases directly.
    delegating: bool,
    /// Set from this member's election as leader until every lease that existed then has an expiry.
    takeover: Option<NewLeaderLeaseRefresh>,
    expiries: LeaseDeadlineHeap,
    checkpoints: LeaseDeadlineHeap,
    /// Leases whose checkpoint the leader must clear, because they have got their full TTL again.
    outdated_checkpoints: Vec<i64>,
    /// Leases that the next page store checkpoint has to write or delete.
    changed: BTreeSet<i64>,
    /// The grants and revocations of the entry that is being applied.
    unlogged: Vec<ReplicatedLease>,
    attached_keys: usize,
}

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    /// The remaining TTL at the last lease checkpoint, in seconds; 0 if there is none.
    remaining_ttl_s: i64,
    /// The expiry time; `None` on followers. May be outdated while renewal is delegated; use [`Lease::expiry`].
    expiry: Option<Duration>,
    /// The expiry shared with the serve cores, created when they are first allowed to renew the lease.
    delegation: Option<DelegatedLeaseExpiry>,
    /// The time of this lease's current entry in the heap of expiry deadlines (`Lessor::expiries`).
    wake_at: Option<Duration>,
    /// The time of this lease's current entry in the heap of lease checkpoint deadlines (`Lessor::checkpoints`).
    checkpoint_at: Option<Duration>,
    /// By how many milliseconds outages have postponed the expiry since the last renewal.
    postponed_ms: u32,
    keys: AttachedKeys,
}

/// The result of [`Lessor::renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRenewalResult {
    /// The lease was renewed for its full time to live.
    Renewed {
        /// The lease's time to live.
        ttl_s: i64,
    },
    /// The caller must propose a lease checkpoint with remaining TTL 0, and retry once that is applied.
    ClearCheckpoint,
    /// The lease has expired and its revocation is pending. The caller must retry.
    AwaitRevoke,
    /// The lease does not exist. Respond with TTL 0.
    NotFound,
    /// This member is not the leader.
    NotPrimary,
}

/// The result of `LeaseTimeToLive`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The time to live that was granted, in seconds.
    pub granted_ttl_s: i64,
    /// Seconds left, truncated toward zero and negative between expiry and revocation; `None` on followers.
    pub remaining_s: Option<i64>,
    /// The attached keys, if requested.
    pub keys: Vec<Box<[u8]>>,
}

impl Lease {
    fn new(ttl_s: i64, remaining_ttl_s: i64) -> Lease {
        Lease {
            ttl_s,
            remaining_ttl_s,
            expiry: None,
            delegation: None,
            wake_at: None,
            checkpoint_at: None,
            postponed_ms: 0,
            keys: AttachedKeys::default(),
        }
    }

    /// The lease's expiry, including direct renewals by serve cores; `None` on followers.
    fn expiry(&self) -> Option<Duration> {
        self.delegation
            .as_ref()
            .and_then(DelegatedLeaseExpiry::expiry)
            .or(self.expiry)
    }

    /// Stops serve cores from renewing the lease, and adopts the expiry that they last set.
    fn reclaim(&mut self) {
        let delegated = self.delegation.as_ref().and_then(DelegatedLeaseExpiry::reclaim);
        if delegated > self.expiry {
            self.postponed_ms = 0;
        }
        self.expiry = delegated.or(self.expiry);
    }

    /// Gives back the `time` of an outage, unless the lease has got half of its TTL back already. A client renews after
    /// a third of the TTL, so by then its renewal was waiting when an outage ended, and the lease is abandoned.
    fn postpone(&mut self, time: Duration, now: Duration) {
        self.reclaim();
        let has_credit = i64::from(self.postponed_ms) < self.ttl_s.saturating_mul(500);
        if let Some(expiry) = self.expiry.filter(|expiry| has_credit && self.wake_at <= Some(*expiry)) {
            let postponed = expiry.saturating_add(time).min(self.full_expiry(now)).max(expiry);
            let added_ms = u32::try_from((postponed - expiry).as_millis()).unwrap_or(u32::MAX);
            self.postponed_ms = self.postponed_ms.saturating_add(added_ms);
            self.expiry = Some(postponed);
        }
    }

    /// When the granted TTL ends if it begins at `now`.
    fn full_expiry(&self, now: Duration) -> Duration {
        now.saturating_add(Duration::from_secs(self.ttl_s.max(0) as u64))
    }

    /// The checkpointed remaining TTL if there is one, otherwise the granted TTL.
    fn effective_ttl(&self) -> Duration {
        Duration::from_secs(self.effective_ttl_s().max(0) as u64)
    }

    /// [`Lease::effective_ttl`] in seconds.
    fn effective_ttl_s(&self) -> i64 {
        if self.remaining_ttl_s > 0 {
            self.remaining_ttl_s
        } else {
            self.ttl_s
        }
    }
}

impl Lessor {
    /// An empty lessor that is not the primary.
    pub fn new(config: LessorConfig) -> Lessor {
        Lessor {
            config,
            ..Lessor::default()
        }
    }

    /// Fails with the error of [`Lessor::grant`] if that would refuse the lease.
    pub(in crate::state) fn check_grant(&self, id: i64, ttl_s: i64) -> Result<(), StateError> {
        if id == 0 {
            return Err(StateError::LeaseNotFound);
        }
        if ttl_s > MAX_TTL_S {
            return Err(StateError::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(StateError::LeaseExists);
        }
        Ok(())
    }

    /// Grants a lease; returns the time to live that it got, in seconds.
    pub fn grant(&mut self, id: i64, ttl_s: i64, now: Duration) -> Result<i64, StateError> {
        self.check_grant(id, ttl_s)?;
        let ttl_s = ttl_s.max(self.config.min_ttl_s);
        self.leases.insert(id, Lease::new(ttl_s, 0));
        self.changed.insert(id);
        self.unlogged.push(ReplicatedLease { id, ttl: ttl_s });
        if self.primary {
            self.refresh(id, now);
            self.schedule_checkpoint(id, now);
        }
        Ok(ttl_s)
    }

    /// Whether a lease has a key with this prefix.
    pub(crate) fn has_key_under(&self, id: i64, prefix: &[u8]) -> bool {
        let first = self.leases.get(&id).and_then(|lease| lease.keys.first_from(prefix));
        first.is_some_and(|key| key.starts_with(prefix))
    }

    /// The lowest ID of a lease that has both keys that are selected and keys that are not.
    pub(crate) fn lowest_divided_by(&self, is_selected: impl Fn(&[u8]) -> bool) -> Option<i64> {
        let is_divided = |lease: &Lease| {
            let mut selected = lease.keys.iter().map(&is_selected);
            selected
                .next()
                .is_some_and(|first| selected.any(|other| other != first))
        };
        let divided = self.leases.iter().filter(|(_, lease)| is_divided(lease));
        divided.map(|(id, _)| *id).min()
    }

    /// Whether there is such a lease, expired or not.
    pub fn contains(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// The keys of a lease; empty if it does not exist.
    pub fn keys(&self, id: i64) -> impl Iterator<Item = &[u8]> {
        self.leases.get(&id).into_iter().flat_map(|lease| lease.keys.iter())
    }

    /// The keys of the lease `id`, or those of each lease if it is `None`.
    fn key_sets(&self, id: Option<i64>) -> impl Iterator<Item = &AttachedKeys> {
        let all = id.is_none().then(|| self.leases.values()).into_iter().flatten();
        all.chain(id.and_then(|id| self.leases.get(&id)))
            .map(|lease| &lease.keys)
    }

    /// Number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there is no lease.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Detaches and returns the keys of a lease, in order. The caller deletes them before `revoke`.
    pub(crate) fn take_keys(&mut self, id: i64) -> Option<impl Iterator<Item = SharedKey> + Send + use<>> {
        self.leases
            .get_mut(&id)
            .map(|lease| std::mem::take(&mut lease.keys).into_iter())
    }

    /// The number of keys that are attached to a lease.
    pub fn key_count(&self, id: i64) -> usize {
        self.leases.get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// Stops counting a key that [`Lessor::take_keys`] has returned.
    pub(crate) fn release_key(&mut self) {
        self.attached_keys -= 1;
    }

    /// The memory of the leases' references to their keys.
    pub fn key_bytes(&self) -> usize {
        self.attached_keys * LEASE_KEY_SLOT_BYTES
    }

    /// Removes a lease, whose keys are gone already.
    pub(crate) fn revoke(&mut self, id: i64) {
        let Some(lease) = self.leases.swap_remove(&id) else {
            return;
        };
        debug_assert_eq!(lease.keys.len(), 0, "keys are deleted before their lease is revoked");
        if self.leases.len() < self.leases.capacity() / 8 {
            self.leases.shrink_to(2 * self.leases.len());
        }
        self.changed.insert(id);
        self.unlogged.push(ReplicatedLease { id, ttl: 0 });
        let leases = &self.leases;
        if lease.wake_at.is_some() {
            self.expiries
                .mark_stale(|at, id| leases.get(&id).is_some_and(|lease| lease.wake_at == Some(at)));
        }
        if lease.checkpoint_at.is_some() {
            self.checkpoints
                .mark_stale(|at, id| leases.get(&id).is_some_and(|lease| lease.checkpoint_at == Some(at)));
        }
    }

    /// Applies a lease checkpoint. Ignores an unknown lease.
    fn checkpoint(&mut self, id: i64, remaining_ttl_s: i64, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        lease.reclaim();
        lease.remaining_ttl_s = remaining_ttl_s;
        self.changed.insert(id);
        if self.primary {
            self.schedule_checkpoint(id, now);
        }
    }

    /// Attaches a key of `index`. Ignores an unknown lease, which a key-value restored at startup may refer to.
    fn attach(&mut self, id: i64, key: &[u8], index: &KeyIndexTree) {
        if let Some(lease) = self.leases.get_mut(&id) {
            let before = lease.keys.len();
            lease.keys.insert(index.share(key));
            self.attached_keys += lease.keys.len() - before;
        }
    }

    /// Replaces attached keys that the index has moved.
    pub(crate) fn replace_keys(&mut self, moved: Vec<(i64, SharedKey)>) {
        for (id, key) in moved {
            if let Some(lease) = self.leases.get_mut(&id) {
                debug_assert_eq!(lease.keys.first_from(&key), Some(&key[..]), "only leases share keys");
                lease.keys.insert(key);
            }
        }
    }

    /// Detaches a key.
    pub(super) fn detach(&mut self, id: i64, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&id) {
            let before = lease.keys.len();
            lease.keys.remove(key);
            self.attached_keys -= before - lease.keys.len();
        }
    }

    /// Renews a lease from `now` on.
    pub fn renew(&mut self, id: i64, now: Duration) -> LeaseRenewalResult {
        if !self.primary {
            return LeaseRenewalResult::NotPrimary;
        }
        let Some(lease) = self.leases.get_mut(&id) else {
            return LeaseRenewalResult::NotFound;
        };
        if let Some(ttl_s) = lease.delegation.as_ref().and_then(|delegation| delegation.renew(now)) {
            return LeaseRenewalResult::Renewed { ttl_s };
        }
        lease.reclaim();
        if lease.expiry.is_some_and(|expiry| expiry <= now) {
            return LeaseRenewalResult::AwaitRevoke;
        }
        lease.postponed_ms = 0;
        if lease.remaining_ttl_s > 0 && self.config.checkpoint_interval.is_some() {
            // The lease must not expire while the entry that clears its checkpoint waits for a disk.
            lease.expiry = lease.expiry.map(|expiry| expiry.max(lease.full_expiry(now)));
            return LeaseRenewalResult::ClearCheckpoint;
        }
        let ttl_s = lease.ttl_s;
        self.refresh(id, now);
        LeaseRenewalResult::Renewed { ttl_s }
    }

    /// Sets whether serve cores may renew leases directly.
    pub fn set_delegating(&mut self, delegating: bool) {
        if std::mem::replace(&mut self.delegating, delegating) && !delegating {
            self.leases.values_mut().for_each(Lease::reclaim);
        }
    }

    /// Returns a handle with which a serve core can renew the lease, if delegation is enabled. Leases that use
    /// checkpoints are never delegated, because their remaining TTL has to go through the log.
    pub fn delegate(&mut self, id: i64) -> Option<DelegatedRenewer> {
        if !self.delegating || self.config.checkpoint_interval.is_some() {
            return None;
        }
        let lease = self.leases.get_mut(&id).filter(|lease| lease.remaining_ttl_s == 0)?;
        let delegation = lease
            .delegation
            .get_or_insert_with(|| DelegatedLeaseExpiry::new(lease.ttl_s));
        Some(delegation.delegate(lease.expiry?))
    }

    /// The result of `LeaseTimeToLive` for a lease; `None` if the lease does not exist.
    pub fn time_to_live(&self, id: i64, with_keys: bool, now: Duration) -> Option<TimeToLive> {
        let lease = self.leases.get(&id)?;
        let remaining_s = self.expiry_of(lease).map(|expiry| match expiry.checked_sub(now) {
            Some(left) => seconds(left),
            None => -seconds(now.saturating_sub(expiry)),
        });
        let keys = if with_keys {
            lease.keys.iter().map(Box::from).collect()
        } else {
            Vec::new()
        };
        Some(TimeToLive {
            granted_ttl_s: lease.ttl_s,
            remaining_s,
            keys,
        })
    }

    /// All lease IDs, ordered by expiry and then by ID.
    pub fn ids(&self) -> Vec<i64> {
        let mut ids: Vec<_> = self
            .leases
            .iter()
            .map(|(id, lease)| (self.expiry_of(lease), *id))
            .collect();
        ids.sort_unstable();
        ids.into_iter().map(|(_, id)| id).collect()
    }

    /// Makes this lessor the primary. Every lease gets its full TTL, or its checkpointed remaining TTL, plus `extend`.
    /// If more leases would expire in one second than the revocation rate allows, some are extended further. O(1): the
    /// following calls of [`expired`](Lessor::expired) assign the expiries.
    pub fn promote(&mut self, now: Duration, extend: Duration) {
        if self.primary {
            self.demote();
        }
        self.primary = true;
        let count = self.leases.len();
        let spreads = count >= LEASE_REVOKE_RATE_PER_SECOND;
        self.takeover = (count > 0).then(|| NewLeaderLeaseRefresh::new(now, extend, count, spreads));
    }

    /// Gives the primary's leases their full TTL again, except those whose revocation it has proposed: that entry may
    /// follow in the log, so no renewal must succeed.
    pub fn restart_ttls(&mut self, now: Duration) {
        // Only the retry of a revocation is scheduled after the expiry.
        let revoking = self.leases.iter().filter_map(|(id, lease)| {
            let (expiry, retry_at) = lease.expiry().zip(lease.wake_at)?;
            (retry_at > expiry).then_some((*id, expiry, retry_at))
        });
        let revoking: Vec<_> = revoking.collect();
        self.promote(now, Duration::ZERO);
        for (id, expiry, retry_at) in revoking {
            let lease = &mut self.leases[&id];
            (lease.expiry, lease.wake_at) = (Some(expiry), Some(retry_at));
            self.expiries.push(retry_at, id);
        }
        for (id, lease) in &mut self.leases {
            if lease.remaining_ttl_s > 0 && lease.expiry.is_none() {
                let expiry = lease.full_expiry(now);
                (lease.expiry, lease.wake_at) = (Some(expiry), Some(expiry));
                self.expiries.push(expiry, *id);
                self.outdated_checkpoints.push(*id);
            }
        }
    }

    /// Postpones the primary's lease expiries by the `time` of an outage, or with `is_ttl_restarted` to a full TTL from
    /// `now`, and never beyond that. It skips the leases whose revocation is proposed, and those that nobody has
    /// renewed after earlier outages. The timers are not updated: they fire early, and are then set again.
    pub fn postpone_expiries(&mut self, time: Duration, is_ttl_restarted: bool, now: Duration) {
        if let Some(takeover) = &mut self.takeover {
            takeover.extend += time;
        }
        let time = if is_ttl_restarted { Duration::MAX } else { time };
        self.leases.values_mut().for_each(|lease| lease.postpone(time, now));
    }

    /// Assigns expiries to the next batch of leases after this member became leader.
    fn take_over(&mut self) {
        let Some(mut takeover) = self.takeover.take() else {
            return;
        };
        // Revocations shrink the lease map, and may move an already visited lease into the part not visited yet.
        takeover.left = takeover.left.min(self.leases.len());
        for _ in 0..LEASE_TIMER_BUDGET.min(takeover.left) {
            takeover.left -= 1;
            let Some((&id, lease)) = self.leases.get_index_mut(takeover.left) else {
                break;
            };
            // Leases renewed or granted since this member became leader already have an expiry.
            if lease.expiry.is_none() {
                lease.expiry = Some(takeover.assign(lease.effective_ttl()));
                self.schedule_expiry(id);
            }
            self.schedule_checkpoint(id, takeover.began);
        }
        self.takeover = Some(takeover).filter(|takeover| takeover.left > 0);
    }

    /// The expiry of a lease, even if a new leader's lease takeover has not reached it; `None` on followers.
    fn expiry_of(&self, lease: &Lease) -> Option<Duration> {
        let taken_over = || Some(self.takeover.as_ref()?.expiry(lease.effective_ttl()));
        lease.expiry().or_else(taken_over)
    }

    /// Stops being the primary. No lease expires on this member afterwards.
    pub fn demote(&mut self) {
        self.primary = false;
        self.takeover = None;
        self.expiries.clear();
        self.checkpoints.clear();
        self.outdated_checkpoints.clear();
        for lease in self.leases.values_mut() {
            lease.delegation = None;
            lease.postponed_ms = 0;
            (lease.expiry, lease.wake_at, lease.checkpoint_at) = (None, None, None);
        }
    }

    /// Whether this member is the leader, which handles renewals and expiry.
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// Returns at most `max` expired leases, for which the leader proposes revocations. A lease that still exists three
    /// seconds later is returned again. The work per call is bounded; the next call continues it.
    pub(super) fn expired(&mut self, now: Duration, max: usize) -> Vec<i64> {
        self.take_over();
        let mut due = Vec::new();
        for _ in 0..LEASE_TIMER_BUDGET {
            if due.len() == max {
                break;
            }
            let Some((at, id)) = self.expiries.pop_due(now) else {
                break;
            };
            let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.wake_at == Some(at)) else {
                self.expiries.popped_stale();
                continue;
            };
            if lease.expiry() <= Some(now) {
                lease.reclaim();
            }
            let expiry = lease.expiry().unwrap_or(Duration::MAX);
            let wake_at = if expiry <= now {
                due.push(id);
                now + LEASE_REVOKE_RETRY
            } else {
                expiry
            };
            lease.wake_at = Some(wake_at);
            self.expiries.push(wake_at, id);
        }
        due
    }

    /// The time at which `expired` may next have work to do.
    pub fn next_expiry(&self) -> Option<Duration> {
        match self.takeover {
            Some(_) => Some(Duration::ZERO),
            None => self.expiries.next(),
        }
    }

    /// Returns at most `max` leases that are due for a lease checkpoint, each with its remaining TTL in seconds.
    fn due_checkpoints(&mut self, now: Duration, max: usize) -> Vec<(i64, i64)> {
        let later = self.outdated_checkpoints.len().saturating_sub(max);
        let mut due = Vec::from_iter(self.outdated_checkpoints.drain(later..).map(|id| (id, 0)));
        for _ in 0..LEASE_TIMER_BUDGET {
            if due.len() == max {
                break;
            }
            let Some((at, id)) = self.checkpoints.pop_due(now) else {
                break;
            };
            let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.checkpoint_at == Some(at)) else {
                self.checkpoints.popped_stale();
                continue;
            };
            lease.checkpoint_at = None;
            let Some(left) = lease
                .expiry()
                .and_then(|expiry| expiry.checked_sub(now))
                .filter(|left| !left.is_zero())
            else {
                continue;
            };
            let remaining_s = seconds(left) + i64::from(left.subsec_nanos() > 0);
            if remaining_s < lease.ttl_s {
                due.push((id, remaining_s));
            } else {
                self.schedule_checkpoint(id, now);
            }
        }
        due
    }

    /// Gives a lease its TTL from `now` on.
    pub(crate) fn refresh(&mut self, id: i64, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        let expiry = now.saturating_add(lease.effective_ttl());
        lease.expiry = Some(expiry);
        match lease.wake_at {
            // The existing heap entry fires early, and is then pushed again with the later expiry.
            Some(at) if at <= expiry => {}
            Some(_) => {
                self.schedule_expiry(id);
                let leases = &self.leases;
                self.expiries
                    .mark_stale(|at, id| leases.get(&id).is_some_and(|lease| lease.wake_at == Some(at)));
            }
            None => self.schedule_expiry(id),
        }
    }

    fn schedule_expiry(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id)
            && let Some(expiry) = lease.expiry
        {
            lease.wake_at = Some(expiry);
            self.expiries.push(expiry, id);
        }
    }

    fn schedule_checkpoint(&mut self, id: i64, now: Duration) {
        let (Some(interval), Some(lease)) = (self.config.checkpoint_interval, self.leases.get_mut(&id)) else {
            return;
        };
        if lease.checkpoint_at.is_none() && lease.effective_ttl_s() > seconds(interval) {
            lease.checkpoint_at = Some(now + interval);
            self.checkpoints.push(now + interval, id);
        }
    }
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
