//! Flow control: decides what runs next and who waits. `ARCHITECTURE.md` explains the model.
//!
//! The module is sans-IO. The log core and the serve cores pass it the time and their signals, and act on its results.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]

mod background;
mod backlog;
pub mod limits;
mod policy;
mod queue;
mod throttle;
mod wait;
mod window;
mod writes;

#[cfg(test)]
mod tests;

pub use background::BackgroundBudget;
pub use backlog::{BacklogShare, Backpressure, MemberBacklog, WriteBacklog, WriteLimits};
pub use policy::{Flow, FlowPolicy};
pub use queue::FairQueue;
pub use throttle::WatchPressure;
pub use wait::{Wait, WaitReason, is_too_late};
pub use writes::{PendingWrite, Signals, Verdict, WriteScheduler};
