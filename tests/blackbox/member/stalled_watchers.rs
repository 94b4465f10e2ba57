//! A watcher that reads nothing keeps its place until a compaction overtakes it, and holds bounded memory.

use crate::large_writes::{assert_within_budget, delete_all};
use base64::{Engine, prelude::BASE64_STANDARD};
use ringd_grpc_server::limits::NET_UNSTALLED_PART;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_rpc::limits::HTTP_STALL_SECONDS;
use rustls::ClientConfig;
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;
use support::certificates::{CertificateAuthority, TlsFiles};
use support::grpc::{Channel, Stream};
use support::ports::ReservedPort;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};
use tokio::runtime::Runtime;
use tungstenite::WebSocket;

/// A flow-control window that fills long before the socket, and one that never does.
const WINDOWS: [u32; 2] = [64 << 10, 1 << 30];
/// The bytes of events for each watcher: more than a socket's buffers hold.
const PENDING_BYTES: usize = 8_000_000;

/// A client of one watch. One over HTTP/2 reads its socket only while its runtime runs.
enum Watcher {
    Grpc(Box<Stream>),
    Json(BufReader<TcpStream>),
    JsonOverHttp2(h2::RecvStream, Vec<u8>),
    WebSocket(Box<WebSocket<TcpStream>>),
}

fn runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime")
}

fn socket(server: &Server) -> TcpStream {
    let socket = TcpStream::connect(server.address()).expect("a connection");
    socket.set_read_timeout(Some(wait::LIMIT)).expect("a timeout");
    socket
}

fn create(prefix: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        start_revision,
        prev_kv: true,
        ..etcd::watch_prefix(prefix)
    }
}

fn json(create: &pb::WatchCreateRequest) -> String {
    let [key, end] = [&create.key, &create.range_end].map(|key| BASE64_STANDARD.encode(key));
    let fields = format!(
        r#""key":"{key}","range_end":"{end}","start_revision":{}"#,
        create.start_revision
    );
    format!(r#"{{"create_request":{{{fields},"prev_kv":true}}}}"#)
}

/// The keys of a JSON response's events.
fn keys_of(line: &[u8]) -> Vec<Vec<u8>> {
    let line: Value = serde_json::from_slice(line).expect("a whole message");
    assert!(
        line["result"].is_object() && line["result"]["canceled"].is_null(),
        "{line}"
    );
    let events = line["result"]["events"].as_array().into_iter().flatten();
    let key = |event: &Value| BASE64_STANDARD.decode(event["kv"]["key"].as_str().expect("a key"));
    events.map(|event| key(event).expect("base64")).collect()
}

async fn grpc_watch(server: &Server, window: u32, create: &pb::WatchCreateRequest) -> Stream {
    let channel = Channel::connect_with_windows(&server.address(), window, window).await;
    let stream = channel.expect("a connection").stream(etcd::WATCH, &[]).await;
    let mut stream = stream.expect("a call");
    stream.create_watch(create.clone());
    assert!(stream.watch_response().await.created);
    stream
}

impl Watcher {
    /// HTTP/1.0 has no chunks, which would hide the lines.
    fn json(server: &Server, create: &pb::WatchCreateRequest) -> Watcher {
        let (mut socket, body) = (socket(server), json(create));
        let post = format!(
            "POST /v3/watch HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(post.as_bytes()).expect("a request");
        Watcher::Json(BufReader::new(socket))
    }

    fn websocket(server: &Server, create: &pb::WatchCreateRequest) -> Watcher {
        let (mut websocket, _) = tungstenite::client("ws://a/v3/watch", socket(server)).expect("a websocket");
        websocket.send(json(create).into()).expect("a request");
        Watcher::WebSocket(Box::new(websocket))
    }

    async fn json_over_http2(tls: (&str, &Arc<ClientConfig>), window: u32, create: &pb::WatchCreateRequest) -> Watcher {
        let channel = Channel::connect_with_tls_and_window(tls.0, tls.1, window).await;
        let posted = channel.expect("a connection").post("/v3/watch", &[]).await;
        let (response, mut body) = posted.expect("a call");
        body.send_data(json(create).into(), true).expect("a request");
        Watcher::JsonOverHttp2(response.await.expect("a response").into_body(), Vec::new())
    }

    /// The keys of the events that are received next, if any.
    async fn keys(&mut self) -> Vec<Vec<u8>> {
        match self {
            Watcher::Grpc(stream) => {
                let response = stream.watch_response().await;
                assert!(!response.canceled, "{response:?}");
                let events = response.events.into_iter();
                events.map(|event| event.kv.expect("a key").key.to_vec()).collect()
            }
            Watcher::Json(reader) => {
                let mut line = Vec::new();
                assert_ne!(reader.read_until(b'\n', &mut line).expect("a line"), 0, "closed");
                if line.starts_with(b"{") {
                    keys_of(&line)
                } else {
                    Vec::new()
                }
            }
            Watcher::JsonOverHttp2(body, text) => {
                let data = tokio::time::timeout(wait::LIMIT, body.data()).await.expect("in time");
                let data = data.expect("an open stream").expect("no error");
                body.flow_control().release_capacity(data.len()).expect("a window");
                let mut keys = Vec::new();
                for piece in data.split_inclusive(|byte| *byte == b'\n') {
                    text.extend_from_slice(piece);
                    if piece.ends_with(b"\n") {
                        keys.extend(keys_of(&std::mem::take(text)));
                    }
                }
                keys
            }
            Watcher::WebSocket(socket) => keys_of(&socket.read().expect("a message").into_data()),
        }
    }

    /// Receives one event for each of the keys that `fill` has written, in order.
    async fn expect_all(&mut self, prefix: &str, value_bytes: usize) {
        let mut keys = Vec::new();
        while keys.len() < PENDING_BYTES / value_bytes {
            keys.extend(self.keys().await);
        }
        let expected = (0..PENDING_BYTES / value_bytes).map(|number| key(prefix, number).into_bytes());
        assert!(keys.into_iter().eq(expected), "wrong events of {prefix}");
    }
}

fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:05}")
}

