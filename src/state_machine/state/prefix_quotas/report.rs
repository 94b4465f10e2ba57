//! Lists the quotas and their fullest prefixes, for `QuotaList` and the metrics.

use super::{PrefixQuotas, TrackedQuota, Usage};
use crate::limits::quotas::QUOTA_PREFIX_BYTES_MAX;
use bytes::Bytes;
use ringd_keys::truncated;
use ringd_proto::ringdpb::{QuotaPrefixUsage, QuotaStatus};
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

impl TrackedQuota {
    /// The used share of the tighter limit, in a form that orders as the share does.
    fn fullness(&self, usage: Usage) -> u64 {
        let share = |used: u64, max: u64| if max == 0 { 0.0 } else { used as f64 / max as f64 };
        let shares = [share(usage.bytes, self.max_bytes), share(usage.keys, self.max_keys)];
        shares[0].max(shares[1]).to_bits()
    }
}

impl PrefixQuotas {
    /// Every quota, with the usage of the `limit` fullest prefixes among all that overlap `within`, fullest first.
    /// Each quota also has its own fullest, so that the matches of one cannot hide another.
    pub fn report(&self, within: &[u8], limit: usize) -> Vec<QuotaStatus> {
        let mut statuses = Vec::with_capacity(self.quotas.len());
        // The top of the heap is the emptiest prefix.
        let mut fullest = BinaryHeap::new();
        let mut firsts = Vec::new();
        for (position, quota) in self.quotas.iter().enumerate() {
            let unused = (!quota.pattern.has_wildcard() && quota.usage.is_empty())
                .then(|| (&quota.pattern.text()[..], Usage::default()));
            let used = quota.usage.iter().map(|(prefix, usage)| (&prefix[..], *usage));
            let mut prefixes = 0;
            let mut first = None;
            for (prefix, usage) in used.chain(unused) {
                if !(prefix.starts_with(within) || within.starts_with(prefix)) || self.is_overridden(quota, prefix) {
                    continue;
                }
                prefixes += 1;
                let row = (Reverse(quota.fullness(usage)), position, prefix);
                first = Some(first.map_or(row, |first| row.min(first)));
                if fullest.len() < limit {
                    fullest.push(row);
                } else if let Some(mut emptiest) = fullest.peek_mut().filter(|emptiest| row < **emptiest) {
                    *emptiest = row;
                }
            }
            firsts.extend(first);
            statuses.push(QuotaStatus {
                quota: Some(quota.message()),
                prefixes,
                fullest: Vec::new(),
                refusals: quota.refusals,
            });
        }
        for (_, position, prefix) in BTreeSet::from_iter(fullest.into_iter().chain(firsts)) {
            let Usage { bytes, keys } = self.quotas[position].usage_of(prefix);
            let prefix = Bytes::copy_from_slice(truncated(prefix, QUOTA_PREFIX_BYTES_MAX));
            (statuses[position].fullest).push(QuotaPrefixUsage { prefix, bytes, keys });
        }
        statuses
    }
}
