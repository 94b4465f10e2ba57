//! Floods of things that clients hold open. The member stays within its memory, and serves its other clients.

use crate::hostile::bytes::{call, connect, unary};
use prost::Message;
use ringd_proto::v3electionpb::LeaderRequest;
use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};
use support::frames::{self, RawConnection};
use support::server::Server;
use support::{confined, etcd, grpc};

/// The budget, and the memory outside it.
const MEMORY_MAX: u64 = (64 + 48) << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `flood`, and keeps what it returns open while an earlier client, a new client and a probe are served.
fn survives<T>(flood: impl FnOnce(&Server) -> T) {
    let server = Server::subject_of_fixed_size("64MiB", &["--unsafe-no-fsync"]);
    let mut watcher = connect(&server);
    assert!(exchange(&mut watcher, &create_watch(1, "key")));
    let _held = flood(&server);
    let probe = server.http_get("/livez").expect("a response");
    assert!(probe.starts_with("HTTP/1.1 200"), "{probe}");
    server.with_channel(async |channel| {
        let mut watch = channel.watch(etcd::watch("key")).await;
        assert!(!watch.watch_response().await.canceled);
        channel.put("key", "awaited").await;
        assert_eq!(watch.watch_response().await.events.len(), 1);
    });
    let deadline = Instant::now() + TIMEOUT;
    let mut next = || watcher.next(deadline).expect("an open connection").expect("an event");
    while !next().payload.windows(7).any(|bytes| bytes == b"awaited") {}
    let peak = server.usage().peak_resident_bytes;
    println!("peak memory {} MiB", peak >> 20);
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

/// Sends frames, and waits until the server has handled them. Returns false if it has closed the connection.
fn exchange(raw: &mut RawConnection, bytes: &[u8]) -> bool {
    if raw
        .send(&[bytes, &frames::frame(frames::SETTINGS, 0, 0, b"")].concat())
        .is_err()
    {
        return false;
    }
    let deadline = Instant::now() + TIMEOUT;
    while let Ok(frame) = raw.next(deadline) {
        let frame = frame.expect("an acknowledgement");
        if (frame.kind, frame.flags) == (frames::SETTINGS, frames::ACK) {
            return true;
        }
    }
    false
}

fn create_watch(stream: u32, key: &str) -> Vec<u8> {
    let head = frames::header_frames(stream, &call(etcd::WATCH), false);
    let message = grpc::frame(&etcd::create_watch(etcd::watch(key)).encode_to_vec());
    [head, frames::frame(frames::DATA, 0, stream, &message)].concat()
}

/// Opens a connection, and sends what `frames_of` returns for each of `count` stream IDs.
fn flood(server: &Server, count: u32, frames_of: impl Fn(u32) -> Vec<u8>) -> RawConnection {
    let mut raw = connect(server);
    let window = frames::frame(frames::WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
    let settings = frames::frame(frames::SETTINGS, 0, 0, &[0, 4, 64, 0, 0, 0]);
    // The preface and these settings are acknowledged too, so it takes two empty exchanges to catch up at the end.
    let mut is_open = exchange(&mut raw, &[window, settings].concat());
    let streams = Vec::from_iter((0..count).map(|number| 2 * number + 1));
    for streams in streams.chunks(500).chain([&[][..]; 2]) {
        let bytes = Vec::from_iter(streams.iter().map(|stream| frames_of(*stream)));
        is_open = is_open && exchange(&mut raw, &bytes.concat());
    }
    raw
}

fn empty_streams(server: &Server, count: u32, path: &str) -> RawConnection {
    let block = frames::header_block(&call(path));
    flood(server, count, |stream| {
        frames::frame(frames::HEADERS, frames::END_HEADERS, stream, &block)
    })
}

#[test]
fn empty_watch_streams_are_bounded_for_the_member() {
    survives(|server| [(); 6].map(|()| empty_streams(server, 50_000, etcd::WATCH)));
}

#[test]
fn other_calls_without_a_request_are_bounded_for_the_member() {
    let paths = [
        etcd::LEASE_KEEP_ALIVE,
        etcd::PUT,
        etcd::SNAPSHOT,
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    ];
    survives(|server| paths.map(|path| empty_streams(server, 40_000, path)));
}

#[test]
fn streams_on_many_small_connections_are_bounded_for_the_member() {
    survives(|server| [(); 300].map(|()| empty_streams(server, 400, etcd::WATCH)));
}

#[test]
fn observers_are_bounded_for_the_member() {
    let name = "e".repeat(500).into();
    let request = LeaderRequest { name }.encode_to_vec();
    survives(|server| [(); 2].map(|()| flood(server, 10_000, |stream| unary(stream, etcd::OBSERVE, &request))));
}

#[test]
fn watches_with_their_keys_are_bounded_for_the_member() {
    let watch = |stream| create_watch(stream, &format!("{stream:01000}"));
    survives(|server| [(); 3].map(|()| flood(server, 15_000, watch)));
}

#[test]
fn metadata_is_bounded_for_the_member() {
    let with_token = |stream: u32| {
        let token = stream.to_string() + &"x".repeat(30_000);
        let fields = [call(etcd::WATCH), vec![(b"token", token.as_bytes())]].concat();
        frames::header_frames(stream, &fields, false)
    };
    survives(|server| [(); 6].map(|()| flood(server, 1000, with_token)));
}

#[test]
fn connections_with_unfinished_heads_or_json_streams_are_bounded_for_the_member() {
    confined::raise_descriptor_limit();
    let token = "x".repeat(60_000);
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nAuthorization: {token}\r\n");
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let whole = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    survives(|server| {
        let open = |request: &String| {
            let mut socket = TcpStream::connect(server.address()).expect("a connection");
            // The server may close the connection.
            let _ = socket.write_all(request.as_bytes());
            socket
        };
        let sockets = Vec::from_iter([&head, &whole].into_iter().cycle().take(1500).map(open));
        // A probe that arrives amid the flood from the same address is as new as the flood's connections. One can
        // pass between two rounds of closing, so only a second of successes shows that the flood has been read.
        let passes = |_| {
            std::thread::sleep(Duration::from_millis(20));
            server
                .http_get("/livez")
                .is_ok_and(|probe| probe.starts_with("HTTP/1.1 200"))
        };
        support::wait::until("the flood has been read", || (0..50).all(passes));
        sockets
    });
}
