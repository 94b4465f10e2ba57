//! The bounds on decoding a stored value, which any client may have written, and the errors that enforce them.

/// Larger values are not decoded. etcd's default limit for a request is 1.5 MiB.
pub(super) const VALUE_BYTES_MAX: usize = 16 << 20;
/// Larger YAML or JSON is not indented, because indentation can make a value a hundred times as large.
pub(super) const INDENTED_BYTES_MAX: usize = 16 << 20;
/// The apiserver neither compresses nor inflates a larger value.
pub(super) const INFLATED_BYTES_MAX: u64 = (1536 - 64) << 10;
/// The nesting depth of protobuf and CBOR. serde_json has the same limit.
pub(super) const DEPTH_MAX: usize = 128;
/// The fields of one protobuf object, with those that it omits. An empty message of two bytes can expand to all of its
/// fields.
pub(super) const FIELDS_MAX: usize = 2_000_000;

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("larger than {VALUE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("compressed from more than {INFLATED_BYTES_MAX} bytes")]
    InflatesTooFar,
    #[error("invalid compression frame: {0}")]
    Frame(&'static str),
    #[error("nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("more than {FIELDS_MAX} fields")]
    TooManyFields,
    #[error("invalid protobuf: {0}")]
    Protobuf(#[from] ringd_wire_format::protobuf::ProtobufError),
    #[error("invalid CBOR: {0}")]
    Cbor(&'static str),
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
}
