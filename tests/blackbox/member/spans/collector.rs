//! An OTLP trace collector on the loopback device.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use prost::Message;
use ringd_proto::otlp::{
    EXPORT, ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse, ResourceSpans,
};
use socket2::{Domain, Socket, Type};

use support::block_on;

#[derive(Default)]
struct ConnectionCounts {
    accepted: AtomicUsize,
    closed: AtomicUsize,
}

/// A collector that stores the spans it receives. Until it listens, connections are refused.
pub struct MockTraceCollector {
    socket: Socket,
    received: Arc<Mutex<Vec<ResourceSpans>>>,
    connections: Arc<ConnectionCounts>,
    response: ExportTraceServiceResponse,
}

impl MockTraceCollector {
    /// Binds a port without listening yet.
    pub fn unreachable() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        socket.bind(&any.into()).expect("a port");
        Self {
            socket,
            received: Arc::default(),
            connections: Arc::default(),
            response: ExportTraceServiceResponse::default(),
        }
    }

    pub fn start() -> Self {
        let collector = Self::unreachable();
        collector.listen();
        collector
    }

    /// Answers every request with a partial success that rejects this many spans.
    pub fn rejecting(rejected_spans: i64) -> Self {
        let mut collector = Self::unreachable();
        collector.response.partial_success = Some(ExportTracePartialSuccess {
            rejected_spans,
            ..Default::default()
        });
        collector.listen();
        collector
    }

    /// Lets clients connect, but never answers.
    pub fn hung() -> Self {
        let collector = Self::unreachable();
        collector.socket.listen(16).expect("it listens");
        collector
    }

    /// Starts accepting spans, until the test process exits.
    pub fn listen(&self) {
        self.socket.listen(16).expect("it listens");
        self.socket.set_nonblocking(true).expect("it does not block");
        let socket = self.socket.try_clone().expect("a second handle");
        let (received, connections) = (self.received.clone(), self.connections.clone());
        let length = (self.response.encoded_len() as u32).to_be_bytes();
        let response = [&[0], &length[..], &self.response.encode_to_vec()].concat();
        thread::spawn(move || block_on(serve(socket, received, connections, response.into())));
    }

    pub fn address(&self) -> String {
        let address = self.socket.local_addr().expect("an address");
        address.as_socket().expect("of TCP").to_string()
    }

    /// The number of connections accepted so far.
    pub fn connections(&self) -> usize {
        self.connections.accepted.load(Ordering::Relaxed)
    }

    pub fn has_open_connection(&self) -> bool {
        self.connections.closed.load(Ordering::Relaxed) < self.connections()
    }

    /// The spans received so far.
    pub fn received(&self) -> Vec<ResourceSpans> {
        self.received.lock().expect("no panic").clone()
    }
}

async fn serve(
    socket: Socket,
    received: Arc<Mutex<Vec<ResourceSpans>>>,
    connections: Arc<ConnectionCounts>,
    response: Bytes,
) {
    let listener = tokio::net::TcpListener::from_std(socket.into()).expect("a listener");
    loop {
        let (connection, _) = listener.accept().await.expect("a connection");
        connections.accepted.fetch_add(1, Ordering::Relaxed);
        let (received, connections, response) = (received.clone(), connections.clone(), response.clone());
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(connection).await.expect("HTTP/2");
            // A client may disconnect as soon as it has its response.
            while let Some(Ok((request, mut responder))) = connection.accept().await {
                let (received, response) = (received.clone(), response.clone());
                tokio::spawn(async move {
                    assert_eq!(request.uri().path(), EXPORT);
                    let mut body = request.into_body();
                    let mut message = Vec::new();
                    while let Some(part) = body.data().await {
                        let part = part.expect("a part");
                        body.flow_control().release_capacity(part.len()).expect("a window");
                        message.extend_from_slice(&part);
                    }
                    let request = ExportTraceServiceRequest::decode(&message[5..]).expect("spans");
                    received.lock().expect("no panic").extend(request.resource_spans);
                    let head = Response::builder().header("content-type", "application/grpc");
                    let mut stream = responder
                        .send_response(head.body(()).expect("a head"), false)
                        .expect("an responder");
                    stream.send_data(response, false).expect("a message");
                    let status = [("grpc-status".parse().expect("a name"), "0".parse().expect("a value"))];
                    stream.send_trailers(HeaderMap::from_iter(status)).expect("trailers");
                });
            }
            connections.closed.fetch_add(1, Ordering::Relaxed);
        });
    }
}
