//! Request bodies that are malformed, truncated, oversized, oddly split or ordered, or missing.

use prost::Message;

use super::client::{
    ClientScriptStep, WireTestScript, case, data, expect_same, open, open_on, perform_on_both, plus, read, silent,
    silent_after_end, valid, with,
};
use support::{etcd, frames, grpc};

const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
const HEALTH_LIST: &str = "/grpc.health.v1.Health/List";

/// The prefix of a 3 MiB message, which exceeds etcd's limit.
const TOO_LARGE: [u8; 5] = [0, 0, 0x30, 0, 0];
/// A framed message that is not valid protobuf.
const UNDECODABLE: [u8; 6] = [0, 0, 0, 0, 1, 0x0a];

/// Bodies whose first message is malformed or missing.
const MALFORMED: [(&str, &[u8]); 11] = [
    ("nothing", &[]),
    ("a truncated prefix", &[0, 0, 0]),
    ("a truncated message", &[0, 0, 0, 0, 9, 8]),
    ("a prefix alone", &[0, 0, 0, 0, 9]),
    ("a message too large", &TOO_LARGE),
    ("the largest message", &[0, 255, 255, 255, 255]),
    ("a compressed message", &[1, 0, 0, 0, 0]),
    ("an unknown flag", &[2, 0, 0, 0, 0]),
    ("an unknown flag on a truncated message", &[2, 0, 0, 0, 4, 1]),
    ("an undecodable message", &UNDECODABLE),
    ("an invalid wire type", &[0, 0, 0, 0, 1, 0x0f]),
];

/// Named byte sequences that are sent after a valid gRPC message in a request body.
const TRAILING: [(&str, &[u8]); 6] = [
    ("an undecodable message", &UNDECODABLE),
    ("an unknown flag", &[3, 0, 0, 0, 1, 0x0a]),
    ("a message too large", &TOO_LARGE),
    ("a truncated message", &[0, 0, 0, 0, 9, 8]),
    ("a truncated prefix", &[0, 0]),
    ("an empty message", &[0, 0, 0, 0, 0]),
];

fn sent(name: String, path: &str, body: Vec<u8>, end: bool) -> WireTestScript {
    let actions = vec![open(valid(path)), data(body, end)];
    if end && path != etcd::WATCH {
        case(name, actions)
    } else {
        silent(name, actions)
    }
}

#[test]
fn bodies() {
    let mut cases = Vec::new();
    for path in [
        etcd::RANGE,
        etcd::PUT,
        etcd::RANGE_STREAM,
        etcd::WATCH,
        etcd::LEASE_KEEP_ALIVE,
        etcd::STATUS,
        HEALTH_CHECK,
        HEALTH_WATCH,
    ] {
        for (name, body) in MALFORMED {
            cases.push(sent(format!("{name} to {path}"), path, body.to_vec(), true));
        }
    }
    for path in [etcd::RANGE, etcd::PUT, etcd::RANGE_STREAM] {
        for (name, trailing) in TRAILING {
            let body = [&read()[..], trailing].concat();
            cases.push(sent(
                format!("{name} after a valid message to {path}"),
                path,
                body,
                true,
            ));
        }
    }
    for (name, body) in MALFORMED {
        let text = format!("{name} and no half-close");
        cases.push(sent(text.clone() + " to a put", etcd::PUT, body.to_vec(), false));
        cases.push(sent(text + " to a stream", etcd::RANGE_STREAM, body.to_vec(), false));
    }
    expect_same(&[], cases);
}

#[test]
fn health() {
    let of_unknown = || [&[0, 0, 0, 0, 3][..], b"\x0a\x01x"].concat();
    let whole = |name: &str, path, body| silent(name, vec![open(valid(path)), data(body, true)]);
    let cases = vec![
        whole("a check", HEALTH_CHECK, vec![0; 5]),
        whole("a check of an unknown service", HEALTH_CHECK, of_unknown()),
        whole("a watch", HEALTH_WATCH, vec![0; 5]),
        whole("a watch of an unknown service", HEALTH_WATCH, of_unknown()),
        whole("a list", HEALTH_LIST, vec![0; 5]),
        silent(
            "a watch without half-close",
            vec![open(valid(HEALTH_WATCH)), data(vec![0; 5], false)],
        ),
    ];
    expect_same(&[], cases);
}

