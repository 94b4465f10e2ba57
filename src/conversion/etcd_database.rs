//! Read-only access to etcd's database file.

use super::error::{ConversionError, invalid};
use super::files::{FileReader, Files, unless_absent};
use ringd_state_machine::state::backend::{EtcdDbImportError, Row, names};
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::bbolt::{self, Bucket, FileByteSource, ValueOrBucket};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// How often a scan of a running etcd's database fails at the same key, before it reports the error.
const LIVE_SCAN_ATTEMPTS: usize = 200;

/// A database, with the bucket entries that describe the member. Each pass opens the file, so threads can share it.
pub(super) struct EtcdDatabase {
    pub path: PathBuf,
    pub files: Files,
    /// `None` if the file is missing or has zero length, which etcd takes for a database without buckets.
    layout: Option<bbolt::File>,
    buckets: BTreeMap<&'static [u8], Bucket>,
    pub state: EtcdDatabaseMetadata,
}

/// The raft position, the membership and the versions that a database records.
#[derive(Debug, Default)]
pub(super) struct EtcdDatabaseMetadata {
    pub index: u64,
    /// The term of the entry at `index`; 0 if it is not recorded.
    pub term: u64,
    pub members: BTreeMap<u64, Member>,
    pub removed: BTreeSet<u64>,
    /// The role of each member in the stored `confState`, which may be missing or outdated.
    pub is_learner: BTreeMap<u64, bool>,
    pub cluster_version: Option<MinorVersion>,
    /// `None` while the cluster version is below 3.6.
    pub storage_version: Option<MinorVersion>,
}

impl EtcdDatabaseMetadata {
    /// Whether the ID is that of a current or a removed member.
    pub(super) fn knows(&self, id: u64) -> bool {
        self.members.contains_key(&id) || self.removed.contains(&id)
    }
}

/// Reads the pages of one commit. Once a running etcd has made the next, it may reuse them, and a reused page can look
/// valid. So a read then fails.
struct CommitReader {
    file: FileReader,
    /// `None` if etcd is stopped.
    transaction: Option<u64>,
}

impl FileByteSource for CommitReader {
    fn length(&self) -> u64 {
        self.file.length()
    }

    fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, into)?;
        if let Some(transaction) = self.transaction
            && !bbolt::File::open(&mut self.file, "").is_ok_and(|newest| newest.transaction() == transaction)
        {
            return Err(io::Error::other(
                "etcd keeps changing the file; try again under less load",
            ));
        }
        Ok(())
    }
}

impl EtcdDatabase {
    pub(super) fn open(files: &Files, path: &Path) -> Result<EtcdDatabase, ConversionError> {
        let mut database = EtcdDatabase::open_buckets(files, path)?;
        database.state = database.read_state()?;
        Ok(database)
    }

    fn open_buckets(files: &Files, path: &Path) -> Result<EtcdDatabase, ConversionError> {
        let mut database = EtcdDatabase {
            path: path.to_path_buf(),
            files: files.clone(),
            layout: None,
            buckets: BTreeMap::new(),
            state: EtcdDatabaseMetadata::default(),
        };
        let Some(mut file) = unless_absent(files.open(path))?.filter(|file| file.length() > 0) else {
            return Ok(database);
        };
        let layout = bbolt::File::open(&mut file, &path.display().to_string())?;
        let transaction = files.is_live.then(|| layout.transaction());
        let mut file = CommitReader { file, transaction };
        let mut cursor = layout.cursor(&layout.root());
        let mut buckets = BTreeMap::new();
        let mut has_other_buckets = false;
        while let Some(element) = cursor.next(&mut file)? {
            match (
                names::BUCKETS.into_iter().find(|name| *name == element.key),
                element.content,
            ) {
                (Some(name), ValueOrBucket::Bucket(bucket)) => drop(buckets.insert(name, bucket)),
                _ => has_other_buckets = true,
            }
        }
        // etcd creates its buckets one by one, so an early crash leaves some of them out.
        if has_other_buckets && !buckets.contains_key(names::META) {
            let file = path.display().to_string();
            let bucket = names::META;
            return Err(EtcdDbImportError::NotEtcd { file, bucket }.into());
        }
        database.layout = Some(layout);
        database.buckets = buckets;
        Ok(database)
    }

