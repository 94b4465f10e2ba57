//! `ringctl top`, and the metrics by prefix.

use super::{enable_auth, json, metric, printed, row, run};
use futures::future::join_all;
use ringd_api::limits::diagnostics::LOAD_ROWS_MAX;
use ringd_api::limits::diagnostics::METRICS_PREFIXES_MAX;
use ringd_log_core::limits::LOAD_MEASUREMENTS_MAX;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::ringdpb::{LoadRequest, LoadResponse, LoadRow};
use serde_json::Value;
use std::io::Write;
use std::process::Stdio;
use support::cli::ringctl_path;
use support::cluster::Cluster;
use support::grpc::Channel;
use support::server::{Program, Server, bound_to_this_thread};
use support::users::AuthTokenClient;
use support::{block_on, etcd, wait};

const LOAD: &str = "/ringdpb.Diagnostics/Load";

/// Repeats `work` during measurements of `top`, until one of them satisfies `is_complete`.
pub(super) async fn top_during(
    server: &Server,
    flags: &str,
    mut work: impl AsyncFnMut(),
    is_complete: fn(&Value) -> bool,
) -> Value {
    let mut report = Value::Null;
    for _ in 0..30 {
        let mut top = server.ringctl(&format!("top --interval=500ms -w json {flags}"));
        let top = std::thread::spawn(move || top.output().expect("ringctl starts"));
        while !top.is_finished() {
            work().await;
        }
        let output = top.join().expect("no panic");
        report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        if is_complete(&report) {
            return report;
        }
    }
    panic!("{report}")
}

#[test]
fn calls_of_all_cores_are_attributed_to_prefix_method_and_user() {
    let server = Server::start(Program::Ringd, &["--cores=3", "--bcrypt-cost=4"]);
    enable_auth(&server);
    let report = block_on(async {
        let connect = async || server.channel().await;
        let (first, second) = (connect().await, connect().await);
        let ann = AuthTokenClient::login(&first, "ann", "ann-secret")
            .await
            .expect("a login");
        let work = async || {
            let put = etcd::put("/ann/\x1b/k", [b'v'; 1000]);
            let _: pb::PutResponse = ann.call(&first, etcd::PUT, &put).await.expect("a put");
            let read = ann
                .call::<pb::RangeResponse>(&second, etcd::RANGE, &etcd::get("/bob/x/y/k"))
                .await;
            read.expect_err("a denial");
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        };
        let has_both = |report: &Value| report["prefixes"].as_array().is_some_and(|rows| rows.len() == 2);
        top_during(&server, "--user=root:root", work, has_both).await
    });
    let number = |row: &Value, field: &str| row[field].as_u64().unwrap_or_else(|| panic!("{field} in {report}"));
    let puts = row(&report["prefixes"], "prefix", r"/ann/\x1b/");
    assert_eq!(number(puts, "received_bytes"), 1013 * number(puts, "calls"));
    assert!(number(puts, "errors") == 0 && number(puts, "latency_mean_us") > 0);
    assert_eq!(row(&report["methods"], "method", "Put")["calls"], puts["calls"]);
    let denied = row(&report["prefixes"], "prefix", "/bob/x/");
    assert_eq!(denied["errors"], denied["calls"]);
    let ann = row(&report["clients"], "user", "ann");
    assert_eq!(number(ann, "calls"), number(puts, "calls") + number(denied, "calls"));
    assert_eq!(ann["address"], "127.0.0.1");
}

#[test]
fn watch_that_is_not_read_is_listed_as_lagging() {
    let server = Server::start(Program::Ringd, &[]);
    let report = block_on(async {
        let connect = async || Channel::connect_with_windows(&server.address(), 65_535, 65_535).await;
        let (stalled, reading) = (
            connect().await.expect("a connection"),
            connect().await.expect("a connection"),
        );
        let mut streams = Vec::new();
        for channel in [&stalled, &reading] {
            let mut stream = channel.watch(etcd::watch("/hot")).await;
            let _: Option<pb::WatchResponse> = stream.next().await.expect("a watch");
            streams.push(stream);
        }
        let work = async || {
            reading.put("/hot", [b'v'; 30_000]).await;
            let _: Option<pb::WatchResponse> = streams[1].next().await.expect("an event");
        };
        let is_complete = |report: &Value| {
            let sent = row(&report["methods"], "method", "Watch")["sent_bytes"].as_u64();
            report["lagging_watches"][0]["waits_for_client"] == true && sent > Some(30_000)
        };
        top_during(&server, "--ports", work, is_complete).await
    });
    assert_eq!(report["watches"], 2);
    assert_eq!(report["lagging_watches"][0]["key"], "/hot");
    assert!(report["lagging_watches"][0]["revisions_behind"].as_i64() > Some(0));
    assert!(
        report["clients"][0]["address"]
            .as_str()
            .is_some_and(|text| text.starts_with("127.0.0.1:"))
    );
}

