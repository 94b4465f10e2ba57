//! Finds the renewals that need not wait for a slow apply.
//!
//! A renewal must reflect every entry that was committed before it, since a follower may have acknowledged that entry.
//! But only a grant or a revocation of its lease, or an administrative entry such as a fence, can change its outcome.

use crate::consensus::node::Node;
use crate::limits::{CONDITION_SCAN_BYTES_MAX, CONDITION_SCAN_ENTRIES_MAX};
use crate::requests::conditions::{is_administrative, request_of};
use raft::eraftpb::{Entry, EntryType};
use ringd_proto::delta::is_delta_entry;
use std::collections::BTreeMap;

/// Facts about the committed entries that no published view has yet.
#[derive(Default)]
pub(crate) struct ApplyBacklog {
    /// The index of the published view at the last tick.
    published: u64,
    /// The index of the last scanned entry. No entry after `published` and up to this index is administrative.
    scanned: u64,
    /// The leases that those entries grant or revoke, each with the last such index.
    changed: BTreeMap<i64, u64>,
}

impl ApplyBacklog {
    /// Records the index of the published view at a tick. Returns whether it has advanced.
    pub(super) fn follow(&mut self, published: u64) -> bool {
        self.scanned = self.scanned.max(published);
        self.changed.retain(|_, index| *index > published);
        std::mem::replace(&mut self.published, published) != published
    }

    /// Scans a bounded number of further entries. Returns the highest read index at which renewals can be answered.
    pub(super) fn scan(&mut self, node: &Node) -> u64 {
        let last = node.commit_index().min(self.scanned + CONDITION_SCAN_ENTRIES_MAX);
        let mut bytes = 0;
        while self.scanned < last
            && bytes < CONDITION_SCAN_BYTES_MAX
            && let Some(entry) = node.entry(self.scanned + 1)
            && self.record(entry)
        {
            bytes += entry.data.len();
            self.scanned += 1;
        }
        // This takes more than constant time: it visits every changed lease.
        debug_assert!(
            self.changed.values().all(|index| *index <= self.scanned),
            "only scanned entries are known to grant or revoke a lease (safety rule 20)"
        );
        self.scanned
    }

    /// Records the leases that an entry grants or revokes. Returns false if the entry may concern any lease.
    fn record(&mut self, entry: &Entry) -> bool {
        if entry.get_entry_type() != EntryType::EntryNormal {
            return false;
        } else if entry.data.is_empty() || is_delta_entry(entry) {
            return true;
        }
        let Some(request) = request_of(entry).filter(|request| !is_administrative(request)) else {
            return false;
        };
        let granted = request.lease_grant.iter().map(|grant| grant.id);
        let revoked = request.lease_revoke.iter().map(|revoke| revoke.id);
        self.changed.extend(granted.chain(revoked).map(|id| (id, entry.index)));
        true
    }

    /// Whether a scanned entry after `applied_index` grants or revokes this lease.
    pub(super) fn changes(&self, id: i64, applied_index: u64) -> bool {
        self.changed.get(&id).is_some_and(|index| *index > applied_index)
    }
}
