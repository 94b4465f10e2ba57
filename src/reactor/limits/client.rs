//! Limits for outgoing requests at startup, name lookups and dials.

use std::time::Duration;

/// The largest DNS response over UDP.
pub(crate) const DNS_MESSAGE_BYTES_MAX: usize = 4096;

/// How long a dial or a certificate check waits for a DNS lookup.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The most threads that look up the same host name at once.
pub(crate) const LOOKUP_THREADS_PER_NAME: usize = 4;
/// The most threads of one pool of DNS lookups.
pub(crate) const LOOKUP_THREADS_MAX: usize = 128;
/// Concurrent DNS lookups for the host names in one certificate.
pub(crate) const CERTIFICATE_LOOKUPS_MAX: usize = 32;
/// How long startup retries resolving the names in `--initial-cluster`. Same as etcd.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum addresses dialed for one name.
pub(crate) const DIAL_ADDRESSES_MAX: usize = 64;
/// Delay before the next address is dialed in parallel (Happy Eyeballs). Same as Go.
pub(crate) const DIAL_STAGGER: Duration = Duration::from_millis(300);
