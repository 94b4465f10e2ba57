//! The memory of the keys of which a compaction keeps only the tombstone.

use crate::mvcc::index::KeyIndexTree;
use crate::mvcc::revision::Revision;

const KEYS: u32 = 5000;

fn key(number: u32) -> Vec<u8> {
    format!("key {number:05}").into_bytes()
}

#[test]
fn kept_tombstones_count_until_the_key_is_written_or_compacted_again() {
    let mut tree = KeyIndexTree::new();
    let compact = |tree: &mut KeyIndexTree, main| tree.prune_from(b"", KEYS as usize + 1, main, &mut Vec::new());
    for number in 0..KEYS {
        tree.put(&key(number), Revision::new(2, number), 0, 1);
    }
    for number in 0..KEYS {
        tree.delete(&key(number), Revision::new(3, number));
    }
    compact(&mut tree, 2);
    assert_eq!(tree.kept_tombstone_bytes(), 0, "a compaction can still free history");
    compact(&mut tree, 3);
    let all = tree.kept_tombstone_bytes();
    assert!((tree.bytes() * 95 / 100..=tree.bytes()).contains(&all), "{all}");
    for number in 0..KEYS / 2 {
        tree.put(&key(number), Revision::new(4, number), 0, 1);
    }
    let half = tree.kept_tombstone_bytes();
    assert_eq!((half * 10 + all / 2) / all, 5);
    compact(&mut tree, 4);
    assert_eq!((tree.kept_tombstone_bytes(), tree.keys()), (0, KEYS as usize / 2));
}
