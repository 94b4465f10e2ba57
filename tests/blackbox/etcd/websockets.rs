//! Calls over WebSockets: the received messages must match those of etcd 3.7.5.

use super::gateway::normalize_text;
use std::net::TcpStream;
use support::server::{Program, Server};
use support::wait;
use tungstenite::client::IntoClientRequest;
use tungstenite::protocol::frame::FrameSocket;
use tungstenite::{Message, WebSocket, client};

/// Opens a WebSocket, optionally with a bearer token.
fn open(server: &Server, path: &str, token: Option<&str>) -> WebSocket<TcpStream> {
    let stream = TcpStream::connect(server.address()).expect("a connection");
    stream.set_read_timeout(Some(wait::LIMIT)).expect("a read timeout");
    let url = format!("ws://{}{path}", server.address());
    let mut request = url.into_client_request().expect("a request");
    if let Some(token) = token {
        let protocols = format!("Bearer, {token}");
        let protocols = protocols.trim_end_matches(", ").parse().expect("a field");
        request.headers_mut().insert("Sec-WebSocket-Protocol", protocols);
    }
    let (socket, response) = client(request, stream).expect("a websocket");
    let agreed = response.headers().get("Sec-WebSocket-Protocol");
    assert_eq!(agreed.is_some(), token.is_some());
    socket
}

fn next(socket: &mut WebSocket<TcpStream>, server: &Server) -> String {
    match socket.read() {
        Ok(message) => normalize_text(message.to_text().expect("text"), server),
        Err(error) => format!("{error}"),
    }
}

/// Sends each message, waits for its response, and returns all responses.
fn exchange(server: &Server, path: &str, messages: &[&str]) -> Vec<String> {
    let mut socket = open(server, path, None);
    let round_trip = |message: &&str| {
        socket.send(Message::text(*message)).expect("send");
        next(&mut socket, server)
    };
    messages.iter().map(round_trip).collect()
}

#[test]
fn websocket_responses_match_etcd() {
    let servers = [Server::start(Program::subject(), &[]), Server::reference(&[])];
    let cases: [(&str, &[&str]); 3] = [
        (
            "/v3/watch",
            &[
                r#"{"create_request":{"key":"a2V5"}}"#,
                r#"{"create_request":{"key":"a2V5","start_revision":"1"}}"#,
            ],
        ),
        ("/v3/lease/keepalive", &[r#"{"ID":"7"}"#, r#"{"ID":"8"}"#]),
        ("/v3/nothing", &["{}"]),
    ];
    for (path, messages) in cases {
        let [ours, theirs] = servers.each_ref().map(|server| exchange(server, path, messages));
        assert_eq!(ours, theirs, "{path}: {messages:?}");
    }
    // etcd never responds to this invalid request, nor to unary calls, so only ringd is checked.
    let refused = exchange(&servers[0], "/v3/watch", &[r#"{"create_request":{"key":5}}"#]);
    assert!(refused[0].contains("invalid value for bytes field key"), "{refused:?}");
}

#[test]
fn websocket_streams_events_until_either_side_closes() {
    let server = Server::start(Program::subject(), &[]);
    let mut socket = open(&server, "/v3/watch", None);
    socket
        .send(Message::text(r#"{"create_request":{"key":"a2V5"}}"#))
        .expect("send");
    assert!(next(&mut socket, &server).contains("\"created\":true"));
    let value = "eHh4".repeat(50_000);
    let body = format!(r#"{{"key":"a2V5","value":"{value}"}}"#);
    let put = exchange(&server, "/v3/kv/put", &[&body]);
    assert!(put[0].contains("\"revision\":\"2\""), "{put:?}");
    let event = next(&mut socket, &server);
    assert!(event.starts_with("{\"result\":") && event.ends_with('}') && event.contains(&value));
    // The client closes a second socket; the first is closed by the server's shutdown.
    let mut closed = open(&server, "/v3/watch", None);
    closed.close(None).expect("a close frame");
    while closed.read().is_ok() {}
    server.signal("TERM");
    let left: Vec<Message> = std::iter::from_fn(|| socket.read().ok()).collect();
    assert!(matches!(left.last(), Some(Message::Close(Some(_)))), "{left:?}");
}

/// Some clients parse each frame by itself.
#[test]
fn large_event_is_one_frame_as_from_etcd() {
    let [ours, theirs] = [Server::start(Program::subject(), &[]), Server::reference(&[])].map(|server| {
        let mut socket = open(&server, "/v3/watch", None);
        socket
            .send(Message::text(r#"{"create_request":{"key":"a2V5"}}"#))
            .expect("send");
        assert!(next(&mut socket, &server).contains("\"created\":true"));
        let mut frames = FrameSocket::new(socket.get_ref());
        [50_000, 1_000_000, 10].map(|length| {
            server.put("key", vec![7; length]);
            let frame = frames.read(None).expect("an open socket").expect("a frame");
            assert!(frame.header().is_final, "a value of {length} bytes is fragmented");
            normalize_text(frame.to_text().expect("text"), &server)
        })
    });
    assert!(ours == theirs);
}

/// A web page without a token sends only `Bearer`. A browser fails the connection unless the server accepts it.
#[test]
fn bearer_subprotocol_without_a_token_is_accepted() {
    let server = Server::start(Program::subject(), &[]);
    let mut socket = open(&server, "/v3/kv/range", Some(""));
    socket.send(Message::text(r#"{"key":"a2V5"}"#)).expect("send");
    assert!(next(&mut socket, &server).contains("\"revision\":\"1\""));
}

/// A waiter whose WebSocket was closed or dropped does not acquire the lock.
#[test]
fn disconnected_waiter_does_not_get_the_lock() {
    let server = Server::start(Program::subject(), &[]);
    let named = r#"{"name":"bA=="}"#;
    let first = exchange(&server, "/v3/lock/lock", &[named]);
    let key = first[0]
        .split("\"key\":\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next());
    let mut closing = open(&server, "/v3/lock/lock", None);
    let mut dropped = open(&server, "/v3/lock/lock", None);
    for waiting in [&mut closing, &mut dropped] {
        waiting.send(Message::text(named)).expect("send");
        waiting.send(Message::Ping("x".into())).expect("send");
        assert_eq!(waiting.read().expect("a response"), Message::Pong("x".into()));
    }
    closing.close(None).expect("a close frame");
    while closing.read().is_ok() {}
    drop(dropped);
    let unlock = format!(r#"{{"key":"{}"}}"#, key.expect("a key"));
    exchange(&server, "/v3/lock/unlock", &[&unlock]);
    let next = exchange(&server, "/v3/lock/lock", &[named]);
    assert!(next[0].contains("\"key\""), "{next:?}");
}
