//! Unknown peers and protocol violations: each gets the right status, or its connection is closed.

use super::member::{Member, MemberConfig, TestMemberCommand};
use super::{TICK, listener};
use raft::eraftpb::{Message, MessageType};
use ringd_log_core::peer_protocol::codec::{encode_heartbeat, encode_message};
use ringd_log_core::peer_protocol::wire;
use ringd_peers::limits::transport::SERVED_CONNECTIONS_MAX;
use ringd_state_machine::mvcc::watch::{ProgressHint, ProgressHintMessage};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use support::http::{HttpResponse, exchange, send_raw};
use support::wait;

pub const CLUSTER: u64 = 0xc1;
/// The IDs of the member under test, another member, and a removed one.
pub const OURS: u64 = 0xa1;
const OTHER: u64 = 0xa2;
const REMOVED: u64 = 0xa9;
const BOUND: Duration = Duration::from_secs(60);

/// Starts one member of a two-member cluster whose other peer URL is `other`.
fn member(other: String) -> (Member, String) {
    let (listener, url) = listener();
    let address = url.replace("http://", "");
    let setup = MemberConfig {
        id: OURS,
        cluster_id: CLUSTER,
        members: vec![(OURS, url), (OTHER, other)],
        removed: vec![REMOVED],
        tick: TICK,
    };
    (Member::start(setup, listener), address)
}

/// A URL on which nothing listens.
fn nowhere() -> String {
    let (listener, url) = listener();
    drop(listener);
    url
}

/// The log output of this test process so far.
fn logged() -> String {
    static LOG: OnceLock<Arc<Mutex<Vec<u8>>>> = OnceLock::new();
    struct Sink(Arc<Mutex<Vec<u8>>>);
    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let log = LOG.get_or_init(|| {
        let log = Arc::new(Mutex::new(Vec::new()));
        let sink = log.clone();
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || Sink(sink.clone()))
            .init();
        log
    });
    String::from_utf8_lossy(&log.lock().unwrap()).into_owned()
}

/// A peer request, with `fields` overriding the default headers.
pub fn request(line: &str, cluster: u64, fields: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let cluster = format!("{cluster:x}");
    let mut all = vec![
        ("Host", "peer"),
        ("X-Etcd-Cluster-ID", cluster.as_str()),
        ("X-Server-From", "77"),
        ("X-Server-Version", "3.7.5"),
        ("X-Min-Cluster-Version", "3.0.0"),
    ];
    for (name, value) in fields {
        all.retain(|(known, _)| known != name);
        all.push((name, value));
    }
    let length = body.len().to_string();
    if !body.is_empty() {
        all.push(("Content-Length", &length));
    }
    let mut text = format!("{line} HTTP/1.1\r\n");
    all.iter()
        .for_each(|(name, value)| text += &format!("{name}: {value}\r\n"));
    [text.as_bytes(), b"\r\n", body].concat()
}

fn send(address: &str, line: &str, fields: &[(&str, &str)], body: &[u8]) -> HttpResponse {
    let method = line.split(' ').next().expect("a method");
    send_raw(address, method, &request(line, CLUSTER, fields, body))
}

fn message(kind: MessageType, from: u64, to: u64) -> Message {
    let mut message = Message {
        from,
        to,
        term: 1,
        ..Message::default()
    };
    message.set_msg_type(kind);
    message
}

fn encoded(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::encode(message, &mut bytes).expect("an encodable message");
    bytes
}

