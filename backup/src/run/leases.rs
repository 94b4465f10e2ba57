//! Keeps the leases that the segments have, and polls those of etcd, whose API has only a list of all of them.

use super::cluster::Member;
use super::journal::{Journal, Poll};
use crate::Result;
use crate::format::record::{Lease, MetadataChanges};
use crate::limits::COMPARED_LEASES_MAX;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringd_client::proto::admin::ReplicatedLease;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::Instant;
use tracing::debug;

/// The number of concurrent lookups of lease TTLs.
const LEASE_LOOKUPS: usize = 16;
/// The time limit for lease TTL lookups in each poll. The remaining lookups are left to the next poll.
const LEASE_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a list, for each lease in it. A lease that a key names is looked up without waiting for a list.
const LIST_PAUSE_PER_LEASE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct RecordedLeases {
    /// The TTLs of the leases that the segments have as alive.
    ttls: HashMap<i64, i64>,
    /// Whether the segments have no others. Until then they may have some that ended before this process started.
    is_complete: bool,
    /// The leases of etcd whose TTLs have yet to be looked up.
    unknown: HashSet<i64>,
    /// Whether etcd has applied nothing since its last list.
    is_list_current: bool,
    next_list: Option<Instant>,
}

fn granted(id: i64, ttl: i64) -> Lease {
    Lease {
        id,
        ttl,
        remaining_ttl: 0,
    }
}

/// Adds ringd's grants and revocations to a record.
pub(super) fn add_to(changes: &mut MetadataChanges, leases: &[ReplicatedLease]) {
    for lease in leases {
        match lease.ttl {
            0 => changes.ended.push(lease.id),
            ttl => changes.granted.push(granted(lease.id, ttl)),
        }
    }
}

/// A checksum of the IDs and TTLs of leases that does not depend on their order.
pub(super) fn digest(leases: impl Iterator<Item = (i64, i64)>) -> u64 {
    let checksums = leases.map(|(id, ttl)| crc32c::crc32c([id, ttl].map(i64::to_le_bytes).as_flattened()));
    checksums.map(u64::from).sum()
}

/// All of etcd's leases, unless they are too many or cannot be read in time.
pub(super) async fn read_all(member: &dyn Member) -> Option<Vec<ReplicatedLease>> {
    let read = async {
        let ids = member
            .leases()
            .await
            .ok()
            .filter(|ids| ids.len() <= COMPARED_LEASES_MAX)?;
        let look_up = async |id| member.granted_ttl(id).await.map(|ttl| ReplicatedLease { id, ttl });
        let lookups = stream::iter(ids).map(look_up).buffered(LEASE_LOOKUPS);
        let mut leases: Vec<_> = lookups.try_collect().await.ok()?;
        leases.retain(|lease| lease.ttl > 0);
        Some(leases)
    };
    tokio::time::timeout(LEASE_POLL_TIMEOUT, read).await.ok().flatten()
}

impl RecordedLeases {
    /// Notes a record that is being appended.
    pub(super) fn note(&mut self, changes: &MetadataChanges) {
        self.is_complete |= changes.is_complete;
        for id in &changes.ended {
            self.ttls.remove(id);
        }
        self.ttls
            .extend(changes.granted.iter().map(|lease| (lease.id, lease.ttl)));
    }

    /// Adopts all of ringd's leases, if the segments are known to have just those.
    pub(super) fn adopt(&mut self, alive: &[ReplicatedLease]) {
        self.ttls = alive.iter().map(|lease| (lease.id, lease.ttl)).collect();
        self.is_complete = true;
    }

    /// The record that brings the segments to these leases.
    pub(super) fn changes_to(&self, alive: &[ReplicatedLease]) -> MetadataChanges {
        let mut changes = self.endings(&alive.iter().map(|lease| lease.id).collect());
        let new = alive
            .iter()
            .filter(|lease| self.ttls.get(&lease.id) != Some(&lease.ttl));
        changes.granted = new.map(|lease| granted(lease.id, lease.ttl)).collect();
        changes
    }

    fn endings(&self, alive: &HashSet<i64>) -> MetadataChanges {
        MetadataChanges {
            ended: self.ttls.keys().filter(|id| !alive.contains(id)).copied().collect(),
            is_complete: !self.is_complete,
            alive: alive.iter().filter(|_| !self.is_complete).copied().collect(),
            ..Default::default()
        }
    }

    /// Records etcd's leases after an interruption, in which any of them may have been granted again with another TTL.
    /// If they are unknown, the next polls look all of them up.
    pub(super) fn resume(&mut self, journal: &mut Journal<'_>, alive: Option<&[ReplicatedLease]>, poll: &Poll) {
        if let Some(alive) = alive {
            let mut changes = self.changes_to(alive);
            changes.revision = poll.status.revision;
            self.note(&changes);
            self.unknown.clear();
            journal.append_metadata(changes, poll.received);
        } else {
            *self = RecordedLeases::default();
        }
        journal.set_leases(self.digest());
    }

    fn digest(&self) -> Option<u64> {
        let is_comparable = self.is_complete && self.unknown.is_empty() && self.ttls.len() <= COMPARED_LEASES_MAX;
        is_comparable.then(|| digest(self.ttls.iter().map(|(id, ttl)| (*id, *ttl))))
    }

    /// Records etcd's changes since the last poll as those of `revision`. A lookup that fails or takes too long is left
    /// to the next poll.
    pub(super) async fn poll(&mut self, journal: &RefCell<Journal<'_>>, member: &dyn Member, revision: i64) {
        self.is_list_current &= !member.take_log_growth();
        let named = journal.borrow_mut().take_named_leases();
        self.unknown
            .extend(named.into_iter().filter(|id| !self.ttls.contains_key(id)));
        // This future can be dropped at any `await`, so what it finds counts only once it is appended.
        let mut found = Findings::default();
        let result = tokio::time::timeout(LEASE_POLL_TIMEOUT, self.collect(member, &mut found)).await;
        if let Ok(Err(error)) = result {
            debug!(%error, "failed to poll the leases");
        }
        if let Some(count) = found.listed {
            self.is_list_current = true;
            self.next_list = Some(Instant::now() + LIST_PAUSE_PER_LEASE * count);
        }
        for id in &found.looked_up {
            self.unknown.remove(id);
        }
        self.note(&found.changes);
        found.changes.revision = revision;
        journal.borrow_mut().append_metadata(found.changes, Instant::now());
        journal.borrow_mut().set_leases(self.digest());
    }

    async fn collect(&mut self, member: &dyn Member, found: &mut Findings) -> Result<()> {
        if !self.is_list_current && self.next_list <= Some(Instant::now() + LEASE_POLL_TIMEOUT / 2) {
            let alive = HashSet::from_iter(member.leases().await?);
            found.changes = self.endings(&alive);
            found.listed = Some(alive.len() as u32);
            self.unknown = alive.into_iter().filter(|id| !self.ttls.contains_key(id)).collect();
        }
        let look_up = async |id: &i64| member.granted_ttl(*id).await.map(|ttl| (*id, ttl));
        let mut lookups = stream::iter(&self.unknown).map(look_up).buffer_unordered(LEASE_LOOKUPS);
        while let Some((id, ttl)) = lookups.next().await.transpose()? {
            found.looked_up.push(id);
            found.changes.granted.extend((ttl > 0).then(|| granted(id, ttl)));
        }
        Ok(())
    }
}

/// The result of one poll of etcd.
#[derive(Default)]
struct Findings {
    changes: MetadataChanges,
    /// The number of leases, if they were listed.
    listed: Option<u32>,
    looked_up: Vec<i64>,
}
