//! In-process gRPC calls, made on behalf of HTTP/1.1 clients.

use super::*;
use crate::{InProcessGrpcCall, InProcessGrpcClient, InProcessResponsePart, OriginatingClientRequest};
use ringd_rpc::http::HeaderList;
use ringd_rpc::limits::HTTP_STREAM_QUEUE_BYTES;

/// The number of bytes that the test consumes from an endless response stream.
const CONSUMED_BYTES: usize = 4 << 20;

/// Makes unary and streaming calls, and responds with the messages received.
pub(super) async fn converse(connections: Connections<EchoHandler>, exchange: HttpExchangeId) {
    let client = InProcessGrpcClient::new(
        connections.clone(),
        OriginatingClientRequest::Exchange(exchange),
        Vec::new(),
    );
    let received: String = client.unary(("echo", "Later"), &"unary".to_string()).await.unwrap();
    let mut received = vec![received];
    let mut stream = client.stream::<String>(("echo", "Unary")).unwrap();
    for text in ["one", "", "two"] {
        stream.send(&text.to_string()).await;
        received.push(stream.next().await.unwrap().unwrap());
    }
    let refused = client.unary::<String>(("echo", "Nothing"), &0u32).await;
    received.push(refused.unwrap_err().message.to_string());
    connections.with(|_, net| net.respond(exchange, 200, &[], received.join(",").as_bytes()).unwrap());
}

/// Calls `path` with `message`, and responds with the status code, the lengths of the messages and their bytes.
pub(super) async fn forward(
    connections: Connections<EchoHandler>,
    exchange: HttpExchangeId,
    path: String,
    message: Vec<u8>,
) {
    let headers = HeaderList::of([(":path", path.as_bytes())]);
    let timeout = (path == "/echo/Silent" && !message.is_empty()).then_some(Duration::from_millis(100));
    let mut call = InProcessGrpcCall::begin(
        &connections,
        OriginatingClientRequest::Exchange(exchange),
        &headers,
        timeout,
    )
    .unwrap();
    call.send(message.into(), true).await;
    if path == "/echo/Endless" {
        // Leave the call's responses unread for a while.
        sleep(Duration::from_millis(200)).await;
    }
    let mut lengths = Vec::new();
    let mut bytes = Vec::new();
    let code = loop {
        match call.next().await {
            InProcessResponsePart::Message(length) => lengths.push(length.to_string()),
            InProcessResponsePart::Part(part) => bytes.extend_from_slice(&part),
            InProcessResponsePart::End(status) => break status.code.digits(),
        }
        if bytes.len() >= CONSUMED_BYTES {
            bytes.clear();
            lengths.clear();
            break "taken";
        }
    };
    drop(call);
    let fields = [("X-Code", code), ("X-Lengths", &lengths.join("+"))];
    // The client may have disconnected.
    let _ = connections.with(|_, net| net.respond(exchange, 200, &fields, &bytes));
}

fn call(server: &EchoServer, path: &str, message: &str) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let length = message.len();
    let request = format!(
        "POST /call{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{message}"
    );
    socket.write_all(request.as_bytes()).unwrap();
    socket
}

fn response(server: &EchoServer, path: &str, message: &str) -> String {
    let mut response = String::new();
    call(server, path, message).read_to_string(&mut response).unwrap();
    response
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < until);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn local_calls_return_responses_errors_and_timeouts() {
    let server = EchoServer::start(options());
    for path in ["/echo/Unary", "/echo/Later"] {
        let response = response(&server, path, "hello");
        assert!(response.contains("X-Code: 0\r\nX-Lengths: 5\r\n"), "{response}");
        assert!(response.ends_with("\r\n\r\nhello"), "{response}");
    }
    assert!(response(&server, "/echo/Nothing", "").contains("X-Code: 12\r\n"));
    assert!(response(&server, "/echo/Silent", "for a time").contains("X-Code: 4\r\n"));
    assert_eq!(server.seen.cancelled.load(Ordering::Relaxed), 1);
    server.stop();
}

#[test]
fn local_client_supports_unary_and_bidirectional_calls() {
    let server = EchoServer::start(options());
    let response = response(&server, "/converse", "");
    assert!(
        response.ends_with("\r\n\r\nunary,one,,two,no such method"),
        "{response}"
    );
    server.stop();
}

#[test]
fn slow_local_caller_applies_backpressure() {
    let server = EchoServer::start(options());
    assert!(response(&server, "/echo/Endless", "").contains("X-Code: taken\r\n"));
    let collect_message = server.seen.endless_bytes.load(Ordering::Relaxed);
    assert!(
        (CONSUMED_BYTES..CONSUMED_BYTES + HTTP_STREAM_QUEUE_BYTES + 2 * CHUNK).contains(&collect_message),
        "{collect_message}"
    );
    // Dropping the handle cancels the call.
    wait_until(|| server.seen.cancelled.load(Ordering::Relaxed) == 1);
    server.stop();
}

#[test]
fn local_call_is_cancelled_when_its_client_disconnects() {
    let server = EchoServer::start(options());
    let client = call(&server, "/echo/Silent", "");
    wait_until(|| server.seen.started.load(Ordering::Relaxed) == 1);
    assert_eq!(server.seen.cancelled.load(Ordering::Relaxed), 0);
    drop(client);
    wait_until(|| server.seen.cancelled.load(Ordering::Relaxed) == 1);
    server.stop();
}
