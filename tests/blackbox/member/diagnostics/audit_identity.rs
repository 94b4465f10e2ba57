//! The audit log names a client's certificate on every route, whatever metadata the client sends.

use super::audit_log::{expect_lines, final_lines, start};
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::{v3electionpb as election, v3lockpb as lock};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Value, json};
use std::net::TcpStream;
use std::sync::Arc;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::grpc::Channel;
use support::server::Server;
use support::{block_on, etcd, http, users};

const JUNK: [(&str, &str); 1] = [("token", "junk")];
const UNKNOWN_ENCODING: (&str, &str) = ("grpc-encoding", "unknown");

/// Runs `act` as a client whose certificate has the name `ann`, and returns the audit log.
fn audited(flags: &[&str], act: impl FnOnce(&Server, &Arc<ClientConfig>)) -> Vec<Value> {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let path = files.path("audit.log");
    let server = start(&path, &[&as_args(&files.for_clients()), flags].concat());
    act(&server, &authority.client(Some(&authority.certify("ann"))));
    final_lines(server, &path)
}

async fn call(channel: &Channel, method: &str, request: impl Message, metadata: &[(&str, &str)]) -> i32 {
    let reply = channel.unary(method, request.encode_to_vec().into(), metadata).await;
    reply.status.code
}

fn post(server: &Server, client: &Arc<ClientConfig>, path: &str, body: &str) -> String {
    let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    http::response_with_tls(&server.address(), client, &request)
}

fn call_over_websocket(server: &Server, client: &Arc<ClientConfig>, path: &str, body: &str) {
    let socket = TcpStream::connect(server.address()).expect("a connection");
    let host = "localhost".try_into().expect("a name");
    let stream = StreamOwned::new(ClientConnection::new(client.clone(), host).expect("a session"), socket);
    let (mut websocket, _) = tungstenite::client(format!("ws://localhost/v3/{path}"), stream).expect("a WebSocket");
    websocket.send(body.into()).expect("a request");
    websocket.read().expect("a response");
}

fn use_every_route(server: &Server, client: &Arc<ClientConfig>) {
    block_on(async {
        let channel = Channel::connect_with_tls(&server.address(), client).await;
        let channel = channel.expect("a connection");
        for name in ["unrelated", "token", "authorization", "grpcgateway-accept"] {
            assert_eq!(
                call(&channel, etcd::PUT, etcd::put(name, ""), &[(name, "root")]).await,
                0
            );
        }
        let (name, lease) = ("lock".into(), 0);
        assert_eq!(
            call(&channel, etcd::LOCK, lock::LockRequest { name, lease }, &JUNK).await,
            0
        );
        let campaign = election::CampaignRequest {
            name: "election".into(),
            ..Default::default()
        };
        assert_eq!(call(&channel, etcd::CAMPAIGN, campaign, &JUNK).await, 0);
        assert_ne!(
            call(&channel, etcd::DELETE_RANGE, etcd::delete("k"), &[UNKNOWN_ENCODING]).await,
            0
        );
        assert_ne!(channel.framed(etcd::COMPACT, "".into(), &JUNK).await.status.code, 0);
    });
    // The keys are "json" and "ws", and the lock is "json".
    post(server, client, "kv/put", r#"{"key": "anNvbg=="}"#);
    post(server, client, "lock/lock", r#"{"name": "anNvbg=="}"#);
    call_over_websocket(server, client, "kv/put", r#"{"key": "d3M="}"#);
}

#[test]
fn certificate_is_the_user_on_every_route_while_authentication_is_disabled() {
    // `--trusted-ca-file` alone also requires a certificate.
    for flags in [&[][..], &["--client-cert-auth=false"]] {
        let lines = audited(flags, use_every_route);
        let count = |call: &str| lines.iter().filter(|line| line["call"] == call).count();
        let calls = ["Put", "Lock", "Campaign", "Txn", "DeleteRange", "Compact"];
        assert_eq!(calls.map(count), [6, 2, 1, 3, 1, 1], "{lines:#?}");
        for line in &lines {
            assert!(line["user"] == "ann" && line["certificate"].is_null(), "{line}");
        }
    }
}

#[test]
fn certificate_is_named_next_to_a_tokens_user_and_grants_nothing_new() {
    let lines = audited(&[], |server, client| {
        block_on(async {
            let channel = Channel::connect_with_tls(&server.address(), client).await;
            let channel = channel.expect("a connection");
            assert_eq!(call(&channel, etcd::USER_ADD, users::user("ann", "a"), &[]).await, 0);
            assert_eq!(
                call(&channel, etcd::USER_GRANT_ROLE, users::grant("ann", "root"), &[]).await,
                0
            );
            users::enable(&channel).await;
            let (name, password) = ("root".into(), "root".into());
            let login = pb::AuthenticateRequest { name, password };
            let login = channel.call(etcd::AUTHENTICATE, &login).await;
            let pb::AuthenticateResponse { token, .. } = login.expect("a login");
            let root = ("token", token.as_str());
            call(
                &channel,
                etcd::DELETE_RANGE,
                etcd::delete("k"),
                &[root, UNKNOWN_ENCODING],
            )
            .await;
            call(&channel, etcd::PUT, etcd::put("token", ""), &[root]).await;
            call(&channel, etcd::PUT, etcd::put("junk", ""), &JUNK).await;
            call(&channel, etcd::RANGE, etcd::get("junk"), &JUNK).await;
        });
        post(server, client, "kv/put", r#"{"key": "anNvbg=="}"#);
    });
    let (invalid, error) = ("Unauthenticated", "etcdserver: invalid auth token");
    let expected = json!([
        {"user": "root", "certificate": "ann", "call": "Put", "result": "OK", "key": "token", "revision": 2},
        {"user": "ann", "call": "Put", "result": invalid, "key": "junk", "error": error},
        {"user": "ann", "call": "Range", "result": invalid, "key": "junk", "error": error},
        {"user": "ann", "call": "Put", "result": "InvalidArgument", "key": "json",
            "error": "etcdserver: user name is empty"},
    ]);
    expect_lines(&lines, expected);
    let refused = lines.iter().find(|line| line["call"] == "DeleteRange").expect("a line");
    assert!(
        refused["user"] == "root" && refused["certificate"] == "ann",
        "{refused}"
    );
}
