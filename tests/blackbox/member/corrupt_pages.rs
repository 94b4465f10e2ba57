//! Whichever reader finds a corrupt page, the CORRUPT alarm is raised and the page is logged.

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use support::corruption::{KEY_ON_DISK, SMALL_BUDGET, alarmed, fill, flip_bit};
use support::grpc::Status;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

const CODE_DATA_LOSS: i32 = 15;

/// Waits for the alarm and for the `count`th log line about it, then disarms it.
async fn expect_alarm(server: &Server, reader: &str, count: usize) {
    let mut members = Vec::new();
    wait::until_async(&format!("{reader} raises the alarm"), async || {
        members = alarmed(server).await.unwrap_or_default();
        !members.is_empty()
    })
    .await;
    let parts = ["snap/db: page ", " at byte offset ", "; raising the CORRUPT alarm"];
    let is_report = |line: &&str| parts.iter().all(|part| line.contains(part));
    wait::until_async("it is logged", async || {
        server.log().lines().filter(is_report).count() >= count
    })
    .await;
    let health = server.http_body("/health").expect("a response");
    assert!(health.contains("ALARM CORRUPT"), "{reader}: {health}");
    let disarm = etcd::disarm(members[0], pb::AlarmType::Corrupt);
    let channel = server.channel().await;
    let _: pb::AlarmResponse = channel.call(etcd::ALARM, &disarm).await.expect("it is disarmed");
    assert_eq!(alarmed(server).await, Some(Vec::new()));
}

#[test]
fn every_call_that_reads_a_corrupt_value_raises_the_alarm() {
    let server = Server::start(Program::Ringd, &[SMALL_BUDGET, "--unsafe-no-fsync"]);
    block_on(async {
        fill(&server).await;
        flip_bit(&server, KEY_ON_DISK).await;
        let channel = server.channel().await;
        let key = KEY_ON_DISK.to_string();
        let txn = etcd::txn([pb::request_op::Request::RequestRange(etcd::get(&key))]);
        let calls = [
            (etcd::SNAPSHOT, Vec::new()),
            (etcd::HASH, Vec::new()),
            (etcd::HASH_KV, Vec::new()),
            (etcd::TXN, txn.encode_to_vec()),
        ];
        for (number, (method, request)) in calls.into_iter().enumerate() {
            let status = channel.unary(method, request.into(), &[]).await.status;
            let expected = (CODE_DATA_LOSS, "etcdserver: corrupt cluster");
            assert_eq!((status.code, status.message.as_str()), expected, "{method}");
            expect_alarm(&server, method, number + 1).await;
        }

        let create = pb::WatchCreateRequest {
            start_revision: 1,
            ..etcd::watch(&key)
        };
        let mut watch = channel.watch(create).await;
        while !(watch.next::<pb::WatchResponse>().await.expect("a response")).is_some_and(|next| next.canceled) {}
        expect_alarm(&server, "a watch", 5).await;

        // These responses are streamed. No status can follow a partly sent message, so their streams are reset.
        let put = etcd::put_with_prev_kv(&key, "new");
        let calls = [
            (etcd::RANGE, etcd::get(&key).encode_to_vec()),
            (etcd::PUT, put.encode_to_vec()),
        ];
        for (number, (method, request)) in calls.into_iter().enumerate() {
            let status = channel.unary(method, request.into(), &[]).await.status;
            assert_eq!(status.code, Status::TRANSPORT, "{method}: {status:?}");
            expect_alarm(&server, method, number + 6).await;
        }
    });
}

#[test]
fn preload_of_a_corrupt_value_raises_the_alarm() {
    let mut server = Server::start(Program::Ringd, &["--memory-budget=2GiB", "--unsafe-no-fsync"]);
    block_on(fill(&server));
    assert!(server.stop().success());
    block_on(flip_bit(&server, KEY_ON_DISK));
    server.spawn().expect("it restarts");
    block_on(expect_alarm(&server, "the preload", 1));
}
