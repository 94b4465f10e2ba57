//! Authentication on one member: etcd's security advisories, tokens, passwords and persistence.

use std::sync::Arc;

use prost::Message;
use ringd_proto::authpb::UserAddOptions;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;

use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    etcd,
    grpc::{Channel, Status},
    http::response_with_tls,
    server::{Program, Server},
    users::{self, AuthTokenClient},
    wait,
};

const DENIED: &str = "etcdserver: permission denied";
const UNKNOWN: &str = "etcdserver: user name is empty";

/// Starts a member with `root`, and with `ann`, who may read `a` and write `a` to `c`.
async fn start_with_auth(flags: &[&str]) -> (Server, Channel, AuthTokenClient, AuthTokenClient) {
    let server = Server::start(Program::Ringd, &[&["--bcrypt-cost=4"], flags].concat());
    let channel = server.channel().await;
    let root = users::enable(&channel).await;
    let role = pb::AuthRoleAddRequest { name: "role".into() };
    let made = async {
        root.call::<pb::AuthRoleAddResponse>(&channel, etcd::ROLE_ADD, &role)
            .await?;
        for (kind, end) in [(Type::Read, ""), (Type::Write, "c")] {
            let permit = users::permit("role", kind, "a", end);
            root.call::<pb::AuthRoleGrantPermissionResponse>(&channel, etcd::ROLE_GRANT_PERMISSION, &permit)
                .await?;
        }
        root.call::<pb::AuthUserAddResponse>(&channel, etcd::USER_ADD, &users::user("ann", "secret-of-ann"))
            .await?;
        root.call::<pb::AuthUserGrantRoleResponse>(&channel, etcd::USER_GRANT_ROLE, &users::grant("ann", "role"))
            .await
    };
    made.await.expect("a user");
    let ann = AuthTokenClient::login(&channel, "ann", "secret-of-ann")
        .await
        .expect("a token");
    (server, channel, root, ann)
}

async fn refusal(client: &AuthTokenClient, channel: &Channel, method: &str, request: &impl Message) -> String {
    let reply = client.call_raw(channel, method, request.encode_to_vec().into()).await;
    assert!(reply.messages.is_empty(), "{method} succeeded: {reply:?}");
    reply.status.message
}

/// Creates a watch. Returns its first response and the stream.
async fn watch(
    client: &AuthTokenClient,
    channel: &Channel,
    key: &str,
    range_end: &str,
) -> (pb::WatchResponse, support::grpc::Stream) {
    let create = etcd::watch_range(key, range_end);
    let mut stream = client.stream(channel, etcd::WATCH).await.expect("a stream");
    stream.create_watch(create);
    let response = stream.next_raw().await.expect("a response").expect("a message");
    (pb::WatchResponse::decode(response).expect("a response"), stream)
}

/// The inputs from etcd's published security advisories.
#[test]
fn etcd_auth_advisories_do_not_reproduce() {
    block_on(async {
        let (_server, channel, _, ann) = start_with_auth(&[]).await;
        let anonymous = AuthTokenClient::default();
        // GHSA-xg4h-6gfc-h4m8: permission to read one key, and an open-ended watch from that key.
        let (response, _) = watch(&ann, &channel, "a", "\0").await;
        assert!(
            response.canceled && response.cancel_reason.ends_with(DENIED),
            "{response:?}"
        );
        // Security advisory GHSA-q8m4-xhhv-38mg: these calls must be refused without a token.
        for method in [
            etcd::MEMBER_LIST,
            etcd::ALARM,
            etcd::LEASE_GRANT,
            etcd::LEASE_LEASES,
            etcd::COMPACT,
        ] {
            assert_eq!(
                refusal(&anonymous, &channel, method, &pb::AlarmRequest::default()).await,
                UNKNOWN,
                "{method}"
            );
        }
        assert_eq!(
            refusal(
                &ann,
                &channel,
                "/etcdserverpb.Maintenance/Snapshot",
                &pb::SnapshotRequest {}
            )
            .await,
            DENIED
        );
        // GHSA-rfx7-8w68-q57q: a forbidden read in a nested transaction.
        let read = Request::RequestRange(etcd::get("b"));
        let nested = Request::RequestTxn(etcd::txn([read]));
        assert_eq!(refusal(&ann, &channel, etcd::TXN, &etcd::txn([nested])).await, DENIED);
    });
}