    /// The database's length in bytes, up to the end of the last page in use.
    pub(super) fn length(&self) -> u64 {
        self.layout.as_ref().map_or(0, bbolt::File::length)
    }

    /// Calls `visit` for each key-value pair of a bucket, in key order. A missing bucket is empty.
    ///
    /// Beside a running etcd, the scan continues in each newer commit, after the last pair that `visit` has accepted.
    pub(super) fn for_each(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), ConversionError>,
    ) -> Result<(), ConversionError> {
        let mut last = Vec::new();
        let mut result = self.scan_after(bucket, &mut last, &mut visit);
        let mut attempts = 1;
        while result.is_err() && self.files.is_live && attempts < LIVE_SCAN_ATTEMPTS {
            let failed_at = last.clone();
            let newest = EtcdDatabase::open_buckets(&self.files, &self.path);
            result = newest.and_then(|newest| newest.scan_after(bucket, &mut last, &mut visit));
            attempts = if last == failed_at { attempts + 1 } else { 1 };
        }
        result
    }

    fn scan_after(
        &self,
        bucket: &[u8],
        last: &mut Vec<u8>,
        visit: &mut impl FnMut(&[u8], &[u8]) -> Result<(), ConversionError>,
    ) -> Result<(), ConversionError> {
        let Some(mut cursor) = self.cursor(bucket) else {
            return Ok(());
        };
        cursor.skip_leaves_before(last);
        let mut source = CommitReader {
            file: self.files.open(&self.path)?,
            transaction: self
                .layout
                .as_ref()
                .filter(|_| self.files.is_live)
                .map(bbolt::File::transaction),
        };
        while let Some(element) = cursor.next(&mut source)? {
            match element.content {
                _ if element.key <= last.as_slice() => continue,
                ValueOrBucket::Value(value) => visit(element.key, value)?,
                ValueOrBucket::Bucket(_) => return Err(self.bad_pair(bucket, element.key, "a nested bucket")),
            }
            element.key.clone_into(last);
        }
        Ok(())
    }

    /// Whether the database has neither applied an entry nor holds a record.
    pub(super) fn is_empty(&self) -> Result<bool, ConversionError> {
        let has_records = match self.cursor(names::KEY) {
            Some(mut cursor) => cursor.next(&mut self.files.open(&self.path)?)?.is_some(),
            None => false,
        };
        Ok(self.state.index == 0 && !has_records)
    }

    fn cursor(&self, bucket: &[u8]) -> Option<bbolt::Cursor> {
        Some(self.layout.as_ref()?.cursor(self.buckets.get(bucket)?))
    }

    pub(super) fn bad_pair(&self, bucket: &[u8], key: &[u8], reason: &'static str) -> ConversionError {
        ConversionError::Import(EtcdDbImportError::Row {
            file: self.path.display().to_string(),
            bucket: bucket.to_vec(),
            key: key.to_vec(),
            reason,
        })
    }

    fn read_state(&self) -> Result<EtcdDatabaseMetadata, ConversionError> {
        let mut state = EtcdDatabaseMetadata::default();
        for bucket in [names::META, names::CLUSTER, names::MEMBERS, names::MEMBERS_REMOVED] {
            self.for_each(bucket, |key, value| {
                match Row::decode(bucket, key, value).map_err(|reason| self.bad_pair(bucket, key, reason))? {
                    Some(Row::ConsistentIndex(index)) => state.index = index,
                    Some(Row::Term(term)) => state.term = term,
                    Some(Row::Member(member)) => drop(state.members.insert(member.id, member)),
                    Some(Row::RemovedMember(id)) => state.removed.extend([id]),
                    Some(Row::ConfState(stored)) => {
                        state.is_learner.extend(stored.voters.iter().map(|id| (*id, false)));
                        state.is_learner.extend(stored.learners.iter().map(|id| (*id, true)));
                    }
                    Some(Row::ClusterVersion(version)) => state.cluster_version = MinorVersion::parse(&version),
                    Some(Row::StorageVersion(version)) => state.storage_version = MinorVersion::parse(&version),
                    _ => {}
                }
                Ok(())
            })?;
        }
        if state.index > i64::MAX as u64 {
            return Err(invalid(
                &self.path,
                format!("its applied index {} is invalid", state.index),
            ));
        }
        Ok(state)
    }
}
