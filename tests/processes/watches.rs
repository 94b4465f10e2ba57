//! The Watch service.

use ringd_proto::etcdserverpb as pb;
use support::etcd;
use support::grpc::{Channel, Stream};
use support::server::Server;

/// Watches the keys that begin with `a`.
pub async fn watch(channel: &Channel, start_revision: i64) -> Stream {
    let request = pb::WatchCreateRequest {
        start_revision,
        ..etcd::watch_range("a", "b")
    };
    let mut stream = channel.watch(request).await;
    assert!(stream.watch_response().await.created);
    stream
}

/// At least `count` events, each as its type, key and revision.
pub async fn events(stream: &mut Stream, count: usize) -> Vec<String> {
    let mut events = Vec::new();
    while events.len() < count {
        for event in stream.watch_response().await.events {
            let row = event.kv.as_ref().unwrap();
            events.push(format!(
                "{:?} {} {}",
                event.r#type(),
                row.key.escape_ascii(),
                row.mod_revision
            ));
        }
    }
    events
}

#[test]
fn watch_gets_the_changes_of_its_range_in_order() {
    let server = Server::subject(&[]);
    server.with_channel(async |channel| {
        let mut stream = watch(&channel, 0).await;
        for key in ["a2", "b", "a1"] {
            channel.put(key, "1").await;
        }
        channel.delete(&etcd::delete("a2")).await;
        assert_eq!(events(&mut stream, 3).await, ["Put a2 2", "Put a1 4", "Delete a2 5"]);
    });
}

#[test]
fn watch_resumes_from_a_revision_before_a_kill() {
    let mut server = Server::subject(&[]);
    let [_, second] = ["a1", "a2"].map(|key| server.put(key, "1"));
    server.kill_and_restart();
    server.with_channel(async |channel| {
        let mut stream = watch(&channel, second).await;
        channel.put("a3", "1").await;
        assert_eq!(events(&mut stream, 2).await, ["Put a2 3", "Put a3 4"]);
    });
}

#[test]
fn watch_of_a_compacted_revision_is_canceled() {
    let server = Server::subject(&[]);
    let [first, second] = ["1", "2"].map(|value| server.put("a", value));
    server.compact(second);
    server.with_channel(async |channel| {
        let response = watch(&channel, first).await.watch_response().await;
        assert_eq!((response.canceled, response.compact_revision), (true, second));
    });
}

#[test]
fn progress_response_covers_changes_of_other_keys() {
    let server = Server::subject(&[]);
    server.with_channel(async |channel| {
        let mut stream = watch(&channel, 0).await;
        let revision = channel.put("b", "1").await;
        stream.send(&etcd::request_progress()).unwrap();
        let response = stream.watch_response().await;
        assert_eq!(
            (response.header.unwrap().revision, response.events.len()),
            (revision, 0)
        );
    });
}
