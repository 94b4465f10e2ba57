//! The quotas' rows in the page file's `Meta` tree.
//!
//! * `ringdQuotas`: `StoredQuotas` of raft_internal.proto; absent if there are none.
//! * `ringdQuotas/` and a revision in etcd's 17 bytes: u32, big-endian: how much of its allowance the key with that
//!   live revision has used.
//! * `ringdQuotasEnded`: u64, big-endian: the raft index at which the last quota was deleted or the allowances were
//!   reset, or 0.

use super::{Pattern, PrefixQuotas, TrackedQuota};
use crate::limits::quotas::{QUOTA_COUNT_KEYS, QUOTA_KEY_GROWTH_BYTES_MAX, QUOTAS_MAX};
use crate::mvcc::index::KeyIndexTree;
use crate::mvcc::revision::Revision;
use crate::state::backend::names::{CLUSTER, QUOTA_GROWTH, QUOTAS, QUOTAS_ENDED};
use prost::Message;
use ringd_proto::etcdserverpb::StoredQuotas;
use ringd_proto::ringdpb::{MetadataRow, Quota};
use ringd_wire_format::bounded;

/// Decodes and validates the value of [`QUOTAS`].
pub(crate) fn decode_quotas(value: &[u8]) -> Result<Vec<Quota>, &'static str> {
    let quotas = bounded::decode::<StoredQuotas>(value).map_err(|_| "an invalid list of quotas")?;
    let is_valid = |quota: &Quota| Pattern::parse(&quota.prefix).is_ok();
    match (1..=QUOTAS_MAX).contains(&quotas.quotas.len()) && quotas.quotas.iter().all(is_valid) {
        true => Ok(quotas.quotas),
        false => Err("an invalid quota"),
    }
}

/// Decodes a row whose key begins with [`QUOTA_GROWTH`].
pub(crate) fn decode_growth(key: &[u8], value: &[u8]) -> Result<(Revision, u32), &'static str> {
    let revision = key.strip_prefix(QUOTA_GROWTH).and_then(Revision::from_bytes);
    match (revision, value.try_into().map(u32::from_be_bytes)) {
        (Some((revision, false)), Ok(bytes @ 1..=QUOTA_KEY_GROWTH_BYTES_MAX)) => Ok((revision, bytes)),
        _ => Err("an invalid growth of a key over its quota"),
    }
}

impl PrefixQuotas {
    fn encode(&self) -> Vec<u8> {
        let quotas = self.quotas.iter().map(TrackedQuota::message).collect();
        StoredQuotas { quotas }.encode_to_vec()
    }

    /// The quotas as a pair of etcd's database. The value is empty if there are none.
    pub(in crate::state) fn row(&self) -> MetadataRow {
        MetadataRow {
            bucket: CLUSTER.into(),
            key: QUOTAS.into(),
            value: self.encode().into(),
        }
    }

    #[inline]
    pub(in crate::state) fn has_unlogged(&self) -> bool {
        self.has_unlogged
    }

    /// The row, if it has changed since the last call.
    pub(in crate::state) fn take_unlogged(&mut self) -> Option<MetadataRow> {
        std::mem::take(&mut self.has_unlogged).then(|| self.row())
    }

    /// The rows that changed since the last call; `None` deletes one.
    pub(in crate::state) fn take_changes(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let mut rows = Vec::new();
        if std::mem::take(&mut self.has_changed) {
            rows.push((QUOTAS.to_vec(), (!self.is_empty()).then(|| self.encode())));
            rows.push((QUOTAS_ENDED.to_vec(), Some(self.ended_at.to_be_bytes().to_vec())));
        }
        for revision in std::mem::take(&mut self.changed_growth) {
            let (bytes, length) = revision.to_bytes(false);
            let value = self.growth.get(&revision).map(|used| used.to_be_bytes().to_vec());
            rows.push(([QUOTA_GROWTH, &bytes[..length]].concat(), value));
        }
        rows
    }

    /// Restores a row of the `Meta` tree, if it belongs to the quotas.
    pub(in crate::state) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        if key == QUOTAS {
            for quota in decode_quotas(value)? {
                self.set(&quota).map_err(|_| "an invalid quota")?;
            }
            self.has_changed = false;
            self.has_unlogged = false;
        } else if key == QUOTAS_ENDED {
            self.ended_at = u64::from_be_bytes(value.try_into().map_err(|_| "an invalid log index")?);
        } else if key.starts_with(QUOTA_GROWTH) {
            self.growth.extend([decode_growth(key, value)?]);
        }
        Ok(())
    }

    /// Counts the usage of all quotas, after the rows and the index are restored. Each key is visited at most once.
    pub(in crate::state) fn restored(&mut self, keys: &KeyIndexTree) {
        if self.is_empty() {
            self.forget_growth();
        }
        let heads = Vec::from_iter(self.quotas.iter().map(|quota| quota.pattern.head().to_vec()));
        // The first key that is not counted yet. A step goes beyond its head, and counts for the later quotas too.
        let mut next = Vec::new();
        for head in heads {
            next = next.max(head.clone());
            while next.starts_with(&head) {
                let count = |key: &[u8], length| self.count(key, None, Some(length));
                match keys.walk_value_lengths(&next, QUOTA_COUNT_KEYS, count) {
                    Some(key) => next = key,
                    None => return,
                }
            }
        }
    }
}
