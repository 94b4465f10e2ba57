//! The identity of a caller on every path: each method over gRPC, JSON and websockets, with tokens, certificates, both
//! and neither. ringd admits and refuses the same callers as etcd 3.7.5.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use ringd_api::method::Method;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::{json, schema};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use tungstenite::client::IntoClientRequest;

use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    etcd,
    grpc::Channel,
    ports::ReservedPort,
    server::{Program, Server},
};

const KEY: &str = r#"{"key":"aw=="}"#;
const LEASE: &str = r#"{"ID":7}"#;
const ELECTION: &str = r#"{"name":"ZQ=="}"#;
const CANDIDATE: &str = r#"{"name":"ZQ==","lease":7}"#;
const LEADER: &str = r#"{"leader":{"name":"ZQ==","key":"ZS85","rev":1,"lease":7}}"#;
const ANN: &str = r#"{"name":"ann","password":"ann"}"#;
const MISSING: &str = r#"{"name":"x","user":"x","role":"x","password":"x"}"#;
/// The URL of the only member, so that no request adds another.
const MEMBER: &str = r#"{"ID":1,"peerURLs":["http://127.0.0.1:2380"]}"#;

/// Every gRPC method with its JSON gateway path and a request that can be repeated. The test user `ann` has no
/// permission for the keys in these requests.
const CALLS: &[(Method, &str, &str)] = &[
    (Method::Range, "kv/range", KEY),
    (Method::RangeStream, "", KEY),
    (Method::Put, "kv/put", KEY),
    (Method::DeleteRange, "kv/deleterange", KEY),
    (Method::Txn, "kv/txn", r#"{"success":[{"request_put":{"key":"aw=="}}]}"#),
    (Method::Compact, "kv/compaction", r#"{"revision":1}"#),
    (Method::Watch, "watch", r#"{"create_request":{"key":"aw=="}}"#),
    (Method::LeaseGrant, "lease/grant", r#"{"ID":7,"TTL":9000}"#),
    (Method::LeaseRevoke, "lease/revoke", r#"{"ID":8}"#),
    (Method::LeaseKeepAlive, "lease/keepalive", LEASE),
    (Method::LeaseTimeToLive, "lease/timetolive", r#"{"ID":7,"keys":true}"#),
    (Method::LeaseLeases, "lease/leases", "{}"),
    (Method::MemberAdd, "cluster/member/add", MEMBER),
    (Method::MemberRemove, "cluster/member/remove", MEMBER),
    (Method::MemberUpdate, "cluster/member/update", MEMBER),
    (Method::MemberList, "cluster/member/list", "{}"),
    (Method::MemberPromote, "cluster/member/promote", MEMBER),
    (Method::Alarm, "maintenance/alarm", "{}"),
    (Method::Status, "maintenance/status", "{}"),
    (Method::Defragment, "maintenance/defragment", "{}"),
    (Method::Hash, "maintenance/hash", "{}"),
    (Method::HashKv, "maintenance/hashkv", "{}"),
    (Method::Snapshot, "maintenance/snapshot", "{}"),
    (
        Method::MoveLeader,
        "maintenance/transfer-leadership",
        r#"{"targetID":1}"#,
    ),
    (Method::Downgrade, "maintenance/downgrade", r#"{"version":"1.0"}"#),
    (Method::AuthEnable, "auth/enable", "{}"),
    (Method::AuthDisable, "auth/disable", "{}"),
    (Method::AuthStatus, "auth/status", "{}"),
    (Method::Authenticate, "auth/authenticate", ANN),
    (Method::UserAdd, "auth/user/add", ANN),
    (Method::UserGet, "auth/user/get", ANN),
    (Method::UserList, "auth/user/list", "{}"),
    (Method::UserDelete, "auth/user/delete", MISSING),
    (Method::UserChangePassword, "auth/user/changepw", MISSING),
    (Method::UserGrantRole, "auth/user/grant", MISSING),
    (Method::UserRevokeRole, "auth/user/revoke", MISSING),
    (Method::RoleAdd, "auth/role/add", r#"{"name":"role"}"#),
    (Method::RoleGet, "auth/role/get", MISSING),
    (Method::RoleList, "auth/role/list", "{}"),
    (Method::RoleDelete, "auth/role/delete", MISSING),
    (
        Method::RoleGrantPermission,
        "auth/role/grant",
        r#"{"name":"x","perm":{"key":"aw=="}}"#,
    ),
    (Method::RoleRevokePermission, "auth/role/revoke", MISSING),
    (Method::Lock, "lock/lock", r#"{"name":"bA==","lease":7}"#),
    (Method::Unlock, "lock/unlock", KEY),
    (Method::Campaign, "election/campaign", CANDIDATE),
    (Method::Proclaim, "election/proclaim", LEADER),
    (Method::Leader, "election/leader", ELECTION),
    (Method::Observe, "election/observe", ELECTION),
    (Method::Resign, "election/resign", LEADER),
];

/// The common name of the certificate (`None`: no TLS), and the user of the token (`expired` has no valid one).
const CALLERS: [(Option<&str>, Option<&str>); 10] = [
    (None, None),
    (None, Some("root")),
    (None, Some("ann")),
    (None, Some("expired")),
    (Some("root"), None),
    (Some("root"), Some("ann")),
    (Some("root"), Some("expired")),
    (Some("ann"), None),
    (Some("ann"), Some("root")),
    (Some(""), None),
];

const ADMITTED: &str = "admitted";
/// The outcome of a call that ends without a message or an error, as a refused election `Observe` does.
const NO_RESPONSE: &str = "no response";

/// Reduces a response or error to whether and why the caller was admitted or refused.
fn outcome(text: &str) -> &'static str {
    let refusals = [
        "user name is empty",
        "permission denied",
        "invalid auth token",
        "user name not found",
        "CommonName of client",
    ];
    match refusals.into_iter().find(|refusal| text.contains(refusal)) {
        Some(refusal) => refusal,
        None if text.is_empty() => NO_RESPONSE,
        None => ADMITTED,
    }
}

trait ReadWriteStream: Read + Write {}
impl<S: Read + Write> ReadWriteStream for S {}

/// A member with authentication on, which serves clients with TLS on one port and without on another.
struct AuthEnabledServer {
    server: Server,
    plain: ReservedPort,
    tokens: [(&'static str, String); 3],
}

impl AuthEnabledServer {
    async fn start(program: Program, files: &TlsFiles) -> AuthEnabledServer {
        let (mut server, plain) = (Server::prepare(program, &[]), ReservedPort::reserve());
        let mut flags = files.for_clients();
        let urls = format!("https://{},http://127.0.0.1:{}", server.address(), plain.number());
        flags.extend([format!("--listen-client-urls={urls}"), "--bcrypt-cost=4".into()]);
        flags.push("--unsafe-no-fsync".into());
        server.set_arguments(&as_args(&flags));
        server.restart();
        let tokens = ["root", "ann", "expired"].map(|user| (user, "expired.1".to_string()));
        let mut side = AuthEnabledServer { server, plain, tokens };
        let channel = side.channel(None).await;
        for (method, request) in [
            (Method::UserAdd, r#"{"name":"root","password":"root"}"#),
            (Method::UserGrantRole, r#"{"user":"root","role":"root"}"#),
            (Method::UserAdd, ANN),
            (Method::LeaseGrant, r#"{"ID":7,"TTL":9000}"#),
            (Method::Campaign, CANDIDATE),
        ] {
            assert_eq!(grpc(&channel, method, request, &[]).await, ADMITTED);
        }
        side.enable_auth().await;
        side
    }

    async fn enable_auth(&mut self) {
        let channel = self.channel(None).await;
        let enabled = channel.call::<pb::AuthEnableResponse>(etcd::AUTH_ENABLE, &pb::AuthEnableRequest {});
        enabled.await.expect("authentication is on");
        for (user, token) in &mut self.tokens[..2] {
            let (name, password) = (user.to_string(), user.to_string());
            let login = pb::AuthenticateRequest { name, password };
            let response: pb::AuthenticateResponse = channel.call(etcd::AUTHENTICATE, &login).await.expect("a token");
            *token = response.token;
        }
    }

    /// Enables authentication again if the call just made has disabled it.
    async fn restore(&mut self, method: Method, outcome: &'static str) -> &'static str {
        if (method, outcome) == (Method::AuthDisable, ADMITTED) {
            self.enable_auth().await;
        }
        outcome
    }

    fn token(&self, user: Option<&str>) -> Option<&str> {
        let found = self.tokens.iter().find(|(name, _)| Some(*name) == user);
        found.map(|(_, token)| token.as_str())
    }

    fn address(&self, tls: Option<&Arc<ClientConfig>>) -> String {
        tls.map_or(format!("127.0.0.1:{}", self.plain.number()), |_| self.server.address())
    }

    async fn channel(&self, tls: Option<&Arc<ClientConfig>>) -> Channel {
        let channel = match tls {
            Some(config) => Channel::connect_with_tls(&self.address(tls), config).await,
            None => Channel::connect(&self.address(tls)).await,
        };
        channel.expect("a connection")
    }

    fn socket(&self, tls: Option<&Arc<ClientConfig>>) -> Box<dyn ReadWriteStream> {
        let socket = TcpStream::connect(self.address(tls)).expect("a connection");
        socket.set_nodelay(true).expect("an option");
        socket
            .set_read_timeout(Some(Duration::from_secs(60)))
            .expect("an option");
        let Some(config) = tls else { return Box::new(socket) };
        let connection = ClientConnection::new(config.clone(), ServerName::try_from("localhost").expect("a name"));
        Box::new(StreamOwned::new(connection.expect("a TLS client"), socket))
    }

    async fn grpc(&mut self, channel: &Channel, user: Option<&str>, method: Method, request: &str) -> &'static str {
        let metadata = self.token(user).map(|token| ("token", token));
        let outcome = grpc(channel, method, request, metadata.as_slice()).await;
        self.restore(method, outcome).await
    }

    /// Makes a JSON call, and returns the outcome in the first line of the body. HTTP/1.0 has no chunks.
    fn json(&self, tls: Option<&Arc<ClientConfig>>, user: Option<&str>, path: &str, body: &str) -> &'static str {
        let token = self.token(user).map(|token| format!("Authorization: {token}\r\n"));
        let (token, length) = (token.unwrap_or_default(), body.len());
        let request = format!(
            "POST /v3/{path} HTTP/1.0\r\nHost: localhost\r\nAccept: */*\r\n{token}\
             Content-Length: {length}\r\n\r\n{body}"
        );
        let mut socket = self.socket(tls);
        socket.write_all(request.as_bytes()).expect("the request is sent");
        let mut lines = BufReader::new(socket).lines().map_while(Result::ok);
        lines.next().expect("a status line");
        outcome(&lines.skip_while(|line| !line.is_empty()).nth(1).unwrap_or_default())
    }

    fn websocket(&self, tls: Option<&Arc<ClientConfig>>, user: Option<&str>, path: &str, body: &str) -> &'static str {
        let mut request = format!("ws://localhost/v3/{path}")
            .into_client_request()
            .expect("a URL");
        if let Some(token) = self.token(user) {
            let protocols = format!("Bearer, {token}").parse().expect("a header");
            request.headers_mut().insert("Sec-WebSocket-Protocol", protocols);
        }
        let Ok((mut socket, _)) = tungstenite::client(request, self.socket(tls)) else {
            panic!("no websocket at {path}");
        };
        socket
            .send(tungstenite::Message::text(body))
            .expect("the request is sent");
        outcome(socket.read().expect("a message").to_text().expect("text"))
    }
}

/// Makes a gRPC call, and returns the outcome in the first message, or in the status.
async fn grpc(channel: &Channel, method: Method, request: &str, metadata: &[(&str, &str)]) -> &'static str {
    let (service, name) = method.path();
    let (schema, _) = schema::call(service, name).expect("a schema");
    let request = json::to_protobuf(schema, request.as_bytes()).expect("a valid request");
    let mut stream = channel
        .stream(&format!("/{service}/{name}"), metadata)
        .await
        .expect("a stream");
    // The server may have refused the call already.
    let _ = stream.send_raw(&request);
    if !method.streams_requests() {
        let _ = stream.finish_sending();
    }
    match stream.next_raw().await {
        Ok(Some(message)) if method == Method::Watch => outcome(&String::from_utf8_lossy(&message)),
        Ok(Some(_)) => ADMITTED,
        Ok(None) => NO_RESPONSE,
        Err(status) => {
            assert!(status.code > 0, "{method:?}: {status:?}");
            outcome(&status.message)
        }
    }
}

#[test]
fn every_method_on_every_protocol_identifies_callers_as_etcd_does() {
    for method in Method::ALL
        .iter()
        .filter(|method| !method.path().0.starts_with("grpc.") && !method.is_extension())
    {
        assert!(
            CALLS.iter().any(|(listed, ..)| listed == method),
            "{method:?} is not tested"
        );
    }
    let authority = CertificateAuthority::new("clients");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let mut differences = Vec::new();
    block_on(async {
        let mut ours = AuthEnabledServer::start(Program::Ringd, &files).await;
        let mut etcd = AuthEnabledServer::start(Program::Reference, &files).await;
        for (name, user) in CALLERS {
            let tls = name.map(|name| authority.client(Some(&authority.certify(name))));
            let tls = tls.as_ref();
            let channels = (ours.channel(tls).await, etcd.channel(tls).await);
            for &(method, path, request) in CALLS {
                let mut compare = |protocol: &str, found: &str, expected: &str| {
                    if found != expected {
                        let call = format!("{method:?} over {protocol}, CN {name:?}, token {user:?}");
                        differences.push(format!("{call}: {found}; etcd: {expected}"));
                    }
                };
                let expected = etcd.grpc(&channels.1, user, method, request).await;
                compare("gRPC", ours.grpc(&channels.0, user, method, request).await, expected);
                if path.is_empty() {
                    continue;
                }
                // etcd refuses JSON requests whose client certificate has a common name. ringd ignores the name, so it
                // must respond as etcd does without a certificate. The same holds for WebSockets, over which etcd has
                // no unary calls.
                if name.is_some_and(|name| !name.is_empty()) && user.is_none() {
                    assert_eq!(etcd.json(tls, user, path, request), "CommonName of client");
                }
                let expected = etcd.restore(method, etcd.json(None, user, path, request)).await;
                let found = ours.restore(method, ours.json(tls, user, path, request)).await;
                compare("JSON", found, expected);
                let found = ours.restore(method, ours.websocket(tls, user, path, request)).await;
                compare("a websocket", found, expected);
            }
        }
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// A grpc-gateway in front of the member presents its own certificate for all of its clients.
#[test]
fn certificate_of_a_grpc_gateway_is_not_a_user() {
    let authority = CertificateAuthority::new("clients");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let tls = authority.client(Some(&authority.certify("root")));
    block_on(async {
        for program in [Program::Reference, Program::Ringd] {
            let side = AuthEnabledServer::start(program, &files).await;
            let channel = side.channel(Some(&tls)).await;
            for (method, request) in [(Method::Range, KEY), (Method::Leader, ELECTION)] {
                assert_eq!(grpc(&channel, method, request, &[]).await, ADMITTED);
                let proxied = grpc(&channel, method, request, &[("grpcgateway-accept", "*/*")]).await;
                assert_eq!(proxied, "user name is empty", "{program:?} {method:?}");
            }
        }
    });
}
