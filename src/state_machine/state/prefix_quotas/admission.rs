//! Decides whether the writes of an entry fit the quotas, before any of them is executed.
//!
//! An entry is checked by its net effect per prefix. It is refused if it raises a prefix's bytes or keys and leaves
//! them above the limit. Updates that stay within each key's allowance are exempt from the limit on bytes.

use super::{PrefixQuotas, TrackedQuota, allowance};
use crate::limits::quotas::{QUOTA_PREFIX_BYTES_MAX, QUOTA_TXN_DELETIONS_MAX};
use crate::mvcc::index::{KeyIndexTree, NEWEST};
use crate::state::read::for_each;
use ringd_keys::{printable, truncated};
use ringd_proto::interval::RangeEnd;
use ringd_proto::texts::PREFIX_QUOTA_EXCEEDED;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A limit of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaLimit {
    #[error("{0} bytes")]
    Bytes(u64),
    #[error("{0} keys")]
    Keys(u64),
}

/// A write that a quota refuses. The message begins with etcd's for a full database.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("etcdserver: mvcc: database space exceeded: prefix \"{prefix}\" {PREFIX_QUOTA_EXCEEDED} of {limit}")]
pub struct QuotaExceeded {
    /// The matching prefix, made printable.
    pub prefix: String,
    pub limit: QuotaLimit,
}

/// A write of a transaction's chosen branches.
pub(in crate::state) enum PlannedWrite<'a> {
    Put { key: &'a [u8], value: &'a [u8] },
    Delete { key: &'a [u8], range_end: &'a [u8] },
}

/// A key and the value that the entry leaves in it.
type Put<'a> = (&'a [u8], &'a [u8]);
/// The `key` and `range_end` of a delete.
type Delete<'a> = (&'a [u8], &'a [u8]);

/// An entry's net effect on one prefix.
#[derive(Default)]
struct Effect {
    bytes: i64,
    keys: i64,
    /// Whether any put creates a key, or grows one beyond its allowance.
    has_large_put: bool,
}

impl Effect {
    fn exceeded_limit(&self, quota: &TrackedQuota, prefix: &[u8]) -> Option<QuotaLimit> {
        let usage = quota.usage_of(prefix);
        let exceeds = |used: u64, change: i64, max: u64| max > 0 && change > 0 && used + change as u64 > max;
        if exceeds(usage.keys, self.keys, quota.max_keys) {
            return Some(QuotaLimit::Keys(quota.max_keys));
        }
        (self.has_large_put && exceeds(usage.bytes, self.bytes, quota.max_bytes))
            .then_some(QuotaLimit::Bytes(quota.max_bytes))
    }
}

impl PrefixQuotas {
    /// Checks a put that is the only write of its entry.
    pub(in crate::state) fn admit_put(&mut self, keys: &KeyIndexTree, put: Put<'_>) -> Result<(), QuotaExceeded> {
        self.admit(keys, &[put], &[])
    }

