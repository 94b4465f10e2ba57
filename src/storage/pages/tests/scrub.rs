//! The scrubber's walk through tall trees.

use super::*;
use crate::limits::pages::PAGE_BYTES;
use std::collections::BTreeSet;

#[test]
fn pass_reads_every_live_page_of_a_tall_tree_and_ends_although_records_are_added() {
    let (mut disk, mut store) = created();
    let mut batch = CheckpointBatch::default();
    // Long keys leave only a few children in a node.
    let entry = |number: usize| {
        let value = Bytes::from(vec![1; number % 3 * 4000]);
        (TreeId::Roles, format!("{number:0>1000}").into_bytes(), Some(value))
    };
    batch.trees.extend((0..700).map(entry));
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    assert!(store.root().inner.trees[TreeId::Roles as usize].height >= 4);
    let is_live = |page: &u32| store.space.available.disjoint(*page, 1);
    let live: BTreeSet<u32> = (0..store.space.file_pages).filter(is_live).collect();

    let mut scrubber = PageScrubber::new(&store.unpinned_commit());
    let mut pages = BTreeSet::new();
    let mut revision = 0;
    while let PageScrubStep::Read(ranges) = scrubber.step(&store.unpinned_commit()) {
        for range in ranges {
            let (bytes, length) = (disk.read(store.file(), range.start, (range.end - range.start) as usize)).unwrap();
            scrubber.completed(Ok(&bytes[..length]));
            pages.extend(
                range
                    .step_by(PAGE_BYTES)
                    .map(|offset| (offset / PAGE_BYTES as u64) as u32),
            );
        }
        let mut batch = CheckpointBatch::default();
        (batch.records).extend((1..=20).map(|number| record(revision + number, "key", 400)));
        revision += 20;
        batch.fields.revision = revision;
        store.run(&mut disk, batch.cut()).unwrap().unwrap();
    }
    assert_eq!(scrubber.step(&store.unpinned_commit()), PageScrubStep::Done);
    assert!(store.pins(0).is_empty());
    assert!(live.len() > 500);
    assert_eq!(Vec::from_iter(live.difference(&pages)), [&0; 0]);
}
