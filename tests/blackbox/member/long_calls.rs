//! Watches, locks and elections that outlast a token, or a change of the authentication settings.

use std::time::Duration;

use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::{v3electionpb as election, v3lockpb as lock};
use tokio::time::{sleep, timeout};

use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    etcd,
    grpc::{Channel, Status, Stream},
    server::{Program, Server},
    users::{self, AuthTokenClient},
    wait,
};

/// A token TTL that is long enough for the calls between a login and the expiry on a loaded machine.
const TOKEN_TTL_S: u64 = 6;

async fn login(channel: &Channel, name: &str) -> AuthTokenClient {
    AuthTokenClient::login(channel, name, name).await.expect("a token")
}

/// Adds users who may read and write the keys from `a` to `m`, while authentication is off.
async fn add_users(channel: &Channel, names: &[&str]) {
    let anonymous = AuthTokenClient::default();
    anonymous
        .ok(channel, etcd::ROLE_ADD, &pb::AuthRoleAddRequest { name: "role".into() })
        .await;
    let permission = users::permit("role", Type::Readwrite, "a", "m");
    anonymous.ok(channel, etcd::ROLE_GRANT_PERMISSION, &permission).await;
    for name in names {
        anonymous.ok(channel, etcd::USER_ADD, &users::user(name, name)).await;
        anonymous
            .ok(channel, etcd::USER_GRANT_ROLE, &users::grant(name, "role"))
            .await;
    }
}

async fn next<R: Message + Default>(stream: &mut Stream) -> Result<R, Status> {
    let response = timeout(Duration::from_secs(60), stream.next())
        .await
        .expect("a response in time");
    response.map(|message| message.expect("a message"))
}

async fn create_watch(stream: &mut Stream, key: &'static str) -> pb::WatchResponse {
    stream.create_watch(etcd::watch(key));
    next(stream).await.expect("a response")
}

async fn begin(client: &AuthTokenClient, channel: &Channel, method: &str, request: &impl Message) -> Stream {
    let mut stream = client.stream(channel, method).await.expect("a stream");
    stream
        .send(request)
        .and_then(|()| stream.finish_sending())
        .expect("the request is sent");
    stream
}

/// Runs a test with simple tokens and with JWTs, both short-lived, at the same time.
fn with_short_tokens(test: impl AsyncFn(&Channel)) {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(secret.path(), "a secret").expect("the file is written");
    let path = secret.path().display();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={path},ttl={TOKEN_TTL_S}s");
    let flags = [format!("--auth-token-ttl={TOKEN_TTL_S}"), jwt];
    let servers = flags.map(|flag| Server::start(Program::Ringd, &["--bcrypt-cost=4", "--unsafe-no-fsync", &flag]));
    block_on(futures::future::join_all(servers.iter().map(async |server| {
        let channel = server.channel().await;
        add_users(&channel, &["ann", "bob"]).await;
        users::enable(&channel).await;
        test(&channel).await;
    })));
}

async fn wait_for_expiry(client: &AuthTokenClient, channel: &Channel) {
    sleep(Duration::from_secs(TOKEN_TTL_S + 2)).await;
    let refused = client
        .call::<pb::RangeResponse>(channel, etcd::RANGE, &etcd::get("a"))
        .await;
    assert_eq!(refused.unwrap_err().message, "etcdserver: invalid auth token");
}

#[test]
fn watch_survives_a_later_create_with_an_expired_token() {
    with_short_tokens(async |channel| {
        let ann = login(channel, "ann").await;
        let mut stream = ann.stream(channel, etcd::WATCH).await.expect("a stream");
        assert!(!create_watch(&mut stream, "a").await.canceled);
        wait_for_expiry(&ann, channel).await;
        let refused = create_watch(&mut stream, "b").await;
        assert!(refused.cancel_reason.ends_with("invalid auth token"), "{refused:?}");
        // Any change to a user makes the server recheck the permissions of all watches.
        let root = login(channel, "root").await;
        root.ok(channel, etcd::USER_ADD, &users::user("cid", "cid")).await;
        root.ok(channel, etcd::PUT, &etcd::put("a", "1")).await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert_eq!(response.events.len(), 1, "{response:?}");
        root.ok(
            channel,
            etcd::ROLE_DELETE,
            &pb::AuthRoleDeleteRequest { role: "role".into() },
        )
        .await;
        root.ok(channel, etcd::PUT, &etcd::put("a", "secret")).await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert!(
            response.canceled && response.cancel_reason.ends_with("permission denied"),
            "{response:?}"
        );
    });
}