/// The advisories about leases, previous values and passwords.
#[test]
fn etcd_disclosure_advisories_do_not_reproduce() {
    block_on(async {
        let (server, channel, root, ann) = start_with_auth(&["--log-level=debug"]).await;
        // GHSA-x35m-3gp4-4fh5: `prev_kv` without read permission, and a lease that has other users' keys.
        let lease = pb::LeaseGrantRequest { id: 7, ttl: 9000 };
        root.call::<pb::LeaseGrantResponse>(&channel, etcd::LEASE_GRANT, &lease)
            .await
            .expect("a lease");
        let leased = |key| etcd::leased_put(key, "v", 7);
        root.call::<pb::PutResponse>(&channel, etcd::PUT, &leased("z"))
            .await
            .expect("a put");
        let previous = etcd::put_with_prev_kv("b", "v");
        for put in [previous, leased("b")] {
            let operation = etcd::operation(Request::RequestPut(put));
            assert_eq!(
                refusal(&ann, &channel, etcd::TXN, &etcd::txn_of(vec![operation])).await,
                DENIED
            );
        }
        // GHSA-3p4g-rcw5-8298: the keys of a lease.
        let keys = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        assert_eq!(refusal(&ann, &channel, etcd::LEASE_TIME_TO_LIVE, &keys).await, DENIED);
        // CVE-2026-33186: a path without its leading slash.
        let reply = ann
            .call_raw(&channel, "etcdserverpb.KV/Range", etcd::get("z").encode_to_vec().into())
            .await;
        assert!(reply.status.code != 0 && reply.messages.is_empty(), "{reply:?}");
        // CVE-2021-28235: a password in the debug endpoints or the log.
        let exposed = ["/metrics", "/debug/vars", "/debug/requests", "/health"];
        let exposed: String = exposed.iter().filter_map(|path| server.http_get(path).ok()).collect();
        assert!(!exposed.contains("secret-of-ann") && !server.log().contains("secret-of-ann"));
        assert!(server.log().contains("added a user"), "changes are not logged");
    });
}

/// A wrong name and a wrong password get the same error, and are logged with control characters escaped.
#[test]
fn failed_logins_all_get_the_same_error() {
    block_on(async {
        let (server, channel, root, _) = start_with_auth(&[]).await;
        let without = pb::AuthUserAddRequest {
            options: Some(UserAddOptions { no_password: true }),
            ..users::user("cert", "")
        };
        root.call::<pb::AuthUserAddResponse>(&channel, etcd::USER_ADD, &without)
            .await
            .expect("a user");
        let text = "etcdserver: authentication failed, invalid user ID or password";
        for (name, password) in [
            ("ann", "x"),
            ("ann", ""),
            ("none", "x"),
            ("", ""),
            // GHSA-vjg6-93fv-qv64: a user without password.
            ("cert", ""),
            ("a\nb\u{1b}[31m", "x"),
        ] {
            let refused = AuthTokenClient::login(&channel, name, password)
                .await
                .err()
                .expect("a refusal");
            assert_eq!((refused.code, refused.message.as_str()), (3, text), "{name:?}");
        }
        assert!(server.log().contains("invalid authentication was requested") && !server.log().contains('\u{1b}'));
        let long = "x".repeat(73);
        let refused = refusal(&root, &channel, etcd::USER_ADD, &users::user("long", &long)).await;
        assert_eq!(refused, "bcrypt: password length exceeds 72 bytes");
        let refused = refusal(&root, &channel, etcd::USER_ADD, &users::user(&"n".repeat(1025), "x")).await;
        assert!(refused.contains("1024 bytes"), "{refused}");
    });
}

/// Users are persistent. JWTs survive a restart, and simple tokens do only if WAL replay restores them.
#[test]
fn users_survive_a_kill() {
    block_on(async {
        let secrets = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(secrets.path(), "a secret").expect("it is written");
        let signed = format!(
            "--auth-token=JWT,sign-method=hs256,priv-key={}",
            secrets.path().display()
        );
        for (flag, outlives) in [("--auth-token=simple", false), (signed.as_str(), true)] {
            let (mut server, channel, _, ann) = start_with_auth(&[flag]).await;
            ann.call::<pb::PutResponse>(&channel, etcd::PUT, &etcd::put("a", "1"))
                .await
                .expect("a put");
            server.kill_and_restart();
            let channel = server.channel().await;
            let read: Result<pb::RangeResponse, Status> = ann.call(&channel, etcd::RANGE, &etcd::get("a")).await;
            match read {
                Ok(read) => assert_eq!(read.kvs.len(), 1),
                Err(status) => assert!(
                    !outlives && status.message == "etcdserver: invalid auth token",
                    "{status:?}"
                ),
            }
            let ann = AuthTokenClient::login(&channel, "ann", "secret-of-ann")
                .await
                .expect("a token");
            assert_eq!(refusal(&ann, &channel, etcd::RANGE, &etcd::get("b")).await, DENIED);
            assert_eq!(
                refusal(&AuthTokenClient::default(), &channel, etcd::RANGE, &etcd::get("a")).await,
                UNKNOWN
            );
        }
    });
}

