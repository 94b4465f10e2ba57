//! A second copy of the member's IDs and term, in the name of an empty file beside the segments (safety rule 40).
//!
//! It is durable before the member sends a vote or an acknowledgement of that term. A member whose WAL is corrupt thus
//! knows the last term in which it can have promised anything. It is written while the WAL batch with that term is, so
//! that a vote takes the time of one sync. The name ends with `.tmp`, so that older releases, which would let the copy
//! go out of date, delete it at startup.
//!
//! The name is `term-%016x-%016x-%016x-%d.tmp`. The fields are the cluster ID, the member ID, the term, and 1 if the
//! other voters form a quorum without this member. If the disk is too full for the rename, the file is removed.

use super::name_file::NameFile;
use super::record::Metadata;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, Operation};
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
        let Metadata { node_id, cluster_id } = self.metadata;
        let spared = u8::from(self.can_be_spared);
        format!(
            "{PREFIX}{cluster_id:016x}-{node_id:016x}-{:016x}-{spared}{SUFFIX}",
            self.term
        )
    }

    pub(super) fn parse(name: &str) -> Option<StoredTerm> {
        let mut fields = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split('-');
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let cluster_id = number()?;
        let node_id = number()?;
        let stored = StoredTerm {
            metadata: Metadata { node_id, cluster_id },
            term: number()?,
            can_be_spared: number()? == 1,
        };
        (stored.file_name() == name).then_some(stored)
    }
}

/// Keeps the term file up to date, one disk operation at a time.
#[derive(Debug)]
pub(super) struct TermFileWriter {
    file: NameFile,
    /// The file's content once the latest update completes.
    wanted: Option<StoredTerm>,
    /// The lowest term that the file can have after a crash.
    durable_term: u64,
    is_in_flight: bool,
    pub can_be_spared: bool,
}

impl TermFileWriter {
    /// Continues from the file that startup has found in the WAL's `directory`, which recovery syncs.
    pub(super) fn new(directory: &Path, found: Option<StoredTerm>) -> TermFileWriter {
        TermFileWriter {
            file: NameFile::new(directory, found.map(StoredTerm::file_name), true),
            wanted: found,
            durable_term: found.map_or(0, |found| found.term),
            is_in_flight: false,
            can_be_spared: found.is_some_and(|found| found.can_be_spared),
        }
    }

    pub(super) fn durable_term(&self) -> u64 {
        self.durable_term
    }

    pub(super) fn is_updating(&self) -> bool {
        self.file.is_updating()
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.is_in_flight
    }

    /// The next disk operation that records `term`, which the caller must submit.
    pub(super) fn next_operation(&mut self, metadata: Metadata, term: u64) -> Option<Operation> {
        if self.is_in_flight {
            return None;
        }
        let wanted = StoredTerm {
            metadata,
            term,
            can_be_spared: self.can_be_spared,
        };
        if !self.file.is_updating() && self.wanted.replace(wanted) != Some(wanted) {
            // The file is ahead of the WAL if a crash has interrupted the batch with its term.
            self.durable_term = self.durable_term.min(term);
            self.file.set(wanted.file_name());
        }
        let operation = self.file.next_operation();
        self.is_in_flight = operation.is_some();
        operation
    }

    /// Handles the completion of the operation from `next_operation`.
    pub(super) fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), DiskError> {
        self.is_in_flight = false;
        if let Some(error) = self.file.completed(result)? {
            tracing::warn!(%error, "failed to save a copy of the term; a corrupt WAL could not be repaired");
        }
        if let Some(wanted) = self.wanted.filter(|_| !self.file.is_updating()) {
            self.durable_term = wanted.term;
        }
        Ok(())
    }
}
