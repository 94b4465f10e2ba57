//! Connects a serve core's watch hub to its gRPC streams.

pub(super) mod progress_hints;
pub(super) mod sink;
mod staleness;
pub(super) mod watches;
