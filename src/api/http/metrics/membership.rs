//! The metrics of member roles and automatic membership changes. They exist only while some member sets a membership
//! flag, such as `--learner-role`.

use ringd_log_core::mailbox::messages::Status;
use ringd_log_core::mailbox::profile::{AutopilotCounts, MemberRole};
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::MetricsText;
use ringd_state_machine::state::members::Member;

pub(super) fn put(text: &mut MetricsText, status: &Status) {
    let membership = &status.membership;
    if !membership.is_in_use() && membership.actions == AutopilotCounts::default() {
        return;
    }
    let role_of = |member: &Member| MemberRole::of(member, membership.profile(member.id));
    let own = status.members.iter().find(|member| member.id == membership.own.id);
    text.family(
        "ringd_member_role",
        Gauge,
        "1 for this member's role, 0 for the others.",
    );
    for role in MemberRole::ALL {
        text.series(&[("role", role.name())], f64::from(own.map(role_of) == Some(role)));
    }
    text.family("ringd_cluster_members", Gauge, "Members of the cluster, by role.");
    for role in MemberRole::ALL {
        let members = status.members.iter().filter(|member| role_of(member) == role);
        text.series(&[("role", role.name())], members.count() as f64);
    }
    let priority = f64::from(membership.own.leader_priority);
    text.single(
        "ringd_leader_priority",
        Gauge,
        "This member's leader priority.",
        priority,
    );
    let help = "Automatic actions that this member has started as the leader.";
    text.family("ringd_membership_actions_total", Counter, help);
    for (action, count) in [
        ("promote_learner", membership.actions.learner_promotions),
        ("remove_voter", membership.actions.voter_removals),
        ("promote_standby", membership.actions.standby_promotions),
        ("transfer_leadership", membership.actions.leader_transfers),
    ] {
        text.series(&[("action", action)], count as f64);
    }
}
