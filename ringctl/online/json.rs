//! Writes JSON byte for byte as Go's `encoding/json` does: fields in declaration order, `omitempty`, bytes in base64,
//! an empty slice as `null`, and HTML characters escaped.

use base64::prelude::{BASE64_STANDARD, Engine};
use ringd_client::Bytes;
use ringd_client::proto::ResponseHeader;
use std::fmt::Write;

pub(crate) trait Json {
    fn to_json(&self) -> String;

    /// The values that every key has override this, to save an allocation.
    fn append_json(&self, text: &mut String) {
        text.push_str(&self.to_json());
    }

    /// Whether `omitempty` omits the value.
    fn is_zero(&self) -> bool {
        false
    }
}

#[derive(Clone, Default)]
pub(crate) struct JsonObjectBuilder(String);

impl JsonObjectBuilder {
    pub(super) fn new() -> JsonObjectBuilder {
        JsonObjectBuilder::default()
    }

    pub(super) fn with_capacity(bytes: usize) -> JsonObjectBuilder {
        JsonObjectBuilder(String::with_capacity(bytes))
    }

    pub(super) fn with_header(header: &Option<ResponseHeader>) -> JsonObjectBuilder {
        JsonObjectBuilder::new().optional("header", header)
    }

    /// A JSON object whose first fields are those of the response header.
    pub(super) fn extending(header: &ResponseHeader) -> JsonObjectBuilder {
        (JsonObjectBuilder::new().optional("cluster_id", &header.cluster_id))
            .optional("member_id", &header.member_id)
            .optional("revision", &header.revision)
            .optional("raft_term", &header.raft_term)
    }

    pub(super) fn field(mut self, name: &str, value: &(impl Json + ?Sized)) -> JsonObjectBuilder {
        let separator = if self.0.is_empty() { "" } else { "," };
        self.0.extend([separator, "\"", name, "\":"]);
        value.append_json(&mut self.0);
        self
    }

    /// A field with `omitempty`.
    pub(super) fn optional(self, name: &str, value: &(impl Json + ?Sized)) -> JsonObjectBuilder {
        if value.is_zero() { self } else { self.field(name, value) }
    }

    /// The fields without the braces.
    pub(super) fn fields(&self) -> &str {
        &self.0
    }

    pub(super) fn finish(&self) -> String {
        ["{", &self.0, "}"].concat()
    }
}

/// A list that is written as `[]` when it is empty, rather than as `null`.
pub(crate) struct JsonArray<T>(pub Vec<T>);

impl<T: Json> Json for JsonArray<T> {
    fn to_json(&self) -> String {
        if self.0.is_empty() {
            "[]".to_string()
        } else {
            self.0.to_json()
        }
    }
}

impl Json for JsonObjectBuilder {
    fn to_json(&self) -> String {
        self.finish()
    }
}

impl Json for ResponseHeader {
    fn to_json(&self) -> String {
        JsonObjectBuilder::extending(self).finish()
    }
}

macro_rules! scalars {
    ($($scalar:ty),*) => {$(
        impl Json for $scalar {
            fn to_json(&self) -> String {
                self.to_string()
            }

            fn append_json(&self, text: &mut String) {
                let _ = write!(text, "{self}");
            }

            fn is_zero(&self) -> bool {
                *self == <$scalar>::default()
            }
        }
    )*};
}

scalars!(bool, i32, u32, i64, u64);

impl Json for str {
    fn to_json(&self) -> String {
        let escape = |json: String, character: char| json.replace(character, &format!("\\u{:04x}", character as u32));
        let json = serde_json::Value::from(self).to_string();
        ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(json, escape)
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

impl Json for String {
    fn to_json(&self) -> String {
        self.as_str().to_json()
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

impl Json for Bytes {
    fn to_json(&self) -> String {
        let mut text = String::new();
        self.append_json(&mut text);
        text
    }

    fn append_json(&self, text: &mut String) {
        text.push('"');
        BASE64_STANDARD.encode_string(self, text);
        text.push('"');
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

impl<T: Json> Json for Option<T> {
    fn to_json(&self) -> String {
        self.as_ref().map_or_else(|| "null".to_string(), Json::to_json)
    }

    fn is_zero(&self) -> bool {
        self.is_none()
    }
}

impl<T: Json> Json for Vec<T> {
    fn to_json(&self) -> String {
        if self.is_empty() {
            return "null".to_string();
        }
        format!("[{}]", self.iter().map(Json::to_json).collect::<Vec<_>>().join(","))
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}
