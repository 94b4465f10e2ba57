//! Connections over loopback against an echo service; the `h2` crate is the independent peer.

use super::{Call, ClientInfo, ConnectionOptions, Connections, HttpExchangeId, Net, RequestHandler};
use crate::limits::NET_TICK;
use bytes::{Bytes, BytesMut};
use ringd_memory::pool::{Class, Pool, PoolBounds};
use ringd_reactor::Doorbell;
use ringd_reactor::accept::{AcceptedConnection, AcceptorThread, ConnectionPlacement, ConnectionTargetCore};
use ringd_reactor::serve::{DoorbellWaiter, ReactorThreadOptions, ServeCore, SocketStream, run_blocking, sleep, spawn};
use ringd_reactor::socket::{ListenAddress, ListenOptions, ListenSocket};
use ringd_rpc::grpc::{self, Code, Request, Status};
use ringd_rpc::http;
use ringd_rpc::limits::HTTP_PREFACE_SECONDS;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The largest message of `/echo/Endless`, which is sent whenever there is capacity.
const CHUNK: usize = 64 * 1024;

/// Counters that the tests read from their own thread.
#[derive(Default)]
struct EchoServerCounters {
    started: AtomicUsize,
    cancelled: AtomicUsize,
    gone: AtomicUsize,
    iterations: AtomicUsize,
    endless_bytes: AtomicUsize,
    max_buffered: AtomicUsize,
    requests_held: AtomicUsize,
    sends: AtomicUsize,
}

/// `/echo/Unary` echoes a message immediately; `/echo/Later` does so at the end of the loop iteration; `/echo/Silent`
/// never responds; `/echo/Endless` streams as fast as the client reads. `/echo/Pause` pauses its connection until
/// `/echo/Resume` is called.
///
/// Over HTTP/1.1, `/call/echo/Unary` makes an in-process gRPC call of `/echo/Unary`.
struct EchoHandler {
    connections: Option<Connections<EchoHandler>>,
    seen: Arc<EchoServerCounters>,
    later: Vec<(Call, Bytes)>,
    open: Vec<Call>,
    exchanges: Vec<HttpExchangeId>,
}

impl RequestHandler for EchoHandler {
    type Head = String;

    fn head(&mut self, request: &Request<'_>, peer: &ClientInfo) -> String {
        assert!(peer.address.is_some() && peer.listener == 0);
        String::from_utf8(request.path().to_vec()).unwrap()
    }

    fn started(&mut self, net: &mut Net, call: Call, head: String, _: Option<Duration>) -> u64 {
        self.seen.started.fetch_add(1, Ordering::Relaxed);
        self.open.push(call);
        match head.as_str() {
            "/echo/Unary" => 1,
            "/echo/Later" => 2,
            "/echo/Silent" => 3,
            "/echo/Endless" => {
                net.notify_writable(call);
                4
            }
            "/echo/Pause" => {
                net.pause_reading(call.connection);
                net.finish(call, &Status::OK).unwrap();
                0
            }
            "/echo/Resume" => {
                self.open.iter().for_each(|call| net.resume_reading(call.connection));
                net.finish(call, &Status::OK).unwrap();
                0
            }
            _ => {
                net.finish(call, &Status::new(Code::Unimplemented, "no such method"))
                    .unwrap();
                0
            }
        }
    }

    fn message(&mut self, net: &mut Net, call: Call, tag: u64, message: Bytes, last: bool) {
        match tag {
            1 => {
                net.send_message(call, message).unwrap();
                if last {
                    net.finish(call, &Status::OK).unwrap();
                }
            }
            2 => self.later.push((call, message)),
            _ => {}
        }
    }

    fn half_closed(&mut self, net: &mut Net, call: Call, tag: u64) {
        if tag == 1 {
            net.finish(call, &Status::OK).unwrap();
        }
    }

    fn cancelled(&mut self, net: &mut Net, call: Call, _: u64) {
        assert!(!net.is_open(call));
        self.open.retain(|open| *open != call);
        self.seen.cancelled.fetch_add(1, Ordering::Relaxed);
    }

