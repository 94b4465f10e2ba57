//! Sums records by key prefix, in bounded memory. Serves the `Usage` call and `ringctl usage` on files.

use crate::limits::{USAGE_KEY_BYTES_MAX, USAGE_KEYS_MAX, USAGE_PREFIXES_MAX};
use bytes::Bytes;
use ringd_keys::PREFIX_DEPTH_MAX;
use ringd_keys::{prefixes, truncated};
use ringd_metrics::{HeavyHitters, WeightedTableRow};
use ringd_proto::ringdpb::{KeyUsage, PrefixUsage, UsageRequest, UsageResponse};

/// The approximate size of a stored record without its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 32;

/// The sizes of one version or deletion of a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyVersionSizes {
    /// The length of the value.
    pub value_bytes: usize,
    /// The length of the value after compression.
    pub stored_value_bytes: usize,
    /// The key's version if this record is its current value; `None` for history.
    pub live_version: Option<i64>,
}

/// A [`UsageRequest`] that is out of range.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeyUsageRequest {
    /// The requested key prefix depth exceeds the limit.
    #[error("cannot group keys by {0} path segments: the depth must be at most {PREFIX_DEPTH_MAX}")]
    Depth(u32),
    /// The requested number of top keys exceeds the limit.
    #[error("a ranking of {0} keys was requested, but a storage usage report lists at most {USAGE_KEYS_MAX}")]
    KeyLimit(u32),
    /// The key prefix separator has several bytes.
    #[error("the separator of key path segments has {0} bytes, but must be a single byte")]
    Separator(usize),
}

/// A prefix's usage, ranked by its stored bytes.
#[derive(Debug, Default)]
struct PrefixRow(PrefixUsage);

impl WeightedTableRow for PrefixRow {
    fn weight(&self) -> u64 {
        self.0.stored_bytes
    }
}

/// The running totals of a usage scan.
pub struct KeyspaceUsageTotals {
    depth: usize,
    separator: u8,
    root: PrefixUsage,
    /// Usage by key prefix. A prefix never outweighs its parent, so evicting the smallest leaves no orphan prefix.
    below_root: HeavyHitters<PrefixRow>,
    has_evicted: bool,
    largest: TopKeysByUsage,
    most_rewritten: TopKeysByUsage,
    stored_bytes: u64,
}

impl KeyspaceUsageTotals {
    /// Creates empty usage totals for `request`; fails if a parameter is out of range.
    pub fn new(request: &UsageRequest) -> Result<KeyspaceUsageTotals, InvalidKeyUsageRequest> {
        if request.depth as usize > PREFIX_DEPTH_MAX {
            return Err(InvalidKeyUsageRequest::Depth(request.depth));
        }
        if request.key_limit as usize > USAGE_KEYS_MAX {
            return Err(InvalidKeyUsageRequest::KeyLimit(request.key_limit));
        }
        let separator = match request.separator[..] {
            [] => b'/',
            [separator] => separator,
            _ => return Err(InvalidKeyUsageRequest::Separator(request.separator.len())),
        };
        Ok(KeyspaceUsageTotals {
            depth: request.depth as usize,
            separator,
            root: PrefixUsage {
                prefix: Bytes::copy_from_slice(&request.prefix),
                ..PrefixUsage::default()
            },
            below_root: HeavyHitters::new(USAGE_PREFIXES_MAX),
            has_evicted: false,
            largest: TopKeysByUsage::new(request.key_limit),
            most_rewritten: TopKeysByUsage::new(request.key_limit),
            stored_bytes: 0,
        })
    }