#[test]
fn stopped_member_is_listed_as_behind() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    let stopped = (block_on(cluster.leader()) + 1) % 3;
    let running = (stopped + 1) % 3;
    let summary = printed(&cluster.members[running], "top --cluster --interval=100ms");
    assert!(summary.starts_with("3 of 3 members"), "{summary}");
    cluster.members[stopped].kill();
    wait::until("the leader's report", || {
        run(&cluster.members[running], "put k v");
        let report = json(&cluster.members[block_on(cluster.leader())], "top --interval=100ms");
        let member = row(&report["members"], "name", cluster.members[stopped].name());
        member["entries_behind"].as_u64() > Some(0)
    });
}

#[test]
fn tables_and_labels_stay_bounded_whatever_the_keys() {
    let server = Server::start(Program::Ringd, &["--metrics-prefixes=/fixed/,/*/"]);
    server.with_channel(async |channel| {
        let measure = async |duration_ms| {
            let request = LoadRequest {
                duration_ms,
                depth: 1,
                by_port: false,
            };
            channel.call::<LoadResponse>(LOAD, &request).await
        };
        // Requests of this size are always counted, not sampled, so every key reaches the tables of `ringctl top`.
        let (padding, mut next) = ("k".repeat(33_000), 0);
        let mut flood = async || {
            for _ in 0..2 * LOAD_ROWS_MAX {
                next += 1;
                channel.range(&etcd::get(format!("/\"{next}\n/{padding}"))).await;
            }
        };
        let mut duration_ms = 2000;
        let load = loop {
            let delayed = async {
                tokio::time::sleep(std::time::Duration::from_millis(300)).await;
                flood().await;
            };
            let load = tokio::join!(measure(duration_ms), delayed).0.expect("a measurement");
            if load.prefixes.iter().any(|row| row.other) {
                break load;
            }
            duration_ms *= 2;
        };
        let calls = |rows: &[LoadRow]| rows.iter().map(|row| row.calls).sum::<u64>();
        assert!(load.prefixes.len() <= LOAD_ROWS_MAX + 1);
        assert_eq!(calls(&load.prefixes), calls(&load.methods));
        let all = join_all((0..=LOAD_MEASUREMENTS_MAX).map(|_| measure(2000))).await;
        let refused = all.into_iter().find_map(Result::err).expect("a refusal");
        assert!(refused.message.contains("already running"), "{refused:?}");
        assert!(measure(0).await.is_err_and(|status| status.message.contains("between")));
    });
    printed(&server, "put /fixed/k value");
    let page = server.metrics();
    let series = page
        .lines()
        .filter(|line| line.starts_with("ringd_prefix_requests_total{"));
    assert_eq!(series.count(), METRICS_PREFIXES_MAX + 1);
    let requests = |labels: &str| metric(&server, &format!("ringd_prefix_requests_total{{{labels}}}"));
    assert_eq!(requests(r#"method="Range",prefix="/\"1\\x0a/""#), Some(1.0));
    assert!(requests(r#"method="Range",prefix="(other)""#) > Some(500.0));
    let received = r#"ringd_prefix_received_bytes_total{method="Put",prefix="/fixed/"}"#;
    assert_eq!(metric(&server, received), Some(17.0));
}

#[test]
fn live_view_draws_and_restores_the_terminal_and_metrics_name_no_prefix() {
    let server = Server::start(Program::Ringd, &[]);
    printed(&server, "put /private/k v");
    let screen = tempfile::NamedTempFile::new().expect("a file");
    let line = format!(
        "stty rows 24 cols 80; {} top --interval=100ms --endpoints={}",
        ringctl_path().display(),
        server.address()
    );
    let mut script = bound_to_this_thread("script".into());
    script
        .args(["--quiet", "--return", "--flush", "--command", &line])
        .arg(screen.path());
    let mut script = script
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("script starts");
    let shown = || String::from_utf8_lossy(&std::fs::read(screen.path()).expect("the screen")).into_owned();
    let mut keys = script.stdin.take().expect("a pipe");
    // Wait for "byte", not "bytes": only changed cells are redrawn, and the "s" remains from "calls".
    for (text, key) in [("UNAPPLIED", "s"), ("byte", "q")] {
        wait::until(text, || shown().contains(text));
        keys.write_all(key.as_bytes()).expect("a key press");
    }
    assert!(script.wait().expect("an exit").success());
    assert!(shown().contains("\x1b[?1049l"), "the alternate screen was not left");
    assert!(!server.metrics().contains("private"));
}
