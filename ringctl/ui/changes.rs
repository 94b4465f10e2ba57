//! What was created, changed and deleted under a prefix, since a revision or against the file of `--against`.
//!
//! The keys of both states are merged in order, and compared by their revisions. So no value is read until the diff of
//! one key is asked for. A response with `next` is continued by passing that as `from`.

use super::limits::{LISTED_MAX, LISTING_TIME};
use super::query::Query;
use super::versions;
use ringctl_online::failure::{COMPACTED, Failure, Result};
use ringctl_source::{
    Keyspace, Lookup, Merge, Merged, RevertCommand, Scan, SortedKeys, StoredKeys, level_end, revisions,
};
use ringd_client::proto::KeyValue;
use ringd_client::{Bytes, prefix_end};
use ringd_keys::printable;
use serde_json::{Value, json};
use std::collections::BTreeMap;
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

impl Against {
    pub(super) fn describe(&self) -> Value {
        let name = self.path.file_name().unwrap_or(self.path.as_os_str());
        json!({"name": printable(name.as_encoded_bytes()), "revision": self.revision.to_string()})
    }
}

/// The earlier state.
pub(crate) struct Baseline<'a> {
    source: &'a Keyspace,
    revision: i64,
    /// A cluster's keyspace has its own revision.
    pinned: Option<Keyspace>,
}

impl<'a> Baseline<'a> {
    pub(super) fn new(keyspace: &'a Keyspace, against: Option<&'a Against>, query: Query) -> Result<Baseline<'a>> {
        if let Some(against) = against {
            return Ok(Baseline {
                source: &against.keyspace,
                revision: against.revision,
                pinned: None,
            });
        }
        let revision = query.number("since")?;
        let pinned = match keyspace {
            _ if revision == 0 => return Err(Failure::bad_arguments("revisions start at 1")),
            Keyspace::Stored(stored) if revision < stored.compact_revision => {
                return Err(Failure::bad_arguments(COMPACTED));
            }
            Keyspace::Stored(stored) if revision > stored.revision => {
                let message = format!("revision {revision} is in the source's future");
                return Err(Failure::bad_arguments(message));
            }
            Keyspace::Stored(_) => None,
            Keyspace::Cluster { client, .. } => Some(Keyspace::Cluster {
                client: client.clone(),
                revision,
                serializable: false,
            }),
        };
        Ok(Baseline {
            source: keyspace,
            revision,
            pinned,
        })
    }

    fn pages(&self, prefix: &Bytes, from: &Bytes) -> Pages<'_> {
        Pages::new(self.pinned.as_ref().unwrap_or(self.source), self.revision, prefix, from)
    }

    /// One page of the names directly below `prefix`, each with whether it is a prefix, and where the next page begins.
    pub(super) async fn level(&self, prefix: &Bytes, from: &Bytes) -> Result<(BTreeMap<Bytes, bool>, Option<Bytes>)> {
        let began = Instant::now();
        let mut pages = self.pages(prefix, from);
        let mut names = BTreeMap::new();
        let name_of = |key: &Bytes| key.slice(..level_end(key, prefix, b'/').unwrap_or(key.len()));
        while let Some(next) = pages.position().map(name_of) {
            if next > from && (names.len() > LISTED_MAX || began.elapsed() >= LISTING_TIME) {
                return Ok((names, Some(next)));
            }
            for pair in pages.read().await? {
                names.insert(name_of(&pair.key), level_end(&pair.key, prefix, b'/').is_some());
            }
            if let Some((last, true)) = names.last_key_value()
                && pages.position().is_some_and(|position| position.starts_with(last))
            {
                pages = self.pages(prefix, &prefix_end(last));
            }
        }
        Ok((names, None))
    }
}

/// The revisions that the keys of a prefix can be compared with.
pub(super) async fn baselines(keyspace: &Keyspace, query: Query<'_>) -> Result<Value> {
    let readable = revisions::readable(keyspace, &query.bytes("prefix").unwrap_or_default()).await?;
    Ok(json!({"oldest": readable.start().to_string(), "current": readable.end().to_string()}))
}

fn key_of(merged: &Merged<KeyValue>) -> &Bytes {
    let (Merged::OnlyFirst(pair) | Merged::OnlySecond(pair) | Merged::Both(pair, _)) = merged;
    &pair.key
}

