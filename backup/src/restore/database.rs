//! Writes the restored database file in etcd's format, in the two passes over the backup that the bbolt writer needs.
//!
//! Values are streamed, so memory grows with the number of keys and versions but not with their values. The history is
//! compacted as the cluster's was. That makes HashKV equal the cluster's, and keeps the file within its quota.

use super::SourceBackup;
use super::leases::LeaseTable;
use super::plan::RestorePlan;
use super::replay::{KeyVersion, ReplayedBackupItem, replay};
use crate::format::record::BucketRow;
use crate::format::rows::{MetadataRows, is_metadata};
use crate::limits::UNKNOWN_LEASE_TTL;
use crate::{Error, Result};
use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use ringd_state_machine::state::members::{Member, RecordedSupport};
use ringd_storage::bbolt::{FileLayout, FileSizingPass, WriteError, Writer};
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use tempfile::NamedTempFile;

const WRITE_BYTES: usize = 1 << 20;
/// Tells a restored file from a snapshot, of which there may be no other copy. It stands in the unused part of the
/// first meta page, which no reader looks at and every server writes anew.
const MARK: &[u8] = b"ringctl backup restore";
const MARK_OFFSET: usize = 256;

/// The buckets except `key`, by name.
type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

/// A key version that survives compaction: its revision, whether it is a tombstone, and its length.
type KeptVersion = (Revision, bool, usize);

/// Whether a file that begins with `start` was written by a restore.
pub fn is_restored_file(start: &[u8]) -> bool {
    start.get(MARK_OFFSET..).is_some_and(|rest| rest.starts_with(MARK))
}

/// Atomically writes the restored database file. Returns warnings for the user.
pub(super) async fn write(
    source: &SourceBackup,
    plan: &RestorePlan,
    output: &Path,
    progress: &dyn Fn(u64, u64),
) -> Result<Vec<String>> {
    let failed = |error: io::Error| Error::file(output, error);
    let directory = output.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    if output.exists() && !output.is_file() {
        return Err(Error::file(output, "the output exists and is not a regular file"));
    }
    let mut file = NamedTempFile::with_prefix_in(".ringctl-restore-", directory).map_err(failed)?;
    let size = plan.size();

    let mut scan = ContentsScan::new(plan.summary.compact_revision);
    let visit = |item: ReplayedBackupItem<'_>| {
        scan.visit(item);
        Ok(())
    };
    replay(source, plan, &|bytes| progress(bytes, 2 * size), visit).await?;
    let contents = scan.finish().map_err(|error| Error::file(output, error))?;
    let length = contents.layout.length() + SHA256.output_len() as u64;
    ringd_disk::space::check_file(&file, length).map_err(|error| Error::file(output, error))?;

    let mut writer = DatabaseWriter::new(&contents, file.as_file_mut()).map_err(failed)?;
    let visit = |item: ReplayedBackupItem<'_>| match item {
        ReplayedBackupItem::Version(version) => writer.version(&version).map_err(failed),
        _ => Ok(()),
    };
    replay(source, plan, &|bytes| progress(size + bytes, 2 * size), visit).await?;
    writer.finish().map_err(failed)?;

    file.as_file().sync_all().map_err(failed)?;
    file.persist(output).map_err(|error| failed(error.error))?;
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(failed)?;
    let warning = format!(
        "the TTL of {} leases was not recorded; they are restored with {UNKNOWN_LEASE_TTL} seconds",
        contents.unknown_leases
    );
    Ok(Vec::from_iter((contents.unknown_leases > 0).then_some(warning)))
}

/// The first pass over the backup, which finds and measures the contents of the restored database file.
struct ContentsScan {
    compact_revision: i64,
    buckets: Buckets,
    leases: LeaseTable,
    metadata: MetadataRows,
    /// Whether the quotas are those of a segment, and not of the full backup.
    has_later_quotas: bool,
    /// Each key's newest version at or below the compact revision.
    newest: HashMap<Box<[u8]>, KeptVersion>,
    /// The versions above that revision, which the file has after the users, and so can be measured only at the end:
    /// whether each is a tombstone, and its length.
    later: Vec<(bool, u32)>,
}