/// Calls that are sent slowly, in odd pieces and orders, or left open.
#[test]
fn unusual_frame_orders() {
    let put = grpc::frame(&etcd::put("k", "v").encode_to_vec()).to_vec();
    let unread = |name: &str, path, body: &[u8]| {
        let body = body.to_vec();
        silent(name, vec![open(valid(path)), data(body, false)])
    };
    let mut bytewise = vec![open(valid(etcd::RANGE))];
    bytewise.extend(read().into_iter().map(|byte| data(vec![byte], false)));
    let mut ended = bytewise.clone();
    ended.push(data(vec![], true));
    let late = vec![
        open(valid(etcd::PUT)),
        data(put.clone(), false),
        ClientScriptStep::AwaitResponse(1),
        data(put.clone(), false),
    ];
    let not_grpc = with(valid(etcd::RANGE), "content-type", "x/y");
    let mut cases = vec![
        case("byte by byte", ended),
        case("byte by byte without half-close", bytewise),
        unread("a response stream without half-close", etcd::RANGE_STREAM, &read()),
        unread(
            "a bad range for a stream without half-close",
            etcd::RANGE_STREAM,
            &[0; 5],
        ),
        case(
            "a bad range for a stream",
            vec![open(valid(etcd::RANGE_STREAM)), data([0; 5], true)],
        ),
        silent("a watch without requests", vec![open(valid(etcd::WATCH))]),
        silent(
            "a keep-alive stream without requests",
            vec![open(valid(etcd::LEASE_KEEP_ALIVE))],
        ),
        case(
            "keep-alives that end",
            vec![open(valid(etcd::LEASE_KEEP_ALIVE)), data([], true)],
        ),
        silent("a unary call without its message", vec![open(valid(etcd::RANGE))]),
        silent(
            "an unknown method without a message",
            vec![open(valid("/etcdserverpb.KV/Nothing"))],
        ),
        silent("a refused content type without an end", vec![open(not_grpc)]),
        unread("a put without a half-close", etcd::PUT, &put),
        unread("a refused put without a half-close", etcd::PUT, &[0; 5]),
        silent("data after the response", late),
    ];
    cases.extend(resets());
    expect_same(&[], cases);
}

/// Calls that are reset, each followed by another call on the same connection.
fn resets() -> Vec<WireTestScript> {
    let mut cases = Vec::new();
    for path in [etcd::RANGE, etcd::RANGE_STREAM, etcd::WATCH, etcd::LEASE_KEEP_ALIVE] {
        let cancel = || ClientScriptStep::Bytes(frames::frame(frames::RST_STREAM, 0, 1, &[0, 0, 0, 8]));
        let another = || {
            [
                open_on(3, valid(etcd::RANGE), false),
                ClientScriptStep::Data {
                    stream: 3,
                    bytes: read(),
                    end: true,
                },
            ]
        };
        let within = vec![open(valid(path)), data(&read()[..4], false), cancel()];
        let twice = vec![open(valid(path)), cancel(), cancel()];
        for (name, actions) in [("a reset within a message", within), ("two resets", twice)] {
            let actions = actions.into_iter().chain(another()).collect();
            cases.push(case(format!("{name} to {path}, and another call"), actions));
        }
    }
    cases
}

/// In grpc-go the handler's response races with a reset, and the deadline error races with the cancellation that it
/// causes. ringd always responds with the deadline error.
#[test]
fn deadline_expires_while_call_waits() {
    let open_for = |path| open(plus(valid(path), "grpc-timeout", "150m"));
    let create = etcd::create_watch(etcd::watch("k"));
    let create = grpc::frame(&create.encode_to_vec());
    let mut cases = vec![silent_after_end(
        "a watch",
        vec![open_for(etcd::WATCH), data(&create[..], false)],
    )];
    for path in [
        etcd::WATCH,
        etcd::LEASE_KEEP_ALIVE,
        etcd::RANGE,
        etcd::RANGE_STREAM,
        HEALTH_WATCH,
    ] {
        cases.push(silent_after_end(
            format!("nothing sent to {path}"),
            vec![open_for(path)],
        ));
    }
    for (name, ours, theirs) in perform_on_both(&[], cases) {
        let status = "(\"grpc-message\", \"context deadline exceeded\"), (\"grpc-status\", \"4\")]";
        let response = ours
            .iter()
            .position(|line| line.ends_with(status))
            .unwrap_or_else(|| panic!("{name}: {ours:#?}"));
        assert_eq!(&ours[response + 1..], ["1: end", "1: reset [0, 0, 0, 0]"], "{name}");
        let reset = [&ours[..response], &["1: reset [0, 0, 0, 8]".to_string()]].concat();
        // The handlers of watches and of health watches put the cancellation in their own words.
        let cancelled = ["context canceled", "etcdserver: watch canceled", "Stream has ended."].map(|message| {
            let mut lines = ours.clone();
            lines[response] = ours[response]
                .replace("context deadline exceeded", message)
                .replace("(\"grpc-status\", \"4\")", "(\"grpc-status\", \"1\")");
            lines
        });
        assert!(
            [&ours, &reset].contains(&&theirs) || cancelled.contains(&theirs),
            "{name}: {ours:#?} and {theirs:#?}"
        );
    }
}
