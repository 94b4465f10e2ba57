//! Tests of the client against servers that send given bytes, and against the `h2` crate.

use super::connection::{FRAME_BYTES_MAX, frame, literal};
use super::*;
use bytes::Bytes;
use ringd_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use ringd_rpc::http::frame::{ErrorCode, FrameHeader, HEADER_LENGTH, PREFACE, flag, kind};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

const LONG: Duration = Duration::from_secs(60);
/// The stream id of a connection's first call.
const STREAM: u32 = 1;

fn client_of(listener: &TcpListener, request: Duration) -> UnaryClient<'static> {
    let (host, port) = ("127.0.0.1".to_string(), listener.local_addr().unwrap().port());
    UnaryClient::new(
        NetAddress::Tcp { host, port },
        None,
        CallTimeouts { dial: LONG, request },
    )
}

/// Makes a call to a server that responds with these raw bytes.
fn call_stub(response: &[u8], request: Duration) -> Result<RangeResponse, CallError> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = client_of(&listener, request);
    let response = response.to_vec();
    // The thread is not joined, because a call that times out may never reach it.
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut start = [0; PREFACE.len()];
        stream.read_exact(&mut start).unwrap();
        assert_eq!(&start, PREFACE);
        stream.write_all(&response).unwrap();
        // Read until the client closes.
        let _ = io::copy(&mut stream, &mut io::sink());
    });
    client.call(None, "/etcdserverpb.KV/Range", &RangeRequest::default())
}

fn headers(flags: u8, fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    frame(&mut out, kind::HEADERS, flags, STREAM, |out| {
        for (name, value) in fields {
            out.push(0);
            literal(out, name);
            literal(out, value);
        }
    });
    out
}

#[test]
fn response_is_decoded_despite_control_frames_and_padding() {
    let mut out = Vec::new();
    frame(&mut out, kind::SETTINGS, 0, 0, |_| {});
    frame(&mut out, kind::PING, 0, 0, |out| out.extend_from_slice(&[7; 8]));
    out.extend(headers(flag::END_HEADERS, &[(":status", "200")]));
    let message = RangeResponse {
        count: 5,
        ..Default::default()
    };
    let message = message.encode_to_vec();
    frame(&mut out, kind::DATA, flag::PADDED, STREAM, |out| {
        out.extend_from_slice(&[2, 0, 0, 0, 0, message.len() as u8]);
        out.extend_from_slice(&message);
        out.extend_from_slice(&[0, 0]);
    });
    out.extend(headers(flag::END_HEADERS | flag::END_STREAM, &[("grpc-status", "0")]));
    assert_eq!(call_stub(&out, LONG).unwrap().count, 5);
}

#[test]
fn error_status_and_malformed_responses_fail_the_call() {
    let refused = headers(
        flag::END_HEADERS | flag::END_STREAM,
        &[(":status", "200"), ("grpc-status", "14"), ("grpc-message", "no leader")],
    );
    let error = call_stub(&refused, LONG).unwrap_err();
    assert!(error.to_string().ends_with("no leader (code 14)"), "{error}");
    let mut long = Vec::new();
    let head = FrameHeader {
        length: FRAME_BYTES_MAX + 1,
        kind: kind::DATA,
        flags: 0,
        stream: STREAM,
    };
    head.write(&mut long);
    let mut bad_padding = Vec::new();
    frame(&mut bad_padding, kind::DATA, flag::PADDED, STREAM, |out| out.push(9));
    let mut reset = Vec::new();
    frame(&mut reset, kind::RST_STREAM, 0, STREAM, |out| {
        out.extend_from_slice(&[0; 4])
    });
    let mut short_window = Vec::new();
    frame(&mut short_window, kind::WINDOW_UPDATE, 0, 0, |out| out.push(1));
    let no_status = headers(flag::END_HEADERS | flag::END_STREAM, &[(":status", "502")]);
    let endless = headers(0, &[("a", "b")]);
    for response in [
        long,
        bad_padding,
        reset,
        short_window,
        no_status,
        endless,
        b"HTTP/1.1 200 OK\r\n".to_vec(),
        Vec::new(),
    ] {
        assert!(
            call_stub(&response, Duration::from_millis(500)).is_err(),
            "{response:?}"
        );
    }
}

