//! The plain HTTP endpoints and the log format, on their own and compared with etcd.

use ringd_proto::etcdserverpb as pb;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use support::grpc::Channel;
use support::http::families;
use support::http::{HttpResponse, exchange, request};
use support::ports::ReservedPort;
use support::server::{Program, Server};
use support::{etcd, wait};

fn get(server: &Server, target: &str) -> HttpResponse {
    request(&server.address(), "GET", target)
}

/// The value of a series. `name` includes its labels.
fn series(page: &str, name: &str) -> f64 {
    let line = page
        .lines()
        .find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
    let line = line.unwrap_or_else(|| panic!("no series {name}"));
    line[name.len() + 1..].parse().expect("a number")
}

#[test]
fn version_and_health_endpoints_respond() {
    let server = Server::start(Program::Ringd, &[]);
    let version = get(&server, "/version");
    assert_eq!(
        version.body,
        r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#
    );
    assert_eq!(version.field("content-type"), Some("application/json"));
    assert!(version.field("date").is_some_and(|date| date.ends_with(" GMT")));
    let health = get(&server, "/health?serializable=true");
    assert_eq!(
        (health.status, &*health.body),
        (200, r#"{"health":"true","reason":""}"#)
    );
    for path in [
        "/livez",
        "/livez/serializable_read",
        "/readyz",
        "/readyz/linearizable_read",
    ] {
        let response = get(&server, path);
        assert_eq!((response.status, &*response.body), (200, "ok\n"), "{path}");
    }
    assert_eq!(get(&server, "/nothing").status, 404);
    assert_eq!(request(&server.address(), "POST", "/health").status, 405);
    // Two pipelined requests; the response to the second has no body.
    let two = "GET /livez HTTP/1.1\r\nHost: x\r\n\r\nHEAD /nothing HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let responses = String::from_utf8(exchange(&server.address(), two.as_bytes())).expect("UTF-8");
    assert!(responses.contains("\r\n\r\nok\nHTTP/1.1 404"), "{responses}");
    assert!(responses.ends_with("\r\n\r\n"), "{responses}");
}

#[test]
fn alarms_fail_the_health_checks() {
    let server = Server::start(Program::Ringd, &[]);
    let set = |alarm: pb::AlarmType, action: pb::alarm_request::AlarmAction| {
        server.with_channel(async |channel| {
            let request = etcd::alarm(action, 1, alarm);
            let response = channel.alarm(&request).await;
            assert_eq!(response.alarms.len(), 1);
        });
    };
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    set(pb::AlarmType::Nospace, Activate);
    let health = get(&server, "/health");
    assert_eq!(
        (health.status, &*health.body),
        (503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n")
    );
    assert_eq!(get(&server, "/health?exclude=NOSPACE").status, 200);
    assert_eq!(get(&server, "/readyz").status, 200);
    set(pb::AlarmType::Corrupt, Activate);
    let ready = get(&server, "/readyz");
    assert_eq!(ready.status, 503);
    assert!(
        ready
            .body
            .starts_with("[-]data_corruption failed: alarm activated: CORRUPT\n")
    );
    assert_eq!(get(&server, "/readyz?exclude=data_corruption").status, 200);
    assert_eq!(get(&server, "/livez").status, 200);
    set(pb::AlarmType::Corrupt, Deactivate);
    set(pb::AlarmType::Nospace, Deactivate);
    assert_eq!(get(&server, "/health").status, 200);
}

/// A server with three kinds of listeners. `Server` cannot start it, because its client port does not serve HTTP.
struct MultiListenerServer {
    child: Child,
    ports: [ReservedPort; 3],
    _directory: support::TestDirectory,
}

impl MultiListenerServer {
    fn start() -> MultiListenerServer {
        let directory = support::TestDirectory::create().expect("a directory");
        let ports = [(); 3].map(|()| ReservedPort::reserve());
        let [client, http, metrics] = ports.each_ref().map(ReservedPort::number);
        let child = Command::new(Program::Ringd.path())
            .arg("--data-dir")
            .arg(directory.path().join("data"))
            .arg(format!("--listen-client-urls=http://127.0.0.1:{client}"))
            .arg(format!("--advertise-client-urls=http://127.0.0.1:{client}"))
            .arg(format!("--listen-client-http-urls=http://127.0.0.1:{http}"))
            .arg(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"))
            .args(["--listen-peer-urls=http://127.0.0.1:0", "--cors=*"])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("ringd starts");
        let listeners = MultiListenerServer {
            child,
            ports,
            _directory: directory,
        };
        wait::until("ringd listens", || TcpStream::connect(listeners.address(2)));
        listeners
    }

    fn address(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.ports[at].number())
    }
}

impl Drop for MultiListenerServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn each_listener_serves_only_its_own_endpoints() {
    let listeners = MultiListenerServer::start();
    let [client, http, metrics] = [0, 1, 2].map(|at| listeners.address(at));
    assert_eq!(request(&metrics, "GET", "/health").status, 200);
    assert_eq!(request(&metrics, "GET", "/version").status, 404);
    assert_eq!(
        request(&metrics, "GET", "/readyz").field("access-control-allow-origin"),
        None
    );
    assert_eq!(request(&http, "GET", "/version").status, 200);
    assert_eq!(
        request(&http, "GET", "/readyz").field("access-control-allow-origin"),
        Some("*")
    );
    assert_eq!(exchange(&client, b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n"), b"");
    support::block_on(async {
        let channel = Channel::connect(&client).await.expect("a connection");
        channel.put("a", "b").await;
        let channel = Channel::connect(&http).await.expect("a connection");
        assert!(
            channel
                .call::<pb::PutResponse>(etcd::PUT, &etcd::put("a", "b"))
                .await
                .is_err()
        );
    });
}

/// The JSON lines of a log, each with its first four keys.
fn log_lines(log: &str) -> Vec<(serde_json::Value, Vec<String>)> {
    let keys = |line: &str| {
        let parts = line.split('"').skip(1).step_by(4).take(4);
        parts.map(str::to_string).collect()
    };
    let lines = log.lines().filter(|line| line.starts_with('{'));
    let lines = lines.map(|line| (serde_json::from_str(line).expect("JSON"), keys(line)));
    lines.collect()
}

#[test]
fn logs_have_the_format_of_etcd() {
    let mut server = Server::start(Program::Ringd, &["--log-level=info", "--snapshot-catchup-entries=1000"]);
    assert!(server.stop().success());
    let log = server.log();
    assert!(log.contains(r#""snapshot-catchup-entries":1000"#), "{log}");
    let lines = log_lines(&log);
    assert_eq!(lines.len(), log.lines().count(), "{log}");
    let messages: Vec<_> = lines.iter().filter_map(|(line, _)| line["msg"].as_str()).collect();
    for expected in ["starting an etcd server", "ready to serve client requests"] {
        assert!(messages.contains(&expected), "{expected}: {log}");
    }
    for (line, keys) in &lines {
        assert_eq!(keys[..], ["level", "ts", "caller", "msg"], "{line}");
        assert!(line["ts"].as_str().is_some_and(|time| time.ends_with('Z')));
    }
}

/// The series that `requests` changes.
const COUNTED: &[&str] = &[
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total_sum",
    r#"etcd_debugging_lease_ttl_total_bucket{le="64"}"#,
    r#"etcd_server_request_duration_seconds_count{success="true",type="Put"}"#,
    r#"etcd_server_request_duration_seconds_count{success="true",type="DeleteRange"}"#,
    r#"etcd_server_request_duration_seconds_count{success="true",type="Compaction"}"#,
    r#"etcd_server_request_duration_seconds_count{success="true",type="LeaseGrant"}"#,
];

/// The gRPC series that `requests` changes: family, status code (if it has that label), service, method.
const COUNTED_CALLS: &[(&str, &str, &str, &str)] = &[
    ("grpc_server_started_total", "", "etcdserverpb.KV", "Put"),
    ("grpc_server_handled_total", "OK", "etcdserverpb.KV", "Put"),
    ("grpc_server_handled_total", "InvalidArgument", "etcdserverpb.KV", "Put"),
    ("grpc_server_handled_total", "OutOfRange", "etcdserverpb.KV", "Range"),
    ("grpc_server_msg_received_total", "", "etcdserverpb.KV", "Put"),
    ("grpc_server_msg_sent_total", "", "etcdserverpb.KV", "Put"),
    ("grpc_server_msg_sent_total", "", "etcdserverpb.Lease", "LeaseKeepAlive"),
    (
        "grpc_server_msg_received_total",
        "",
        "etcdserverpb.Lease",
        "LeaseKeepAlive",
    ),
    (
        "grpc_server_handled_total",
        "OK",
        "etcdserverpb.Lease",
        "LeaseKeepAlive",
    ),
];

fn counted_names() -> Vec<String> {
    let calls = COUNTED_CALLS.iter().map(|(family, code, service, method)| {
        let code = if code.is_empty() {
            String::new()
        } else {
            format!("grpc_code=\"{code}\",")
        };
        let kind = if *method == "LeaseKeepAlive" {
            "bidi_stream"
        } else {
            "unary"
        };
        format!("{family}{{{code}grpc_method=\"{method}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"}}")
    });
    COUNTED.iter().map(|name| name.to_string()).chain(calls).collect()
}

/// Sends puts (one refused), reads (one refused), deletes, a transaction, lease requests and a compaction.
async fn requests(channel: &Channel) {
    let put = channel.put_with(&etcd::put("a", "one")).await;
    let overwriting = etcd::put_with_prev_kv("a", "two");
    channel.put_with(&overwriting).await;
    assert_eq!(channel.unary(etcd::PUT, Default::default(), &[]).await.status.code, 3);
    channel.range(&etcd::get("a")).await;
    let future = pb::RangeRequest {
        revision: put.header.expect("a header").revision + 1000,
        ..etcd::get("a")
    };
    let refused = channel.call::<pb::RangeResponse>(etcd::RANGE, &future).await;
    assert_eq!(refused.expect_err("a future revision").code, 11);
    let txn = pb::TxnRequest {
        compare: vec![
            etcd::mod_revision_is("b", 0),
            etcd::mod_revision_is("a", put.header.expect("a header").revision + 1),
        ],
        success: vec![
            etcd::operation(pb::request_op::Request::RequestPut(etcd::put("b", "three"))),
            etcd::operation(pb::request_op::Request::RequestRange(etcd::get("a"))),
            etcd::operation(pb::request_op::Request::RequestDeleteRange(etcd::delete("c"))),
        ],
        ..Default::default()
    };
    let txn = channel.txn(&txn).await;
    for key in ["a", "nothing"] {
        channel.delete(&etcd::delete(key)).await;
    }
    channel.grant_lease(77, 60).await;
    let mut stream = channel.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.expect("a stream");
    for _ in 0..2 {
        stream
            .send(&pb::LeaseKeepAliveRequest { id: 77 })
            .expect("a keep-alive");
        let renewed: pb::LeaseKeepAliveResponse = stream.next().await.expect("renewed").expect("a response");
        assert_eq!(renewed.ttl, 60);
    }
    stream.finish_sending().expect("the end");
    assert_eq!(stream.next_raw().await.expect("status OK"), None);
    let lease = pb::LeaseRevokeRequest { id: 77 };
    let _: pb::LeaseRevokeResponse = channel.call(etcd::LEASE_REVOKE, &lease).await.expect("a revocation");
    channel.compact(txn.header.expect("a header").revision, true).await;
}

/// The change in each metric series of `COUNTED` and `COUNTED_CALLS`. A series that did not exist before counts from 0.
fn counted(server: &Server) -> Vec<(String, f64)> {
    let before = get(server, "/metrics").body;
    server.with_channel(async |channel| {
        requests(&channel).await;
    });
    let after = get(server, "/metrics").body;
    let change = |name: String| {
        let was_there = before.contains(&format!("\n{name} "));
        let old = if was_there { series(&before, &name) } else { 0.0 };
        let change = series(&after, &name) - old;
        (name, change)
    };
    counted_names().into_iter().map(change).collect()
}

#[test]
fn metrics_count_requests() {
    let server = Server::start(Program::Ringd, &[]);
    let change = counted(&server);
    let of = |name: &str| change.iter().find(|(found, _)| *found == name).expect("counted").1;
    assert_eq!(of("etcd_mvcc_put_total"), 3.0);
    assert_eq!(of("etcd_mvcc_delete_total"), 3.0);
    assert_eq!(of("etcd_debugging_mvcc_keys_total"), 1.0);
    assert_eq!(of("etcd_debugging_mvcc_total_put_size_in_bytes"), 14.0);
    let response = get(&server, "/metrics");
    assert_eq!(
        response.field("content-type"),
        Some("text/plain; version=0.0.4; charset=utf-8; escaping=underscores")
    );
    let page = &response.body;
    for (name, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_is_learner", 0.0),
        ("etcd_server_proposals_pending", 0.0),
        (r#"etcd_server_version{server_version="3.7.5"}"#, 1.0),
        (r#"etcd_cluster_version{cluster_version="3.7"}"#, 1.0),
        ("etcd_debugging_mvcc_compact_revision", 4.0),
        ("etcd_debugging_mvcc_db_compaction_keys_total", 1.0),
        ("promhttp_metric_handler_requests_total{code=\"200\"}", 2.0),
    ] {
        assert_eq!(series(page, name), value, "{name}");
    }
    for positive in [
        "etcd_server_leader_changes_seen_total",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_wal_write_bytes_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "process_resident_memory_bytes",
        "process_open_fds",
        "etcd_debugging_mvcc_db_compaction_last",
        r#"ringd_request_duration_seconds_sum{success="true",type="Put"}"#,
    ] {
        assert!(series(page, positive) > 0.0, "{positive}");
    }
    let mut names: Vec<_> = families(page).into_iter().map(|(name, _)| name).collect();
    names.sort_unstable();
    let count = names.len();
    names.dedup();
    assert_eq!(names.len(), count, "a family is duplicated");
    // A put takes more than a few microseconds, and less than 16 seconds even on a loaded machine.
    let name = r#"ringd_request_duration_seconds_bucket{success="true",type="Put",le=""#;
    assert!(
        !page.contains(&format!("{name}7.8125e-06\"")),
        "a series begins with its first value"
    );
    assert_eq!(series(page, &format!("{name}16.384\"}}")), 2.0);
}

mod compared {
    use super::*;

    #[test]
    fn endpoints_respond_as_etcd_does() {
        let [ours, theirs] = [Program::Ringd, Program::Reference].map(|program| Server::start(program, &["--cors=*"]));
        let targets = [
            "/version",
            "/health",
            "/health?exclude=NOSPACE&serializable=true",
            "/health?%zz",
            "/%68ealth",
            "/health/",
            "/livez",
            "/livez?verbose",
            "/livez?exclude=serializable_read&verbose",
            "/livez/serializable_read?verbose",
            "/livez/nothing",
            "/livez/",
            "/readyz",
            "/readyz?verbose=1",
            "/readyz?verbose&exclude=nothing&exclude=data_corruption",
            "/readyz/non_learner?verbose",
            "/",
            "//health?a=b&c=d",
            "/a/../health",
            "/./nothing/",
            "/nothing",
            "/v2/keys",
        ];
        for target in targets {
            for method in ["GET", "POST", "PUT", "DELETE", "OPTIONS", "HEAD"] {
                let [ours, theirs] =
                    [&ours, &theirs].map(|server| request(&server.address(), method, target).comparable());
                assert_eq!(ours, theirs, "{method} {target}");
            }
        }
    }

    #[test]
    fn metrics_count_as_etcd_does() {
        let [ours, theirs] = [Program::Ringd, Program::Reference].map(|program| Server::start(program, &[]));
        assert_eq!(counted(&ours), counted(&theirs));
        let [ours, theirs] = [ours, theirs].map(|server| get(&server, "/metrics").body);
        let theirs = families(&theirs);
        for (name, kind) in families(&ours)
            .into_iter()
            .filter(|(name, _)| !name.starts_with("ringd_") && !name.starts_with("etcd_grpc_proxy"))
        {
            let found = theirs.iter().find(|(found, _)| *found == name);
            assert_eq!(found.map(|(_, kind)| *kind), Some(kind), "{name}");
        }
    }

    #[test]
    fn ready_log_line_matches_etcd() {
        for program in [Program::Ringd, Program::Reference] {
            let server = Server::start(program, &["--log-level=info"]);
            // `/health` may succeed just before the line is logged.
            let (line, keys) = wait::until("readiness is logged", || {
                let mut lines = log_lines(&server.log()).into_iter();
                lines.find(|(line, _)| line["msg"] == "ready to serve client requests")
            });
            assert_eq!(keys[..], ["level", "ts", "caller", "msg"], "{program:?}");
            assert_eq!(line["level"], "info");
        }
    }
}
