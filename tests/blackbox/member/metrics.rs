//! `/metrics`: which families exist, and their values after a known load, especially for watches, compared with etcd.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use std::time::{Duration, Instant};
use support::etcd;
use support::grpc::{Channel, Stream};
use support::http::families;
use support::server::{Program, Server};

/// The families of etcd 3.7.5, with their types, except those of Go's runtime and `etcd_server_go_version`.
const FAMILIES: &[(&str, &str)] = &[
    ("etcd_cluster_version", "gauge"),
    ("etcd_debugging_auth_revision", "gauge"),
    (
        "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        "histogram",
    ),
    ("etcd_debugging_disk_backend_commit_spill_duration_seconds", "histogram"),
    ("etcd_debugging_disk_backend_commit_write_duration_seconds", "histogram"),
    ("etcd_debugging_lease_granted_total", "counter"),
    ("etcd_debugging_lease_renewed_total", "counter"),
    ("etcd_debugging_lease_revoked_total", "counter"),
    ("etcd_debugging_lease_ttl_total", "histogram"),
    ("etcd_debugging_mvcc_compact_revision", "gauge"),
    ("etcd_debugging_mvcc_current_revision", "gauge"),
    ("etcd_debugging_mvcc_db_compaction_keys_total", "counter"),
    ("etcd_debugging_mvcc_db_compaction_last", "gauge"),
    (
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "histogram",
    ),
    (
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "histogram",
    ),
    ("etcd_debugging_mvcc_events_total", "counter"),
    (
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "histogram",
    ),
    ("etcd_debugging_mvcc_keys_total", "gauge"),
    ("etcd_debugging_mvcc_pending_events_total", "gauge"),
    ("etcd_debugging_mvcc_slow_watcher_total", "gauge"),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", "gauge"),
    ("etcd_debugging_mvcc_watch_stream_total", "gauge"),
    ("etcd_debugging_mvcc_watcher_total", "gauge"),
    ("etcd_debugging_server_lease_expired_total", "counter"),
    (
        "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
        "histogram",
    ),
    (
        "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
        "histogram",
    ),
    (
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
        "histogram",
    ),
    (
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
        "histogram",
    ),
    ("etcd_debugging_snap_save_marshalling_duration_seconds", "histogram"),
    ("etcd_debugging_snap_save_total_duration_seconds", "histogram"),
    ("etcd_debugging_store_expires_total", "counter"),
    ("etcd_debugging_store_watch_requests_total", "counter"),
    ("etcd_debugging_store_watchers", "gauge"),
    ("etcd_disk_backend_commit_duration_seconds", "histogram"),
    ("etcd_disk_backend_defrag_duration_seconds", "histogram"),
    ("etcd_disk_backend_snapshot_duration_seconds", "histogram"),
    ("etcd_disk_defrag_inflight", "gauge"),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram"),
    ("etcd_disk_wal_write_bytes_total", "gauge"),
    ("etcd_disk_wal_write_duration_seconds", "histogram"),
    ("etcd_grpc_proxy_cache_hits_total", "gauge"),
    ("etcd_grpc_proxy_cache_keys_total", "gauge"),
    ("etcd_grpc_proxy_cache_misses_total", "gauge"),
    ("etcd_grpc_proxy_events_coalescing_total", "counter"),
    ("etcd_grpc_proxy_watchers_coalescing_total", "gauge"),
    ("etcd_mvcc_db_open_read_transactions", "gauge"),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge"),
    ("etcd_mvcc_delete_total", "counter"),
    ("etcd_mvcc_hash_duration_seconds", "histogram"),
    ("etcd_mvcc_hash_rev_duration_seconds", "histogram"),
    ("etcd_mvcc_put_total", "counter"),
    ("etcd_mvcc_range_total", "counter"),
    ("etcd_mvcc_txn_total", "counter"),
    ("etcd_network_client_grpc_received_bytes_total", "counter"),
    ("etcd_network_client_grpc_sent_bytes_total", "counter"),
    ("etcd_network_known_peers", "gauge"),
    ("etcd_server_apply_duration_seconds", "histogram"),
    ("etcd_server_client_requests_total", "counter"),
    ("etcd_server_feature_enabled", "gauge"),
    ("etcd_server_has_leader", "gauge"),
    ("etcd_server_health_failures", "counter"),
    ("etcd_server_health_success", "counter"),
    ("etcd_server_heartbeat_send_failures_total", "counter"),
    ("etcd_server_id", "gauge"),
    ("etcd_server_is_leader", "gauge"),
    ("etcd_server_is_learner", "gauge"),
    ("etcd_server_leader_changes_seen_total", "counter"),
    ("etcd_server_learner_promote_successes", "counter"),
    ("etcd_server_proposals_applied_total", "gauge"),
    ("etcd_server_proposals_committed_total", "gauge"),
    ("etcd_server_proposals_failed_total", "counter"),
    ("etcd_server_proposals_pending", "gauge"),
    ("etcd_server_quota_backend_bytes", "gauge"),
    ("etcd_server_range_duration_seconds", "histogram"),
    ("etcd_server_read_indexes_failed_total", "counter"),
    ("etcd_server_request_duration_seconds", "histogram"),
    ("etcd_server_slow_apply_total", "counter"),
    ("etcd_server_slow_read_indexes_total", "counter"),
    ("etcd_server_snapshot_apply_in_progress_total", "gauge"),
    ("etcd_server_version", "gauge"),
    ("etcd_snap_db_fsync_duration_seconds", "histogram"),
    ("etcd_snap_db_save_total_duration_seconds", "histogram"),
    ("etcd_snap_fsync_duration_seconds", "histogram"),
    ("grpc_server_handled_total", "counter"),
    ("grpc_server_msg_received_total", "counter"),
    ("grpc_server_msg_sent_total", "counter"),
    ("grpc_server_started_total", "counter"),
    ("os_fd_limit", "gauge"),
    ("os_fd_used", "gauge"),
    ("process_cpu_seconds_total", "counter"),
    ("process_max_fds", "gauge"),
    ("process_network_receive_bytes_total", "counter"),
    ("process_network_transmit_bytes_total", "counter"),
    ("process_open_fds", "gauge"),
    ("process_resident_memory_bytes", "gauge"),
    ("process_start_time_seconds", "gauge"),
    ("process_virtual_memory_bytes", "gauge"),
    ("process_virtual_memory_max_bytes", "gauge"),
    ("promhttp_metric_handler_requests_in_flight", "gauge"),
    ("promhttp_metric_handler_requests_total", "counter"),
];

