//! Tests of the in-memory event window: examples, a sorted map as a model, and concurrent readers.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn fields<'a>(key: &'a [u8], value: &'a [u8], main: i64) -> KeyValueView<'a> {
    KeyValueView {
        key,
        create_revision: main,
        mod_revision: main,
        version: 1,
        value,
        lease: 0,
    }
}

fn filled(records: i64) -> EventWindow {
    let mut window = EventWindow::new(1);
    let value = vec![b'v'; 10_000];
    for main in 2..2 + records {
        for sub in 0..3 {
            let previous = (main > 2).then(|| Revision::new(main - 1, sub));
            window.append(Revision::new(main, sub), previous, false, &fields(b"key", &value, main));
        }
    }
    window
}

#[test]
fn finds_records_across_blocks() {
    let window = filled(200);
    let view = window.view();
    for main in 2..202 {
        let record = view.get(Revision::new(main, 1)).unwrap();
        assert_eq!(record.fields().mod_revision, main);
        assert_eq!(record.key(), b"key");
        assert_eq!(record.previous, (main > 2).then(|| Revision::new(main - 1, 1)));
    }
    assert!(view.get(Revision::new(2, 3)).is_none());
    assert!(view.get(Revision::new(202, 0)).is_none());
    assert_eq!(view.scan(Revision::new(100, 2)).count(), 1 + 101 * 3);
    assert_eq!(view.scan(Revision::ZERO).count(), 600);
}

#[test]
fn a_tombstone_is_stored_as_its_key() {
    let mut window = EventWindow::new(1);
    let event = KeyValueView {
        key: b"gone",
        mod_revision: 2,
        ..Default::default()
    };
    window.append(Revision::new(2, 0), None, true, &event);
    let view = window.view();
    let record = view.get(Revision::new(2, 0)).unwrap();
    assert!(record.tombstone);
    assert_eq!(record.stored(), b"\x0a\x04gone");
    assert_eq!(record.event(), b"\x0a\x04gone\x18\x02");
}

#[test]
fn trim_drops_only_checkpointed_blocks() {
    let mut window = filled(200);
    let before = window.view();
    let bytes = window.bytes();
    window.trim(1, 0, 0);
    assert_eq!(window.bytes(), bytes, "nothing is held by the pages");
    window.trim(100, 0, 0);
    let view = window.view();
    assert!(
        view.first_main() > 2 && view.first_main() <= 101,
        "{}",
        view.first_main()
    );
    for main in view.first_main()..202 {
        assert!((0..3).all(|sub| view.get(Revision::new(main, sub)).is_some()));
    }
    assert_eq!(
        before.scan(Revision::ZERO).count(),
        600,
        "an older view keeps its blocks"
    );
    window.trim(i64::MAX, usize::MAX, 0);
    assert_eq!(window.view().first_main(), view.first_main());
}

fn mains(view: &EventWindowSnapshot, from: Revision) -> Vec<(i64, u32)> {
    view.scan(from)
        .map(|record| (record.revision.main, record.revision.sub))
        .collect()
}

#[derive(Clone, Debug)]
enum EventCacheAction {
    Write { records: u32, bytes: usize },
    Trim { keep: usize, behind: i64 },
    View,
}

fn step() -> impl Strategy<Value = EventCacheAction> {
    prop_oneof![
        6 => (1u32..5, 0usize..400_000).prop_map(|(records, bytes)| EventCacheAction::Write { records, bytes }),
        1 => (0usize..4 << 20, 0i64..20).prop_map(|(keep, behind)| EventCacheAction::Trim { keep, behind }),
        1 => Just(EventCacheAction::View),
    ]
}

type Model = BTreeMap<(i64, u32), usize>;

fn assert_equal(view: &EventWindowSnapshot, model: &Model, first_main: i64) {
    assert_eq!(view.first_main(), first_main);
    for from in [(0, 0), (first_main, 0), (first_main + 1, 1), (first_main + 3, 0)] {
        let from = from.max((first_main, 0));
        let expected: Vec<_> = model.range(from..).map(|(revision, _)| *revision).collect();
        assert_eq!(mains(view, Revision::new(from.0, from.1)), expected);
    }
    for (&(main, sub), &bytes) in model.range((first_main, 0)..) {
        let record = view.get(Revision::new(main, sub)).unwrap();
        assert_eq!(
            (record.fields().value.len(), record.fields().mod_revision),
            (bytes, main)
        );
        assert_eq!(view.event(Revision::new(main, sub)), Some(record.event()));
        let missing = Revision::new(main, sub + 5);
        assert!(view.get(missing).is_none() && view.event(missing).is_none());
    }
    let present = Vec::from_iter(
        model
            .range((first_main, 0)..)
            .map(|(&(main, sub), _)| Revision::new(main, sub)),
    );
    let both_ways = || present.iter().chain(present.iter().rev()).copied();
    let beyond = Revision::new(view.last().main + 1, 0);
    assert!(view.get(beyond).is_none());
    let batch = std::array::from_fn(|at| {
        if at == 1 {
            Some(beyond)
        } else {
            present.get(at).copied()
        }
    });
    assert!(view.prefetch(&batch) == batch.map(|revision| view.event(revision?)));
    let found = view.events(both_ways().chain([beyond]).chain(both_ways()));
    assert!(found.eq(both_ways().map(|revision| view.get(revision).unwrap().event())));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn matches_a_sorted_map(steps in prop::collection::vec(step(), 1..40)) {
        let mut writer = EventWindow::new(1);
        let mut model = Model::new();
        let mut views = Vec::new();
        let mut main = 1;
        for step in steps {
            match step {
                EventCacheAction::Write { records, bytes } => {
                    main += 1;
                    for sub in 0..records {
                        writer.append(Revision::new(main, sub), None, false, &fields(b"key", &vec![3; bytes], main));
                        model.insert((main, sub), bytes);
                    }
                }
                EventCacheAction::Trim { keep, behind } => {
                    let before = writer.view().first_main();
                    writer.trim(main - behind, keep, 0);
                    let trimmed = writer.view().first_main() > before;
                    prop_assert!(!trimmed || writer.view().first_main() <= main - behind + 1);
                }
                EventCacheAction::View => views.push((writer.view(), model.clone(), writer.view().first_main())),
            }
            assert_equal(&writer.view(), &model, writer.view().first_main());
        }
        for (view, model, first_main) in views {
            assert_equal(&view, &model, first_main);
        }
    }
}

