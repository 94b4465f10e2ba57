//! Verifies that a replicator's changes continue the store, before any of them is applied (safety rule 50).
//!
//! The index derives a key's version from its earlier records, and startup rejects a store in which they disagree. So
//! every record must be exactly the next one of its key. Only the initial copy may start a key in the middle.

use super::error::StandbyError;
use super::fence::covers;
use crate::auth;
use crate::limits::standby::STANDBY_NUMBER_MAX;
use crate::mvcc::index::{KeyIndexTree, NEWEST};
use crate::mvcc::revision::Revision;
use crate::state::lease::MAX_TTL_S;
use bytes::Bytes;
use ringd_proto::ringdpb::{ReplicatedChanges, ReplicatedRecord, StandbySource};
use std::collections::HashMap;

/// The create revision and version of a key; `None` if it is deleted.
type Generation = Option<(i64, i64)>;

/// A verification in progress.
pub struct ChangesCheck {
    /// The number of verified records.
    next: usize,
    last: Revision,
    /// The keys as the verified records leave them.
    written: HashMap<Bytes, Generation>,
}

fn require(holds: bool, problem: &'static str) -> Result<(), StandbyError> {
    holds.then_some(()).ok_or(StandbyError::Invalid(problem))
}

impl ChangesCheck {
    /// Verifies everything but the records. `has_marker` is whether the store has a bump marker.
    pub fn new(changes: &ReplicatedChanges, source: &StandbySource, has_marker: bool) -> Result<Self, StandbyError> {
        let revision = changes.revision.max(source.revision);
        require(
            changes.revision == 0 || (source.revision..=STANDBY_NUMBER_MAX).contains(&changes.revision),
            "the revision goes back, or is too large",
        )?;
        require(
            changes.compact_revision <= revision,
            "the compact revision is in the future",
        )?;
        let is_part_of_copy = changes.bump_marker != 0 || changes.copy_compact_revision != 0 || changes.completes_copy;
        require(
            source.is_copying || !is_part_of_copy,
            "the initial copy is already complete",
        )?;
        let is_new = !has_marker && (source.revision + 1..=revision).contains(&changes.bump_marker);
        require(
            changes.bump_marker == 0 || is_new && source.prefixes.is_empty(),
            "the bump marker is out of place",
        )?;
        let mut leases = changes.leases.iter();
        require(
            leases.all(|lease| lease.id != 0 && (0..=MAX_TTL_S).contains(&lease.ttl)),
            "a lease has no ID, or an invalid TTL",
        )?;
        if let Some(accounts) = changes.accounts.last() {
            auth::validate_set(accounts).map_err(StandbyError::Invalid)?;
        }
        Ok(ChangesCheck {
            next: 0,
            last: Revision::new(source.revision, u32::MAX),
            written: HashMap::new(),
        })
    }

    /// Verifies up to `budget` records, and subtracts them from it. Returns true when all are verified.
    pub fn step(
        &mut self,
        changes: &ReplicatedChanges,
        source: &StandbySource,
        keys: &KeyIndexTree,
        budget: &mut usize,
    ) -> Result<bool, StandbyError> {
        for record in changes.records[self.next..].iter().take(*budget) {
            let revision = Revision::new(record.main, record.sub);
            let is_in_place = record.main <= changes.revision && record.main != changes.bump_marker;
            require(
                revision > self.last && record.sub < u32::MAX && is_in_place,
                "a record is out of order",
            )?;
            require(
                !record.key.is_empty() && covers(&source.prefixes, &record.key),
                "a record's key is empty or outside the prefixes",
            )?;
            require(
                self.follows(record, source.is_copying, keys),
                "a record does not follow from the previous one of its key",
            )?;
            (self.last, self.next) = (revision, self.next + 1);
            *budget -= 1;
        }
        Ok(self.next == changes.records.len())
    }

    fn follows(&mut self, record: &ReplicatedRecord, is_copying: bool, keys: &KeyIndexTree) -> bool {
        let found = (record.version != 0).then_some((record.create_revision, record.version));
        if found.is_none() && (record.create_revision != 0 || record.lease != 0 || !record.value.is_empty()) {
            return false;
        }
        let previous = self.written.insert(record.key.clone(), found).or_else(|| {
            let newest = keys.get(&record.key, NEWEST);
            let is_known = newest.is_some() || !is_copying || keys.contains(&record.key);
            is_known.then(|| newest.map(|meta| (meta.create_revision, meta.version)))
        });
        match (previous, found) {
            // The source has compacted the key's earlier records.
            (None, None) => true,
            (None, Some((created, 1))) => created == record.main,
            (None, Some((created, version))) => {
                (1..=record.main).contains(&created) && (2..=STANDBY_NUMBER_MAX).contains(&version)
            }
            (Some(previous), None) => previous.is_some(),
            (Some(None), Some(found)) => found == (record.main, 1),
            (Some(Some((created, version))), Some(found)) => found == (created, version + 1),
        }
    }
}
