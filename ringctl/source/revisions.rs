//! Searches a cluster's history by counting single keys, which needs only its index.
//!
//! A watch from the past would be shorter to write. But etcd then reads the values of all keys since that revision,
//! while it holds the lock that every write needs.

use super::keyspace::{Keyspace, Lookup, Version};
use ringctl_online::failure::Result;
use ringd_client::proto::{KeyValue, RangeRequest, TxnRequest};
use ringd_client::{Bytes, Client, Error, Reason};
use std::ops::RangeInclusive;
use tokio::time::{Instant, sleep};

/// The revisions that one call searches for a deletion. This is the default of `--max-txn-ops`.
const REVISIONS_PER_CALL: i64 = 128;

fn count(key: &[u8], revision: i64, serializable: bool) -> RangeRequest {
    RangeRequest {
        revision,
        count_only: true,
        serializable,
        ..RangeRequest::key(key)
    }
}

/// The revisions that a source can read, and `revert` can go back to. A user may be allowed to read only `prefix`.
pub async fn readable(keyspace: &Keyspace, prefix: &[u8]) -> Result<RangeInclusive<i64>> {
    let (client, serializable) = match keyspace {
        Keyspace::Cluster {
            client, serializable, ..
        } => (client, *serializable),
        Keyspace::Stored(stored) => {
            return Ok(stored.compact_revision.max(stored.first_restorable).max(1)..=stored.revision);
        }
    };
    let key = RangeRequest::prefix(prefix).key;
    let current = client.call(count(&key, 0, serializable)).await?.revision();
    let mut candidates = 1..current;
    while !candidates.is_empty() {
        let middle = candidates.start + (candidates.end - candidates.start) / 2;
        match client.call(count(&key, middle, serializable)).await {
            Ok(_) => candidates.end = middle,
            Err(error) if error.reason() == Some(Reason::Compacted) => candidates.start = middle + 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(candidates.start..=current)
}

/// The last deletion of a key that is absent at `revision`, or now if that is 0. After each call, this pauses for as
/// long as the server took.
pub async fn find_deletion(client: &Client, serializable: bool, key: &Bytes, revision: i64) -> Result<Lookup> {
    let mut absent_since = match revision {
        0 => client.call(count(key, 0, serializable)).await?.revision(),
        given => given,
    };
    let mut batch = REVISIONS_PER_CALL;
    while absent_since > 1 {
        let first = (absent_since - batch).max(1);
        let requests = (first..absent_since)
            .rev()
            .map(|revision| count(key, revision, serializable));
        let began = Instant::now();
        let counts = match count_all(client, requests.collect()).await {
            Ok(counts) => counts,
            Err(error) => match error.reason() {
                // The batch crosses the compaction or exceeds --max-txn-ops, or a full etcd 3.5 takes no transaction.
                Some(Reason::Compacted | Reason::TooManyOperations | Reason::NoSpace) if batch > 1 => {
                    batch /= 2;
                    continue;
                }
                Some(Reason::Compacted) => return Ok(Lookup::Compacted),
                _ => return Err(error.into()),
            },
        };
        if let Some(position) = counts.iter().position(|count| *count > 0) {
            return Ok(Lookup::Found(Version {
                pair: KeyValue {
                    key: key.clone(),
                    mod_revision: absent_since - position as i64,
                    ..KeyValue::default()
                },
                is_deletion: true,
                time: None,
            }));
        }
        absent_since = first;
        sleep(began.elapsed()).await;
    }
    Ok(Lookup::Absent)
}

async fn count_all(client: &Client, requests: Vec<RangeRequest>) -> Result<Vec<i64>, Error> {
    if let [request] = &requests[..] {
        return Ok(vec![client.call(request.clone()).await?.count]);
    }
    let response = client
        .txn(requests.into_iter().fold(TxnRequest::new(), TxnRequest::then))
        .await?;
    let ranges = response.responses.iter().map(|response| response.as_range());
    Ok(ranges.map(|range| range.map_or(0, |range| range.count)).collect())
}