/// Readers verify every view while the writer appends and trims.
#[test]
fn stress_views_with_a_concurrent_writer() {
    let (sender, receiver) = std::sync::mpsc::channel::<EventWindowSnapshot>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for view in receiver {
                let last = view.last();
                let mut expected = view.first_main();
                for record in view.scan(Revision::new(expected, 0)) {
                    let fields = record.fields();
                    assert_eq!((record.revision.main, fields.mod_revision), (expected, expected));
                    assert!(fields.value.iter().all(|byte| *byte == expected as u8));
                    assert_eq!(view.get(record.revision).unwrap().event(), record.event());
                    expected += 1;
                }
                assert_eq!(expected, last.main + 1);
            }
        });
        let mut writer = EventWindow::new(1);
        for main in 2..1_500i64 {
            let value = vec![main as u8; (main as usize * 7919) % 6_000];
            writer.append(Revision::new(main, 0), None, false, &fields(b"key", &value, main));
            if main % 16 == 0 {
                writer.trim(main, 4 << 20, 0);
                sender.send(writer.view()).unwrap();
            }
        }
        drop(sender);
    });
}

#[test]
fn dropped_blocks_are_kept_for_reuse_only_while_asked_for() {
    let mut window = filled(200);
    window.trim(i64::MAX, 0, 3 * WINDOW_BLOCK_BYTES);
    assert_eq!(window.spare.len(), 3);
    window.trim(i64::MAX, 0, 0);
    assert!(window.spare.is_empty());
}

#[test]
fn staged_value_is_not_copied_unless_its_record_turns_out_differently() {
    type Change = fn(&mut KeyValueView<'_>);
    let changes: [(Change, bool); 5] = [
        (|_| {}, true),
        (|record| record.lease = 7, true),
        (|record| record.version = 2, false),
        (|record| record.key = b"yek", false),
        (|record| record.value = b"other", false),
    ];
    let mut window = filled(1);
    for (main, (change, is_in_place)) in (3..).zip(changes) {
        let stage = |window: &mut EventWindow, byte| window.stage(&fields(b"key", b"", main), 5, |it| it.fill(byte));
        // Like the value of a transaction that fails.
        stage(&mut window, b'x').unwrap();
        let value = stage(&mut window, b'v').unwrap();
        let mut expected = fields(b"key", &value, main);
        change(&mut expected);
        window.append(Revision::new(main, 0), None, false, &expected);
        let view = window.view();
        let record = view.get(Revision::new(main, 0)).unwrap();
        assert_eq!(record.fields(), expected);
        assert_eq!(std::ptr::eq(record.fields().value, &value[..]), is_in_place);
    }
    assert_eq!(window.view().scan(Revision::ZERO).count(), 3 + 5);
    assert_eq!(
        window.stage(&fields(b"key", b"", 8), 2 * WINDOW_BLOCK_BYTES, |_| {}),
        None
    );
}

#[test]
fn deletions_of_long_keys_share_them_and_read_like_copies() {
    let key = |sub: u32| format!("{sub:0width$}", width = if sub % 3 == 2 { 10 } else { 4000 }).into_bytes();
    let mut window = EventWindow::new(2);
    let mut shared = 0;
    for sub in 0..3000 {
        window.append_deletion(Revision::new(3, sub), Revision::new(2, sub), &key(sub), || {
            shared += 1;
            SharedKey::copy_of(&key(sub))
        });
    }
    window.append(Revision::new(4, 0), None, false, &fields(b"key", b"value", 4));
    assert!(shared > 1900, "{shared}");
    assert!(window.bytes() > 2000 * 4000, "the keys count, so that they are trimmed");
    let view = window.view();
    for sub in 0..3000 {
        let record = view.get(Revision::new(3, sub)).unwrap();
        assert!(record.tombstone && record.previous == Some(Revision::new(2, sub)));
        assert_eq!((record.key(), record.fields()), (&key(sub)[..], deletion(&key(sub), 3)));
        let stored = record.stored_in(&mut Vec::new()).to_vec();
        assert_eq!(KeyValueView::decode(&stored), Some(deletion(&key(sub), 0)));
    }
    assert_eq!(view.get(Revision::new(4, 0)).unwrap().fields().value, b"value");
}
