//! Writes HTTP/1 requests and JSON, and damages any bytes.

use super::protobuf::{Choices, Generator};
use super::requests::room;
use ringd_proto::schema::{Kind, Schema};

pub type Headers = Vec<(&'static str, Vec<u8>)>;

const VERBS: [&str; 6] = ["GET", "POST", "PUT", "HEAD", "OPTIONS", "CONNECT"];
/// Headers that change how a request is handled, each with a valid value.
const HEADERS: [(&str, &str); 16] = [
    ("connection", "close"),
    ("expect", "100-continue"),
    ("content-length", "1"),
    ("transfer-encoding", "chunked"),
    ("content-type", "application/grpc"),
    ("accept-encoding", "gzip"),
    ("origin", "http://localhost"),
    ("upgrade", "h2c"),
    ("te", "trailers"),
    ("authorization", "Bearer a.1"),
    ("sec-websocket-protocol", "Bearer, a.1"),
    ("grpc-timeout", "1m"),
    ("grpc-encoding", "gzip"),
    ("grpc-metadata-hasleader", "true"),
    ("hasleader", "true"),
    ("client-api-version", "3.7"),
];

/// Most often returns `bytes` as they are.
pub fn damage(choices: &mut Choices, mut bytes: Vec<u8>) -> Vec<u8> {
    let kind = choices.below(32);
    if kind < 26 || bytes.is_empty() {
        return bytes;
    }
    let at = (choices.below(256) << 8 | choices.below(256)) % bytes.len();
    let room = room(choices);
    match kind {
        26 => bytes.truncate(at),
        27 => bytes[at] = choices.byte(),
        28 => return [&bytes[..at], choices.literal(), &bytes[at..]].concat(),
        29 => return [&bytes[..at], &choices.run(room), &bytes[at..]].concat(),
        30 => return bytes.repeat(choices.size(room / bytes.len()).min(256)),
        _ => return choices.run(room),
    }
    bytes
}

/// Adds, removes and damages a few headers, or none.
pub fn vary_headers(choices: &mut Choices, mut headers: Headers) -> Headers {
    for _ in 0..*choices.pick(&[0, 0, 0, 1, 1, 3]) {
        let (name, value) = if choices.one_in(2) && !headers.is_empty() {
            headers.remove(choices.below(headers.len()))
        } else {
            let (name, value) = *choices.pick(&HEADERS);
            (name, value.into())
        };
        match choices.below(4) {
            3 => {}
            2 => headers.push((name, Generator::default().number(choices).to_string().into())),
            _ => headers.push((name, damage(choices, value))),
        }
    }
    headers
}

pub fn request(choices: &mut Choices, verb: &str, path: &str, mut headers: Headers, body: &[u8]) -> Vec<u8> {
    let verb = if choices.one_in(16) {
        *choices.pick(&VERBS)
    } else {
        verb
    };
    let path = if choices.one_in(4) {
        damage(choices, path.into())
    } else {
        path.into()
    };
    let version = if choices.one_in(16) {
        b" HTTP/1.0\r\n"
    } else {
        b" HTTP/1.1\r\n"
    };
    let mut bytes = [verb.as_bytes(), b" ", &path, version].concat();
    let is_chunked = choices.one_in(8);
    headers.push(("host", "localhost".into()));
    headers.push(if is_chunked {
        ("transfer-encoding", "chunked".into())
    } else {
        ("content-length", body.len().to_string().into())
    });
    for (name, value) in vary_headers(choices, headers) {
        bytes.extend([name.as_bytes(), b": ", &value, b"\r\n"].concat());
    }
    bytes.extend(b"\r\n");
    if !is_chunked {
        return [&bytes, body].concat();
    }
    for chunk in body.chunks(choices.size(1 << 16) + body.len() / 4_096).chain([&[][..]]) {
        bytes.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    bytes
}

/// An object with some of the schema's fields, of about `room` bytes at most.
pub fn json(generator: &Generator, choices: &mut Choices, schema: &'static Schema, room: usize) -> String {
    let count = 1 + choices.below(3);
    let room = room / count;
    let mut members = Vec::new();
    for _ in 0..count {
        let Some((field, info)) = schema.fields().nth(choices.below(schema.fields().count())) else {
            break;
        };
        let mut value = match (field.child(), info.kind) {
            _ if choices.one_in(8) => odd_json(choices, room),
            (Some(child), _) => json(generator, choices, child, room),
            (_, Kind::Bytes | Kind::String) => format!("{:?}", choices.pick(&["YQ==", "aw==", "eg", "AA==", "root"])),
            (_, Kind::Bool) => "true".to_string(),
            (_, Kind::Enum(values)) => format!("{:?}", choices.pick(values).1),
            _ => (generator.number(choices) as i64).to_string(),
        };
        if info.is_list {
            let more = if choices.one_in(4) {
                choices.size(room / (value.len() + 1))
            } else {
                0
            };
            value = format!("[{value}{}]", format!(",{value}").repeat(more));
        }
        members.push(format!("{:?}:{value}", choices.pick(&[info.name, info.json_name])));
    }
    format!("{{{}}}", members.join(","))
}

/// A value that is deep or long.
fn odd_json(choices: &mut Choices, room: usize) -> String {
    let (open, middle, close) = *choices.pick(&[
        ("[", "null", "]"),
        (r#"{"a":"#, "{}", "}"),
        (r#"{"request_txn":{"success":["#, "", "]}}"),
        ("9", "e", "9"),
        ("", "0.", "0"),
        (" ", r#""\ud800""#, ""),
    ]);
    let count = choices.size(room / (open.len() + close.len()));
    [&open.repeat(count), middle, &close.repeat(count)].concat()
}
