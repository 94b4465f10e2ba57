//! Cost grows with matching watches and cursors, never with all watches or with a slow client's unread events.

use super::*;

fn now() -> Duration {
    Duration::ZERO
}

/// With 20 000 watches on 100 streams, half on keys and half on ranges, only the matching ones add cost.
#[test]
fn change_cost_depends_on_matching_watches_only() {
    let mut world = TestStore::new();
    let mut hub = WatchHub::new(CONFIG, 1);
    let mut sink = MockWatchStreams::default();
    let view = world.view();
    for stream in 0..100 {
        hub.open(stream, now());
        for number in 0..200u64 {
            let name = format!("/registry/{:04}/", (stream * 200 + number) / 20);
            let end = format!("/registry/{:04}0", (stream * 200 + number) / 20);
            let request = CreateRequest {
                key: name.as_bytes(),
                range_end: if number % 2 == 0 { end.as_bytes() } else { b"" },
                ..CreateRequest::default()
            };
            hub.create(stream, request, &view, now(), &mut sink);
        }
    }
    assert_eq!(hub.sizes(), (100, 20_000, 0));
    world.settle(&mut hub, &mut sink, now());
    let before = hub.counters();
    for number in 0..100 {
        world.write(&[put(&format!("/registry/{:04}/pod", number * 7), "x")]);
    }
    world.settle(&mut hub, &mut sink, now());
    let after = hub.counters();
    assert_eq!(after.records - before.records, 100);
    assert_eq!(after.events - before.events, 100 * 10, "ten ranges hold each key");
    let steps = (after.search_steps - before.search_steps) / 100;
    assert!(
        steps <= 60,
        "{steps} steps of search per change, among 1000 ranges and 10 000 watches of keys"
    );
    let before = hub.counters();
    for _ in 0..100 {
        world.write(&[put("/elsewhere", "x")]);
    }
    world.settle(&mut hub, &mut sink, now());
    let after = hub.counters();
    assert_eq!(after.messages, before.messages);
    assert!(after.search_steps - before.search_steps <= 100 * 60);
}

/// Unsynced watches at the same revision share one scan, and groups merge when their cursors meet.
#[test]
fn unsynced_watches_share_scans() {
    let mut world = TestStore::new();
    for number in 0..500 {
        world.write(&[put(&format!("k{}", number % 10), "x")]);
    }
    let mut hub = WatchHub::new(CONFIG, world.revision);
    let mut sink = MockWatchStreams::default();
    hub.open(1, now());
    let view = world.view();
    for number in 0..1000 {
        let key = format!("k{}", number % 10);
        let request = CreateRequest {
            key: key.as_bytes(),
            // The watches have ten different but close start revisions.
            start_revision: 2 + number % 10,
            ..CreateRequest::default()
        };
        hub.create(1, request, &view, now(), &mut sink);
    }
    world.settle(&mut hub, &mut sink, now());
    let counters = hub.counters();
    assert_eq!(hub.sizes(), (1, 1000, 0));
    assert_eq!(
        counters.events,
        1000 * 50,
        "each watch gets the fifty changes of its key"
    );
    assert!(counters.records <= 600, "{} records scanned for 500", counters.records);
}

