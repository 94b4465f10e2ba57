//! Tests of etcd's backend format: bucket entry encodings compared with etcd's, and stores that are exported and
//! imported again.

mod rejected;
mod round_trip;

use super::*;
use crate::state::SKIP_SECRETS;
use crate::state::members::{DowngradeInfo, Member};
use bytes::Bytes;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, OpenMode, Operation};
use ringd_disk::memory::MemoryDisk;
use ringd_proto::etcdserverpb::AlarmMember;
use ringd_proto::leasepb::Lease;
use ringd_storage::bbolt::{File, FileSizingPass, ValueOrBucket, Writer};
use ringd_storage::pages::{
    self, CheckpointInput, KeyVersionScan, KeyVersionToStore, MetadataTreeScan, PageCache, PageStore, ReadFailure,
    RecordId, Root, StateMachineMetadata, TreeId, TreeScanProgress, TreeUpdates,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

const STORE: &str = "/db.ringd";
const DATABASE: &str = "/snapshot.db";
const IMPORTED: &str = "/imported.ringd";

/// The key-value pairs of a database file, by bucket.
type Contents = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

fn options() -> pages::Options {
    pages::Options::new(0..8, SKIP_SECRETS)
}

/// A page store with these MVCC records and bucket entries.
fn store(
    disk: &mut MemoryDisk,
    records: Vec<KeyVersionToStore>,
    rows: &[(TreeId, Vec<u8>, Vec<u8>)],
    fields: StateMachineMetadata,
) -> PageStore {
    let mut store = PageStore::create(disk, Path::new(STORE), options()).unwrap();
    let mut cut = CheckpointInput::new(fields, 0);
    cut.records = Box::new(records.into_iter());
    for (tree, key, value) in rows {
        let updates: &mut TreeUpdates = cut.trees.entry(*tree).or_default();
        updates.insert(key.clone(), Some(value.clone().into()));
    }
    store.run(disk, cut).unwrap().unwrap();
    store
}

/// Retries `call`, loading each page that it reports as missing.
fn loading<T, E>(
    disk: &mut MemoryDisk,
    store: &PageStore,
    cache: &mut PageCache,
    mut call: impl FnMut(&mut PageCache) -> Result<T, E>,
    missing: impl Fn(&E) -> Option<pages::PageAddress>,
) -> Result<T, E> {
    loop {
        let result = call(cache);
        let Some(address) = result.as_ref().err().and_then(&missing) else {
            return result;
        };
        let (buffer, length) = disk.read(store.file(), address.offset(), address.length()).unwrap();
        store.root().insert(cache, &address, &buffer[..length]).unwrap();
    }
}

/// Exports the store's newest checkpoint as an etcd database file.
fn exported(disk: &mut MemoryDisk, store: &PageStore, budget: usize) -> Result<Vec<u8>, EtcdDbExportError> {
    let mut cache = PageCache::new(64 << 10);
    let mut export = EtcdDbExporter::new(store.root().clone(), Default::default());
    let mut file = Vec::new();
    loop {
        let missing = |error: &EtcdDbExportError| match error {
            EtcdDbExportError::Page(ReadFailure::Missing(address)) => Some(*address),
            _ => None,
        };
        let step = loading(disk, store, &mut cache, |cache| export.step(cache, budget), missing)?;
        match step {
            EtcdDbExportProgress::Measuring | EtcdDbExportProgress::Writing => {
                assert!(file.is_empty() || export.length().is_some())
            }
            EtcdDbExportProgress::Measured(length) => assert_eq!(export.length(), Some(length)),
            EtcdDbExportProgress::Chunk(mut chunk) => file.append(&mut chunk),
            EtcdDbExportProgress::End => {
                assert_eq!(Some(file.len() as u64), export.length());
                return Ok(file);
            }
        }
    }
}

/// The contents of the newest checkpoint, as strings (MVCC records, then the other trees' pairs), and its metadata.
fn everything(disk: &mut MemoryDisk, store: &PageStore) -> (Vec<String>, StateMachineMetadata) {
    let root: &Root = store.root();
    let mut cache = PageCache::new(64 << 10);
    let missing = |error: &ReadFailure| match error {
        ReadFailure::Missing(address) => Some(*address),
        _ => None,
    };
    let mut found = Vec::new();
    let mut scan = KeyVersionScan::new(RecordId::ZERO);
    while loading(
        disk,
        store,
        &mut cache,
        |cache| {
            scan.step(root, cache, 100, |record| {
                found.push(format!("{record:?}"));
                ControlFlow::Continue(())
            })
        },
        missing,
    )
    .unwrap()
        == TreeScanProgress::More
    {}
    for tree in TreeId::ALL.into_iter().filter(|tree| *tree != TreeId::Records) {
        let mut scan = MetadataTreeScan::new(tree, b"");
        while loading(
            disk,
            store,
            &mut cache,
            |cache| {
                scan.step(root, cache, 100, |key, value| {
                    found.push(format!("{tree:?} {} {}", key.escape_ascii(), value.escape_ascii()));
                    ControlFlow::Continue(())
                })
            },
            missing,
        )
        .unwrap()
            == TreeScanProgress::More
        {}
    }
    (found, root.fields().clone())
}

fn put_file(disk: &mut MemoryDisk, path: &str, bytes: &[u8]) {
    let (file, _) = disk.open(Path::new(path), OpenMode::CreateNew).unwrap();
    let mut buffer = AlignedBuffer::zeroed(bytes.len());
    buffer[..bytes.len()].copy_from_slice(bytes);
    let offset = 0;
    let durable = true;
    let write = Operation::Write {
        file,
        offset,
        buffer,
        durable,
    };
    disk.call(write).unwrap();
    disk.call(Operation::Close { file }).unwrap();
}

/// Imports the database file.
fn imported(disk: &mut MemoryDisk) -> Result<EtcdDbImportSummary, EtcdDbImportError> {
    let mut import = EtcdDbImporter::new(disk, Path::new(DATABASE), Path::new(IMPORTED), options())?;
    loop {
        match import.step(disk) {
            Ok(EtcdDbImportProgress::More(_)) => {}
            Ok(EtcdDbImportProgress::Done(imported)) => return Ok(imported),
            Err(error) => {
                import.abandon(disk).unwrap();
                return Err(error);
            }
        }
    }
}

/// A database file with these contents.
fn database(contents: &Contents) -> Vec<u8> {
    let mut measure = FileSizingPass::new();
    for (name, bucket) in contents {
        measure.bucket(name).unwrap();
        bucket
            .iter()
            .for_each(|(key, value)| measure.put(key, value.len()).unwrap());
    }
    let mut writer = Writer::new(measure.finish());
    for (name, bucket) in contents {
        writer.bucket(name).unwrap();
        bucket.iter().for_each(|(key, value)| writer.put(key, value).unwrap());
    }
    let mut bytes = writer.take();
    bytes.append(&mut writer.finish().unwrap());
    bytes
}

fn contents(mut bytes: &[u8]) -> Contents {
    let file = File::open(&mut bytes, "test.db").unwrap();
    let mut contents = Contents::new();
    let mut buckets = file.cursor(&file.root());
    while let Some(element) = buckets.next(&mut bytes).unwrap() {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            panic!("a value outside of a bucket")
        };
        let pairs = contents.entry(element.key.to_vec()).or_default();
        let mut cursor = file.cursor(&bucket);
        while let Some(element) = cursor.next(&mut bytes).unwrap() {
            let ValueOrBucket::Value(value) = element.content else {
                panic!("a bucket inside of a bucket")
            };
            pairs.insert(element.key.to_vec(), value.to_vec());
        }
    }
    contents
}
