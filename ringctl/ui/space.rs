//! What fills a prefix: its sub-prefixes by size, and its largest keys.
//!
//! ringd and a file's index know the sizes. etcd does not, and ringd tells them only to the role root. Then the values
//! have to be read, which waits for `asked`.

use super::limits::{LARGEST_KEYS_MAX, LISTED_MAX, MEASURING_TIME};
use super::query::Query;
use ringctl_online::failure::{Failure, Result};
use ringctl_source::{Keyspace, Scan, StoredKeys, USAGE, current_member};
use ringd_client::proto::RangeRequest;
use ringd_client::{Bytes, Client, Code};
use ringd_keys::printable;
use ringd_proto::ringdpb::{KeyUsage, PrefixUsage, UsageRequest, UsageResponse};
use ringd_state_machine::mvcc::usage::KeyspaceUsageTotals;
use serde_json::{Value, json};
use std::cmp::Reverse;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

pub(super) async fn measure(keyspace: &Keyspace, query: Query<'_>) -> Result<Value> {
    let prefix = query.bytes("prefix").unwrap_or_default();
    let request = UsageRequest {
        prefix: prefix.clone(),
        depth: 1,
        key_limit: LARGEST_KEYS_MAX,
        ..UsageRequest::default()
    };
    let tally = KeyspaceUsageTotals::new(&request).map_err(|error| Failure::error(error.to_string()))?;
    match keyspace {
        Keyspace::Stored(stored) => describe(sum_index(stored, &prefix, tally).await?),
        Keyspace::Cluster { client, .. } => match ask_member(client, &request).await? {
            Some(usage) => describe(usage),
            None if query.has("asked") => read_values(keyspace, prefix, tally).await,
            None => Ok(json!({"needs_values": true})),
        },
    }
}

async fn sum_index(stored: &StoredKeys, prefix: &[u8], mut tally: KeyspaceUsageTotals) -> Result<UsageResponse> {
    for entry in stored.index.seek(prefix, i64::MAX)?.0 {
        let entry = entry?;
        if !entry.key.starts_with(prefix) {
            break;
        }
        tally.add(&entry.key, entry.sizes());
        // A file is read without waiting, which would keep the page's other requests out.
        consume_budget().await;
    }
    Ok(tally.finish())
}

/// Returns `None` if the member does not report sizes to this user.
async fn ask_member(client: &Client, request: &UsageRequest) -> Result<Option<UsageResponse>> {
    let probe = RangeRequest {
        count_only: true,
        ..RangeRequest::key(RangeRequest::prefix(&request.prefix).key)
    };
    let member = current_member(client, &probe).await?.with_timeout(MEASURING_TIME);
    match member.unary(USAGE, request).await {
        Err(error) if matches!(error.code(), Code::Unimplemented | Code::PermissionDenied) => Ok(None),
        result => Ok(Some(result?)),
    }
}

async fn read_values(keyspace: &Keyspace, prefix: Bytes, mut tally: KeyspaceUsageTotals) -> Result<Value> {
    let mut scan = Scan::new(keyspace, prefix, None);
    let began = Instant::now();
    while scan.position.is_some() && began.elapsed() < MEASURING_TIME {
        scan.measure(&mut tally).await?;
    }
    let mut response = describe(tally.finish())?;
    response["lacks_history"] = true.into();
    response["stopped_at"] = scan.position.map(|position| printable(&position)).into();
    Ok(response)
}

/// The listed prefixes and `other` add up to `total`.
fn describe(mut usage: UsageResponse) -> Result<Value> {
    let [total, prefixes @ ..] = &mut usage.prefixes[..] else {
        return Err(Failure::error("the member's response has no prefixes"));
    };
    prefixes.sort_by_key(|prefix| Reverse(prefix.live_bytes.saturating_add(prefix.history_bytes)));
    let (listed, unlisted) = prefixes.split_at(prefixes.len().min(LISTED_MAX));
    let mut other = total.clone();
    for prefix in listed {
        other.keys = other.keys.saturating_sub(prefix.keys);
        other.live_bytes = other.live_bytes.saturating_sub(prefix.live_bytes);
        other.history_bytes = other.history_bytes.saturating_sub(prefix.history_bytes);
    }
    let sizes = |usage: &PrefixUsage| {
        json!({
            "name": printable(&usage.prefix),
            "keys": usage.keys,
            "live": usage.live_bytes,
            "history": usage.history_bytes,
            "is_lower_bound": usage.partial,
        })
    };
    let key = |key: &KeyUsage| {
        let name = printable(&key.key);
        json!({"name": name, "is_cut": key.truncated, "size": key.size, "version": key.version})
    };
    Ok(json!({
        "total": sizes(total),
        "prefixes": Vec::from_iter(listed.iter().map(sizes)),
        "other": sizes(&other),
        "has_more_prefixes": !unlisted.is_empty(),
        "largest": Vec::from_iter(usage.largest.iter().map(key)),
    }))
}
