//! Tests of revisions too large for an event batch, and of watch keys that exceed their memory budget.

use super::setup::{T0, WatchHubFixture, header, key, mains};
use super::*;

const PREV_KV: WatchOptions = WatchOptions {
    no_put: false,
    no_delete: false,
    prev_kv: true,
    fragment: false,
    progress_notify: false,
};

fn all_keys(options: WatchOptions) -> CreateRequest<'static> {
    CreateRequest {
        range_end: b"\0",
        options,
        ..key("k")
    }
}

/// Puts `count` keys in revision 2 and checkpoints them to the page store.
fn fill(setup: &mut WatchHubFixture, count: usize, value: impl Fn(usize) -> usize) {
    let puts = (0..count).map(|at| put(&format!("k{at:03}"), &"v".repeat(value(at))));
    setup.world.write(&puts.collect::<Vec<_>>());
    setup.world.checkpoint(3);
}

fn delete_all(setup: &mut WatchHubFixture, count: usize) -> i64 {
    let deletes = (0..count).map(|at| delete(&format!("k{at:03}")));
    setup.world.write(&deletes.collect::<Vec<_>>())
}

/// The value lengths vary so that fragments end at every distance from their limit.
#[test]
fn streamed_revision_has_the_same_messages_as_a_batched_one() {
    for (fragment, count) in [(false, 40), (true, 40), (true, 2)] {
        for length in 0..160 {
            let [batched, streamed] = [small_hub(1), streaming_hub(1)].map(|hub| {
                let mut setup = WatchHubFixture::with_hub(hub);
                fill(&mut setup, count, |at| if at % 2 == 0 { 100 } else { length });
                setup.create(all_keys(WatchOptions { fragment, ..PREV_KV }));
                delete_all(&mut setup, count);
                setup.settle()
            });
            assert_eq!(batched.iter().map(|sent| sent.events.len()).sum::<usize>(), count);
            assert_eq!(streamed, batched, "{count} keys, values of {length} bytes");
        }
    }
}

#[test]
fn batch_stays_small_when_previous_values_are_large() {
    for one_revision in [true, false] {
        let mut setup = WatchHubFixture::new();
        fill(&mut setup, 200, |_| 100_000);
        setup.create(all_keys(PREV_KV));
        if one_revision {
            delete_all(&mut setup, 200);
        } else {
            for at in 0..200 {
                setup.world.write(&[delete(&format!("k{at:03}"))]);
            }
        }
        while setup.world.step(&mut setup.hub, &mut setup.sink, T0) {
            assert!(setup.hub.synced.capacity() < 8 << 20);
        }
        let events = setup.sink.take(1).into_iter().flat_map(|sent| sent.events);
        let values: Vec<_> = events.map(|event| event.prev_kv.unwrap().value.len()).collect();
        assert_eq!(values, [100_000; 200]);
    }
}

/// A fixture whose watch stream has stalled inside the message of revision 3.
fn stalled() -> WatchHubFixture {
    let mut setup = WatchHubFixture::with_hub(streaming_hub(1));
    fill(&mut setup, 20, |_| 50);
    setup.create(all_keys(PREV_KV));
    delete_all(&mut setup, 20);
    setup.sink.stalling.push(1);
    assert_eq!(setup.settle(), []);
    assert!(setup.hub.is_busy(1));
    assert_eq!(setup.hub.oldest_read_revision(), Some(2));
    setup
}

fn resume(setup: &mut WatchHubFixture) -> Vec<WatchResponse> {
    setup.sink.stalling.clear();
    setup.hub.writable(1);
    setup.settle()
}

#[test]
fn responses_wait_behind_a_message_in_progress() {
    let mut setup = stalled();
    let view = setup.world.view();
    setup.hub.create(1, key("other"), &view, T0, &mut setup.sink);
    setup.world.write(&[put("k", "later")]);
    assert_eq!(setup.progress(), []);
    let sent = resume(&mut setup);
    assert_eq!(sent.len(), 4, "{sent:?}");
    assert_eq!(mains(&sent[0]), [3; 20]);
    assert!(sent[1].created);
    assert_eq!(mains(sent[2..].iter().find(|sent| sent.watch_id == 0).unwrap()), [4]);
    assert!(sent.iter().any(|sent| sent.watch_id == -1 && header(sent) >= 3));
    assert_eq!((setup.hub.oldest_read_revision(), setup.hub.sizes()), (None, (1, 2, 0)));
}

#[test]
fn compaction_of_previous_records_inside_a_message_leaves_all_events() {
    let mut setup = stalled();
    setup.world.compact(3);
    let sent = resume(&mut setup);
    assert_eq!(sent.iter().map(mains).collect::<Vec<_>>(), [[3; 20]]);
    assert_eq!(sent[0].events[19].prev_kv, None);
    assert_eq!((setup.hub.oldest_read_revision(), setup.hub.sizes()), (None, (1, 1, 0)));
}

/// The value lengths vary so that the padding has every remainder.
#[test]
fn compaction_of_events_inside_a_message_cancels_only_their_watch() {
    for (length, fragment) in (0..140).flat_map(|length| [(length, false), (length, true)]) {
        let mut setup = WatchHubFixture::with_hub(streaming_hub(1));
        fill(&mut setup, 20, |at| if at == 0 { length } else { 50 });
        setup.create(all_keys(WatchOptions { fragment, ..PREV_KV }));
        delete_all(&mut setup, 20);
        setup.sink.stalling.push(1);
        assert_eq!(setup.settle(), []);
        let later = setup.world.write(&[put("unwatched", "")]);
        setup.world.compact(later);
        setup.world.checkpoint(later + 1);
        let sent = resume(&mut setup);
        let sent = sent
            .iter()
            .map(|sent| (sent.watch_id, sent.compact_revision, sent.events.len()));
        assert_eq!(sent.collect::<Vec<_>>(), [(0, later, 0)]);
        assert!(!setup.create(key("other")).canceled);
    }
}

#[test]
fn watch_is_refused_when_long_keys_exceed_their_share() {
    let mut setup = WatchHubFixture::new();
    let long = "k".repeat(5000);
    let first = setup.create(key(&long));
    assert!(!first.canceled && !setup.create(key(&long)).canceled);
    let refused = setup.create(key(&long));
    assert!(refused.canceled && refused.cancel_reason.contains("--memory-budget"));
    assert!(!setup.create(key("short")).canceled);
    setup.cancel(first.watch_id);
    assert!(!setup.create(key(&long)).canceled);
    setup.hub.close(1);
    setup.hub.open(1, T0);
    assert!(!setup.create(key(&long)).canceled && !setup.create(key(&long)).canceled);
}