#[test]
fn invalid_requests_get_etcd_errors() {
    logged();
    let (member, address) = member(nowhere());
    let text = |line, fields: &[(&str, &str)], body: &[u8]| {
        let answer = send(&address, line, fields, body);
        (answer.status, answer.body)
    };
    let error = |status: u16, text: &str| (status, format!("{text}\n"));
    let heartbeat = encoded(&message(MessageType::MsgHeartbeat, 0x77, OURS));
    assert_eq!(text("POST /raft", &[], &heartbeat), (204, String::new()));
    let wrong_cluster = [("X-Etcd-Cluster-ID", "c2")];
    let old = [("X-Server-Version", "2.3.0")];
    for line in ["POST /raft", "POST /raft/snapshot", "GET /raft/stream/message/a2"] {
        assert_eq!(
            text(line, &wrong_cluster, &[]),
            error(412, "cluster ID mismatch"),
            "{line}"
        );
        assert_eq!(text(line, &old, &[]), error(412, "incompatible version"), "{line}");
    }
    for line in ["GET /raft", "PUT /raft/snapshot", "POST /raft/stream/message/a2"] {
        assert_eq!(text(line, &[], &[]), error(405, "Method Not Allowed"), "{line}");
    }
    assert_eq!(
        text("GET /raft/stream/message/a9", &[], &[]),
        error(410, "removed member")
    );
    assert_eq!(
        text("GET /raft/stream/message/a2", &[], &[]),
        error(412, "to field mismatch")
    );
    member.wait("for all connections to close", |state| state.served == 0);
}

#[test]
fn invalid_messages_and_unknown_peers_are_rejected() {
    logged();
    let (member, address) = member(nowhere());
    let text = |line, fields: &[(&str, &str)], body: &[u8]| {
        let answer = send(&address, line, fields, body);
        (answer.status, answer.body)
    };
    let error = |status: u16, text: &str| (status, format!("{text}\n"));
    let unprocessed = error(500, "error processing raft message");
    let from = [("X-Server-From", "a9")];
    let wrong_cluster = [("X-Etcd-Cluster-ID", "c2")];
    send(&address, "POST /raft", &wrong_cluster, &[]);
    send(&address, "POST /raft", &[("X-Server-Version", "2.3.0")], &[]);
    let unknown = error(404, "error sender not found");
    let urls = [("X-PeerURLs", "http://10.0.0.9:2380,http://10.0.0.8:2380")];
    assert_eq!(text("GET /raft/stream/msgapp/a7", &urls, &[]), unknown);
    let learned = member
        .wait("for the peer's URLs", |state| !state.learned.is_empty())
        .learned;
    let urls = ["http://10.0.0.9:2380", "http://10.0.0.8:2380"].map(str::to_string);
    assert_eq!(learned, [(0xa7, urls.to_vec())]);
    let to_other = encoded(&message(MessageType::MsgHeartbeat, 0x77, OTHER));
    assert_eq!(text("POST /raft", &[], &to_other), unprocessed);
    let of_removed = encoded(&message(MessageType::MsgHeartbeat, REMOVED, OURS));
    assert_eq!(text("POST /raft", &from, &of_removed), unprocessed);
    let someone = encoded(&message(MessageType::MsgHeartbeat, 0x78, OURS));
    assert_eq!(
        text("POST /raft", &[], &someone),
        error(500, "error processing raft message")
    );
    assert_eq!(
        text("POST /raft", &[], b"garbage"),
        error(400, "error unmarshalling raft message")
    );
    let mut no_snapshot = Vec::new();
    encode_message(
        &message(MessageType::MsgHeartbeatResponse, 0x77, OURS),
        &mut no_snapshot,
    )
    .unwrap();
    assert_eq!(
        text("POST /raft/snapshot", &[], &no_snapshot),
        error(400, "wrong raft message type")
    );
    assert_eq!(send(&address, "POST /raft/snapshot", &[], &[0xff; 20]).status, 400);
    assert_eq!(send(&address, "GET /raft/probing", &[], &[]).status, 200);
    let log = logged();
    for reason in [
        "cluster `c2`",
        "version is `2.3.0`",
        "claims to be from 78",
        "was removed",
    ] {
        assert!(log.contains(reason), "{reason} in {log}");
    }
    // Repeated rejections are not logged again.
    for _ in 0..20 {
        send(&address, "POST /raft", &wrong_cluster, &[]);
    }
    let count = logged().matches("cluster `c2`").count();
    assert!(count <= log.matches("cluster `c2`").count() + 1, "{count} lines");
    member.wait("for all connections to close", |state| state.served == 0);
}