    fn writable(&mut self, net: &mut Net, call: Call, _: u64) {
        let length = net.capacity(call).min(CHUNK);
        // The client may have cancelled the call since the event was queued.
        if net.send_message(call, Bytes::from(vec![7; length])).is_err() {
            return;
        }
        self.seen.endless_bytes.fetch_add(length, Ordering::Relaxed);
        self.seen
            .max_buffered
            .fetch_max(net.buffered_bytes(), Ordering::Relaxed);
        net.notify_writable(call);
    }

    fn http_request(&mut self, net: &mut Net, exchange: HttpExchangeId, request: http::http1::Request, body: Vec<u8>) {
        match request.path() {
            "/echo" => net
                .respond(exchange, 200, &[("X-Method", &request.method)], &body)
                .unwrap(),
            "/parts" => {
                net.start_response(exchange, 200, &[]).unwrap();
                net.send_response_part(exchange, b"one").unwrap();
                net.send_response_part(exchange, b"two").unwrap();
                net.finish_response(exchange).unwrap();
                assert!(net.respond(exchange, 200, &[], b"").is_err());
            }
            "/later" => self.exchanges.push(exchange),
            "/never" => drop(self.seen.started.fetch_add(1, Ordering::Relaxed)),
            "/call/converse" => spawn(local::converse(self.connections.clone().unwrap(), exchange)),
            path if path.starts_with("/call/") => {
                let path = path.trim_start_matches("/call").to_string();
                spawn(local::forward(self.connections.clone().unwrap(), exchange, path, body));
            }
            _ => net.respond(exchange, 404, &[], b"no such page").unwrap(),
        }
    }

    fn http_gone(&mut self, net: &mut Net, exchange: HttpExchangeId) {
        assert!(net.respond(exchange, 200, &[], b"").is_err());
        self.seen.gone.fetch_add(1, Ordering::Relaxed);
    }

    fn takes_over(&self, listener: usize, request: &http::http1::Request) -> bool {
        listener == 0 && request.path() == "/take"
    }

    fn take_over(
        &mut self,
        _: usize,
        stream: SocketStream,
        connection: http::http1::Connection,
        request: http::http1::Request,
    ) {
        assert_eq!(request.path(), "/take");
        spawn(http1::count_body(stream, connection));
    }

    fn iteration_end(&mut self, net: &mut Net) {
        for exchange in self.exchanges.drain(..) {
            net.respond(exchange, 200, &[], b"later").unwrap();
        }
        self.seen.iterations.fetch_add(1, Ordering::Relaxed);
        for (call, message) in self.later.drain(..) {
            net.reply(call, message.len(), |out| out.extend_from_slice(&message))
                .unwrap();
        }
        self.seen
            .sends
            .store(net.statistics().sends as usize, Ordering::Relaxed);
        self.seen
            .requests_held
            .store(net.memory.used.requests, Ordering::Relaxed);
    }

    fn shutting_down(&mut self, net: &mut Net) {
        self.connections = None;
        for call in std::mem::take(&mut self.open) {
            let _ = net.finish(call, &Status::new(Code::Unavailable, "server stopped"));
        }
    }
}

/// A single-threaded echo server.
struct EchoServer {
    address: SocketAddr,
    seen: Arc<EchoServerCounters>,
    acceptor: Option<AcceptorThread>,
    core: Option<ServeCore>,
}

fn stalling_after(stall: Duration) -> Arc<http::Config> {
    Arc::new(http::Config {
        stall,
        ..http::Config::default()
    })
}

/// Options with a stall timeout longer than any test.
fn options() -> ConnectionOptions {
    ConnectionOptions {
        http: stalling_after(Duration::from_secs(600)),
        grpc: Arc::new(grpc::Config {
            max_message: 1 << 20,
            plain_http: false,
        }),
        max_body: 1000,
        connections: 64,
        pool: Pool::new(PoolBounds::fixed(|_| 64 << 20)),
        serve_cores: 1,
        listeners: Arc::new([]),
    }
}

impl EchoServer {
    fn start(options: ConnectionOptions) -> EchoServer {
        EchoServer::with_grace(options, Duration::from_secs(2))
    }

