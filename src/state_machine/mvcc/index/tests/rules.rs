//! Examples of what the property tests do not reach.

use super::check::{IndexRangeReader, check_invariants};
use super::model::ReferenceKeyIndex;
use crate::mvcc::index::entry::Entry;
use crate::mvcc::index::node::NodeKeys;
use crate::mvcc::index::{IndexRebuildBatch, IndexWriter, KeyIndexTree, NEWEST, RestoreError};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use ringd_proto::interval::RangeEnd;
use std::sync::Arc;

fn at(main: i64, sub: u32) -> Revision {
    Revision::new(main, sub)
}

/// A tree with one key's history: put at 2, put at 3, delete at 4, put at 5, delete at 6.
fn two_generations() -> KeyIndexTree {
    let mut tree = KeyIndexTree::new();
    tree.put(b"k", at(2, 0), 0, 0);
    tree.put(b"k", at(3, 0), 7, 0);
    tree.delete(b"k", at(4, 0));
    tree.put(b"k", at(5, 0), 0, 0);
    tree.delete(b"k", at(6, 0));
    tree
}

#[test]
fn compaction_at_each_revision_matches_etcd() {
    // Compacts the same history at 1..=7: the removed revisions, and the one that HashKV at that revision keeps.
    let gone: [&[i64]; 8] = [
        &[],
        &[],
        &[],
        &[2],
        &[2, 3],
        &[2, 3, 4],
        &[2, 3, 4, 5],
        &[2, 3, 4, 5, 6],
    ];
    let kept = [None, None, Some(2), Some(3), None, Some(5), None, None];
    for main in 1..=7 {
        let mut tree = two_generations();
        for revision in 2..=6 {
            let expected = kept[main as usize] == Some(revision);
            assert_eq!(
                tree.is_kept(b"k", at(revision, 0), main),
                expected,
                "{revision} at {main}"
            );
        }
        let mut removed = Vec::new();
        tree.prune(b"k", main, &mut removed);
        let removed: Vec<i64> = removed.iter().map(|(revision, _)| revision.main).collect();
        assert_eq!(removed, gone[main as usize], "compaction at {main}");
        assert_eq!(tree.keys(), usize::from(main < 7));
        check_invariants(&tree);
    }
}

#[test]
#[should_panic(expected = "is out of order")]
fn out_of_order_change_panics() {
    let mut tree = KeyIndexTree::new();
    tree.put(b"a", at(3, 1), 0, 0);
    tree.put(b"b", at(3, 1), 0, 0);
}

#[test]
fn restore_rejects_corrupt_records() {
    fn restore(
        tree: &mut KeyIndexTree,
        revision: Revision,
        view: &KeyValueView<'_>,
        gone: bool,
    ) -> Result<(), RestoreError> {
        let mut batch = IndexRebuildBatch::default();
        batch.push(revision, view, gone)?;
        batch.sort();
        tree.restore(&batch, 0, &mut Vec::new())
    }
    let record = |create_revision, version| KeyValueView {
        key: b"k",
        create_revision,
        version,
        ..Default::default()
    };
    let mut tree = KeyIndexTree::new();
    for (create_revision, version) in [(0, 1), (6, 1), (5, 0), (4, 1), (-1, 3)] {
        let found = (create_revision, version);
        let result = restore(&mut tree, at(5, 0), &record(create_revision, version), false);
        assert_eq!(
            result,
            Err(RestoreError::InvalidVersion {
                revision: at(5, 0),
                found
            })
        );
    }
    restore(&mut tree, at(5, 0), &record(3, 2), false).unwrap();
    let result = restore(&mut tree, at(5, 0), &record(3, 3), false);
    assert_eq!(
        result.unwrap_err().to_string().split(" {").next(),
        Some("store is corrupt: the key-value at Revision")
    );
    let result = restore(&mut tree, at(6, 0), &record(3, 4), false);
    let found = (3, 4);
    let expected = (3, 3);
    assert_eq!(
        result,
        Err(RestoreError::VersionMismatch {
            revision: at(6, 0),
            found,
            expected
        })
    );
    restore(&mut tree, at(6, 0), &record(0, 0), true).unwrap();
    let result = restore(&mut tree, at(7, 0), &record(3, 3), false);
    let found = (3, 3);
    let expected = (7, 1);
    assert_eq!(
        result,
        Err(RestoreError::VersionMismatch {
            revision: at(7, 0),
            found,
            expected
        })
    );
    restore(&mut tree, at(7, 0), &record(7, 1), false).unwrap();
    let mut batch = IndexRebuildBatch::default();
    batch.push(at(9, 1), &record(9, 1), false).unwrap();
    let result = batch.push(at(9, 1), &record(9, 2), false);
    let revision = at(9, 1);
    let last = at(9, 1);
    assert_eq!(result, Err(RestoreError::OutOfOrder { revision, last }));
    assert_eq!(tree.get(b"k", NEWEST).unwrap().create_revision, 7);
    assert_eq!(tree.get(b"k", 5).unwrap().version, 2);
}

