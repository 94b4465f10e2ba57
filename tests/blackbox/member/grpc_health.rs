//! `grpc.health.v1` on ringd and etcd 3.7.5: a watch gets one initial status, an alarm does not change it, and shutdown
//! ends the stream. In etcd only a defragmentation changes the status, behind a feature gate; in ringd nothing does.

use crate::support;
use crate::support::etcd;
use crate::support::grpc::{Channel, Stream};
use crate::support::server::{Program, Server};
use ringd::proto::etcdserverpb as pb;
use ringd::proto::health::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};
use std::time::{Duration, Instant};
use tokio::time::timeout;

const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";
/// gRPC's codes for a call ended by a shutdown, and for an unknown service.
const UNAVAILABLE: i32 = 14;
const NOT_FOUND: i32 = 5;
/// How long a stream must stay silent.
const QUIET: Duration = Duration::from_millis(300);
/// Time limit for a shutdown to end health watches. It is shorter than the grace period that other calls get.
const STOP: Duration = Duration::from_secs(4);

async fn watch(channel: &Channel, service: &str) -> (Stream, i32) {
    let mut stream = channel.stream(WATCH, &[]).await.expect("a stream");
    let request = HealthCheckRequest {
        service: service.to_string(),
    };
    stream.send(&request).expect("a request");
    stream.finish_sending().expect("the end");
    let first: HealthCheckResponse = stream.next().await.expect("a status").expect("a status");
    (stream, first.status)
}

/// Checks a running server's health responses. Returns the open watch streams.
async fn check_and_watch(server: &Server) -> Vec<Stream> {
    let channel = Channel::connect(&server.address()).await.expect("a connection");
    let request = |service: &str| HealthCheckRequest {
        service: service.to_string(),
    };
    let check = channel.call::<HealthCheckResponse>(CHECK, &request("")).await;
    assert_eq!(check.expect("a status").status, ServingStatus::Serving as i32);
    let unknown = channel.call::<HealthCheckResponse>(CHECK, &request("x")).await;
    assert_eq!(unknown.expect_err("no status").code, NOT_FOUND);
    let (mut all, status) = watch(&channel, "").await;
    assert_eq!(status, ServingStatus::Serving as i32);
    let (unknown, status) = watch(&channel, "etcdserverpb.KV").await;
    assert_eq!(status, ServingStatus::ServiceUnknown as i32);
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id: 1,
        alarm: pb::AlarmType::Nospace as i32,
    };
    let _: pb::AlarmResponse = channel.call(etcd::ALARM, &alarm).await.expect("an alarm");
    let more = timeout(QUIET, all.next::<HealthCheckResponse>()).await;
    assert!(more.is_err(), "an alarm changed the status: {more:?}");
    vec![all, unknown]
}

fn check(program: Program) {
    // etcd's shutdown waits minutes for clients to end their health watches, so only ringd's is tested.
    if program != Program::Ringd {
        let server = Server::start(program, &[]);
        support::block_on(async { drop(check_and_watch(&server).await) });
        return;
    }
    // A loaded machine may delay one shutdown, but a server that waits for its clients is late every time.
    let fastest = (0..3).map(|_| time_to_close_streams()).find(|took| *took < STOP);
    assert!(fastest.is_some(), "no stop ended its streams within {STOP:?}");
}

/// The time from SIGTERM until the health watches have ended.
fn time_to_close_streams() -> Duration {
    let mut server = Server::start(Program::Ringd, &[]);
    support::block_on(async {
        let streams = check_and_watch(&server).await;
        let began = Instant::now();
        server.signal("TERM");
        for mut stream in streams {
            let ended = stream.next::<HealthCheckResponse>().await;
            let status = ended.expect_err("the stream ends with the member");
            assert_eq!(status.code, UNAVAILABLE, "{status:?}");
        }
        let took = began.elapsed();
        assert!(server.wait_for_exit().success());
        took
    })
}

#[test]
fn health_check_and_watch_report_serving_until_shutdown() {
    check(Program::Ringd);
}

#[test]
fn etcd_reports_the_same_health() {
    check(Program::Reference);
}