/// The series that the load changes by a known amount, in both ringd and etcd.
const COUNTED: &[(&str, f64)] = &[
    ("etcd_debugging_mvcc_watch_stream_total", 1.0),
    ("etcd_debugging_mvcc_watcher_total", 2.0),
    ("etcd_debugging_mvcc_slow_watcher_total", 0.0),
    ("etcd_debugging_mvcc_pending_events_total", 0.0),
    ("etcd_debugging_mvcc_events_total", 10.0),
    (
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds_count",
        8.0,
    ),
    (
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds_count",
        8.0,
    ),
    (
        "etcd_debugging_server_watch_send_loop_progress_duration_seconds_count",
        0.0,
    ),
    (
        r#"grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
        2.0,
    ),
    (
        concat!(
            r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch","#,
            r#"grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#
        ),
        1.0,
    ),
    (
        r#"grpc_server_msg_sent_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
        14.0,
    ),
    ("etcd_mvcc_put_total", 7.0),
    // One delete by a request, one by a transaction, two by revoking the lease.
    ("etcd_mvcc_delete_total", 4.0),
    // Counts two transactions, and the lease revocation that deleted two keys.
    ("etcd_mvcc_txn_total", 3.0),
    // Counts one range request, a transaction's range and its compare, and the range that /health runs.
    ("etcd_mvcc_range_total", 4.0),
    ("etcd_mvcc_hash_rev_duration_seconds_count", 1.0),
    ("etcd_mvcc_hash_duration_seconds_count", 0.0),
    ("etcd_debugging_mvcc_keys_total", 2.0),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", 18.0),
    (
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count",
        0.0,
    ),
    ("etcd_debugging_lease_granted_total", 1.0),
    ("etcd_debugging_lease_revoked_total", 1.0),
    ("etcd_server_proposals_failed_total", 0.0),
    ("etcd_server_health_success", 1.0),
    (
        r#"etcd_server_client_requests_total{client_api_version="3.5",type="stream"}"#,
        1.0,
    ),
    (
        r#"etcd_server_client_requests_total{client_api_version="unknown",type="stream"}"#,
        1.0,
    ),
    (r#"promhttp_metric_handler_requests_total{code="200"}"#, 1.0),
];

/// The value of a series; 0 if it is absent.
fn series(page: &str, name: &str) -> f64 {
    let found = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    found.map_or(0.0, |value| value.parse().expect("a number"))
}

async fn put(channel: &Channel, key: &str, lease: i64) {
    channel.put_with(&etcd::leased_put(key, "v", lease)).await;
}

async fn watch(stream: &mut Stream, key: &str, range_end: &[u8]) -> pb::WatchResponse {
    stream.create_watch(etcd::watch_range(key, range_end));
    stream.watch_response().await
}

/// Two watches that stay open, one that is canceled and one that is rejected; sequential puts, deletes and a lease, so
/// that every revision has its own message; and a short-lived stream.
async fn load(channel: &Channel) -> Stream {
    let mut stream = channel
        .stream(etcd::WATCH, &[("client-api-version", "3.5")])
        .await
        .expect("a stream");
    for (key, range_end, watch_id) in [("a", &b"c"[..], 0), ("b", b"", 1), ("z", b"", 2), ("z", b"a", -1)] {
        let created = watch(&mut stream, key, range_end).await;
        assert_eq!((created.created, created.watch_id), (true, watch_id));
    }
    stream.send(&etcd::cancel_watch(2)).expect("a cancel request");
    assert!(stream.watch_response().await.canceled);
    // Each key, with the number of events that its put causes on the two watches.
    for (key, messages) in [("a", 1), ("b", 2), ("x", 0)] {
        put(channel, key, 0).await;
        for _ in 0..messages {
            assert_eq!(stream.watch_response().await.events.len(), 1);
        }
    }
    channel.delete(&etcd::delete("b")).await;
    for _ in 0..2 {
        assert_eq!(stream.watch_response().await.events.len(), 1);
    }
    let txn = pb::TxnRequest {
        compare: vec![etcd::mod_revision_is("nothing", 0)],
        success: vec![
            etcd::operation(Request::RequestPut(etcd::put("a", "five5"))),
            etcd::operation(Request::RequestDeleteRange(etcd::delete("x"))),
            etcd::operation(Request::RequestRange(etcd::get("a"))),
        ],
        ..Default::default()
    };
    channel.txn(&txn).await;
    assert_eq!(stream.watch_response().await.events.len(), 1);
    leased(channel, &mut stream).await;
    put(channel, "y", 0).await;
    channel.range(&etcd::get("a")).await;
    etcd::hash_at(channel, 0).await.expect("a hash");
    let mut other = channel.stream(etcd::WATCH, &[]).await.expect("a stream");
    let created = watch(&mut other, "a", b"").await;
    assert!(created.created);
    other.cancel();
    stream
}

/// Revoking a lease deletes its two keys in one revision.
async fn leased(channel: &Channel, stream: &mut Stream) {
    channel.grant_lease(77, 60).await;
    let txn = etcd::txn_of(
        ["aa", "bb"]
            .into_iter()
            .map(|key| etcd::operation(Request::RequestPut(etcd::leased_put(key, "", 77))))
            .collect(),
    );
    channel.txn(&txn).await;
    assert_eq!(stream.watch_response().await.events.len(), 2);
    let lease = pb::LeaseRevokeRequest { id: 77 };
    let _: pb::LeaseRevokeResponse = channel.call(etcd::LEASE_REVOKE, &lease).await.expect("a revocation");
    assert_eq!(stream.watch_response().await.events.len(), 2);
}

/// The change in each metric series of `COUNTED`. A call's end may be counted shortly after its client saw it.
fn counted(server: &Server) -> Vec<(&'static str, f64)> {
    support::block_on(async {
        let before = server.metrics();
        let channel = server.channel().await;
        let stream = load(&channel).await;
        server.http_get("/health").expect("a response");
        let until = Instant::now() + Duration::from_secs(30);
        let mut scrapes = 0.0;
        let change = loop {
            scrapes += 1.0;
            let after = server.metrics();
            let change = COUNTED.iter().map(|(name, _)| {
                let extra = if name.starts_with("promhttp") {
                    scrapes - 1.0
                } else {
                    0.0
                };
                (*name, series(&after, name) - series(&before, name) - extra)
            });
            let change: Vec<_> = change.collect();
            if change == COUNTED || Instant::now() > until {
                break change;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        drop(stream);
        change
    })
}

#[test]
fn a_known_load_is_counted() {
    let server = Server::start(Program::Ringd, &[]);
    assert_eq!(counted(&server), COUNTED);
    let page = server.metrics();
    let found = families(&page);
    for family in FAMILIES {
        assert!(found.contains(family), "{family:?} is missing");
        let prefix = family.0;
        let is_sample = |line: &str| line.starts_with(prefix);
        assert!(
            page.lines().any(|line| !line.starts_with('#') && is_sample(line)),
            "{prefix} has no series"
        );
    }
}

const HANDLING: &str = "grpc_server_handling_seconds";

/// The names of the handling-time series after one put, and their count of puts.
fn handling(program: Program, arguments: &[&str]) -> (Vec<String>, f64) {
    let server = Server::start(program, arguments);
    server.with_channel(async |channel| {
        put(&channel, "a", 0).await;
    });
    let page = server.metrics();
    let lines = page.lines().filter(|line| line.starts_with(HANDLING));
    let mut names: Vec<_> = lines
        .filter_map(|line| Some(line.rsplit_once(' ')?.0.to_string()))
        .collect();
    names.sort_unstable();
    let puts = r#"_count{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    (names, series(&page, &format!("{HANDLING}{puts}")))
}

#[test]
fn extensive_metrics_match_etcd() {
    let ours = handling(Program::Ringd, &["--metrics=extensive"]);
    assert_eq!(ours.1, 1.0);
    assert_eq!(ours, handling(Program::Reference, &["--metrics=extensive"]));
    let basic = handling(Program::Ringd, &["--metrics=basic"]);
    assert_eq!(basic, (Vec::new(), 0.0));
}

#[test]
fn etcd_counts_the_same() {
    let server = Server::start(Program::Reference, &[]);
    assert_eq!(counted(&server), COUNTED);
    let page = server.metrics();
    // Skip the gRPC proxy's metrics: the reference etcd is an embedded server, which lacks the proxy.
    let here = FAMILIES.iter().filter(|(name, _)| !name.starts_with("etcd_grpc_proxy"));
    for family in here {
        assert!(families(&page).contains(family), "etcd has no {family:?}");
    }
}

#[test]
fn feature_gate_metrics_match_etcd() {
    let gates = |program: Program| {
        let server = Server::start(
            program,
            &["--feature-gates=LeaseCheckpoint=true,AllBeta=false,AllAlpha=false"],
        );
        let page = server.metrics();
        let lines = page
            .lines()
            .filter(|line| line.starts_with("etcd_server_feature_enabled"));
        lines.map(str::to_string).collect::<Vec<_>>()
    };
    let ours = gates(Program::Ringd);
    assert_eq!(ours, gates(Program::Reference));
    assert!(ours.iter().any(|line| line.ends_with("} 1")), "{ours:?}");
}

#[test]
fn applies_defragmentations_and_snapshots_are_timed_as_in_etcd() {
    for program in [Program::Reference, Program::Ringd] {
        let server = Server::start(program, &[]);
        server.with_channel(async |channel| {
            channel.put("key", "value").await;
            let role = pb::AuthRoleAddRequest { name: "role".into() };
            channel.call::<()>(etcd::ROLE_ADD, &role).await.expect("a role");
            channel.call::<()>(etcd::ROLE_ADD, &role).await.expect_err("it exists");
            for method in [etcd::DEFRAGMENT, etcd::SNAPSHOT] {
                assert_eq!(channel.unary(method, Default::default(), &[]).await.status.code, 0);
            }
        });
        for name in [
            r#"etcd_server_apply_duration_seconds_count{op="Put",success="true",version="v3"}"#,
            r#"etcd_server_apply_duration_seconds_count{op="AuthRoleAdd",success="false",version="v3"}"#,
            "etcd_disk_backend_defrag_duration_seconds_count",
            "etcd_disk_backend_snapshot_duration_seconds_count",
        ] {
            support::wait::until(name, || (series(&server.metrics(), name) == 1.0).then_some(()));
        }
    }
}

#[test]
fn slow_commit_is_no_slow_apply() {
    let Some(files) = support::pass_through::PassThroughFuseMount::mount() else {
        return;
    };
    let server = Server::start_in(files.path(), Program::subject(), &["--warning-apply-duration=1s"]);
    files.delay_syncs(Duration::from_millis(1200));
    support::block_on(async { server.channel().await.put("key", "value").await });
    files.delay_syncs(Duration::ZERO);
    assert_eq!(series(&server.metrics(), "etcd_server_slow_apply_total"), 0.0);
}
