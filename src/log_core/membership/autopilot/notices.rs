//! Logs the members' roles, and the conditions that limit automatic membership changes, each when it first occurs.

use super::plan::AutopilotObstacle;
use super::profiles::Profiles;
use crate::mailbox::profile::{MemberRole, Profile};
use ringd_config::membership::LearnerRole;
use ringd_state_machine::state::members::Members;
use std::collections::BTreeMap;

/// The member roles and the limitations of automatic membership changes already logged, so that each is logged once.
#[derive(Default)]
pub(super) struct LoggedMembershipNotices {
    /// Each member's role and leader priority.
    roles: BTreeMap<u64, (MemberRole, u32)>,
    limitations: Vec<&'static str>,
}

impl LoggedMembershipNotices {
    pub(super) fn log_roles(&mut self, members: &Members, profiles: &Profiles) {
        self.roles.retain(|id, _| members.get(*id).is_some());
        for member in members.iter() {
            let Some(profile) = profiles.get(member.id) else {
                continue;
            };
            let role = profiles.role(member);
            let priority = profile.leader_priority;
            if self.roles.insert(member.id, (role, priority)) != Some((role, priority)) {
                tracing::info!(
                    member = format!("{:x}", member.id),
                    name = member.name,
                    role = role.name(),
                    "leader-priority" = priority,
                    "member role"
                );
            }
        }
    }

    /// Logs new limitations of automatic membership changes. `obstacle` is the one that blocks the leader's next
    /// change.
    pub(super) fn log_limitations(
        &mut self,
        members: &Members,
        profiles: &Profiles,
        obstacle: Option<AutopilotObstacle>,
    ) {
        let current = || limitations(members, profiles).chain(obstacle);
        for (message, member) in current().filter(|(message, _)| !self.limitations.contains(message)) {
            tracing::warn!(member = format!("{member:x}"), "{message}");
        }
        self.limitations.clear();
        self.limitations.extend(current().map(|(message, _)| message));
    }
}

/// Logs that a peer's `profile` reports other space than its `previous` one.
pub(super) fn log_space(profile: &Profile, previous: Option<&Profile>, members: &Members) {
    let has_changed = profile.space.lacks != previous.and_then(|previous| previous.space.lacks);
    let Some(peer) = members.get(profile.id).filter(|_| has_changed) else {
        return;
    };
    let member = format!("{:x}", peer.id);
    match profile.space.lacks {
        Some(lacks) => tracing::warn!(
            member,
            name = peer.name,
            cause = lacks.cause(),
            "peer is out of space; passing it over for promotion and leadership"
        ),
        None => tracing::info!(member, name = peer.name, "peer has space again"),
    }
}

/// The limitations of membership features that come from members running etcd or having mismatched flags, each with a
/// member that causes it.
fn limitations(members: &Members, profiles: &Profiles) -> impl Iterator<Item = AutopilotObstacle> {
    let own = profiles.own;
    let etcd = profiles.etcd_voter(members);
    let has_role = |role| members.iter().any(|member| profiles.role(member) == role);
    let has_priority = profiles.find_voter(members, |voter| voter.leader_priority > 0);
    let is_voter = members.voters().any(|voter| voter.id == own.id);
    let conditions = [
        (
            "standby replacement is off while a voter runs etcd",
            etcd.filter(|_| has_role(MemberRole::Standby)),
        ),
        (
            "leader preference is off while a voter runs etcd",
            has_priority.and(etcd),
        ),
        (
            "a voter runs etcd, which does not refuse to promote a read-only replica",
            etcd.filter(|_| has_role(MemberRole::ReadOnly)),
        ),
        (
            "a voter runs etcd or lacks --auto-promote-learners; automatic promotion is off while it leads",
            profiles.find_voter(members, |voter| own.promotes_learners && !voter.promotes_learners),
        ),
        (
            "a voter runs etcd or lacks --add-members-as-learners; requests that it receives can add voters",
            profiles.find_voter(members, |voter| own.adds_learners && !voter.adds_learners),
        ),
        (
            "ignoring --learner-role=read-only: this member is a voter; remove it and add it again as a learner",
            (is_voter && own.learner_role == Some(LearnerRole::ReadOnly)).then_some(own.id),
        ),
    ];
    conditions
        .into_iter()
        .filter_map(|(message, member)| Some((message, member?)))
}
