//! `grpc.health.v1` on ringd and etcd 3.7.5: a watch gets one initial status, an alarm does not change it, and shutdown
//! ends the stream. In etcd only a defragmentation changes the status, behind a feature gate; in ringd nothing does.

use ringd_proto::etcdserverpb as pb;
use ringd_proto::health::health_check_response::ServingStatus;
use ringd_proto::health::{HealthCheckRequest, HealthCheckResponse};
use std::time::Duration;
use support::etcd;
use support::grpc::{Channel, Stream};
use support::server::{Program, Server};
use tokio::time::timeout;

const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";
/// gRPC's codes for a call ended by a shutdown, and for an unknown service.
const UNAVAILABLE: i32 = 14;
const NOT_FOUND: i32 = 5;
/// How long a stream must stay silent.
const QUIET: Duration = Duration::from_millis(300);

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
    let channel = server.channel().await;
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
    let alarm = etcd::raise_alarm(1, pb::AlarmType::Nospace);
    channel.alarm(&alarm).await;
    let more = timeout(QUIET, all.next::<HealthCheckResponse>()).await;
    assert!(more.is_err(), "an alarm changed the status: {more:?}");
    vec![all, unknown]
}

#[test]
fn health_check_and_watch_report_serving_until_shutdown() {
    let mut server = Server::start(Program::Ringd, &[]);
    support::block_on(async {
        // etcd's shutdown waits minutes for clients to end their health watches, so only ringd's is tested.
        drop(check_and_watch(&Server::reference(&[])).await);
        let streams = check_and_watch(&server).await;
        server.signal("TERM");
        for mut stream in streams {
            let ended = stream.next::<HealthCheckResponse>().await;
            let status = ended.expect_err("the stream ends with the member");
            assert_eq!(status.code, UNAVAILABLE, "{status:?}");
        }
    });
    assert!(server.wait_for_exit().success());
    assert!(!server.log().contains("graceful shutdown timed out"));
}
