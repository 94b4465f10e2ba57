//! Abusive clients, and a well-behaved one at the same time: it is always served, nothing panics, and memory and file
//! descriptors are released afterwards.

pub mod bytes;
mod container;

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use self::bytes::{call, connect, large_entry, push, unary};
use prost::Message;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;
use support::{
    block_on, confined, etcd,
    frames::{self, RawConnection},
    grpc::{self, Channel},
    server::{ResourceUsage, Server},
    wait,
};

/// Time limit for a request of the well-behaved client, on a loaded machine and in a debug build.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for releasing resources after the abusive clients are gone.
const RECOVERY: Duration = Duration::from_secs(60);
/// The server's `--memory-budget`: far more than it is allowed to use here.
const BUDGET: &str = "8GiB";
/// Allowed memory growth after an attack, and during it.
const RETAINED_BYTES: u64 = 48 << 20;
const ATTACKED_BYTES: u64 = 256 << 20;
/// Allowed growth in file descriptors, for example for another WAL segment.
const RETAINED_DESCRIPTORS: u64 = 4;

/// Statistics of the well-behaved client.
struct ClientStats {
    requests: u64,
    slowest: Duration,
}

/// A client that puts and reads until it is stopped.
struct WellBehavedClient {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<ClientStats>,
}

impl WellBehavedClient {
    fn start(server: &Server) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (address, stop_flag) = (server.address(), stop.clone());
        let (connected, is_connected) = std::sync::mpsc::channel();
        let thread = thread::spawn(move || {
            block_on(async {
                let channel = Channel::connect(&address).await.expect("a connection");
                channel.put("well-behaved", "").await;
                connected.send(()).expect("the test waits");
                Self::run(channel, stop_flag).await
            })
        });
        // Otherwise an attack could take the last descriptor first.
        is_connected.recv().expect("the well-behaved client is served");
        Self { stop, thread }
    }

    async fn run(channel: Channel, stop: Arc<AtomicBool>) -> ClientStats {
        let mut stats = ClientStats {
            requests: 0,
            slowest: Duration::ZERO,
        };
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            let value = stats.requests.to_string();
            let put = etcd::put("well-behaved", &value);
            let answered = async {
                channel.put_with(&put).await;
                let read = channel.range(&etcd::get("well-behaved")).await;
                assert_eq!(&read.kvs[0].value[..], value.as_bytes());
            };
            tokio::time::timeout(TIMEOUT, answered)
                .await
                .expect("a response in time");
            stats.slowest = stats.slowest.max(began.elapsed());
            stats.requests += 1;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        stats
    }

    fn stop(self) -> ClientStats {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the well-behaved client was not served")
    }
}

/// Runs `attack`, and checks that a well-behaved client is still served and that resources are released afterwards. The
/// attack writes `stored` bytes, which the server may hold twice in memory: in the event window, and for the page file.
fn survives(name: &str, stored: u64, attack: impl FnOnce(&Server)) {
    survives_within(BUDGET, ATTACKED_BYTES, name, stored, attack);
}

/// As `survives`, with another memory budget and another limit on memory growth during the attack.
fn survives_within(budget: &str, attacked_bytes: u64, name: &str, stored: u64, attack: impl FnOnce(&Server)) {
    confined::raise_descriptor_limit();
    let server = Server::subject_of_fixed_size(budget, &[]);
    warm_up(&server);
    let before = server.usage();
    let client = WellBehavedClient::start(&server);
    let began = Instant::now();
    attack(&server);
    let took = began.elapsed();
    let attacked = server.usage();
    let stats = client.stop();
    let after = settled(&server, before, stored);
    println!(
        "{name}: {took:.1?}, {} concurrent requests, the slowest {:.1?}; MiB before {} peak {} after {}; \
         descriptors {} {} {}",
        stats.requests,
        stats.slowest,
        before.resident_bytes >> 20,
        after.peak_resident_bytes >> 20,
        after.resident_bytes >> 20,
        before.descriptors,
        attacked.descriptors,
        after.descriptors
    );
    let log = server.log();
    assert!(!log.contains("panic"), "a panic:\n{log}");
    assert!(
        after.peak_resident_bytes < before.resident_bytes + 2 * stored + attacked_bytes,
        "memory under attack: {after:?}"
    );
    assert!(
        after.resident_bytes < before.resident_bytes + 2 * stored + RETAINED_BYTES,
        "memory was not released: {after:?}"
    );
    assert!(
        after.descriptors <= before.descriptors + RETAINED_DESCRIPTORS,
        "descriptors leaked: {before:?} {after:?}"
    );
}