    /// Starts a server whose shutdown waits at most `grace` for its clients.
    fn with_grace(options: ConnectionOptions, grace: Duration) -> EchoServer {
        let listen = ListenAddress::from_host("127.0.0.1", 0).unwrap();
        let listener = ListenSocket::bind(&listen, ListenOptions::default()).unwrap();
        let ListenAddress::Tcp(address) = listener.local_address() else {
            panic!()
        };
        let acceptor_doorbell = Doorbell::new("accept").unwrap();
        let doorbell = Doorbell::new("serve").unwrap();
        let seen = Arc::new(EchoServerCounters::default());
        let (pass, passed) = mpsc::channel();
        let core_doorbell = doorbell.clone();
        let core_seen = seen.clone();
        let core_options = ReactorThreadOptions {
            name: "net-test".to_string(),
            ..ReactorThreadOptions::default()
        };
        let core = ServeCore::start(core_options, move || async move {
            let echo = EchoHandler {
                connections: None,
                seen: core_seen,
                later: Vec::new(),
                open: Vec::new(),
                exchanges: Vec::new(),
            };
            let core = Connections::new(echo, options);
            core.with(|echo, _| echo.connections = Some(core.clone()));
            let accepted = run_blocking(move || passed.recv().unwrap()).await;
            core.accept_all(accepted, DoorbellWaiter::new(&core_doorbell)).await;
            core.shutdown(grace).await;
        })
        .unwrap();
        let (target, receiver) = ConnectionTargetCore::new(core.activity().1, &doorbell, &acceptor_doorbell);
        pass.send(receiver).unwrap();
        let acceptor = AcceptorThread::start(
            vec![(listener, ConnectionPlacement::AnyCore)],
            vec![target],
            &acceptor_doorbell,
        )
        .unwrap();
        EchoServer {
            address,
            seen,
            acceptor: Some(acceptor),
            core: Some(core),
        }
    }

    /// Stops the server while a request has no response. Shutdown waits for its timeout and then notifies the handler.
    fn stop_now(mut self) {
        self.acceptor.take().unwrap().stop();
        assert!(self.core.take().unwrap().join(TIMEOUT));
        assert_eq!(self.seen.gone.load(Ordering::Relaxed), 1);
    }

    fn stop(mut self) {
        self.acceptor.take().unwrap().stop();
        assert!(self.core.take().unwrap().join(TIMEOUT));
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        drop(self.acceptor.take());
        if let Some(core) = self.core.take() {
            core.join(TIMEOUT);
        }
    }
}

/// `h2` limits bursts of small DATA frames in proportion to the connection window, so use a large one.
async fn handshake(
    socket: tokio::net::TcpStream,
) -> (
    h2::client::SendRequest<Bytes>,
    h2::client::Connection<tokio::net::TcpStream>,
) {
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(16 << 20);
    builder.handshake(socket).await.unwrap()
}

fn client_runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap()
}

/// Runs `test` with a client of the `h2` crate that is connected to a server.
fn with_client<F: Future<Output = ()>>(server: &EchoServer, test: impl FnOnce(h2::client::SendRequest<Bytes>) -> F) {
    let runtime = client_runtime();
    runtime.block_on(async {
        let socket = tokio::net::TcpStream::connect(server.address).await.unwrap();
        let (client, connection) = handshake(socket).await;
        tokio::spawn(connection);
        tokio::time::timeout(TIMEOUT, test(client.ready().await.unwrap()))
            .await
            .unwrap();
    });
}

