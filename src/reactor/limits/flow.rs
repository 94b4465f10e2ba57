//! The tuning constants of flow control (`flow`), and its bounds.

use std::time::Duration;

/// A connection with this many bytes of partly received requests is uploading, and may have to wait for its turn.
pub(crate) const UPLOAD_BYTES_MIN: usize = 32 << 10;
/// The member's share for partly received requests, however large the budget is.
pub(crate) const UPLOADS_BYTES_MAX: usize = 128 << 20;
/// The first parts of waiting uploads, each about one socket read, may exceed that share by this much.
pub(crate) const DEFERRED_UPLOADS_BYTES_MAX: usize = 32 << 20;
/// The bytes over which the pace of a connection is measured. The threshold for a slow one is thus about 40 Mbit/s.
pub(crate) const UPLOAD_FAST_BYTES: usize = 512 << 10;
/// The bytes that connections have sent before they proved slow may exceed the share for partly received requests by
/// this much, but may at most double that share.
pub(crate) const UPLOAD_SLOW_STARTS_BYTES_MAX: usize = DEFERRED_UPLOADS_BYTES_MAX / 2;
/// A connection that blocks the next upload is closed if it sends nothing for this long in its turn.
pub(crate) const UPLOAD_SILENCE_MAX: Duration = Duration::from_secs(5);

/// A wait for the CPU that is shorter than this is not reported, and a shorter pause of background work is deferred.
pub const WAIT_MIN: Duration = Duration::from_millis(1);
