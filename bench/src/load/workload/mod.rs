//! Workloads choose the next call for each slot. A slot holds one in-flight call on a connection.
//!
//! A workload tracks the state that its calls depend on, such as a key's `mod_revision`. It knows
//! nothing about connections or scheduling.

mod kubernetes;
mod lists;
mod points;

pub use kubernetes::{NodeHeartbeatWorkload, PodChurn};
pub use lists::{ListWorkload, PagedListWorkload};
pub use points::SingleKeyWorkload;

use super::template::{Call, RequestTemplate};
use crate::client::ScannedResponse;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A call slot (the capacity for one in-flight call on a connection) that is free to start a call.
#[derive(Clone, Copy, Debug)]
pub struct FreeCallSlot {
    pub slot: usize,
    /// A uniformly distributed random number.
    pub random: u64,
    /// When the call is due.
    pub due: Instant,
}

/// How a successful call counts in the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallCountingMode {
    /// The gRPC call counts as one operation in the benchmark's results.
    Call,
    /// The call is an intermediate step of an operation, and is not counted.
    Step,
    /// The gRPC call completes a multi-call benchmark operation that began at this time.
    Since(Instant),
}

/// Generates the calls of a benchmark scenario.
pub trait Workload: Send {
    /// The request templates, indexed by `Call::template`.
    fn templates(&self) -> &[RequestTemplate];

    /// The next call for a free call slot; `None` after the last call, or while other calls must complete first.
    fn next(&mut self, turn: FreeCallSlot) -> Option<Call>;

    /// Updates the workload's state after a successful call.
    fn done(&mut self, _slot: usize, _call: &Call, _reply: &ScannedResponse) -> CallCountingMode {
        CallCountingMode::Call
    }

    /// A call that continues an operation, and its slot. Polled after `done`.
    fn next_follow_up(&mut self) -> Option<(usize, Call)> {
        None
    }

    /// Whether the measurement may begin. Earlier calls are setup.
    fn is_prepared(&self) -> bool {
        true
    }
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn turn(slot: usize, random: u64) -> FreeCallSlot {
        FreeCallSlot {
            slot,
            random,
            due: Instant::now(),
        }
    }

    pub fn reply(revision: i64) -> ScannedResponse {
        ScannedResponse {
            revision,
            ..ScannedResponse::default()
        }
    }
}
