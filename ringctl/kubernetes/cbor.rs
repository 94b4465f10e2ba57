//! Decodes Kubernetes' CBOR into the equivalent JSON.

use super::limits::{DEPTH_MAX, DecodeError};
use base64::prelude::{BASE64_STANDARD, Engine};
use ciborium::Value as Cbor;
use ciborium::de::Error;
use serde_json::{Number, Value};

/// The tag "self-described CBOR", with which every stored object starts.
pub(super) const PREFIX: &[u8] = b"\xd9\xd9\xf7";
/// The tag "expected conversion to base64". Kubernetes encodes strings as byte strings too, but without this tag.
const BASE64_TAG: u64 = 22;

pub(super) fn decode(mut bytes: &[u8]) -> Result<Value, DecodeError> {
    match ciborium::de::from_reader_with_recursion_limit(&mut bytes, DEPTH_MAX) {
        Ok(value) if bytes.is_empty() => to_json(value),
        Ok(_) => Err(DecodeError::Cbor("data follows the value")),
        Err(Error::RecursionLimitExceeded) => Err(DecodeError::TooDeep),
        Err(Error::Io(_)) => Err(DecodeError::Cbor("it is truncated")),
        Err(Error::Syntax(_) | Error::Semantic(..)) => Err(DecodeError::Cbor("an item is malformed")),
    }
}

fn to_json(value: Cbor) -> Result<Value, DecodeError> {
    let number = |number: Option<Number>| {
        number
            .map(Value::Number)
            .ok_or(DecodeError::Cbor("a number is out of range"))
    };
    match value {
        Cbor::Null => Ok(Value::Null),
        Cbor::Bool(value) => Ok(value.into()),
        Cbor::Integer(value) => number(Number::from_i128(value.into())),
        Cbor::Float(value) => number(Number::from_f64(value)),
        Cbor::Text(text) => Ok(text.into()),
        Cbor::Bytes(bytes) => Ok(String::from_utf8_lossy(&bytes).into()),
        Cbor::Tag(tag, value) => match *value {
            Cbor::Bytes(bytes) if tag == BASE64_TAG => Ok(BASE64_STANDARD.encode(bytes).into()),
            value => to_json(value),
        },
        Cbor::Array(items) => items.into_iter().map(to_json).collect(),
        Cbor::Map(entries) => {
            let entry = |(key, value)| match to_json(key)? {
                Value::String(key) => Ok((key, to_json(value)?)),
                _ => Err(DecodeError::Cbor("a key is not a string")),
            };
            entries.into_iter().map(entry).collect()
        }
        _ => Err(DecodeError::Cbor("an item has no JSON form")),
    }
}
