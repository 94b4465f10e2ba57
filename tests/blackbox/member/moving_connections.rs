//! Calls on connections that keep moving between serve cores.

use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::grpc::{Channel, Stream};
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};
use support::{block_on, confined, etcd, wait};
use tokio::task::{LocalSet, spawn_local};

const FLAGS: [&str; 4] = [
    "--cores=4",
    "--connection-placement=rotate",
    "--unsafe-no-fsync",
    "--bcrypt-cost=4",
];

fn moves(server: &Server) -> u64 {
    let metrics = server.metrics();
    let series = metrics
        .lines()
        .filter(|line| line.starts_with("ringd_core_moved_connections_total{"));
    series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

async fn await_moves(server: &Server, count: u64) {
    let wanted = moves(server) + count;
    wait::until_async("connections have moved", async || moves(server) >= wanted).await;
}

async fn create_watch(stream: &mut Stream, key: &'static str) -> pb::WatchResponse {
    let request = pb::WatchCreateRequest {
        prev_kv: true,
        ..etcd::watch(key)
    };
    stream.create_watch(request);
    stream.watch_response().await
}

/// Puts concurrently, with values of which some span several reads, and checks the events and the progress.
async fn write_and_watch(channel: &Channel, watch: &mut Stream, revision: &mut i64) {
    let puts = [10, 200_000, 10, 5000, 10, 70_000].map(|length| {
        let channel = channel.clone();
        spawn_local(async move { channel.put("key", vec![7; length]).await })
    });
    let last = *revision + puts.len() as i64;
    while *revision < last {
        let response = watch.watch_response().await;
        assert!(!response.events.is_empty(), "{response:?}");
        for event in response.events {
            assert_eq!(event.prev_kv.map(|kv| kv.mod_revision), Some(*revision));
            *revision += 1;
            assert_eq!(event.kv.map(|kv| kv.mod_revision), Some(*revision));
        }
    }
    for put in puts {
        put.await.expect("a put");
    }
    watch.send(&etcd::request_progress()).expect("an open stream");
    let progress = watch.watch_response().await;
    assert_eq!(progress.header.map(|header| header.revision), Some(last));
}

#[test]
fn calls_watches_and_keep_alives_continue_over_tls() {
    let authority = CertificateAuthority::new("ca");
    let identity = authority.certify("member");
    let files = TlsFiles::of(&authority, &identity);
    let tls = files.for_clients();
    let io_uring = confined::has_io_uring().then_some("--io-driver=io_uring");
    for driver in io_uring.into_iter().chain(["--io-driver=epoll"]) {
        let mut server = Server::start(Program::Ringd, &[&FLAGS[..], &as_args(&tls), &[driver]].concat());
        block_on(LocalSet::new().run_until(async {
            let channel = Channel::connect_with_tls(&server.address(), &authority.client(Some(&identity))).await;
            let channel = channel.expect("a connection");
            let mut revision = channel.put("key", "first").await;
            let mut watch = channel.stream(etcd::WATCH, &[]).await.expect("a stream");
            assert!(create_watch(&mut watch, "key").await.created);
            channel.grant_lease(1, 600).await;
            let mut renewals = channel.stream(etcd::LEASE_KEEP_ALIVE, &[]).await.expect("a stream");
            for _ in 0..10 {
                for _ in 0..20 {
                    renewals
                        .send(&pb::LeaseKeepAliveRequest { id: 1 })
                        .expect("an open stream");
                    write_and_watch(&channel, &mut watch, &mut revision).await;
                    let renewed = renewals.next::<pb::LeaseKeepAliveResponse>().await;
                    assert_eq!(renewed.expect("an open stream").map(|lease| lease.ttl), Some(600));
                }
                await_moves(&server, 1).await;
            }
            assert_eq!(create_watch(&mut watch, "other").await.watch_id, 1);
        }));
        assert!(server.stop().success());
    }
}

#[test]
fn a_moved_stream_keeps_its_user_and_loses_revoked_permissions() {
    let server = Server::start(Program::Ringd, &FLAGS);
    let _: pb::AuthUserAddResponse = server.call(etcd::USER_ADD, &users::user("user", "password"));
    let _: pb::AuthRoleAddResponse = server.call(etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: "role".into() });
    let permit = users::permit("role", Type::Read, "key", "");
    let _: pb::AuthRoleGrantPermissionResponse = server.call(etcd::ROLE_GRANT_PERMISSION, &permit);
    let _: pb::AuthUserGrantRoleResponse = server.call(etcd::USER_GRANT_ROLE, &users::grant("user", "role"));
    server.with_channel(async |channel| {
        let root = users::enable(&channel).await;
        let user = AuthTokenClient::login(&channel, "user", "password")
            .await
            .expect("a token");
        let mut watch = user.stream(&channel, etcd::WATCH).await.expect("a stream");
        for (key, is_denied) in [("secret", true), ("key", false), ("secret", true)] {
            assert_eq!(create_watch(&mut watch, key).await.canceled, is_denied);
            await_moves(&server, 2).await;
        }
        let _: pb::PutResponse = root
            .call(&channel, etcd::PUT, &etcd::put("key", "x"))
            .await
            .expect("a put");
        assert_eq!(watch.watch_response().await.events.len(), 1);
        let delete = pb::AuthRoleDeleteRequest { role: "role".into() };
        let _: pb::AuthRoleDeleteResponse = root
            .call(&channel, etcd::ROLE_DELETE, &delete)
            .await
            .expect("a deletion");
        assert!(watch.watch_response().await.canceled);
    });
}

#[test]
fn a_call_moves_before_its_request_has_arrived() {
    let server = Server::start(Program::Ringd, &FLAGS);
    server.with_channel(async |channel| {
        let mut call = channel.stream(etcd::PUT, &[]).await.expect("a call");
        channel.status().await;
        await_moves(&server, 2).await;
        call.send(&etcd::put("key", "value")).expect("an open call");
        call.finish_sending().expect("an open call");
        assert!(call.next::<pb::PutResponse>().await.expect("a put").is_some());
    });
}
