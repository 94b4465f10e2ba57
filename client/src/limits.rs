//! The client's fixed intervals and bounds. `docs/reference/client.md` states those that users can observe.

use std::time::Duration;

/// A call without a response for this long makes the balancer probe its endpoint.
pub(crate) const STALL_DELAY: Duration = Duration::from_millis(500);
/// The longest interval between the endpoint health checks that one slow call causes.
pub(crate) const STALL_DELAY_MAX: Duration = Duration::from_secs(4);
/// An endpoint that does not respond to a probe within this time is avoided.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two samples of the endpoints by a client with a preference.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// An endpoint counts as nearest up to this multiple of the shortest round trip, plus [`NEARNESS_SLACK`].
pub(crate) const NEARNESS_FACTOR: f32 = 1.25;
/// The jitter of round trips within a site.
pub(crate) const NEARNESS_SLACK: Duration = Duration::from_micros(100);

/// The first and the longest delay between the attempts of a call.
pub(crate) const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// The first and the longest delay between dials or probes of an endpoint, and between attempts to resume a stream.
pub(crate) const RECONNECT_DELAYS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The first and the longest delay between the dials that look for a healthy member behind a degraded endpoint.
pub(crate) const REDIAL_DELAYS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(8));
/// An operation without a deadline logs a warning once it has failed for this long.
pub(crate) const RETRY_WARNING_DELAY: Duration = Duration::from_secs(5);
/// The interval between its further warnings. Failures that are further apart count as unrelated.
pub(crate) const RETRY_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a server gets to end a stream that the client has half-closed.
pub(crate) const STREAM_END_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest interval between two warnings about the same cause of a TLS failure.
pub(crate) const TLS_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The most logins that one call may make. Concurrent changes to users or roles can invalidate each new token.
pub(crate) const LOGINS_PER_CALL: u32 = 5;
/// The most attempts at the first lease renewal of a keep-alive.
pub(crate) const FIRST_RENEWAL_ATTEMPTS: u32 = 4;

/// Response bytes that one stream may buffer before the server has to wait for the reader.
pub(crate) const STREAM_WINDOW: u32 = 2 << 20;
/// The largest flow-control window that HTTP/2 allows, so that unread streams do not block others on their connection.
pub(crate) const CONNECTION_WINDOW: u32 = i32::MAX as u32;
/// Messages queued on a request stream before its sender waits.
pub(crate) const QUEUED_REQUESTS: usize = 16;

/// Keys in a page of a streamed list, when the page is read with an ordinary `Range` call.
pub(crate) const LIST_PAGE_KEYS: u32 = 500;

/// The delay before a host's next address is dialed in parallel. Same as Go.
pub(crate) const DIAL_STAGGER: Duration = Duration::from_millis(300);
