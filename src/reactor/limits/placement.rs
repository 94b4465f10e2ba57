//! The thresholds for placing connections on serve cores. A load is a part of one CPU's time.

use std::time::Duration;

/// With this many connections a core is full, whatever its load.
pub(crate) const FULL_CONNECTIONS: usize = 10_000;
/// New connections that a core gets between two samples before the next core gets any. Each may need a TLS handshake
/// and a password hash, for each of which a core has one helper thread.
pub(crate) const NEW_CONNECTIONS_PER_SAMPLE: usize = 2;

/// Each send adds this much to a connection's work.
pub const SEND_WORK: usize = 4096;
/// A connection with less work is idle, and not worth merging.
pub const ACTIVE_WORK: usize = 2 * SEND_WORK;
/// Connections that leave a core at a time.
pub(crate) const MOVED_CONNECTIONS_MAX: usize = 256;
/// A connection with more calls and watches than this stays on its core, because moving them all would take too long
/// for one loop iteration.
pub const MOVED_CALLS_MAX: usize = 10_000;
/// The longest time for which a leaving connection is not read, so that its calls complete.
pub const MOVE_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// How often a leaving connection is checked for being ready to move.
pub const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long a connection stays on a core after its arrival, or after an attempt to leave.
pub const MOVE_INTERVAL: Duration = Duration::from_millis(500);