    /// Checks the writes of a transaction, given in order.
    pub(in crate::state) fn admit_txn<'a>(
        &mut self,
        keys: &KeyIndexTree,
        writes: impl Iterator<Item = PlannedWrite<'a>>,
    ) -> Result<(), QuotaExceeded> {
        let (puts, deletes) = net_writes(writes);
        self.admit(keys, &puts, &deletes)
    }

    /// Whether [`PrefixQuotas::admit_txn`] would accept the writes.
    pub(in crate::state) fn has_space_for<'a>(
        &self,
        keys: &KeyIndexTree,
        writes: impl Iterator<Item = PlannedWrite<'a>>,
    ) -> bool {
        let (puts, deletes) = net_writes(writes);
        self.first_excess(keys, &puts, &deletes).is_none()
    }

    fn admit(&mut self, keys: &KeyIndexTree, puts: &[Put<'_>], deletes: &[Delete<'_>]) -> Result<(), QuotaExceeded> {
        let Some((position, prefix, limit)) = self.first_excess(keys, puts, deletes) else {
            return Ok(());
        };
        self.quotas[position].refusals += 1;
        let prefix = printable(truncated(prefix, QUOTA_PREFIX_BYTES_MAX));
        Err(QuotaExceeded { prefix, limit })
    }

    /// The first quota and prefix that the writes do not fit. `puts` is sorted, so those of a prefix are adjacent.
    fn first_excess<'a>(
        &self,
        keys: &KeyIndexTree,
        puts: &[Put<'a>],
        deletes: &[Delete<'_>],
    ) -> Option<(usize, &'a [u8], QuotaLimit)> {
        let mut deletions_left = QUOTA_TXN_DELETIONS_MAX;
        for (at, (key, _)) in puts.iter().enumerate() {
            let is_first = |prefix: &[u8]| at == 0 || !puts[at - 1].0.starts_with(prefix);
            for (position, prefix) in self.limiting(key).filter(|(_, prefix)| is_first(prefix)) {
                let quota = &self.quotas[position];
                let within = puts[at..].iter().take_while(|(key, _)| key.starts_with(prefix));
                let mut effect = self.effect_of_puts(keys, within);
                if effect.exceeded_limit(quota, prefix).is_none() {
                    continue;
                }
                for_each_deleted(keys, deletes, prefix, &mut deletions_left, |key, value_length| {
                    if puts.binary_search_by_key(&key, |(key, _)| *key).is_err() {
                        effect.bytes -= (key.len() + value_length) as i64;
                        effect.keys -= 1;
                    }
                    effect.exceeded_limit(quota, prefix).is_some()
                });
                if let Some(limit) = effect.exceeded_limit(quota, prefix) {
                    return Some((position, prefix, limit));
                }
            }
        }
        None
    }

    fn effect_of_puts<'a>(&self, keys: &KeyIndexTree, puts: impl Iterator<Item = &'a Put<'a>>) -> Effect {
        let mut effect = Effect::default();
        for (key, value) in puts {
            let Some((revision, old_length)) = keys.live_value(key) else {
                effect.bytes += (key.len() + value.len()) as i64;
                effect.keys += 1;
                effect.has_large_put = true;
                continue;
            };
            let growth = value.len() as i64 - old_length as i64;
            let used = self.growth.get(&revision).copied().unwrap_or(0);
            effect.bytes += growth;
            effect.has_large_put |= !allowance::allows(used, growth, value);
        }
        effect
    }
}

/// The puts that outlast their transaction, sorted by key, and its deletes.
fn net_writes<'a>(writes: impl Iterator<Item = PlannedWrite<'a>>) -> (Vec<Put<'a>>, Vec<Delete<'a>>) {
    let mut puts = BTreeMap::new();
    let mut deletes = Vec::new();
    for write in writes {
        match write {
            PlannedWrite::Put { key, value } => drop(puts.insert(key, value)),
            PlannedWrite::Delete { key, range_end } => {
                // etcd's validation lets some transactions delete a key that they have put.
                let end = RangeEnd::from_request(range_end);
                while let Some((&put, _)) = puts.range(key..).next().filter(|(put, _)| end.contains(key, put)) {
                    puts.remove(put);
                }
                deletes.push((key, range_end));
            }
        }
    }
    (Vec::from_iter(puts), deletes)
}

/// Visits each live key under `prefix` that the deletes cover, once, while `visit` returns true. Only live keys count
/// against `left`, because members remove deleted ones from their indexes at different times.
fn for_each_deleted(
    keys: &KeyIndexTree,
    deletes: &[Delete<'_>],
    prefix: &[u8],
    left: &mut usize,
    mut visit: impl FnMut(&[u8], usize) -> bool,
) {
    let mut seen = BTreeSet::new();
    let mut continues = true;
    for (key, range_end) in deletes {
        if !continues || *left == 0 {
            return;
        }
        let start = prefix.max(key);
        if !start.starts_with(prefix) || !RangeEnd::from_request(range_end).contains(key, start) {
            continue;
        }
        for_each(keys, start, range_end, NEWEST, |key, meta| {
            if !continues || *left == 0 || !key.starts_with(prefix) {
                return ControlFlow::Break(());
            }
            *left -= 1;
            if let Some((_, value_length)) = keys.live_value(key).filter(|_| seen.insert(meta.revision)) {
                continues = visit(key, value_length);
            }
            ControlFlow::Continue(())
        });
    }
}
