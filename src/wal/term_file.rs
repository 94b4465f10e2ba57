//! A second copy of the member's IDs and term, in the name of an empty file beside the page file (safety rule 40).
//!
//! It is durable before the WAL batch that has the term. A member whose WAL is corrupt thus knows the last term in
//! which it can have voted or acknowledged anything.

use super::record::Metadata;
use crate::io::disk::{Disk, DiskError};
use std::path::Path;

const PREFIX: &str = "term-";

/// The content of the term file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredTerm {
    pub metadata: Metadata,
    pub term: u64,
}

impl StoredTerm {
    /// Reads the term file in `directory`. An older release, or a full disk, leaves none.
    pub fn read<D: Disk + ?Sized>(disk: &mut D, directory: &Path) -> Result<Option<StoredTerm>, DiskError> {
        Ok(StoredTerm::among(&disk.list(directory)?))
    }

    /// A directory that was copied from a running member may have two such files.
    pub(super) fn among(names: &[String]) -> Option<StoredTerm> {
        let stored = names.iter().filter_map(|name| StoredTerm::parse(name));
        stored.max_by_key(|stored| stored.term)
    }

    pub(super) fn file_name(self) -> String {
        let Metadata { node_id, cluster_id } = self.metadata;
        format!("{PREFIX}{cluster_id:016x}-{node_id:016x}-{:016x}", self.term)
    }

    fn parse(name: &str) -> Option<StoredTerm> {
        let mut fields = name.strip_prefix(PREFIX)?.split('-');
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let (cluster_id, node_id, term) = (number()?, number()?, number()?);
        let metadata = Metadata { node_id, cluster_id };
        Some(StoredTerm { metadata, term }).filter(|stored| stored.file_name() == name)
    }
}
