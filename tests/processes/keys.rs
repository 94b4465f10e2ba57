//! The KV service.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::etcd::{self, DELETE_RANGE, PUT, RANGE, TXN};
use support::server::Server;
use support::{http, incompressible};

/// The result of a read, as `key=value`.
pub fn read(server: &Server, request: &pb::RangeRequest) -> Vec<String> {
    let rows = server.call::<pb::RangeResponse>(RANGE, request).kvs.into_iter();
    rows.map(|row| format!("{}={}", row.key.escape_ascii(), row.value.escape_ascii()))
        .collect()
}

#[test]
fn update_raises_the_version_and_keeps_the_create_revision() {
    let server = Server::subject(&[]);
    assert_eq!([server.put("a", "1"), server.put("a", "2")], [2, 3]);
    let row = &server.call::<pb::RangeResponse>(RANGE, &etcd::get("a")).kvs[0];
    assert_eq!((row.create_revision, row.mod_revision, row.version), (2, 3, 2));
    assert_eq!(row.value, "2");
}

#[test]
fn pages_of_a_list_are_sorted_and_show_one_revision() {
    let server = Server::subject(&[]);
    let [.., revision] = ["p/c", "p/a", "q", "p/b"].map(|key| server.put(key, "old"));
    let mut page = pb::RangeRequest {
        limit: 2,
        revision,
        ..etcd::get_prefix("p/")
    };
    let first: pb::RangeResponse = server.call(RANGE, &page);
    assert_eq!((first.count, first.more), (3, true));
    assert_eq!(read(&server, &page), ["p/a=old", "p/b=old"]);
    server.put("p/c", "new");
    page.key = "p/b\0".into();
    assert_eq!(read(&server, &page), ["p/c=old"]);
}

#[test]
fn deletion_of_a_prefix_leaves_the_other_keys() {
    let server = Server::subject(&[]);
    for key in ["p", "p/a", "p/b", "p0"] {
        server.put(key, "1");
    }
    let response: pb::DeleteRangeResponse = server.call(DELETE_RANGE, &etcd::delete_prefix("p/"));
    assert_eq!(response.deleted, 2);
    assert_eq!(read(&server, &etcd::get_prefix("p")), ["p=1", "p0=1"]);
}

#[test]
fn transaction_with_a_stale_compare_writes_nothing() {
    let server = Server::subject(&[]);
    let revision = server.put("a", "1");
    let update = |value| {
        let mut txn = etcd::txn([Request::RequestPut(etcd::put("a", value))]);
        txn.compare.push(etcd::mod_revision_is("a", revision));
        server.call::<pb::TxnResponse>(TXN, &txn).succeeded
    };
    assert_eq!([update("2"), update("3")], [true, false]);
    assert_eq!(read(&server, &etcd::get("a")), ["a=2"]);
}

#[test]
fn compaction_removes_only_older_revisions() {
    let server = Server::subject(&[]);
    let [first, second, _] = ["1", "2", "3"].map(|value| server.put("a", value));
    server.compact(second);
    let at = |revision| etcd::get_at("a", revision);
    assert_eq!(read(&server, &at(second)), ["a=2"]);
    let refusal = server.try_call::<()>(RANGE, &at(first)).unwrap_err();
    assert_eq!(
        refusal.message,
        "etcdserver: mvcc: required revision has been compacted"
    );
}

#[test]
fn large_value_survives_a_restart_and_a_larger_one_is_refused() {
    let mut server = Server::subject(&[]);
    let value = incompressible(0, 1_500_000);
    server.put("a", &value);
    let refusal = server.try_call::<()>(PUT, &etcd::put("a", vec![0; 1_600_000]));
    assert_eq!(refusal.unwrap_err().message, "etcdserver: request is too large");
    server.stop();
    server.restart();
    assert!(server.call::<pb::RangeResponse>(RANGE, &etcd::get("a")).kvs[0].value == value);
}

#[test]
fn json_put_is_read_over_grpc() {
    let server = Server::subject(&[]);
    let body = r#"{"key":"YQ==","value":"MQ=="}"#;
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    assert_eq!(
        http::send_raw(&server.address(), "POST", request.as_bytes()).status,
        200
    );
    assert_eq!(read(&server, &etcd::get("a")), ["a=1"]);
}
