//! Large requests that together exceed the memory for partly received ones get backpressure, and none fails.

use crate::hostile::bytes::{call, connect};
use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::frames::{self, Frame, RawConnection};
use support::server::{Program, Server};
use support::{block_on, confined, etcd, grpc, wait};

/// Keeps queued writes from timing out on a loaded machine.
pub const LONG_TIMEOUT: &str = "--election-timeout=20000";
const SMALLEST: [&str; 2] = ["--cores=1", "--memory-budget=64MiB"];
const FRAME_BYTES: i64 = 16_384;
const DEFAULT_WINDOW: i64 = 65_535;

/// Sends as grpc-go does: one frame of each stream in turn, as far as the flow control windows allow.
struct InterleavingClient {
    raw: RawConnection,
    connection_window: i64,
    initial_window: i64,
    /// Each open call's unsent bytes, and its window relative to the initial one.
    calls: BTreeMap<u32, (Bytes, i64)>,
    last_sent: u32,
}

impl InterleavingClient {
    fn start(server: &Server, puts: u32, message: &Bytes) -> Self {
        let mut raw = connect(server);
        raw.socket().set_write_timeout(Some(wait::LIMIT)).expect("a timeout");
        let more = frames::frame(frames::WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]);
        raw.send(&more).expect("a socket write");
        let calls = (0..puts).map(|number| 2 * number + 1).map(|stream| {
            raw.headers(stream, &call(etcd::PUT), false).expect("a call");
            (stream, (message.clone(), 0))
        });
        Self {
            calls: calls.collect(),
            raw,
            connection_window: DEFAULT_WINDOW,
            initial_window: DEFAULT_WINDOW,
            last_sent: 0,
        }
    }

    /// Reads only when it cannot send, as if the round trip were long.
    fn finish(self) {
        self.finish_paced(|_| FRAME_BYTES);
    }

    /// `pace` gets the unsent bytes of the first call before each frame, and returns the frame's largest length.
    fn finish_paced(mut self, pace: impl Fn(usize) -> i64) {
        while !self.calls.is_empty() {
            while self.send_frame(pace(self.calls.values().next().map_or(0, |(rest, _)| rest.len()))) {}
            let frame = self.raw.next(Instant::now() + wait::LIMIT).expect("an open connection");
            self.handle(&frame.expect("no deadlock"));
        }
    }

    fn send_frame(&mut self, length_max: i64) -> bool {
        let in_turn = (self.calls.range(self.last_sent + 1..)).chain(self.calls.range(..=self.last_sent));
        let mut lengths = in_turn.map(|(stream, (rest, credit))| {
            let window = self.connection_window.min(self.initial_window + credit);
            (*stream, window.min(length_max).min(rest.len() as i64))
        });
        let Some((stream, length)) = lengths.find(|(_, length)| *length > 0) else {
            return false;
        };
        let (rest, credit) = self.calls.get_mut(&stream).expect("an open call");
        let part = rest.split_to(length as usize);
        self.raw.data(stream, &part, rest.is_empty()).expect("a socket write");
        *credit -= length;
        self.connection_window -= length;
        self.last_sent = stream;
        true
    }

    fn handle(&mut self, frame: &Frame) {
        let number = |bytes: &[u8]| i64::from(u32::from_be_bytes(bytes.try_into().expect("four bytes")));
        match frame.kind {
            frames::SETTINGS if frame.flags != frames::ACK => {
                if let Some(window) = frame.payload.chunks(6).find_map(|entry| entry.strip_prefix(&[0, 4])) {
                    self.initial_window = number(window);
                }
                let acknowledgement = frames::frame(frames::SETTINGS, frames::ACK, 0, b"");
                self.raw.send(&acknowledgement).expect("a socket write");
            }
            frames::WINDOW_UPDATE if frame.stream == 0 => self.connection_window += number(&frame.payload),
            frames::WINDOW_UPDATE => self.calls.get_mut(&frame.stream).expect("a call").1 += number(&frame.payload),
            frames::HEADERS => {
                let fields = self.raw.fields(frame);
                if frame.flags & frames::END_STREAM != 0 {
                    assert!(fields.contains(&("grpc-status".into(), "0".into())), "{fields:?}");
                    self.calls.remove(&frame.stream);
                }
            }
            frames::RST_STREAM | frames::GOAWAY => panic!("{frame:?}"),
            _ => {}
        }
    }
}

fn put_message(value_bytes: usize) -> Bytes {
    grpc::frame(&etcd::put("upload", vec![7; value_bytes]).encode_to_vec())
}

/// Runs `client` on `count` threads, which share a barrier.
fn in_parallel(count: usize, client: impl Fn(&Barrier) + Sync) {
    let barrier = Barrier::new(count);
    thread::scope(|scope| {
        for _ in 0..count {
            scope.spawn(|| client(&barrier));
        }
    });
}

/// Makes `puts` puts at once on each connection. All must succeed.
pub fn put_interleaved(server: &Server, connections: usize, puts: u32, value_bytes: usize) {
    let message = put_message(value_bytes);
    in_parallel(connections, |barrier| {
        barrier.wait();
        InterleavingClient::start(server, puts, &message).finish();
    });
}

fn start(flags: &[&str]) -> Server {
    confined::raise_descriptor_limit();
    Server::start(Program::Ringd, &[flags, &["--unsafe-no-fsync", LONG_TIMEOUT]].concat())
}

