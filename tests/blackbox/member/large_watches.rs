//! Watches on large revisions, on long keys, and on a connection that also carries large responses.

use crate::large_writes::{assert_within_budget, delete_all, fill, key, start_small, value};
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use std::time::Duration;
use support::grpc::{Channel, PREFIX_LENGTH, Stream};
use support::server::{Program, Server};
use support::{block_on, etcd};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);
/// HTTP/2's initial flow-control window: far less than the responses in these tests.
const WINDOW: u32 = 65_535;

fn all_with_prev_kv() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        prev_kv: true,
        ..etcd::watch_prefix("key/")
    }
}

async fn watch(channel: &Channel, request: pb::WatchCreateRequest) -> Stream {
    let mut stream = channel.watch(request).await;
    assert!(stream.watch_response().await.created);
    stream
}

async fn delete(channel: &Channel) -> i64 {
    let deleted = channel.call(etcd::DELETE_RANGE, &delete_all(false)).await;
    let deleted: pb::DeleteRangeResponse = deleted.expect("a deletion");
    deleted.header.expect("a header").revision
}

/// Receives the deletion of all keys. Returns the number of messages.
async fn receive_deletion(stream: &mut Stream, keys: usize) -> usize {
    let (mut number, mut messages) = (0, 0);
    loop {
        let response = stream.watch_response().await;
        messages += 1;
        for event in response.events {
            let previous = event.prev_kv.expect("prev_kv");
            assert!(
                event.r#type == 1 && event.kv.expect("a key").key == key(number),
                "{number}"
            );
            assert!(
                previous.key == key(number) && previous.value == value(number),
                "{number}"
            );
            number += 1;
        }
        if !response.fragment {
            assert_eq!(number, keys);
            return messages;
        }
    }
}

#[test]
fn deletion_larger_than_the_budget_reaches_prev_kv_watches() {
    const KEYS: usize = 1000;
    let server = start_small();
    block_on(async {
        let channel = fill(&server, KEYS).await;
        let mut live = watch(&channel, all_with_prev_kv()).await;
        let start_revision = delete(&channel).await;
        channel.put(key(0), "").await;
        assert_eq!(receive_deletion(&mut live, KEYS).await, 1);
        assert_eq!(live.watch_response().await.events.len(), 1);
        live.send(&etcd::cancel_watch(0)).expect("a request");
        assert!(live.watch_response().await.canceled);
        let from_history = pb::WatchCreateRequest {
            start_revision,
            fragment: true,
            filters: vec![pb::watch_create_request::FilterType::Noput as i32],
            ..all_with_prev_kv()
        };
        assert!(receive_deletion(&mut watch(&channel, from_history).await, KEYS).await > 10);
    });
    assert_within_budget(&server);
}

#[test]
fn deletion_of_many_watched_keys_stays_within_the_budget() {
    const KEYS: usize = 1000;
    let server = start_small();
    block_on(async {
        let channel = fill(&server, KEYS).await;
        let mut stream = channel.stream(etcd::WATCH, &[]).await.expect("a call");
        for number in 0..KEYS {
            let request = pb::WatchCreateRequest {
                prev_kv: true,
                ..etcd::watch(key(number))
            };
            stream.create_watch(request);
        }
        for _ in 0..KEYS {
            assert!(stream.watch_response().await.created);
        }
        delete(&channel).await;
        let mut seen = std::collections::BTreeSet::new();
        while seen.len() < KEYS {
            let response = stream.watch_response().await;
            let number = response.watch_id as usize;
            assert!(response.events.len() == 1 && seen.insert(number));
            assert!(response.events[0].prev_kv.as_ref().expect("prev_kv").value == value(number));
        }
    });
    assert_within_budget(&server);
}

#[test]
fn watches_on_long_keys_are_refused_beyond_their_share() {
    let server = Server::start(Program::Ringd, &["--memory-budget=64MiB"]);
    server.with_channel(async |channel| {
        let mut stream = channel.stream(etcd::WATCH, &[]).await.expect("a call");
        let mut create = async |key: Vec<u8>| {
            stream.create_watch(etcd::watch(key));
            stream.watch_response().await
        };
        assert!(!create(value(0)).await.canceled);
        for number in 0..1000 {
            create(value(number)).await;
        }
        let refused = create(value(0)).await;
        assert!(
            refused.canceled && refused.cancel_reason.contains("--memory-budget"),
            "{refused:?}"
        );
        assert!(!create(b"short".to_vec()).await.canceled);
    });
    assert_within_budget(&server);
}

