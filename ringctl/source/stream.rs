//! The selected keys of any source in key order, each with the digest of its value.
//!
//! A file is indexed with digests in one sequential pass, so comparing it reads no value at a random offset. A cluster
//! is first asked for a page of keys, and then for the values of only the selected ones.

use super::index::{Entries, IndexEntry};
use super::keyspace::Keyspace;
use super::merge::SortedKeys;
use super::scan::{Scan, ValuePages};
use super::stored::{StoredKeys, ValueDigest, digest_of};
use ringctl_online::failure::Result;
use ringd_backup::KeySelection;
use ringd_client::Bytes;
use ringd_client::proto::{KeyValue, RangeRequest};
use std::collections::VecDeque;

/// A key at the revision of its source.
pub struct KeyState<'a> {
    /// Has no value if it is from a file or a backup; see [`Self::value`].
    pub pair: KeyValue,
    pub digest: ValueDigest,
    pub value_bytes: u64,
    stored: Option<(&'a StoredKeys, IndexEntry)>,
}

impl KeyState<'_> {
    pub fn of(pair: KeyValue) -> KeyState<'static> {
        KeyState {
            digest: digest_of(&pair.value),
            value_bytes: pair.value.len() as u64,
            pair,
            stored: None,
        }
    }

    /// For a backup, this needs an index that has kept the values.
    pub fn value(&self) -> Result<Bytes> {
        match &self.stored {
            Some((stored, entry)) => Ok(stored.pair(entry.clone(), true)?.value),
            None => Ok(self.pair.value.clone()),
        }
    }
}

pub struct KeyStream<'a>(Origin<'a>);

enum Origin<'a> {
    Stored(&'a StoredKeys, Entries<'a>),
    Cluster(Box<ClusterKeys<'a>>),
}

struct ClusterKeys<'a> {
    keyspace: &'a Keyspace,
    selection: &'a KeySelection,
    /// One for each prefix that has not been read to its end.
    scans: VecDeque<Scan<'a>>,
    /// The ranges of the selected keys in the last page of keys, as far as their values are unread.
    runs: VecDeque<RangeRequest>,
    values: ValuePages,
    unread: std::vec::IntoIter<KeyValue>,
}

impl<'a> KeyStream<'a> {
    /// A cluster must have a fixed revision, and an index must have digests.
    pub fn new(keyspace: &'a Keyspace, selection: &'a KeySelection) -> KeyStream<'a> {
        if let Keyspace::Stored(stored) = keyspace {
            return KeyStream(Origin::Stored(stored, stored.index.entries()));
        }
        let scan = |prefix| Scan::new(keyspace, Bytes::copy_from_slice(prefix), None);
        KeyStream(Origin::Cluster(Box::new(ClusterKeys {
            keyspace,
            selection,
            scans: selection.starts().into_iter().map(scan).collect(),
            runs: VecDeque::new(),
            values: ValuePages::default(),
            unread: Vec::new().into_iter(),
        })))
    }
}

impl<'a> SortedKeys for KeyStream<'a> {
    type Item = KeyState<'a>;

    fn key(item: &Self::Item) -> &[u8] {
        &item.pair.key
    }

    async fn next(&mut self) -> Result<Option<KeyState<'a>>> {
        let (stored, entries) = match &mut self.0 {
            Origin::Cluster(keys) => return Ok(keys.next().await?.map(KeyState::of)),
            Origin::Stored(stored, entries) => (*stored, entries),
        };
        let live = entries.find(|entry| !entry.as_ref().is_ok_and(|entry| !entry.is_live));
        let Some(entry) = live.transpose()? else {
            return Ok(None);
        };
        Ok(Some(KeyState {
            pair: stored.pair(entry.clone(), false)?,
            digest: [entry.digest_start, entry.digest_end],
            value_bytes: entry.value_bytes,
            stored: Some((stored, entry)),
        }))
    }
}

impl ClusterKeys<'_> {
    async fn next(&mut self) -> Result<Option<KeyValue>> {
        loop {
            if let Some(pair) = self.unread.next() {
                return Ok(Some(pair));
            }
            if let Some(run) = self.runs.pop_front() {
                let (pairs, rest) = self.values.read(self.keyspace, run).await?;
                if let Some(rest) = rest {
                    self.runs.push_front(rest);
                }
                self.unread = pairs.into_iter();
                continue;
            }
            let Some(scan) = self.scans.front_mut() else {
                return Ok(None);
            };
            self.runs = runs(&scan.keys().await?, self.selection);
            if scan.position.is_none() {
                self.scans.pop_front();
            }
        }
    }
}

/// The ranges of consecutive selected keys in a page.
fn runs(page: &[KeyValue], selection: &KeySelection) -> VecDeque<RangeRequest> {
    let runs = page.split(|pair| !selection.contains(&pair.key));
    let ends = runs.filter_map(|run| run.first().zip(run.last()));
    ends.map(|(first, last)| RangeRequest::range(&first.key, [&last.key[..], b"\0"].concat()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_cover_exactly_the_selected_keys() {
        let page = ["/a/x/1", "/a/x/2", "/a/y/1", "/a/y/2", "/b/x/1"].map(|key| KeyValue {
            key: key.into(),
            ..KeyValue::default()
        });
        let expected = [
            RangeRequest::range("/a/x/1", "/a/x/2\0"),
            RangeRequest::range("/b/x/1", "/b/x/1\0"),
        ];
        assert_eq!(runs(&page, &KeySelection::prefix("/*/x/")), expected);
        assert!(runs(&page, &KeySelection::prefix("/c")).is_empty());
    }
}
