//! Client behavior that must not close a connection or affect its other calls.

use std::time::{Duration, Instant};

use prost::Message;
use ringd::proto::etcdserverpb as pb;

use crate::hostile::bytes::{call, connect, unary};
use crate::support::{
    etcd,
    frames::{self, Frame, RawConnection},
    grpc,
    server::Server,
};

/// Time limit for a response, on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The stream ID of the long-lived watch, which must outlast whatever else happens on its connection.
const LONG: u32 = 1;

/// The frames that open a watch of a key.
fn watch(stream: u32, key: &str) -> Vec<u8> {
    let request = etcd::create_watch(pb::WatchCreateRequest {
        key: key.to_string().into(),
        ..Default::default()
    });
    let mut bytes = frames::header_frames(stream, &call(etcd::WATCH), false);
    let message = grpc::frame(&request.encode_to_vec());
    bytes.extend(frames::frame(frames::DATA, 0, stream, &message));
    bytes
}

/// Reads until `count` frames of a kind have arrived, and returns the last.
fn await_frames(raw: &mut RawConnection, kind: u8, mut count: usize) -> Frame {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let frame = raw.next(deadline).expect("an open connection").expect("a response");
        let text = String::from_utf8_lossy(&frame.payload);
        assert_ne!(frame.kind, frames::GOAWAY, "{text}");
        count -= usize::from(frame.kind == kind);
        if count == 0 {
            return frame;
        }
    }
}

/// A connection with the long-lived watch, and a flow-control window large enough for all responses.
fn with_long_watch(server: &Server) -> RawConnection {
    let mut raw = connect(server);
    let window = frames::frame(frames::WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
    raw.send(&window).expect("a window");
    raw.send(&watch(LONG, "long")).expect("a watch");
    await_frames(&mut raw, frames::DATA, 1);
    raw
}

/// Puts the key of the long-lived watch, and expects its event.
fn expect_watched(raw: &mut RawConnection, server: &Server) {
    let put = unary(1, etcd::PUT, &etcd::put("long", "x").encode_to_vec());
    let mut other = connect(server);
    other.send(&put).expect("a put");
    assert_eq!(await_frames(raw, frames::DATA, 1).stream, LONG);
}

#[test]
fn many_canceled_watches_leave_the_connection_open() {
    let server = Server::subject(&[]);
    let mut raw = with_long_watch(&server);
    for round in 0..50 {
        let streams = (0..400).map(|number| LONG + 2 + 2 * (round * 400 + number));
        let opened: Vec<u8> = streams.clone().flat_map(|stream| watch(stream, "brief")).collect();
        raw.send(&opened).expect("watches");
        await_frames(&mut raw, frames::DATA, 400);
        let cancelled = streams.flat_map(|stream| frames::frame(frames::RST_STREAM, 0, stream, &[0, 0, 0, 8]));
        raw.send(&cancelled.collect::<Vec<u8>>()).expect("resets");
    }
    expect_watched(&mut raw, &server);
}

#[test]
fn oversized_metadata_fails_only_its_call() {
    let server = Server::subject(&[]);
    let mut raw = with_long_watch(&server);
    let token = vec![b'x'; 200_000];
    let mut fields = call(etcd::RANGE);
    fields.push((b"token", &token));
    raw.headers(3, &fields, true).expect("a call");
    let response = await_frames(&mut raw, frames::HEADERS, 1);
    assert_eq!(
        (response.stream, response.flags & frames::END_STREAM),
        (3, frames::END_STREAM)
    );
    expect_watched(&mut raw, &server);
}
