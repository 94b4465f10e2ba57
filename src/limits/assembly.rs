//! The bounds of `--initial-cluster-state=auto`.

use std::time::Duration;

/// The pause after a refused request to join, each of which may cost the leader a bcrypt hash.
pub const JOIN_REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// How often a waiting member repeats its reason in the log.
pub const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(30);
pub const JOIN_REQUEST_BYTES_MAX: usize = 16 << 10;
/// The longest response, which has room for 10 000 IDs of removed members.
pub const PRESENCE_BYTES_MAX: u64 = 256 << 10;

/// The connections that a waiting member serves at once on each listener, and the time for each.
pub const LOBBY_CONNECTIONS_MAX: usize = 32;
pub const LOBBY_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it polls for new ones.
pub const LOBBY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Before a member proposes its own removal, it waits this long for the calls in flight, up to so many times.
pub const DEPARTURE_DRAIN: Duration = Duration::from_millis(500);
pub const DEPARTURE_DRAINS_MAX: usize = 4;
