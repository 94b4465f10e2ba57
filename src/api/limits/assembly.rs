//! The bounds of `--initial-cluster-state=auto`.

/// The largest body of a request to join that the leader parses.
pub(crate) const JOIN_REQUEST_BYTES_MAX: usize = 16 << 10;

/// The most waits of [`DEPARTURE_DRAIN`]. After them the member proposes its removal although calls are in flight.
pub(crate) const DEPARTURE_DRAINS_MAX: usize = 4;
