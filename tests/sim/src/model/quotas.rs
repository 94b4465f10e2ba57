//! The reference model of quotas by prefix. It counts all live keys again for every decision.

use ringd_state_machine::limits::quotas::{QUOTA_KEY_GROWTH_BYTES, QUOTA_KEY_GROWTH_BYTES_MAX};
use std::collections::BTreeMap;

const ALLOWANCE: i64 = QUOTA_KEY_GROWTH_BYTES as i64;
/// With the reserve for Kubernetes' deletions, which no simulated value may use.
const USED_MAX: i64 = QUOTA_KEY_GROWTH_BYTES_MAX as i64;

/// The length of each live key's value.
pub type ValueLengths = BTreeMap<String, i64>;

/// The bytes and keys under a prefix.
pub fn usage(lengths: &ValueLengths, prefix: &str) -> (u64, u64) {
    let within = lengths.iter().filter(|(key, _)| key.starts_with(prefix));
    within.fold((0, 0), |(bytes, keys), (key, length)| {
        (bytes + key.len() as u64 + *length as u64, keys + 1)
    })
}

#[derive(Clone, Debug, Default)]
pub struct QuotaModel {
    /// The most bytes and keys by prefix; 0 for no limit.
    pub limits: BTreeMap<String, (u64, u64)>,
    /// The number of requests that were refused.
    pub refusals: u64,
    /// The used part of each key's allowance.
    growth: BTreeMap<String, i64>,
}

impl QuotaModel {
    /// Sets a quota, or deletes it if it has no limit.
    pub fn set(&mut self, prefix: String, limits: (u64, u64)) {
        self.limits.insert(prefix, limits);
        self.limits.retain(|_, limits| *limits != (0, 0));
        if self.limits.is_empty() {
            self.growth.clear();
        }
    }

    /// Whether a request may change the live keys from `before` to `after`.
    pub fn admit(&mut self, before: &ValueLengths, after: &ValueLengths) -> bool {
        let is_small = |(key, length): (&String, &i64)| {
            let used = self.growth.get(key).copied().unwrap_or(0);
            before
                .get(key)
                .is_some_and(|old| length <= old || used + length - old <= ALLOWANCE)
        };
        let fits = self.limits.iter().all(|(prefix, (max_bytes, max_keys))| {
            let (old, new) = (usage(before, prefix), usage(after, prefix));
            let fits = |old: u64, new: u64, max: u64| max == 0 || new <= old.max(max);
            let are_all_small = after.iter().filter(|(key, _)| key.starts_with(prefix)).all(is_small);
            fits(old.1, new.1, *max_keys) && (fits(old.0, new.0, *max_bytes) || are_all_small)
        });
        self.refusals += u64::from(!fits);
        fits
    }

    /// Follows a put that has replaced a value of length `old`, and left the live keys as in `after`.
    pub fn put(&mut self, key: &str, old: Option<i64>, after: &ValueLengths, is_only_write: bool) {
        let mut limits = self.limits.iter().filter(|(prefix, _)| key.starts_with(*prefix));
        let is_over = limits.any(|(prefix, (max_bytes, _))| (1..usage(after, prefix).0).contains(max_bytes));
        let used = self.growth.get(key).copied().filter(|_| old.is_some()).unwrap_or(0);
        let used = match (is_over, old, is_only_write) {
            (false, _, true) => 0,
            (false, _, false) => used,
            (true, None, _) => USED_MAX,
            (true, Some(old), true) => used + after[key] - old,
            (true, Some(old), false) => used.max(used + after[key] - old),
        };
        self.growth.insert(key.to_string(), used.clamp(0, USED_MAX));
    }
}
