//! Goes through the keys of a prefix in pages, at a cost that is about linear in their number.
//!
//! For each page, a server counts all keys of the requested range. Asking for the rest of the prefix every time would
//! therefore be quadratic. So a scan asks only for the keys that share some more bytes with its position. It takes more
//! bytes if the count was large, and fewer when it has read all of those keys.

use super::keyspace::Keyspace;
use super::limits::{COUNTED_KEYS_MAX, PAGE_BYTES, PAGE_KEYS};
use super::pattern::matched;
use ringctl_online::failure::Result;
use ringd_client::proto::{KeyValue, RangeRequest};
use ringd_client::{Bytes, prefix_end};
use ringd_config::input::PrefixPattern;
use ringd_state_machine::mvcc::usage::{KeyVersionSizes, KeyspaceUsageTotals};
use tokio::time::{Instant, sleep};

/// The keys in the first page with values, whose sizes are not known yet.
const FIRST_PAGE_KEYS: i64 = 8;

pub struct Scan<'a> {
    keyspace: &'a Keyspace,
    prefix: Bytes,
    /// The first key that may be unread; `None` at the end.
    pub position: Option<Bytes>,
    /// How many bytes of the position the keys of the next page share.
    shared: usize,
    /// The number of empty pages in a row.
    misses: u32,
    values: ValuePages,
    /// The number of keys that the server counted for the last page.
    counted: i64,
}

/// A key or a prefix directly below the prefix of a scan.
pub struct Child {
    /// The whole key or prefix.
    pub name: Bytes,
    /// The number of keys that a prefix has; `None` for a key.
    pub keys: Option<i64>,
    /// A key's mod revision and version.
    pub revision: i64,
    pub version: i64,
}

/// The length of the prefix of `key` that is one level below `prefix`; `None` for a key directly in `prefix`. As in
/// `usage`, a separator at the very beginning is no level.
pub fn level_end(key: &[u8], prefix: &[u8], separator: u8) -> Option<usize> {
    let at = (prefix.len().max(1)..key.len()).find(|at| key[*at] == separator)?;
    Some(at + 1)
}

/// Reads values from a server without disturbing it. Pages have about the same size in bytes, and each is followed by
/// a pause as long as the server took, which leaves that at least half of its time.
pub(crate) struct ValuePages {
    /// The number of keys in the next page.
    limit: i64,
}

impl Default for ValuePages {
    fn default() -> ValuePages {
        ValuePages { limit: FIRST_PAGE_KEYS }
    }
}

impl ValuePages {
    /// The first page of a small range, and the rest of that range.
    pub(super) async fn read(
        &mut self,
        keyspace: &Keyspace,
        range: RangeRequest,
    ) -> Result<(Vec<KeyValue>, Option<RangeRequest>)> {
        let began = Instant::now();
        let page = keyspace.page(range.clone().with_limit(self.limit)).await?;
        self.adapt_and_pause(&page.kvs, began).await;
        let last = page.kvs.last().filter(|_| page.more);
        let rest = last.map(|last| RangeRequest::range([&last.key[..], b"\0"].concat(), range.range_end));
        Ok((page.kvs, rest))
    }

    /// Returns the bytes of the page.
    async fn adapt_and_pause(&mut self, page: &[KeyValue], began: Instant) -> usize {
        let bytes: usize = page.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        if let Some(fitting) = (PAGE_BYTES * page.len()).checked_div(bytes) {
            self.limit = (fitting as i64).clamp(1, PAGE_KEYS.min(2 * self.limit));
        }
        sleep(began.elapsed()).await;
        bytes
    }
}

