//! Bounds of requests at startup, of name lookups and of dials.

use std::time::Duration;

/// Longest request, and longest answer, of a call that a start makes.
pub const UNARY_REQUEST_BYTES_MAX: usize = 60 << 10;
pub const UNARY_RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Longest list of headers in such an answer.
pub const UNARY_HEADER_BYTES_MAX: usize = 64 << 10;

/// How long a name server may take, how often all are asked, and how long its answer by UDP may be.
pub const DNS_TIMEOUT: Duration = Duration::from_secs(5);
pub const DNS_ATTEMPTS: u32 = 2;
pub const DNS_MESSAGE_BYTES_MAX: usize = 4096;
/// Labels and pointers of one name.
pub const DNS_JUMPS_MAX: usize = 128;
/// Doublings of the pause between two attempts to reach a discovery service, which begins with two seconds; etcd's.
pub const DISCOVERY_BACKOFF_DOUBLINGS: u32 = 7;
/// Pause between two looks for members that have still to come.
pub const DISCOVERY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a member without data waits for the first usable response of the cluster that it joins; etcd's.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two rounds of the initial corruption check while members are unreachable.
pub const INITIAL_CHECK_PAUSE: Duration = Duration::from_millis(100);

// Name lookups and dials.

/// How long a dial or a certificate check waits for a lookup.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// A lookup that has been silent for this long gets another one beside it.
pub const LOOKUP_RESTART: Duration = Duration::from_secs(2);
/// Threads that look up one name, and all threads of one pool.
pub const LOOKUP_THREADS_PER_NAME: usize = 4;
pub const LOOKUP_THREADS_MAX: usize = 128;
/// Concurrent lookups for one certificate.
pub const CERTIFICATE_LOOKUPS_MAX: usize = 32;
/// How long startup retries the names in `--initial-cluster`, and how often; etcd's.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
pub const RESOLVE_PAUSE: Duration = Duration::from_secs(1);
/// Addresses of one name that are dialled.
pub const DIAL_ADDRESSES_MAX: usize = 64;
/// How long one address may stay silent before the next is dialled too; Go's.
pub const DIAL_STAGGER: Duration = Duration::from_millis(300);
