//! A physical compaction responds when its records are removed, however long that takes.

use ringd_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{etcd, wait};

#[test]
fn physical_compaction_outlasts_the_request_timeout() {
    // The request timeout is 7 s. Each of the 12 revisions is followed by a pause.
    let server = Server::subject(&["--compaction-batch-limit=1", "--compaction-sleep-interval=1s"]);
    server.with_channel(async |channel| {
        let put = etcd::put("key", "value");
        for _ in 0..12 {
            channel.put_with(&put).await;
        }
        let (revision, physical, began) = (13, true, Instant::now());
        let request = pb::CompactionRequest { revision, physical };
        let response = channel.call::<pb::CompactionResponse>(etcd::COMPACT, &request).await;
        assert_eq!(response.expect("a compaction").header.expect("a header").revision, 13);
        assert!(began.elapsed() > Duration::from_secs(10), "{:?}", began.elapsed());
    });
}

#[test]
fn snapshot_after_a_physical_compaction_lacks_the_compacted_values() {
    let flags = ["--compaction-batch-limit=1", "--compaction-sleep-interval=200ms"];
    let mut server = Server::start(Program::Ringd, &flags);
    server.hold_checkpoints(true);
    let value = |number: usize| format!("the value number {number:02}");
    // A slice removes all old versions of one key, so each value has a key of its own.
    let revisions = Vec::from_iter((0..20).map(|number| server.put(&format!("key {}", number % 10), value(number))));
    let values_in_snapshot = async |channel: &Channel| {
        let mut stream = channel.begin(etcd::SNAPSHOT, &pb::SnapshotRequest {}).await;
        let mut file = Vec::new();
        while let Some(part) = stream.next::<pb::SnapshotResponse>().await.expect("a snapshot") {
            file.extend_from_slice(&part.blob);
        }
        let text = String::from_utf8_lossy(&file).into_owned();
        Vec::from_iter((0..20).filter(|number| text.contains(&value(*number))))
    };
    server.with_channel(async |channel| {
        // This snapshot makes a checkpoint that has the compaction's entry, but only a part of its removal.
        let during_removal = async {
            let oldest = pb::RangeRequest {
                revision: revisions[0],
                ..etcd::get("key 0")
            };
            let is_compacted = async || channel.call::<()>(etcd::RANGE, &oldest).await.is_err();
            wait::until_async("the compaction is applied", is_compacted).await;
            values_in_snapshot(&channel).await
        };
        tokio::join!(channel.compact(revisions[19], true), during_removal);
        assert_eq!(values_in_snapshot(&channel).await, Vec::from_iter(10..20));
    });
}
