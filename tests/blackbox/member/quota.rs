//! A member that is repeatedly filled to its quota and emptied, without an operator who disarms its alarm.

use ringd_proto::etcdserverpb as pb;

use support::{
    etcd::{self, PUT, TXN, get_prefix, put, txn},
    grpc::{Channel, Status},
    incompressible,
    server::{Program, Server},
    wait,
};

const ROUNDS: usize = 20;
const VALUE_BYTES: usize = 200_000;
const QUOTA_BYTES: i64 = 16 << 20;

async fn put_one(channel: &Channel, key: String) -> Result<pb::PutResponse, Status> {
    channel.call(PUT, &put(&key, incompressible(&key, VALUE_BYTES))).await
}

/// Puts until the quota is exceeded. Returns the number of acknowledged puts.
async fn fill(channel: &Channel, round: usize) -> usize {
    for number in 0.. {
        if let Err(refused) = put_one(channel, format!("round/{round:02}/{number:04}")).await {
            assert_eq!(refused.message, "etcdserver: mvcc: database space exceeded");
            return number;
        }
    }
    unreachable!("there is a quota")
}

#[test]
fn writes_resume_without_a_disarm_after_each_full_quota() {
    let server = Server::start(Program::Ringd, &[&format!("--quota-backend-bytes={QUOTA_BYTES}")]);
    server.with_channel(async |channel| {
        for round in 0..ROUNDS {
            let filled = fill(&channel, round).await;
            assert!(round > 0 || filled > 20, "only {filled} values fit in an empty store");
            let prefix = format!("round/{round:02}/");
            let mut count = get_prefix(&prefix);
            count.count_only = true;
            let kept = channel.range(&count).await;
            assert_eq!(kept.count, filled as i64, "acknowledged puts are missing");
            let deleted = channel.delete(&etcd::delete_prefix(&prefix)).await;
            channel.compact(deleted.header.expect("a header").revision, false).await;
            // Writes resume once checkpoints have removed the compacted records from the file.
            let what = format!("space after round {round}");
            wait::until_async(&what, async || put_one(&channel, "between".into()).await).await;
        }
    });
}

/// `/health` is requested right after the refused put, on a connection that is already open, so that it arrives before
/// the NOSPACE alarm has been written to the WAL.
#[test]
fn health_fails_as_soon_as_a_put_is_refused_for_space() {
    use std::io::{Read, Write};
    for _ in 0..5 {
        let server = Server::subject(&["--quota-backend-bytes=1000000"]);
        let mut health = std::net::TcpStream::connect(server.address()).expect("a connection");
        server.with_channel(async |channel| {
            // Fill most of the quota: with less stored, the member would disarm the NOSPACE alarm again at once.
            channel.put("key", incompressible(0, 900_000)).await;
            let refused: Result<pb::PutResponse, _> = channel.call(PUT, &put("key", incompressible(1, 200_000))).await;
            let request = b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
            health.write_all(request).expect("a request");
            let message = refused.expect_err("it exceeds the quota").message;
            assert_eq!(message, "etcdserver: mvcc: database space exceeded");
        });
        let mut response = String::new();
        health.read_to_string(&mut response).expect("a response");
        assert!(
            response.starts_with("HTTP/1.1 503") && response.contains("ALARM NOSPACE"),
            "{response}"
        );
        let excluded = server.http_get("/health?exclude=NOSPACE").expect("a response");
        assert!(excluded.starts_with("HTTP/1.1 200"), "{excluded}");
    }
}

#[test]
fn small_keys_that_fit_etcds_quota_fit_after_the_switch() {
    let mut server = Server::reference(&["--quota-backend-bytes=4000000"]);
    let mut keys = (0..).map(|number| pb::request_op::Request::RequestPut(put(format!("{number:020}"), [0; 10])));
    for _ in 0..360 {
        server.call::<()>(TXN, &txn(keys.by_ref().take(100)));
    }
    server.stop();
    server.set_program(Program::Ringd);
    server.restart();
    server.put("one", "more");
}
