//! Input below the level of calls that must not stop a member: TLS closures, and requests to the peer port.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use ringd_log_core::peer_protocol::wire;
use rustls::{ClientConfig, ClientConnection, ProtocolVersion, StreamOwned};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::server::{Program, Server};
use support::{frames, http, wait};

/// A warning alert with the description close_notify, in plaintext.
const PLAIN_CLOSE_NOTIFY: [u8; 7] = [21, 3, 3, 0, 2, 1, 0];

/// When the client sends close_notify.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    AfterHello,
    /// With the last bytes of its handshake. In TLS 1.2, that needs a resumed session.
    WithFinished,
    WithRequest,
    AfterResponse,
}

/// A member with mutual TLS on both ports, and its client.
fn start_with_tls(flags: &[&str]) -> (Server, Arc<ClientConfig>, TlsFiles) {
    let authority = CertificateAuthority::new("trusted");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let tls = [files.for_clients(), files.for_peers()].concat();
    let server = Server::start(Program::Ringd, &[&as_args(&tls), flags, &["--cores=1"]].concat());
    (server, authority.client(Some(&authority.certify("client"))), files)
}

fn connect(address: &str, client: &Arc<ClientConfig>) -> StreamOwned<ClientConnection, TcpStream> {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let host = socket.peer_addr().unwrap().ip().into();
    StreamOwned::new(ClientConnection::new(client.clone(), host).unwrap(), socket)
}

fn take_output(session: &mut ClientConnection) -> Vec<u8> {
    let mut output = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut output).unwrap();
    }
    output
}

/// Sends close_notify and 8 KB in one write, and waits until the member closes the connection.
fn close_and_go_on(stream: &mut StreamOwned<ClientConnection, TcpStream>, moment: Moment, request: &[u8]) {
    while moment != Moment::AfterHello && stream.conn.is_handshaking() {
        stream.sock.write_all(&take_output(&mut stream.conn)).unwrap();
        assert_ne!(stream.conn.read_tls(&mut stream.sock).unwrap(), 0);
        stream.conn.process_new_packets().unwrap();
    }
    if matches!(moment, Moment::WithRequest | Moment::AfterResponse) {
        stream.conn.writer().write_all(request).unwrap();
    }
    if moment == Moment::AfterResponse {
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
    let mut output = take_output(&mut stream.conn);
    if moment == Moment::AfterHello {
        output.extend(PLAIN_CLOSE_NOTIFY);
    } else {
        stream.conn.send_close_notify();
        output.extend(take_output(&mut stream.conn));
    }
    output.extend([0; 8 << 10]);
    stream.sock.write_all(&output).unwrap();
    if let Err(error) = stream.sock.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{moment:?}");
    }
}

fn survives_bytes_after_close_notify(driver: &str) {
    use Moment::*;
    for (flag, version) in [
        ("--tls-max-version=TLS1.2", ProtocolVersion::TLSv1_2),
        ("--tls-min-version=TLS1.3", ProtocolVersion::TLSv1_3),
    ] {
        let (server, client, _files) = start_with_tls(&[driver, flag]);
        for (address, path) in [(server.address(), "/livez"), (server.peer_address(), "/raft/probing")] {
            let request = format!("GET {path} HTTP/1.1\r\nHost: member\r\n\r\n");
            for moment in [AfterHello, AfterResponse, WithFinished, WithRequest] {
                let mut stream = connect(&address, &client);
                close_and_go_on(&mut stream, moment, request.as_bytes());
                assert!(moment == AfterHello || stream.conn.protocol_version() == Some(version));
                assert_eq!(
                    http::status_with_tls(&address, &client, path).unwrap(),
                    "HTTP/1.1 200 OK"
                );
            }
        }
    }
}

#[test]
fn bytes_after_close_notify_end_only_their_connection() {
    survives_bytes_after_close_notify("--io-driver=auto");
}

#[test]
fn bytes_after_close_notify_end_only_their_connection_with_epoll() {
    survives_bytes_after_close_notify("--io-driver=epoll");
}

/// The log core reads these streams.
#[test]
fn bytes_after_close_notify_end_only_their_peer_stream() {
    let authority = CertificateAuthority::new("peers");
    let files = TlsFiles::of(&authority, &authority.certify("peer"));
    let server = Server::start(Program::Ringd, &as_args(&files.for_peers()));
    let absent = Server::prepare(Program::Ringd, &[]);
    let add = support::etcd::add_member(absent.peer_url(), true);
    let added: ringd_proto::etcdserverpb::MemberAddResponse = server.call(support::etcd::MEMBER_ADD, &add);
    let (header, learner) = (added.header.unwrap(), format!("{:x}", added.member.unwrap().id));
    let line = format!("GET /raft/stream/message/{learner}");
    let rest = format!("X-Raft-To: {:x}\r\n\r\n", header.member_id);
    let request = http::peer_request(&line, &learner, &format!("{:x}", header.cluster_id), "3.7.0", &rest);
    wait::until("the transport knows the learner", || {
        server.log().contains("peer is unreachable")
    });
    let client = authority.client(Some(&authority.certify("learner")));
    close_and_go_on(
        &mut connect(&server.peer_address(), &client),
        Moment::AfterResponse,
        &request,
    );
    server.put("a", "1");
}

