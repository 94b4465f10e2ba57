//! A snapshot, a copied database or a stopped member's directory, as a source for the commands that read keys.

use super::backup::check_hash;
use super::database::{Database, DatabaseError, PairVisitor};
use super::directory::{DirectoryError, LOCKED, check_layout};
use super::{input, log};
use bytes::Bytes;
use ringctl_output::stderr_line;
use ringd_backup::restore::KeyVersion;
use ringd_log_core::boot::database::OLD_PAGE_FILE;
use ringd_state_machine::mvcc::marker::is_marker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::usage::KeyVersionSizes;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state_table::Operation;
use std::cell::RefCell;
use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use super::database::PairPlace;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// An open database, which is locked against servers and never written.
pub struct DataFile {
    /// The file or directory, as it was named.
    pub path: PathBuf,
    pub revision: i64,
    /// 0 if the data was never compacted.
    pub compact_revision: i64,
    /// The IDs and names of the cluster's members.
    pub members: Vec<(u64, String)>,
    database: RefCell<Box<Database>>,
}

/// The path of `member/snap/db` for a data directory, its `member` or its `member/snap`.
pub fn database_in(directory: &Path) -> Option<PathBuf> {
    let snap = ["member/snap", "snap", ""].map(|path| directory.join(path));
    let mut files = snap.iter().flat_map(|snap| [snap.join("db"), snap.join(OLD_PAGE_FILE)]);
    files.find(|file| file.is_file())
}

/// Whether a path names what [`DataFile::open`] reads, rather than a continuous backup.
pub fn is_data_file(path: &Path) -> bool {
    let is_file = input::is_standard_input(path) || path.exists() && !path.is_dir();
    is_file || path.join("member").is_dir() || path.is_dir() && database_in(path).is_some()
}

/// The text of an error of this module, for a command whose `timeout_flag` limits the wait for a lock.
pub fn describe(error: &(dyn Error + 'static), timeout_flag: &str) -> String {
    match error.downcast_ref() {
        Some(DatabaseError::Directory(DirectoryError::InUse { path })) => {
            format!("{}: {LOCKED} {timeout_flag}", path.display())
        }
        _ => error.to_string(),
    }
}

fn not_a_data_directory(directory: &Path) -> Box<dyn Error> {
    if let Err(error) = check_layout(directory) {
        return error.into();
    }
    format!(
        "{}: not a data directory: member/snap/db is missing",
        directory.display()
    )
    .into()
}

/// Warns if the WAL beside etcd's database has later entries. Only a server can apply those.
fn warn_of_later_entries(database: &Path, applied: u64) {
    let wal = database.ancestors().nth(2).map(|member| member.join("wal"));
    let log = wal
        .filter(|wal| wal.is_dir())
        .map(|wal| log::read_after(&wal, database, applied));
    let Some(Ok(log)) = log else { return };
    let later = log.entries.iter().filter(|entry| entry.index > applied);
    if let count @ 1.. = later.filter(|entry| !entry.data.is_empty()).count() {
        stderr_line!(
            "Warning: {} lacks the last entries of the WAL ({count}), which may be writes; starting and stopping the \
             member applies them",
            database.display()
        );
    }
}

impl DataFile {
    /// Verifies the hash of a snapshot, and waits up to `timeout` for a server to release its lock.
    pub fn open(path: &Path, timeout: Duration) -> Result<DataFile> {
        let file = if path.is_dir() {
            database_in(path).ok_or_else(|| not_a_data_directory(path))?
        } else {
            path.to_path_buf()
        };
        let metadata = input::prepare(&file)?.metadata();
        let length = metadata.map_err(|error| format!("{}: {error}", file.display()))?.len();
        if length == 0 {
            return Err(format!("{} is empty; copy or save it again", file.display()).into());
        }
        let mut database = Database::open_backup(&file, Operation::ReadData, timeout)?;
        // A copied database has no hash either, but ends with a whole page.
        if !check_hash(&file)? && database.revision().is_none() && !length.is_multiple_of(512) {
            return Err(format!("{} is truncated: it ends inside a page or its hash", file.display()).into());
        }
        if !database.buckets()?.iter().any(|bucket| bucket == names::KEY) {
            return Err(format!("{} is a bbolt database, but not etcd's", file.display()).into());
        }
        let mut members = Vec::new();
        for bucket in [names::MEMBERS, names::META] {
            let mut applied = None;
            database.for_each(bucket, &mut |key, value| {
                match Row::decode(bucket, key, value)? {
                    Some(Row::Member(member)) => members.push((member.id, member.name)),
                    Some(Row::ConsistentIndex(index)) => applied = Some(index),
                    _ => {}
                }
                Ok(())
            })?;
            if let Some(applied) = applied.filter(|_| database.revision().is_none() && !input::is_copied(&file)) {
                warn_of_later_entries(&file, applied);
            }
        }
        let compact_revision = database.compact_revision()?.max(0);
        Ok(DataFile {
            path: path.to_path_buf(),
            // The current revision may have no stored version, after a compaction.
            revision: database.last_revision()?.max(compact_revision),
            compact_revision,
            members,
            database: RefCell::new(Box::new(database)),
        })
    }

    /// The size of the database, and for a page file its size without free pages.
    pub fn sizes(&self) -> (u64, Option<u64>) {
        let database = self.database.borrow();
        (database.length(), database.length_in_use())
    }

    /// Visits the versions up to `last` in revision order, until `visit` breaks.
    pub fn for_each_version(
        &self,
        last: i64,
        mut visit: impl FnMut(&KeyVersion, PairPlace) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut is_ended = false;
        let read = self
            .database
            .borrow_mut()
            .for_each_placed(names::KEY, |key, stored, place| {
                let (revision, is_tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
                let version = KeyVersion {
                    revision,
                    is_tombstone,
                    stored,
                    fields: KeyValueView::decode(stored).ok_or("the value is not a valid mvccpb.KeyValue")?,
                    time: None,
                };
                is_ended =
                    revision.main > last || (!is_marker(is_tombstone, stored) && visit(&version, place).is_break());
                if is_ended { Err("ended early".into()) } else { Ok(()) }
            });
        if is_ended { Ok(()) } else { Ok(read?) }
    }

    /// Visits the main revision, key and sizes of all versions in revision order, reading as few values as possible.
    pub fn for_each_size(&self, visit: &mut dyn FnMut(i64, &[u8], KeyVersionSizes)) -> Result<()> {
        Ok(self.database.borrow_mut().for_each_size(visit)?)
    }

    /// The value of a put that [`Self::for_each_version`] has visited.
    pub fn value(&self, revision: Revision, place: PairPlace) -> Result<Bytes> {
        let value = self.database.borrow_mut().value(revision, place)?;
        let lost = || format!("{}: revision {} has vanished", self.path.display(), revision.main);
        Ok(value.ok_or_else(lost)?)
    }

    /// Visits the pairs of one of etcd's buckets, in key order.
    pub fn for_each_pair(&self, bucket: &[u8], visit: PairVisitor<'_>) -> Result<()> {
        Ok(self.database.borrow_mut().for_each(bucket, visit)?)
    }

    /// The TTL with which a lease was granted, if the lease exists.
    pub fn lease_ttl(&self, id: i64) -> Result<Option<i64>> {
        let mut ttl = None;
        self.database.borrow_mut().for_each(names::LEASE, &mut |key, value| {
            if key == id.to_be_bytes()
                && let Some(Row::Lease(lease)) = Row::decode(names::LEASE, key, value)?
            {
                ttl = Some(lease.ttl);
            }
            Ok(())
        })?;
        Ok(ttl)
    }
}