#[test]
fn enormous_keys_work() {
    let mut model = ReferenceKeyIndex::default();
    let mut tree = KeyIndexTree::new();
    for number in 0..100u8 {
        let mut key = vec![b'x'; 1_500_000];
        key.push(number);
        key.extend(vec![0; usize::from(number) % 5]);
        let revision = at(2 + i64::from(number), 0);
        tree.put(&key, revision, 0, 0);
        model.put(&key, revision, 0);
    }
    check_invariants(&tree);
    for record in &model.records {
        assert_eq!(tree.get(&record.key, NEWEST), model.get(&record.key, NEWEST));
    }
    let keys = model.keys();
    let start = &keys[2];
    let end = RangeEnd::Before(&keys[40]);
    assert_eq!(tree.count(start, end, NEWEST), (38, None));
}

#[test]
fn a_pin_sees_neither_later_changes_nor_prunings() {
    let mut writer = IndexWriter::new(KeyIndexTree::new(), 1);
    writer.put(b"a", at(2, 0), 0, 0);
    writer.put(b"b", at(2, 1), 0, 0);
    assert_eq!(writer.index().pin().get(b"a", NEWEST), None, "not published yet");
    assert!(writer.tree().get(b"a", NEWEST).is_some(), "the writer sees its own");
    writer.publish(2);
    let index = Arc::clone(writer.index());
    let before = index.pin();
    writer.put(b"a", at(3, 0), 0, 0);
    writer.delete(b"b", at(3, 1));
    writer.put(b"c", at(3, 2), 0, 0);
    writer.publish(3);
    writer.prune(b"a", 3, &mut Vec::new());
    writer.prune(b"b", 4, &mut Vec::new());
    writer.publish(4);
    assert_eq!(before.get(b"a", NEWEST).unwrap().revision, at(2, 0));
    assert_eq!(before.get_before(b"a", at(9, 0)).unwrap().revision, at(2, 0));
    assert_eq!(before.count_all(b"", RangeEnd::Unbounded, NEWEST), 2);
    assert_eq!(before.range_all(b"", RangeEnd::Unbounded, NEWEST, 9).len(), 2);
    let now = index.pin();
    assert_eq!((*before.view(), *now.view()), (2, 4));
    assert_eq!(now.get(b"a", 2), None, "pruned");
    assert_eq!(now.count_all(b"", RangeEnd::Unbounded, 3), 2);
    check_invariants(writer.tree());
}

#[test]
fn readers_outlive_the_writer_and_a_replacement() {
    let mut writer = IndexWriter::new(two_generations(), 6);
    let index = Arc::clone(writer.index());
    let old = index.pin();
    let mut tree = KeyIndexTree::new();
    tree.put(b"new", at(2, 0), 0, 0);
    writer.replace(tree);
    assert_eq!(*index.pin().view(), 6);
    writer.publish(2);
    assert!(index.pin().get(b"new", NEWEST).is_some() && index.pin().get(b"k", 5).is_none());
    assert!(old.get(b"k", 5).is_some() && old.get(b"new", NEWEST).is_none());
    writer.put(b"never published", at(3, 0), 0, 0);
    writer.put(b"new", at(4, 0), 0, 0);
    drop(writer);
    assert_eq!(index.pin().get(b"new", NEWEST).unwrap().revision, at(2, 0));
    assert_eq!(index.pin().count_all(b"", RangeEnd::Unbounded, NEWEST), 1);
    assert!(old.get(b"k", 5).is_some());
}

/// A checkpoint deletes a bounded number of records, so some that compaction removed are still stored at the next
/// startup.
#[test]
fn restore_skips_compacted_records_that_are_still_stored() {
    let record = |key: &'static [u8], create_revision, version| KeyValueView {
        key,
        create_revision,
        version,
        ..Default::default()
    };
    let gone = KeyValueView {
        key: b"gone",
        ..Default::default()
    };
    let mut batch = IndexRebuildBatch::default();
    // Compaction removed version 3 of key `a` but not version 2, and the first versions of key `gone`.
    batch.push(at(3, 0), &record(b"a", 2, 2), false).unwrap();
    batch.push(at(5, 0), &record(b"a", 2, 4), false).unwrap();
    batch.push(at(6, 0), &record(b"gone", 1, 7), false).unwrap();
    batch.push(at(7, 0), &gone, true).unwrap();
    batch.push(at(8, 0), &record(b"kept", 8, 1), false).unwrap();
    batch.push(at(9, 0), &record(b"a", 2, 5), false).unwrap();
    batch.sort();
    let mut tree = KeyIndexTree::new();
    let mut removed = Vec::new();
    tree.restore(&batch, 8, &mut removed).unwrap();
    removed.sort_unstable();
    assert_eq!(removed, [(at(3, 0), false), (at(6, 0), false), (at(7, 0), true)]);
    assert_eq!((tree.keys(), tree.revisions()), (2, 3));
    assert_eq!(tree.get(b"gone", NEWEST), None);
    let meta = tree.get(b"a", 8).unwrap();
    assert_eq!((meta.revision, meta.create_revision, meta.version), (at(5, 0), 2, 4));
    assert_eq!(tree.get(b"a", NEWEST).unwrap().version, 5);
    // Without a compaction, a gap in a key's versions is an error.
    let result = KeyIndexTree::new().restore(&batch, 2, &mut Vec::new());
    assert!(
        matches!(result, Err(RestoreError::VersionMismatch { .. })),
        "{result:?}"
    );
}

