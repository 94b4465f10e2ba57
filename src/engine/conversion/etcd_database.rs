//! Read-only access to etcd's database file.

use super::error::{ConversionError, invalid};
use super::files::{Files, unless_absent};
use ringd_state_machine::state::backend::{EtcdDbImportError, Row, names};
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::bbolt::{self, Bucket, FileByteSource, ValueOrBucket};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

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
    pub fn knows(&self, id: u64) -> bool {
        self.members.contains_key(&id) || self.removed.contains(&id)
    }
}

impl EtcdDatabase {
    pub fn open(files: &Files, path: &Path) -> Result<EtcdDatabase, ConversionError> {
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
        let (mut cursor, mut buckets) = (layout.cursor(&layout.root()), BTreeMap::new());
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
            let (file, bucket) = (path.display().to_string(), names::META);
            return Err(EtcdDbImportError::NotEtcd { file, bucket }.into());
        }
        database.layout = Some(layout);
        database.buckets = buckets;
        database.state = database.read_state()?;
        Ok(database)
    }

    /// The database's length in bytes, up to the end of the last page in use.
    pub fn length(&self) -> u64 {
        self.layout.as_ref().map_or(0, bbolt::File::length)
    }

    /// Calls `visit` for each key-value pair of a bucket, in key order. A missing bucket is empty.
    pub fn for_each(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), ConversionError>,
    ) -> Result<(), ConversionError> {
        let Some(mut cursor) = self.cursor(bucket) else {
            return Ok(());
        };
        let mut source = self.files.open(&self.path)?;
        while let Some(element) = cursor.next(&mut source)? {
            match element.content {
                ValueOrBucket::Value(value) => visit(element.key, value)?,
                ValueOrBucket::Bucket(_) => return Err(self.bad_pair(bucket, element.key, "a nested bucket")),
            }
        }
        Ok(())
    }

    /// Whether the database has neither applied an entry nor holds a record.
    pub fn is_empty(&self) -> Result<bool, ConversionError> {
        let has_records = match self.cursor(names::KEY) {
            Some(mut cursor) => cursor.next(&mut self.files.open(&self.path)?)?.is_some(),
            None => false,
        };
        Ok(self.state.index == 0 && !has_records)
    }

    fn cursor(&self, bucket: &[u8]) -> Option<bbolt::Cursor> {
        Some(self.layout.as_ref()?.cursor(self.buckets.get(bucket)?))
    }

    pub fn bad_pair(&self, bucket: &[u8], key: &[u8], reason: &'static str) -> ConversionError {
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
