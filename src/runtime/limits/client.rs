//! Limits for outgoing requests at startup, name lookups and dials.

use std::time::Duration;

/// DNS client: timeout per name server, rounds over all servers, and maximum size of a UDP response.
pub const DNS_TIMEOUT: Duration = Duration::from_secs(5);
pub const DNS_ATTEMPTS: u32 = 2;
pub const DNS_MESSAGE_BYTES_MAX: usize = 4096;
/// Maximum labels and compression pointers in one DNS name.
pub const DNS_JUMPS_MAX: usize = 128;

// Name lookups and dials.

/// How long a dial or a certificate check waits for a DNS lookup.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// A DNS lookup that is still pending after this time gets a second, concurrent attempt.
pub const LOOKUP_RESTART: Duration = Duration::from_secs(2);
/// Maximum DNS lookup threads per host name, and per thread pool.
pub const LOOKUP_THREADS_PER_NAME: usize = 4;
pub const LOOKUP_THREADS_MAX: usize = 128;
/// Concurrent DNS lookups for the host names in one certificate.
pub const CERTIFICATE_LOOKUPS_MAX: usize = 32;
/// How long startup retries resolving the names in `--initial-cluster`, and at what interval. Same as etcd.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
pub const RESOLVE_PAUSE: Duration = Duration::from_secs(1);
/// Maximum addresses dialed for one name.
pub const DIAL_ADDRESSES_MAX: usize = 64;
/// Delay before the next address is dialed in parallel (Happy Eyeballs). Same as Go.
pub const DIAL_STAGGER: Duration = Duration::from_millis(300);
