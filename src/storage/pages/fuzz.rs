//! Fuzzing entry points: arbitrary bytes as a file, a page or a free list. None may panic or use much memory.

use super::boot::{LeafDecodeOutcome, StartupLeafScan};
use super::compression::Dictionaries;
use super::compression::SamplingPolicy;
use super::failure::FatalStoreError;
use super::free::FreeSpace;
use super::meta;
use super::node::Node;
use super::page::{NodeRef, checksum};
use super::preload::PagePreloadProgress;
use super::record::parse;
use super::store::{Options, PageStore};
use super::stream::PageStreamVerifier;
use crate::limits::pages::PAGE_BYTES;
use ringd_disk::disk::{Disk, DiskOpOutcome, OpenMode, Operation};
use ringd_disk::memory::MemoryDisk;
use std::path::Path;

/// Opens the bytes as a page file and reads everything reachable. Returns whether the file was accepted.
pub fn file(bytes: &[u8]) -> bool {
    let path = Path::new("/fuzz.ringd");
    let mut disk = MemoryDisk::new();
    let Ok((file, _)) = disk.open(path, OpenMode::CreateNew) else {
        return false;
    };
    let mut buffer = ringd_disk::buffer::AlignedBuffer::zeroed(bytes.len().max(1));
    buffer[..bytes.len()].copy_from_slice(bytes);
    if !matches!(
        disk.call(Operation::Write {
            file,
            offset: 0,
            buffer,
            durable: true
        }),
        Ok(DiskOpOutcome::Written { .. })
    ) {
        return false;
    }
    let options = Options {
        resident_bytes: 1 << 20,
        ..Options::new(0..8, SamplingPolicy::ALL_KEYS)
    };
    let Ok(store) = PageStore::open(&mut disk, path, options) else {
        return false;
    };
    preload(&mut disk, &store);
    // A corrupt parent can reference the same page many times; the integrity check rejects the second visit.
    if store.check(&mut disk).is_err() {
        return false;
    }
    let Ok(mut scan) = StartupLeafScan::new(&store, &mut disk) else {
        return false;
    };
    while let Ok(Some(batch)) = scan.next(&store, &mut disk) {
        let visited = match batch.heads(|_| {}) {
            Ok(LeafDecodeOutcome::Complete) => Ok(()),
            Ok(LeafDecodeOutcome::OverflowKeys) => {
                scan.heads(&store, &mut disk, &batch, |_| Ok::<(), FatalStoreError>(()))
            }
            Err(_) => return false,
        };
        if visited.is_err() {
            return false;
        }
        scan.recycle(batch);
    }
    true
}

/// Preloads the file's pages. Runs before the integrity check, because the server preloads an unchecked file.
fn preload(disk: &mut MemoryDisk, store: &PageStore) {
    let mut preload = PagePreloadProgress::default();
    while let Some(reads) = preload.step(store.root()) {
        for read in reads {
            if let Ok((bytes, length)) = disk.read(store.file(), read.offset(), read.length().min(1 << 20)) {
                preload.insert(store.root(), &read, &bytes[..length]);
            }
        }
    }
}

/// Treats the bytes as a node with a valid checksum, and reads every entry.
pub fn node(bytes: &[u8]) {
    let mut page = vec![0; PAGE_BYTES];
    let length = bytes.len().min(PAGE_BYTES);
    page[..length].copy_from_slice(&bytes[..length]);
    let tree = page[5];
    let level = page[6];
    let number = u32::from_le_bytes([page[8], page[9], page[10], page[11]]);
    let generation = u64::from_le_bytes([
        page[16], page[17], page[18], page[19], page[20], page[21], page[22], page[23],
    ]);
    let mut reference = NodeRef {
        page: number,
        highest: number,
        generation,
        checksum: 0,
    };
    reference.checksum = checksum(reference.address(tree, level).kind, &page);
    page[..4].copy_from_slice(&reference.checksum.to_le_bytes());
    let address = reference.address(tree, level);
    if Node::check(&address, &page).is_err() {
        return;
    }
    let node = Node::new(&page);
    for index in 0..node.count() {
        if level > 0 {
            let (key, _) = node.child(index);
            node.child_index(key);
            continue;
        }
        let entry = node.leaf_entry(index);
        assert_eq!(node.lower_bound(entry.key), index);
        if let Some(parsed) = parse(&entry)
            && entry.overflow.is_none()
        {
            drop(parsed.decode(&[], &Dictionaries::default(), &address, &mut Vec::new()));
        }
    }
}

