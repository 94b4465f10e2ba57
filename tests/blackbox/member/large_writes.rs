//! Writes whose responses are too large to buffer within the memory budget: they get the same response as from etcd, or
//! are rejected before they take effect.

use base64::{Engine, prelude::BASE64_STANDARD};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringd_proto::etcdserverpb::request_op::Request;
use support::grpc::{Channel, Status};
use support::server::{Program, Server};
use support::{block_on, etcd, http, incompressible};

pub const VALUE_BYTES: usize = 100_000;
/// The smallest memory budget, plus the memory that docs/reference/limits.md lists outside the budget with `--cores=1`.
pub const MEMORY_MAX: u64 = (64 + 25) << 20;

pub fn start_small() -> Server {
    Server::subject_of_fixed_size("64MiB", &["--unsafe-no-fsync"])
}

pub fn key(number: usize) -> String {
    format!("key/{number:05}")
}

/// Values differ in their last byte only, out of key order, and every seventh is the same.
pub fn value(number: usize) -> Vec<u8> {
    let mut value = incompressible(0, VALUE_BYTES);
    value[VALUE_BYTES - 1] = (number * 3 % 7) as u8;
    value
}

pub async fn fill(server: &Server, keys: usize) -> Channel {
    let channel = server.channel().await;
    for number in 0..keys {
        channel.put(key(number), value(number)).await;
    }
    channel
}

pub fn delete_all(prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        range_end: etcd::prefix_end(b"key/").into(),
        prev_kv,
        ..etcd::delete("key/")
    }
}

pub fn assert_within_budget(server: &Server) {
    let peak = server.usage().peak_resident_bytes;
    println!("peak memory {} MiB", peak >> 20);
    assert!(
        server.program() != Program::Ringd || peak <= MEMORY_MAX,
        "{} MiB",
        peak >> 20
    );
}

#[test]
fn deletion_with_prev_kv_larger_than_the_budget_is_answered() {
    const KEYS: usize = 1000;
    let server = start_small();
    block_on(async {
        let channel = fill(&server, KEYS).await;
        let deleted = channel.call(etcd::DELETE_RANGE, &delete_all(true)).await;
        let deleted: pb::DeleteRangeResponse = deleted.expect("a response");
        assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (KEYS as i64, KEYS));
        for (number, previous) in deleted.prev_kvs.iter().enumerate() {
            assert!(
                previous.key == key(number) && previous.value == value(number),
                "{number}"
            );
        }
    });
    assert_within_budget(&server);
}

/// A delete's response is still being sent when its revision is compacted. A small response fits in the memory budgeted
/// for reads and completes; a large one ends with a transport error.
#[test]
fn compaction_during_a_response_never_makes_the_write_look_refused() {
    let server = Server::start(Program::Ringd, &["--memory-budget=64MiB", "--unsafe-no-fsync"]);
    for (keys, is_answered) in [(20, true), (100, false)] {
        block_on(async {
            let channel = fill(&server, keys).await;
            let slow = Channel::connect_with_windows(&server.address(), 65_535, 65_535).await;
            let mut call = slow
                .expect("a connection")
                .stream(etcd::DELETE_RANGE, &[])
                .await
                .expect("a call");
            call.send(&delete_all(true)).expect("a request");
            call.next_piece().await.expect("the response has begun");
            let later = channel.put_with(&etcd::put("other", "")).await;
            channel.compact(later.header.expect("a header").revision, true).await;
            let end = loop {
                match call.next_piece().await {
                    Ok(Some(_)) => {}
                    Ok(None) => break Status::ok(),
                    Err(status) => break status,
                }
            };
            assert_eq!(end.code, if is_answered { 0 } else { Status::TRANSPORT }, "{end:?}");
        });
    }
}

/// Every kind of operation that returns records, before, between and after writes.
fn transaction_of_every_kind() -> pb::TxnRequest {
    let all = etcd::get_prefix("key/");
    let range = |change: fn(&mut pb::RangeRequest)| {
        let mut range = all.clone();
        change(&mut range);
        Request::RequestRange(range)
    };
    let put = etcd::put_with_prev_kv(key(1), "new");
    let delete = pb::DeleteRangeRequest {
        key: key(2).into(),
        ..delete_all(true)
    };
    let failing = pb::TxnRequest {
        compare: vec![etcd::mod_revision_is("missing", 5)],
        failure: etcd::txn([range(|range| range.limit = 3), Request::RequestDeleteRange(delete)]).success,
        ..Default::default()
    };
    etcd::txn([
        range(|_| {}),
        range(|range| range.sort_order = SortOrder::Descend as i32),
        Request::RequestPut(put),
        range(|range| range.min_mod_revision = 30),
        range(|range| range.keys_only = true),
        range(|range| range.count_only = true),
        range(|range| (range.revision, range.sort_target) = (12, SortTarget::Value as i32)),
        Request::RequestTxn(etcd::txn([
            Request::RequestTxn(failing),
            Request::RequestTxn(etcd::txn([])),
        ])),
        range(|_| {}),
        Request::RequestRange(etcd::get("missing")),
    ])
}

#[test]
fn large_transaction_that_writes_is_answered_as_by_etcd() {
    let [ours, theirs] = [start_small(), Server::reference(&[])].map(|server| {
        block_on(async {
            let channel = fill(&server, 60).await;
            let response = channel.call(etcd::TXN, &transaction_of_every_kind()).await;
            let response: pb::TxnResponse = response.expect("a response");
            (
                response.header.expect("a header").revision,
                response.succeeded,
                response.responses,
            )
        })
    });
    assert_eq!((ours.0, ours.1, ours.2.len()), (theirs.0, theirs.1, theirs.2.len()));
    for (number, (ours, theirs)) in ours.2.iter().zip(&theirs.2).enumerate() {
        assert!(ours == theirs, "operation {number} differs");
    }
}

