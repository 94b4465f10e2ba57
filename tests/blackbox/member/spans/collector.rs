//! An OTLP trace collector on the loopback device.

use std::{
    net::SocketAddr,
    os::unix::net::UnixListener,
    path::Path,
    sync::{Arc, Mutex},
    thread,
};

use bytes::Bytes;
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, Request, Response};
use opentelemetry_proto::tonic::{collector::trace::v1::ExportTraceServiceRequest, trace::v1::ResourceSpans};
use prost::Message;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};

use support::block_on;

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

#[derive(Default)]
struct Exports {
    /// The headers of each request, accepted or not.
    headers: Vec<HeaderMap>,
    accepted: Vec<ResourceSpans>,
    is_next_unavailable: bool,
}

/// A collector that stores the spans it receives. Until it listens, connections are refused.
pub struct MockTraceCollector {
    socket: Socket,
    exports: Arc<Mutex<Exports>>,
}

impl MockTraceCollector {
    /// Binds a port without listening yet.
    pub fn unreachable() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        socket.bind(&any.into()).expect("a port");
        Self {
            socket,
            exports: Arc::default(),
        }
    }

    pub fn start() -> Self {
        let collector = Self::unreachable();
        collector.listen();
        collector
    }

    /// Responds to the first request with UNAVAILABLE.
    pub fn unavailable_once() -> Self {
        let collector = Self::start();
        collector.exports.lock().expect("no panic").is_next_unavailable = true;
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
        let exports = self.exports.clone();
        let accept = async move {
            let listener = tokio::net::TcpListener::from_std(socket.into()).expect("a listener");
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(serve(connection, exports.clone()));
            }
        };
        thread::spawn(move || block_on(accept));
    }

    /// Like [`Self::listen`], on a Unix socket.
    pub fn listen_at(&self, path: &Path) {
        let socket = UnixListener::bind(path).expect("a socket");
        socket.set_nonblocking(true).expect("it does not block");
        let exports = self.exports.clone();
        let accept = async move {
            let listener = tokio::net::UnixListener::from_std(socket).expect("a listener");
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(serve(connection, exports.clone()));
            }
        };
        thread::spawn(move || block_on(accept));
    }

    pub fn address(&self) -> String {
        let address = self.socket.local_addr().expect("an address");
        address.as_socket().expect("of TCP").to_string()
    }

    /// The headers of the requests so far.
    pub fn headers(&self) -> Vec<HeaderMap> {
        self.exports.lock().expect("no panic").headers.clone()
    }

    /// The spans accepted so far.
    pub fn received(&self) -> Vec<ResourceSpans> {
        self.exports.lock().expect("no panic").accepted.clone()
    }
}

async fn serve(socket: impl AsyncRead + AsyncWrite + Unpin, exports: Arc<Mutex<Exports>>) {
    let mut connection = h2::server::handshake(socket).await.expect("HTTP/2");
    // A client may disconnect as soon as it has its response.
    while let Some(Ok((request, responder))) = connection.accept().await {
        tokio::spawn(export(request, responder, exports.clone()));
    }
}

async fn export(request: Request<RecvStream>, mut responder: SendResponse<Bytes>, exports: Arc<Mutex<Exports>>) {
    let (head, mut body) = request.into_parts();
    assert_eq!(head.uri.path(), EXPORT);
    let mut frame = Vec::new();
    while let Some(part) = body.data().await {
        let part = part.expect("a part");
        body.flow_control().release_capacity(part.len()).expect("a window");
        frame.extend_from_slice(&part);
    }
    let request = ExportTraceServiceRequest::decode(&frame[5..]).expect("spans");

    let mut exports = exports.lock().expect("no panic");
    exports.headers.push(head.headers);
    let response = Response::builder().header("content-type", "application/grpc");
    if std::mem::take(&mut exports.is_next_unavailable) {
        let response = response.header("grpc-status", "14").body(()).expect("a head");
        responder.send_response(response, true).expect("a response");
        return;
    }
    exports.accepted.extend(request.resource_spans);
    let response = response.body(()).expect("a head");
    let mut stream = responder.send_response(response, false).expect("a response");
    stream.send_data(Bytes::from_static(&[0; 5]), false).expect("a message");
    let status = [("grpc-status".parse().expect("a name"), "0".parse().expect("a value"))];
    stream.send_trailers(HeaderMap::from_iter(status)).expect("trailers");
}
