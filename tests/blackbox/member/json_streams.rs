//! Streaming calls as JSON over HTTP/1.1 and websockets: framing, flow control, and clients that disconnect.

use crate::large_writes::{delete_all, fill, start_small};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::v3lockpb::LockResponse;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A watch of the prefix `key/`.
const WATCH: &str = r#"{"create_request":{"key":"a2V5Lw==","range_end":"a2V5MA==","prev_kv":true}}"#;

struct StreamingPost(BufReader<TcpStream>);

impl StreamingPost {
    fn send(server: &Server, path: &str, body: &str) -> StreamingPost {
        let mut socket = TcpStream::connect(server.address()).expect("a connection");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let length = body.len();
        let request = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        socket.write_all(request.as_bytes()).expect("a request");
        StreamingPost(BufReader::new(socket))
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(
            self.0.read_line(&mut line).expect("a line"),
            0,
            "the response was cut off"
        );
        line.trim_end().to_string()
    }

    fn accepted(mut self) -> StreamingPost {
        assert_eq!(self.line(), "HTTP/1.1 200 OK");
        while !self.line().is_empty() {}
        self
    }

    /// The next chunk, which has to be one whole message.
    fn result(&mut self) -> Value {
        let mut chunk = vec![0; usize::from_str_radix(&self.line(), 16).expect("a chunk's length")];
        self.0.read_exact(&mut chunk).expect("a chunk");
        assert_eq!(self.line(), "");
        serde_json::from_slice::<Value>(&chunk).expect("one message in a chunk")["result"].take()
    }
}

fn events(result: &Value) -> usize {
    result["events"].as_array().map_or(0, Vec::len)
}

#[test]
fn each_watch_message_is_one_chunk_and_one_websocket_message() {
    const KEYS: usize = 30;
    let server = start_small();
    let mut post = StreamingPost::send(&server, "/v3/watch", WATCH).accepted();
    assert_eq!(post.result()["created"], true);
    let socket = TcpStream::connect(server.address()).expect("a connection");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let (mut websocket, _) = tungstenite::client("ws://a/v3/watch", socket).expect("a websocket");
    websocket.send(WATCH.into()).expect("a request");
    let mut message = || {
        let message = websocket.read().expect("a message").into_data();
        serde_json::from_slice::<Value>(&message).expect("one whole message")["result"].take()
    };
    assert_eq!(message()["created"], true);
    let mut receive = |count: usize| {
        for next in [&mut (|| post.result()) as &mut dyn FnMut() -> Value, &mut message] {
            let mut received = 0;
            while received < count {
                received += events(&next());
            }
            assert_eq!(received, count);
        }
    };
    block_on(async {
        let channel = fill(&server, KEYS).await;
        receive(KEYS);
        channel.delete(&delete_all(false)).await;
        receive(KEYS);
        // The events of these puts are long in JSON although they are short in protobuf.
        let puts = (0..100).map(|number| etcd::put(format!("key/{number}"), [b'v'; 550]));
        let puts = puts.map(|put| etcd::operation(pb::request_op::Request::RequestPut(put)));
        channel.txn(&etcd::txn_of(puts.collect())).await;
        receive(100);
    });
}

#[test]
fn post_with_thousands_of_stream_messages_gets_every_response() {
    const WATCHES: usize = 9000;
    let server = Server::subject(&[]);
    let mut post = StreamingPost::send(&server, "/v3/watch", &WATCH.repeat(WATCHES)).accepted();
    for _ in 0..WATCHES {
        assert_eq!(post.result()["created"], true);
    }
}

#[test]
fn disconnect_is_noticed_behind_pipelined_bytes() {
    let server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    let connect = async || server.channel().await;
    let lock = etcd::lock("job", 0);
    let _: LockResponse = block_on(async { connect().await.call(etcd::LOCK, &lock).await }).expect("the lock");
    let queued = || {
        let keys = block_on(async { connect().await.call(etcd::RANGE, &etcd::get_prefix("job/")).await });
        keys.map(|keys: pb::RangeResponse| keys.count).expect("a range")
    };
    let watches = |count: usize| {
        let metrics = server.metrics();
        metrics.contains(&format!("\netcd_debugging_mvcc_watcher_total {count}\n"))
    };
    let mut clients = Vec::new();
    for extra in [1, 200_000] {
        let mut watch = StreamingPost::send(&server, "/v3/watch", WATCH).accepted();
        watch.result();
        clients.extend([
            (watch, extra),
            (
                StreamingPost::send(&server, "/v3/lock/lock", r#"{"name":"am9i"}"#),
                extra,
            ),
        ]);
    }
    wait::until("the calls begin", || queued() == 3);
    for (mut client, extra) in clients {
        client.0.get_mut().write_all(&vec![b'G'; extra]).expect("further bytes");
    }
    wait::within(TIMEOUT / 3, "the calls end with their clients", || {
        queued() == 1 && watches(0)
    });
}
