//! A compaction waits for no client. Responses that clients read slowly neither delay it nor are lost, except for
//! RangeStream, which fails between two chunks as in etcd.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::grpc::{Channel, Status, Stream};
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

const KEYS: usize = 200;
const VALUE_BYTES: usize = 100 << 10;
/// The client's flow-control window: smaller than one part of any response here.
const WINDOW: u32 = 64 << 10;
/// The grace period for readers must leave time within the five-second timeout of `etcdctl compact --physical`.
const _: () = assert!(ringd_api::limits::COMPACTION_READER_GRACE.as_millis() <= 2500);
const CODE_OUT_OF_RANGE: i32 = 11;

async fn put_all(channel: &Channel, value: u8) -> i64 {
    let mut revision = 0;
    for key in 0..KEYS {
        let put = etcd::put(format!("key/{key:03}"), vec![value; VALUE_BYTES]);
        let response = channel.put_with(&put).await;
        revision = response.header.expect("a header").revision;
    }
    revision
}

/// Starts a call and reads only the beginning of its response.
async fn start_call(server: &Server, method: &str, request: &impl prost::Message) -> (Stream, usize) {
    let channel = Channel::connect_with_windows(&server.address(), WINDOW, WINDOW).await;
    let mut stream = channel.expect("a connection").begin(method, request).await;
    let piece = stream.next_piece().await.expect("a response").expect("its beginning");
    (stream, piece.len())
}

/// Reads a call to its end. Returns the number of bytes and the status.
async fn read_to_end((mut stream, mut bytes): (Stream, usize)) -> (usize, Status) {
    loop {
        match stream.next_piece().await {
            Ok(Some(piece)) => bytes += piece.len(),
            Ok(None) => return (bytes, Status::ok()),
            Err(status) => return (bytes, status),
        }
    }
}

#[test]
fn a_compaction_waits_for_no_client() {
    block_on(async {
        let server = Server::start(Program::Ringd, &[]);
        let channel = server.channel().await;
        put_all(&channel, 1).await;
        let all = etcd::get_prefix("key/");
        let txn = etcd::txn([Request::RequestRange(all.clone())]);
        // A transaction that also writes performs its read during apply.
        let mut writing = txn.clone();
        let put = etcd::operation(Request::RequestPut(etcd::put("other", "value")));
        writing.success.push(put);
        let unary = [
            start_call(&server, etcd::RANGE, &all).await,
            start_call(&server, etcd::TXN, &txn).await,
            start_call(&server, etcd::TXN, &writing).await,
        ];
        let chunks = start_call(&server, etcd::RANGE_STREAM, &all).await;
        let revision = put_all(&channel, 2).await;
        let compaction = etcd::compaction(revision, true);
        // No client reads until the compaction has returned, so it would hang if it waited for them.
        let compacted = tokio::time::timeout(wait::LIMIT, channel.call::<()>(etcd::COMPACT, &compaction)).await;
        compacted.expect("no wait for the readers").expect("a compaction");
        for call in unary {
            let (bytes, status) = read_to_end(call).await;
            assert_eq!(status, Status::ok());
            assert!(bytes > KEYS * VALUE_BYTES, "the response is truncated at {bytes} bytes");
        }
        let (bytes, status) = read_to_end(chunks).await;
        assert!(bytes < KEYS * VALUE_BYTES, "the stream completed with {bytes} bytes");
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!((status.code, status.message.as_str()), (CODE_OUT_OF_RANGE, compacted));
    });
}

#[test]
fn applied_write_succeeds_although_response_memory_is_exhausted() {
    // Together the responses to these puts exceed the memory budgeted for responses and buffered reads.
    const PUTS: i64 = 300;
    block_on(async {
        let server = Server::start(Program::Ringd, &["--memory-budget=64MiB", "--cores=1"]);
        let put = etcd::put_with_prev_kv("key", vec![7; 60_000]);
        let other = server.channel().await;
        let mut unread = Vec::new();
        for version in 1..=PUTS {
            let channel = Channel::connect_with_windows(&server.address(), 1024, WINDOW).await;
            let stream = channel.expect("a connection").begin(etcd::PUT, &put).await;
            // Wait for the put's effect, because its response may have to wait for memory.
            wait_for_version(&other, version).await;
            unread.push(stream);
        }
        let responses = unread.into_iter().map(|stream| read_to_end((stream, 0)));
        for (_, status) in futures::future::join_all(responses).await {
            assert_eq!(status, Status::ok());
        }
    });
}

async fn wait_for_version(channel: &Channel, version: i64) {
    let get = pb::RangeRequest {
        keys_only: true,
        ..etcd::get("key")
    };
    wait::until_async(&format!("version {version}"), async || {
        let got = channel.range(&get).await;
        got.kvs.first().is_some_and(|kv| kv.version == version)
    })
    .await;
}