fn call<R: prost::Message + Default>(server: &Server, method: &str, request: &impl prost::Message) -> R {
    server.with_channel(async |channel| {
        let called = tokio::time::timeout(wait::LIMIT, channel.call(method, request)).await;
        called.expect("in time").expect(method)
    })
}

/// Writes `PENDING_BYTES` of values, about 10 KB in each revision. Returns the last revision.
fn fill(server: &Server, prefix: &str, value_bytes: usize) -> i64 {
    let numbers: Vec<usize> = (0..PENDING_BYTES / value_bytes).collect();
    let put = |number: &usize| Request::RequestPut(etcd::put(key(prefix, *number), vec![b'v'; value_bytes]));
    server.with_channel(async |channel| {
        let mut revision = 0;
        for numbers in numbers.chunks(10_000_usize.div_ceil(value_bytes)) {
            let txn = etcd::txn(numbers.iter().map(put));
            let written = channel.txn(&txn).await;
            revision = written.header.expect("a header").revision;
        }
        revision
    })
}

#[test]
fn watchers_that_read_nothing_for_longer_than_the_stall_timeout_get_every_event() {
    const LOADS: [(&str, usize); 3] = [("small/", 1000), ("large/", 1_000_000), ("deleted/", 100_000)];
    let (authority, tls_port) = (CertificateAuthority::new("ca"), ReservedPort::reserve());
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let tls_address = format!("127.0.0.1:{}", tls_port.number());
    let mut server = Server::prepare(
        Program::Ringd,
        &["--unsafe-no-fsync", "--cores=1", "--memory-budget=1GiB"],
    );
    server.set_overrides(&[
        format!("--listen-client-urls=http://{},https://{tls_address}", server.address()),
        format!("--cert-file={}", files.path("server.crt").display()),
        format!("--key-file={}", files.path("server.key").display()),
    ]);
    server.restart();
    let start_revision = fill(&server, LOADS[2].0, LOADS[2].1) + 1;
    let (clients, tls, mut watchers) = (runtime(), authority.client(None), Vec::new());
    for load in LOADS {
        let create = create(load.0, start_revision);
        watchers.push((load, Watcher::json(&server, &create)));
        watchers.push((load, Watcher::websocket(&server, &create)));
        for window in WINDOWS {
            let grpc = clients.block_on(grpc_watch(&server, window, &create));
            let json = clients.block_on(Watcher::json_over_http2((&tls_address, &tls), window, &create));
            watchers.extend([(load, Watcher::Grpc(Box::new(grpc))), (load, json)]);
        }
    }
    fill(&server, LOADS[0].0, LOADS[0].1);
    fill(&server, LOADS[1].0, LOADS[1].1);
    // With `prev_kv`, this revision is too large to buffer.
    let delete = etcd::delete_prefix(LOADS[2].0);
    call::<()>(&server, etcd::DELETE_RANGE, &delete);
    std::thread::sleep(Duration::from_secs(HTTP_STALL_SECONDS + 6));
    for ((prefix, value_bytes), mut watcher) in watchers {
        clients.block_on(watcher.expect_all(prefix, value_bytes));
    }
}

