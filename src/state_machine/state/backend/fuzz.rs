//! Fuzzer entry points: arbitrary bytes as a key-value pair of etcd's backend, or as a database file to import.

use super::{EtcdDbImportProgress, EtcdDbImporter, Row, names};
use crate::state::SKIP_SECRETS;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, OpenMode, Operation};
use ringd_disk::memory::MemoryDisk;
use ringd_storage::pages::{Options, PageStore};
use std::path::Path;

/// Decodes the bytes as a key-value pair of etcd's database: the first byte selects the bucket, the second is the key
/// length. A pair that decodes must round-trip.
pub fn row(bytes: &[u8]) {
    let [bucket, key_length, rest @ ..] = bytes else {
        return;
    };
    let bucket = names::BUCKETS[usize::from(*bucket) % names::BUCKETS.len()];
    let (key, value) = rest.split_at(rest.len().min(usize::from(*key_length)));
    if let Ok(Some(row)) = Row::decode(bucket, key, value) {
        let (again, key, value) = row.encode();
        assert_eq!(again, bucket);
        assert_eq!(Row::decode(bucket, &key, &value), Ok(Some(row)));
    }
}

/// Imports the bytes and returns whether that succeeded. If so, the resulting page file must be valid.
pub fn import(bytes: &[u8]) -> bool {
    let mut disk = MemoryDisk::new();
    let [database, pages] = ["/fuzz.db", "/fuzz.ringd"].map(Path::new);
    let put = |disk: &mut MemoryDisk| {
        let (file, _) = disk.open(database, OpenMode::CreateNew)?;
        let mut buffer = AlignedBuffer::zeroed(bytes.len().max(1));
        buffer[..bytes.len()].copy_from_slice(bytes);
        let offset = 0;
        let durable = true;
        disk.call(Operation::Write {
            file,
            offset,
            buffer,
            durable,
        })?;
        disk.call(Operation::Close { file })
    };
    let options = || Options::new(0..8, SKIP_SECRETS);
    if put(&mut disk).is_err() {
        return false;
    }
    let Ok(mut import) = EtcdDbImporter::new(&mut disk, database, pages, options()) else {
        return false;
    };
    let imported = loop {
        match import.step(&mut disk) {
            Ok(EtcdDbImportProgress::More(_)) => {}
            Ok(EtcdDbImportProgress::Done(imported)) => break imported,
            Err(_) => {
                import.abandon(&mut disk).expect("a disk in memory");
                return false;
            }
        }
    };
    let store = PageStore::open(&mut disk, pages, options()).expect("a page file just made");
    store.check(&mut disk).expect("a valid page file");
    assert_eq!(*store.root().fields(), imported.fields);
    true
}