    /// Counts a record. The order of the records does not matter.
    pub fn add(&mut self, key: &[u8], record: KeyVersionSizes) {
        let size = (key.len() + record.value_bytes) as u64;
        let stored_bytes = (key.len() + record.stored_value_bytes) as u64 + RECORD_OVERHEAD_BYTES;
        self.stored_bytes += stored_bytes;
        if !key.starts_with(&self.root.prefix) {
            return;
        }
        let count = |usage: &mut PrefixUsage| {
            let (records, bytes) = match record.live_version {
                Some(_) => (&mut usage.keys, &mut usage.live_bytes),
                None => (&mut usage.history_records, &mut usage.history_bytes),
            };
            *records += 1;
            *bytes += size;
            usage.stored_bytes += stored_bytes;
        };
        count(&mut self.root);
        self.has_evicted |= self.below_root.reserve(self.depth, drop);
        for prefix in prefixes(key, self.root.prefix.len(), self.separator).take(self.depth) {
            let PrefixRow(usage) = self.below_root.row(prefix);
            usage.partial |= self.has_evicted && usage.stored_bytes == 0;
            count(usage);
        }
        if let Some(version) = record.live_version {
            self.largest.offer(size, key, size, version);
            if version > 1 {
                self.most_rewritten.offer(version as u64, key, size, version);
            }
        }
    }

    /// Builds the storage usage response, without its header and the database's sizes.
    pub fn finish(self) -> UsageResponse {
        let named = self.below_root.iter().map(|(prefix, PrefixRow(usage))| PrefixUsage {
            prefix: Bytes::copy_from_slice(prefix),
            ..usage.clone()
        });
        let mut prefixes: Vec<PrefixUsage> = named.chain([self.root]).collect();
        prefixes.sort_unstable_by(|one, other| one.prefix.cmp(&other.prefix));
        UsageResponse {
            prefixes,
            largest: self.largest.finish(),
            most_rewritten: self.most_rewritten.finish(),
            stored_bytes: self.stored_bytes,
            ..UsageResponse::default()
        }
    }
}

/// The keys with the highest rank, in descending order; equal ranks are in key order.
struct TopKeysByUsage {
    keys: Vec<(u64, KeyUsage)>,
    limit: usize,
}

impl TopKeysByUsage {
    fn new(limit: u32) -> TopKeysByUsage {
        TopKeysByUsage {
            keys: Vec::new(),
            limit: limit as usize,
        }
    }

    fn offer(&mut self, rank: u64, key: &[u8], size: u64, version: i64) {
        let start = truncated(key, USAGE_KEY_BYTES_MAX);
        let precedes = |(other, usage): &(u64, KeyUsage)| *other > rank || (*other == rank && *usage.key <= *start);
        if self.keys.len() == self.limit && self.keys.last().is_none_or(precedes) {
            return;
        }
        let usage = KeyUsage {
            key: Bytes::copy_from_slice(start),
            truncated: start.len() < key.len(),
            size,
            version,
        };
        self.keys.insert(self.keys.partition_point(precedes), (rank, usage));
        self.keys.truncate(self.limit);
    }

    fn finish(self) -> Vec<KeyUsage> {
        self.keys.into_iter().map(|(_, usage)| usage).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_prefixes_keep_the_heavy_ones_and_their_parents() {
        let request = UsageRequest {
            depth: 2,
            ..UsageRequest::default()
        };
        let mut tally = KeyspaceUsageTotals::new(&request).unwrap();
        let record = |value_bytes| KeyVersionSizes {
            value_bytes,
            stored_value_bytes: value_bytes,
            live_version: Some(1),
        };
        let flood = 4 * USAGE_PREFIXES_MAX as u64;
        for number in 0..flood {
            tally.add(format!("/flood/{number}/k").as_bytes(), record(1));
            if number >= flood / 2 {
                tally.add(format!("/late/heavy/{number}").as_bytes(), record(1000));
            }
        }
        let prefixes = tally.finish().prefixes;
        let find = |name: &str| prefixes.iter().find(|usage| usage.prefix == name).unwrap();
        assert!(prefixes.len() <= USAGE_PREFIXES_MAX + 1);
        assert_eq!((find("").keys, find("").partial), (flood + flood / 2, false));
        assert_eq!((find("/flood/").keys, find("/flood/").partial), (flood, false));
        assert_eq!((find("/late/").keys, find("/late/").partial), (flood / 2, true));
        assert_eq!(find("/late/heavy/").keys, flood / 2);
    }
}
