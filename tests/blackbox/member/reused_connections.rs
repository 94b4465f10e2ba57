//! Each request is routed by itself, whatever a proxy has sent on the same connection before.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::server::{Program, Server};
use support::{http, wait};

const PEER_PATHS: [&str; 7] = [
    "/raft/probing",
    "/version",
    "/members",
    "/raft",
    "/leases",
    "/raft/stream/message/1",
    "/health",
];
const CLIENT_PATHS: [&str; 6] = [
    "/livez",
    "/raft/probing",
    "/version",
    "/v3/kv/range",
    "/members",
    "/health",
];

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

fn connect(address: &str) -> BufReader<TcpStream> {
    let socket = TcpStream::connect(address).expect("a connection");
    socket.set_read_timeout(Some(wait::LIMIT)).expect("a timeout");
    BufReader::new(socket)
}

fn send(connection: &mut BufReader<TcpStream>, text: &str) {
    connection
        .get_mut()
        .write_all(text.as_bytes())
        .expect("an open connection");
}

/// Consumes a response, and returns its status.
fn status(connection: &mut impl BufRead) -> u16 {
    let lines = connection.lines().map(|line| line.expect("a response"));
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    connection
        .read_exact(&mut vec![0; length.expect("a length")])
        .expect("a body");
    head[0][9..12].parse().expect("a status")
}

/// Sends each pair of paths on one connection, one by one and then pipelined.
fn check_every_order(address: &str, paths: &[&str]) {
    let alone = Vec::from_iter(
        paths
            .iter()
            .map(|path| (*path, http::request(address, "GET", path).status)),
    );
    let pairs = alone
        .iter()
        .flat_map(|first| alone.iter().flat_map(move |second| [first, second]));
    let mut connection = connect(address);
    for (path, expected) in pairs.clone() {
        send(&mut connection, &get(path));
        assert_eq!(status(&mut connection), *expected, "{path}");
    }
    send(
        &mut connection,
        &String::from_iter(pairs.clone().map(|(path, _)| get(path))),
    );
    for (path, expected) in pairs {
        assert_eq!(status(&mut connection), *expected, "{path}, pipelined");
    }
}

#[test]
fn peer_and_client_ports_route_requests_in_any_order() {
    let server = Server::start(Program::Ringd, &[]);
    check_every_order(&server.address(), &CLIENT_PATHS);
    check_every_order(&server.peer_address(), &PEER_PATHS);
}

#[test]
fn metrics_port_and_peer_port_with_tls_route_each_request() {
    let authority = CertificateAuthority::new("CA");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let server = Server::start(
        Program::Ringd,
        &[as_args(&files.for_clients()), as_args(&files.for_peers())].concat(),
    );
    check_every_order(&server.plain_address(), &CLIENT_PATHS);
    let requests = ["/raft/probing", "/members", "/raft/probing"].map(get).concat() + "GET /version HTTP/1.0\r\n\r\n";
    let client = authority.client(Some(&authority.certify("peer")));
    let responses = http::response_with_tls(&server.peer_address(), &client, &requests);
    assert_eq!(responses.matches("200 OK").count(), 4, "{responses}");
}

#[test]
fn body_limit_of_a_raft_message_does_not_outlast_it() {
    let server = Server::start(Program::Ringd, &[]);
    let members = http::request(&server.peer_address(), "GET", "/members");
    let cluster = members.field("x-etcd-cluster-id").expect("an ID");
    let malformed = http::peer_request("POST /raft", "1", cluster, "3.7.0", "Content-Length: 1\r\n\r\nx");
    let mut connection = connect(&server.peer_address());
    send(&mut connection, &String::from_utf8_lossy(&malformed));
    assert_eq!(status(&mut connection), 400);
    send(
        &mut connection,
        "POST /leases HTTP/1.1\r\nHost: peer\r\nContent-Length: 30000000\r\n\r\n",
    );
    assert_eq!(status(&mut connection), 413);
}

/// Otherwise the peer would reuse it after a firewall has forgotten it.
#[test]
fn idle_connection_is_closed_on_the_peer_port_only() {
    let server = Server::subject(&[]);
    let [mut client, mut peer] = [server.address(), server.peer_address()].map(|address| connect(&address));
    for connection in [&mut client, &mut peer] {
        send(connection, &get("/version"));
        assert_eq!(status(connection), 200);
    }
    assert_eq!(peer.read(&mut [0]).expect("a close"), 0);
    send(&mut client, &get("/version"));
    assert_eq!(status(&mut client), 200);
}
