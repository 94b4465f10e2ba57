//! The last known profile of each member.

use crate::mailbox::profile::{MemberRole, Profile};
use ringd_state_machine::state::alarm::Alarms;
use ringd_state_machine::state::members::{Member, Members};
use std::collections::BTreeMap;
use std::time::Duration;

/// This member's profile, and those that its peers have reported.
pub(super) struct Profiles {
    pub own: Profile,
    /// Each peer's profile and when it arrived. Only current members have an entry.
    peers: BTreeMap<u64, (Profile, Duration)>,
}

impl Profiles {
    pub(super) fn new(own: Profile) -> Profiles {
        let peers = BTreeMap::new();
        Profiles { own, peers }
    }

    pub(super) fn insert(&mut self, profile: Profile, members: &Members, now: Duration) {
        if profile.id != self.own.id && members.get(profile.id).is_some() {
            self.peers.insert(profile.id, (profile, now));
        }
    }

    /// Forgets the members that were removed.
    pub(super) fn retain(&mut self, members: &Members) {
        self.peers.retain(|id, _| members.get(*id).is_some());
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &Profile> {
        self.peers.values().map(|(profile, _)| profile)
    }

    /// Whether any member is known to have turned on a membership flag, such as `--learner-role`.
    pub(super) fn has_flags(&self) -> bool {
        self.own.has_flags() || self.peers().any(Profile::has_flags)
    }

    /// Whether member `id` must get neither a vote nor the leadership (safety rule 29).
    pub(super) fn is_unfit(&self, id: u64, alarms: &Alarms) -> bool {
        alarms.names(id) || self.get(id).is_some_and(Profile::is_unfit)
    }

    /// The last known profile of member `id`, however old.
    pub(super) fn get(&self, id: u64) -> Option<&Profile> {
        let peer = self.peers.get(&id).map(|(profile, _)| profile);
        peer.or((id == self.own.id).then_some(&self.own))
    }

    /// A peer's last profile, and when it arrived.
    pub(super) fn last(&self, id: u64) -> Option<&(Profile, Duration)> {
        self.peers.get(&id)
    }

    /// A peer's profile, if it was reported at or after `since`.
    pub(super) fn reported_since(&self, id: u64, since: Duration) -> Option<&Profile> {
        let (profile, at) = self.peers.get(&id)?;
        (*at >= since).then_some(profile)
    }

    pub(super) fn role(&self, member: &Member) -> MemberRole {
        MemberRole::of(member, self.get(member.id))
    }

    /// The ID of a voter whose profile is known and satisfies `predicate`.
    pub(super) fn find_voter(&self, members: &Members, predicate: impl Fn(&Profile) -> bool) -> Option<u64> {
        let mut voters = members.voters().map(|voter| voter.id);
        voters.find(|id| self.get(*id).is_some_and(&predicate))
    }

    /// The ID of a voter that runs etcd.
    pub(super) fn etcd_voter(&self, members: &Members) -> Option<u64> {
        self.find_voter(members, |profile| profile.is_etcd)
    }
}