/// A node compares a long prefix against one of its keys, but may have none left: a root leaf, or an inner node with
/// one child.
#[test]
fn a_node_that_has_lost_its_last_long_key_can_be_searched() {
    let key = [b'k'; 100];
    let separator = Entry::separator(&key);
    let mut keys = NodeKeys::<4>::of(&[separator]);
    keys.remove(0);
    assert_eq!(keys.search(&key), Err(0));
    // SAFETY: no node refers to the separator any more.
    unsafe { separator.free() };

    let mut tree = KeyIndexTree::new();
    tree.put(&key, at(2, 0), 0, 0);
    tree.delete(&key, at(3, 0));
    tree.prune(&key, 4, &mut Vec::new());
    assert_eq!((tree.keys(), tree.get(&key, NEWEST)), (0, None));
    assert_eq!(tree.put(&key, at(5, 0), 0, 0).current.version, 1);
}

/// Enough keys for several levels, ordered so that batches hit old and new leaves, both full and not.
#[test]
fn restored_tree_equals_tree_built_by_writes() {
    let mut written = KeyIndexTree::new();
    let mut restored = KeyIndexTree::new();
    let mut batch = IndexRebuildBatch::default();
    for main in 2..20_000 {
        let number = if main % 3 == 0 { main } else { main * 7919 % 10_007 };
        let key = format!("key/{number:06}");
        let deleted = main % 5 == 0 && written.delete(key.as_bytes(), at(main, 0)).is_some();
        let mut view = KeyValueView {
            key: key.as_bytes(),
            ..Default::default()
        };
        if !deleted {
            let put = written.put(key.as_bytes(), at(main, 0), main % 2, 0).current;
            (view.create_revision, view.version, view.lease) = (put.create_revision, put.version, put.lease);
        }
        batch.push(at(main, 0), &view, deleted).unwrap();
        if main % 3000 == 0 || main == 19_999 {
            batch.sort();
            restored.restore(&batch, 0, &mut Vec::new()).unwrap();
            batch.clear();
            check_invariants(&restored);
            for at_main in [main, main / 2] {
                let all = |tree: &KeyIndexTree| tree.range_all(b"", RangeEnd::Unbounded, at_main, usize::MAX);
                assert_eq!(all(&restored), all(&written));
                let count = |tree: &KeyIndexTree| tree.count_all(b"", RangeEnd::Unbounded, at_main);
                assert_eq!(count(&restored), count(&written));
            }
        }
    }
}

#[test]
fn first_key_of_a_queue_is_found_in_one_slice_behind_any_number_of_tombstones() {
    let keys = 5 * crate::limits::INDEX_SLICE_ENTRIES as i64;
    let mut tree = KeyIndexTree::new();
    for number in 0..=keys {
        tree.put(&number.to_be_bytes(), at(2 + number, 0), 0, 0);
    }
    for number in 0..keys {
        tree.delete(&number.to_be_bytes(), at(3 + keys + number, 0));
    }
    for deleted in [0, keys / 2, keys] {
        let mut first = Vec::new();
        tree.range(b"", RangeEnd::Unbounded, 2 + keys + deleted, |key, _| {
            first = key.to_vec();
            std::ops::ControlFlow::Break(())
        });
        assert_eq!(first, deleted.to_be_bytes());
    }
}

#[test]
fn range_does_no_work_for_the_deleted_keys_among_live_ones() {
    let mut tree = KeyIndexTree::new();
    for number in 0..40_000_u32 {
        tree.put(&number.to_be_bytes(), at(2, number), 0, 0);
    }
    for number in (0..40_000_u32).filter(|number| number % 60 != 0) {
        tree.delete(&number.to_be_bytes(), at(3, number));
    }
    let mut visited = 0;
    let resume = tree.range(b"", RangeEnd::Unbounded, 3, |_, _| {
        visited += 1;
        std::ops::ControlFlow::Continue(())
    });
    assert_eq!((visited, resume), (667, None), "one slice visits them all");
}