/// Makes some requests, so that one-time allocations precede the measurement of baseline memory.
fn warm_up(server: &Server) {
    put_many(server, 500, |number| format!("warm{number}"), 1000);
}

/// Puts values of `bytes` bytes, one after the other.
fn put_many(server: &Server, count: u32, key: impl Fn(u32) -> String, bytes: usize) {
    server.with_channel(async |channel| {
        for number in 0..count {
            channel.put(key(number), vec![7; bytes]).await;
        }
    });
}

/// Grants `count` leases, from id 1 on, 500 at a time.
async fn grant_many(channel: &Channel, count: i64, ttl: i64) {
    for first in (1..=count).step_by(500) {
        let grants = (first..first + 500).map(|id| {
            let channel = channel.clone();
            let request = pb::LeaseGrantRequest { id, ttl };
            async move {
                let granted: Result<pb::LeaseGrantResponse, _> = channel.call(etcd::LEASE_GRANT, &request).await;
                granted.expect("a lease");
            }
        });
        futures::future::join_all(grants).await;
    }
}

/// Waits until descriptors and memory are back at the baseline, or for the time limit.
fn settled(server: &Server, before: ResourceUsage, stored: u64) -> ResourceUsage {
    let settled = wait::try_within(RECOVERY, || {
        let usage = server.usage();
        let is_settled = usage.descriptors <= before.descriptors + RETAINED_DESCRIPTORS
            && usage.resident_bytes < before.resident_bytes + 2 * stored + RETAINED_BYTES;
        is_settled.then_some(usage)
    });
    settled.unwrap_or_else(|_| server.usage())
}

