//! Recognizes and decodes the forms in which the apiserver stores an object, and prints them as YAML documents.

use super::limits::{DecodeError, VALUE_BYTES_MAX};
use super::node::Node;
use super::schema::{OBJECT_META, SCHEMA};
use super::wire::WireMessage;
use super::{cbor, compression, protobuf, served, yaml};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringd_keys::printable;
use serde_json::Value;
use std::collections::BTreeSet;

/// Precedes a `runtime.Unknown`, the envelope of a protobuf object.
const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// Precedes `PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// The part of an encrypted value that is searched for the name of its key.
const ENCRYPTED_HEADER_BYTES_MAX: usize = 256;
/// The fields of a [`summary`], at any depth.
const SUMMARY_NAMES: [&str; 8] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "kind",
    "managedFields",
    "metadata",
    "time",
    "uid",
];

pub(crate) enum StoredValue<Tree = Value> {
    Object {
        object: Tree,
        /// The protobuf fields that the object lacks, because the schema does not have them.
        unknown_fields: BTreeSet<String>,
    },
    /// A protobuf object whose type is not in the schema, with only `apiVersion`, `kind` and `metadata`.
    UnknownType(Tree),
    /// Describes the provider and the key.
    Encrypted(String),
    /// Starts like a protobuf, CBOR or compressed object, but is not one.
    Malformed(DecodeError),
    /// Not a value of Kubernetes.
    Other,
}

/// How much of an object is decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Whole,
    /// At least `apiVersion`, `kind` and `metadata`, without the sets of the managed fields.
    Metadata,
}

