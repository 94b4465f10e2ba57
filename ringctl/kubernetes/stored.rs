//! Recognizes and decodes the forms in which the apiserver stores an object, and prints them as YAML documents.

use super::limits::{DecodeError, VALUE_BYTES_MAX};
use super::protobuf::Decoder;
use super::schema::SCHEMA;
use super::sink::{Collection, Scalar, Sink, TreeBuilder, send_json, send_value};
use super::wire::WireMessage;
use super::{cbor, compression, served, yaml};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringctl_output::stderr_line;
use ringd_keys::printable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Precedes a `runtime.Unknown`, the envelope of a protobuf object.
const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// Precedes `PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// The part of an encrypted value that is searched for the name of its key.
const ENCRYPTED_HEADER_BYTES_MAX: usize = 256;

pub enum StoredValue {
    Object(Value),
    /// A protobuf object whose type is not in the schema, with only its [`summary`].
    UnknownType(Value),
    /// Describes the provider and the key.
    Encrypted(String),
    /// Starts like a protobuf, CBOR or compressed object, but is not one.
    Malformed,
    /// Not a value of Kubernetes.
    Other,
}

/// How a value is stored, which its first bytes tell.
enum Form<'a> {
    Protobuf(Envelope<'a>),
    Cbor(&'a [u8]),
    Json(&'a [u8]),
    Other,
}

impl Form<'_> {
    /// `bytes` are without their compression frame.
    fn of(bytes: &[u8]) -> Result<Form<'_>, DecodeError> {
        let size = check_size(bytes);
        if let Some(envelope) = bytes.strip_prefix(PROTOBUF_PREFIX) {
            size.and_then(|()| Envelope::parse(envelope)).map(Form::Protobuf)
        } else if bytes.starts_with(cbor::PREFIX) {
            size.map(|()| Form::Cbor(bytes))
        } else if bytes.trim_ascii_start().starts_with(b"{") && size.is_ok() {
            Ok(Form::Json(bytes))
        } else {
            Ok(Form::Other)
        }
    }

    /// Sends an object whole, and returns the fields that the schema lacks. `None` if this is no object of a known
    /// type, in which case `sink` may have received a part.
    fn send(&self, sink: &mut impl Sink) -> Result<Option<BTreeSet<String>>, DecodeError> {
        match self {
            Form::Protobuf(envelope) => envelope.send(sink),
            Form::Cbor(bytes) => {
                send_value(&cbor::decode(bytes)?, sink);
                Ok(Some(BTreeSet::new()))
            }
            Form::Json(bytes) => Ok(send_json(bytes, sink).ok().map(|()| BTreeSet::new())),
            Form::Other => Ok(None),
        }
    }
}

/// A `runtime.Unknown`.
struct Envelope<'a> {
    api_version: Cow<'a, str>,
    kind: Cow<'a, str>,
    raw: &'a [u8],
}

impl Envelope<'_> {
    fn parse(bytes: &[u8]) -> Result<Envelope<'_>, DecodeError> {
        let envelope = WireMessage::parse(bytes)?;
        let type_meta = WireMessage::parse(envelope.bytes(1)?)?;
        Ok(Envelope {
            api_version: type_meta.text(1)?,
            kind: type_meta.text(2)?,
            raw: envelope.bytes(2)?,
        })
    }

    fn send(&self, sink: &mut impl Sink) -> Result<Option<BTreeSet<String>>, DecodeError> {
        let Some(message) = SCHEMA.message_of(&self.api_version, &self.kind) else {
            return Ok(None);
        };
        sink.begin(Collection::Map);
        for (name, value) in [("apiVersion", &self.api_version), ("kind", &self.kind)] {
            sink.name(name);
            sink.scalar(Scalar::String(value.clone()));
        }
        let mut decoder = Decoder::new(sink);
        decoder.entries(message, self.raw)?;
        decoder.sink.end();
        Ok(Some(decoder.unknown_fields))
    }

    /// The type and the metadata, without the sets of the managed fields.
    fn summary(&self) -> Value {
        let mut tree = TreeBuilder::default();
        tree.begin(Collection::Map);
        let mut decoder = Decoder::new(&mut tree);
        decoder.skips_raw = true;
        // By convention, every object has its metadata in field 1.
        if WireMessage::parse(self.raw)
            .and_then(|fields| decoder.entries(SCHEMA.object_meta(), fields.bytes(1)?))
            .is_ok()
        {
            tree.end();
        }
        let mut object = json!({"apiVersion": self.api_version, "kind": self.kind});
        object["metadata"] = tree.value;
        object
    }
}