#[test]
fn slow_and_half_open_connections() {
    survives("slow and half-open connections", 0, |server| {
        let mut sockets = Vec::new();
        for number in 0..600 {
            let mut socket = TcpStream::connect(server.address()).expect("a connection");
            let begin: &[u8] = match number % 6 {
                0 => b"",
                1 => b"GET /health HTTP/1.1\r\nHost: x\r\nX: ",
                2 => b"PRI * HTTP/2.0\r\n\r\n",
                3 => b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n{",
                4 => frames::PREFACE,
                _ => b"P",
            };
            socket.write_all(begin).expect("a socket write");
            if number % 12 < 6 {
                socket.shutdown(Shutdown::Write).expect("half-closed");
            }
            sockets.push(socket);
        }
        for round in 0..20 {
            for (number, socket) in sockets.iter_mut().enumerate() {
                // Ignore write errors: half of the sockets are closed by now.
                let _ = socket.write_all(if number % 6 == 1 { b"a" } else { b"" });
            }
            thread::sleep(Duration::from_millis(if round == 0 { 1000 } else { 50 }));
        }
    });
}

#[test]
fn garbage() {
    survives("garbage", 0, |server| {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        for number in 0..2000 {
            let mut socket = TcpStream::connect(server.address()).expect("a connection");
            let mut bytes = vec![0; random.random_range(1..3000)];
            random.fill_bytes(&mut bytes);
            if number % 3 > 0 {
                let _ = socket.write_all(frames::PREFACE);
                let _ = socket.write_all(&frames::frame(frames::SETTINGS, 0, 0, b""));
            }
            if number % 3 == 2 {
                // Well-formed frame headers with random content.
                for _ in 0..20 {
                    let payload = &bytes[..bytes.len().min(random.random_range(0..100))];
                    let (kind, flags) = (random.random_range(0..12), random.random());
                    let _ = socket.write_all(&frames::frame(kind, flags, random.random_range(0..6), payload));
                }
            }
            let _ = socket.write_all(&bytes);
            if number % 5 == 0 {
                let _ = socket.set_read_timeout(Some(Duration::from_millis(20)));
                let _ = socket.read(&mut bytes);
            }
        }
    });
}

#[test]
fn resets() {
    survives("rapid resets", 0, |server| {
        for path in [etcd::RANGE, etcd::WATCH, etcd::PUT] {
            let mut raw = connect(server);
            let put = grpc::frame(&etcd::put("reset", "x").encode_to_vec());
            for number in 0..20_000_u32 {
                let stream = number * 2 + 1;
                let mut bytes = frames::header_frames(stream, &call(path), false);
                bytes.extend(frames::frame(frames::DATA, 0, stream, &put));
                bytes.extend(frames::frame(frames::RST_STREAM, 0, stream, &[0, 0, 0, 8]));
                if !push(&mut raw, &bytes) {
                    break;
                }
            }
        }
    });
}

#[test]
fn streams_without_messages() {
    survives("streams without messages", 0, open_streams_without_messages);
}

fn open_streams_without_messages(server: &Server) {
    let mut all = Vec::new();
    for path in [etcd::WATCH, etcd::LEASE_KEEP_ALIVE, etcd::RANGE, etcd::RANGE_STREAM] {
        let mut raw = connect(server);
        for number in 0..10_000_u32 {
            if !push(&mut raw, &frames::header_frames(number * 2 + 1, &call(path), false)) {
                break;
            }
        }
        all.push(raw);
    }
    thread::sleep(Duration::from_secs(2));
}

/// gzip messages of 64 KB that decompress to 64 MiB.
#[test]
fn decompression_bombs() {
    let message = grpc::compressed_frame(&vec![0; 64 << 20]);
    survives("decompression bombs", 0, |server| {
        let mut fields = call(etcd::PUT);
        fields.push((b"grpc-encoding", b"gzip"));
        for _ in 0..10 {
            let mut raw = connect(server);
            for number in 0..20_u32 {
                let stream = number * 2 + 1;
                raw.headers(stream, &fields, false).expect("a call");
                raw.data(stream, &message, true).expect("its message");
            }
            let deadline = Instant::now() + TIMEOUT;
            let mut refused = 0;
            while refused < 20 {
                let frame = raw.next(deadline).expect("an open connection").expect("a response");
                refused += usize::from(frame.kind == frames::HEADERS);
            }
        }
    });
}

#[test]
fn oversized_header_lists() {
    survives("oversized header lists", 0, |server| {
        let value = vec![b'x'; 4000];
        for kind in 0..4 {
            for _ in 0..50 {
                let mut raw = connect(server);
                match kind {
                    // An HTTP/2 header list that is far too large, in a single header block.
                    0 => {
                        let mut fields = call(etcd::RANGE);
                        fields.extend((0..500).map(|_| (&b"x-large"[..], &value[..])));
                        push(&mut raw, &frames::header_frames(1, &fields, true));
                    }
                    // A flood of empty CONTINUATION frames.
                    1 => {
                        push(&mut raw, &frames::frame(frames::HEADERS, 0, 1, b""));
                        for _ in 0..10_000 {
                            if !push(&mut raw, &frames::frame(frames::CONTINUATION, 0, 1, b"")) {
                                break;
                            }
                        }
                    }
                    // Many references to one large entry of the HPACK table.
                    2 => {
                        let mut block = large_entry();
                        block.extend(std::iter::repeat_n(0x80 | 62, 12_000));
                        push(
                            &mut raw,
                            &frames::frame(frames::HEADERS, frames::END_HEADERS, 1, &block),
                        );
                    }
                    // Many header lists that fill the HPACK table.
                    _ => {
                        let flags = frames::END_HEADERS | frames::END_STREAM;
                        for number in 0..500_u32 {
                            push(
                                &mut raw,
                                &frames::frame(frames::HEADERS, flags, number * 2 + 1, &large_entry()),
                            );
                        }
                    }
                }
            }
        }
    });
}

#[test]
fn watch_churn_without_reading() {
    survives("watch churn", 0, |server| {
        let mut raw = connect(server);
        raw.headers(1, &call(etcd::WATCH), false).expect("a stream");
        for number in 0..50_000_i64 {
            let create = etcd::create_watch(pb::WatchCreateRequest {
                watch_id: number + 1,
                ..etcd::watch(format!("k{number}"))
            });
            let mut bytes = grpc::frame(&create.encode_to_vec()).to_vec();
            if number % 2 == 0 {
                bytes.extend_from_slice(&grpc::frame(&etcd::cancel_watch(number + 1).encode_to_vec()));
            }
            bytes.extend_from_slice(&grpc::frame(&etcd::request_progress().encode_to_vec()));
            if !push(&mut raw, &frames::frame(frames::DATA, 0, 1, &bytes)) {
                break;
            }
        }
    });
}

#[test]
fn watches_that_are_never_read() {
    survives("watches never read", 40 << 20, leave_watches_unread);
}

fn leave_watches_unread(server: &Server) {
    let mut all = Vec::new();
    for _ in 0..50 {
        let mut raw = connect(server);
        for stream in [1, 3] {
            raw.headers(stream, &call(etcd::WATCH), false).expect("a stream");
            let create = etcd::create_watch(pb::WatchCreateRequest {
                prev_kv: true,
                ..etcd::watch_range("\0", "\0")
            });
            raw.data(stream, &grpc::frame(&create.encode_to_vec()), false)
                .expect("a socket write");
        }
        all.push(raw);
    }
    put_many(server, 400, |number| format!("watched{}", number % 10), 100_000);
}

/// The stream's flow-control window is zero from the start, so no response can be sent.
#[test]
fn keep_alives_that_are_never_read() {
    survives("keep-alives never read", 0, |server| {
        let mut raw = RawConnection::connect_silently(&server.address()).expect("a connection");
        raw.send(frames::PREFACE).expect("a socket write");
        raw.send(&frames::frame(frames::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]))
            .expect("a socket write");
        raw.headers(1, &call(etcd::LEASE_KEEP_ALIVE), false).expect("a stream");
        let request = grpc::frame(&pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec());
        let many = request.repeat(2000);
        for _ in 0..1000 {
            if !push(
                &mut raw,
                &frames::frame(frames::DATA, 0, 1, &many[..many.len().min(16_000)]),
            ) {
                break;
            }
        }
    });
}

