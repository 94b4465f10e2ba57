//! Compares the JSON mapping with that of `prost-reflect`, and the error messages with etcd's.

use super::{ProtoToJsonWriter, all_to_protobuf, to_protobuf, write_string};
use crate::etcdserverpb as pb;
use crate::limits::JSON_VALUES;
use crate::schema::{HasSchema, Schema};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

fn written(schema: &'static Schema, wire: &[u8], part: usize) -> String {
    let mut out = String::new();
    let mut writer = ProtoToJsonWriter::new(schema, &mut out);
    wire.chunks(part).for_each(|part| writer.feed(part, &mut out));
    assert!(writer.end(&mut out));
    out
}

fn json(message: &(impl Message + HasSchema)) -> String {
    fn schema<M: HasSchema>(_: &M) -> &'static Schema {
        M::SCHEMA
    }
    written(schema(message), &message.encode_to_vec(), usize::MAX)
}

#[test]
fn responses_match_etcd_json() {
    let header = pb::ResponseHeader {
        cluster_id: u64::MAX,
        revision: -1,
        ..Default::default()
    };
    let kv = crate::mvccpb::KeyValue {
        key: "foo".into(),
        value: vec![0xff].into(),
        version: 3,
        ..Default::default()
    };
    let range = pb::RangeResponse {
        header: Some(header),
        kvs: vec![kv, Default::default()],
        more: true,
        count: 2,
    };
    let expected = [
        r#"{"header":{"cluster_id":"18446744073709551615","revision":"-1"},"#,
        r#""kvs":[{"key":"Zm9v","version":"3","value":"/w=="},{}],"more":true,"count":"2"}"#,
    ];
    assert_eq!(json(&range), expected.concat());
    assert_eq!(json(&pb::RangeResponse::default()), "{}");
    let alarm = pb::AlarmMember { member_id: 1, alarm: 1 };
    assert_eq!(json(&alarm), r#"{"memberID":"1","alarm":"NOSPACE"}"#);
    let user = pb::AuthUserGetResponse {
        roles: vec!["a\"\\\n\u{1}é".to_string(), String::new()],
        ..Default::default()
    };
    assert_eq!(json(&user), r#"{"roles":["a\"\\\n\u0001é",""]}"#);
    let mut text = String::new();
    write_string("\u{8}\u{c}\r\t\u{7f}", &mut text);
    assert_eq!(text, "\"\\b\\f\\r\\t\u{7f}\"");
}

fn read<M: Message + Default + HasSchema>(text: &str) -> Result<M, String> {
    let bytes = to_protobuf(M::SCHEMA, text.as_bytes()).map_err(|error| error.to_string())?;
    Ok(M::decode(&bytes[..]).unwrap())
}

/// Python's `codecs` and other MIME encoders insert line breaks. Go skips the same two characters.
#[test]
fn base64_may_have_line_breaks() {
    for text in [r"YmFy\n", r"Ym\r\nFy", r"\nYmE=\n", r"YmE\n"] {
        let put: pb::PutRequest = read(&format!(r#"{{"value":"{text}"}}"#)).unwrap();
        assert_eq!(put.value, if text.contains('y') { "bar" } else { "ba" }, "{text}");
    }
    assert!(read::<pb::PutRequest>(r#"{"value":"Ym Fy"}"#).is_err());
}

#[test]
fn requests_accept_all_json_spellings() {
    let expected = pb::RangeRequest {
        key: "\u{3ff}~".into(),
        range_end: vec![0].into(),
        limit: 10,
        sort_order: 2,
        keys_only: true,
        ..Default::default()
    };
    for text in [
        r#"{"key":"z79+","range_end":"AA==","limit":"10","sort_order":"DESCEND","keys_only":true}"#,
        r#" { "key" : "z79-" , "rangeEnd":"AA", "limit":1e1,"sortOrder":2, "keysOnly" :true, "revision":null } etc."#,
        r#"{"nothing":{"a":["}",{"b":null}],"c":-1.5e-3},"limit":10.0,"key":"\u007a7\u0039+","range_end":"AA==",
           "sort_target":"NONE_SUCH","sort_order":"2E0","serializable":false,"keys_only":true}"#,
    ] {
        let text = text.replace(r#""2E0""#, "2E0");
        assert_eq!(read(&text), Ok(expected.clone()), "{text}");
    }
    assert_eq!(read(" \n"), Ok(pb::RangeRequest::default()));
    let member: pb::MemberAddRequest = read(r#"{"peerURLs":["http:\/\/a","\ud83d\ude00"],"isLearner":true}"#).unwrap();
    assert_eq!(member.peer_ur_ls, ["http://a", "😀"]);
    // An explicit zero in a oneof differs from an unset oneof.
    let compare: pb::Compare = read(r#"{"version":"0","key":""}"#).unwrap();
    assert_eq!(compare.target_union, Some(pb::compare::TargetUnion::Version(0)));
}

#[test]
fn errors_match_go_messages() {
    let table = [
        (r#"{"key":"Zm9v""#, "unexpected EOF"),
        ("{\"key\"", "unexpected EOF"),
        (
            "{key:1}",
            "invalid character 'k' looking for beginning of object key string",
        ),
        (r#"{"key":x}"#, "invalid character 'x' looking for beginning of value"),
        (r#"{"key" 1}"#, "invalid character '1' after object key"),
        (r#"{"limit":01}"#, "invalid character '1' after object key:value pair"),
        (r#"{"a":[1 2]}"#, "invalid character '2' after array element"),
        (r#"{"a":trUe}"#, "invalid character 'U' in literal true (expecting 'u')"),
        (r#"{"a":-x}"#, "invalid character 'x' in numeric literal"),
        (
            r#"{"a":1.}"#,
            "invalid character '}' after decimal point in numeric literal",
        ),
        (r#"{"a":"\x"}"#, "invalid character 'x' in string escape code"),
        ("{\"a\":\"\n\"}", r"invalid character '\n' in string literal"),
        ("[]", "proto: syntax error (line 1:1): unexpected token ["),
        (
            r#"{"key":5}"#,
            "proto: (line 1:8): invalid value for bytes field key: 5",
        ),
        (
            "{\"é\":1,\n \"key\":\"%%\"}",
            r#"proto: (line 2:8): invalid value for bytes field key: "%%""#,
        ),
        (
            r#"{"limit":"x"}"#,
            r#"proto: (line 1:10): invalid value for int64 field limit: "x""#,
        ),
        (
            r#"{"limit":" 1"}"#,
            r#"proto: (line 1:10): invalid value for int64 field limit: " 1""#,
        ),
        (
            r#"{"limit":true}"#,
            "proto: (line 1:10): invalid value for int64 field limit: true",
        ),
        (
            r#"{"keysOnly":1}"#,
            "proto: (line 1:13): invalid value for bool field keysOnly: 1",
        ),
        (
            r#"{"limit":"9223372036854775808"}"#,
            r#"proto: (line 1:10): invalid value for int64 field limit: "9223372036854775808""#,
        ),
        (
            r#"{"key":"Zm9v","key":""}"#,
            r#"proto: (line 1:15): duplicate field "key""#,
        ),
    ];
    for (text, expected) in table {
        assert_eq!(read::<pb::RangeRequest>(text), Err(expected.to_string()), "{text}");
    }
    let compare = read::<pb::Compare>(r#"{"version":1,"lease":1}"#).unwrap_err();
    assert!(compare.contains("already set"), "{compare}");
    let half = read::<pb::AuthUserAddRequest>(r#"{"name":"\ud800"}"#).unwrap_err();
    assert!(half.contains("invalid escape code"), "{half}");
    let long = format!(r#"{{"key":{}}}"#, "1".repeat(1 << 20));
    assert!(read::<pb::RangeRequest>(&long).unwrap_err().len() < 300);
}

#[test]
fn input_may_hold_several_values() {
    let read = |text: &str| all_to_protobuf(pb::RangeRequest::SCHEMA, text.as_bytes());
    assert_eq!(read(" \n"), Ok(vec![]));
    assert_eq!(
        read(r#"{"limit":1}{} {"limit":"2"}"#),
        Ok(vec![vec![24, 1], vec![], vec![24, 2]])
    );
    assert!(read(r#"{"limit":1}{"#).is_err());
    assert_eq!(
        read(&"{}".repeat(JSON_VALUES)).map(|messages| messages.len()),
        Ok(JSON_VALUES)
    );
    assert!(read(&"{}".repeat(JSON_VALUES + 1)).is_err());
}

#[test]
fn depth_has_a_bound() {
    let nested = |levels: usize| {
        let begin = r#"{"success":[{"request_txn":"#.repeat(levels);
        format!("{begin}{{}}{}", "}]}".repeat(levels))
    };
    let schema = pb::TxnRequest::SCHEMA;
    assert!(to_protobuf(schema, nested(300).as_bytes()).is_ok());
    let error = to_protobuf(schema, nested(100_000).as_bytes()).unwrap_err();
    assert_eq!(error.to_string(), "exceeded max depth");
}

/// Corrupted JSON that still parses must survive a round trip through protobuf.
#[test]
fn corrupt_input_is_rejected_or_round_trips() {
    let text = r#"{"compare":[{"key":"Zm9v","version":"0"}],
        "success":[{"request_txn":{"success":[]}},{"x":[1.5e3,"\u00e9\""]}],
        "failure":[{"request_range":{"key":"YQ","limit":7,"sort_order":"DESCEND","keys_only":true}}]}"#;
    let random = &mut StdRng::seed_from_u64(7);
    let letters = b"{}[]\",:\\u0-9.eEtfn \n\x80\xff";
    let mut read = 0;
    for _ in 0..50_000 {
        let mut corrupt = text.as_bytes().to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..corrupt.len());
            match random.random_range(0..3) {
                0 => corrupt[at] = letters[random.random_range(0..letters.len())],
                1 if corrupt.len() > 1 => drop(corrupt.remove(at)),
                _ => corrupt.truncate(at + 1),
            }
        }
        let Ok(message) = to_protobuf(pb::TxnRequest::SCHEMA, &corrupt) else {
            continue;
        };
        let again = written(pb::TxnRequest::SCHEMA, &message, usize::MAX);
        assert_eq!(to_protobuf(pb::TxnRequest::SCHEMA, again.as_bytes()), Ok(message));
        read += 1;
    }
    assert!(read > 1000, "{read}");
}

/// A protobuf message with a random subset of its fields set.
fn random_message(random: &mut StdRng, descriptor: &MessageDescriptor, levels: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|field| !field.is_map()) {
        if random.random_bool(0.4) || levels == 0 {
            continue;
        }
        let value = match field.is_list() {
            true => Value::List(
                (0..random.random_range(0..4))
                    .map(|_| random_value(random, &field, levels))
                    .collect(),
            ),
            false => random_value(random, &field, levels),
        };
        message.set_field(&field, value);
    }
    message
}

fn random_value(random: &mut StdRng, field: &FieldDescriptor, levels: usize) -> Value {
    let number: u64 = random.random::<u64>() >> random.random_range(0..64);
    match field.kind() {
        Kind::Bool => Value::Bool(number.is_multiple_of(2)),
        Kind::Int32 => Value::I32(number as i32),
        Kind::Int64 => Value::I64(number as i64),
        Kind::Uint32 => Value::U32(number as u32),
        Kind::Uint64 => Value::U64(number),
        Kind::String => {
            let letters = ['a', '"', '\\', '\n', '\u{1}', '/', 'é', '😀', '\u{2028}'];
            let text = (0..random.random_range(0..9)).map(|_| letters[random.random_range(0..letters.len())]);
            Value::String(text.collect())
        }
        Kind::Bytes => Value::Bytes((0..random.random_range(0..70)).map(|_| random.random::<u8>()).collect()),
        Kind::Enum(values) => {
            let known: Vec<i32> = values.values().map(|value| value.number()).collect();
            Value::EnumNumber(if number % 8 == 7 {
                77
            } else {
                known[number as usize % known.len()]
            })
        }
        Kind::Message(descriptor) => Value::Message(random_message(random, &descriptor, levels - 1)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn random_messages_round_trip() {
    let descriptors = protox::compile(["rpc.proto"], ["."]).unwrap();
    let pool = DescriptorPool::from_file_descriptor_set(descriptors).unwrap();
    let random = &mut StdRng::seed_from_u64(22);
    for service in pool.services() {
        for method in service.methods() {
            let (request, response) = crate::schema::call(service.full_name(), method.name()).unwrap();
            for (descriptor, schema) in [(method.input(), request), (method.output(), response)] {
                (0..50).for_each(|_| check_round_trip(random, &descriptor, schema));
            }
        }
    }
}

fn check_round_trip(random: &mut StdRng, descriptor: &MessageDescriptor, schema: &'static Schema) {
    let message = random_message(random, descriptor, 5);
    let wire = message.encode_to_vec();
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut expected = Vec::new();
    let mut serializer = serde_json::Serializer::new(&mut expected);
    message.serialize_with_options(&mut serializer, &options).unwrap();
    let ours = written(schema, &wire, random.random_range(1..100));
    assert_eq!(ours, String::from_utf8(expected).unwrap(), "{}", descriptor.full_name());
    let camel_case = serde_json::to_string_pretty(&message).unwrap();
    for text in [ours, camel_case] {
        let back = to_protobuf(schema, text.as_bytes()).unwrap();
        let back = DynamicMessage::decode(message.descriptor(), &back[..]).unwrap();
        assert_eq!(back.encode_to_vec(), wire, "{text}");
    }
}