/// The kind of a key's change, and the revision of its last put.
fn classify(merged: &Merged<KeyValue>) -> Option<(&'static str, Option<i64>)> {
    let revisions = |pair: &KeyValue| (pair.create_revision, pair.mod_revision, pair.version);
    match merged {
        Merged::Both(old, new) if revisions(old) == revisions(new) => None,
        Merged::Both(_, new) => Some(("update", Some(new.mod_revision))),
        Merged::OnlySecond(new) => Some(("create", Some(new.mod_revision))),
        Merged::OnlyFirst(_) => Some(("delete", None)),
    }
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

impl<'a> Pages<'a> {
    /// A cluster's keyspace has its own revision.
    fn new(keyspace: &'a Keyspace, revision: i64, prefix: &Bytes, from: &Bytes) -> Pages<'a> {
        let position = Some(from.max(prefix).clone());
        match keyspace {
            Keyspace::Cluster { .. } => Pages::Cluster(Scan::new(keyspace, prefix.clone(), position)),
            Keyspace::Stored(stored) => Pages::Stored(StoredPages {
                stored,
                revision,
                prefix: prefix.clone(),
                position,
            }),
        }
    }

    fn position(&self) -> Option<&Bytes> {
        match self {
            Pages::Cluster(scan) => scan.position.as_ref(),
            Pages::Stored(pages) => pages.position.as_ref(),
        }
    }

    async fn read(&mut self) -> Result<Vec<KeyValue>> {
        match self {
            Pages::Cluster(scan) => {
                let began = Instant::now();
                let page = scan.keys().await?;
                // This leaves the server at least half of its time.
                sleep(began.elapsed()).await;
                Ok(page)
            }
            Pages::Stored(pages) => {
                // A file is read without waiting, which would keep the page's other requests out.
                yield_now().await;
                pages.read()
            }
        }
    }

    fn into_keys(self) -> Keys<'a> {
        Keys {
            pages: self,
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
        while self.unread.len() == 0 && self.pages.position().is_some() {
            self.unread = self.pages.read().await?.into_iter();
        }
        Ok(self.unread.next())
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

/// One page of the changed keys, or of those of one `kind`. It may be empty although there are more. Its counts cover
/// every kind, as its command does.
pub(super) async fn list(
    keyspace: &Keyspace,
    baseline: &Baseline<'_>,
    command: &RevertCommand,
    query: Query<'_>,
) -> Result<Value> {
    let prefix = query.bytes("prefix").unwrap_or_default();
    let from = query.bytes("from").unwrap_or_default();
    let wanted = query.text("kind");
    let mut merge = Merge::new(
        baseline.pages(&prefix, &from).into_keys(),
        Pages::new(keyspace, i64::MAX, &prefix, &from).into_keys(),
    );
    let mut counts = BTreeMap::<&str, usize>::new();
    let began = Instant::now();
    let mut entries = Vec::new();
    let mut compared = 0;
    let mut next = None;
    while let Some(merged) = merge.next().await? {
        if entries.len() == LISTED_MAX || compared > 0 && began.elapsed() >= LISTING_TIME {
            next = Some(printable(key_of(&merged)));
            break;
        }
        compared += 1;
        let Some((kind, revision)) = classify(&merged) else {
            continue;
        };
        *counts.entry(kind).or_default() += 1;
        if wanted.as_ref().is_none_or(|wanted| wanted == kind) {
            let revision = revision.map(|revision| revision.to_string());
            entries.push(json!({"kind": kind, "name": printable(key_of(&merged)), "revision": revision}));
        }
    }
    // The first revision has no keys, so going back to it would only delete them all.
    let revert = (command.of_prefix(&prefix, baseline.revision)).filter(|_| baseline.revision > 1);
    Ok(json!({"entries": entries, "next": next, "compared": compared, "counts": counts, "revert": revert}))
}

/// The diff of one key, and the command that undoes its change.
pub(super) async fn of_key(
    keyspace: &Keyspace,
    baseline: &Baseline<'_>,
    command: &RevertCommand,
    query: Query<'_>,
) -> Result<Value> {
    let key = query.key()?;
    let pair_at = async |keyspace: &Keyspace, revision| match keyspace.version_at(&key, revision).await? {
        Lookup::Found(version) => Ok((!version.is_deletion).then_some(version.pair)),
        Lookup::Absent => Ok(None),
        Lookup::Compacted => Err(Failure::error(COMPACTED)),
    };
    let old = pair_at(baseline.source, baseline.revision).await?;
    let new = pair_at(keyspace, 0).await?;
    let has_lease = old.iter().chain(&new).any(|pair| pair.lease != 0);
    let mut response = json!({
        "revert": command.of_key(&key, baseline.revision, has_lease),
        "revert_deletes": old.is_none(),
    });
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
        let kind = |merged| classify(&merged).map(|(kind, _)| kind);
        assert_eq!(kind(Merged::Both(pair(2), pair(2))), None);
        assert_eq!(kind(Merged::Both(pair(2), pair(3))), Some("update"));
        assert_eq!(kind(Merged::OnlyFirst(pair(2))), Some("delete"));
        assert_eq!(kind(Merged::OnlySecond(pair(2))), Some("create"));
    }
}