struct DatabaseContents {
    compact_revision: i64,
    buckets: Buckets,
    /// The key versions up to the compact revision that survive compaction, in order.
    kept: Vec<KeptVersion>,
    layout: FileLayout,
    unknown_leases: usize,
}

impl ContentsScan {
    fn new(compact_revision: i64) -> ContentsScan {
        ContentsScan {
            compact_revision,
            buckets: names::BUCKETS.map(|name| (name.to_vec(), BTreeMap::new())).into(),
            leases: LeaseTable::default(),
            metadata: MetadataRows::default(),
            has_later_quotas: false,
            newest: HashMap::new(),
            later: Vec::new(),
        }
    }

    fn visit(&mut self, item: ReplayedBackupItem<'_>) {
        item.update_rows(&mut self.metadata);
        self.leases.visit(&item);
        match item {
            ReplayedBackupItem::Row(row) if is_metadata(row) => {}
            ReplayedBackupItem::Row(row) => self.row(row),
            ReplayedBackupItem::Metadata(changes) => {
                self.has_later_quotas |= changes.rows.iter().any(|row| row.bucket == names::CLUSTER);
            }
            ReplayedBackupItem::LaterMetadata(_) => {}
            ReplayedBackupItem::Version(version) => self.version(&version),
        }
    }

    fn row(&mut self, row: &BucketRow) {
        match &row.bucket[..] {
            // Alarms are not restored: they concern the old cluster's members, and would block writes.
            names::ALARM => {}
            // The leases are added at the end.
            names::LEASE => {}
            bucket => self.insert(bucket, &row.key, row.value.to_vec()),
        }
    }

    fn insert(&mut self, bucket: &[u8], key: &[u8], value: Vec<u8>) {
        self.buckets
            .entry(bucket.to_vec())
            .or_default()
            .insert(key.to_vec(), value);
    }

    fn version(&mut self, version: &KeyVersion<'_>) {
        let entry = (version.revision, version.is_tombstone, version.stored.len());
        if version.revision.main > self.compact_revision {
            return self.later.push((version.is_tombstone, version.stored.len() as u32));
        }
        // As in etcd, a tombstone at the compact revision stays, because a watch may start there.
        if version.is_tombstone && version.revision.main < self.compact_revision {
            self.newest.remove(version.fields.key);
        } else {
            self.newest.insert(version.fields.key.into(), entry);
        }
    }

    fn measure_buckets(&self, pass: &mut FileSizingPass, is_selected: fn(&[u8]) -> bool) -> Result<(), WriteError> {
        for (name, rows) in self.buckets.iter().filter(|(name, _)| is_selected(name)) {
            pass.bucket(name)?;
            rows.iter().try_for_each(|(key, value)| pass.put(key, value.len()))?;
        }
        Ok(())
    }

    /// ringd enforces the quotas of a file only if the members' records mark them as in force.
    fn mark_quotas(&mut self) {
        let has_quotas = self.metadata.get(names::CLUSTER, names::QUOTAS).is_some();
        let records = self
            .buckets
            .get_mut(names::MEMBERS)
            .into_iter()
            .flat_map(BTreeMap::values_mut);
        for record in records {
            if let Ok(mut member) = serde_json::from_slice::<Member>(record) {
                member.quotas = has_quotas.then_some(member.quotas.unwrap_or(RecordedSupport::Unknown));
                *record = serde_json::to_vec(&member).expect("a member is plain data");
            }
        }
    }