/// The fields of a JSON object that its [`summary`] needs. The parser skips the rest.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonSummary {
    api_version: String,
    kind: String,
    metadata: Option<JsonMetadata>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct JsonMetadata {
    uid: Value,
    creation_timestamp: Value,
    deletion_timestamp: Value,
    deletion_grace_period_seconds: Value,
    managed_fields: Option<Vec<JsonManagedFields>>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct JsonManagedFields {
    time: Value,
}

/// An object with at least its type, and those parts of its `metadata` that tell its identity and its times. The rest
/// of a protobuf object is not checked.
pub fn summary(bytes: &[u8]) -> Option<Value> {
    match Form::of(&compression::unframe(bytes).ok()?).ok()? {
        Form::Protobuf(envelope) => Some(envelope.summary()),
        Form::Json(bytes) => serde_json::to_value(serde_json::from_slice::<JsonSummary>(bytes).ok()?).ok(),
        Form::Cbor(_) => StoredValue::decode(bytes).into_object(),
        Form::Other => None,
    }
}

impl StoredValue {
    pub fn decode(bytes: &[u8]) -> StoredValue {
        if let Some(rest) = bytes.strip_prefix(ENCRYPTED_PREFIX) {
            return StoredValue::Encrypted(describe_encryption(rest));
        }
        let decoded = compression::unframe(bytes).and_then(|bytes| {
            let form = Form::of(&bytes)?;
            let mut tree = TreeBuilder::default();
            let is_sent = form.send(&mut tree)?.is_some();
            let has_type = tree.value["apiVersion"].is_string() && tree.value["kind"].is_string();
            Ok(match form {
                _ if is_sent && has_type => StoredValue::Object(tree.value),
                Form::Protobuf(envelope) => StoredValue::UnknownType(envelope.summary()),
                _ => StoredValue::Other,
            })
        });
        decoded.unwrap_or(StoredValue::Malformed)
    }

    /// The object, or as much of it as is known.
    pub fn into_object(self) -> Option<Value> {
        match self {
            StoredValue::Object(object) | StoredValue::UnknownType(object) => Some(object),
            StoredValue::Encrypted(_) | StoredValue::Malformed | StoredValue::Other => None,
        }
    }
}

fn check_size(bytes: &[u8]) -> Result<(), DecodeError> {
    (bytes.len() <= VALUE_BYTES_MAX)
        .then_some(())
        .ok_or(DecodeError::TooLarge)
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

/// A stream of YAML documents, one for each key.
#[derive(Default)]
pub struct Documents {
    pub text: String,
    /// The number of Kubernetes' values that the documents do not show in full.
    pub incomplete: usize,
}

impl Documents {
    /// Adds a document that starts with a comment on `key`. Without a value, it has only that comment.
    pub fn push(&mut self, key: &[u8], details: &str, value: Option<&[u8]>) {
        self.text.extend(["---\n# ", &printable(key), ": ", details, "\n"]);
        if let Some(value) = value {
            self.incomplete += usize::from(!append(&mut self.text, value));
        }
    }
}

/// Reports the values that documents did not show in full, because kubectl skips the comments that say so.
pub fn warn_of_incomplete(count: usize) {
    if count > 0 {
        stderr_line!("Warning: values that cannot be shown in full: {count}; comments give the reasons");
    }
}

/// Returns a value as YAML, and whether that shows all of it. An object that cannot be decoded becomes a comment, so
/// that kubectl never applies a part of it.
pub fn render(bytes: &[u8]) -> (String, bool) {
    let mut text = String::new();
    let is_complete = append(&mut text, bytes);
    (text, is_complete)
}

/// Like [`render`], at the end of `text`.
fn append(text: &mut String, bytes: &[u8]) -> bool {
    let start = text.len();
    text.reserve(2 * bytes.len());
    let problem = if let Some(rest) = bytes.strip_prefix(ENCRYPTED_PREFIX) {
        format!("encrypted with {}", describe_encryption(rest))
    } else {
        match compression::unframe(bytes).and_then(|bytes| append_plain(text, &bytes)) {
            Ok(Ok(is_complete)) => return is_complete,
            Ok(Err(type_name)) => format!("unknown type {type_name}"),
            Err(error) => format!("cannot be decoded: {error}"),
        }
    };
    text.truncate(start);
    *text += &format!("# {problem} ({} bytes)\n", bytes.len());
    false
}

/// Appends a value that is neither encrypted nor compressed. The inner error is the name of an unknown type.
fn append_plain(text: &mut String, bytes: &[u8]) -> Result<Result<bool, String>, DecodeError> {
    let (start, form) = (text.len(), Form::of(bytes)?);
    let (sent, type_names) = yaml::append(text, |writer| (form.send(writer), writer.type_names.clone()));
    let (Some(unknown_fields), [Some(api_version), Some(_)]) = (sent?, type_names) else {
        text.truncate(start);
        match (form, str::from_utf8(bytes)) {
            (Form::Protobuf(Envelope { api_version, kind, .. }), _) => {
                return Ok(Err([api_version, kind]
                    .map(|name| printable(name.as_bytes()))
                    .join(" ")));
            }
            (_, Ok(value)) => yaml::append(text, |writer| {
                writer.begin(Collection::Map);
                writer.name("value");
                writer.scalar(Scalar::String(value.into()));
                writer.end();
            }),
            (_, Err(_)) => *text += &format!("value: !!binary {}\n", BASE64_STANDARD.encode(bytes)),
        }
        return Ok(Ok(true));
    };
    let mut notes = String::new();
    if served::may_convert(&api_version) {
        let mut tree = TreeBuilder::default();
        form.send(&mut tree)?;
        if let Some(stored) = served::convert(&mut tree.value) {
            notes = format!("# converted from {stored}\n");
            text.truncate(start);
            yaml::append(text, |writer| send_value(&tree.value, writer));
        }
    }
    notes.extend(
        unknown_fields
            .iter()
            .map(|field| format!("# omitted: unknown {field}\n")),
    );
    if !notes.is_empty() {
        text.insert_str(start, &notes);
    }
    Ok(Ok(unknown_fields.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::encoding::{WireType, encode_key, encode_varint};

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
            let found = summary(stored).unwrap();
            assert_eq!(found["kind"], "ConfigMap");
            assert!(found["data"].is_null() && found["metadata"]["managedFields"][0]["fieldsV1"].is_null());
            for path in [
                "/uid",
                "/creationTimestamp",
                "/deletionTimestamp",
                "/managedFields/0/time",
            ] {
                assert_eq!(found["metadata"].pointer(path), metadata.pointer(path), "{path}");
            }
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
