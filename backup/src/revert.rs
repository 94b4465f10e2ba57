//! Writes an earlier state of a prefix back to a running cluster, as new revisions.
//!
//! A plan is the difference between that state and the prefix at one revision. Each change is conditional on the key's
//! mod revision in the plan, so a newer write is never overwritten. No condition detects a key that was created and
//! deleted again, so a watch finds those before each transaction.

use crate::limits::{
    RECONNECT_DELAY, REVERT_ATTEMPTS, REVERT_BATCH_BYTES, REVERT_BATCH_KEYS, REVERT_PAGE_KEYS, STALL_TIMEOUT,
};
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::proto::compare::CompareResult;
use ringd_client::proto::response_op::Response;
use ringd_client::proto::watch_create_request::FilterType;
use ringd_client::proto::{
    Compare, DeleteRangeRequest, KeyValue, LeaseTimeToLiveRequest, PutRequest, RangeRequest, ResponseOp, TxnRequest,
    WatchCreateRequest,
};
use ringd_client::{Client, Error as ClientError, Reason, Watcher};
use std::collections::{BTreeMap, HashMap, HashSet, hash_map};
use tokio::time::timeout;

/// The keys of a prefix at one revision.
pub type Listing = BTreeMap<Bytes, ValueWithLease>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueWithLease {
    pub value: Bytes,
    pub lease: i64,
}

#[derive(Debug)]
pub struct KeyChange {
    pub key: Bytes,
    /// The value and lease to revert the key to; `None` deletes the key.
    pub wanted: Option<ValueWithLease>,
    /// The key's mod revision when the revert was planned; 0 if the key did not exist.
    pub mod_revision: i64,
}

#[derive(Debug, Default)]
pub struct RevertPlan {
    prefix: Bytes,
    /// The cluster's revision when the revert was planned.
    pub revision: i64,
    /// The puts and deletes that revert the prefix, in key order.
    pub changes: Vec<KeyChange>,
    /// The keys that are left as they are, because the lease that they had has ended.
    pub expired: Vec<Bytes>,
}

/// How many changes a revert has applied, and its conflicts. Both stay valid if the revert fails midway.
#[derive(Debug, Default)]
pub struct RevertOutcome {
    pub applied: usize,
    /// The keys that are left as they are, because they were written after the revert was planned.
    pub conflicts: Vec<Bytes>,
    /// The keys that the cluster rejected, each with the cause: its value is too large, or its lease has just ended.
    pub rejected: Vec<(Bytes, String)>,
}

impl ValueWithLease {
    /// Copies the pair's value, because a `Bytes` slice would keep the whole range response in memory.
    fn of(pair: &KeyValue) -> ValueWithLease {
        ValueWithLease {
            value: Bytes::copy_from_slice(&pair.value),
            lease: pair.lease,
        }
    }
}

