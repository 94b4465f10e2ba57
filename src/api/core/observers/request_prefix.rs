//! Keeps the first bytes of each request for the slow request log and the observers.
//!
//! The bytes are formatted only if the call turns out slow, so a fast call pays for a short copy and nothing else.

use crate::limits::API_REQUEST_PREFIX_BYTES;
use crate::method::Method;
use ringd_keys::truncated;
use ringd_wire_format::protobuf::{Head, take_head};
use std::fmt::Write;

/// The first bytes of an encoded request.
#[derive(Clone)]
struct RequestLeadingBytes {
    /// The length of the whole request, of which only the first bytes are stored.
    length: usize,
    bytes: [u8; API_REQUEST_PREFIX_BYTES],
    /// The start of its main key, if load accounting was active when the request was decoded.
    main_key: Vec<u8>,
}

/// The first bytes of each open call's request, indexed by the call's key in the call table.
#[derive(Default)]
pub(in crate::core) struct InFlightRequestHeads {
    prefixes: Vec<RequestLeadingBytes>,
}

impl InFlightRequestHeads {
    /// Stores as much of a call's request as fits into its fixed-size prefix buffer.
    pub(super) fn record(&mut self, key: usize, request: &[u8]) {
        if key >= self.prefixes.len() {
            let empty = RequestLeadingBytes {
                length: 0,
                bytes: [0; API_REQUEST_PREFIX_BYTES],
                main_key: Vec::new(),
            };
            self.prefixes.resize(key + 1, empty);
        }
        let prefix = &mut self.prefixes[key];
        let available = request.len().min(API_REQUEST_PREFIX_BYTES);
        prefix.length = request.len();
        prefix.main_key.clear();
        prefix.bytes[..available].copy_from_slice(&request[..available]);
    }

    pub(crate) fn set_main_key(&mut self, key: usize, main_key: &[u8]) {
        if let Some(prefix) = self.prefixes.get_mut(key) {
            truncated(main_key, API_REQUEST_PREFIX_BYTES).clone_into(&mut prefix.main_key);
        }
    }

    /// The main key of a call's request, or else its first.
    pub(super) fn main_key(&self, key: usize, method: Method) -> Option<&[u8]> {
        match &self.prefixes.get(key)?.main_key[..] {
            [] => first_key(method, self.get(key)?.0),
            main_key => Some(main_key),
        }
    }

    /// The stored first bytes of a call's request, and the request's full length.
    pub(super) fn get(&self, key: usize) -> Option<(&[u8], usize)> {
        let prefix = self.prefixes.get(key)?;
        Some((truncated(&prefix.bytes, prefix.length), prefix.length))
    }

    /// Formats the request as etcd logs a slow one: [`request_text`], wrapped in the name of the request type.
    pub(super) fn text(&self, key: usize, method: Method) -> String {
        let (Some((start, length)), Some((name, _))) = (self.get(key), schema(method)) else {
            return String::new();
        };
        let text = request_text(method, start, length);
        match name {
            "" => text,
            name => format!("{name}:<{text}>"),
        }
    }
}

/// Formats the start of a request of `length` bytes: keys and numbers in full, values only as their sizes.
pub(in crate::core) fn request_text(method: Method, start: &[u8], length: usize) -> String {
    let mut text = String::new();
    if let Some((_, fields)) = schema(method) {
        format_fields(&mut text, fields, start, length);
    }
    text
}

/// Whether the method belongs to the KV service and names keys.
pub(in crate::core) fn has_keys(method: Method) -> bool {
    use Method::{DeleteRange, Put, Range, RangeStream, Txn};
    matches!(method, Range | RangeStream | Put | DeleteRange | Txn)
}

/// The fields in the start of a message: their numbers, heads and contents. The last content may be truncated.
fn leading_fields(mut start: &[u8]) -> impl Iterator<Item = (u64, Head, &[u8])> {
    std::iter::from_fn(move || {
        let (number, head) = take_head(&mut start).ok()?;
        let length = match head {
            Head::Number(_) => 0,
            Head::Bytes(length) | Head::Fixed(length) => length,
        };
        Some((number, head, start.split_off(..length.min(start.len()))?))
    })
}