fn request(path: &str) -> http_types::Request<()> {
    http_types::Request::builder()
        .method("POST")
        .uri(format!("http://test{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap()
}

use ::http as http_types;

mod http1;
mod local;
mod memory;
mod relay;

fn framed(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.extend_from_slice(&grpc::message_prefix(message.len()));
    bytes.extend_from_slice(message);
    bytes.freeze()
}

/// Body and grpc-status of a response.
async fn read_response(response: h2::client::ResponseFuture) -> (Vec<u8>, String) {
    body(response.await.unwrap()).await
}

/// Reads the body and grpc-status of a response whose headers have arrived.
async fn body(response: http_types::Response<h2::RecvStream>) -> (Vec<u8>, String) {
    let (head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.unwrap();
        body.flow_control().release_capacity(chunk.len()).unwrap();
        bytes.extend_from_slice(&chunk);
    }
    let trailers = body.trailers().await.unwrap().unwrap_or(head.headers);
    (bytes, trailers["grpc-status"].to_str().unwrap().to_string())
}

#[test]
fn paused_connection_is_not_read_until_resumed() {
    let server = EchoServer::start(options());
    let EchoServer { address, seen, .. } = &server;
    with_client(&server, |mut held| async move {
        let (response, _) = held.send_request(request("/echo/Pause"), true).unwrap();
        assert_eq!(read_response(response).await.1, "0");
        let (later, mut body) = held.send_request(request("/echo/Unary"), false).unwrap();
        body.send_data(framed(b"later"), true).unwrap();
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let (mut other, connection) = handshake(socket).await;
        tokio::spawn(connection);
        let (response, _) = other.send_request(request("/echo/Other"), true).unwrap();
        read_response(response).await;
        assert_eq!(seen.started.load(Ordering::Relaxed), 2, "one on each connection");
        let (response, _) = other.send_request(request("/echo/Resume"), true).unwrap();
        assert_eq!(read_response(response).await.1, "0");
        assert_eq!(read_response(later).await, (framed(b"later").to_vec(), "0".to_string()));
    });
    server.stop();
}

#[test]
fn unary_calls_complete_immediately_or_at_iteration_end() {
    let server = EchoServer::start(options());
    with_client(&server, |mut client| async move {
        for path in ["/echo/Unary", "/echo/Later"] {
            for size in [0, 5, 16_379, 500_000] {
                let message = vec![size as u8; size];
                let (response, mut body) = client.send_request(request(path), false).unwrap();
                body.send_data(framed(&message), true).unwrap();
                let (bytes, status) = read_response(response).await;
                assert_eq!(status, "0");
                assert_eq!(bytes, framed(&message));
            }
        }
        let (response, _) = client.send_request(request("/echo/Missing"), true).unwrap();
        assert_eq!(read_response(response).await, (Vec::new(), "12".to_string()));
    });
    assert_eq!(server.seen.started.load(Ordering::Relaxed), 9);
    server.stop();
}

/// A batch of calls that arrives in one read needs few sends for its responses.
#[test]
fn responses_of_an_iteration_are_batched() {
    const CALLS: usize = 200;
    let server = EchoServer::start(options());
    with_client(&server, |mut client| async move {
        let mut responses = Vec::new();
        for _ in 0..CALLS {
            let (response, mut body) = client.send_request(request("/echo/Later"), false).unwrap();
            body.send_data(framed(b"x"), true).unwrap();
            responses.push(response);
        }
        for (_, status) in futures::future::join_all(responses.into_iter().map(read_response)).await {
            assert_eq!(status, "0");
        }
    });
    let sends = server.seen.sends.load(Ordering::Relaxed);
    assert!(sends < CALLS / 4, "{sends} sends for {CALLS} responses");
    server.stop();
}

#[test]
fn call_is_cancelled_by_deadline_or_client_reset() {
    let server = EchoServer::start(options());
    with_client(&server, |mut client| async move {
        let mut late = request("/echo/Silent");
        late.headers_mut().insert("grpc-timeout", "100m".parse().unwrap());
        let (response, _body) = client.send_request(late, false).unwrap();
        assert_eq!(read_response(response).await.1, "4");
        let (_response, mut body) = client.send_request(request("/echo/Silent"), false).unwrap();
        body.send_reset(h2::Reason::CANCEL);
        let (response, mut body) = client.send_request(request("/echo/Unary"), false).unwrap();
        body.send_data(framed(b"after"), true).unwrap();
        assert_eq!(read_response(response).await.1, "0");
    });
    assert_eq!(server.seen.cancelled.load(Ordering::Relaxed), 2);
    server.stop();
}

/// Opens a raw HTTP/2 connection with this stream window and a large connection window. Reads nothing.
fn connect_raw(address: SocketAddr, window: u32) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(http::frame::PREFACE).unwrap();
    let settings = [&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4][..], &window.to_be_bytes()].concat();
    socket.write_all(&settings).unwrap();
    socket.write_all(&[0, 0, 4, 8, 0, 0, 0, 0, 0, 0x7f, 0, 0, 0]).unwrap();
    socket
}

/// A HEADERS frame that starts a call.
fn request_frame(path: &str, stream: u8) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    for (name, value) in [
        (":path", path),
        (":authority", "x"),
        ("content-type", "application/grpc"),
    ] {
        block.extend_from_slice(&[0, name.len() as u8]);
        block.extend_from_slice(name.as_bytes());
        block.push(value.len() as u8);
        block.extend_from_slice(value.as_bytes());
    }
    block.extend_from_slice(&[0, 2, b't', b'e', 8]);
    block.extend_from_slice(b"trailers");
    [&[0, 0, block.len() as u8, 1, 4, 0, 0, 0, stream][..], &block].concat()
}

