//! Tells whether one snapshot is a later state of the same cluster than another.

use super::database::Database;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state_table::Operation;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Only a server locks a file against readers, and none runs on a snapshot.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Lineage {
    pub revision: i64,
    /// A snapshot has no cluster ID.
    members: BTreeSet<u64>,
}

impl Lineage {
    /// Reads only a few pages. Returns `None` if the file is no readable database.
    pub fn of(path: &Path) -> Option<Lineage> {
        let mut database = Database::open_backup(path, Operation::ReadData, LOCK_TIMEOUT).ok()?;
        database.shows_progress = false;
        let mut members = BTreeSet::new();
        let visited = database.for_each(names::MEMBERS, &mut |key, value| {
            if let Some(Row::Member(member)) = Row::decode(names::MEMBERS, key, value)? {
                members.insert(member.id);
            }
            Ok(())
        });
        visited.ok()?;
        let revision = database.last_revision().ok()?.max(database.compact_revision().ok()?);
        Some(Lineage { revision, members })
    }

    /// A file that lists no members may be of any cluster.
    pub fn is_newer_than(&self, other: &Lineage) -> bool {
        let is_unknown = self.members.is_empty() || other.members.is_empty();
        self.revision > other.revision && (is_unknown || !self.members.is_disjoint(&other.members))
    }
}