fn byte_fields(start: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    leading_fields(start).filter_map(|(number, head, part)| matches!(head, Head::Bytes(_)).then_some((number, part)))
}

/// Of a repeated field, the last value counts.
fn byte_field(start: &[u8], number: u64) -> Option<&[u8]> {
    byte_fields(start)
        .filter_map(|(found, field)| (found == number).then_some(field))
        .last()
}

/// Like [`first_key`], but also returns the range end if the request is a range.
pub(in crate::core) fn first_range(method: Method, start: &[u8]) -> Option<(&[u8], &[u8])> {
    let range_end = byte_field(start, 2).filter(|_| matches!(method, Method::Range | Method::RangeStream));
    Some((first_key(method, start)?, range_end.unwrap_or_default()))
}

/// The first key in the leading bytes of an encoded request; in a transaction, that of its first compare or operation.
fn first_key(method: Method, mut start: &[u8]) -> Option<&[u8]> {
    let mut is_txn = method == Method::Txn;
    while is_txn {
        let (number, first) = byte_fields(start).next()?;
        if number == 1 {
            return byte_field(first, 3);
        }
        let (kind, request) = byte_fields(first).next()?;
        (is_txn, start) = (kind == 4, request);
    }
    byte_field(start, 1)
}

/// How a protobuf field is formatted, with its name.
enum ProtobufFieldFormat {
    Number(&'static str),
    /// An id, printed in hexadecimal as etcdctl does.
    Id(&'static str),
    /// An enum, with the names of its variants.
    Enum(&'static str, &'static [&'static str]),
    Text(&'static str),
    /// A bytes field of which only the length is printed.
    Size(&'static str),
    Message(&'static str, &'static [(u64, ProtobufFieldFormat)]),
}

static RANGE: [(u64, ProtobufFieldFormat); 13] = [
    (1, ProtobufFieldFormat::Text("key")),
    (2, ProtobufFieldFormat::Text("range_end")),
    (3, ProtobufFieldFormat::Number("limit")),
    (4, ProtobufFieldFormat::Number("revision")),
    (
        5,
        ProtobufFieldFormat::Enum("sort_order", &["NONE", "ASCEND", "DESCEND"]),
    ),
    (
        6,
        ProtobufFieldFormat::Enum("sort_target", &["KEY", "VERSION", "CREATE", "MOD", "VALUE"]),
    ),
    (7, ProtobufFieldFormat::Number("serializable")),
    (8, ProtobufFieldFormat::Number("keys_only")),
    (9, ProtobufFieldFormat::Number("count_only")),
    (10, ProtobufFieldFormat::Number("min_mod_revision")),
    (11, ProtobufFieldFormat::Number("max_mod_revision")),
    (12, ProtobufFieldFormat::Number("min_create_revision")),
    (13, ProtobufFieldFormat::Number("max_create_revision")),
];
static PUT: [(u64, ProtobufFieldFormat); 6] = [
    (1, ProtobufFieldFormat::Text("key")),
    (2, ProtobufFieldFormat::Size("value_size")),
    (3, ProtobufFieldFormat::Number("lease")),
    (4, ProtobufFieldFormat::Number("prev_kv")),
    (5, ProtobufFieldFormat::Number("ignore_value")),
    (6, ProtobufFieldFormat::Number("ignore_lease")),
];
static DELETE_RANGE: [(u64, ProtobufFieldFormat); 3] = [
    (1, ProtobufFieldFormat::Text("key")),
    (2, ProtobufFieldFormat::Text("range_end")),
    (3, ProtobufFieldFormat::Number("prev_kv")),
];
static COMPARE: [(u64, ProtobufFieldFormat); 9] = [
    (
        1,
        ProtobufFieldFormat::Enum("result", &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]),
    ),
    (
        2,
        ProtobufFieldFormat::Enum("target", &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"]),
    ),
    (3, ProtobufFieldFormat::Text("key")),
    (4, ProtobufFieldFormat::Number("version")),
    (5, ProtobufFieldFormat::Number("create_revision")),
    (6, ProtobufFieldFormat::Number("mod_revision")),
    (7, ProtobufFieldFormat::Size("value_size")),
    (8, ProtobufFieldFormat::Number("lease")),
    (64, ProtobufFieldFormat::Text("range_end")),
];
static OPERATION: [(u64, ProtobufFieldFormat); 4] = [
    (1, ProtobufFieldFormat::Message("request_range", &RANGE)),
    (2, ProtobufFieldFormat::Message("request_put", &PUT)),
    (3, ProtobufFieldFormat::Message("request_delete_range", &DELETE_RANGE)),
    (4, ProtobufFieldFormat::Message("request_txn", &TXN)),
];
static TXN: [(u64, ProtobufFieldFormat); 3] = [
    (1, ProtobufFieldFormat::Message("compare", &COMPARE)),
    (2, ProtobufFieldFormat::Message("success", &OPERATION)),
    (3, ProtobufFieldFormat::Message("failure", &OPERATION)),
];
static LEASE_GRANT: [(u64, ProtobufFieldFormat); 2] = [
    (1, ProtobufFieldFormat::Number("ttl")),
    (2, ProtobufFieldFormat::Id("id")),
];
static LEASE_REVOKE: [(u64, ProtobufFieldFormat); 1] = [(1, ProtobufFieldFormat::Id("id"))];

/// The name and fields of a method's request. `None` for methods whose latency does not reflect the member's health.
fn schema(method: Method) -> Option<(&'static str, &'static [(u64, ProtobufFieldFormat)])> {
    match method {
        Method::Range => Some(("", &RANGE)),
        Method::Put => Some(("put", &PUT)),
        Method::DeleteRange => Some(("delete_range", &DELETE_RANGE)),
        Method::Txn => Some(("txn", &TXN)),
        Method::LeaseGrant => Some(("lease_grant", &LEASE_GRANT)),
        Method::LeaseRevoke => Some(("lease_revoke", &LEASE_REVOKE)),
        _ => None,
    }
}

/// Whether slow calls of this method are counted and logged.
pub(in crate::core) fn is_slow_logged(method: Method) -> bool {
    schema(method).is_some()
}

/// Formats a message of `length` bytes, of which `available` is a prefix.
fn format_fields(text: &mut String, fields: &[(u64, ProtobufFieldFormat)], available: &[u8], length: usize) {
    let mut missing = 0;
    for (number, head, part) in leading_fields(available) {
        let value = match head {
            Head::Number(value) => value,
            Head::Bytes(whole) => {
                missing = whole - part.len();
                whole as u64
            }
            Head::Fixed(_) => continue,
        };
        let Some((_, field)) = fields.iter().find(|(found, _)| *found == number) else {
            continue;
        };
        if !text.is_empty() && !text.ends_with('<') {
            text.push(' ');
        }
        // Writing to a `String` cannot fail.
        let _ = match field {
            ProtobufFieldFormat::Number(name) => write!(text, "{name}:{}", value as i64),
            ProtobufFieldFormat::Id(name) => write!(text, "{name}:{value:x}"),
            ProtobufFieldFormat::Enum(name, names) => match names.get(value as usize) {
                Some(variant) => write!(text, "{name}:{variant}"),
                None => write!(text, "{name}:{value}"),
            },
            ProtobufFieldFormat::Size(name) => write!(text, "{name}:{value}"),
            ProtobufFieldFormat::Text(name) => {
                let more = if missing > 0 { "..." } else { "" };
                write!(text, "{name}:\"{}\"{more}", part.escape_ascii())
            }
            ProtobufFieldFormat::Message(name, fields) => {
                let _ = write!(text, "{name}:<");
                format_fields(text, fields, part, part.len() + missing);
                write!(text, ">")
            }
        };
    }
    if available.len().saturating_add(missing) < length {
        text.push_str(" ...");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb as pb;
    use ringd_proto::etcdserverpb::request_op::Request;

    fn text(method: Method, request: &impl Message) -> String {
        let mut prefixes = InFlightRequestHeads::default();
        prefixes.record(3, &request.encode_to_vec());
        prefixes.text(3, method)
    }

    fn put(key: &[u8], value: usize) -> pb::PutRequest {
        pb::PutRequest {
            key: key.to_vec().into(),
            value: vec![b's'; value].into(),
            lease: 7,
            ..Default::default()
        }
    }

    fn txn() -> pb::TxnRequest {
        let compare = pb::Compare {
            target: pb::compare::CompareTarget::Value as i32,
            key: "a".into(),
            target_union: Some(pb::compare::TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let operation = |request| pb::RequestOp { request: Some(request) };
        let read = pb::RangeRequest {
            key: "a".into(),
            ..Default::default()
        };
        pb::TxnRequest {
            compare: vec![compare],
            success: vec![operation(Request::RequestPut(put(b"b", 3)))],
            failure: vec![operation(Request::RequestRange(read))],
        }
    }

    #[test]
    fn requests_are_formatted_without_values() {
        let range = pb::RangeRequest {
            key: "a".into(),
            range_end: "b".into(),
            limit: 3,
            sort_target: 3,
            ..Default::default()
        };
        assert_eq!(
            text(Method::Range, &range),
            r#"key:"a" range_end:"b" limit:3 sort_target:MOD"#
        );
        assert_eq!(
            text(Method::Put, &put(b"a\x01\xff\n\"b", 5)),
            r#"put:<key:"a\x01\xff\n\"b" value_size:5 lease:7>"#
        );
        let field = concat!(
            r#"txn:<compare:<target:VALUE key:"a" value_size:6> "#,
            r#"success:<request_put:<key:"b" value_size:3 lease:7>> failure:<request_range:<key:"a">>>"#
        );
        assert_eq!(text(Method::Txn, &txn()), field);
        let lease = pb::LeaseGrantRequest { ttl: 60, id: 0x1f };
        assert_eq!(text(Method::LeaseGrant, &lease), "lease_grant:<ttl:60 id:1f>");
        assert_eq!(text(Method::Status, &pb::StatusRequest {}), "");
    }

    #[test]
    fn first_key_is_found_in_a_truncated_request() {
        let key = |method, request: Vec<u8>| {
            let range = first_range(method, truncated(&request, API_REQUEST_PREFIX_BYTES));
            range.map(|(key, range_end)| [key, range_end].concat())
        };
        assert_eq!(key(Method::Put, put(b"k", 1000).encode_to_vec()).unwrap(), b"k");
        assert_eq!(key(Method::Txn, txn().encode_to_vec()).unwrap(), b"a");
        let within = |request| pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(request) }],
            ..Default::default()
        };
        let nested = within(Request::RequestTxn(within(Request::RequestPut(put(b"deep", 1000)))));
        assert_eq!(key(Method::Txn, nested.encode_to_vec()).unwrap(), b"deep");
        assert_eq!(key(Method::Txn, Vec::new()), None);
    }

    #[test]
    fn long_requests_are_truncated() {
        let long = text(Method::Put, &put(b"k", 100_000));
        assert_eq!(long, r#"put:<key:"k" value_size:100000 ...>"#);
        let key = text(Method::Put, &put(&[b'k'; 1000], 9));
        assert!(
            key.starts_with("put:<key:\"kkk") && key.ends_with("k\"... ...>"),
            "{key}"
        );
        let mut nested = txn();
        for _ in 0..50 {
            let inner = pb::RequestOp {
                request: Some(Request::RequestTxn(nested)),
            };
            nested = pb::TxnRequest {
                success: vec![inner],
                ..Default::default()
            };
        }
        let escaped = put(&[0xff; 1000], 0);
        for text in [text(Method::Txn, &nested), text(Method::Put, &escaped)] {
            assert!(text.len() < 10 * API_REQUEST_PREFIX_BYTES, "{}", text.len());
        }
    }

    /// A request's first bytes are recorded before it is validated, so formatting must cope with malformed input.
    #[test]
    fn arbitrary_bytes_give_a_bounded_text() {
        let mut prefixes = InFlightRequestHeads::default();
        for seed in 0..2000u32 {
            let bytes: Vec<u8> = (0..seed % 300)
                .map(|at| (seed.wrapping_mul(2_654_435_761).rotate_left(at % 31) ^ at) as u8 & 0x7f)
                .collect();
            prefixes.record(0, &bytes);
            assert!(prefixes.text(0, Method::Txn).len() < 10 * API_REQUEST_PREFIX_BYTES);
        }
    }
}
