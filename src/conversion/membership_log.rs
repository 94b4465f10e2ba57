//! Replays the membership changes in etcd's log.
//!
//! The log also holds the changes that every member rejected, and the outcome of two kinds depends on what the
//! directory does not record:
//!
//! * Adding a learner depends on `--max-learners`. The database shows whether an ID was ever accepted. But an ID is a
//!   hash of the URLs and the second, so several entries can add the same one, in different roles.
//! * Older releases clear `isLearner` in the member list, though not in raft, when they update a learner's URLs.
//!
//! So a replay follows both outcomes of such an entry, and the caller chooses among the results.

use super::error::MembershipError;
use super::etcd_database::EtcdDatabaseMetadata;
use crate::limits::MEMBERSHIP_CANDIDATES_MAX;
use raft::eraftpb::{ConfChange, EntryType};
use ringd_log_core::consensus::convert::kind;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_proto::membershippb::ClusterMemberAttrSetRequest;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::legacy::V2Store;
use ringd_state_machine::state::members::Member;
use ringd_storage::wal::{ConfState, Entry};
use ringd_wire_format::bounded;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// A membership that the log can lead to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ReplayedMembership {
    /// etcd's member list, against which it validates changes.
    pub listed: BTreeMap<u64, Member>,
    /// The role of each member in raft.
    pub is_learner: BTreeMap<u64, bool>,
    pub removed: BTreeSet<u64>,
}

#[derive(Deserialize)]
struct ConfChangeContext {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

/// A log entry that concerns a member.
enum MemberEntry {
    Add(Member),
    Promote,
    Update(Vec<String>),
    Remove,
    Publish(ClusterMemberAttrSetRequest),
}

/// The request of an entry in which a member publishes its name and client URLs.
pub(super) fn published_attributes(entry: &Entry) -> Option<ClusterMemberAttrSetRequest> {
    let mut request = InternalRaftRequest::default();
    decode_entry(&entry.data, &mut request).ok()?;
    request.cluster_member_attr_set.map(|request| *request)
}

/// The entries that concern a member, each with that member's ID.
fn decode(entries: &[Entry]) -> Result<Vec<(u64, MemberEntry)>, MembershipError> {
    let mut decoded = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
        if entry.kind != EntryType::EntryConfChange as u64 {
            let request = published_attributes(entry);
            decoded.extend(request.map(|request| (request.member_id, MemberEntry::Publish(request))));
            continue;
        }
        let malformed = |problem: String| MembershipError::InvalidChange {
            index: entry.index,
            problem,
        };
        let change = bounded::decode::<ConfChange>(entry.data.clone()).map_err(|error| malformed(error.to_string()))?;
        let id = change.node_id;
        if id == 0 {
            continue;
        }
        if change.change_type == kind::REMOVE {
            decoded.push((id, MemberEntry::Remove));
            continue;
        }
        let ConfChangeContext { member, is_promote } =
            serde_json::from_slice(&change.context).map_err(|error| malformed(error.to_string()))?;
        let is_learner = change.change_type == kind::ADD_LEARNER;
        let change = match change.change_type {
            kind::ADD if is_promote => MemberEntry::Promote,
            kind::ADD | kind::ADD_LEARNER => MemberEntry::Add(Member {
                id,
                is_learner,
                ..member
            }),
            kind::UPDATE => MemberEntry::Update(member.peer_urls),
            other => return Err(malformed(format!("unknown type {other}"))),
        };
        decoded.push((id, change));
    }
    Ok(decoded)
}

/// The ID of a learner whose URLs one of `entries` may update. `learners` are those before the entries.
pub(super) fn find_updated_learner(learners: &[u64], entries: &[Entry]) -> Result<Option<u64>, MembershipError> {
    let mut learners = BTreeSet::from_iter(learners.iter().copied());
    let mut updated = BTreeSet::new();
    for (id, entry) in decode(entries)? {
        match entry {
            MemberEntry::Add(member) if member.is_learner => drop(learners.insert(id)),
            MemberEntry::Update(_) if learners.contains(&id) => drop(updated.insert(id)),
            MemberEntry::Promote | MemberEntry::Remove => drop(learners.remove(&id)),
            _ => {}
        }
    }
    Ok(updated.pop_first())
}

/// The names and URLs of the members that a whole log mentions, whether or not etcd accepted them.
pub(super) fn published_members(entries: &[Entry]) -> Result<BTreeMap<u64, Member>, MembershipError> {
    let mut members: BTreeMap<u64, Member> = BTreeMap::new();
    for (id, entry) in decode(entries)? {
        match (entry, members.get_mut(&id)) {
            (MemberEntry::Add(member), None) => drop(members.insert(id, member)),
            (MemberEntry::Update(urls), Some(member)) => member.peer_urls.extend(urls),
            (MemberEntry::Publish(request), Some(member)) => {
                member.name = request.member_attributes.unwrap_or_default().name;
            }
            _ => {}
        }
    }
    Ok(members)
}