#[test]
fn auth_enable_keeps_the_watches_that_a_certificate_permits() {
    let authority = CertificateAuthority::new("clients");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let server = Server::start(
        Program::Ringd,
        &[&as_args(&files.for_clients())[..], &["--bcrypt-cost=4"]].concat(),
    );
    block_on(async {
        let config = authority.client(Some(&authority.certify("ann")));
        let channel = Channel::connect_with_tls(&server.address(), &config)
            .await
            .expect("a connection");
        add_users(&channel, &["ann"]).await;
        let mut stream = channel.stream(etcd::WATCH, &[]).await.expect("a stream");
        let permitted = create_watch(&mut stream, "a").await.watch_id;
        let forbidden = create_watch(&mut stream, "z").await.watch_id;
        let root = users::enable(&channel).await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert_eq!(response.watch_id, forbidden, "{response:?}");
        assert!(response.cancel_reason.ends_with("permission denied"), "{response:?}");
        root.ok(&channel, etcd::PUT, &etcd::put("a", "1")).await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert_eq!((response.watch_id, response.events.len()), (permitted, 1));
    });
}

#[test]
fn lock_campaign_and_observe_outlive_their_token_but_not_a_password_change() {
    with_short_tokens(async |channel| {
        let campaign = |lease| election::CampaignRequest {
            name: "e".into(),
            lease,
            value: "v".into(),
        };
        let root = login(channel, "root").await;
        for id in [1, 2] {
            root.ok(channel, etcd::LEASE_GRANT, &pb::LeaseGrantRequest { id, ttl: 9000 })
                .await;
        }
        root.ok(channel, etcd::LOCK, &etcd::lock("k", 1)).await;
        root.ok(channel, etcd::LOCK, &etcd::lock("l", 1)).await;
        root.ok(channel, etcd::CAMPAIGN, &campaign(1)).await;
        let (ann, bob) = (login(channel, "ann").await, login(channel, "bob").await);
        let mut locking = begin(&ann, channel, etcd::LOCK, &etcd::lock("l", 2)).await;
        let mut campaigning = begin(&ann, channel, etcd::CAMPAIGN, &campaign(2)).await;
        let mut revoked = begin(&bob, channel, etcd::LOCK, &etcd::lock("k", 2)).await;
        let mut observing = begin(
            &ann,
            channel,
            etcd::OBSERVE,
            &election::LeaderRequest { name: "e".into() },
        )
        .await;
        next::<election::LeaderResponse>(&mut observing)
            .await
            .expect("the first leader");
        wait_for_expiry(&ann, channel).await;
        let late = ann
            .call::<lock::LockResponse>(channel, etcd::LOCK, &etcd::lock("free", 2))
            .await;
        assert_eq!(late.unwrap_err().message, "etcdserver: invalid auth token");

        let root = login(channel, "root").await;
        let change = users::change_password("bob", "new");
        root.ok(channel, etcd::USER_CHANGE_PASSWORD, &change).await;
        root.ok(channel, etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 1 })
            .await;
        assert_eq!(
            next::<lock::LockResponse>(&mut locking).await.expect("the lock").key,
            "l/2"
        );
        next::<election::CampaignResponse>(&mut campaigning)
            .await
            .expect("leadership");
        let leader: election::LeaderResponse = next(&mut observing).await.expect("the second leader");
        assert_eq!(leader.kv.expect("a key").key, "e/2");
        let refused = next::<lock::LockResponse>(&mut revoked).await;
        assert_eq!(refused.unwrap_err().message, "etcdserver: invalid auth token");
    });
}

