//! The bounds of decoding requests.

/// The longest entry that a delta entry may expand to: etcd's default for `--max-request-bytes`. It is part of the
/// format, because apply must not depend on a member's flags.
pub const DELTA_EXPANDED_BYTES_MAX: usize = 3 << 19;

// Limits on the nesting depth of requests.

/// Maximum message nesting depth of a request. Same as Go's protobuf.
pub const MAX_MESSAGE_LEVELS: usize = 10_000;
/// Maximum nesting depth of unknown groups in a request.
pub const MAX_GROUP_LEVELS: usize = 100;
/// Maximum nesting depth of transactions. Bounds stack use, and applies whatever `--max-txn-ops` allows.
pub const MAX_TXN_LEVELS: usize = 256;

// Limits of JSON requests and responses (`proto::json`).

/// Maximum nesting depth of arrays and objects. One nested transaction uses three levels. Go allows 10 000.
pub const JSON_LEVELS: usize = 1000;
/// Maximum JSON values in the body of a streaming request. Each value is one message.
pub const JSON_VALUES: usize = 10_000;
/// Bytes of an invalid JSON value that are quoted in the error message.
pub const JSON_SHOWN_BYTES: usize = 128;