/// Memory for a stalled stream does not grow with its unread events, and it gets all of them later.
#[test]
fn a_stalled_stream_costs_cursors_only() {
    let mut world = TestStore::new();
    let mut hub = WatchHub::new(CONFIG, 1);
    let mut sink = MockWatchStreams::default();
    let view = world.view();
    for stream in 0..10 {
        hub.open(stream, now());
        let capacity = if stream < 5 { 300 } else { usize::MAX };
        sink.capacity.insert(stream, capacity);
        for _ in 0..200 {
            let options = WatchOptions {
                prev_kv: true,
                ..WatchOptions::default()
            };
            let request = CreateRequest {
                range_end: b"\0",
                options,
                ..CreateRequest {
                    key: b"k",
                    ..Default::default()
                }
            };
            hub.create(stream, request, &view, now(), &mut sink);
        }
    }
    let mut kept = Vec::new();
    for round in 0..40 {
        for number in 0..10 {
            world.write(&[put(&format!("k{number}"), &"x".repeat(100))]);
        }
        if round % 10 == 9 {
            world.checkpoint(world.revision - 5);
        }
        world.settle(&mut hub, &mut sink, now());
        for stream in 5..10 {
            let events: usize = sink.take(stream).iter().map(|response| response.events.len()).sum();
            assert_eq!(events, 200 * 10);
        }
        kept.push((
            hub.groups.len(),
            hub.synced.capacity() + hub.spare.as_ref().map_or(0, |batch| batch.capacity()),
        ));
    }
    let (groups, _) = kept[0];
    assert!(kept.iter().all(|(count, _)| *count == groups), "{kept:?}");
    let bound = 64 * 1024 + 2 * crate::limits::WATCH_BATCH_BYTES;
    assert!(kept.iter().all(|(_, bytes)| *bytes <= bound), "{kept:?}");
    assert!(
        (0..5).all(|stream| sink.queues[&stream].len() <= 301),
        "a full stream gets nothing more"
    );
    let mut events = 0;
    sink.capacity.clear();
    for stream in 0..5 {
        hub.writable(stream);
    }
    world.settle(&mut hub, &mut sink, now());
    for stream in 0..5 {
        events += sink
            .take(stream)
            .iter()
            .map(|response| response.events.len())
            .sum::<usize>();
    }
    assert_eq!(events, 5 * 200 * 400, "nothing is lost");
    assert_eq!(hub.sizes(), (10, 2000, 0));
}

/// Each call does bounded work, however much is pending, and repeated calls finish it.
#[test]
fn advance_does_bounded_work() {
    let mut world = TestStore::new();
    for _ in 0..20 {
        let keys: Vec<_> = (0..30).map(|number| put(&format!("k{number:02}"), "x")).collect();
        world.write(&keys);
    }
    world.checkpoint(10);
    let mut hub = small_hub(world.revision);
    let mut sink = MockWatchStreams::default();
    hub.open(1, now());
    let view = world.view();
    let request = CreateRequest {
        key: b"k",
        range_end: b"l",
        start_revision: 2,
        ..CreateRequest::default()
    };
    (0..3).for_each(|_| hub.create(1, request, &view, now(), &mut sink));
    let mut last = hub.counters();
    let mut calls = 0;
    while world.step(&mut hub, &mut sink, now()) {
        let counters = hub.counters();
        assert!(counters.records - last.records <= 11 && counters.messages - last.messages <= 11);
        last = counters;
        calls += 1;
    }
    assert!(calls > 100, "{calls}");
    let sent = sink.take(1);
    assert_eq!(
        sent.iter().map(|response| response.events.len()).sum::<usize>(),
        3 * 600
    );
    assert!(
        sent.iter().all(|response| response.events.len() % 30 == 0),
        "revisions are whole"
    );
}

/// A batch in one message holds at most etcd's thousand revisions.
#[test]
fn a_message_holds_a_thousand_revisions() {
    let mut world = TestStore::new();
    for _ in 0..2500 {
        world.write(&[put("k", "x")]);
    }
    let mut hub = WatchHub::new(CONFIG, world.revision);
    let mut sink = MockWatchStreams::default();
    hub.open(1, now());
    let request = CreateRequest {
        key: b"k",
        start_revision: 1,
        ..CreateRequest::default()
    };
    hub.create(1, request, &world.view(), now(), &mut sink);
    world.settle(&mut hub, &mut sink, now());
    let sent = sink.take(1);
    assert_eq!(
        sent.iter().map(|response| response.events.len()).collect::<Vec<_>>(),
        [0, 1000, 1000, 500]
    );
    let revisions = sent.iter().map(|response| response.header.as_ref().unwrap().revision);
    assert_eq!(Vec::from_iter(revisions), [2501, 1001, 2001, 2501]);
}

/// Revisions written while there were no watches are not scanned when the first one is created.
#[test]
fn first_watch_does_not_scan_earlier_revisions() {
    let mut world = TestStore::new();
    let mut hub = WatchHub::new(CONFIG, 1);
    let mut sink = MockWatchStreams::default();
    hub.open(1, now());
    for first_main in [2, 201] {
        for _ in 0..100 {
            world.write(&[put("k", "x")]);
        }
        world.checkpoint(first_main);
        let request = CreateRequest {
            key: b"k",
            ..CreateRequest::default()
        };
        hub.create(1, request, &world.view(), now(), &mut sink);
        hub.request_progress(1);
        world.settle(&mut hub, &mut sink, now());
        assert_eq!(hub.counters().records, 0);
        let progress = sink.take(1).pop().unwrap();
        assert_eq!(
            (progress.watch_id, progress.header.unwrap().revision),
            (-1, world.revision)
        );
        hub.cancel(1, if first_main == 2 { 0 } else { 1 }, &world.view(), &mut sink);
    }
}