    fn finish(mut self) -> Result<DatabaseContents, WriteError> {
        if self.has_later_quotas {
            self.mark_quotas();
        }
        for row in std::mem::take(&mut self.metadata).rows() {
            self.insert(&row.bucket, &row.key, row.value.to_vec());
        }
        let (leases, unknown_leases) = std::mem::take(&mut self.leases).finish();
        for lease in leases {
            self.insert(names::LEASE, &lease.id.to_be_bytes(), lease.encode_to_vec());
        }
        if self.compact_revision > 0 {
            let (revision, length) = Revision::new(self.compact_revision, 0).to_bytes(false);
            self.insert(names::META, names::SCHEDULED_COMPACTION, revision[..length].to_vec());
            self.insert(names::META, names::FINISHED_COMPACTION, revision[..length].to_vec());
        }
        let mut kept = Vec::from_iter(std::mem::take(&mut self.newest).into_values());
        kept.sort_unstable();
        let mut pass = FileSizingPass::new();
        self.measure_buckets(&mut pass, |name| name <= names::KEY)?;
        // Every revision has a key of the same length, so any ascending ones will do.
        let later = (0..).zip(&self.later).map(|(offset, (is_tombstone, length))| {
            let revision = Revision::new(self.compact_revision + 1 + offset, 0);
            (revision, *is_tombstone, *length as usize)
        });
        let mut versions = kept.iter().copied().chain(later);
        versions.try_for_each(|entry| measure(&mut pass, entry))?;
        self.measure_buckets(&mut pass, |name| name > names::KEY)?;
        Ok(DatabaseContents {
            compact_revision: self.compact_revision,
            buckets: self.buckets,
            kept,
            layout: pass.finish(),
            unknown_leases,
        })
    }
}

fn measure(pass: &mut FileSizingPass, (revision, is_tombstone, length): KeptVersion) -> Result<(), WriteError> {
    let (key, key_length) = revision.to_bytes(is_tombstone);
    pass.put(&key[..key_length], length)
}

/// The second pass over the backup, which writes the bbolt pages and their SHA-256.
struct DatabaseWriter<'a> {
    contents: &'a DatabaseContents,
    /// How many of the key versions that survive compaction have been written.
    kept: usize,
    writer: Writer,
    output: HashedFile<'a>,
}

struct HashedFile<'a> {
    hash: Context,
    file: &'a mut File,
    is_marked: bool,
}

impl HashedFile<'_> {
    /// Appends whole pages.
    fn append(&mut self, mut pages: Vec<u8>) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_marked, true) {
            pages[MARK_OFFSET..][..MARK.len()].copy_from_slice(MARK);
        }
        self.hash.update(&pages);
        self.file.write_all(&pages)
    }
}

impl<'a> DatabaseWriter<'a> {
    fn new(contents: &'a DatabaseContents, file: &'a mut File) -> io::Result<Self> {
        let mut writer = DatabaseWriter {
            contents,
            kept: 0,
            writer: Writer::new(contents.layout.clone()),
            output: HashedFile {
                hash: Context::new(&SHA256),
                file,
                is_marked: false,
            },
        };
        writer.write_buckets(|name| name <= names::KEY)?;
        Ok(writer)
    }

    fn write_buckets(&mut self, is_selected: fn(&[u8]) -> bool) -> io::Result<()> {
        for (name, rows) in self.contents.buckets.iter().filter(|(name, _)| is_selected(name)) {
            self.writer.bucket(name).map_err(io::Error::other)?;
            rows.iter().try_for_each(|(key, value)| self.put(key, value))?;
        }
        Ok(())
    }

    fn version(&mut self, version: &KeyVersion<'_>) -> io::Result<()> {
        if version.revision.main <= self.contents.compact_revision {
            match self.contents.kept.get(self.kept) {
                Some((revision, ..)) if *revision == version.revision => self.kept += 1,
                _ => return Ok(()),
            }
        }
        let (key, length) = version.revision.to_bytes(version.is_tombstone);
        self.put(&key[..length], version.stored)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.writer.put(key, value).map_err(io::Error::other)?;
        if self.writer.ready() >= WRITE_BYTES {
            self.output.append(self.writer.take())?;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.write_buckets(|name| name > names::KEY)?;
        self.output.append(self.writer.finish().map_err(io::Error::other)?)?;
        self.output.file.write_all(self.output.hash.finish().as_ref())
    }
}
