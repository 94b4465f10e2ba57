//! Turns cluster features on while every member supports them, and off when one does not.
//!
//! Members advertise their features when they open a stream. The leader changes the set by a `ConfChange` that updates
//! its own record, which etcd and older releases apply as an update without effect. Adding a member turns all features
//! off at that entry's index, until the new member has advertised its own.
//!
//! A member that has run as etcd or an older release may have lost the set while the others kept it. It then proposes
//! the set again.
//!
//! The `ConfChange` has `clusterFeatures` in its context. The context lists the members too, and the entry is ignored
//! if another member has been added by then. The set is stored as `features` in every member's JSON, so checkpoints and
//! snapshots have it; etcd and 0.1.0 ignore that field. If a member restarts with an older program, the others stop
//! using the features that it lacks as soon as it connects, and the leader then turns those features off.

pub(crate) mod exclusion;
mod wiring;

use ringd_state_machine::state::features::{ClusterFeature, FeatureSet};
use ringd_state_machine::state::members::Members;
use std::collections::BTreeMap;
use std::time::Duration;

/// The features that each member supports.
pub(crate) struct FeatureSupport {
    own: FeatureSet,
    /// The last advertisement of each peer, which outlasts its connection.
    peers: BTreeMap<u64, FeatureSet>,
    /// Since when this follower has lacked features that all members support.
    lacking_since: Option<Duration>,
}

impl FeatureSupport {
    pub(super) fn new(own: FeatureSet) -> FeatureSupport {
        let peers = BTreeMap::new();
        FeatureSupport {
            own,
            peers,
            lacking_since: None,
        }
    }

    /// Records the features that a peer has advertised.
    fn advertised(&mut self, id: u64, features: FeatureSet, members: &Members) {
        self.peers.retain(|id, _| !members.is_removed(*id));
        self.peers.insert(id, features);
    }

    /// Whether this member supports a feature.
    fn has(&self, feature: ClusterFeature) -> bool {
        self.own.contains(feature)
    }

    /// Whether a peer supports a feature; `None` until it has advertised its features.
    pub(crate) fn supports(&self, id: u64, feature: ClusterFeature) -> Option<bool> {
        self.peers.get(&id).map(|features| features.contains(feature))
    }

    /// Whether any peer has advertised features without this one.
    pub(crate) fn is_lacked_by_any(&self, feature: ClusterFeature) -> bool {
        self.peers.values().any(|features| !features.contains(feature))
    }

    /// The features to use. A member that was replaced in place by an older one lacks some before the log says so.
    pub(crate) fn usable(&self, members: &Members) -> FeatureSet {
        self.common(members, FeatureSet::ALL).intersection(members.features())
    }

    /// The features that the leader `own_id` must turn on, and no others; `None` if the log has exactly those.
    fn change(&self, members: &Members, own_id: u64) -> Option<FeatureSet> {
        let mut peers = members.iter().filter(|member| member.id != own_id).peekable();
        let are_all_known = peers.peek().is_some() && peers.all(|member| self.peers.contains_key(&member.id));
        let wanted = self.common(
            members,
            if are_all_known {
                FeatureSet::ALL
            } else {
                members.features()
            },
        );
        (wanted != members.features()).then_some(wanted)
    }

    /// On a follower: the features to propose, because the leader has not turned them on for `patience`.
    fn repair(&mut self, members: &Members, own_id: u64, patience: Duration, now: Duration) -> Option<FeatureSet> {
        let current = members.features();
        let wanted = (self.change(members, own_id)).filter(|wanted| wanted.intersection(current) == current);
        self.lacking_since = wanted.map(|_| self.lacking_since.unwrap_or(now));
        self.lacking_since.take_if(|since| now >= *since + patience).and(wanted)
    }

    /// The subset of `features` that no member is known to lack.
    fn common(&self, members: &Members, features: FeatureSet) -> FeatureSet {
        let advertised = members.iter().filter_map(|member| self.peers.get(&member.id).copied());
        advertised.fold(features.intersection(self.own), FeatureSet::intersection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_state_machine::state::members::Member;

    #[test]
    fn features_follow_the_least_capable_member() {
        let all = FeatureSet::ALL;
        let none = FeatureSet::NONE;
        let mut members = Members::default();
        let mut support = FeatureSupport::new(all);
        let member = |id| Member {
            id,
            ..Member::default()
        };
        (1..=3).for_each(|id| members.add(member(id)));
        support.advertised(2, all, &members);
        assert_eq!(support.change(&members, 1), None, "member 3 is unknown");
        support.advertised(3, all, &members);
        assert_eq!(
            (support.change(&members, 1), support.usable(&members)),
            (Some(all), none)
        );
        let mut repair = |now| support.repair(&members, 1, Duration::from_secs(2), Duration::from_secs(now));
        assert_eq!([10, 11, 12, 13].map(&mut repair), [None, None, Some(all), None]);
        members.set_features(all);
        assert_eq!((support.change(&members, 1), support.usable(&members)), (None, all));
        assert_eq!(
            FeatureSupport::new(all).change(&members, 1),
            None,
            "a restarted leader keeps them"
        );

        support.advertised(3, none, &members);
        assert_eq!(
            (support.change(&members, 1), support.usable(&members)),
            (Some(none), none)
        );
        members.remove(3);
        assert_eq!(support.usable(&members), all);
        members.add(member(4));
        assert_eq!((members.features(), support.change(&members, 1)), (none, None));
    }
}