#[test]
fn puts_succeed_on_a_connection_that_receives_a_large_revision() {
    const KEYS: usize = 200;
    let server = Server::subject_of_fixed_size("256MiB", &["--unsafe-no-fsync"]);
    block_on(async {
        fill(&server, KEYS).await;
        let channel = Channel::connect_with_windows(&server.address(), WINDOW, 16 * WINDOW).await;
        let channel = channel.expect("a connection");
        let mut stream = watch(&channel, all_with_prev_kv()).await;
        delete(&channel).await;
        stream.next_piece().await.expect("the revision has begun");
        for _ in 0..20 {
            channel.put("other", "").await;
        }
    });
}

#[test]
fn watcher_stalled_inside_a_compacted_revision_gets_its_events_and_keeps_its_stream() {
    const KEYS: usize = 200;
    let server = Server::start(Program::Ringd, &["--memory-budget=64MiB", "--unsafe-no-fsync"]);
    block_on(async {
        let channel = fill(&server, KEYS).await;
        let slow = Channel::connect_with_windows(&server.address(), WINDOW, WINDOW).await;
        let mut stream = watch(&slow.expect("a connection"), all_with_prev_kv()).await;
        let other = etcd::watch("other");
        stream.create_watch(other);
        let other = stream.watch_response().await.watch_id;
        let revision = delete(&channel).await;
        let mut received = stream
            .next_piece()
            .await
            .expect("the revision has begun")
            .expect("a part")
            .to_vec();
        let compaction = etcd::compaction(revision, true);
        let began = std::time::Instant::now();
        let _: pb::CompactionResponse = channel.call(etcd::COMPACT, &compaction).await.expect("a compaction");
        assert!(
            began.elapsed() >= ringd_api::limits::COMPACTION_READER_GRACE,
            "no time to finish the message"
        );
        let length = u32::from_be_bytes(received[1..PREFIX_LENGTH].try_into().expect("a prefix")) as usize;
        while received.len() < PREFIX_LENGTH + length {
            let piece = timeout(TIMEOUT, stream.next_piece()).await.expect("in time");
            received.extend_from_slice(&piece.expect("no reset").expect("a part"));
        }
        let deleted = pb::WatchResponse::decode(&received[PREFIX_LENGTH..]).expect("a response");
        assert_eq!((deleted.watch_id, deleted.events.len()), (0, KEYS));
        for (number, event) in deleted.events.into_iter().enumerate() {
            assert!(event.kv.expect("a key").key == key(number));
            assert!(event.prev_kv.is_none_or(|previous| previous.value == value(number)));
        }
        channel.put("other", "").await;
        let response = stream.watch_response().await;
        assert_eq!((response.watch_id, response.events.len()), (other, 1));
    });
}

/// A dropped progress notification would be replaced by the next periodic one, which has a later revision.
#[test]
fn progress_notification_is_not_dropped_while_the_connection_is_full() {
    const INTERVAL: Duration = Duration::from_secs(2);
    let server = Server::subject(&["--unsafe-no-fsync", "--watch-progress-notify-interval=2s"]);
    block_on(async {
        let other = fill(&server, 50).await;
        let channel = Channel::connect_with_windows(&server.address(), WINDOW, WINDOW).await;
        let channel = channel.expect("a connection");
        let request = pb::WatchCreateRequest {
            progress_notify: true,
            ..etcd::watch("quiet")
        };
        let mut stream = watch(&channel, request).await;
        let revision = stream.watch_response().await.header.expect("a header").revision;
        let mut range = channel.begin(etcd::RANGE, &etcd::get_prefix("key/")).await;
        tokio::time::sleep(INTERVAL * 3 / 2).await;
        other.put("other", "").await;
        while range.next_piece().await.expect("a range").is_some() {}
        assert_eq!(
            stream.watch_response().await.header.expect("a header").revision,
            revision
        );
    });
}