/// Verifies the bytes as a page stream. Each page is given by its length, a `u16`, and its bytes before the zeros.
/// Returns whether the stream was accepted.
pub fn stream(mut bytes: &[u8]) -> bool {
    let mut verifier = PageStreamVerifier::default();
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes(*length)).min(rest.len()).min(PAGE_BYTES);
        let mut page = [0; PAGE_BYTES];
        page[..length].copy_from_slice(&rest[..length]);
        bytes = &rest[length..];
        // A receiver continues after a refused page of its partial file.
        if verifier.push(&page).is_err() {
            verifier.rewind();
        }
    }
    let accepted = verifier.finish();
    accepted.is_some_and(|stream| meta::is_page_file(&stream.meta_pages(stream.fields().membership.clone())))
}

/// Parses the bytes as a meta page, and as a free list.
pub fn meta_page(bytes: &[u8]) {
    let mut page = vec![0; PAGE_BYTES];
    let length = bytes.len().min(PAGE_BYTES);
    page[..length].copy_from_slice(&bytes[..length]);
    let slot = meta::inspect(&page);
    drop(meta::choose([slot.clone(), meta::MetaPageState::Empty]));
    drop(meta::choose([meta::MetaPageState::Empty, slot]));
    drop(FreeSpace::decode(bytes, 5, 1000));
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PATH, compression::pods, created, record};
    use super::super::{CheckpointInput, StateMachineMetadata};
    use super::*;
    use proptest::prelude::*;

    fn a_file() -> Vec<u8> {
        let (mut disk, mut store) = created();
        for round in 0..3 {
            let mut cut = CheckpointInput::new(StateMachineMetadata::default(), 0);
            cut.records = Box::new((0..300).map(move |at| record(2 + round * 300 + at, "key", (at * 5) as usize)));
            store.run(&mut disk, cut).unwrap().unwrap();
        }
        let mut store =
            PageStore::open(&mut disk, Path::new(PATH), Options::new(0..8, SamplingPolicy::ALL_KEYS)).unwrap();
        store.run(&mut disk, pods(1000..1040).cut()).unwrap().unwrap();
        let contents = disk.volume().resolve(Path::new(PATH)).unwrap();
        disk.volume().contents(contents).unwrap().to_vec()
    }

    #[test]
    fn valid_file_is_accepted_and_truncated_file_rejected() {
        let whole = a_file();
        assert!(file(&whole));
        for length in [0, 1, 4096, 8192, 16384, 40000] {
            assert!(!file(&whole[..length]));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn mutated_file_does_not_panic(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        ) {
            static WHOLE: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(a_file);
            let mut changed = WHOLE.clone();
            for (at, byte) in changes {
                *at.get_mut(&mut changed) = byte;
            }
            file(&changed);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..20_000)) {
            prop_assert!(!file(&bytes));
            node(&bytes);
            meta_page(&bytes);
        }

        #[test]
        fn nearly_valid_nodes_do_not_panic(
            count in 0u16..6, used in 0u16..200, level in 0u8..3, body in prop::collection::vec(0u8..40, 0..200),
        ) {
            let mut page = vec![0, 0, 0, 0, 1, 0, level, 0, 9, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
            page.extend_from_slice(&count.to_le_bytes());
            page.extend_from_slice(&used.to_le_bytes());
            page.extend_from_slice(&[0; 4]);
            page.extend_from_slice(&body);
            node(&page);
        }
    }
}
