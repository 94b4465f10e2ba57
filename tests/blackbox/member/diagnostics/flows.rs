//! Rate limits, and the reports of how long requests have waited.

use super::audit_log;
use super::top::top_during;
use super::{enable_auth, metric, printed};
use futures::future::join_all;
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use std::time::Duration;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server};
use support::users::AuthTokenClient;
use support::{block_on, etcd, http};

const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// A put of this size uses up a limit of 1 KiB/s for longer than the test takes.
const LARGE_BYTES: usize = 1 << 20;

#[test]
fn rate_limit_refuses_only_its_own_calls_on_every_core() {
    let server = Server::start(Program::Ringd, &["--cores=3", "--flow-rate-limits=/limited/=1KiB"]);
    block_on(async {
        let connect = async || server.channel().await;
        let channels = [connect().await, connect().await];
        channels[0]
            .try_put("/limited/a", vec![0; LARGE_BYTES])
            .await
            .expect("the burst");
        for channel in &channels {
            let put = channel
                .call::<pb::PutResponse>(etcd::PUT, &etcd::put("/limited/b", ""))
                .await;
            let get = channel
                .call::<pb::RangeResponse>(etcd::RANGE, &etcd::get("/limited/a"))
                .await;
            for status in [put.expect_err("a refusal"), get.expect_err("a refusal")] {
                assert_eq!((status.code, status.message.as_str()), (8, TOO_MANY_REQUESTS));
            }
        }
        let other = channels[1].put_with(&etcd::put("/other/a", "")).await;
        assert_eq!(
            other.header.expect("a header").revision,
            3,
            "refused writes have no effect"
        );
        let mut stream = channels[0].watch(etcd::watch("/limited/a")).await;
        let response: pb::WatchResponse = stream.next().await.expect("a response").expect("a message");
        assert!(
            response.canceled && response.cancel_reason.ends_with(TOO_MANY_REQUESTS),
            "{response:?}"
        );
    });
    assert_eq!(metric(&server, "ringd_flow_rate_limited_total"), Some(5.0));
}

#[test]
fn denied_calls_use_up_only_their_users_rate() {
    let limits = "--flow-rate-limits=/bob/=1KiB,user:ann=1KiB";
    let server = Server::start(Program::Ringd, &["--bcrypt-cost=4", limits]);
    enable_auth(&server);
    printed(
        &server,
        "--user root:root role grant-permission apps read /bob/ --prefix",
    );
    server.with_channel(async |channel| {
        let login =
            async |name: &str, password: &str| AuthTokenClient::login(&channel, name, password).await.expect("a login");
        let put = async |user: &AuthTokenClient, key: &str| {
            let put = etcd::put(key, vec![0; LARGE_BYTES]);
            let result = user.call::<pb::PutResponse>(&channel, etcd::PUT, &put).await;
            result.err().map(|status| status.message)
        };
        let (ann, root) = (login("ann", "ann-secret").await, login("root", "root").await);
        assert_eq!(
            put(&ann, "/bob/a").await.as_deref(),
            Some("etcdserver: permission denied")
        );
        assert_eq!(put(&root, "/bob/a").await, None);
        assert_eq!(put(&ann, "/ann/a").await.as_deref(), Some(TOO_MANY_REQUESTS));
        assert_eq!(put(&root, "/ann/a").await, None);
    });
}

fn empty() -> Request {
    Request::RequestTxn(pb::TxnRequest::default())
}

/// Requests that touch `/ann/b/`, but do not begin with a key in it.
fn shapes() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let put = |key| Request::RequestPut(etcd::put(key, "v"));
    let txn = |name, txn: pb::TxnRequest| (name, etcd::TXN, txn.encode_to_vec());
    let compare = |keys: &[&str]| pb::TxnRequest {
        compare: keys.iter().map(|key| etcd::mod_revision_is(key, -1)).collect(),
        ..Default::default()
    };
    let failure = pb::TxnRequest {
        failure: vec![etcd::operation(put("/ann/b/k"))],
        ..compare(&["/ann/a"])
    };
    let two_keys = ["/bob", "/ann/b/k"].map(|key| etcd::put(key, "v").encode_to_vec());
    vec![
        txn("empty first", etcd::txn([empty(), put("/ann/b/k")])),
        txn("other prefix first", etcd::txn([put("/ann/a"), put("/ann/b/k")])),
        txn("compares only", compare(&["/ann/a", "/ann/b/k"])),
        txn("nested", etcd::txn([Request::RequestTxn(failure.clone())])),
        txn("failure branch", failure),
        ("repeated key field", etcd::PUT, two_keys.concat()),
        (
            "wider delete",
            etcd::DELETE_RANGE,
            etcd::delete_prefix("/ann/b").encode_to_vec(),
        ),
        ("wider range", etcd::RANGE, etcd::get_prefix("/ann/b").encode_to_vec()),
        (
            "wider stream",
            etcd::RANGE_STREAM,
            etcd::get_prefix("/ann/b").encode_to_vec(),
        ),
    ]
}

