//! Takes the membership of a peer's snapshot from its raft message, as etcd 3.5 does, rather than from its database.
//!
//! The database of an etcd 3.5 member can lack promotions and URL updates. After a restore by etcdctl 3.4 it also has
//! the old cluster's members, and a live member can be in `members_removed`.

use super::{EtcdDbImportError, EtcdDbImporter, membership};
use crate::state::backend::names;
use crate::state::backend::row::{ConfState, Row};
use crate::state::legacy::V2Store;
use crate::state::members::Member;
use ringd_disk::disk::Disk;
use ringd_storage::bbolt::ValueOrBucket;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

/// The rows of a database that describe its cluster.
#[derive(Default)]
struct StoredCluster {
    index: u64,
    term: u64,
    conf_state: ConfState,
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
}

/// Matches a v2 store that etcd has written. ringd's has no watchers, and may be newer than the database it comes with.
#[derive(Deserialize)]
struct EtcdV2Store {
    #[serde(rename = "WatcherHub")]
    _watchers: IgnoredAny,
}

impl EtcdDbImporter {
    /// Imports the members of raft's configuration, and no others. `conf_state` and the v2 store in `data` are those of
    /// the snapshot message, which describes the entry `index`. Call this before the first `step`.
    pub fn use_snapshot_membership(
        &mut self,
        disk: &mut dyn Disk,
        index: u64,
        conf_state: ConfState,
        data: &[u8],
    ) -> Result<(), EtcdDbImportError> {
        let mut stored = self.read_cluster(disk)?;
        if stored.index == index && !conf_state.voters.is_empty() {
            stored.conf_state = conf_state;
            let is_etcds = serde_json::from_slice::<EtcdV2Store>(data).is_ok();
            if let Some(Ok(store)) = is_etcds.then(|| V2Store::decode(data)) {
                let members = store.members.into_iter();
                (stored.members).extend(members.filter(|(_, member)| !member.peer_urls.is_empty()));
                stored.removed.extend(store.removed);
            }
        }
        let ConfState { voters, learners, .. } = &stored.conf_state;
        if voters.is_empty() {
            return Ok(());
        }
        let is_member = |id: &u64| voters.contains(id) || learners.contains(id);
        let members = stored.members.into_values().filter(|member| is_member(&member.id));
        let members = members.map(|member| Member {
            is_learner: learners.contains(&member.id),
            ..member
        });
        let removed = stored.removed.into_iter().filter(|id| !is_member(id));
        let rows = members.map(Row::Member).chain(removed.map(Row::RemovedMember));
        let encoded = membership(&stored.conf_state).map_err(|reason| self.builder.new_cluster_error(reason))?;
        self.builder.set_membership(rows, (stored.index, stored.term), encoded)
    }

    fn read_cluster(&mut self, disk: &mut dyn Disk) -> Result<StoredCluster, EtcdDbImportError> {
        let mut stored = StoredCluster::default();
        for (name, bucket) in self.buckets.as_slice() {
            if ![names::META, names::MEMBERS, names::MEMBERS_REMOVED].contains(&&name[..]) {
                continue;
            }
            let mut cursor = self.file.cursor(bucket);
            while let Some(element) = cursor.next(&mut self.source.on(disk))? {
                // The import itself reports invalid rows.
                let ValueOrBucket::Value(value) = element.content else {
                    continue;
                };
                match Row::decode(name, element.key, value) {
                    Ok(Some(Row::ConsistentIndex(index))) => stored.index = index,
                    Ok(Some(Row::Term(term))) => stored.term = term,
                    Ok(Some(Row::ConfState(conf_state))) => stored.conf_state = conf_state,
                    Ok(Some(Row::Member(member))) => drop(stored.members.insert(member.id, member)),
                    Ok(Some(Row::RemovedMember(id))) => stored.removed.extend([id]),
                    _ => {}
                }
            }
        }
        Ok(stored)
    }
}