/// Starts a server with the given stream window. It returns each put's value, and as `count` the connection's number.
/// It sends GOAWAY before it answers call number `calls_max` of a connection.
fn echo_server(window: u32, calls_max: usize) -> UnaryClient<'static> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = client_of(&listener, LONG);
    listener.set_nonblocking(true).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    std::thread::spawn(move || {
        runtime.unwrap().block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            for number in 1.. {
                tokio::spawn(serve(listener.accept().await.unwrap().0, number, window, calls_max));
            }
        })
    });
    client
}

async fn serve(socket: tokio::net::TcpStream, number: i64, window: u32, calls_max: usize) {
    socket.set_nodelay(true).unwrap();
    let handshake = h2::server::Builder::new().initial_window_size(window).handshake(socket);
    let (mut connection, mut calls) = (handshake.await.unwrap(), 0);
    while let Some(Ok((request, responder))) = connection.accept().await {
        calls += 1;
        if calls == calls_max {
            connection.graceful_shutdown();
        }
        tokio::spawn(echo(request.into_body(), responder, number));
    }
}

async fn echo(mut body: h2::RecvStream, mut responder: h2::server::SendResponse<Bytes>, count: i64) {
    let mut request = Vec::new();
    while let Some(part) = body.data().await {
        let part = part.unwrap();
        body.flow_control().release_capacity(part.len()).unwrap();
        request.extend_from_slice(&part);
    }
    let pair = ringd_proto::mvccpb::KeyValue {
        value: PutRequest::decode(&request[5..]).unwrap().value,
        ..Default::default()
    };
    let response = RangeResponse {
        kvs: vec![pair],
        count,
        ..Default::default()
    };
    let length = (response.encoded_len() as u32).to_be_bytes();
    let mut stream = responder.send_response(Default::default(), false).unwrap();
    let framed = [&[0], &length[..], &response.encode_to_vec()].concat();
    stream.send_data(framed.into(), false).unwrap();
    let status = [("grpc-status".parse().unwrap(), "0".parse().unwrap())];
    stream.send_trailers(status.into_iter().collect()).unwrap();
}

/// Has a value of `length` bytes echoed, and returns the number of the connection that carried it.
fn round_trip(client: &mut UnaryClient<'_>, length: usize) -> i64 {
    let request = PutRequest {
        value: (0..length).map(|position| (position % 251) as u8).collect(),
        ..Default::default()
    };
    let response: RangeResponse = client.call(None, "/echo", &request).unwrap();
    assert!(response.kvs[0].value == request.value);
    response.count
}

#[test]
fn calls_share_a_connection_beyond_all_its_windows() {
    for window in [1000, 65_535, 8 << 20] {
        let mut client = echo_server(window, usize::MAX);
        let lengths = [0].into_iter().chain([2 << 20; 10]).chain([1; 100]);
        lengths.for_each(|length| assert_eq!(round_trip(&mut client, length), 1));
    }
}

#[test]
fn graceful_end_of_a_connection_fails_no_call() {
    let mut client = echo_server(65_535, 2);
    assert_eq!(
        [200_000; 5].map(|length| round_trip(&mut client, length)),
        [1, 1, 2, 2, 3]
    );
}

fn read_request(socket: &mut TcpStream) {
    loop {
        let mut head = [0; HEADER_LENGTH];
        socket.read_exact(&mut head).unwrap();
        let head = FrameHeader::parse(&head);
        socket.read_exact(&mut vec![0; head.length]).unwrap();
        if head.kind == kind::DATA && head.has(flag::END_STREAM) {
            return;
        }
    }
}

/// Makes a call while `server` runs. Returns whether the call succeeded, and the server's result.
fn call_during<T>(client: &mut UnaryClient<'_>, server: impl FnOnce() -> T) -> (bool, T) {
    std::thread::scope(|scope| {
        let call = scope.spawn(|| client.call::<RangeResponse>(None, "/call", &RangeRequest::default()));
        let served = server();
        (call.join().unwrap().is_ok(), served)
    })
}