fn unread_bytes(server: &Server) -> usize {
    let metrics = server.metrics();
    let is_wanted = |line: &&str| line.starts_with("ringd_memory_used_bytes{") && line.contains("answers");
    let value = metrics.lines().find(is_wanted).and_then(|line| line.rsplit(' ').next());
    value.expect("the series").parse::<f64>().expect("a number") as usize
}

#[test]
fn stalled_watchers_hold_bounded_memory_and_block_neither_readers_nor_compaction() {
    const VALUE_BYTES: usize = 10_000;
    const RESPONSES_SHARE: usize = 4 << 20;
    let server = Server::start(
        Program::Ringd,
        &["--unsafe-no-fsync", "--cores=1", "--memory-budget=64MiB"],
    );
    let revision = fill(&server, "key/", VALUE_BYTES);
    let (clients, from_start) = (runtime(), create("key/", 1));
    let watch = |window| clients.block_on(grpc_watch(&server, window, &from_start));
    // The first watcher gets a long message, and is then among those that hold the most.
    let _first = watch(WINDOWS[0]);
    wait::until("a long message waits", || unread_bytes(&server) > RESPONSES_SHARE / 8);
    let cheap: Vec<Stream> = (0..12).map(|_| watch(WINDOWS[0])).collect();
    let sockets = (0..12).flat_map(|_| [Watcher::json, Watcher::websocket].map(|new| new(&server, &from_start)));
    let _costly: Vec<Watcher> = sockets.collect();
    wait::until("those that hold the most are closed", || {
        let is_shedding = server
            .log()
            .contains("closed connection to a client that is not reading");
        is_shedding && unread_bytes(&server) <= RESPONSES_SHARE - RESPONSES_SHARE / NET_UNSTALLED_PART
    });

    block_on(async {
        let mut reader = Watcher::Grpc(Box::new(grpc_watch(&server, WINDOWS[1], &from_start).await));
        reader.expect_all("key/", VALUE_BYTES).await;
    });
    let listed: pb::RangeResponse = call(&server, etcd::RANGE, &etcd::get_prefix("key/"));
    assert_eq!(listed.kvs.len(), PENDING_BYTES / VALUE_BYTES);
    let physical = true;
    call::<()>(&server, etcd::COMPACT, &pb::CompactionRequest { revision, physical });
    for mut stream in cheap {
        let mut number = 0;
        let last = loop {
            let response = clients.block_on(stream.watch_response());
            if response.canceled {
                break response;
            }
            for event in response.events {
                assert_eq!(event.kv.expect("a key").key, key("key/", number));
                number += 1;
            }
        };
        assert_eq!(last.compact_revision, revision);
    }
    assert_within_budget(&server);
}

/// Neither server has used up a share, so nothing is closed before the stall timeout.
#[test]
fn only_the_watchers_that_keep_too_much_memory_are_closed_after_the_stall_timeout() {
    let start = |budget| Server::start(Program::Ringd, &["--unsafe-no-fsync", "--cores=1", budget]);
    let closed = |server: &Server| server.log().matches("client that is not reading").count();

    // Two of these events fit in three quarters of the share for responses.
    let (responses, clients) = (start("--memory-budget=64MiB"), runtime());
    let streams = [(); 3].map(|()| clients.block_on(grpc_watch(&responses, WINDOWS[0], &create("key", 0))));
    call::<()>(&responses, etcd::PUT, &etcd::put("key", vec![b'v'; 1_300_000]));

    // One buffered copy of this revision fits in a quarter of the share for reads.
    let reads = start("--memory-budget=256MiB");
    let deletion = create("key/", fill(&reads, "key/", 100_000) + 1);
    let posts = [(); 2].map(|()| Watcher::json(&reads, &deletion));
    call::<()>(&reads, etcd::DELETE_RANGE, &delete_all(false));

    wait::until("a watcher of each is closed", || {
        closed(&responses) > 0 && closed(&reads) > 0
    });
    let has_event = |mut stream: Stream| clients.block_on(stream.next_raw()).is_ok();
    assert_eq!(streams.map(has_event).iter().filter(|has| **has).count(), 2);
    let is_complete = |post| {
        let Watcher::Json(reader) = post else { unreachable!() };
        let mut lines = reader.lines().map_while(Result::ok);
        lines.any(|line| line.contains("\"events\"") && line.ends_with("}]}}"))
    };
    assert_eq!(posts.map(is_complete).iter().filter(|is| **is).count(), 1);
    assert_eq!((closed(&responses), closed(&reads)), (1, 1));
}
