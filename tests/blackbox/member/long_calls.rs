//! Watches, locks and elections that outlast a token, or a change of the authentication settings.

use std::time::Duration;

use prost::Message;
use ringd::proto::authpb::permission::Type;
use ringd::proto::etcdserverpb as pb;
use ringd::proto::{v3electionpb as election, v3lockpb as lock};
use tokio::time::{sleep, timeout};

use crate::support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    etcd,
    grpc::{Channel, Status, Stream},
    server::{Program, Server},
    users::{self, AuthTokenClient},
};

/// A token TTL that is long enough for the calls between a login and the expiry on a loaded machine.
const TOKEN_TTL_S: u64 = 6;

async fn ok(client: &AuthTokenClient, channel: &Channel, method: &str, request: &impl Message) {
    let reply = client.call_raw(channel, method, request.encode_to_vec().into()).await;
    assert_eq!(reply.status, Status::ok(), "{method}");
}

async fn login(channel: &Channel, name: &str) -> AuthTokenClient {
    AuthTokenClient::login(channel, name, name).await.expect("a token")
}

/// Adds users who may read and write the keys from `a` to `m`, while authentication is off.
async fn add_users(channel: &Channel, names: &[&str]) {
    let anonymous = AuthTokenClient::default();
    ok(
        &anonymous,
        channel,
        etcd::ROLE_ADD,
        &pb::AuthRoleAddRequest { name: "role".into() },
    )
    .await;
    let permission = users::permit("role", Type::Readwrite, "a", "m");
    ok(&anonymous, channel, etcd::ROLE_GRANT_PERMISSION, &permission).await;
    for name in names {
        ok(&anonymous, channel, etcd::USER_ADD, &users::user(name, name)).await;
        ok(&anonymous, channel, etcd::USER_GRANT_ROLE, &users::grant(name, "role")).await;
    }
}

async fn next<R: Message + Default>(stream: &mut Stream) -> Result<R, Status> {
    let response = timeout(Duration::from_secs(60), stream.next())
        .await
        .expect("a response in time");
    response.map(|message| message.expect("a message"))
}

async fn create_watch(stream: &mut Stream, key: &'static str) -> pb::WatchResponse {
    let create = pb::WatchCreateRequest {
        key: key.into(),
        ..Default::default()
    };
    stream.send(&etcd::create_watch(create)).expect("the request is sent");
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
        ok(&root, channel, etcd::USER_ADD, &users::user("cid", "cid")).await;
        ok(&root, channel, etcd::PUT, &etcd::put("a", "1")).await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert_eq!(response.events.len(), 1, "{response:?}");
        ok(
            &root,
            channel,
            etcd::ROLE_DELETE,
            &pb::AuthRoleDeleteRequest { role: "role".into() },
        )
        .await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert!(response.cancel_reason.ends_with("permission denied"), "{response:?}");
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
        ok(&root, &channel, etcd::PUT, &etcd::put("a", "1")).await;
        let response: pb::WatchResponse = next(&mut stream).await.expect("a response");
        assert_eq!((response.watch_id, response.events.len()), (permitted, 1));
    });
}

#[test]
fn lock_campaign_and_observe_outlive_their_token_but_not_a_password_change() {
    with_short_tokens(async |channel| {
        let lock = |name: &'static str, lease| lock::LockRequest {
            name: name.into(),
            lease,
        };
        let campaign = |lease| election::CampaignRequest {
            name: "e".into(),
            lease,
            value: "v".into(),
        };
        let root = login(channel, "root").await;
        for id in [1, 2] {
            ok(
                &root,
                channel,
                etcd::LEASE_GRANT,
                &pb::LeaseGrantRequest { id, ttl: 9000 },
            )
            .await;
        }
        ok(&root, channel, etcd::LOCK, &lock("k", 1)).await;
        ok(&root, channel, etcd::LOCK, &lock("l", 1)).await;
        ok(&root, channel, etcd::CAMPAIGN, &campaign(1)).await;
        let (ann, bob) = (login(channel, "ann").await, login(channel, "bob").await);
        let mut locking = begin(&ann, channel, etcd::LOCK, &lock("l", 2)).await;
        let mut campaigning = begin(&ann, channel, etcd::CAMPAIGN, &campaign(2)).await;
        let mut revoked = begin(&bob, channel, etcd::LOCK, &lock("k", 2)).await;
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
            .call::<lock::LockResponse>(channel, etcd::LOCK, &lock("free", 2))
            .await;
        assert_eq!(late.unwrap_err().message, "etcdserver: invalid auth token");

        let root = login(channel, "root").await;
        let change = pb::AuthUserChangePasswordRequest {
            name: "bob".into(),
            password: "new".into(),
            ..Default::default()
        };
        ok(&root, channel, etcd::USER_CHANGE_PASSWORD, &change).await;
        ok(&root, channel, etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 1 }).await;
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