/// A client that opens a stream and never reads uses bounded memory, and is dropped after the stall timeout.
#[test]
fn client_that_does_not_read_is_bounded_and_times_out() {
    let server = EchoServer::start(ConnectionOptions {
        http: stalling_after(Duration::from_millis(700)),
        ..options()
    });
    let mut socket = connect_raw(server.address, 0x7fff_ffff);
    let began = Instant::now();
    socket.write_all(&request_frame("/echo/Endless", 1)).unwrap();
    while server.seen.cancelled.load(Ordering::Relaxed) == 0 {
        assert!(began.elapsed() < TIMEOUT, "the stalled call was never cancelled");
        // Other clients are served while the first one does not read.
        with_client(&server, |mut client| async move {
            let (response, mut body) = client.send_request(request("/echo/Unary"), false).unwrap();
            body.send_data(framed(b"meanwhile"), true).unwrap();
            assert_eq!(read_response(response).await.1, "0");
        });
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(began.elapsed() >= Duration::from_millis(600));
    assert!(server.seen.endless_bytes.load(Ordering::Relaxed) > CHUNK);
    let max = server.seen.max_buffered.load(Ordering::Relaxed);
    assert!(max < 4 << 20, "{max} bytes were held for one peer");
    drop(socket);
    server.stop();
}

/// Shutdown sends GOAWAY, finishes endless calls with a status, and leaves nothing open.
#[test]
fn shutdown_is_announced_and_bounded() {
    let server = EchoServer::with_grace(options(), TIMEOUT / 2);
    let runtime = client_runtime();
    let address = server.address;
    runtime.block_on(async {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let (client, connection) = handshake(socket).await;
        let connection = tokio::spawn(connection);
        let mut client = client.ready().await.unwrap();
        let (response, _body) = client.send_request(request("/echo/Silent"), false).unwrap();
        while server.seen.started.load(Ordering::Relaxed) == 0 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let stopping = std::thread::spawn(move || server.stop());
        assert_eq!(read_response(response).await.1, "14");
        tokio::time::timeout(TIMEOUT, connection)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        stopping.join().unwrap();
    });
}

/// A connection that never completes its HTTP/2 preface is closed. The test advances the server's clock instead of
/// waiting.
#[test]
fn connection_without_preface_times_out() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    client.write_all(b"PR").unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let core_options = ReactorThreadOptions {
        name: "silent".to_string(),
        ..ReactorThreadOptions::default()
    };
    let (count_sender, count_receiver) = mpsc::channel();
    let core = ServeCore::start(core_options, move || async move {
        let echo = EchoHandler {
            connections: None,
            seen: Arc::default(),
            later: Vec::new(),
            open: Vec::new(),
            exchanges: Vec::new(),
        };
        let core = Connections::new(echo, options());
        let socket = listener.accept().unwrap().0.into();
        core.accept(AcceptedConnection { socket, listener: 0 });
        sleep(NET_TICK * 2).await;
        core.with(|_, net| {
            assert_eq!(net.statistics().connections, 1);
            net.began -= Duration::from_secs(HTTP_PREFACE_SECONDS);
        });
        let began = Instant::now();
        while core.with(|_, net| net.statistics().connections) > 0 && began.elapsed() < TIMEOUT {
            sleep(NET_TICK).await;
        }
        count_sender
            .send(core.with(|_, net| net.statistics().connections))
            .unwrap();
    })
    .unwrap();
    assert_eq!(client.read(&mut [0; 1]).unwrap(), 0);
    assert_eq!(count_receiver.recv_timeout(TIMEOUT).unwrap(), 0);
    assert!(core.join(TIMEOUT));
}

#[test]
fn too_many_connections_are_closed() {
    let server = EchoServer::start(ConnectionOptions {
        connections: 2,
        ..options()
    });
    let kept: Vec<TcpStream> = (0..2).map(|_| TcpStream::connect(server.address).unwrap()).collect();
    let mut third = TcpStream::connect(server.address).unwrap();
    third.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(third.read(&mut [0; 1]).unwrap(), 0);
    drop(kept);
    server.stop();
}