#[test]
fn bodies_are_bounded() {
    let (member, address) = member(nowhere());
    let huge = [("Content-Length", "100000000000")];
    assert_eq!(send(&address, "POST /raft", &huge, &[]).status, 413);
    let chunked = request("POST /raft", CLUSTER, &[("Transfer-Encoding", "chunked")], &[]);
    let announced = exchange(&address, &[&chunked[..], b"ffffffffff\r\n"].concat());
    assert!(
        announced.starts_with(b"HTTP/1.1 413"),
        "{}",
        String::from_utf8_lossy(&announced)
    );
    // A snapshot whose leading message announces a huge length.
    let mut envelope = (1u64 << 60).to_be_bytes().to_vec();
    envelope.extend_from_slice(&[0; 100]);
    let answer = send(&address, "POST /raft/snapshot", &[], &envelope);
    assert!(
        answer.status == 400 && answer.body.contains("exceeds the limit"),
        "{answer:?}"
    );
    // A snapshot whose database is truncated.
    let mut message = message(MessageType::MsgSnapshot, OTHER, OURS);
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (9, 1);
    *metadata.mut_conf_state() = (vec![OURS], vec![]).into();
    let mut body = Vec::new();
    encode_message(&message, &mut body).unwrap();
    let fields = [("Content-Length", "5000"), ("X-Server-From", "a2")];
    let mut cut = TcpStream::connect(&address).unwrap();
    let head = request("POST /raft/snapshot", CLUSTER, &fields, &[]);
    cut.write_all(&[&head[..], &body[..], &[7; 1000]].concat()).unwrap();
    cut.shutdown(std::net::Shutdown::Write).unwrap();
    let mut answer = String::new();
    cut.read_to_string(&mut answer).unwrap();
    assert!(
        answer.starts_with("HTTP/1.1 500") && answer.contains("failed to save KV snapshot"),
        "{answer}"
    );
    assert_eq!(member.counters.of(OTHER).snapshots_received.failed.get(), 1);
    member.wait("for all connections to close", |state| state.served == 0);
}

#[test]
fn idle_connections_time_out() {
    let (member, address) = member(nowhere());
    let began = Instant::now();
    let connect_and_send = |sent: &[u8]| {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        stream.write_all(sent).unwrap();
        stream
    };
    let nothing = connect_and_send(b"");
    let half = connect_and_send(b"POST /raft HTTP/1.1\r\nHost:");
    let body = connect_and_send(&request("POST /raft", CLUSTER, &[("Content-Length", "10")], &[]));
    for mut stream in [nothing, half, body] {
        let mut rest = Vec::new();
        // A connection reset also counts as a close.
        let _ = stream.read_to_end(&mut rest);
    }
    assert!(
        began.elapsed() >= Duration::from_secs(4),
        "ended after {:?}",
        began.elapsed()
    );
    member.wait("for all connections to close", |state| state.served == 0);
}

#[test]
fn new_stream_replaces_the_previous_one() {
    let (member, address) = member(nowhere());
    let open = || {
        let fields = [("X-Raft-To", "a1"), ("X-Server-From", "a2")];
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        let bytes = request("GET /raft/stream/message/a2", CLUSTER, &fields, &[]);
        stream.write_all(&bytes).unwrap();
        let mut head = [0; 15];
        stream.read_exact(&mut head).unwrap();
        assert_eq!(&head, b"HTTP/1.1 200 OK");
        stream
    };
    let mut first = open();
    let mut second = open();
    let mut rest = Vec::new();
    let _ = first.read_to_end(&mut rest);
    // The second peer stream stays open and carries raft votes and heartbeats.
    let mut some = [0; 200];
    second.read_exact(&mut some).unwrap();
    drop(second);
    member.wait("for all connections to close", |state| state.served == 0);
}