/// A watch on `e/1`, an observer of the election `e`, which that key leads, and a lock that waits behind it.
async fn begin_waiting_calls(client: &AuthTokenClient, channel: &Channel) -> [Stream; 3] {
    client.ok(channel, etcd::PUT, &etcd::put("e/1", "first")).await;
    let mut watching = client.stream(channel, etcd::WATCH).await.expect("a stream");
    assert!(!create_watch(&mut watching, "e/1").await.canceled);
    let mut observing = begin(
        client,
        channel,
        etcd::OBSERVE,
        &election::LeaderRequest { name: "e".into() },
    )
    .await;
    next::<()>(&mut observing).await.expect("the leader");
    let lock = etcd::lock("e", 0);
    [watching, observing, begin(client, channel, etcd::LOCK, &lock).await]
}

async fn await_watchers(server: &Server, count: u64) {
    let line = format!("\netcd_debugging_mvcc_watcher_total {count}\n");
    wait::until_async(&line, async || {
        server.http_body("/metrics").is_ok_and(|all| all.contains(&line))
    })
    .await;
}

#[test]
fn waiting_calls_miss_nothing_while_their_permission_is_replaced() {
    let server = Server::start(Program::Ringd, &["--bcrypt-cost=4"]);
    block_on(async {
        let channel = &server.channel().await;
        add_users(channel, &["ann"]).await;
        let root = users::enable(channel).await;
        let [mut watching, mut observing, mut locking] =
            begin_waiting_calls(&login(channel, "ann").await, channel).await;
        await_watchers(&server, 3).await;
        let revoke = pb::AuthRoleRevokePermissionRequest {
            role: "role".into(),
            key: "a".into(),
            range_end: "m".into(),
        };
        root.ok(channel, etcd::ROLE_REVOKE_PERMISSION, &revoke).await;
        root.ok(channel, etcd::PUT, &etcd::put("e/1", "second")).await;
        // Neither the event nor a cancellation precedes this response.
        assert!(create_watch(&mut watching, "b").await.created);
        root.ok(
            channel,
            etcd::ROLE_GRANT_PERMISSION,
            &users::permit("role", Type::Readwrite, "a", "m"),
        )
        .await;
        let response: pb::WatchResponse = next(&mut watching).await.expect("an event");
        let leader: election::LeaderResponse = next(&mut observing).await.expect("a value");
        assert_eq!(response.events[0].kv, leader.kv);
        assert_eq!(leader.kv.expect("a key").value, "second");
        root.ok(channel, etcd::DELETE_RANGE, &etcd::delete("e/1")).await;
        next::<()>(&mut locking).await.expect("the lock");
    });
}

#[test]
fn waiting_calls_must_log_in_after_auth_enable_and_after_their_user_is_replaced() {
    let server = Server::start(Program::Ringd, &["--bcrypt-cost=4"]);
    let expect_unavailable = async |calls: [Stream; 3]| {
        for mut call in calls {
            assert_eq!(next::<()>(&mut call).await.expect_err("no message").code, 14);
        }
    };
    block_on(async {
        let channel = &server.channel().await;
        add_users(channel, &["ann"]).await;
        let calls = begin_waiting_calls(&AuthTokenClient::default(), channel).await;
        await_watchers(&server, 3).await;
        let root = users::enable(channel).await;
        root.ok(channel, etcd::PUT, &etcd::put("e/1", "secret")).await;
        expect_unavailable(calls).await;

        let calls = begin_waiting_calls(&login(channel, "ann").await, channel).await;
        await_watchers(&server, 3).await;
        root.ok(
            channel,
            etcd::USER_DELETE,
            &pb::AuthUserDeleteRequest { name: "ann".into() },
        )
        .await;
        root.ok(channel, etcd::PUT, &etcd::put("e/1", "secret")).await;
        root.ok(channel, etcd::USER_ADD, &users::user("ann", "another")).await;
        root.ok(channel, etcd::USER_GRANT_ROLE, &users::grant("ann", "role"))
            .await;
        expect_unavailable(calls).await;
    });
}
