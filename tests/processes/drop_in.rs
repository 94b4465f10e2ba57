//! Flags, log lines and statuses that etcd's users rely on. `scripts/soak etcd-suites` checks many more.

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use std::process::Command;
use std::time::{Duration, Instant};
use support::exited::ProcessOutput;
use support::frames::{RST_STREAM, RawConnection};
use support::server::{Program, Server};
use support::{etcd, grpc, incompressible, wait};

#[test]
fn flags_of_other_versions_start_if_they_ask_for_what_ringd_does() {
    let flags = "--enable-v2=false --proxy off --proxy=off --proxy-dial-timeout=1000 --v2-deprecation=not-yet \
                 --feature-gates=NonBlockingDefrag=true";
    Server::start(Program::Ringd, &Vec::from_iter(flags.split(' '))).put("key", "value");
}

#[test]
fn missing_parts_of_etcd_are_refused_with_a_remedy() {
    for (argument, remedy) in [
        ("--enable-v2", "move its clients to v3"),
        ("--proxy=on", "move its clients to v3"),
        ("grpc-proxy", "run etcd's own"),
    ] {
        let mut command = Command::new(Program::Ringd.path());
        command.args([argument, "--check-config"]);
        ProcessOutput::of(command).expect(2, &[remedy]);
    }
}

#[test]
fn slow_unary_call_is_logged_without_its_value() {
    let server = Server::subject(&[
        "--warning-unary-request-duration=1ns",
        "--warning-apply-duration=1h",
        "--log-level=warn",
    ]);
    server.put("slow-key", "secret");
    let is_stats = |line: &str| {
        ["request stats", "/etcdserverpb.KV/Put", "slow-key"]
            .iter()
            .all(|part| line.contains(part))
    };
    wait::until("the warning", || server.log().lines().any(is_stats));
    assert!(!server.log().contains("secret") && !server.log().contains("took too long"));
}

#[test]
fn response_that_meets_its_deadline_is_canceled() {
    const CANCEL: [u8; 4] = 8u32.to_be_bytes();
    let server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    for key in 0..100 {
        server.put(&format!("k/{key}"), vec![7; 50_000]);
    }
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", etcd::RANGE),
        ("content-type", "application/grpc"),
        ("grpc-timeout", "500m"),
    ];
    let fields = fields.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let request = grpc::frame(&etcd::get_prefix("k/").encode_to_vec());
    // On a busy machine, the deadline can pass before the response begins.
    let reset = wait::until("a reset within the response", || {
        let mut connection = RawConnection::connect(&server.address()).expect("a connection");
        connection.headers(1, &fields, false).expect("headers are sent");
        connection.data(1, &request, true).expect("the request is sent");
        let deadline = Instant::now() + Duration::from_secs(5);
        std::iter::from_fn(|| connection.next(deadline).ok()?).find(|frame| frame.kind == RST_STREAM)
    });
    assert_eq!(reset.payload, CANCEL);
}

#[test]
fn member_with_a_tiny_quota_recovers_from_nospace() {
    Server::subject(&["--quota-backend-bytes=53248"]).with_channel(async |channel| {
        let mut revision = channel.put("small", "value").await;
        while let Ok(next) = channel.try_put("large", incompressible(revision as u64, 4096)).await {
            revision = next;
        }
        let alarm = wait::until_async("the alarm", async || channel.alarms().await.alarms.pop()).await;
        channel.compact(revision, true).await;
        channel.defragment().await;
        assert_eq!(
            channel.alarms().await.alarms.len(),
            1,
            "the alarm waits for the operator"
        );
        channel
            .alarm(&etcd::disarm(alarm.member_id, pb::AlarmType::Nospace))
            .await;
        channel.put("small", "again").await;
    });
}
