//! Any number of calls that read the whole store stay within the memory budget, and those that are not read do not hold
//! up the others.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::future::join_all;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;
use support::grpc::{Channel, Status, Stream};
use support::server::{Program, Server};
use support::{block_on, etcd, http, incompressible};
use tokio::time::timeout;

const CALLS: usize = 60;
const WINDOW: u32 = 64 << 10;
/// The calls may take the shares for reads and responses, a fifth of the budget. The rest is slack for the allocator.
const GROWTH_MAX: u64 = 48 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);
const JSON_SNAPSHOT: &str = "POST /v3/maintenance/snapshot HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                             Content-Length: 2\r\n\r\n{}";

/// A member with two serve cores and 10 MB of data: in leaves, and in values that are larger than a backup's cache.
async fn start() -> Server {
    let server = Server::start(
        Program::Ringd,
        &["--memory-budget=64MiB", "--cores=3", "--unsafe-no-fsync"],
    );
    let channel = server.channel().await;
    for round in 0..40 {
        let put = |key| etcd::put(format!("{round:0400}/{key}"), incompressible((round, key), 500));
        let txn = etcd::txn_of(
            (0..100)
                .map(|key| etcd::operation(Request::RequestPut(put(key))))
                .collect(),
        );
        channel.txn(&txn).await;
        if round % 8 == 0 {
            channel
                .put(format!("large/{round}"), incompressible(round, 1_200_000))
                .await;
        }
    }
    server
}

async fn begin_backup(server: &Server) -> Stream {
    let channel = Channel::connect_with_windows(&server.address(), WINDOW, WINDOW).await;
    channel
        .expect("a connection")
        .begin(etcd::SNAPSHOT, &pb::SnapshotRequest {})
        .await
}

async fn read_rest(stream: &mut Stream, mut bytes: Vec<u8>) -> Vec<u8> {
    loop {
        let next = timeout(TIMEOUT, stream.next::<pb::SnapshotResponse>()).await;
        match next.expect("the backup is starved").expect("a part") {
            Some(part) => bytes.extend_from_slice(&part.blob),
            None => return bytes,
        }
    }
}

async fn backup(server: &Server) -> Vec<u8> {
    read_rest(&mut begin_backup(server).await, Vec::new()).await
}

fn json_backup(server: &Server) -> Vec<u8> {
    let response = String::from_utf8(http::exchange(&server.address(), JSON_SNAPSHOT.as_bytes())).expect("text");
    let blob = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let blob = line["result"]["blob"].as_str().unwrap_or_else(|| panic!("{line}"));
        STANDARD.decode(blob).expect("base64")
    };
    // Each message is one line and one chunk.
    let messages = response.lines().filter(|line| line.starts_with('{'));
    messages.map(blob).collect::<Vec<_>>().concat()
}

fn assert_growth_is_bounded(server: &Server, before: u64) {
    let growth = server.usage().peak_resident_bytes.saturating_sub(before);
    assert!(growth < GROWTH_MAX, "memory grew by {} MiB", growth >> 20);
}

#[test]
fn unread_backups_stay_within_the_budget_and_starve_no_reader() {
    block_on(async {
        let server = start().await;
        let expected = backup(&server).await;
        let before = server.usage().resident_bytes;
        let mut unread = join_all((0..CALLS).map(|_| begin_backup(&server))).await;
        let _unread_json: Vec<TcpStream> = (0..CALLS / 6)
            .map(|_| {
                let mut socket = TcpStream::connect(server.address()).expect("a connection");
                socket.write_all(JSON_SNAPSHOT.as_bytes()).expect("a request");
                socket
            })
            .collect();
        assert!(backup(&server).await == expected);
        // Each call has had its turn once it has sent something, or was closed for not reading.
        let begun = join_all(unread.iter_mut().map(Stream::next_piece));
        timeout(TIMEOUT, begun).await.expect("a backup is starved");
        assert_growth_is_bounded(&server, before);
        assert!(json_backup(&server) == expected);
    });
}

#[test]
fn paused_backup_gives_way_and_resumes_where_it_stopped() {
    block_on(async {
        let server = start().await;
        let expected = backup(&server).await;
        let (mut paused, mut bytes) = (begin_backup(&server).await, Vec::new());
        for pause_at in [1, expected.len() / 2] {
            while bytes.len() < pause_at {
                let part: Option<pb::SnapshotResponse> = paused.next().await.expect("a part");
                bytes.extend_from_slice(&part.expect("a message").blob);
            }
            // Later writes and checkpoints must not show in the paused backup.
            let channel = server.channel().await;
            channel.put("later", "value").await;
            assert!(backup(&server).await != expected);
        }
        assert!(read_rest(&mut paused, bytes).await == expected);
    });
}

#[test]
fn concurrent_hashes_and_usage_reports_stay_within_the_budget() {
    block_on(async {
        let server = start().await;
        backup(&server).await;
        let before = server.usage().resident_bytes;
        let methods = [etcd::HASH, etcd::HASH_KV, "/ringdpb.Diagnostics/Usage"];
        let calls = methods.iter().cycle().take(CALLS).map(async |method| {
            let channel = server.channel().await;
            assert_eq!(channel.unary(method, Bytes::new(), &[]).await.status, Status::ok());
        });
        timeout(TIMEOUT, join_all(calls)).await.expect("a call is starved");
        assert_growth_is_bounded(&server, before);
    });
}
