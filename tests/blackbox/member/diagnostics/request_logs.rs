//! The log lines that name a call's client: slow requests, and etcd's `request stats`.

use super::{enable_auth, printed, run};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::ringdpb::LoadRequest;
use serde_json::Value;
use support::server::{Program, Server};
use support::{etcd, wait};

fn lines(server: &Server, message: &str) -> Vec<Value> {
    let log = server.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["msg"] == message).collect()
}

#[test]
fn slow_request_names_its_client_and_user() {
    let server = Server::start(
        Program::Ringd,
        &[
            "--warning-apply-duration=1ns",
            "--warning-unary-request-duration=1h",
            "--bcrypt-cost=4",
        ],
    );
    enable_auth(&server);
    printed(&server, "put /ann/k v --user=ann:ann-secret");
    let line = wait::until("the line", || lines(&server, "apply request took too long").pop());
    assert_eq!(line["user"], "ann");
    assert!(
        line["remote"]
            .as_str()
            .is_some_and(|text| text.starts_with("127.0.0.1:")),
        "{line}"
    );
    assert!(lines(&server, "request stats").is_empty());
}

#[test]
fn sampling_the_load_is_no_slow_request() {
    let server = Server::start(Program::Ringd, &["--warning-unary-request-duration=1ns"]);
    let request = LoadRequest {
        duration_ms: 100,
        depth: 1,
        by_port: false,
    };
    server.call::<()>("/ringdpb.Diagnostics/Load", &request);
    server.put("key", "value");
    let is_logged = |method| (lines(&server, "request stats").iter()).any(|line| line["response type"] == method);
    wait::until("the put is logged", || is_logged(etcd::PUT));
    assert!(!is_logged("/ringdpb.Diagnostics/Load"));
}

/// Makes one call of each kind, and returns their `request stats` lines.
fn request_stats(program: Program) -> Vec<Value> {
    let server = Server::start(program, &["--log-level=debug"]);
    server.with_channel(async |channel| {
        for number in 0..3 {
            channel.put(format!("k/{number}"), "secret".repeat(50_000)).await;
        }
        let get = || etcd::operation(pb::request_op::Request::RequestRange(etcd::get("none")));
        let put = etcd::operation(pb::request_op::Request::RequestPut(etcd::put("t", "secret")));
        for (revision, success) in [(0, vec![get(), get()]), (0, vec![put]), (99, vec![])] {
            let txn = pb::TxnRequest {
                compare: vec![etcd::mod_revision_is("none", revision)],
                success,
                failure: vec![get(), get(), get()],
            };
            channel.txn(&txn).await;
        }
    });
    for line in [
        "get t",
        "get --prefix k/",
        "get --prefix k/ --limit 1 --keys-only",
        "del --prefix k/",
    ] {
        printed(&server, line);
    }
    run(&server, "get t --rev 99").expect(1, &["future revision"]);
    printed(&server, "lease grant 100");
    wait::until("the last line", || {
        let stats = lines(&server, "request stats");
        let is_last = |line: &Value| line["response type"] == "/etcdserverpb.Lease/LeaseGrant";
        assert!(!stats.iter().any(|line| line.to_string().contains("secret")));
        stats.last().is_some_and(is_last).then_some(stats)
    })
}

#[test]
fn request_stats_match_etcd() {
    let [ours, theirs] = [Program::Ringd, Program::Reference].map(request_stats);
    assert_eq!(ours.len(), theirs.len());
    for (ours, theirs) in ours.iter().zip(&theirs) {
        let fields = |line: &Value| Vec::from_iter(line.as_object().expect("an object").keys().cloned());
        assert_eq!(fields(ours), fields(theirs));
        for field in [
            "level",
            "response type",
            "request count",
            "request size",
            "response count",
        ] {
            assert_eq!(ours[field], theirs[field], "{field}:\n{ours}\n{theirs}");
        }
        // The IDs in the response header are varints of different lengths.
        let size = |line: &Value| line["response size"].as_i64().expect("a size");
        assert!(size(ours).abs_diff(size(theirs)) <= 6, "{ours}\n{theirs}");
    }
}
