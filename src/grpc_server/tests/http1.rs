//! HTTP/1.1 on the gRPC port.

use super::*;
use crate::{AcceptedProtocols, ListenerSettings};

/// Serves a connection that the handler took ownership of: responds with the request body's length, then closes.
pub(super) async fn count_body(stream: SocketStream, mut connection: http::http1::Connection) {
    // Allow larger bodies than the driver would buffer for the request handler.
    connection.set_max_body(1 << 20);
    let mut length = 0;
    loop {
        match connection.next_event() {
            Some(http::http1::Event::Body(part)) => length += part.len(),
            Some(http::http1::Event::End) => break,
            Some(http::http1::Event::Request(_)) => panic!("the request was handed over"),
            None => connection.receive(&stream.receive().await.unwrap(), Duration::ZERO),
        }
    }
    connection.shutdown();
    connection.respond(200, &[], length.to_string().as_bytes()).unwrap();
    let output = connection.take_output(Vec::new(), Duration::ZERO);
    stream.write_all(&output).await.unwrap();
}

/// Sends `request`, optionally half-closes, and reads until EOF.
fn exchange(server: &EchoServer, request: &str, half_close: bool) -> String {
    let mut socket = TcpStream::connect(server.address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(request.as_bytes()).unwrap();
    if half_close {
        socket.shutdown(std::net::Shutdown::Write).unwrap();
    }
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn http1_requests_are_served_on_the_grpc_port() {
    let server = EchoServer::start(options());
    let close = "Connection: close\r\n\r\n";
    let response = exchange(
        &server,
        &format!("POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n{close}hello"),
        false,
    );
    assert!(
        response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("\r\n\r\nhello"),
        "{response}"
    );
    assert!(response.contains("X-Method: POST\r\n"), "{response}");
    let two = format!("GET /later HTTP/1.1\r\nHost: x\r\n\r\nGET /parts HTTP/1.1\r\nHost: x\r\n{close}");
    let response = exchange(&server, &two, false);
    assert!(
        response.contains("later") && response.ends_with("3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n"),
        "{response}"
    );
    // A client that has half-closed still gets its response.
    let response = exchange(&server, "GET /later HTTP/1.1\r\nHost: x\r\n\r\n", true);
    assert!(response.ends_with("later"), "{response}");
    let response = exchange(&server, "GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n", true);
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    let large = "POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 5000\r\n\r\n";
    assert!(exchange(&server, large, false).starts_with("HTTP/1.1 413"));
    server.stop();
}

#[test]
fn handler_is_notified_when_http1_connection_closes() {
    let server = EchoServer::start(options());
    let mut socket = TcpStream::connect(server.address).unwrap();
    socket.write_all(b"GET /never HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let began = Instant::now();
    while server.seen.started.load(Ordering::Relaxed) == 0 {
        assert!(began.elapsed() < TIMEOUT);
    }
    server.stop_now();
    drop(socket);
}

fn listeners(protocols: AcceptedProtocols) -> Arc<[ListenerSettings]> {
    Arc::new([ListenerSettings {
        protocols,
        ..ListenerSettings::default()
    }])
}

#[test]
fn single_protocol_listener_rejects_the_other_protocol() {
    let speaking = |protocols| {
        EchoServer::start(ConnectionOptions {
            listeners: listeners(protocols),
            ..options()
        })
    };
    let grpc = speaking(AcceptedProtocols::Grpc);
    assert_eq!(exchange(&grpc, "GET /echo HTTP/1.1\r\nHost: x\r\n\r\n", false), "");
    with_client(&grpc, |client| async move { drop(client) });
    grpc.stop();
    let http1 = speaking(AcceptedProtocols::Http1);
    let preface = exchange(&http1, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", true);
    assert!(preface.starts_with("HTTP/1.1 505"), "{preface}");
    let response = exchange(&http1, "GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n", true);
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    http1.stop();
}

#[test]
fn handler_can_take_over_a_connection() {
    let server = EchoServer::start(ConnectionOptions {
        listeners: listeners(AcceptedProtocols::Http1),
        ..options()
    });
    let body = "x".repeat(100_000);
    let take = format!("POST /take HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n{body}");
    assert!(exchange(&server, &take, false).ends_with("\r\n\r\n100000"));
    // Pipeline the POST after a GET that is answered immediately, or at the end of the loop iteration.
    for first in ["/echo", "/later"] {
        let two = format!("GET {first} HTTP/1.1\r\nHost: x\r\n\r\n{take}");
        let response = exchange(&server, &two, false);
        assert_eq!(response.matches("HTTP/1.1 200 OK").count(), 2, "{response}");
        assert!(response.ends_with("\r\n\r\n100000"), "{response}");
    }
    let large = "POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 5000\r\n\r\n";
    assert!(exchange(&server, large, false).starts_with("HTTP/1.1 413"));
    server.stop();
}
