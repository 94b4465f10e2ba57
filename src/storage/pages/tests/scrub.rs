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
            let (bytes, length) = disk
                .read(store.file(), range.start, (range.end - range.start) as usize)
                .unwrap();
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

/// Runs a pass in which `pages` have wrong bytes, or fail every read that includes them. Returns its first finding.
fn first_finding(commit: &UnpinnedCommit, file: &[u8], pages: [u32; 2], is_medium_error: bool) -> PageScrubStep {
    let mut scrubber = PageScrubber::new(commit);
    for _ in 0..1000 {
        let ranges = match scrubber.step(commit) {
            PageScrubStep::Read(ranges) => ranges,
            finding => return finding,
        };
        for range in ranges {
            let range = range.start as usize..range.end as usize;
            let mut bytes = file[range.clone()].to_vec();
            let mut is_hit = false;
            for offset in pages.map(|page| page as usize * PAGE_BYTES) {
                if range.contains(&offset) {
                    bytes[offset - range.start] ^= 1;
                    is_hit = true;
                }
            }
            scrubber.completed(if is_hit && is_medium_error {
                Err("a medium error")
            } else {
                Ok(&bytes)
            });
        }
    }
    panic!("the pass never ends with the corrupt pages {pages:?}");
}

#[test]
fn pass_reports_one_of_any_two_corrupt_pages() {
    let (mut disk, mut store) = created();
    let mut batch = CheckpointBatch::default();
    let entry = |number: usize| {
        let value = Bytes::from(vec![1; 8000]);
        (TreeId::Roles, format!("{number:0>1000}").into_bytes(), Some(value))
    };
    batch.trees.extend((0..20).map(entry));
    store.run(&mut disk, batch.cut()).unwrap().unwrap();
    assert!(store.root().inner.trees[TreeId::Roles as usize].height >= 2);
    let commit = store.unpinned_commit();
    let (file, _) = disk
        .read(store.file(), 0, store.space.file_pages as usize * PAGE_BYTES)
        .unwrap();
    let is_live = |page: &u32| store.space.available.disjoint(*page, 1);
    let is_found = |pages, is_medium_error| {
        matches!(
            first_finding(&commit, &file, pages, is_medium_error),
            PageScrubStep::Corrupt(_)
        )
    };
    let live = (0..store.space.file_pages).filter(is_live);
    let in_trees: Vec<u32> = live.filter(|page| is_found([*page, u32::MAX], false)).collect();
    assert!(in_trees.len() > 20);
    for (index, first) in in_trees.iter().enumerate() {
        for second in &in_trees[..index] {
            assert!(is_found([*first, *second], false) && is_found([*first, *second], true));
        }
    }
}
