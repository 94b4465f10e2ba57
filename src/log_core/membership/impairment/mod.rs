//! Decides whether an impaired member leaves service, and whether a limit is the member's or the cluster's (rule 69).
//!
//! Both answers come from the other voters' profiles, which are polled once after each connection, and continuously
//! while any member is impaired.
//!
//! * A limit is the cluster's if the voters with more room form no quorum. Only then does it refuse writes. The last
//!   known profiles decide that, so that members with equal limits refuse the first write that exceeds them.
//! * The member leaves service only while profiles from after the impairment began show a healthy quorum. Members that
//!   fail together therefore stay, or return with the next poll, and serve the deletions that cure them.

pub(super) mod paused;
mod wiring;

use crate::mailbox::profile::{Impairment, Profile, SpaceReport, SpaceShortage};
use crate::space::{LimitScope, LimitScopes};
use ringd_injected_bugs::is_injected;
use std::time::Duration;

/// How long a connected peer's profile is awaited.
const PROFILE_WAIT: Duration = Duration::from_secs(2);
/// How long a profile shows that its member is healthy.
const PROFILE_AGE_MAX: Duration = Duration::from_secs(5);
/// How long a member must have had space before it returns. A nearly full member has some after each checkpoint.
const SPACE_STABLE_TIME: Duration = Duration::from_secs(5);
/// A peer has more room only if its limit is higher by 1/N. Equal machines differ a little in their memory.
const LIMIT_MARGIN: u64 = 16;

/// The last known state of another voter.
#[derive(Clone, Copy)]
pub(crate) struct PeerFacts<'a> {
    pub connected_since: Option<Duration>,
    /// Its last profile, and when that arrived.
    pub profile: Option<&'a (Profile, Duration)>,
}

impl<'a> PeerFacts<'a> {
    /// Whether the peer has reported nothing since it connected. It may have restarted with other limits.
    fn needs_poll(self) -> bool {
        let is_unreported = |since| self.profile.is_none_or(|(_, at)| *at < since);
        self.connected_since.is_some_and(is_unreported)
    }

    /// Only etcd reports no limit on its index.
    fn is_etcd(self) -> bool {
        self.profile
            .is_some_and(|(profile, _)| profile.space.index_bytes_max.is_none())
    }

    /// The peer's profile, if the peer is connected and has reported recently, and not before `since`.
    fn current(self, since: Duration, now: Duration) -> Option<&'a Profile> {
        let (profile, at) = self.profile?;
        (self.connected_since.is_some() && since <= *at && now <= *at + PROFILE_AGE_MAX).then_some(profile)
    }

    /// Whether the peer can store more after this member, whose report is `own`, has reached `limit`.
    fn has_more_room(self, own: &SpaceReport, limit: SpaceShortage, now: Duration) -> bool {
        let Some((Profile { space, .. }, _)) = self.profile else {
            // A member that restarts with a lower limit must not raise an alarm before it has polled this peer.
            return self.connected_since.is_none_or(|since| now < since + PROFILE_WAIT);
        };
        let exceeds = |peer: Option<u64>, own: Option<u64>| {
            own.is_some_and(|own| peer.is_none_or(|peer| peer - peer / LIMIT_MARGIN >= own))
        };
        let is_higher = match limit {
            SpaceShortage::Disk => true,
            // etcd reports no limits, and most likely has the same quota.
            SpaceShortage::Quota => !self.is_etcd() && exceeds(space.quota_bytes, own.quota_bytes),
            SpaceShortage::Index => exceeds(space.index_bytes_max, own.index_bytes_max),
        };
        is_higher && space.lacks.is_none() && !space.owns_alarm
    }
}

/// This member's condition, and that of the other voters.
pub(crate) struct ImpairmentFacts<Peers> {
    pub cause: Option<Impairment>,
    pub space: SpaceReport,
    pub peers: Peers,
    /// The quorum of all voters.
    pub quorum: usize,
    pub now: Duration,
}

