//! A second copy of the member's IDs and term, in the name of an empty file beside the segments (safety rule 40).
//!
//! It is durable before the WAL batch that has the term. A member whose WAL is corrupt thus knows the last term in
//! which it can have voted or acknowledged anything. The name ends with `.tmp`, so that older releases, which would let
//! the copy go out of date, delete it at startup.

use super::record::Metadata;
use crate::io::disk::{Disk, DiskError};
use std::path::Path;

const PREFIX: &str = "term-";
const SUFFIX: &str = ".tmp";

/// The content of the term file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredTerm {
    pub metadata: Metadata,
    pub term: u64,
    /// Whether the other voters can elect a leader without this member, which its repair needs.
    pub can_be_spared: bool,
}

impl StoredTerm {
    /// Reads the term file in the WAL's `directory`. An older release, or a full disk, leaves none.
    pub fn read<D: Disk + ?Sized>(disk: &mut D, directory: &Path) -> Result<Option<StoredTerm>, DiskError> {
        let names = match disk.list(directory) {
            Err(error) if error.is_not_found() => Vec::new(),
            other => other?,
        };
        // A directory that was copied from a running member may have two such files.
        let stored = names.iter().filter_map(|name| StoredTerm::parse(name));
        Ok(stored.max_by_key(|stored| stored.term))
    }

    pub(super) fn file_name(self) -> String {
        let (Metadata { node_id, cluster_id }, spared) = (self.metadata, u8::from(self.can_be_spared));
        format!(
            "{PREFIX}{cluster_id:016x}-{node_id:016x}-{:016x}-{spared}{SUFFIX}",
            self.term
        )
    }

    pub(super) fn parse(name: &str) -> Option<StoredTerm> {
        let mut fields = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split('-');
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let (cluster_id, node_id) = (number()?, number()?);
        let stored = StoredTerm {
            metadata: Metadata { node_id, cluster_id },
            term: number()?,
            can_be_spared: number()? == 1,
        };
        (stored.file_name() == name).then_some(stored)
    }
}