/// Every membership that `entries` can have made of a snapshot's. There is at least one.
pub(super) fn replay(
    conf_state: &ConfState,
    store: &V2Store,
    entries: &[Entry],
    database: &EtcdDatabaseMetadata,
) -> Result<Vec<ReplayedMembership>, MembershipError> {
    let entries = decode(entries)?;
    let mut candidates = vec![ReplayedMembership::of_snapshot(conf_state, store, database)];
    for (position, (id, entry)) in entries.iter().enumerate() {
        let evidence = MemberEvidence {
            id: *id,
            database,
            entries: &entries,
            position,
        };
        let alternatives = candidates
            .iter_mut()
            .filter_map(|candidate| candidate.apply(entry, &evidence));
        let alternatives: Vec<_> = alternatives.collect();
        for candidate in std::mem::take(&mut candidates).into_iter().chain(alternatives) {
            if !candidates.contains(&candidate) {
                candidates.push(candidate);
            }
        }
        if candidates.len() > MEMBERSHIP_CANDIDATES_MAX {
            return Err(MembershipError::TooManyOutcomes);
        }
    }
    Ok(candidates)
}

/// What the directory shows about the member that the entry at `position` concerns.
struct MemberEvidence<'a> {
    id: u64,
    database: &'a EtcdDatabaseMetadata,
    entries: &'a [(u64, MemberEntry)],
    position: usize,
}

impl MemberEvidence<'_> {
    fn is_added_again(&self) -> bool {
        let mut later = self.entries[self.position + 1..].iter();
        later.any(|(id, entry)| *id == self.id && matches!(entry, MemberEntry::Add(_)))
    }

    /// Whether the database lacks the member's updates. The releases that leave them out also clear `isLearner`.
    fn lacks_updates(&self) -> bool {
        let is_stored = |row: &Member| {
            let mut own = self.entries.iter().filter(|(id, _)| *id == self.id);
            own.any(|(_, entry)| matches!(entry, MemberEntry::Update(urls) if *urls == row.peer_urls))
        };
        let row = self.database.members.get(&self.id);
        self.database.storage_version.is_none() && row.is_some_and(|row| !is_stored(row))
    }
}

impl ReplayedMembership {
    fn of_snapshot(conf_state: &ConfState, store: &V2Store, database: &EtcdDatabaseMetadata) -> ReplayedMembership {
        let ids = conf_state.voters.iter().chain(&conf_state.learners);
        let is_learner: BTreeMap<_, _> = ids.map(|id| (*id, conf_state.learners.contains(id))).collect();
        let member = |(id, is_learner): (&u64, &bool)| {
            let from_database = || Member {
                id: *id,
                is_learner: *is_learner,
                ..database.members.get(id).cloned().unwrap_or_default()
            };
            (*id, store.members.get(id).cloned().unwrap_or_else(from_database))
        };
        ReplayedMembership {
            listed: is_learner.iter().map(member).collect(),
            is_learner,
            removed: store.removed.clone(),
        }
    }

    /// Applies an entry. If it has a second possible outcome, returns that.
    fn apply(&mut self, entry: &MemberEntry, evidence: &MemberEvidence<'_>) -> Option<ReplayedMembership> {
        let id = evidence.id;
        match entry {
            MemberEntry::Add(member) if !self.listed.contains_key(&id) && !self.removed.contains(&id) => {
                let is_accepted = self.is_accepted(member, evidence);
                let rejected = is_accepted.is_none().then(|| self.clone());
                if is_accepted != Some(false) {
                    self.is_learner.insert(id, member.is_learner);
                    self.listed.insert(id, member.clone());
                }
                return rejected;
            }
            MemberEntry::Update(urls) if !self.is_url_taken(id, urls) => {
                let member = self.listed.get_mut(&id)?;
                member.peer_urls.clone_from(urls);
                let may_stay_learner = member.is_learner && !evidence.lacks_updates();
                let still_listed_as_learner = may_stay_learner.then(|| self.clone());
                self.listed.get_mut(&id)?.is_learner = false;
                return still_listed_as_learner;
            }
            MemberEntry::Promote => {
                self.listed.get_mut(&id).filter(|member| member.is_learner)?.is_learner = false;
                self.is_learner.insert(id, false);
            }
            MemberEntry::Remove => {
                self.listed.remove(&id)?;
                self.is_learner.remove(&id);
                self.removed.insert(id);
            }
            MemberEntry::Publish(request) => {
                let member = self.listed.get_mut(&id)?;
                let attributes = request.member_attributes.clone().unwrap_or_default();
                member.name = attributes.name;
                member.client_urls = attributes.client_urls;
            }
            MemberEntry::Add(_) | MemberEntry::Update(_) => {}
        }
        None
    }

    /// Whether etcd accepted a member with an unused ID. `None` if either this entry or a later one added it.
    fn is_accepted(&self, member: &Member, evidence: &MemberEvidence<'_>) -> Option<bool> {
        let is_stored = evidence.database.knows(member.id);
        if is_stored && !evidence.is_added_again() {
            return Some(true);
        }
        // etcd 3.5 can omit an accepted member from the database, so repeat its checks. Later versions have no v2 store
        // to tell the URLs at the snapshot.
        if evidence.database.storage_version.is_none() {
            if self.is_url_taken(member.id, &member.peer_urls) {
                return Some(false);
            }
            if !member.is_learner || !self.listed.values().any(|other| other.is_learner) {
                return Some(true);
            }
        }
        (!is_stored).then_some(false)
    }

    fn is_url_taken(&self, id: u64, urls: &[String]) -> bool {
        let others = self.listed.values().filter(|member| member.id != id);
        others
            .flat_map(|member| &member.peer_urls)
            .any(|url| urls.contains(url))
    }
}
