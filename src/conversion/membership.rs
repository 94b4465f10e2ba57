//! Determines the membership at the applied index of etcd's database, as etcd would at a restart.
//!
//! | storage version | member list | raft's voters and learners |
//! |---|---|---|
//! | 3.5 | the v2 store of the last snapshot, then the log | the last snapshot, then the log |
//! | 3.6 | the `members` bucket | the last snapshot, then the log |
//! | 3.7 | the `members` bucket | the `members` bucket |
//!
//! Under 3.5 the database is only a witness. Its buckets can lack promotions and updates, and after a restore by
//! etcdctl 3.4 they describe the old cluster, so that a live member can be in `members_removed`. Its `confState` lists
//! the old cluster after any restore, until the next change.
//!
//! ringd has one list for both columns, so a directory in which they differ is refused.

use super::error::MembershipError;
use super::etcd_database::EtcdDatabaseMetadata;
use super::membership_log::{self, ReplayedMembership};
use ringd_state_machine::state::legacy::V2Store;
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::wal::{ConfState, Entry};
use std::collections::{BTreeMap, BTreeSet};

/// The first storage version at which etcd builds raft's configuration from the `members` bucket.
const BUCKET_ONLY_VERSION: &str = "3.7";

/// The members, with their roles in raft, and the IDs of removed members.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Membership {
    pub members: BTreeMap<u64, Member>,
    pub removed: BTreeSet<u64>,
}

/// What an etcd directory records about its membership.
pub(super) struct MembershipSources<'a> {
    pub database: &'a EtcdDatabaseMetadata,
    /// The configuration of the last snapshot that the database has applied.
    pub conf_state: &'a ConfState,
    /// That snapshot's v2 store, which is empty unless etcd 3.5 relies on it.
    pub store: &'a V2Store,
    /// The entries after that snapshot that the database has applied.
    pub entries: &'a [Entry],
    /// Whether the database has also applied entries that the WAL lacks.
    pub is_database_ahead: bool,
}

impl MembershipSources<'_> {
    /// The membership, or why it cannot be determined.
    pub(super) fn resolve(&self) -> Result<Membership, MembershipError> {
        let database = self.database;
        if !self.conf_state.voters_outgoing.is_empty() || !self.conf_state.learners_next.is_empty() {
            return Err(MembershipError::JointConsensus);
        }
        let mut candidates = membership_log::replay(self.conf_state, self.store, self.entries, database)?;
        let mut ids = candidates.iter().flat_map(|candidate| candidate.listed.keys());
        if !database.members.is_empty() && !ids.any(|id| database.knows(*id)) {
            return Err(MembershipError::OtherCluster);
        }
        if database.storage_version >= MinorVersion::parse_short(BUCKET_ONLY_VERSION) {
            return Membership::new(database.members.clone(), database.removed.clone());
        }
        let best = candidates.iter().map(|candidate| self.agreement(candidate)).max();
        candidates.retain(|candidate| Some(self.agreement(candidate)) == best);
        let mut results = candidates.into_iter().map(|candidate| self.complete(candidate));
        let first = results.next().unwrap_or_else(|| Ok(Membership::default()));
        if results.all(|other| other == first) {
            first
        } else {
            Err(MembershipError::Ambiguous)
        }
    }

    /// How well the database confirms a candidate: by its `confState`, and then by the roles and URLs in its bucket.
    fn agreement(&self, candidate: &ReplayedMembership) -> (bool, usize) {
        let rows = candidate.listed.values().filter_map(|member| {
            let row = self.database.members.get(&member.id)?;
            Some(usize::from(row.is_learner == member.is_learner) + usize::from(row.peer_urls == member.peer_urls))
        });
        (candidate.is_learner == self.database.is_learner, rows.sum())
    }

    /// Combines the result of the log with the database.
    fn complete(&self, mut replayed: ReplayedMembership) -> Result<Membership, MembershipError> {
        let database = self.database;
        if self.is_database_ahead {
            self.apply_missing_changes(&mut replayed);
        }
        let lists_bucket = database.storage_version.is_some();
        let mut members = BTreeMap::new();
        for (id, is_learner) in replayed.is_learner {
            let listed = match (replayed.listed.remove(&id), database.members.get(&id)) {
                (Some(listed), row) if !lists_bucket => with_attributes(listed, row),
                (_, Some(row)) => row.clone(),
                (_, None) => return Err(MembershipError::NotInDatabase(id)),
            };
            // The opposite mismatch is a promotion that 3.5 left out of the bucket, which 3.6 repairs at startup.
            if is_learner && !listed.is_learner {
                return Err(MembershipError::UpdatedLearner(id));
            }
            members.insert(id, Member { is_learner, ..listed });
        }
        replayed.removed.extend(&database.removed);
        let is_stale = |id: &&u64| !members.contains_key(id) && !replayed.removed.contains(id);
        match database.members.keys().find(is_stale).filter(|_| lists_bucket) {
            Some(id) => Err(MembershipError::NotInRaft(*id)),
            None => Membership::new(members, replayed.removed),
        }
    }

    /// Takes the effect of the entries that the WAL lacks from the database's `confState`. One that contradicts the log
    /// or the buckets dates from before a restore, and so shows that nothing has changed since.
    fn apply_missing_changes(&self, replayed: &mut ReplayedMembership) {
        let database = self.database;
        let roles = &self.database.is_learner;
        let is_known = |id| database.members.contains_key(id) || replayed.listed.contains_key(id);
        let is_explained = |id| roles.contains_key(id) || database.removed.contains(id);
        if roles.is_empty() || !roles.keys().all(is_known) || !replayed.listed.keys().all(is_explained) {
            return;
        }
        replayed.is_learner.clone_from(roles);
    }
}

/// Completes a member of etcd 3.5 from its row in the database, which etcd 3.6 keeps current at any cluster version.
fn with_attributes(mut member: Member, row: Option<&Member>) -> Member {
    if let Some(row) = row.filter(|row| member.client_urls.is_empty() && !row.client_urls.is_empty()) {
        member.name.clone_from(&row.name);
        member.client_urls.clone_from(&row.client_urls);
    }
    member
}

impl Membership {
    /// A member of raft's configuration stays one, even if `removed` has its ID.
    fn new(members: BTreeMap<u64, Member>, mut removed: BTreeSet<u64>) -> Result<Membership, MembershipError> {
        removed.retain(|id| !members.contains_key(id));
        if let Some(member) = members.values().find(|member| member.peer_urls.is_empty()) {
            return Err(MembershipError::NotInDatabase(member.id));
        }
        if members.values().all(|member| member.is_learner) {
            return Err(MembershipError::NoVoter);
        }
        Ok(Membership { members, removed })
    }

    pub(super) fn conf_state(&self) -> ConfState {
        let ids = |is_learner| {
            let members = self.members.values().filter(|member| member.is_learner == is_learner);
            members.map(|member| member.id).collect()
        };
        ConfState {
            voters: ids(false),
            learners: ids(true),
            ..Default::default()
        }
    }
}
