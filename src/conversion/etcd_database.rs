//! Read-only access to etcd's database file.

use super::error::{ConversionError, failed, invalid};
use crate::bbolt::{self, Bucket, ValueOrBucket};
use crate::state::backend::{EtcdDbImportError, Row, names};
use crate::state::members::Member;
use crate::state::version::MinorVersion;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

/// An open database, with the bucket entries that describe the member.
pub(super) struct EtcdDatabase {
    pub path: PathBuf,
    pub file: File,
    layout: bbolt::File,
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
    pub cluster_version: Option<MinorVersion>,
    /// `None` while the cluster version is below 3.6.
    pub storage_version: Option<MinorVersion>,
}

impl EtcdDatabase {
    pub fn open(path: &Path) -> Result<EtcdDatabase, ConversionError> {
        let mut file = File::open(path).map_err(failed("open", path))?;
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
        let mut database = EtcdDatabase {
            path: path.to_path_buf(),
            file,
            layout,
            buckets,
            state: EtcdDatabaseMetadata::default(),
        };
        database.state = database.read_state()?;
        Ok(database)
    }

    /// The database's length in bytes, up to the end of the last page in use.
    pub fn length(&self) -> u64 {
        self.layout.length()
    }

    /// Calls `visit` for each key-value pair of a bucket, in key order. A missing bucket is empty.
    pub fn for_each(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), ConversionError>,
    ) -> Result<(), ConversionError> {
        let Some(found) = self.buckets.get(bucket) else {
            return Ok(());
        };
        let mut source = self.file.try_clone().map_err(failed("open", &self.path))?;
        let mut cursor = self.layout.cursor(found);
        while let Some(element) = cursor.next(&mut source)? {
            match element.content {
                ValueOrBucket::Value(value) => visit(element.key, value)?,
                ValueOrBucket::Bucket(_) => return Err(self.bad_pair(bucket, element.key, "a nested bucket")),
            }
        }
        Ok(())
    }

    pub fn has_records(&self) -> Result<bool, ConversionError> {
        let Some(bucket) = self.buckets.get(names::KEY) else {
            return Ok(false);
        };
        let mut source = self.file.try_clone().map_err(failed("open", &self.path))?;
        Ok(self.layout.cursor(bucket).next(&mut source)?.is_some())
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