/// One watch replays as fast as a hundred of another flow together, and an RPC waits for at most one slice.
#[test]
fn flows_share_the_catch_up_equally() {
    const EVENTS: u64 = 200;
    let mut world = TestStore::new();
    let value = "x".repeat(crate::limits::WATCH_SLICE_BYTES / 4);
    for _ in 0..EVENTS {
        world.write(&[put("k", &value)]);
    }
    let mut hub = WatchHub::new(CONFIG, world.revision);
    let mut sink = MockWatchStreams::default();
    for stream in 0..=100 {
        hub.open(stream, now());
        let flow = ringd_flow::Flow {
            id: 1 + stream.min(1),
            weight: 1,
        };
        let request = CreateRequest {
            flow,
            ..setup::from("k", 2 + stream as i64)
        };
        hub.create(stream, request, &world.view(), now(), &mut sink);
    }
    while !hub.streams[&0].unsynced.is_empty() {
        let before = hub.counters().events;
        assert!(world.step(&mut hub, &mut sink, now()));
        assert!(
            hub.counters().events - before <= 20,
            "a slice, and the rest of a message"
        );
    }
    let others = hub.counters().events - EVENTS;
    assert!((EVENTS / 2..2 * EVENTS).contains(&others), "{others}");
}

#[test]
fn watch_syncs_when_its_last_message_fills_the_slice() {
    let mut world = TestStore::new();
    world.write(&[put("k", &"x".repeat(crate::limits::WATCH_SLICE_BYTES))]);
    let mut hub = WatchHub::new(CONFIG, world.revision);
    let mut sink = MockWatchStreams::default();
    hub.open(1, now());
    hub.create(1, setup::from("k", 2), &world.view(), now(), &mut sink);
    assert!(!world.step(&mut hub, &mut sink, now()));
    assert_eq!((hub.counters().events, hub.sizes()), (1, (1, 1, 0)));
}

#[test]
fn watches_sync_while_their_key_is_written() {
    let mut world = TestStore::new();
    let value = "x".repeat(crate::limits::WATCH_SLICE_BYTES / 4);
    world.write(&[put("k", &value)]);
    let mut hub = WatchHub::new(CONFIG, world.revision);
    let mut sink = MockWatchStreams::default();
    hub.open(1, now());
    for _ in 0..40 {
        hub.create(1, setup::from("k", 2), &world.view(), now(), &mut sink);
    }
    // The backlog is two events for each watch, which makes twenty chunks of `WATCH_SLICE_BYTES`.
    for _ in 0..20 {
        assert_eq!(hub.sizes(), (1, 40, 40));
        world.write(&[put("k", &value)]);
        world.step(&mut hub, &mut sink, now());
    }
    assert_eq!((hub.counters().events, hub.sizes()), (21 * 40, (1, 40, 0)));
}

/// The key is written faster than the client reads, so no watch ever catches up.
#[test]
fn watches_of_a_narrow_stream_take_turns_at_a_cost_that_follows_the_messages() {
    const WATCHES: usize = 4000;
    const WINDOW: usize = 8;
    let mut fixture = setup::WatchHubFixture::new();
    for _ in 0..WATCHES {
        fixture.create(setup::key("k"));
    }
    fixture.sink.capacity.insert(1, WINDOW);
    let mut served = std::collections::BTreeSet::new();
    for round in 0..WATCHES / WINDOW + 2 {
        if round % 50 == 0 {
            fixture.world.write(&[put("k", "x")]);
        }
        served.extend(fixture.settle().iter().map(|response| response.watch_id));
        fixture.hub.writable(1);
    }
    let parkings = fixture.hub.counters().parkings as usize;
    assert!(parkings <= 5 * WATCHES, "{parkings}");
    assert!(served.len() >= WATCHES * 9 / 10, "{}", served.len());
}