#[test]
fn range_after_a_write_is_sorted_by_values_that_exceed_the_read_memory() {
    const KEYS: usize = 100;
    let server = start_small();
    block_on(async {
        let channel = fill(&server, KEYS).await;
        let sorted = pb::RangeRequest {
            sort_target: SortTarget::Value as i32,
            sort_order: SortOrder::Descend as i32,
            ..etcd::get_prefix("key/")
        };
        let request = etcd::txn([
            Request::RequestPut(etcd::put("other", "")),
            Request::RequestRange(sorted),
        ]);
        let mut response = channel.txn(&request).await;
        let Some(pb::response_op::Response::ResponseRange(range)) = response.responses.remove(1).response else {
            panic!("no range");
        };
        let mut expected: Vec<usize> = (0..KEYS).collect();
        expected.sort_by_cached_key(|number| std::cmp::Reverse(value(*number).pop()));
        let keys: Vec<_> = range.kvs.iter().map(|kv| kv.key.clone()).collect();
        assert_eq!(keys, expected.into_iter().map(key).collect::<Vec<_>>());
    });
}

#[test]
fn transaction_whose_keys_between_writes_exceed_the_read_memory_is_refused_without_effect() {
    let server = Server::start(Program::Ringd, &["--memory-budget=64MiB", "--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        for number in 0..50 {
            channel.put(key(number).repeat(1000), "").await;
        }
        let sorted = Request::RequestRange(pb::RangeRequest {
            keys_only: true,
            sort_order: SortOrder::Descend as i32,
            ..etcd::get_prefix("key/")
        });
        let [first, last] = ["other", "last"].map(|key| vec![Request::RequestPut(etcd::put(key, ""))]);
        let mut request = etcd::txn([first, vec![sorted; 20], last].concat());
        let refused = channel.call::<pb::TxnResponse>(etcd::TXN, &request).await;
        let refused = refused.map(drop).expect_err("9 MB of keys");
        assert!(refused.message.contains("--memory-budget"), "{refused:?}");
        let other = channel.range(&etcd::get("other")).await;
        assert_eq!(other.count, 0);
        request.success.pop();
        let response: pb::TxnResponse = channel.call(etcd::TXN, &request).await.expect("no write follows");
        assert!(prost::Message::encoded_len(&response) > 9_000_000);
    });
}

#[test]
fn json_transaction_with_a_large_deletion_is_answered() {
    const KEYS: usize = 100;
    let server = start_small();
    block_on(fill(&server, KEYS));
    let body = r#"{"success":[{"request_delete_range":{"key":"a2V5Lw==","range_end":"a2V5MA==","prev_kv":true}}]}"#;
    let length = body.len();
    let request = format!("POST /v3/kv/txn HTTP/1.0\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
    let response = String::from_utf8(http::exchange(&server.address(), request.as_bytes())).expect("text");
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    assert!(head.contains(" 200 OK"), "{head} {body}");
    let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
    let previous = body["responses"][0]["response_delete_range"]["prev_kvs"].as_array();
    let values = previous
        .expect("a list")
        .iter()
        .map(|kv| kv["value"].as_str().expect("a value"));
    assert!(values.eq((0..KEYS).map(|number| BASE64_STANDARD.encode(value(number)))));
}

/// Nests operations by fifties, to stay within `--max-txn-ops`.
fn nested(operations: Vec<Request>) -> Request {
    let group = |operations: &[Request]| Request::RequestTxn(etcd::txn(operations.to_vec()));
    Request::RequestTxn(etcd::txn(operations.chunks(50).map(group)))
}

fn empty_puts(count: usize) -> Request {
    nested(Vec::from_iter(
        (0..count).map(|number| Request::RequestPut(etcd::put(key(number), ""))),
    ))
}

#[test]
fn ranges_over_a_transactions_own_puts_stay_within_the_budget() {
    let server = start_small();
    server.with_channel(async |channel| {
        let ranges = nested(vec![Request::RequestRange(etcd::get_prefix("key/")); 3000]);
        let request = etcd::txn([empty_puts(3000), ranges, Request::RequestPut(etcd::put("last", ""))]);
        let response = channel.call::<pb::TxnResponse>(etcd::TXN, &request).await;
        assert_eq!(
            response.map(drop).expect_err("nine million keys").message,
            "etcdserver: request timed out"
        );
        assert_eq!(channel.range(&etcd::get("last")).await.count, 1);
    });
    assert_within_budget(&server);
}

/// Each of them holds nearly all the memory that one read may have.
#[test]
fn transactions_with_large_ranges_between_writes_take_turns() {
    let server = start_small();
    server.with_channel(async |channel| {
        channel.txn(&etcd::txn([empty_puts(3000)])).await;
        let range = pb::RangeRequest {
            limit: 1,
            min_mod_revision: 1,
            ..etcd::get_prefix("key/")
        };
        let [first, last] = ["other", "last"].map(|key| Request::RequestPut(etcd::put(key, "")));
        let request = etcd::txn([first, nested(vec![Request::RequestRange(range); 20]), last]);
        for response in futures::future::join_all((0..100).map(|_| channel.txn(&request))).await {
            assert_eq!(response.responses.len(), 3);
        }
    });
    assert_within_budget(&server);
}
