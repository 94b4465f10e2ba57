//! The bounds of `--initial-cluster-state=auto`.

/// The largest body of a request to join that the leader parses.
pub(crate) const JOIN_REQUEST_BYTES_MAX: usize = 16 << 10;
/// The largest response to a probe or to a request to join. It has room for the IDs of 10 000 removed members.
pub(crate) const PRESENCE_BYTES_MAX: u64 = 256 << 10;

/// The connections that the startup listener serves at once on each socket, with a thread each. It closes further ones.
pub(crate) const STARTUP_CONNECTIONS_MAX: usize = 32;

/// The most waits of [`DEPARTURE_DRAIN`]. After them the member proposes its removal although calls are in flight.
pub(crate) const DEPARTURE_DRAINS_MAX: usize = 4;
