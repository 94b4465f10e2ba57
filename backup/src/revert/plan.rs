//! The difference between the earlier and the current state of the selected keys.
//!
//! A leased key is a lock, a leadership or a registration of a running client. Writing or deleting it would act in that
//! client's name, so it is skipped unless the operator asks otherwise.

use super::listing::{CurrentKeys, Listing, ValueWithLease};
use crate::{KeySelection, Result};
use bytes::Bytes;
use ringd_client::Client;
use ringd_client::proto::LeaseTimeToLiveRequest;
use std::collections::{BTreeSet, HashSet};

#[derive(Clone, Debug)]
pub struct KeyChange {
    pub key: Bytes,
    /// The value and lease to revert the key to; `None` deletes the key.
    pub wanted: Option<ValueWithLease>,
    /// The key's mod revision when the revert was planned; 0 if the key did not exist.
    pub mod_revision: i64,
}

#[derive(Clone, Copy)]
pub struct LeasePolicy {
    /// Whether to revert the keys that have a lease, or that had one which still exists.
    pub includes_leased: bool,
    /// Whether to restore, without a lease, the keys whose lease has ended.
    pub detaches_expired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    Leased,
    Expired,
}

/// Both lists are in key order.
#[derive(Debug, Default)]
pub struct RevertPlan {
    pub changes: Vec<KeyChange>,
    /// The keys that differ, but are left as they are.
    pub skipped: Vec<(Bytes, SkipReason)>,
}

impl RevertPlan {
    /// Compares the keys in `selection`. `earlier` and `current` may have others too.
    pub async fn new(
        client: &Client,
        selection: &KeySelection,
        (earlier, current): (&Listing, &CurrentKeys),
        policy: LeasePolicy,
    ) -> Result<RevertPlan> {
        let mut keys: BTreeSet<&Bytes> = earlier.keys().chain(current.keys.keys()).collect();
        keys.retain(|key| selection.contains(key));
        let leases = keys.iter().filter_map(|key| Some(earlier.get(*key)?.lease));
        let ended = ended_leases(client, leases.collect()).await?;
        let mut plan = RevertPlan::default();
        for key in keys {
            let (mut wanted, now) = (earlier.get(key).cloned(), current.keys.get(key));
            if let Some(stored) = &mut wanted
                && policy.detaches_expired
                && ended.contains(&stored.lease)
            {
                stored.lease = 0;
            }
            if wanted.as_ref().map(|stored| (&stored.value, stored.lease)) == now.map(|now| (&now.value, now.lease)) {
                continue;
            }
            let wanted_lease = wanted.as_ref().map_or(0, |stored| stored.lease);
            let is_leased = wanted_lease != 0 || now.is_some_and(|now| now.lease != 0);
            if ended.contains(&wanted_lease) {
                plan.skipped.push((key.clone(), SkipReason::Expired));
            } else if is_leased && !policy.includes_leased {
                plan.skipped.push((key.clone(), SkipReason::Leased));
            } else {
                plan.changes.push(KeyChange {
                    key: key.clone(),
                    wanted,
                    mod_revision: now.map_or(0, |now| now.mod_revision),
                });
            }
        }
        Ok(plan)
    }

    /// The changes in an order that fits any quota which both states fit: deletes, shrinking values, then the rest.
    pub fn into_writes(mut self, current: &CurrentKeys) -> Vec<KeyChange> {
        self.changes.sort_by_cached_key(|change| {
            let length = current.keys.get(&change.key).map(|now| now.value.len());
            change.wanted.as_ref().map(|wanted| Some(wanted.value.len()) > length)
        });
        self.changes
    }
}

async fn ended_leases(client: &Client, leases: HashSet<i64>) -> Result<HashSet<i64>> {
    let mut ended = HashSet::new();
    for id in leases.into_iter().filter(|id| *id != 0) {
        if client.call(LeaseTimeToLiveRequest { id, keys: false }).await?.ttl < 0 {
            ended.insert(id);
        }
    }
    Ok(ended)
}
