//! Quotas by prefix: limits on the live bytes and keys under a prefix, which apply enforces (safety rule 36).
//!
//! The replicated state is the quotas, and how much each key has grown while its prefix was over one. Usage is not
//! stored. It is counted from the index, which knows the length of each live value, when a quota is set and at startup,
//! and then follows every write.
//!
//! `index` finds the quotas of a key, `admission` decides on writes and `allowance` on a key's growth, `stored` reads
//! and writes the rows of a checkpoint, and `report` lists the usage.

mod admission;
mod allowance;
mod index;
mod pattern;
mod report;
mod stored;
#[cfg(test)]
mod tests;

pub(super) use admission::PlannedWrite;
pub use admission::{QuotaExceeded, QuotaLimit};
pub use pattern::{InvalidPattern, Pattern};
pub(crate) use stored::{decode_growth, decode_quotas};

use crate::limits::quotas::{QUOTA_COUNT_KEYS, QUOTA_KEY_GROWTH_BYTES_MAX, QUOTA_TRACKING_BYTES, QUOTAS_MAX};
use crate::mvcc::index::KeyIndexTree;
use crate::mvcc::revision::Revision;
use index::PatternIndex;
use ringd_keys::printable;
use ringd_proto::etcdserverpb::{InternalQuotaRequest, InternalRaftRequest, LeaseCheckpointRequest};
use ringd_proto::ringdpb::Quota;
use std::collections::{BTreeMap, BTreeSet};

/// The log entry that sets a quota, or deletes it if it has no limit. Without a quota it only names `supporters`.
///
/// It also holds an empty lease checkpoint, which is all that etcd and older releases see. One that joins at the same
/// moment thus applies it without effect, as the others do when they find that it is not among the supporters.
pub fn entry(quota: Option<Quota>, supporters: Vec<u64>) -> InternalRaftRequest {
    InternalRaftRequest {
        lease_checkpoint: Some(LeaseCheckpointRequest::default()),
        prefix_quota: Some(Box::new(InternalQuotaRequest { quota, supporters })),
        ..Default::default()
    }
}

/// Why a quota was not set or deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaChangeError {
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
    #[error("there is no quota with the prefix \"{0}\"")]
    NotFound(String),
    #[error("a cluster can have at most {QUOTAS_MAX} quotas; one with a * covers any number of prefixes")]
    TooMany,
    #[error("member {0:x} runs etcd or an older ringd, which cannot enforce quotas; upgrade or remove it first")]
    Unsupported(u64),
    #[error("member {0:x} is not connected, so it may not be able to enforce quotas; start or remove it first")]
    Unconfirmed(u64),
}

/// The live keys under a prefix, and the length of those keys and their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    bytes: u64,
    keys: u64,
}

/// The version of a key that a write replaces or creates.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizedVersion {
    pub revision: Revision,
    pub value_length: usize,
}

/// A quota, and the usage of each prefix that it matches.
#[derive(Debug)]
struct TrackedQuota {
    pattern: Pattern,
    /// 0 for no limit.
    max_bytes: u64,
    max_keys: u64,
    /// Only prefixes with live keys are present, so there are never more of them than keys.
    usage: BTreeMap<Box<[u8]>, Usage>,
    /// The writes that this quota has refused since the state was loaded. Not replicated.
    refusals: u64,
}

impl TrackedQuota {
    fn new(pattern: Pattern, quota: &Quota) -> TrackedQuota {
        TrackedQuota {
            pattern,
            max_bytes: quota.max_bytes,
            max_keys: quota.max_keys,
            usage: BTreeMap::new(),
            refusals: 0,
        }
    }

    fn message(&self) -> Quota {
        Quota {
            prefix: self.pattern.text().clone(),
            max_bytes: self.max_bytes,
            max_keys: self.max_keys,
        }
    }

    fn usage_of(&self, prefix: &[u8]) -> Usage {
        self.usage.get(prefix).copied().unwrap_or_default()
    }