#[test]
fn progress_hints_are_written_only_to_a_stream_that_accepts_them() {
    let (member, address) = member(nowhere());
    let mark = b"hintmark";
    let revision = i64::from_be_bytes(*mark);
    let hints = ProgressHintMessage::Hints(vec![ProgressHint { prefix: 1, revision }]);
    // The peer is replaced by an etcd member in between.
    for accepts in ["later, progress-hints", "", "progress-hints"] {
        let fields = [
            ("X-Raft-To", "a1"),
            ("X-Server-From", "a2"),
            ("X-Ringd-Accepts", accepts),
        ];
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        let bytes = request("GET /raft/stream/message/a2", CLUSTER, &fields, &[]);
        stream.write_all(&bytes).unwrap();
        // The stream also carries the member's votes, so it never falls silent.
        let mut received = [0; 400];
        for part in received.chunks_mut(25) {
            member.send(TestMemberCommand::ProgressHints(OTHER, hints.clone()));
            stream.read_exact(part).unwrap();
        }
        let has_hint = received.windows(mark.len()).any(|bytes| bytes == mark);
        assert_eq!(has_hint, !accepts.is_empty(), "accepts {accepts:?}");
    }
}

/// Unfinished peer requests beyond the connection limit lock no member out: the oldest are closed, and raft message
/// streams never are.
#[test]
fn unfinished_requests_do_not_lock_members_out() {
    let (member, address) = member(nowhere());
    let open = |line: &str, fields: &[(&str, &str)]| {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        stream.write_all(&request(line, CLUSTER, fields, &[])).unwrap();
        stream
    };
    let begins = |stream: &mut TcpStream| {
        let mut head = [0; 15];
        stream.read_exact(&mut head).unwrap();
        assert_eq!(&head, b"HTTP/1.1 200 OK");
    };
    let to_us = [("X-Raft-To", "a1"), ("X-Server-From", "a2")];
    let mut early = open("GET /raft/stream/msgapp/a2", &to_us);
    begins(&mut early);
    let requests = 0..SERVED_CONNECTIONS_MAX + 20;
    let unfinished: Vec<TcpStream> = requests
        .map(|_| open("POST /raft", &[("Content-Length", "1000000")]))
        .collect();
    let mut late = open("GET /raft/stream/message/a2", &to_us);
    begins(&mut late);
    let mut some = [0; 8];
    early.read_exact(&mut some).expect("the stream stays open");
    drop((early, late, unfinished));
    member.wait("for all connections to close", |state| state.served == 0);
}

fn read_request_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && matches!(stream.read(&mut byte), Ok(1)) {
        head.push(byte[0]);
    }
    String::from_utf8_lossy(&head).into_owned()
}

/// A mock peer that responds to each request with the result of `answer`. Returns its URL and a request counter.
fn mock_peer(answer: impl Fn(&str) -> Vec<u8> + Send + 'static) -> (String, Arc<AtomicUsize>) {
    let (listener, url): (TcpListener, _) = listener();
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    std::thread::spawn(move || {
        let mut kept = Vec::new();
        while let Ok((mut stream, _)) = listener.accept() {
            let head = read_request_head(&mut stream);
            let _ = stream.write_all(&answer(&head));
            counted.fetch_add(1, Ordering::SeqCst);
            kept.push(stream);
            // This mock peer keeps recent connections open after responding, so that the member has to close them.
            if kept.len() > 16 {
                kept.clear();
            }
        }
    });
    (url, count)
}

fn stream_of(chunk: &[u8]) -> Vec<u8> {
    let head = "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.5\r\nTransfer-Encoding: chunked\r\n\r\n";
    let size = format!("{:x}\r\n", chunk.len());
    [head.as_bytes(), size.as_bytes(), chunk, b"\r\n"].concat()
}

#[test]
fn streams_that_break_are_dialed_again() {
    logged();
    let huge = u64::MAX.to_be_bytes();
    let garbage = [9u8; 100];
    let answers: [(&str, Vec<u8>); 6] = [
        ("exceeds the limit", stream_of(&[&[2][..], &huge].concat())),
        ("", stream_of(&garbage)),
        ("invalid status line or headers", b"SSH-2.0-none\r\n\r\n".to_vec()),
        (
            "does not support this stream type",
            b"HTTP/1.1 200 OK\r\nX-Server-Version: 2.0.0\r\n\r\n".to_vec(),
        ),
        ("cluster ID mismatch", answer(412, "cluster ID mismatch\n")),
        ("status 500", answer(500, "no\n")),
    ];
    for (reason, bytes) in answers {
        let (url, count) = mock_peer(move |_| bytes.clone());
        let (member, _) = member(url);
        wait::until(&format!("redials after {reason}"), || count.load(Ordering::SeqCst) >= 6);
        assert!(logged().contains(reason), "{reason} was not logged");
        drop(member);
    }
    let lines = logged();
    let lines = lines
        .lines()
        .filter(|line| line.contains("does not support this stream type"));
    assert!(lines.count() <= 4, "the same reason is logged repeatedly");
}

