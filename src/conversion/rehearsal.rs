//! Validates etcd's whole database as an import does, and builds a page file in memory from a sample of its records.

use super::directories::Progress;
use super::error::ConversionError;
use super::etcd_database::EtcdDatabase;
use super::page_file::{EtcdImportInputs, stored_bytes};
use ringd_disk::disk::{Disk, OpenMode};
use ringd_disk::memory::MemoryDisk;
use ringd_log_core::boot::database::OLD_PAGE_FILE;
use ringd_memory::pool::allocation_bytes;
use ringd_state_machine::limits::LEASE_KEY_SLOT_BYTES;
use ringd_state_machine::state::backend::{KeyBucketDecoder, names};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};

/// Bytes of records from which a dry run builds a page file in memory, to measure its size and the time.
const DRY_RUN_SAMPLE_BYTES: u64 = 16 << 20;

/// The costs of the index, as in `docs/operating/sizing.md`.
const INDEX_KEY_BYTES: u64 = 95;
const INDEX_REVISION_BYTES: u64 = 32;
const INDEX_LEASE_BYTES: u64 = 256;
/// The passes over the records that precede the build, to choose dictionaries, and that follow it, to build the index.
const FURTHER_PASSES: u32 = 2;
/// A dry run cannot measure writes, so it assumes those of a small cloud volume.
const WRITE_BYTES_PER_SECOND: f64 = 125e6;

/// The store that an import would make of etcd's database, without the entries that are only in the WAL.
#[derive(Clone, Debug, Default)]
pub struct StoreEstimate {
    pub revision: i64,
    /// The keys with any uncompacted revision.
    pub keys: u64,
    pub index_bytes: u64,
    pub page_file_bytes: u64,
    /// The time to build the page file and its index.
    pub duration: Duration,
    /// The result of `page_file::measure`.
    pub(super) uncompressed_bytes: u64,
    pub(super) skipped: Vec<String>,
}

/// Pairs of the `key` bucket, spread evenly over it.
#[derive(Default)]
struct Sample {
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: u64,
}

pub(super) fn rehearse(
    inputs: &EtcdImportInputs<'_>,
    progress: Progress<'_>,
) -> Result<StoreEstimate, ConversionError> {
    let began = Instant::now();
    let (mut estimate, sample) = scan(inputs.database, progress)?;
    estimate.duration = began.elapsed() * FURTHER_PASSES;
    let scale = (estimate.uncompressed_bytes as f64 / sample.bytes.max(1) as f64).max(1.0);
    let mut other_bytes = 0;
    for bucket in names::BUCKETS.into_iter().filter(|bucket| *bucket != names::KEY) {
        inputs.database.for_each(bucket, |key, value| {
            other_bytes += stored_bytes(key, value);
            estimate.index_bytes += if bucket == names::LEASE { INDEX_LEASE_BYTES } else { 0 };
            Ok(())
        })?;
    }
    estimate.uncompressed_bytes += other_bytes;

    let disk = &mut MemoryDisk::new();
    let directory = Path::new("/");
    let mut builder = inputs.begin(disk, directory)?;
    builder.choose_dictionaries(|visit| {
        for (_, value) in &sample.pairs {
            visit(value);
        }
        Ok::<_, ConversionError>(())
    })?;
    let began = Instant::now();
    for (key, value) in &sample.pairs {
        builder.put(disk, names::KEY, key, value)?;
    }
    let summary = builder.finish(disk)?;
    estimate.duration += began.elapsed().mul_f64(scale);
    let (_, length) = disk.open(&directory.join(OLD_PAGE_FILE), OpenMode::ReadOnly)?;
    estimate.page_file_bytes = (length.saturating_sub(other_bytes) as f64 * scale) as u64 + other_bytes;
    estimate.duration += Duration::from_secs_f64(estimate.page_file_bytes as f64 / WRITE_BYTES_PER_SECOND);
    estimate.revision = estimate.revision.max(summary.fields.revision);
    estimate.skipped = summary.skipped;
    Ok(estimate)
}

fn scan(database: &EtcdDatabase, progress: Progress<'_>) -> Result<(StoreEstimate, Sample), ConversionError> {
    let stride = database.length().div_ceil(DRY_RUN_SAMPLE_BYTES);
    let mut estimate = StoreEstimate::default();
    let mut sample = Sample::default();
    let mut decoder = KeyBucketDecoder::default();
    let hasher = RandomState::new();
    let mut keys = HashSet::new();
    database.for_each(names::KEY, |key, value| {
        let record = decoder.decode(key, value).map_err(|reason| {
            // Beside a running etcd, the same revision is read again.
            decoder = KeyBucketDecoder::default();
            database.bad_pair(names::KEY, key, reason)
        })?;
        if let Some(record) = record {
            estimate.revision = record.id.main;
            let is_new = keys.insert(hasher.hash_one(&record.key));
            estimate.index_bytes += if is_new {
                let length = allocation_bytes(record.key.len());
                INDEX_KEY_BYTES + (length + usize::from(record.lease != 0) * LEASE_KEY_SLOT_BYTES) as u64
            } else {
                INDEX_REVISION_BYTES
            };
        }
        if sample.bytes * stride <= estimate.uncompressed_bytes {
            if progress(estimate.uncompressed_bytes, database.length()).is_break() {
                return Err(ConversionError::Interrupted);
            }
            sample.pairs.push((key.to_vec(), value.to_vec()));
            sample.bytes += stored_bytes(key, value);
        }
        estimate.uncompressed_bytes += stored_bytes(key, value);
        Ok(())
    })?;
    estimate.keys = keys.len() as u64;
    Ok((estimate, sample))
}