    /// Replaces a key's value of length `old` by one of length `new`; `None` is a key that does not exist.
    fn count(&mut self, key: &[u8], old: Option<usize>, new: Option<usize>, memory: &mut usize) {
        let Some(prefix) = self.pattern.matching(key) else {
            return;
        };
        let size = |length: Option<usize>| length.map_or(0, |length| (key.len() + length) as u64);
        let usage = match self.usage.get_mut(prefix) {
            Some(usage) => usage,
            None => {
                *memory += tracking_bytes(prefix);
                self.usage.entry(prefix.into()).or_default()
            }
        };
        usage.bytes = usage.bytes + size(new) - size(old);
        usage.keys = usage.keys + u64::from(new.is_some()) - u64::from(old.is_some());
        if usage.keys == 0 {
            self.usage.remove(prefix);
            *memory -= tracking_bytes(prefix);
        }
    }
}

fn tracking_bytes(prefix: &[u8]) -> usize {
    QUOTA_TRACKING_BYTES + prefix.len()
}

/// The count of the existing keys of a new quota, which takes several calls of apply if there are many.
pub(crate) struct QuotaCount {
    position: usize,
    next: Vec<u8>,
}

/// All quotas of the cluster.
#[derive(Debug, Default)]
pub struct PrefixQuotas {
    /// Ordered by head and then by prefix.
    quotas: Vec<TrackedQuota>,
    index: PatternIndex,
    /// The memory of the quotas' usage tables.
    usage_bytes: usize,
    /// How much of its allowance a key has used, by the revision of its live version.
    growth: BTreeMap<Revision, u32>,
    /// The index of the last entry that left the cluster without quotas, or reset the allowances; 0 if there was none.
    ended_at: u64,
    has_changed: bool,
    /// Whether the entry that is being applied has set or deleted a quota.
    has_unlogged: bool,
    changed_growth: BTreeSet<Revision>,
}