/// The bytes of partly received requests on all serve cores.
fn held_bytes(server: &Server) -> usize {
    let metrics = server.metrics();
    let is_wanted = |line: &&str| line.starts_with("ringd_memory_used_bytes{") && line.contains("\"requests\"");
    let values = (metrics.lines().filter(is_wanted)).filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.sum::<f64>() as usize
}

#[test]
fn one_connection_may_use_the_memory_of_all_cores() {
    put_interleaved(&start(&["--cores=16", "--memory-budget=2GiB"]), 1, 8, 1_000_000);
}

#[test]
fn interleaved_puts_beyond_the_share_succeed() {
    let server = start(&SMALLEST);
    put_interleaved(&server, 1, 48, 1_000_000);
    put_interleaved(&server, 1, 600, 80_000);
    wait::until("the memory is released", || held_bytes(&server) == 0);
}

#[test]
fn large_puts_on_many_connections_and_cores_succeed() {
    let server = start(&["--cores=4", "--memory-budget=64MiB"]);
    put_interleaved(&server, 12, 16, 300_000);
    put_interleaved(&server, 200, 1, 250_000);
}

/// The slow clients finish only after the fast one, so it cannot have waited for any of them.
#[test]
fn fast_put_overtakes_slow_ones_that_fill_the_share() {
    const SHARE: usize = 8 << 20;
    let server = start(&SMALLEST);
    let message = put_message(1_400_000);
    let is_overtaken = AtomicBool::new(false);
    let deadline = Instant::now() + wait::LIMIT;
    let pace = |unsent| {
        if is_overtaken.load(Ordering::Relaxed) || Instant::now() > deadline {
            return FRAME_BYTES;
        }
        thread::sleep(Duration::from_millis(20));
        if unsent > 100_000 { FRAME_BYTES } else { 1 }
    };
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| InterleavingClient::start(&server, 1, &message).finish_paced(pace));
        }
        wait::until("the share is overdrawn", || held_bytes(&server) > SHARE);
        // On a loaded machine, an attempt may be slow itself.
        wait::until("a fast put completes", || {
            let put = scope.spawn(|| put_interleaved(&server, 1, 1, 1_000_000));
            wait::try_within(Duration::from_secs(2), || put.is_finished()).is_ok()
        });
        is_overtaken.store(true, Ordering::Relaxed);
    });
}

#[test]
fn large_puts_of_the_h2_crate_succeed() {
    let server = start(&SMALLEST);
    block_on(async {
        let channels = join_all((0..6).map(|_| server.channel())).await;
        let value = vec![7; 1_200_000];
        join_all(
            channels
                .iter()
                .cycle()
                .take(36)
                .map(|channel| channel.put("upload", &value)),
        )
        .await;
    });
}

fn json_put() -> String {
    format!(r#"{{"key":"a2V5","value":"{}"}}"#, "A".repeat(1_000_000))
}

#[test]
fn json_bodies_over_http2_beyond_the_share_succeed() {
    let authority = CertificateAuthority::new("CA");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let server = start(&[&SMALLEST[..], &as_args(&files.for_clients())].concat());
    let client = authority.client(Some(&authority.certify("client")));
    let body = Bytes::from(json_put());
    let length = body.len().to_string();
    let post = async |channel: &grpc::Channel, headers: &[(&str, &str)]| {
        let (response, mut sender) = channel.post("/v3/kv/put", headers).await.expect("a request");
        sender.send_data(body.clone(), true).expect("its body");
        assert_eq!(response.await.expect("a response").status(), 200);
    };
    block_on(join_all((0..6).map(async |_| {
        let channel = grpc::Channel::connect_with_tls(&server.address(), &client).await;
        let channel = channel.expect("a connection");
        // Every other body has no declared length.
        let headers = [("content-length", length.as_str())];
        join_all((0..6).map(|number| post(&channel, &headers[..number % 2]))).await;
    })));
}

#[test]
fn json_bodies_beyond_the_share_succeed() {
    let server = start(&SMALLEST);
    let body = json_put();
    let request = format!(
        "POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let (first, rest) = request.as_bytes().split_at(50_000);
    in_parallel(48, |barrier| {
        let mut socket = TcpStream::connect(server.address()).expect("a connection");
        socket.set_read_timeout(Some(wait::LIMIT)).expect("a timeout");
        let sent = socket.write_all(first);
        barrier.wait();
        sent.and(socket.write_all(rest)).expect("the request is sent");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a response");
        assert!(response.contains("\"revision\""), "{response}");
    });
}

#[test]
fn client_that_ignores_the_throttle_and_never_finishes_is_bounded_and_closed() {
    const SHARE: usize = 8 << 20;
    let server = start(&SMALLEST);
    let (message, mut raw) = (put_message(1_000_000), connect(&server));
    for stream in (1..120).step_by(2) {
        raw.headers(stream, &call(etcd::PUT), false).expect("a call");
        raw.data(stream, &message[..900_000], false).expect("a socket write");
    }
    let held = wait::until("the share is overdrawn", || {
        Some(held_bytes(&server)).filter(|held| *held > SHARE)
    });
    assert!(held < 3 * SHARE, "{held} bytes are held");
    server.put("small", "value");
    put_interleaved(&server, 1, 4, 1_000_000);
    assert!(server.log().contains("does not finish its requests"));
}