#[test]
fn lists_that_are_never_read() {
    survives("lists never read", 20 << 20, leave_lists_unread);
}

fn leave_lists_unread(server: &Server) {
    put_many(server, 200, |number| format!("large{number:03}"), 100_000);
    let mut all = Vec::new();
    let read = etcd::get_prefix("large").encode_to_vec();
    for _ in 0..40 {
        let mut raw = connect(server);
        for number in 0..50_u32 {
            let path = if number % 2 == 0 {
                etcd::RANGE
            } else {
                etcd::RANGE_STREAM
            };
            let stream = number * 2 + 1;
            let mut bytes = unary(stream, path, &read);
            bytes.extend(frames::frame(frames::WINDOW_UPDATE, 0, stream, &[0x40, 0, 0, 0]));
            push(&mut raw, &bytes);
        }
        push(&mut raw, &frames::frame(frames::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]));
        all.push(raw);
    }
    thread::sleep(Duration::from_secs(3));
}

/// One large value is requested thousands of times at once, before the server can notice that no response is read. The
/// buffered responses stay within a small memory budget.
#[test]
fn large_gets_that_are_never_read() {
    for (name, path) in [("unary", etcd::RANGE), ("stream", etcd::RANGE_STREAM)] {
        survives_within("128MiB", 128 << 20, name, 4 << 20, |server| {
            leave_gets_unread(server, path)
        });
    }
}

fn leave_gets_unread(server: &Server, path: &str) {
    put_many(server, 1, |_| "large".to_string(), 1_400_000);
    let read = etcd::get("large").encode_to_vec();
    let mut bytes = frames::frame(frames::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]);
    for number in 0..500_u32 {
        let stream = number * 2 + 1;
        bytes.extend(unary(stream, path, &read));
        bytes.extend(frames::frame(frames::WINDOW_UPDATE, 0, stream, &[0x40, 0, 0, 0]));
    }
    let mut all: Vec<_> = (0..10).map(|_| connect(server)).collect();
    for raw in &mut all {
        push(raw, &bytes);
    }
    thread::sleep(Duration::from_secs(3));
}

