//! What was created, changed and deleted under a prefix, since a revision or against the file of `--against`.
//!
//! The keys of both states are merged in order, and compared by their revisions. So no value is read until the diff of
//! one key is asked for. A response with `next` is continued by passing that as `from`.

use super::limits::{LISTED_MAX, LISTING_TIME};
use super::query::Query;
use super::versions;
use crate::online::failure::{COMPACTED, Failure, Result};
use crate::source::RevertCommand;
use crate::source::{Keyspace, Lookup, Merge, Merged, Scan, SortedKeys, StoredKeys, revisions};
use ringd_client::Bytes;
use ringd_client::proto::KeyValue;
use ringd_keys::printable;
use serde_json::{Value, json};
use std::path::PathBuf;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// The versions of a file that a comparison reads between two other requests.
const STORED_PAGE_VERSIONS: usize = 1000;

/// The file of `--against`.
pub(crate) struct Against {
    pub path: PathBuf,
    pub keyspace: Keyspace,
    pub revision: i64,
}

/// The earlier state, and the command that goes back to it.
pub(crate) struct Baseline<'a> {
    keyspace: &'a Keyspace,
    revision: i64,
    command: RevertCommand,
}

impl<'a> Baseline<'a> {
    pub(super) fn new(
        keyspace: &'a Keyspace,
        against: Option<&'a Against>,
        command: RevertCommand,
        query: Query,
    ) -> Result<Baseline<'a>> {
        if query.has("against") {
            let against = against.ok_or_else(|| Failure::bad_arguments("ringctl ui was started without --against"))?;
            return Ok(Baseline {
                keyspace: &against.keyspace,
                revision: against.revision,
                command: RevertCommand::from_file(command.target, &against.path),
            });
        }
        let revision = query.number("since")?;
        let problem = match keyspace {
            _ if revision == 0 => "revisions start at 1".to_string(),
            Keyspace::Stored(stored) if revision < stored.compact_revision => COMPACTED.to_string(),
            Keyspace::Stored(stored) if revision > stored.revision => {
                format!("revision {revision} is in the source's future")
            }
            _ => {
                return Ok(Baseline {
                    keyspace,
                    revision,
                    command,
                });
            }
        };
        Err(Failure::bad_arguments(problem))
    }
}

/// The states that the keys of a prefix can be compared with.
pub(super) async fn baselines(keyspace: &Keyspace, against: Option<&Against>, query: Query<'_>) -> Result<Value> {
    let readable = revisions::readable(keyspace, &query.bytes("prefix").unwrap_or_default()).await?;
    let against = against.map(|against| {
        let name = against.path.file_name().unwrap_or(against.path.as_os_str());
        json!({"name": printable(name.as_encoded_bytes()), "revision": against.revision.to_string()})
    });
    Ok(json!({"oldest": readable.start().to_string(), "current": readable.end().to_string(), "against": against}))
}

fn key_of(merged: &Merged<KeyValue>) -> &Bytes {
    let (Merged::OnlyFirst(pair) | Merged::OnlySecond(pair) | Merged::Both(pair, _)) = merged;
    &pair.key
}

fn describe(merged: &Merged<KeyValue>) -> Option<Value> {
    let revisions = |pair: &KeyValue| (pair.create_revision, pair.mod_revision, pair.version);
    let (kind, revision) = match merged {
        Merged::Both(old, new) if revisions(old) == revisions(new) => return None,
        Merged::Both(_, new) => ("update", Some(new.mod_revision)),
        Merged::OnlySecond(new) => ("create", Some(new.mod_revision)),
        Merged::OnlyFirst(_) => ("delete", None),
    };
    let revision = revision.map(|revision| revision.to_string());
    Some(json!({"kind": kind, "name": printable(key_of(merged)), "revision": revision}))
}

/// The keys of one state, without their values.
struct Keys<'a> {
    pages: Pages<'a>,
    unread: std::vec::IntoIter<KeyValue>,
}

enum Pages<'a> {
    Cluster(Scan<'a>),
    Stored(StoredPages<'a>),
}

struct StoredPages<'a> {
    stored: &'a StoredKeys,
    revision: i64,
    prefix: Bytes,
    /// The first key that may be unread; `None` at the end.
    position: Option<Bytes>,
}

impl<'a> Keys<'a> {
    /// A cluster's keyspace has its own revision.
    fn new(keyspace: &'a Keyspace, revision: i64, prefix: &Bytes, from: &Bytes) -> Keys<'a> {
        let (prefix, position) = (prefix.clone(), Some(from.clone()));
        let pages = match keyspace {
            Keyspace::Cluster { .. } => Pages::Cluster(Scan::new(keyspace, prefix, position)),
            Keyspace::Stored(stored) => Pages::Stored(StoredPages {
                stored,
                revision,
                prefix,
                position,
            }),
        };
        Keys {
            pages,
            unread: Vec::new().into_iter(),
        }
    }
}

impl SortedKeys for Keys<'_> {
    type Item = KeyValue;

