//! Member profiles: the membership flags and the space of each member, as the other members learn them.
//!
//! A profile is neither replicated nor stored. The member is its only source, and peers poll it
//! (`api::peers::profiles`).

use ringd_config::membership::{LearnerRole, MembershipConfig};
use ringd_state_machine::state::members::Member;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a member can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SpaceShortage {
    /// The WAL or the page file cannot grow.
    Disk,
    /// `--quota-backend-bytes`.
    Quota,
    /// The key index's share of `--memory-budget`.
    Index,
}

impl SpaceShortage {
    /// The shortage in words, for logs and errors.
    pub fn cause(self) -> &'static str {
        match self {
            SpaceShortage::Disk => "its disk is full, or its page file is at the limit for its --quota-backend-bytes",
            SpaceShortage::Quota => "its data exceeds its --quota-backend-bytes",
            SpaceShortage::Index => "its key index exceeds its share of --memory-budget",
        }
    }
}

/// A condition that keeps an intact member from serving as well as the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    Space(SpaceShortage),
    /// Apply has made no progress for as long as a request may take.
    Stalled,
    /// A serve core is stuck.
    Stuck,
}

impl Impairment {
    /// The impairment in words, for logs and probes.
    pub fn describe(self) -> &'static str {
        match self {
            Impairment::Space(shortage) => shortage.cause(),
            Impairment::Stalled => "its apply is stalled",
            Impairment::Stuck => "one of its serve cores is stuck",
        }
    }
}

/// A member's space. etcd and older releases report none, which gives the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SpaceReport {
    /// What the member has run out of.
    pub lacks: Option<SpaceShortage>,
    /// Whether the member has stopped applying entries because its index is full.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// The last entry whose data `lacks` accounts for.
    pub applied_index: u64,
    /// The member's quota.
    pub quota_bytes: Option<u64>,
    /// The key index's share of the member's memory budget.
    pub index_bytes_max: Option<u64>,
    /// Whether the member has raised NOSPACE by itself, and will disarm it.
    pub owns_alarm: bool,
    /// Whether the member's `--max-request-bytes` exceeds `LARGE_WRITE_BYTES`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_large_writes: bool,
    /// The largest write that the member's volumes can hold. It is measured only while any member takes large writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_bytes_max: Option<u64>,
}

impl SpaceReport {
    /// The member's limit that a store of `size` bytes, with a key index of `index_bytes`, has reached.
    pub(crate) fn exceeded_by(&self, size: u64, index_bytes: u64) -> Option<SpaceShortage> {
        if self.quota_bytes.is_some_and(|quota| size >= quota) {
            return Some(SpaceShortage::Quota);
        }
        let is_full = self.index_bytes_max.is_some_and(|max| index_bytes >= max);
        is_full.then_some(SpaceShortage::Index)
    }
}

/// The membership flags and the space of one member. Peers exchange it as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Profile {
    /// The member's ID.
    pub id: u64,
    /// `--initial-cluster-state=auto`. The flag causes polls of profiles only while the member is a learner.
    pub assembles: bool,
    /// `--learner-role`. It has no effect once the member is a voter.
    pub learner_role: Option<LearnerRole>,
    /// `--standby-delay`, in milliseconds.
    pub standby_delay_ms: u64,
    /// `--leader-priority`.
    pub leader_priority: u32,
    /// `--add-members-as-learners`.
    pub adds_learners: bool,
    /// `--auto-promote-learners`.
    pub promotes_learners: bool,
    /// Whether the member would give up leadership if it got it, as when it is shutting down or impaired.
    pub declines_leadership: bool,
    /// The member's space.
    pub space: SpaceReport,
    /// Whether the member responds without a profile, as etcd does.
    #[serde(skip)]
    pub is_etcd: bool,
}

impl Profile {
    /// The profile that member `id` reports to its peers, taken from `config`.
    pub(crate) fn new(id: u64, config: &MembershipConfig) -> Profile {
        Profile {
            id,
            assembles: config.assembles,
            learner_role: config.learner_role,
            standby_delay_ms: u64::try_from(config.standby_delay.as_millis()).unwrap_or(u64::MAX),
            leader_priority: config.leader_priority,
            adds_learners: config.adds_learners,
            promotes_learners: config.promotes_learners,
            ..Profile::default()
        }
    }

    /// Whether the member has turned on any membership flag, such as `--learner-role` or `--leader-priority`.
    pub fn has_flags(&self) -> bool {
        self.learner_role.is_some() || self.leader_priority > 0 || self.adds_learners || self.promotes_learners
    }

    /// Whether the other members need this profile, so that it must be polled.
    pub fn is_announced(&self) -> bool {
        self.has_flags() || self.is_unfit() || self.space.owns_alarm || self.space.takes_large_writes
    }

    /// Whether the member's own report rules it out for a vote or the leadership.
    pub(crate) fn is_unfit(&self) -> bool {
        self.declines_leadership || self.space.lacks.is_some()
    }
}

/// A member's function in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// Votes, and may lead.
    Voter,
    /// A learner without `--learner-role`, or one whose profile is unknown.
    Learner,
    /// A learner that replaces an unreachable voter.
    Standby,
    /// A read-only replica: a learner that serves reads and is never promoted.
    ReadOnly,
}

impl MemberRole {
    /// All member roles.
    pub const ALL: [MemberRole; 4] = [Self::Voter, Self::Learner, Self::Standby, Self::ReadOnly];

    /// The role of `member`, given its profile if it is known.
    pub fn of(member: &Member, profile: Option<&Profile>) -> MemberRole {
        match profile.and_then(|profile| profile.learner_role) {
            _ if !member.is_learner => MemberRole::Voter,
            None => MemberRole::Learner,
            Some(LearnerRole::Standby) => MemberRole::Standby,
            Some(LearnerRole::ReadOnly) => MemberRole::ReadOnly,
        }
    }

    /// The role's name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
            MemberRole::Standby => "standby",
            MemberRole::ReadOnly => "read-only",
        }
    }
}

/// Counts of the automatic membership changes and leadership transfers that this member has started as the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutopilotCounts {
    /// Automatic promotions of learners that have no `--learner-role`.
    pub learner_promotions: u64,
    /// Removals of unreachable voters.
    pub voter_removals: u64,
    /// Promotions of standby learners in place of removed voters.
    pub standby_promotions: u64,
    /// Leadership transfers to a voter with a higher priority.
    pub leader_transfers: u64,
}

/// The members' profiles and the counts of automatic membership changes, as part of a member's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipStatus {
    /// This member's profile.
    pub own: Profile,
    /// The last known profiles of the other members, by ID.
    pub peers: BTreeMap<u64, Profile>,
    /// The IDs of former members.
    pub removed: Vec<u64>,
    /// This member's `--max-learners`.
    pub learners_max: usize,
    /// Counts of the automatic membership changes and leadership transfers so far.
    pub actions: AutopilotCounts,
}

impl MembershipStatus {
    /// The profile of member `id`, if it is known.
    pub fn profile(&self, id: u64) -> Option<&Profile> {
        self.peers.get(&id).or((id == self.own.id).then_some(&self.own))
    }

    /// Whether any member is known to take large writes.
    pub fn takes_large_writes(&self) -> bool {
        let mut profiles = self.peers.values().chain([&self.own]);
        profiles.any(|profile| profile.space.takes_large_writes)
    }

    /// Whether any member is known to have turned on a membership flag, such as `--learner-role`.
    pub fn is_in_use(&self) -> bool {
        self.own.has_flags() || self.peers.values().any(Profile::has_flags)
    }
}
