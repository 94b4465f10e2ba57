//! The life of a connection: a handshake that may stop anywhere, then HTTP/1, HTTP/2 or WebSocket, mixed with TLS
//! records, alerts, stray bytes and closes.

use super::grpc::{self, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_BYTES_MAX, HEADERS, SETTINGS, frame};
use super::http::{self, Headers, damage};
use super::protobuf::Choices;
use super::requests::{DATA_METHODS, message, room, schema_of, token};
use super::series::Series;
use super::server::Port;
use super::wire::{Wait, Wire};
use ringd_api::method::Method;
use rustls::version::{TLS12, TLS13};
use std::net::Shutdown;

const STEPS_MAX: usize = 12;
const PAGES: [&str; 10] = [
    "/version",
    "/health?serializable=true&exclude=NOSPACE",
    "/livez?verbose",
    "/readyz/linearizable_read",
    "/metrics",
    "/debug/vars",
    "/debug/restart",
    "/v3/../%61",
    "/members",
    "/raft/probing",
];
const GATEWAY: [(&str, Method); 12] = [
    ("/v3/kv/put", Method::Put),
    ("/v3/kv/range", Method::Range),
    ("/v3/kv/txn", Method::Txn),
    ("/v3beta/kv/deleterange", Method::DeleteRange),
    ("/v3/watch", Method::Watch),
    ("/v3/lease/grant", Method::LeaseGrant),
    ("/v3/lease/keepalive", Method::LeaseKeepAlive),
    ("/v3/lock/lock", Method::Lock),
    ("/v3/election/observe", Method::Observe),
    ("/v3/maintenance/status", Method::Status),
    ("/v3/maintenance/snapshot", Method::Snapshot),
    ("/v3/auth/user/get", Method::UserGet),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
    WebSocket,
}

pub fn run(series: &Series, choices: &mut Choices) {
    use Port::{Client, ClientTls, Peer, PeerTls};
    let port = *choices.pick(&[Client, Client, Client, ClientTls, ClientTls, ClientTls, Peer, PeerTls]);
    let protocol = *choices.pick(&[Protocol::Http1, Protocol::Http2, Protocol::WebSocket]);
    let mut wire = open(
        series,
        choices,
        port,
        if protocol == Protocol::Http2 { "h2" } else { "http/1.1" },
    );
    let (path, method) = *choices.pick(&GATEWAY);
    match protocol {
        Protocol::Http1 => {}
        Protocol::Http2 => wire.queue(&damage(choices, grpc::preface())),
        Protocol::WebSocket => wire.queue(&upgrade(series, choices, path)),
    }
    let mut stream = 0;
    for _ in 0..=choices.below(STEPS_MAX) {
        if choices.one_in(3) {
            disturb(&mut wire, choices);
            continue;
        }
        let bytes = match protocol {
            Protocol::Http1 => {
                let (verb, path, body) = plain_request(series, choices);
                let headers = credentials(series, choices);
                http::request(choices, verb, path, headers, &body)
            }
            Protocol::Http2 if choices.one_in(2) => any_frame(series, choices, stream),
            Protocol::Http2 => {
                stream = (stream + 1) | 1;
                http2_request(series, choices, stream)
            }
            Protocol::WebSocket => websocket_frame(series, choices, method),
        };
        wire.queue(&damage(choices, bytes));
    }
    close(wire, choices);
}

/// Connects, and most often completes the TLS handshake if the port has one.
pub fn open(series: &Series, choices: &mut Choices, port: Port, protocol: &str) -> Wire {
    let mut wire = Wire::open(&series.server, port);
    if matches!(port, Port::ClientTls | Port::PeerTls) {
        let version = *choices.pick(&[&TLS13, &TLS12]);
        let protocols = if choices.one_in(8) {
            vec!["other"; choices.below(2)]
        } else {
            vec![protocol]
        };
        wire.start_tls(version, &protocols);
        while wire.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
            && !choices.one_in(16)
            && wire.advance(Wait::UntilIdle)
        {}
    }
    wire
}

/// Closes after the member's responses, or without reading them.
pub fn close(mut wire: Wire, choices: &mut Choices) {
    if choices.one_in(4) {
        wire.send();
    } else {
        wire.settle();
    }
}

/// One event below HTTP.
pub fn disturb(wire: &mut Wire, choices: &mut Choices) {
    match choices.below(12) {
        0..3 => wire.settle(),
        3 => wire.close_notify(),
        4 => wire.with_tls(|tls| drop(tls.refresh_traffic_keys())),
        // A bad record makes the client's session send a fatal alert, properly encrypted.
        5 => wire.decrypt(&record(choices)),
        6 => wire.outgoing.extend_from_slice(&record(choices)),
        7 => wire.outgoing.extend_from_slice(&choices.run(128 << 10)),
        8 => wire.outgoing = damage(choices, wire.outgoing.to_vec())[..].into(),
        9 => wire.shut_down(*choices.pick(&[Shutdown::Write, Shutdown::Read])),
        _ => {
            // The member sees a part of what is queued before the rest.
            let rest = wire.outgoing.split_off(wire.outgoing.len() * choices.below(256) / 256);
            wire.settle();
            wire.outgoing.unsplit(rest);
        }
    }
}