impl<'a, Peers: Iterator<Item = PeerFacts<'a>> + Clone> ImpairmentFacts<Peers> {
    fn count(&self, holds: impl Fn(PeerFacts<'a>) -> bool) -> usize {
        self.peers.clone().filter(|peer| holds(*peer)).count()
    }

    /// Whether a quorum of the others has reported since `since` that it is fit, and satisfies `holds`.
    fn has_healthy_quorum(&self, since: Duration, holds: impl Fn(PeerFacts<'a>, &Profile) -> bool) -> bool {
        let is_healthy = |peer: PeerFacts<'a>| {
            let profile = peer.current(since, self.now);
            profile.is_some_and(|profile| !profile.is_unfit() && holds(peer, profile))
        };
        self.count(is_healthy) >= self.quorum
    }

    fn scope(&self, limit: SpaceShortage, since: Option<Duration>) -> LimitScope {
        let has_room = |peer: PeerFacts<'a>| peer.has_more_room(&self.space, limit, self.now);
        if self.count(has_room) < self.quorum || is_injected!(ImposesOwnLimit) {
            return LimitScope::Cluster;
        }
        let Some(since) = since else {
            return LimitScope::Unconfirmed;
        };
        let is_awaited =
            |peer: PeerFacts<'a>| peer.connected_since.is_some() && peer.current(since, self.now).is_none();
        if self.has_healthy_quorum(since, |peer, _| has_room(peer)) {
            LimitScope::DispensableMember
        } else if self.now < since + PROFILE_WAIT && self.count(is_awaited) > 0 {
            LimitScope::Unconfirmed
        } else {
            LimitScope::NeededMember
        }
    }

    /// Whether every quorum includes a peer with a full disk.
    fn are_peers_full(&self) -> bool {
        let has_space = |peer: PeerFacts<'a>| {
            let profile = peer.current(Duration::ZERO, self.now);
            profile.is_none_or(|profile| profile.space.lacks != Some(SpaceShortage::Disk))
        };
        self.count(has_space) + 1 < self.quorum
    }

    /// The largest write that enough connected peers for a quorum can hold, if their volumes limit it.
    fn peers_write_bytes_max(&self) -> Option<u64> {
        let limit = |peer: PeerFacts<'a>| peer.current(Duration::ZERO, self.now)?.space.write_bytes_max;
        let has_quorum = |bytes: &u64| {
            let holds =
                |peer: PeerFacts<'a>| peer.connected_since.is_some() && limit(peer).is_none_or(|max| max >= *bytes);
            self.count(holds) + 1 >= self.quorum
        };
        let largest = self.peers.clone().filter_map(limit).filter(has_quorum).max();
        largest.filter(|_| !has_quorum(&u64::MAX))
    }
}

/// Follows an impairment from its beginning to the member's return.
#[derive(Default)]
pub(crate) struct ImpairmentTracker {
    /// When this member began to ask its peers.
    since: Option<Duration>,
    /// When this member last had an impairment.
    impaired_at: Duration,
    /// Why this member is out of service.
    cause: Option<Impairment>,
}

impl ImpairmentTracker {
    /// Returns why the member is out of service, if it is, and the scopes of its limits.
    fn update<'a>(
        &mut self,
        facts: &ImpairmentFacts<impl Iterator<Item = PeerFacts<'a>> + Clone>,
    ) -> (Option<Impairment>, LimitScopes) {
        let now = facts.now;
        if facts.cause.is_some() {
            self.impaired_at = now;
        }
        let since = self.since.unwrap_or(now);
        self.since = (facts.cause.or(self.cause).is_some() || facts.space.owns_alarm).then_some(since);

        let is_ahead = |profile: &Profile| profile.space.applied_index > facts.space.applied_index;
        let is_recovering = |cause: &Impairment| {
            matches!(cause, Impairment::Space(_)) && now < self.impaired_at + SPACE_STABLE_TIME
                || facts.has_healthy_quorum(since, |_, profile| is_ahead(profile))
        };
        let is_dispensable = |cause: &Impairment| match cause {
            Impairment::Space(limit) => facts.scope(*limit, self.since) == LimitScope::DispensableMember,
            // A slow entry stalls all members, and one notices first. So the others must be ahead of this member.
            Impairment::Stalled if self.cause.is_none() => {
                facts.has_healthy_quorum(since, |_, profile| profile.is_etcd || is_ahead(profile))
            }
            Impairment::Stalled | Impairment::Stuck => facts.has_healthy_quorum(since, |_, _| true),
        };
        let cause = facts.cause.or(self.cause.filter(is_recovering)).filter(is_dispensable);
        assert!(
            cause.is_none() || facts.has_healthy_quorum(since, |_, _| true),
            "safety rule 69: a member leaves service only while a quorum of the others is healthy"
        );
        match (std::mem::replace(&mut self.cause, cause), cause, facts.cause) {
            (None, Some(cause), _) => tracing::warn!(
                cause = cause.describe(),
                "this member is out of service; sending its clients to the others"
            ),
            (Some(_), None, None) => tracing::info!("this member is back in service"),
            (Some(_), None, Some(cause)) => tracing::warn!(
                cause = cause.describe(),
                "this member is back in service, because the others form no healthy quorum"
            ),
            _ => {}
        }
        let scopes = LimitScopes {
            disk: facts.scope(SpaceShortage::Disk, self.since),
            quota: facts.scope(SpaceShortage::Quota, self.since),
            index: facts.scope(SpaceShortage::Index, self.since),
            are_peers_full: facts.are_peers_full(),
            has_etcd_voter: facts.count(PeerFacts::is_etcd) > 0,
            peers_write_bytes_max: facts.peers_write_bytes_max(),
        };
        (cause, scopes)
    }
}