    fn key(item: &KeyValue) -> &[u8] {
        &item.key
    }

    async fn next(&mut self) -> Result<Option<KeyValue>> {
        loop {
            if let Some(pair) = self.unread.next() {
                return Ok(Some(pair));
            }
            match &mut self.pages {
                Pages::Cluster(scan) if scan.position.is_some() => {
                    let began = Instant::now();
                    self.unread = scan.keys().await?.into_iter();
                    // This leaves the server at least half of its time.
                    sleep(began.elapsed()).await;
                }
                Pages::Stored(pages) if pages.position.is_some() => {
                    self.unread = pages.read()?.into_iter();
                    // A file is read without waiting, which would keep the page's other requests out.
                    yield_now().await;
                }
                _ => return Ok(None),
            }
        }
    }
}

impl StoredPages<'_> {
    fn read(&mut self) -> Result<Vec<KeyValue>> {
        let stored = self.stored;
        let (entries, _) = stored.index.seek(&self.position.take().unwrap_or_default(), i64::MAX)?;
        let mut pairs = Vec::new();
        let mut key = Vec::new();
        let mut is_found = false;
        for (count, entry) in entries.enumerate() {
            let entry = entry?;
            if !entry.key.starts_with(&self.prefix) {
                break;
            }
            if entry.key != key {
                if count >= STORED_PAGE_VERSIONS {
                    self.position = Some(entry.key.into());
                    break;
                }
                key.clone_from(&entry.key);
                is_found = false;
            }
            // A key's newest version comes first.
            if entry.revision <= self.revision && !std::mem::replace(&mut is_found, true) && !entry.is_deletion {
                pairs.push(stored.pair(entry, false)?);
            }
        }
        Ok(pairs)
    }
}

/// One page of changed keys. It may be empty although there are more.
pub(super) async fn list(keyspace: &Keyspace, baseline: &Baseline<'_>, query: Query<'_>) -> Result<Value> {
    let prefix = query.bytes("prefix").unwrap_or_default();
    let from = query.bytes("from").unwrap_or_default().max(prefix.clone());
    let pinned = match baseline.keyspace {
        Keyspace::Cluster { client, .. } => Some(Keyspace::Cluster {
            client: client.clone(),
            revision: baseline.revision,
            serializable: false,
        }),
        Keyspace::Stored(_) => None,
    };
    let earlier = pinned.as_ref().unwrap_or(baseline.keyspace);
    let mut merge = Merge::new(
        Keys::new(earlier, baseline.revision, &prefix, &from),
        Keys::new(keyspace, i64::MAX, &prefix, &from),
    );
    let began = Instant::now();
    let mut entries = Vec::new();
    let mut compared = 0;
    let mut next = None;
    while let Some(merged) = merge.next().await? {
        if entries.len() == LISTED_MAX || compared > 0 && began.elapsed() >= LISTING_TIME {
            next = Some(printable(key_of(&merged)));
            break;
        }
        entries.extend(describe(&merged));
        compared += 1;
    }
    // The first revision has no keys, so going back to it would only delete them all.
    let revert = (baseline.command.of_prefix(&prefix, baseline.revision)).filter(|_| baseline.revision > 1);
    Ok(json!({"entries": entries, "next": next, "compared": compared, "revert": revert}))
}

/// The diff of one key, and the command that restores it.
pub(super) async fn of_key(keyspace: &Keyspace, baseline: &Baseline<'_>, query: Query<'_>) -> Result<Value> {
    let key = query.key()?;
    let pair_at = async |keyspace: &Keyspace, revision| match keyspace.version_at(&key, revision).await? {
        Lookup::Found(version) => Ok((!version.is_deletion).then_some(version.pair)),
        Lookup::Absent => Ok(None),
        Lookup::Compacted => Err(Failure::error(COMPACTED)),
    };
    let old = pair_at(baseline.keyspace, baseline.revision).await?;
    let new = pair_at(keyspace, 0).await?;
    let has_lease = old.iter().chain(&new).any(|pair| pair.lease != 0);
    let mut response = json!({"revert": baseline.command.of_key(&key, baseline.revision, has_lease)});
    versions::add_diff(&mut response, [old.as_ref(), new.as_ref()], query);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_changed_if_its_revisions_differ() {
        let pair = |mod_revision| KeyValue {
            mod_revision,
            ..KeyValue::default()
        };
        let kind = |merged| describe(&merged).map(|change| change["kind"].clone());
        assert_eq!(kind(Merged::Both(pair(2), pair(2))), None);
        assert_eq!(kind(Merged::Both(pair(2), pair(3))), Some(json!("update")));
        assert_eq!(kind(Merged::OnlyFirst(pair(2))), Some(json!("delete")));
        assert_eq!(kind(Merged::OnlySecond(pair(2))), Some(json!("create")));
    }
}
