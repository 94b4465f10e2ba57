//! Writes the changes of a revert, each in a revision of its own.
//!
//! kube-apiserver hands the events of a revision to its clients one by one, and disconnects a client that falls behind.
//! That client resumes after the last revision that it saw, and so would never get that revision's other keys. The
//! writes are also paced, so that clients do not fall behind in the first place.
//!
//! Each change is conditional on the key's mod revision in the plan, so a newer write is never overwritten. No
//! condition detects a key that was created and deleted again, so a watch finds those before each burst of writes.

use super::listing::ValueWithLease;
use super::plan::KeyChange;
use crate::limits::REVERT_BURST_KEYS;
use crate::server_errors::exceeds_size_or_quota;
use crate::watch::CatchUpWatch;
use crate::{KeySelection, Result};
use bytes::Bytes;
use futures_util::future::join_all;
use ringd_client::proto::compare::CompareResult;
use ringd_client::proto::response_op::Response;
use ringd_client::proto::watch_create_request::FilterType;
use ringd_client::proto::{
    Compare, DeleteRangeRequest, Event, PutRequest, RangeRequest, TxnRequest, TxnResponse, WatchCreateRequest,
};
use ringd_client::{Client, Error as ClientError, Reason};
use std::collections::HashSet;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The number of attempts for a transaction whose outcome is unknown.
const REVERT_ATTEMPTS: usize = 3;

/// How many changes a revert has applied, and its conflicts. Both stay valid if the revert fails midway.
#[derive(Debug, Default)]
pub struct RevertOutcome {
    pub applied: usize,
    /// The keys that are left as they are, because they were written after the revert was planned.
    pub conflicts: Vec<Bytes>,
    /// The keys that the cluster rejected, each with the cause: a size limit, a quota, or a lease that has ended.
    pub rejected: Vec<(Bytes, String)>,
}

pub struct RevertWriter<'a> {
    client: &'a Client,
    selection: &'a KeySelection,
    /// The cluster's revision when the revert was planned.
    revision: i64,
    deletions: Vec<CatchUpWatch>,
    /// The selected keys that were deleted after the revert was planned.
    deleted: HashSet<Bytes>,
    /// The most keys that are written in a second.
    rate: NonZeroU32,
    next_burst: Instant,
}

impl<'a> RevertWriter<'a> {
    /// Prepares to write changes of the keys in `selection` that were planned at `revision`.
    pub async fn open(
        client: &'a Client,
        selection: &'a KeySelection,
        revision: i64,
        rate: NonZeroU32,
    ) -> Result<RevertWriter<'a>> {
        let mut deletions = Vec::new();
        for range in selection.ranges() {
            let request = WatchCreateRequest::range(range.key, range.range_end).with_filter(FilterType::Noput);
            deletions.push(CatchUpWatch::open(client, request, revision).await?);
        }
        Ok(RevertWriter {
            client,
            selection,
            revision,
            deletions,
            deleted: HashSet::new(),
            rate,
            next_burst: Instant::now(),
        })
    }

    /// Applies `changes` in consecutive bursts. The writes of one burst are concurrent, so that an owner and its first
    /// dependents appear at practically the same time. `progress` gets the number of changes that are done, and of all.
    pub async fn write(
        &mut self,
        changes: &[KeyChange],
        outcome: &mut RevertOutcome,
        progress: &dyn Fn(u64, u64),
    ) -> Result<()> {
        let burst_keys = REVERT_BURST_KEYS.min(self.rate.get() as usize);
        for (number, burst) in changes.chunks(burst_keys).enumerate() {
            progress((number * burst_keys) as u64, changes.len() as u64);
            sleep_until(self.next_burst).await;
            self.find_deletions(&burst[0].key).await?;
            self.next_burst = Instant::now() + Duration::from_secs(burst.len() as u64) / self.rate.get();
            let results = join_all(burst.iter().map(|change| self.apply(change))).await;
            let mut failure = Ok(());
            for (change, mut result) in burst.iter().zip(results) {
                // The write may have overtaken an earlier one of its burst, which frees the space that it needs.
                if result.as_ref().is_err_and(exceeds_size_or_quota) {
                    result = self.apply(change).await;
                }
                match result {
                    Ok(true) => outcome.applied += 1,
                    Ok(false) => outcome.conflicts.push(change.key.clone()),
                    Err(error) if is_caused_by_a_key(&error) => {
                        let cause = error
                            .status()
                            .map_or(error.to_string(), |status| status.message().to_string());
                        outcome.rejected.push((change.key.clone(), cause));
                    }
                    Err(error) => failure = failure.and(Err(error)),
                }
            }
            failure?;
        }
        Ok(())
    }

    /// Returns whether the change is in effect, and not in conflict with a newer write.
    async fn apply(&self, change: &KeyChange) -> Result<bool, ClientError> {
        if change.wanted.is_some() && self.deleted.contains(&change.key) {
            return Ok(false);
        }
        let mut attempts = 1;
        loop {
            match self.client.txn(conditional_write(change)).await {
                // The comparison of the mod revision makes a second attempt harmless.
                Err(ClientError::OutcomeUnknown(_)) if attempts < REVERT_ATTEMPTS => attempts += 1,
                result => return result.map(|response| is_in_effect(change, &response)),
            }
        }
    }

    /// Reads the delete events up to the current revision, which a read of `key` provides.
    async fn find_deletions(&mut self, key: &Bytes) -> Result<()> {
        let present = self.client.get(RangeRequest::key(key)).await?.revision();
        if present == self.revision {
            return Ok(());
        }
        for watch in &mut self.deletions {
            let record = |event: Event| {
                let pair = event.kv.unwrap_or_default();
                if pair.mod_revision > self.revision && self.selection.contains(&pair.key) {
                    self.deleted.insert(Bytes::copy_from_slice(&pair.key));
                }
                Ok(())
            };
            watch.read_until(present, record).await?;
        }
        Ok(())
    }
}

/// Whether the error is caused by the key that was written, so that the other keys may still succeed.
fn is_caused_by_a_key(error: &ClientError) -> bool {
    exceeds_size_or_quota(error) || matches!(error.reason(), Some(Reason::RequestTooLarge | Reason::LeaseNotFound))
}

fn conditional_write(change: &KeyChange) -> TxnRequest {
    let is_unchanged = Compare::mod_revision(&change.key, CompareResult::Equal, change.mod_revision);
    let request = TxnRequest::new()
        .when(is_unchanged)
        .otherwise(RangeRequest::key(&change.key));
    match &change.wanted {
        Some(stored) => request.then(PutRequest {
            lease: stored.lease,
            ..PutRequest::new(&change.key, &stored.value)
        }),
        None => request.then(DeleteRangeRequest::key(&change.key)),
    }
}

/// Whether the revert of this key was applied, or the key already had the wanted value, as after an earlier
/// attempt.
fn is_in_effect(change: &KeyChange, response: &TxnResponse) -> bool {
    match response.responses.first().and_then(|first| first.response.as_ref()) {
        Some(Response::ResponseRange(current)) => current.kvs.first().map(ValueWithLease::of) == change.wanted,
        _ => response.succeeded,
    }
}