fn answer(status: u16, text: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{text}", text.len()).into_bytes()
}

#[test]
fn truncated_or_silent_stream_is_dialed_again() {
    // The mock peer sends half a message on one stream and a heartbeat on the other, then goes silent.
    let (url, count) = mock_peer(|head| {
        let mut chunk = vec![0, 0, 0, 0, 0, 0, 0, 9, 8];
        if head.contains("/message/") {
            chunk.clear();
            encode_heartbeat(&mut chunk);
        } else if head.contains("/msgapp/") {
            chunk = vec![0, 1, 0, 0];
        }
        stream_of(&chunk)
    });
    let began = Instant::now();
    let (member, _) = member(url);
    member.wait("for the peer to be active", |state| state.active == 1);
    while count.load(Ordering::SeqCst) < 20 && began.elapsed() < Duration::from_secs(4) {
        std::thread::sleep(Duration::from_millis(5));
    }
    member.wait("for the streams to time out", |state| {
        state.active == 0 || began.elapsed() > Duration::from_secs(8)
    });
    assert!(
        began.elapsed() >= Duration::from_secs(4),
        "timed out after {:?}",
        began.elapsed()
    );
}

/// A peer whose host has failed sends neither data nor a FIN, so only the member's read timeout can end the stream.
#[test]
fn half_open_stream_is_closed_and_dialed_again() {
    let (peer, url) = listener();
    let (_member, _) = member(url);
    let accept_message_stream = || {
        let until = Instant::now() + BOUND;
        loop {
            // Probes keep arriving, so this does not block for long.
            let (mut stream, _) = peer.accept().expect("a connection");
            if read_request_head(&mut stream).contains("/stream/message/") {
                return stream;
            }
            assert!(Instant::now() < until, "the stream was not dialed");
        }
    };
    let mut stream = accept_message_stream();
    let mut heartbeat = Vec::new();
    encode_heartbeat(&mut heartbeat);
    stream.write_all(&stream_of(&heartbeat)).expect("a heartbeat is sent");
    stream.set_read_timeout(Some(BOUND)).expect("a timeout");
    let end = stream.read(&mut [0]).map_err(|error| error.kind());
    assert!(
        matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)),
        "{end:?}"
    );
    drop(accept_message_stream());
}

/// A member that learns from a peer that it was removed reports this only once.
#[test]
fn removal_is_reported_once() {
    let (url, count) = mock_peer(|_| {
        let head = format!("HTTP/1.1 410 Gone\r\nX-Etcd-Cluster-Id: {CLUSTER:x}\r\nContent-Length: 15");
        format!("{head}\r\n\r\nremoved member\n").into_bytes()
    });
    let (member, _) = member(url);
    let state = member.wait("for the removal notice", |state| !state.removed_by.is_empty());
    assert_eq!(state.removed_by, [OTHER]);
    wait::until("redials", || count.load(Ordering::SeqCst) >= 6);
    assert_eq!(member.state().removed_by.len(), 1);
    member.send(TestMemberCommand::Propose(Vec::new()));
}

/// Unknown peers that announce their URLs evict each other, so their memory use is bounded.
#[test]
fn urls_of_many_unknown_peers_are_reported() {
    let (member, address) = member(nowhere());
    let fields = [("X-PeerURLs", "http://10.0.0.9:2380")];
    for id in 0x100..0x140 {
        let line = format!("GET /raft/stream/message/{id:x}");
        assert_eq!(send(&address, &line, &fields, &[]).status, 404);
    }
    let state = member.wait("for the peers' URLs", |state| state.learned.len() == 0x40);
    assert_eq!(state.learned.last().map(|(id, _)| *id), Some(0x13f));
}