#[test]
fn every_shape_of_request_counts_for_its_user_and_its_prefixes() {
    let mut passed = Vec::new();
    for selector in ["user:ann", "/ann/b/"] {
        let limit = format!("--flow-rate-limits={selector}=1KiB");
        let server = Server::start(Program::Ringd, &["--bcrypt-cost=4", &limit]);
        enable_auth(&server);
        server.with_channel(async |channel| {
            let ann = AuthTokenClient::login(&channel, "ann", "ann-secret")
                .await
                .expect("a login");
            let burst = etcd::put("/ann/b/k", vec![0; LARGE_BYTES]);
            ann.call::<()>(&channel, etcd::PUT, &burst).await.expect("the burst");
            let keyless = (selector == "user:ann").then_some(("no key", etcd::TXN, Vec::new()));
            for (name, method, request) in shapes().into_iter().chain(keyless) {
                if ann.call_raw(&channel, method, request.into()).await.status.message != TOO_MANY_REQUESTS {
                    passed.push((selector, name));
                }
            }
        });
        printed(&server, "--user root:root get / --from-key --keys-only");
    }
    assert_eq!(passed, []);
}

#[test]
fn json_transaction_that_begins_with_an_empty_one_counts() {
    let server = Server::start(Program::Ringd, &["--flow-rate-limits=/a/=1KiB"]);
    let value = "A".repeat(LARGE_BYTES);
    let put = serde_json::json!({"request_put": {"key": "L2Ev", "value": value}});
    let body = serde_json::json!({"success": [{"request_txn": {}}, put]}).to_string();
    let head = "POST /v3/kv/txn HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let post = || http::send_raw(&server.address(), "POST", request.as_bytes()).status;
    assert_eq!([post(), post()], [200, 429]);
}

#[test]
fn transaction_is_reported_under_its_largest_put() {
    let server = Server::start(Program::Ringd, &["--metrics-prefixes=/*/"]);
    let put = |key, bytes| Request::RequestPut(etcd::put(key, vec![0; bytes]));
    let txn = etcd::txn([empty(), put("/a/k", 500), put("/b/k", 5000)]);
    block_on(async { server.channel().await.call::<()>(etcd::TXN, &txn).await }).expect("a transaction");
    let series = r#"ringd_prefix_requests_total{method="Txn",prefix="/b/"}"#;
    support::wait::until(series, || metric(&server, series).filter(|count| *count > 0.0));
}

#[test]
fn denied_read_of_an_audited_key_is_logged_wherever_it_stands_in_a_transaction() {
    let directory = support::TestDirectory::create().expect("a directory");
    let path = directory.path().join("audit.log");
    let server = audit_log::start(&path, &["--audit-log-prefixes=/bob/,/ann/b"]);
    enable_auth(&server);
    server.with_channel(async |channel| {
        let ann = AuthTokenClient::login(&channel, "ann", "ann-secret")
            .await
            .expect("a login");
        let get = |key| Request::RequestRange(etcd::get(key));
        for first in [get("/ann/a"), Request::RequestPut(etcd::put("/ann/a", ""))] {
            for key in ["/bob/k", "/ann/b"] {
                let result = ann
                    .call::<()>(&channel, etcd::TXN, &etcd::txn([first.clone(), get(key)]))
                    .await;
                assert_eq!(result.is_ok(), key == "/ann/b");
            }
        }
    });
    let lines = audit_log::final_lines(server, &path);
    let keys: Vec<_> = lines
        .iter()
        .filter(|line| line["call"] == "Txn")
        .map(|line| &line["key"])
        .collect();
    assert_eq!(keys, ["/bob/k"; 2]);
}

#[test]
fn waits_for_the_wal_show_in_metrics_log_and_top() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let server = Server::start_in(files.path(), Program::Ringd, &[]);
    files.delay_syncs(Duration::from_millis(120));
    server.with_channel(async |channel| {
        let put = etcd::put("/flood/a/k", vec![0; LARGE_BYTES / 4]);
        let work = async || {
            let results = join_all((0..8).map(|_| channel.call::<pb::PutResponse>(etcd::PUT, &put))).await;
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        };
        let has_waited = |report: &serde_json::Value| {
            let mut rows = report["prefixes"].as_array().into_iter().flatten();
            rows.any(|row| row["waited_us"]["wal"].as_u64() > Some(0))
        };
        top_during(&server, "--depth=1", work, has_waited).await;
    });
    assert!(metric(&server, "ringd_flow_wait_seconds_count{reason=\"wal\"}") > Some(0.0));
    assert!(server.log().contains("\"waited-for\":\"wal\""), "{}", server.log());
}