/// More connections than descriptors: existing connections are served, and new ones are accepted once these close.
#[test]
fn more_connections_than_descriptors() {
    survives("more connections than descriptors", 0, |server| {
        let limit = server.usage().descriptors + 100;
        let set = std::process::Command::new("prlimit")
            .arg(format!("--nofile={limit}:{limit}"))
            .args(["--pid", &server.process_id().to_string()])
            .status();
        assert!(set.expect("prlimit runs").success());
        let sockets: Vec<_> = (0..400).map(|_| TcpStream::connect(server.address())).collect();
        assert!(sockets.iter().filter(|socket| socket.is_ok()).count() > 100);
        thread::sleep(Duration::from_secs(2));
        drop(sockets);
        wait::within(RECOVERY, "connections are accepted", || server.http_get("/version"));
    });
}

/// The WAL needs descriptors for new segments, even when clients hold as many connections as are accepted.
#[test]
fn connections_leave_descriptors_for_the_wal() {
    const PUTS: u32 = 140;
    let stored = u64::from(PUTS) << 20;
    survives("connections during WAL rotation", stored, |server| {
        let address = server.address();
        block_on(async {
            let channel = Channel::connect(&address).await.expect("a connection");
            let limit = server.usage().descriptors + 100;
            let set = std::process::Command::new("prlimit")
                .arg(format!("--nofile={limit}:{limit}"))
                .args(["--pid", &server.process_id().to_string()])
                .status();
            assert!(set.expect("prlimit runs").success());
            let sockets: Vec<_> = (0..400).map(|_| TcpStream::connect(&address)).collect();
            let value = vec![b'v'; 1 << 20];
            for number in 0..PUTS {
                let put = etcd::put(format!("large{}", number % 8), &value);
                channel.put_with(&put).await;
            }
            drop(sockets);
        });
    });
}

#[test]
fn many_leases_that_expire_together() {
    survives("many leases", 0, |server| {
        server.with_channel(async |channel| {
            let count = support::number_from_environment("RINGD_HOSTILE_LEASES", 5000) as i64;
            grant_many(&channel, count, 2).await;
            wait::until_async("all leases expire", async || {
                let left = channel.call(etcd::LEASE_LEASES, &pb::LeaseLeasesRequest {}).await;
                let left: pb::LeaseLeasesResponse = left.expect("leases");
                left.leases.is_empty().then_some(()).ok_or(left.leases.len())
            })
            .await;
        });
    });
}

/// Messages of the maximum size that lack their last byte.
#[test]
fn incomplete_messages() {
    // The allocator may retain some of a serve core's request buffers for a while.
    survives("incomplete messages", 32 << 20, leave_messages_incomplete);
}

fn leave_messages_incomplete(server: &Server) {
    let message = vec![0; 2 << 20];
    let mut body = vec![0];
    body.extend_from_slice(&(message.len() as u32).to_be_bytes());
    body.extend_from_slice(&message[1..]);
    let mut all = Vec::new();
    for _ in 0..24 {
        let mut raw = connect(server);
        for number in 0..16_u32 {
            let stream = number * 2 + 1;
            let mut bytes = frames::header_frames(stream, &call(etcd::PUT), false);
            for piece in body.chunks(16_384) {
                bytes.extend(frames::frame(frames::DATA, 0, stream, piece));
            }
            if !push(&mut raw, &bytes) {
                break;
            }
        }
        all.push(raw);
    }
    thread::sleep(Duration::from_millis(500));
}

/// Large responses that hold memory while they are sent, requested repeatedly and never read.
#[test]
fn lease_lists_that_are_never_read() {
    survives("lease lists never read", 8 << 20, |server| {
        server.with_channel(async |channel| {
            grant_many(&channel, 30_000, 100_000).await;
        });
        let mut all = Vec::new();
        for _ in 0..20 {
            let mut raw = connect(server);
            for number in 0..200_u32 {
                let stream = number * 2 + 1;
                push(&mut raw, &unary(stream, etcd::LEASE_LEASES, b""));
            }
            all.push(raw);
        }
        thread::sleep(Duration::from_secs(2));
    });
}