/// Decodes a value, and passes it to `read`.
fn decode<T>(bytes: &[u8], extent: Extent, read: impl FnOnce(StoredValue<Node<'_>>) -> T) -> T {
    if let Some(rest) = bytes.strip_prefix(ENCRYPTED_PREFIX) {
        return read(StoredValue::Encrypted(describe_encryption(rest)));
    }
    let bytes = match compression::unframe(bytes) {
        Ok(bytes) => bytes,
        Err(error) => return read(StoredValue::Malformed(error)),
    };
    let bytes = &bytes[..];
    let decoded = if let Some(envelope) = bytes.strip_prefix(PROTOBUF_PREFIX) {
        check_size(bytes).and_then(|()| decode_envelope(envelope, extent))
    } else if bytes.starts_with(cbor::PREFIX) {
        check_size(bytes)
            .and_then(|()| cbor::decode(bytes))
            .map(|object| from_json(object.into()))
    } else if bytes.trim_ascii_start().starts_with(b"{") && check_size(bytes).is_ok() {
        Ok(Node::from_json(bytes).map_or(StoredValue::Other, from_json))
    } else {
        Ok(StoredValue::Other)
    };
    read(decoded.unwrap_or_else(StoredValue::Malformed))
}

/// An object with only its `kind` and those parts of its `metadata` that tell its identity and its times. The rest of a
/// protobuf object is not checked.
pub(crate) fn summary(bytes: &[u8]) -> Option<Value> {
    decode(bytes, Extent::Metadata, |stored| {
        let (StoredValue::Object { mut object, .. } | StoredValue::UnknownType(mut object)) = stored else {
            return None;
        };
        object.retain(&SUMMARY_NAMES);
        Some(object.into())
    })
}

impl StoredValue {
    pub(crate) fn decode(bytes: &[u8]) -> StoredValue {
        decode(bytes, Extent::Whole, |stored| match stored {
            StoredValue::Object { object, unknown_fields } => StoredValue::Object {
                object: object.into(),
                unknown_fields,
            },
            StoredValue::UnknownType(known) => StoredValue::UnknownType(known.into()),
            StoredValue::Encrypted(how) => StoredValue::Encrypted(how),
            StoredValue::Malformed(error) => StoredValue::Malformed(error),
            StoredValue::Other => StoredValue::Other,
        })
    }

    /// The object, or as much of it as is known.
    pub(crate) fn into_object(self) -> Option<Value> {
        match self {
            StoredValue::Object { object, .. } | StoredValue::UnknownType(object) => Some(object),
            StoredValue::Encrypted(_) | StoredValue::Malformed(_) | StoredValue::Other => None,
        }
    }
}

fn check_size(bytes: &[u8]) -> Result<(), DecodeError> {
    (bytes.len() <= VALUE_BYTES_MAX)
        .then_some(())
        .ok_or(DecodeError::TooLarge)
}

fn from_json(object: Node<'_>) -> StoredValue<Node<'_>> {
    if object.text("apiVersion").is_none() || object.text("kind").is_none() {
        return StoredValue::Other;
    }
    let unknown_fields = BTreeSet::new();
    StoredValue::Object { object, unknown_fields }
}

fn describe_encryption(rest: &[u8]) -> String {
    let header = &rest[..rest.len().min(ENCRYPTED_HEADER_BYTES_MAX)];
    match header
        .splitn(4, |byte| *byte == b':')
        .map(printable)
        .collect::<Vec<_>>()[..]
    {
        [ref provider, ref version, ref name, _] => format!("{provider} {version}, key {name}"),
        _ => "an unknown provider".to_string(),
    }
}

/// The ID of the external key of a value that KMS v2 has encrypted. That key rotates under one provider name.
pub(super) fn kms_key_id(bytes: &[u8]) -> Option<String> {
    let named = bytes.strip_prefix(ENCRYPTED_PREFIX)?.strip_prefix(b"kms:v2:")?;
    let encrypted_object = named.splitn(2, |byte| *byte == b':').nth(1)?;
    Some(printable(WireMessage::parse(encrypted_object).ok()?.bytes(2).ok()?))
}

fn decode_envelope(envelope: &[u8], extent: Extent) -> Result<StoredValue<Node<'_>>, DecodeError> {
    let envelope = WireMessage::parse(envelope)?;
    let (type_meta, raw) = (WireMessage::parse(envelope.bytes(1)?)?, envelope.bytes(2)?);
    let (api_version, kind) = (type_meta.text(1)?, type_meta.text(2)?);
    let message = SCHEMA
        .message_of(&api_version, &kind)
        .filter(|_| extent == Extent::Whole);
    let mut decoder = match extent {
        Extent::Whole => protobuf::Decoder::default(),
        Extent::Metadata => protobuf::Decoder::without_raw(),
    };
    let mut entries = match message {
        Some(message) => decoder.message(message, raw)?,
        None => {
            // By convention, every object has its metadata in field 1.
            let metadata = WireMessage::parse(raw).and_then(|fields| decoder.message(OBJECT_META, fields.bytes(1)?));
            vec![("metadata".into(), metadata.map_or(Node::Null, Node::map))]
        }
    };
    entries.extend([
        ("apiVersion".into(), Node::String(api_version)),
        ("kind".into(), Node::String(kind)),
    ]);
    if message.is_none() {
        return Ok(StoredValue::UnknownType(Node::map(entries)));
    }
    Ok(StoredValue::Object {
        object: Node::map(entries),
        unknown_fields: decoder.unknown_fields,
    })
}

/// A stream of YAML documents, one for each key.
#[derive(Default)]
pub(crate) struct Documents {
    pub text: String,
    /// The number of Kubernetes' values that the documents do not show in full.
    pub incomplete: usize,
}

impl Documents {
    /// Adds a document that starts with a comment on `key`. Without a value, it has only that comment.
    pub(crate) fn push(&mut self, key: &[u8], details: &str, value: Option<&[u8]>) {
        self.text.extend(["---\n# ", &printable(key), ": ", details, "\n"]);
        if let Some(value) = value {
            let (body, is_complete) = render(value);
            self.text += &body;
            self.incomplete += usize::from(!is_complete);
        }
    }
}

/// Reports the values that documents did not show in full, because kubectl skips the comments that say so.
pub(crate) fn warn_of_incomplete(count: usize) {
    if count > 0 {
        stderr_line!("Warning: values that cannot be shown in full: {count}; comments give the reasons");
    }
}

/// Returns a value as YAML, and whether that shows all of it. An object that cannot be decoded becomes a comment, so
/// that kubectl never applies a part of it.
pub(crate) fn render(bytes: &[u8]) -> (String, bool) {
    decode(bytes, Extent::Whole, |stored| render_decoded(bytes, stored))
}

fn render_decoded(bytes: &[u8], stored: StoredValue<Node<'_>>) -> (String, bool) {
    let comment = |text: String| (format!("# {text} ({} bytes)\n", bytes.len()), false);
    match stored {
        StoredValue::Object {
            mut object,
            unknown_fields,
        } => {
            let conversion = served::convert(&mut object).map(|stored| format!("# converted from {stored}\n"));
            let omissions = (unknown_fields.iter()).map(|field| format!("# omitted: unknown {field}\n"));
            let notes = conversion.into_iter().chain(omissions);
            let mut text = String::with_capacity(2 * bytes.len());
            text.extend(notes);
            yaml::write(&mut text, &object);
            (text, unknown_fields.is_empty())
        }
        StoredValue::UnknownType(known) => {
            let name = |field: &str| printable(known.text(field).unwrap_or_default().as_bytes());
            comment(format!("unknown type {} {}", name("apiVersion"), name("kind")))
        }
        StoredValue::Encrypted(how) => comment(format!("encrypted with {how}")),
        StoredValue::Malformed(error) => comment(format!("cannot be decoded: {error}")),
        StoredValue::Other => {
            let bytes = compression::unframe(bytes).unwrap_or(bytes.into());
            match str::from_utf8(&bytes) {
                Ok(value) => {
                    let mut text = String::new();
                    yaml::write(
                        &mut text,
                        &Node::Map(vec![("value".into(), Node::String(value.into()))]),
                    );
                    (text, true)
                }
                Err(_) => (format!("value: !!binary {}\n", BASE64_STANDARD.encode(&bytes)), true),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::encoding::{WireType, encode_key, encode_varint};
    use serde_json::json;

    fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
        let mut encoded = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut encoded);
        encode_varint(content.as_ref().len() as u64, &mut encoded);
        [&encoded, content.as_ref()].concat()
    }

    /// A protobuf object of API version `v1` that is called `name`, with further encoded fields.
    fn object(kind: &str, fields: &[u8]) -> Vec<u8> {
        let type_meta = [field(1, "v1"), field(2, kind)].concat();
        let raw = [&field(1, field(1, "name")), fields].concat();
        [b"k8s\0".to_vec(), field(1, type_meta), field(2, raw)].concat()
    }

    #[test]
    fn values_that_cannot_be_decoded_are_named() {
        let check = |value: &[u8], expected: &str| {
            let (text, is_complete) = render(value);
            assert!(text.starts_with(expected), "{expected}: {text:.300}");
            assert_eq!(is_complete, !expected.starts_with('#'), "{expected}");
        };
        let encrypted = b"k8s:enc:kms:v2:vault:\xff\n";
        check(encrypted, "# encrypted with kms v2, key vault (23 bytes)\n");
        let future = object("Future\nkind: Pod", b"");
        check(&future, "# unknown type v1 Future\\x0akind: Pod (");
        let newer = object("ConfigMap", &field(99, "new"));
        check(&newer, "# omitted: unknown core/v1.ConfigMap field 99\napiVersion");
        let huge_field = object("ConfigMap", b"\x12\xff\xff\xff\xff\x0f");
        check(&huge_field, "# cannot be decoded: invalid protobuf");
        let empty_containers = object("Pod", &field(2, field(2, "").repeat(300_000)));
        check(&empty_containers, "# cannot be decoded: more than");
        let nested = [&b"\xd9\xd9\xf7"[..], &[0x81; 100_000]].concat();
        check(&nested, "# cannot be decoded: nested more than");
        let huge_array = b"\xd9\xd9\xf7\x9b\x7f\xff\xff\xff\xff\xff\xff\xff";
        check(huge_array, "# cannot be decoded: invalid CBOR");
        check(&b"{\"a\":".repeat(100_000), "value: '{\"a\":{");
        check(b"{\"b\": 1.10, \"a\": 2}", "value: '{\"b\": 1.10, \"a\": 2}'\n");
        check(b"\xff\x00", "value: !!binary /wA=\n");
    }

    #[test]
    fn deep_object_is_printed_whole_without_indentation() {
        let spec = format!(
            "{}[{}\"a, b\"]{}",
            r#"{"a": "#.repeat(120),
            "1, ".repeat(400_000),
            "}".repeat(120)
        );
        let (text, is_complete) = render(format!(r#"{{"apiVersion": "v1", "kind": "A", "spec": {spec}}}"#).as_bytes());
        assert!(
            is_complete && text == format!("apiVersion: \"v1\"\nkind: \"A\"\nspec: {spec}\n"),
            "{text:.200}"
        );
    }

    #[test]
    fn summary_has_the_identity_and_the_times_of_the_whole_object() {
        let time = |seconds: u8| [8, seconds];
        let entry = [field(4, time(9)), field(7, field(1, r#"{"f:data": {}}"#))].concat();
        let metadata = [field(5, "id"), field(8, time(1)), field(9, time(5)), field(17, entry)].concat();
        let raw = [field(1, metadata), field(2, field(1, "name"))].concat();
        let type_meta = [field(1, "v1"), field(2, "ConfigMap")].concat();
        let protobuf = [b"k8s\0".to_vec(), field(1, type_meta), field(2, raw)].concat();
        let json = StoredValue::decode(&protobuf).into_object().unwrap().to_string();
        let at = |second| format!("1970-01-01T00:00:0{second}Z");
        let metadata = json!({
            "uid": "id",
            "creationTimestamp": at(1),
            "deletionTimestamp": at(5),
            "managedFields": [{"time": at(9)}],
        });
        for stored in [&protobuf[..], json.as_bytes()] {
            assert_eq!(
                summary(stored),
                Some(json!({"kind": "ConfigMap", "metadata": metadata}))
            );
        }
    }

    #[test]
    fn truncated_and_altered_objects_each_make_one_document() {
        let valid = object("ConfigMap", &field(2, [field(1, "debug"), field(2, "no")].concat()));
        let mut documents = Documents::default();
        for position in 0..valid.len() {
            let mut altered = valid.clone();
            altered[position] ^= 0x8b;
            documents.push(b"/a", "altered", Some(&altered));
            documents.push(b"/a", "truncated", Some(&valid[..position]));
        }
        let separators = documents.text.lines().filter(|line| *line == "---");
        assert_eq!(separators.count(), 2 * valid.len());
    }

    #[test]
    fn custom_resource_definition_is_printed_in_the_served_version() {
        let print = |version: &str, spec: Value| {
            let version = format!("apiextensions.k8s.io/{version}");
            let object = json!({"apiVersion": version, "kind": "CustomResourceDefinition", "spec": spec});
            let (text, _) = render(object.to_string().as_bytes());
            text[text.find("apiVersion").unwrap()..].to_string()
        };
        let stored = json!({
            "version": "a",
            "versions": [{"name": "a", "additionalPrinterColumns": [{"JSONPath": ".x"}]}, {"name": "b"}],
            "validation": {"openAPIV3Schema": {}},
            "conversion": {"strategy": "Webhook", "webhookClientConfig": {}, "conversionReviewVersions": ["v1"]},
        });
        let schema = json!({"openAPIV3Schema": {}});
        let served = json!({
            "versions": [
                {"name": "a", "additionalPrinterColumns": [{"jsonPath": ".x"}], "schema": schema},
                {"name": "b", "schema": schema},
            ],
            "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {}, "conversionReviewVersions": ["v1"]}},
        });
        assert_eq!(print("v1beta1", stored), print("v1", served));
        for malformed in [
            json!(1),
            json!({"versions": [1, []], "validation": 1, "conversion": []}),
        ] {
            print("v1beta1", malformed);
        }
    }
}