/// A JWT is invalidated by replacing the signing key, or by changing its user's password.
#[test]
fn jwt_is_invalidated_by_a_new_key_or_password() {
    block_on(async {
        let secret = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(secret.path(), "one").expect("it is written");
        let flag = format!(
            "--auth-token=jwt,sign-method=HS256,priv-key={}",
            secret.path().display()
        );
        let (_server, channel, root, ann) = start_with_auth(&[&flag]).await;
        let get = etcd::get("a");
        // Changes to other users do not invalidate the JWT.
        root.call::<pb::AuthUserAddResponse>(&channel, etcd::USER_ADD, &users::user("bob", "b"))
            .await
            .expect("a user");
        ann.call::<pb::RangeResponse>(&channel, etcd::RANGE, &get)
            .await
            .expect("a read");
        let change = users::change_password("ann", "new");
        root.call::<pb::AuthUserChangePasswordResponse>(&channel, etcd::USER_CHANGE_PASSWORD, &change)
            .await
            .expect("another password");
        let old = refusal(&ann, &channel, etcd::RANGE, &get).await;
        assert_eq!(old, "etcdserver: revision of auth store is old");
        let ann = AuthTokenClient::login(&channel, "ann", "new").await.expect("a token");
        ann.call::<pb::RangeResponse>(&channel, etcd::RANGE, &get)
            .await
            .expect("a read");
        std::fs::write(secret.path(), "another").expect("it is written");
        let is_rejected = async || {
            ann.call::<pb::RangeResponse>(&channel, etcd::RANGE, &get)
                .await
                .is_err()
        };
        wait::until_async("the old key is rejected", is_rejected).await;
    });
}

/// Without a token, the common name of the client certificate is the user.
#[test]
fn certificate_common_name_identifies_the_user() {
    block_on(async {
        let authority = CertificateAuthority::new("clients");
        let files = TlsFiles::of(&authority, &authority.certify("member"));
        let flags = files.for_clients();
        let server = Server::start(Program::Ringd, &[&as_args(&flags)[..], &["--bcrypt-cost=4"]].concat());
        let connect = async |name: &str| {
            let config = Arc::clone(&authority.client(Some(&authority.certify(name))));
            Channel::connect_with_tls(&server.address(), &config)
                .await
                .expect("a connection")
        };
        let (root, ann, stranger) = (connect("root").await, connect("ann").await, connect("stranger").await);
        users::enable(&root).await;
        let anonymous = AuthTokenClient::default();
        anonymous
            .call::<pb::PutResponse>(&root, etcd::PUT, &etcd::put("a", "1"))
            .await
            .expect("root is permitted");
        let made: Result<pb::AuthUserAddResponse, Status> =
            anonymous.call(&root, etcd::USER_ADD, &users::user("ann", "x")).await;
        made.expect("a user");
        assert_eq!(refusal(&anonymous, &ann, etcd::RANGE, &etcd::get("a")).await, DENIED);
        // Any valid certificate authenticates, even if no user has its name.
        anonymous
            .call::<pb::StatusResponse>(&stranger, etcd::STATUS, &pb::StatusRequest {})
            .await
            .expect("a status");
        assert_eq!(
            refusal(&anonymous, &stranger, etcd::RANGE, &etcd::get("a")).await,
            DENIED
        );
        // CVE-2018-16886: a browser presents its certificate for any page, so JSON without a token is anonymous.
        let address = server.address();
        let as_root = authority.client(Some(&authority.certify("root")));
        let json = |fields: &str| {
            let body = r#"{"key":"YQ=="}"#;
            let length = body.len();
            let request = format!(
                "POST /v3/kv/range HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{fields}\
                 Content-Length: {length}\r\n\r\n{body}"
            );
            response_with_tls(&address, &as_root, &request)
        };
        assert!(json("").contains(UNKNOWN), "{}", json(""));
        // A token takes precedence over the certificate.
        let login = pb::AuthenticateRequest {
            name: "root".into(),
            password: "root".into(),
        };
        let login: pb::AuthenticateResponse = ann.call(etcd::AUTHENTICATE, &login).await.expect("a token");
        let found = json(&format!("Authorization: {}\r\n", login.token));
        assert!(found.contains(r#""count":"1""#), "{found}");
        let root = AuthTokenClient::with(&login.token);
        root.call::<pb::RangeResponse>(&ann, etcd::RANGE, &etcd::get("a"))
            .await
            .expect("a read");
    });
}