/// Reads a prefix from the cluster's history.
pub async fn read_history(client: &Client, prefix: &[u8], revision: i64) -> Result<Listing> {
    let mut listing = Listing::new();
    let insert = |pair: &KeyValue| drop(listing.insert(Bytes::copy_from_slice(&pair.key), ValueWithLease::of(pair)));
    match scan(client, prefix, revision, insert).await {
        Ok(_) => Ok(listing),
        Err(error) if error.reason() == Some(Reason::Compacted) => Err(Error::NotRestorable(format!(
            "revision {revision} has been compacted; revert from a backup with --from URL"
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Visits the keys of a prefix at one revision, and returns the cluster's revision.
async fn scan(
    client: &Client,
    prefix: &[u8],
    revision: i64,
    mut visit: impl FnMut(&KeyValue),
) -> Result<i64, ClientError> {
    let request = RangeRequest {
        revision,
        ..RangeRequest::prefix(prefix)
    };
    let mut pages = client.get_pages(request, REVERT_PAGE_KEYS);
    let mut current = 0;
    while let Some(page) = pages.next().await.transpose()? {
        current = page.header.map_or(current, |header| header.revision);
        page.kvs.iter().for_each(&mut visit);
    }
    Ok(current)
}

impl RevertPlan {
    /// Plans a revert by comparing the current keys under `prefix` with `wanted`. With `detach`, a key whose lease has
    /// ended is restored without a lease.
    pub async fn new(client: &Client, prefix: &[u8], mut wanted: Listing, detach: bool) -> Result<RevertPlan> {
        let mut is_alive = HashMap::from([(0, true)]);
        for stored in wanted.values_mut() {
            if let hash_map::Entry::Vacant(unknown) = is_alive.entry(stored.lease) {
                let request = LeaseTimeToLiveRequest {
                    id: stored.lease,
                    keys: false,
                };
                unknown.insert(client.call(request).await?.ttl >= 0);
            }
            if detach && !is_alive[&stored.lease] {
                stored.lease = 0;
            }
        }
        let mut plan = RevertPlan::default();
        let mut add = |key: Bytes, wanted: Option<ValueWithLease>, mod_revision| match wanted {
            Some(stored) if !is_alive[&stored.lease] => plan.expired.push(key),
            _ => plan.changes.push(KeyChange {
                key,
                wanted,
                mod_revision,
            }),
        };
        let compare = |pair: &KeyValue| match wanted.remove(&pair.key) {
            Some(stored) if stored.value == pair.value && stored.lease == pair.lease => {}
            stored => add(Bytes::copy_from_slice(&pair.key), stored, pair.mod_revision),
        };
        let revision = scan(client, prefix, 0, compare).await?;
        wanted.into_iter().for_each(|(key, stored)| add(key, Some(stored), 0));
        (plan.prefix, plan.revision) = (Bytes::copy_from_slice(prefix), revision);
        plan.changes.sort_by(|a, b| a.key.cmp(&b.key));
        plan.expired.sort();
        Ok(plan)
    }

    /// Applies the revert's puts and deletes in batches, each one transaction and thus one revision.
    pub async fn apply(&self, client: &Client, outcome: &mut RevertOutcome) -> Result<()> {
        let (mut rest, mut keys_max) = (&self.changes[..], REVERT_BATCH_KEYS);
        let (mut attempts, mut operations_max) = (1, REVERT_BATCH_KEYS);
        let mut deletions = DeletionWatch::open(client, self).await?;
        while !rest.is_empty() {
            let stalled = |_| Error::Cluster("timed out checking for keys deleted since the plan".to_string());
            timeout(STALL_TIMEOUT, deletions.catch_up(client, rest))
                .await
                .map_err(stalled)??;
            while let Some(change) = rest.first().filter(|change| deletions.conflicts_with(change)) {
                outcome.conflicts.push(change.key.clone());
                rest = &rest[1..];
            }
            let mut bytes = 0;
            let fitting = rest.iter().take(keys_max).take_while(|change| {
                bytes += 3 * change.key.len() + change.wanted.as_ref().map_or(0, |stored| stored.value.len());
                bytes <= REVERT_BATCH_BYTES && !deletions.conflicts_with(change)
            });
            let Some(batch) = rest.get(..fitting.count().max(1)) else {
                break;
            };
            let request = (batch.iter()).fold(TxnRequest::new(), |request, change| request.then(change.request()));
            match client.txn(request).await {
                Ok(response) if response.responses.len() == batch.len() => {
                    for (change, response) in batch.iter().zip(&response.responses) {
                        match change.is_in_effect(response) {
                            true => outcome.applied += 1,
                            false => outcome.conflicts.push(change.key.clone()),
                        }
                    }
                    (rest, attempts) = (&rest[batch.len()..], 1);
                    keys_max = operations_max.min(2 * keys_max);
                }
                Ok(_) => return Err(Error::Cluster("a transaction's response is incomplete".to_string())),
                Err(error) if error.reason() == Some(Reason::TooManyOperations) && batch.len() > 1 => {
                    operations_max = batch.len() / 2;
                    keys_max = operations_max;
                }
                Err(error) if is_caused_by_a_key(&error) && batch.len() > 1 => keys_max = batch.len() / 2,
                Err(error) if is_caused_by_a_key(&error) => {
                    let cause = error
                        .status()
                        .map_or(error.to_string(), |status| status.message().to_string());
                    outcome.rejected.push((batch[0].key.clone(), cause));
                    rest = &rest[1..];
                }
                // The mod revision compares make a second attempt of the transaction harmless.
                Err(ClientError::OutcomeUnknown(_)) if attempts < REVERT_ATTEMPTS => attempts += 1,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Whether the error is caused by particular keys (too large, or lease not found), so that the transaction may succeed
/// without them.
fn is_caused_by_a_key(error: &ClientError) -> bool {
    // gRPC's own size limits have no error code of their own.
    let exceeds_grpc_limit = error
        .status()
        .is_some_and(|status| status.message().contains("larger than max"));
    exceeds_grpc_limit || matches!(error.reason(), Some(Reason::RequestTooLarge | Reason::LeaseNotFound))
}

/// Finds the keys to revert that were deleted after the revert was planned.
struct DeletionWatch<'a> {
    plan: &'a RevertPlan,
    watcher: Watcher,
    deleted: HashSet<Bytes>,
}

impl<'a> DeletionWatch<'a> {
    async fn open(client: &Client, plan: &'a RevertPlan) -> Result<DeletionWatch<'a>> {
        // Start at the planned revision, not the next one: etcd reports no progress to a watch of a future revision.
        let request = WatchCreateRequest {
            start_revision: plan.revision,
            ..WatchCreateRequest::prefix(&plan.prefix).with_filter(FilterType::Noput)
        };
        Ok(DeletionWatch {
            plan,
            watcher: client.watch(request).await?,
            deleted: HashSet::new(),
        })
    }

    /// Reads the watch's delete events up to the current revision, and records those of keys in `changes`, which must
    /// not be empty.
    async fn catch_up(&mut self, client: &Client, changes: &[KeyChange]) -> Result<()> {
        let present = client.get(RangeRequest::key(&changes[0].key)).await?.revision();
        let mut reached = self.plan.revision;
        while reached < present {
            // Repeat the progress request, because a member ignores it while the watch is unsynced.
            self.watcher.request_progress();
            let Ok(response) = timeout(RECONNECT_DELAY, self.watcher.next()).await else {
                continue;
            };
            let response = response.ok_or_else(|| Error::Cluster("the watch was closed".to_string()))??;
            if response.events.is_empty() {
                reached = response.header.map_or(reached, |header| header.revision);
            }
            let pairs = response.events.into_iter().filter_map(|event| event.kv);
            for pair in pairs.filter(|pair| pair.mod_revision > self.plan.revision) {
                if let Ok(index) = changes.binary_search_by(|change| change.key.cmp(&pair.key)) {
                    self.deleted.insert(changes[index].key.clone());
                }
            }
        }
        Ok(())
    }

    fn conflicts_with(&self, change: &KeyChange) -> bool {
        change.wanted.is_some() && self.deleted.contains(&change.key)
    }
}

impl KeyChange {
    fn request(&self) -> TxnRequest {
        let is_unchanged = Compare::mod_revision(&self.key, CompareResult::Equal, self.mod_revision);
        let request = TxnRequest::new()
            .when(is_unchanged)
            .otherwise(RangeRequest::key(&self.key));
        match &self.wanted {
            Some(stored) => request.then(PutRequest {
                lease: stored.lease,
                ..PutRequest::new(&self.key, &stored.value)
            }),
            None => request.then(DeleteRangeRequest::key(&self.key)),
        }
    }

    /// Whether the revert of this key was applied, or the key already had the wanted value, as after an earlier
    /// attempt.
    fn is_in_effect(&self, response: &ResponseOp) -> bool {
        let Some(Response::ResponseTxn(response)) = &response.response else {
            return false;
        };
        match response.responses.first().and_then(|first| first.response.as_ref()) {
            Some(Response::ResponseRange(current)) => current.kvs.first().map(ValueWithLease::of) == self.wanted,
            _ => response.succeeded,
        }
    }
}