impl PrefixQuotas {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.quotas.is_empty()
    }

    /// While the cluster has no quotas: the last index whose entry only a member that supports quotas applies
    /// correctly. No later entry has reset the allowances either.
    pub fn ended_at(&self) -> u64 {
        self.ended_at
    }

    /// The approximate memory in use, which grows with the number of keys.
    pub fn bytes(&self) -> usize {
        self.usage_bytes + self.growth.len() * QUOTA_TRACKING_BYTES
    }

    fn find(&self, head: &[u8], text: &[u8]) -> Result<usize, usize> {
        let order = |quota: &TrackedQuota| (quota.pattern.head(), &quota.pattern.text()[..]).cmp(&(head, text));
        self.quotas.binary_search_by(order)
    }

    /// Whether a match of a `*` has a quota of its own, which then takes the place of `quota`.
    fn is_overridden(&self, quota: &TrackedQuota, prefix: &[u8]) -> bool {
        quota.pattern.has_wildcard() && self.find(prefix, prefix).is_ok()
    }

    /// The positions of the quotas that limit `key`, each with its matching prefix.
    fn limiting<'k>(&self, key: &'k [u8]) -> impl Iterator<Item = (usize, &'k [u8])> {
        let candidates = self.index.matching(key).into_iter();
        let matches = candidates.filter_map(|at| Some((at, self.quotas[at].pattern.matching(key)?)));
        matches.filter(|(at, prefix)| !self.is_overridden(&self.quotas[*at], prefix))
    }

    /// Sets a quota. A new one must be counted before anything else is applied.
    pub(super) fn set(&mut self, quota: &Quota) -> Result<Option<QuotaCount>, QuotaChangeError> {
        let pattern = Pattern::parse(&quota.prefix)?;
        let count = match self.find(pattern.head(), pattern.text()) {
            Ok(position) => {
                let known = &mut self.quotas[position];
                (known.max_bytes, known.max_keys) = (quota.max_bytes, quota.max_keys);
                None
            }
            Err(_) if self.quotas.len() >= QUOTAS_MAX => return Err(QuotaChangeError::TooMany),
            Err(position) => {
                let next = pattern.head().to_vec();
                self.index.insert(position, &pattern);
                self.quotas.insert(position, TrackedQuota::new(pattern, quota));
                Some(QuotaCount { position, next })
            }
        };
        self.has_changed = true;
        self.has_unlogged = true;
        Ok(count)
    }

    /// Counts about `budget` more keys for a new quota. Returns true when all are counted.
    pub(super) fn count_some(&mut self, count: &mut QuotaCount, keys: &KeyIndexTree, budget: usize) -> bool {
        let quota = &mut self.quotas[count.position];
        let memory = &mut self.usage_bytes;
        for _ in 0..budget.div_ceil(QUOTA_COUNT_KEYS) {
            let visit = |key: &[u8], length| quota.count(key, None, Some(length), memory);
            match keys.walk_value_lengths(&count.next, QUOTA_COUNT_KEYS, visit) {
                Some(next) if next.starts_with(quota.pattern.head()) => count.next = next,
                _ => return true,
            }
        }
        false
    }

    /// Deletes a quota, in the entry at `index`.
    pub(super) fn delete(&mut self, prefix: &[u8], index: u64) -> Result<(), QuotaChangeError> {
        let pattern = Pattern::parse(prefix)?;
        let position = self.find(pattern.head(), pattern.text());
        let position = position.map_err(|_| QuotaChangeError::NotFound(printable(pattern.text())))?;
        let usage = self.quotas.remove(position).usage;
        self.usage_bytes -= usage.keys().map(|prefix| tracking_bytes(prefix)).sum::<usize>();
        self.index = PatternIndex::of(self.quotas.iter().map(|quota| &quota.pattern));
        self.has_changed = true;
        self.has_unlogged = true;
        if self.is_empty() {
            self.ended_at = index;
            self.forget_growth();
        }
        Ok(())
    }

    /// Gives every key its whole allowance, in the entry at `index`.
    pub(super) fn reset_allowances(&mut self, index: u64) {
        if !self.growth.is_empty() {
            (self.ended_at, self.has_changed) = (index, true);
            self.forget_growth();
        }
    }

    fn forget_growth(&mut self) {
        self.changed_growth.extend(std::mem::take(&mut self.growth).into_keys());
    }

    fn count(&mut self, key: &[u8], old: Option<usize>, new: Option<usize>) {
        for position in self.index.matching(key) {
            self.quotas[position].count(key, old, new, &mut self.usage_bytes);
        }
    }

    /// Updates the usage for a put or a delete. `is_only_write` is whether its entry writes nothing else.
    ///
    /// Only such a put restores a key's allowance. A transaction could otherwise move the growth to another key, or
    /// replace the key by a new one, and so repeat it without end.
    pub(super) fn written(
        &mut self,
        key: &[u8],
        old: Option<SizedVersion>,
        new: Option<SizedVersion>,
        is_only_write: bool,
    ) {
        self.count(key, old.map(|old| old.value_length), new.map(|new| new.value_length));
        let used = old.and_then(|old| self.growth.remove_entry(&old.revision));
        self.changed_growth.extend(used.map(|(revision, _)| revision));
        let (Some(new), used) = (new, used.map_or(0, |(_, bytes)| i64::from(bytes))) else {
            return;
        };
        let is_over = self.limiting(key).any(|(position, prefix)| {
            let quota = &self.quotas[position];
            quota.max_bytes > 0 && quota.usage_of(prefix).bytes > quota.max_bytes
        });
        let used = match old.map(|old| new.value_length as i64 - old.value_length as i64) {
            _ if !is_over && is_only_write => 0,
            _ if !is_over => used,
            None => i64::MAX,
            Some(growth) if is_only_write => used + growth,
            Some(growth) => used + growth.max(0),
        };
        if used > 0 {
            let used = used.min(QUOTA_KEY_GROWTH_BYTES_MAX.into()) as u32;
            self.growth.insert(new.revision, used);
            self.changed_growth.insert(new.revision);
        }
    }
}
