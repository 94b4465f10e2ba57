//! The HTTP endpoints on `--listen-peer-urls`, also compared with etcd response by response.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use support::http::request;
use support::server::{Program, Server};
use support::wait;

#[test]
fn client_port_serves_no_member_list_and_peer_port_no_grpc() {
    let server = Server::start(Program::Ringd, &[]);
    let peers = server.peer_address();
    assert_eq!(request(&server.address(), "GET", "/members").status, 404);
    support::block_on(async {
        let put = support::etcd::put("a", "b");
        let channel = support::grpc::Channel::connect(&peers).await.expect("a connection");
        let refused = channel.call::<ringd_proto::etcdserverpb::PutResponse>(support::etcd::PUT, &put);
        assert!(refused.await.is_err());
    });
}

/// Waits until one line of the server's log contains all `fragments`.
fn wait_for_line(server: &Server, fragments: &[&str]) {
    let is_match = |line: &str| fragments.iter().all(|fragment| line.contains(fragment));
    wait::until(&fragments.join(", "), || server.log().lines().any(is_match));
}

/// The log distinguishes an unreachable peer from one that responds but does not know this member.
#[test]
fn rejecting_peer_is_distinguished_from_unreachable_peer() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let other = listener.local_addr().expect("its address");
    let ends = Arc::new(AtomicBool::new(false));
    let refusing = std::thread::spawn({
        let ends = ends.clone();
        move || {
            for stream in listener.incoming().take_while(|_| !ends.load(Ordering::SeqCst)) {
                let mut stream = stream.expect("a connection");
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            }
        }
    });
    let mut server = Server::prepare(Program::Ringd, &["--cores=1", "--memory-budget=64MiB"]);
    server.set_initial_cluster(
        "one",
        format!("one=http://{},two=http://{other}", server.peer_address()),
        false,
    );
    let started = Instant::now();
    server.spawn().expect("it starts");
    wait_for_line(
        &server,
        &[
            "peer is reachable but rejects this member",
            "peer does not know this member",
        ],
    );
    assert!(
        started.elapsed().as_secs() >= 3,
        "a joining peer gets time to learn the members"
    );
    ends.store(true, Ordering::SeqCst);
    let _ = TcpStream::connect(other);
    refusing.join().expect("it ends");
    wait_for_line(&server, &["peer is unreachable", "failed to connect to"]);
}

/// A joining member accepts messages, but rejects streams until it has learned the membership.
#[test]
fn peer_that_accepts_messages_stays_active() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let other = listener.local_addr().expect("its address");
    let mut server = Server::prepare(Program::Ringd, &["--cores=1", "--memory-budget=64MiB"]);
    server.set_initial_cluster(
        "one",
        format!("one=http://{},two=http://{other}", server.peer_address()),
        false,
    );
    server.spawn().expect("it starts");
    let (mut accepted, mut refused) = (0, 0);
    while refused < 5 {
        let (mut stream, _) = listener.accept().expect("a connection");
        let mut request = [0; 4096];
        let mut length = 0;
        while !is_complete(&request[..length]) {
            let read = stream.read(&mut request[length..]).expect("a request");
            assert!(read > 0, "the connection closed mid-request");
            length += read;
        }
        let status = if request.starts_with(b"POST /raft ") {
            accepted += 1;
            "204 No Content"
        } else {
            refused += u32::from(accepted > 0);
            "404 Not Found"
        };
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        stream.write_all(answer.as_bytes()).expect("it is answered");
    }
    assert!(!server.log().contains("peer became inactive"), "{}", server.log());
}

/// Whether the request has arrived completely, including its body.
fn is_complete(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    let Some((head, _)) = text.split_once("\r\n\r\n") else {
        return false;
    };
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let length: usize = length.map_or(0, |length| length.parse().expect("a number"));
    request.len() >= head.len() + 4 + length
}

#[test]
fn peer_endpoints_match_etcd() {
    let [ours, theirs] = [Program::Ringd, Program::Reference].map(|program| Server::start(program, &[]));
    for target in [
        "/version",
        "/members",
        "/members?a=b",
        "/members/",
        "/downgrade/enabled",
        "/downgrade/enabled/",
        "//members",
        "/a/../version",
        "/health",
        "/livez",
        "/readyz",
        "/metrics",
        "/",
        "/v2/keys",
        "/v3/kv/range",
    ] {
        for method in ["GET", "POST", "PUT", "OPTIONS", "HEAD"] {
            let [ours, theirs] =
                [&ours, &theirs].map(|server| request(&server.peer_address(), method, target).comparable());
            assert_eq!(ours, theirs, "{method} {target}");
        }
    }
}

/// Sends the requests that followers forward to the leader as raw HTTP, and compares the responses with etcd's.
#[test]
fn forwarded_request_endpoints_match_etcd() {
    use prost::Message;
    use ringd_proto::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    };
    use ringd_proto::leasepb::LeaseInternalRequest;

    let servers = [Program::Ringd, Program::Reference].map(|program| Server::start(program, &[]));
    for server in &servers {
        server.with_channel(async |channel| {
            let request = LeaseGrantRequest { ttl: 90, id: 5 };
            let granted = channel
                .call::<LeaseGrantResponse>(support::etcd::LEASE_GRANT, &request)
                .await;
            assert_eq!(granted.map(|granted| granted.id), Ok(5));
        });
    }
    let renew = |id| LeaseKeepAliveRequest { id }.encode_to_vec();
    let left = |id, keys| {
        let request = Some(LeaseTimeToLiveRequest { id, keys });
        LeaseInternalRequest {
            lease_time_to_live_request: request,
        }
        .encode_to_vec()
    };
    let cases: [(&str, &str, Vec<u8>); 14] = [
        ("POST", "/leases", renew(5)),
        ("POST", "/leases", renew(6)),
        ("POST", "/leases", vec![0xff]),
        ("POST", "/leases", vec![0; 70_000]),
        ("GET", "/leases", vec![]),
        ("POST", "/leases/internal", left(6, false)),
        ("POST", "/leases/internal", vec![0xff]),
        ("PUT", "/leases/internal", vec![]),
        ("POST", "/leases/other", vec![]),
        ("POST", "/members/promote/12", vec![]),
        ("POST", "/members/promote/x", vec![]),
        ("POST", "/members/promote/-1", vec![]),
        ("POST", "/members/promote/", vec![]),
        ("GET", "/members/promote/12", vec![]),
    ];
    let mut differences = Vec::new();
    for (method, target, body) in cases {
        let [ours, theirs] = [&servers[0], &servers[1]].map(|server| {
            let address = server.peer_address();
            let length = body.len();
            let mut request = format!(
                "{method} {target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
            )
            .into_bytes();
            request.extend_from_slice(&body);
            support::http::send_raw(&address, method, &request).comparable()
        });
        if ours != theirs {
            let length = body.len();
            differences.push(format!(
                "{method} {target} with {length} bytes:\n ours   {ours:?}\n theirs {theirs:?}"
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