/// An unencrypted TLS record of any type.
fn record(choices: &mut Choices) -> Vec<u8> {
    let kind = 20 + choices.below(5) as u8;
    let body = if choices.one_in(4) {
        choices.run(20_000)
    } else {
        choices.literal().to_vec()
    };
    [&[kind, 3, 3][..], &(body.len() as u16).to_be_bytes(), &body].concat()
}

fn credentials(series: &Series, choices: &mut Choices) -> Headers {
    vec![("authorization", token(series, choices).into())]
}

fn json_body(series: &Series, choices: &mut Choices, method: Method) -> Vec<u8> {
    let room = room(choices);
    let text = http::json(&series.generator, choices, schema_of(method), room);
    damage(choices, text.into())
}

/// The verb, path and body of a request that is not gRPC.
fn plain_request(series: &Series, choices: &mut Choices) -> (&'static str, &'static str, Vec<u8>) {
    if choices.one_in(4) {
        return ("GET", *choices.pick(&PAGES), Vec::new());
    }
    let (path, method) = *choices.pick(&GATEWAY);
    ("POST", path, json_body(series, choices, method))
}

fn http2_request(series: &Series, choices: &mut Choices, stream: u32) -> Vec<u8> {
    let (mut block, body) = if choices.one_in(3) {
        let (verb, path, body) = plain_request(series, choices);
        (grpc::request_headers(verb, &damage(choices, path.into())), body)
    } else {
        let method = *choices.pick(&DATA_METHODS);
        let body = grpc::length_prefixed(&message(series, choices, schema_of(method)), choices.one_in(16));
        (grpc::call_headers(method, ""), damage(choices, body))
    };
    let headers = credentials(series, choices);
    for (name, value) in http::vary_headers(choices, headers) {
        block.extend(grpc::header(name, &value));
    }
    let block = damage(choices, block);
    let end = if choices.one_in(4) { 0 } else { END_STREAM };
    let mut bytes = Vec::new();
    for (content, first, next, last_flags) in [(block, HEADERS, CONTINUATION, END_HEADERS), (body, DATA, DATA, end)] {
        let length = if choices.one_in(4) {
            choices.size(256) + content.len() / 256
        } else {
            FRAME_BYTES_MAX
        };
        let count = content.len().div_ceil(length).max(1);
        let mut parts = content.chunks(length);
        for number in 1..=count {
            let kind = if number == 1 { first } else { next };
            let flags = if number == count { last_flags } else { 0 };
            bytes.extend(frame(kind, flags, stream, parts.next().unwrap_or_default()));
        }
    }
    bytes
}

/// A frame of any type, most often with the length that its type needs.
fn any_frame(series: &Series, choices: &mut Choices, latest: u32) -> Vec<u8> {
    const LENGTHS: [usize; 11] = [5, 0, 5, 4, 6, 4, 8, 8, 4, 0, 1];
    let kind = choices.below(LENGTHS.len()) as u8;
    let flags = if choices.one_in(2) { choices.byte() } else { 0 };
    let stream = *choices.pick(&[latest, 0, latest, 0, 1, 2, latest + 2, u32::MAX]);
    let mut payload = series.generator.number(choices).to_be_bytes()[8 - LENGTHS[usize::from(kind)]..].to_vec();
    if kind == SETTINGS {
        payload[..2].copy_from_slice(&[0, choices.below(10) as u8]);
    }
    if choices.one_in(4) {
        payload = choices.literal().to_vec();
    }
    let count = if choices.one_in(8) { choices.size(4_096) } else { 1 };
    frame(kind, flags, stream, &payload).repeat(count)
}

fn upgrade(series: &Series, choices: &mut Choices, path: &str) -> Vec<u8> {
    let mut headers = credentials(series, choices);
    headers.extend([
        ("connection", "upgrade".into()),
        ("upgrade", "websocket".into()),
        ("sec-websocket-version", "13".into()),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==".into()),
    ]);
    http::request(choices, "GET", path, headers, &[])
}

fn websocket_frame(series: &Series, choices: &mut Choices, method: Method) -> Vec<u8> {
    // Text, binary, the three kinds of fragment, close, ping, pong, and one with a reserved bit.
    let first = *choices.pick(&[0x81, 0x81, 0x81, 0x82, 0x01, 0x00, 0x80, 0x88, 0x89, 0x8a, 0xc1]);
    let payload = if choices.one_in(4) {
        choices.literal().to_vec()
    } else {
        json_body(series, choices, method)
    };
    let claimed = if choices.one_in(16) {
        series.generator.number(choices)
    } else {
        payload.len() as u64
    };
    let length = match claimed {
        0..126 => vec![0x80 | claimed as u8],
        126..65_536 => [&[0xfe][..], &(claimed as u16).to_be_bytes()].concat(),
        _ => [&[0xff][..], &claimed.to_be_bytes()].concat(),
    };
    // A mask of zeros leaves the payload as it is.
    [vec![first], length, vec![0; 4], payload].concat()
}
