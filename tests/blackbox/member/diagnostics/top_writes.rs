//! The hot keys, field managers and growth in `ringctl top`, and its FlowSchema.

use super::{printed, row, run};
use ringd_proto::etcdserverpb as pb;
use serde_json::{Value, json};
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{block_on, etcd};

/// A slow machine needs a longer measurement.
const INTERVALS_MS: [u64; 6] = [500, 1000, 2000, 4000, 8000, 16000];

/// Repeats `work` during ever longer measurements, and returns the writes of the first that satisfies `is_enough`.
fn writes_while(server: &Server, mut work: impl AsyncFnMut(&Channel), is_enough: fn(&Value) -> bool) -> Value {
    let mut writes = Value::Null;
    for milliseconds in INTERVALS_MS {
        let mut top = server.ringctl(&format!(
            "top --command-timeout=60s --interval={milliseconds}ms -w json"
        ));
        let top = std::thread::spawn(move || top.output().expect("ringctl starts"));
        block_on(async {
            let channel = server.channel().await;
            while !top.is_finished() {
                work(&channel).await;
            }
        });
        let output = top.join().expect("no panic");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert!(!report.to_string().contains("secret"), "{report}");
        writes = report["writes"].clone();
        assert_eq!(writes["error"], Value::Null);
        if is_enough(&writes) {
            return writes;
        }
    }
    panic!("{writes}")
}

fn growth(writes: &Value, prefix: &str, field: &str) -> i64 {
    row(&writes["growth"], "prefix", prefix)[field].as_i64().unwrap_or(0)
}

/// An object whose two managers wrote in the same second. `busy` changes it in nine rounds of ten.
fn widget(round: u64, busy: &str) -> String {
    let entry = |manager: &str, subresource: &str, field: &str| {
        json!({
            "manager": manager, "subresource": subresource, "fieldsV1": {field: {}},
            "apiVersion": "example.com/v1", "time": "2026-01-02T15:04:05Z",
        })
    };
    let managers = [entry("calm", "status", "f:status"), entry(busy, "", "f:spec")];
    let object = json!({
        "apiVersion": "example.com/v1", "kind": "Widget",
        "metadata": {"namespace": "shop", "managedFields": managers},
        "spec": format!("secret {}", round - round / 10), "status": round / 10,
    });
    object.to_string()
}

#[test]
fn few_writes_are_counted_exactly_by_key_manager_and_prefix() {
    let server = Server::start(Program::Ringd, &[]);
    let mut created = 0;
    let work = async |channel: &Channel| {
        created += 1;
        channel
            .put("/registry/widgets/shop/hot", widget(created, "busy\x1b"))
            .await;
        channel.put(format!("/leak/{created:06}"), "secret").await;
        channel.put(format!("/churn/{created:06}"), "secret").await;
        let delete = pb::DeleteRangeRequest {
            key: format!("/churn/{created:06}").into(),
            ..Default::default()
        };
        let _: pb::DeleteRangeResponse = channel.call(etcd::DELETE_RANGE, &delete).await.expect("a deletion");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    };
    let writes = writes_while(&server, work, |writes| growth(writes, "/leak/", "keys") >= 25);
    assert_eq!(writes["accuracy"], "exact");
    let leaked = growth(&writes, "/leak/", "keys");
    assert_eq!(growth(&writes, "/leak/", "live_bytes"), 18 * leaked);
    assert_eq!(growth(&writes, "/leak/", "history_bytes"), 0);
    assert!(growth(&writes, "/churn/", "keys").abs() <= 1, "{writes}");
    assert!(growth(&writes, "/churn/", "live_bytes").abs() <= 19, "{writes}");
    assert!(
        growth(&writes, "/churn/", "history_bytes") >= 32 * (leaked - 2),
        "{writes}"
    );
    let hot = &writes["keys"][0];
    assert_eq!(hot["key"], "/registry/widgets/shop/hot");
    assert_eq!(hot["field_manager"], r"busy\x1b");
    let managers = &writes["field_managers"];
    assert_eq!(
        [&managers[0]["resource"], &managers[1]["resource"]],
        ["widgets", "widgets/status"]
    );
    let [all, busy, calm] = [hot, &managers[0], &managers[1]].map(|row| row["writes"].as_i64().expect("a count"));
    assert!(
        (all - leaked).abs() <= 1 && busy + calm == all && (calm - all / 10).abs() <= 1,
        "{writes}"
    );
}

#[test]
fn many_writes_are_estimated_from_a_sample_and_only_repeated_keys_are_hot() {
    let server = Server::start(Program::Ringd, &[]);
    let mut created = 0;
    let work = async |channel: &Channel| {
        created += 1;
        channel.put("/a/hot", vec![b'v'; 50_000]).await;
        channel.put(format!("/b/{created}"), vec![b'v'; 50_000]).await;
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    };
    // A sample has about 60 of these writes, so the estimate must reach beyond it.
    let writes = writes_while(&server, work, |writes| growth(writes, "/b/", "keys") > 120);
    assert_eq!(writes["accuracy"], "sampled");
    let keys = growth(&writes, "/b/", "keys");
    assert!(keys <= created * 3 / 2, "{writes}");
    assert!(
        (keys / 2..2 * keys).contains(&growth(&writes, "/a/", "writes")),
        "{writes}"
    );
    assert_eq!(writes["keys"][0]["key"], "/a/hot");
    assert!(writes["keys"][1]["writes"].as_i64() <= Some(1), "{writes}");
}

#[test]
fn compactions_during_the_measurement_leave_an_incomplete_sample() {
    let server = Server::start(Program::Ringd, &[]);
    let work = async |channel: &Channel| {
        channel.put("/a/k", "v").await;
        printed(&server, "compaction latest");
    };
    writes_while(&server, work, |writes| writes["accuracy"] == "incomplete");
}

#[test]
fn large_deletion_is_read_only_in_part_and_marked() {
    let server = Server::start(Program::Ringd, &[]);
    // The deletion has to be the only write of a measurement, whose start cannot be observed.
    let is_marked = INTERVALS_MS.into_iter().any(|milliseconds| {
        server.with_channel(async |channel| {
            for number in 0..6 {
                channel.put(format!("/a/{number}"), vec![b'v'; 1_100_000]).await;
            }
        });
        std::thread::scope(|scope| {
            let mut top = server.ringctl(&format!("top --command-timeout=60s --interval={milliseconds}ms"));
            let top = scope.spawn(move || top.output().expect("ringctl starts"));
            std::thread::sleep(std::time::Duration::from_millis(milliseconds / 2));
            printed(&server, "del --prefix /a/");
            String::from_utf8_lossy(&top.join().expect("no panic").stdout).contains("GROWTH (incomplete)")
        })
    });
    assert!(is_marked);
}

#[test]
fn flow_schema_needs_a_sampled_manager_and_one_user() {
    let server = Server::start(Program::Ringd, &[]);
    run(&server, "top --interval=100ms --flow-schema=nobody --apiserver-user=a").expect(1, &["no write by"]);
    run(&server, "top --flow-schema=m --apiserver-user=*").expect(128, &["one user"]);
}
