//! Lists, searches and watches the keys of a prefix. A response with `next` is continued by passing that as `from`.

use super::changes::Baseline;
use super::limits::{CHANGES_MAX, LISTED_MAX, LISTING_TIME};
use super::query::Query;
use ringctl_online::failure::{Failure, Result};
use ringctl_source::{Child, Keyspace, Scan};
use ringd_client::proto::event::EventType;
use ringd_client::proto::{Event, RangeRequest, WatchCreateRequest};
use ringd_client::{Bytes, Client, Watcher};
use ringd_keys::printable;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

/// A watch sends at most one batch in this time, with the last changes of that time.
const CHANGES_INTERVAL: Duration = Duration::from_millis(250);
/// After this time without changes, a watch checks that the cluster is still there.
const CHANGES_PROBE_INTERVAL: Duration = Duration::from_secs(2);

fn scan<'a>(keyspace: &'a Keyspace, query: Query) -> Scan<'a> {
    Scan::new(keyspace, query.bytes("prefix").unwrap_or_default(), query.bytes("from"))
}

fn page(mut children: Vec<Child>, position: Option<Bytes>) -> Value {
    let next = children.get(LISTED_MAX).map(|child| child.name.clone()).or(position);
    children.truncate(LISTED_MAX);
    let entry = |child: &Child| {
        json!({
            "name": printable(&child.name),
            "keys": child.keys,
            "revision": child.revision.to_string(),
            "version": child.version,
            "is_deleted": child.revision == 0,
        })
    };
    json!({"entries": Vec::from_iter(children.iter().map(entry)), "next": next.map(|next| printable(&next))})
}

/// One page of a level. With a baseline, it also has the keys and prefixes that have been deleted since then.
pub(super) async fn list(keyspace: &Keyspace, baseline: Option<&Baseline<'_>>, query: Query<'_>) -> Result<Value> {
    let mut scan = scan(keyspace, query);
    let began = Instant::now();
    let mut children = scan.children(b'/').await?;
    while scan.position.is_some() && children.len() <= LISTED_MAX && began.elapsed() < LISTING_TIME {
        children.extend(scan.children(b'/').await?);
    }
    let Some(baseline) = baseline else {
        return Ok(page(children, scan.position));
    };
    let [prefix, from] = ["prefix", "from"].map(|name| query.bytes(name).unwrap_or_default());
    let (mut deleted, earlier_position) = baseline.level(&prefix, &from).await?;
    for child in &children {
        deleted.remove(&child.name);
    }
    // No key has the revision 0, so that marks them.
    children.extend(deleted.into_iter().map(|(name, is_prefix)| Child {
        name,
        keys: is_prefix.then_some(0),
        revision: 0,
        version: 0,
    }));
    children.sort_by(|one, other| one.name.cmp(&other.name));
    // Beyond the shorter of the two listings, it is not known yet which names both states have.
    let position = scan.position.into_iter().chain(earlier_position).min();
    children.retain(|child| position.as_ref().is_none_or(|position| child.name < position));
    Ok(page(children, position))
}

/// Finds the keys that contain a text, in any ASCII letter case.
pub(super) async fn search(keyspace: &Keyspace, query: Query<'_>) -> Result<Value> {
    let text = query.bytes("text").unwrap_or_default();
    let matches = |key: &[u8]| text.is_empty() || key.windows(text.len()).any(|part| part.eq_ignore_ascii_case(&text));
    let mut scan = scan(keyspace, query);
    let began = Instant::now();
    let mut found = Vec::new();
    let mut searched = 0;
    while scan.position.is_some() && found.len() <= LISTED_MAX && began.elapsed() < LISTING_TIME {
        for pair in scan.keys().await? {
            found.extend(matches(&pair.key).then(|| Child {
                name: Bytes::copy_from_slice(&pair.key),
                keys: None,
                revision: pair.mod_revision,
                version: pair.version,
            }));
            searched += usize::from(found.len() <= LISTED_MAX);
        }
        // A file is read without waiting, which would keep the page's other requests out.
        yield_now().await;
    }
    let mut response = page(found, scan.position);
    response["searched"] = searched.into();
    Ok(response)
}

/// The changes below a prefix, without their values.
pub(crate) struct LiveChanges {
    client: Client,
    watcher: Watcher,
    probe: RangeRequest,
    probed_at: Instant,
}

impl LiveChanges {
    pub(super) async fn open(keyspace: &Keyspace, query: Query<'_>) -> Result<LiveChanges> {
        let Keyspace::Cluster { client, .. } = keyspace else {
            return Err(Failure::bad_arguments("only a cluster has live changes"));
        };
        let prefix = query.bytes("prefix").unwrap_or_default();
        let mut probe = RangeRequest::key(RangeRequest::prefix(&prefix).key);
        probe.count_only = true;
        // Unlike a watch, this has a timeout, and the usual error for a missing permission.
        client.call(probe.clone()).await?;
        Ok(LiveChanges {
            client: client.clone(),
            watcher: client.watch(WatchCreateRequest::prefix(prefix)).await?,
            probe,
            probed_at: Instant::now(),
        })
    }

    /// The next batch, which may be empty.
    pub(super) async fn next(&mut self) -> Result<Value> {
        let end = Instant::now() + CHANGES_INTERVAL;
        let mut changes = VecDeque::new();
        let mut count = 0;
        while Instant::now() < end
            && let Ok(response) = timeout_at(end, self.watcher.next()).await
        {
            let events = response.ok_or_else(|| Failure::error("the watch was closed"))??.events;
            count += events.len();
            changes.extend(events[events.len().saturating_sub(CHANGES_MAX)..].iter().map(describe));
            changes.drain(..changes.len().saturating_sub(CHANGES_MAX));
        }
        // A watcher reconnects for ever, so a cluster that is gone would look quiet.
        if count == 0 && self.probed_at.elapsed() >= CHANGES_PROBE_INTERVAL {
            self.client.call(self.probe.clone()).await?;
            self.probed_at = Instant::now();
        }
        Ok(json!({"changes": changes, "count": count}))
    }
}

fn describe(event: &Event) -> Value {
    let pair = event.kv.clone().unwrap_or_default();
    let kind = match (event.r#type(), pair.version) {
        (EventType::Delete, _) => "delete",
        (EventType::Put, 1) => "create",
        (EventType::Put, _) => "update",
    };
    json!({
        "kind": kind,
        "key": printable(&pair.key),
        "revision": pair.mod_revision.to_string(),
        "size": pair.value.len(),
    })
}