impl<'a> Scan<'a> {
    /// Starts at the beginning of `prefix`, or continues at the position of an earlier scan.
    pub fn new(keyspace: &'a Keyspace, prefix: Bytes, position: Option<Bytes>) -> Scan<'a> {
        let position = position.unwrap_or_else(|| prefix.clone());
        Scan {
            keyspace,
            shared: position.len(),
            position: position.starts_with(&prefix).then_some(position),
            prefix,
            misses: 0,
            values: ValuePages::default(),
            counted: 0,
        }
    }

    /// Continues behind all keys that start with `prefix`.
    fn skip(&mut self, prefix: &[u8]) {
        let end = prefix_end(prefix);
        self.position = (end != "\0" && end.starts_with(&self.prefix)).then_some(end);
    }

    async fn read(&mut self, limit: i64, keys_only: bool) -> Result<Vec<KeyValue>> {
        let Some(position) = self.position.clone() else {
            return Ok(Vec::new());
        };
        self.shared = self.shared.clamp(self.prefix.len(), position.len());
        let window = &position[..self.shared];
        let mut request = RangeRequest::from_key(&position).with_limit(limit);
        request.range_end = prefix_end(window);
        request.keys_only = keys_only;
        let page = self.keyspace.page(request).await?;
        self.counted = page.count;
        self.misses = if page.kvs.is_empty() { self.misses + 1 } else { 0 };
        match page.kvs.first().zip(page.kvs.last()).filter(|_| page.more) {
            Some((first, last)) => {
                self.position = Some([&last.key[..], b"\0"].concat().into());
                if page.count > COUNTED_KEYS_MAX {
                    let common = first.key.iter().zip(&last.key).take_while(|(one, other)| one == other);
                    self.shared = common.count().max(self.shared + 1);
                }
            }
            None => {
                self.skip(window);
                // The step grows, or the end of a long name would take a round trip for each of its bytes.
                let step = 2usize.saturating_pow(self.misses.saturating_sub(2));
                self.shared = self.shared.saturating_sub(step);
            }
        }
        Ok(page.kvs)
    }

    /// The next keys, without their values. There may be none although the scan has not ended.
    pub async fn keys(&mut self) -> Result<Vec<KeyValue>> {
        self.read(PAGE_KEYS, true).await
    }

    /// Like [`Self::keys`], but returns the prefixes that match `pattern`, each once.
    pub async fn matches(&mut self, pattern: &PrefixPattern) -> Result<Vec<Bytes>> {
        let page = self.keys().await?;
        let matches = page.iter().filter_map(|pair| matched(pattern, &pair.key));
        let mut matches = Vec::from_iter(matches.map(Bytes::copy_from_slice));
        matches.dedup();
        if let Some(last) = matches.last()
            && (self.position.as_ref()).is_some_and(|position| position.starts_with(last))
        {
            self.skip(last);
        }
        Ok(matches)
    }

    /// Like [`Self::keys`], for one level. The keys of a large prefix are only counted.
    pub async fn children(&mut self, separator: u8) -> Result<Vec<Child>> {
        let mut children = Vec::<Child>::new();
        let is_first_page = self.position.as_ref() == Some(&self.prefix);
        let page = self.keys().await?;
        for pair in &page {
            let end = level_end(&pair.key, &self.prefix, separator);
            let name = pair.key.slice(..end.unwrap_or(pair.key.len()));
            match children.last_mut() {
                Some(last) if last.name == name => last.keys = last.keys.map(|keys| keys + 1),
                _ => children.push(Child {
                    name,
                    keys: end.map(|_| 1),
                    revision: pair.mod_revision,
                    version: pair.version,
                }),
            }
        }
        if let Some(last) = children.last_mut().filter(|last| last.keys.is_some())
            && (self.position.as_ref()).is_some_and(|position| position.starts_with(&last.name))
        {
            self.skip(&last.name);
            // The first page has counted the whole level. Often one prefix holds all the rest, as `/registry/` does,
            // and counting it again would double the time.
            last.keys = if is_first_page && self.counted > COUNTED_KEYS_MAX && self.count_rest().await? == 0 {
                self.position = None;
                last.keys.map(|keys| keys + self.counted - page.len() as i64)
            } else {
                Some(self.count(RangeRequest::prefix(&last.name)).await?)
            };
        }
        Ok(children)
    }

    async fn count_rest(&self) -> Result<i64> {
        let Some(position) = &self.position else {
            return Ok(0);
        };
        let mut request = RangeRequest::from_key(position);
        request.range_end = prefix_end(&self.prefix);
        self.count(request).await
    }

    async fn count(&self, mut request: RangeRequest) -> Result<i64> {
        request.count_only = true;
        Ok(self.keyspace.range(request).await?.count)
    }

    /// Adds the next keys to `tally`, for a server that reports no sizes. Returns the numbers of keys and bytes.
    pub async fn measure(&mut self, tally: &mut KeyspaceUsageTotals) -> Result<(usize, usize)> {
        let began = Instant::now();
        let page = self.read(self.values.limit, false).await?;
        let bytes = self.values.adapt_and_pause(&page, began).await;
        for pair in &page {
            let sizes = KeyVersionSizes {
                value_bytes: pair.value.len(),
                stored_value_bytes: pair.value.len(),
                live_version: Some(pair.version),
            };
            tally.add(&pair.key, sizes);
        }
        Ok((page.len(), bytes))
    }
}
