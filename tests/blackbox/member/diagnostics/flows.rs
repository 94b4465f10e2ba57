//! Rate limits, and the reports of how long requests have waited.

use super::top::top_during;
use super::{enable_auth, metric, printed};
use crate::support::pass_through::PassThroughFuseMount;
use crate::support::server::{Program, Server};
use crate::support::users::AuthTokenClient;
use crate::support::{block_on, etcd};
use futures::future::join_all;
use ringd::proto::etcdserverpb as pb;
use std::time::Duration;

const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// A put of this size uses up a limit of 1 KiB/s for longer than the test takes.
const LARGE_BYTES: usize = 1 << 20;

#[test]
fn rate_limit_refuses_only_its_own_calls_on_every_core() {
    let server = Server::start(
        Program::Ringd,
        &[
            "--cores=3",
            "--connection-placement=spread",
            "--flow-rate-limits=/limited/=1KiB",
        ],
    );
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
        let other: pb::PutResponse = channels[1]
            .call(etcd::PUT, &etcd::put("/other/a", ""))
            .await
            .expect("a put");
        assert_eq!(
            other.header.expect("a header").revision,
            3,
            "refused writes have no effect"
        );
        let mut stream = channels[0].stream(etcd::WATCH, &[]).await.expect("a stream");
        let create = pb::WatchCreateRequest {
            key: "/limited/a".into(),
            ..Default::default()
        };
        stream.send(&etcd::create_watch(create)).expect("a request");
        let response: pb::WatchResponse = stream.next().await.expect("a response").expect("a message");
        assert!(
            response.canceled && response.cancel_reason.ends_with(TOO_MANY_REQUESTS),
            "{response:?}"
        );
    });
    assert_eq!(metric(&server, "ringd_flow_rate_limited_total"), Some(5.0));
}

#[test]
fn denied_calls_use_up_no_rate_and_users_have_their_own() {
    let limits = "--flow-rate-limits=/bob/=1KiB,user:ann=1KiB";
    let server = Server::start(Program::Ringd, &["--bcrypt-cost=4", limits]);
    enable_auth(&server);
    printed(
        &server,
        "--user root:root role grant-permission apps read /bob/ --prefix",
    );
    block_on(async {
        let channel = server.channel().await;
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
        assert_eq!(put(&ann, "/ann/a").await, None);
        assert_eq!(put(&ann, "/ann/a").await.as_deref(), Some(TOO_MANY_REQUESTS));
        assert_eq!(put(&root, "/ann/a").await, None);
    });
}

#[test]
fn waits_for_the_wal_show_in_metrics_log_and_top() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let server = Server::start_in(files.path(), Program::Ringd, &[]);
    files.delay_syncs(Duration::from_millis(120));
    block_on(async {
        let channel = server.channel().await;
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

#[test]
fn coalescing_flags_are_accepted_with_a_warning() {
    let server = Server::start(
        Program::Ringd,
        &["--write-coalesce-interval=1ms", "--watch-coalesce-interval=0"],
    );
    let warning = "no effect in ringd: --watch-coalesce-interval, --write-coalesce-interval";
    assert!(server.log().contains(warning), "{}", server.log());
}
