//! Derives the membership at the applied index of etcd's database.
//!
//! Voters and learners come from the log: a snapshot record and the changes after it. The database cannot be trusted
//! with them. Its `confState` still lists the old cluster after `etcdutl snapshot restore`, and etcd 3.5, which reads
//! its members from the v2 store, has left promotions and removals out of the `members` bucket. The log in turn holds
//! changes that every member rejected, which the database identifies. Names and URLs come from the database.

use super::etcd_database::EtcdDatabaseMetadata;
use crate::consensus::convert::kind;
use crate::state::legacy::V2Store;
use crate::state::members::Member;
use crate::wal::{ConfState, Entry};
use prost::Message;
use raft::eraftpb::{ConfChange, EntryType};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The members, with their roles in raft, and the IDs of removed members.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Membership {
    pub members: BTreeMap<u64, Member>,
    pub removed: BTreeSet<u64>,
}

#[derive(Deserialize)]
struct ConfChangeContext {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

impl Membership {
    /// The membership of a snapshot. `store` is its v2 store, which is empty unless etcd 3.5 relies on it.
    pub fn of_snapshot(
        conf_state: &ConfState,
        store: V2Store,
        database: &EtcdDatabaseMetadata,
    ) -> Result<Membership, String> {
        if !conf_state.voters_outgoing.is_empty() || !conf_state.learners_next.is_empty() {
            return Err("its last snapshot has a joint consensus configuration, which is not supported".to_string());
        }
        let member = |id: &u64| {
            let known = store.members.get(id).or(database.members.get(id));
            let member = Member {
                id: *id,
                is_learner: conf_state.learners.contains(id),
                ..known.cloned().unwrap_or_default()
            };
            (*id, member)
        };
        let members = conf_state
            .voters
            .iter()
            .chain(&conf_state.learners)
            .map(member)
            .collect();
        let removed = store.removed;
        Ok(Membership { members, removed })
    }

    /// Updates the membership with a log entry that etcd's database has already applied.
    pub fn apply(&mut self, entry: &Entry, database: &EtcdDatabaseMetadata) -> Result<(), String> {
        if entry.kind != EntryType::EntryConfChange as u64 {
            return Ok(());
        }
        let malformed = |error: String| format!("entry {} is an invalid membership change: {error}", entry.index);
        let change = ConfChange::decode(entry.data.clone()).map_err(|error| malformed(error.to_string()))?;
        let id = change.node_id;
        if id == 0 || self.removed.contains(&id) {
            return Ok(());
        }
        if change.change_type == kind::REMOVE {
            self.removed.extend(self.members.remove(&id).map(|member| member.id));
            return Ok(());
        }
        let context: ConfChangeContext =
            serde_json::from_slice(&change.context).map_err(|error| malformed(error.to_string()))?;
        let others = self.members.values().filter(|member| member.id != id);
        let has_learner = others.clone().any(|member| member.is_learner);
        let is_url_taken =
            (others.flat_map(|member| &member.peer_urls)).any(|url| context.member.peer_urls.contains(url));
        let is_learner = change.change_type == kind::ADD_LEARNER;
        match (change.change_type, self.members.get_mut(&id)) {
            (kind::ADD, Some(member)) if context.is_promote => member.is_learner = false,
            (kind::UPDATE, Some(member)) if !is_url_taken => member.peer_urls = context.member.peer_urls,
            (kind::ADD | kind::ADD_LEARNER, None) if !context.is_promote => {
                let is_stored = database.members.contains_key(&id) || database.removed.contains(&id);
                // etcd 3.5 can omit an accepted member from the database, so repeat its checks for adding a member.
                let is_valid_for_3_5 = !(is_url_taken || is_learner && has_learner);
                if is_stored || database.storage_version.is_none() && is_valid_for_3_5 {
                    let member = Member {
                        id,
                        is_learner,
                        ..context.member
                    };
                    self.members.insert(id, member);
                }
            }
            (kind::ADD | kind::ADD_LEARNER | kind::UPDATE, _) => {}
            (other, _) => return Err(malformed(format!("unknown type {other}"))),
        }
        Ok(())
    }

    /// Completes the members from the database's bucket entries. If the database is ahead of the WAL, it also provides
    /// the changes that the WAL lacks.
    pub fn merge(&mut self, database: &EtcdDatabaseMetadata, is_database_ahead: bool) -> Result<(), String> {
        let is_stored = |id| database.members.contains_key(id) || database.removed.contains(id);
        if !database.members.is_empty() && !self.members.keys().any(is_stored) {
            return Err("it shares no member with the database, so it belongs to another cluster".to_string());
        }
        self.removed.extend(&database.removed);
        for (id, stored) in &database.members {
            let is_learner = match self.members.get(id) {
                Some(derived) => derived.is_learner && (stored.is_learner || !is_database_ahead),
                None if is_database_ahead => stored.is_learner,
                None => continue,
            };
            let member = Member {
                is_learner,
                ..stored.clone()
            };
            self.members.insert(*id, member);
        }
        self.members.retain(|id, _| !self.removed.contains(id));
        if let Some(member) = self.members.values().find(|member| member.peer_urls.is_empty()) {
            return Err(format!("it has the member {:x}, which the database lacks", member.id));
        }
        match self.conf_state().voters.is_empty() {
            true => Err("it has no voting member".to_string()),
            false => Ok(()),
        }
    }

    pub fn conf_state(&self) -> ConfState {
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