/// The status of a request to the peer port, from member 7.
fn peer_status(server: &Server, line: &str, body: &[u8]) -> u16 {
    let header = server.with_channel(async |channel| channel.status().await.header.unwrap());
    let length = format!("Connection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    let head = http::peer_request(line, "7", &format!("{:x}", header.cluster_id), "3.7.0", &length);
    http::send_raw(&server.peer_address(), "POST", &[&head, body].concat()).status
}

#[test]
fn nested_groups_in_a_lease_request_are_refused() {
    let server = Server::start(Program::Ringd, &[]);
    for line in ["POST /leases", "POST /leases/internal", "POST /ringd/leases"] {
        assert_eq!(peer_status(&server, line, &[0x7b; 65_000]), 400, "{line}");
    }
    server.put("a", "1");
}

#[test]
fn long_request_for_a_hash_is_refused_unparsed() {
    let server = Server::start(Program::Ringd, &[]);
    let status = |objects| {
        let body = format!(r#"{{"revision":1,"other":[{}0]}}"#, r#"{"":0},"#.repeat(objects));
        peer_status(&server, "GET /members/hashkv", body.as_bytes())
    };
    assert_eq!([status(1), status(10_000)], [200, 413]);
}

/// Posts the raft message that `complete` fills in, which the member must reject for this `reason`.
fn rejects(kind: MessageType, reason: &str, complete: impl FnOnce(&mut Message)) {
    let mut server = Server::start(Program::Ringd, &[]);
    let mut message = Message {
        msg_type: kind as i32,
        from: 7,
        to: server.with_channel(async |channel| channel.status().await.header.unwrap().member_id),
        ..Message::default()
    };
    complete(&mut message);
    let mut body = Vec::new();
    wire::encode(&message, &mut body).unwrap();
    assert_eq!(peer_status(&server, "POST /raft", &body), 204);
    wait::until("the message is handled", || {
        server.log().contains(reason) || !server.is_running()
    });
    assert_eq!(server.put("a", "1"), 2);
}

#[test]
fn snapshot_message_without_a_database_is_rejected() {
    rejects(MessageType::MsgSnapshot, "without its database", |message| {
        let voters = vec![message.from, message.to];
        message.term = 9;
        let metadata = message.mut_snapshot().mut_metadata();
        metadata.index = 100;
        metadata.term = 9;
        metadata.mut_conf_state().voters = voters;
    });
}

#[test]
fn forwarded_proposal_that_cannot_be_decoded_is_rejected() {
    rejects(MessageType::MsgPropose, "malformed request", |message| {
        let data = vec![0xff; 2].into();
        message.entries.push(Entry {
            data,
            ..Entry::default()
        });
    });
}

#[test]
fn forwarded_membership_change_without_a_member_is_rejected() {
    rejects(MessageType::MsgPropose, "malformed request", |message| {
        let change = wire::ConfChange {
            node_id: 9,
            context: "{".into(),
            ..Default::default()
        };
        let mut data = Vec::new();
        change.encode(&mut data);
        message.entries.push(Entry {
            entry_type: EntryType::EntryConfChange as i32,
            data: data.into(),
            ..Entry::default()
        });
    });
}

#[test]
fn burst_of_scrapes_on_one_connection_is_refused_in_part() {
    let (server, client, _files) = start_with_tls(&[]);
    let mut output = [frames::PREFACE, &frames::frame(frames::SETTINGS, 0, 0, b"")].concat();
    for id in (1..1000).step_by(2) {
        let flags = frames::END_HEADERS | frames::END_STREAM;
        output.extend(frames::frame(frames::HEADERS, flags, id, b"\x82\x87\x04\x08/metrics"));
    }
    let mut stream = connect(&server.address(), &client);
    stream.write_all(&output).unwrap();
    let mut received = Vec::new();
    stream.take(32 << 10).read_to_end(&mut received).unwrap();
    assert!(String::from_utf8_lossy(&received).contains("too many scrapes in flight"));
    wait::until("a scrape succeeds", || {
        server.http_body("/metrics").unwrap().contains("etcd_server_has_leader")
    });
}
