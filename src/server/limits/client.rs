//! Limits for outgoing requests at startup, name lookups and dials.

use std::time::Duration;

/// Maximum response size of a blocking unary call.
pub(crate) const UNARY_RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of the response headers of a blocking unary call.
pub(crate) const UNARY_HEADER_BYTES_MAX: usize = 64 << 10;

/// How long a joining member waits for the first usable response from the cluster. Same as etcd.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