/// Accepts a connection and answers its first call.
fn answer_first_call(listener: &TcpListener) -> TcpStream {
    let (mut socket, _) = listener.accept().unwrap();
    socket.read_exact(&mut [0; PREFACE.len()]).unwrap();
    read_request(&mut socket);
    let trailers = headers(flag::END_HEADERS | flag::END_STREAM, &[("grpc-status", "0")]);
    socket.write_all(&trailers).unwrap();
    socket
}

#[test]
fn request_goes_to_a_new_connection_only_if_the_server_cannot_have_processed_it() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = client_of(&listener, LONG);
    let (_, idle) = call_during(&mut client, || answer_first_call(&listener));
    idle.shutdown(Shutdown::Write).unwrap();
    while client.idle.as_mut().unwrap().resume(Instant::now() + LONG) {}
    let (succeeded, mut socket) = call_during(&mut client, || answer_first_call(&listener));
    assert!(succeeded);
    let refusals = [
        (kind::GOAWAY, 0, [STREAM, 0].map(u32::to_be_bytes).concat()),
        (
            kind::RST_STREAM,
            STREAM + 2,
            ErrorCode::REFUSED_STREAM.0.to_be_bytes().to_vec(),
        ),
    ];
    for (kind, stream, payload) in refusals {
        let (succeeded, next) = call_during(&mut client, || {
            read_request(&mut socket);
            let mut out = Vec::new();
            frame(&mut out, kind, 0, stream, |out| out.extend(payload));
            socket.write_all(&out).unwrap();
            answer_first_call(&listener)
        });
        assert!(succeeded);
        socket = next;
    }
    let (succeeded, ()) = call_during(&mut client, move || read_request(&mut socket));
    listener.set_nonblocking(true).unwrap();
    assert!(!succeeded && listener.accept().is_err());
}

/// Accepts a connection and refuses its first call with a frame of the given kind.
fn refuse_first_call(listener: &TcpListener, refusal: u8) -> TcpStream {
    let (mut socket, _) = listener.accept().unwrap();
    socket.read_exact(&mut [0; PREFACE.len()]).unwrap();
    read_request(&mut socket);
    let mut out = Vec::new();
    match refusal {
        kind::GOAWAY => frame(&mut out, refusal, 0, 0, |out| out.extend([0; 8])),
        _ => frame(&mut out, refusal, 0, STREAM, |out| {
            out.extend(ErrorCode::REFUSED_STREAM.0.to_be_bytes())
        }),
    }
    socket.write_all(&out).unwrap();
    socket
}

#[test]
fn request_that_a_new_connection_refuses_is_sent_once_more() {
    for (refusal, refusals) in [(kind::GOAWAY, 1), (kind::RST_STREAM, 1), (kind::RST_STREAM, 2)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = client_of(&listener, LONG);
        // The thread is not joined, because a client that gives up too early would leave it waiting.
        std::thread::spawn(move || {
            let _sockets: Vec<_> = (0..refusals).map(|_| refuse_first_call(&listener, refusal)).collect();
            let _ = io::copy(&mut answer_first_call(&listener), &mut io::sink());
        });
        let mut call = || client.call::<RangeResponse>(None, "/call", &RangeRequest::default());
        assert_eq!(call().is_ok(), refusals == 1, "frame type {refusal}");
        assert!(refusals == 1 || call().is_ok());
    }
}

#[test]
fn goaway_is_read_although_the_connection_is_already_reset() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = client_of(&listener, LONG);
    std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        socket.read_exact(&mut [0; PREFACE.len()]).unwrap();
        let mut out = Vec::new();
        // The client acknowledges each of these, so one of its writes is very likely to follow the reset.
        (0..1000).for_each(|_| frame(&mut out, kind::SETTINGS, 0, 0, |_| {}));
        frame(&mut out, kind::GOAWAY, 0, 0, |out| out.extend([0; 8]));
        socket.write_all(&out).unwrap();
        // The unread request turns the close into a reset.
        drop(socket);
        let _ = io::copy(&mut answer_first_call(&listener), &mut io::sink());
    });
    let response = client.call::<RangeResponse>(None, "/call", &RangeRequest::default());
    assert!(response.is_ok(), "{response:?}");
}
