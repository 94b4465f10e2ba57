//! Limits for outgoing requests at startup, name lookups and dials.

use std::time::Duration;

/// Maximum size of a response of the discovery service: thousands of registrations. It bounds the decoded size too.
pub(crate) const DISCOVERY_RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How long a joining member waits for the first usable response from the cluster. Same as etcd.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
