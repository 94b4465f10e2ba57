//! Derives the leases that existed at the restore point.
//!
//! etcd's leases are polled as a list, so their records can lag behind the revisions. A lease that is attached to a key
//! at the restored revision existed then, whatever the lease records say.

use super::replay::{KeyVersion, ReplayedBackupItem};
use crate::format::record::{Lease, MetadataChanges};
use crate::limits::UNKNOWN_LEASE_TTL;
use ringd_state_machine::state::backend::names;
use ringd_wire_format::bounded;
use std::collections::{HashMap, HashSet};

#[derive(Default)]
pub(crate) struct LeaseTable {
    /// Every lease found in the backup so far, including expired and revoked ones.
    known: HashMap<i64, Lease>,
    alive: HashSet<i64>,
    /// The revision at which each lease has last ended, if that was recorded.
    ended: HashMap<i64, i64>,
    /// The first grant of each lease after the restore point.
    later: HashMap<i64, Lease>,
    /// The lease of each key that has one, and the revision that has attached it.
    attached: HashMap<Box<[u8]>, (i64, i64)>,
}

impl LeaseTable {
    pub(crate) fn visit(&mut self, item: &ReplayedBackupItem<'_>) {
        match item {
            ReplayedBackupItem::Row(row) if row.bucket == names::LEASE => {
                bounded::decode::<Lease>(&row.value[..])
                    .into_iter()
                    .for_each(|lease| self.grant(lease));
            }
            ReplayedBackupItem::Row(_) => {}
            ReplayedBackupItem::Metadata(changes) => self.apply(changes),
            ReplayedBackupItem::LaterMetadata(changes) => self.learn_ttls(changes),
            ReplayedBackupItem::Version(version) => self.track(version),
        }
    }

    fn grant(&mut self, lease: Lease) {
        self.alive.insert(lease.id);
        self.known.insert(lease.id, lease);
    }

    fn apply(&mut self, changes: &MetadataChanges) {
        let mut ended = changes.ended.clone();
        if changes.is_complete {
            let listed: HashSet<i64> = changes.alive.iter().copied().collect();
            ended.extend(self.alive.difference(&listed));
        }
        for id in ended {
            self.alive.remove(&id);
            self.ended
                .extend((changes.revision > 0).then_some((id, changes.revision)));
        }
        changes.granted.iter().for_each(|lease| self.grant(*lease));
    }

    fn learn_ttls(&mut self, changes: &MetadataChanges) {
        for lease in &changes.granted {
            self.later.entry(lease.id).or_insert(*lease);
        }
    }

    fn track(&mut self, version: &KeyVersion<'_>) {
        match version.fields.lease {
            0 => self.attached.remove(version.fields.key),
            lease => self
                .attached
                .insert(version.fields.key.into(), (lease, version.revision.main)),
        };
    }

    /// The leases to restore, and the number of those whose TTL is unknown.
    pub(crate) fn finish(mut self) -> (Vec<Lease>, usize) {
        for (id, revision) in self.attached.values() {
            // The ID has been granted again, so the TTL of the lease that ended says nothing.
            if !self.alive.contains(id) && self.ended.get(id).is_some_and(|ended| ended < revision) {
                self.known.remove(id);
            }
        }
        self.alive.extend(self.attached.values().map(|(id, _)| id));
        for (id, lease) in self.later {
            self.known.entry(id).or_insert(lease);
        }
        let unknown = self.alive.iter().filter(|id| !self.known.contains_key(id)).count();
        let lease = |id: &i64| {
            self.known.get(id).copied().unwrap_or(Lease {
                id: *id,
                ttl: UNKNOWN_LEASE_TTL,
                remaining_ttl: 0,
            })
        };
        (self.alive.iter().map(lease).collect(), unknown)
    }
}
