//! Flow control: decides what runs next and who waits. `ARCHITECTURE.md` explains the model.
//!
//! The module is sans-IO. The log core and the serve cores pass it the time and their signals, and act on its results.
//!
//! The rules of the mechanisms that surround the write window:
//!
//! * bounded iteration (`reactor::serve::executor`): Connections are read for 0.5 ms. Then come replies, one round of
//!   events and the flush. Long tasks get a quarter of that time again, and all idle time.
//! * write throttle (`flow::throttle`): The rate is 1 GiB/s, halved once per level, and unlimited at level 0. The
//!   backlog sets a level in proportion. Lag raises it by one every 10 ms, and its absence lowers it.
//! * shedding (`flow::wait`): A request that has waited for three quarters of its time is refused, a write only if the
//!   rest is too short for the log, so capacity goes to those that can still succeed.
//! * background budget (`flow::background`): After a step of duration *d*, a job pauses for 3 × *d* × load, where the
//!   load is from 0 to 1. The pauses of all jobs add up.
//!
//! A fair queue's cost is bytes plus 1 KiB a call, or CPU time. A flow below its share waits for at most a few loop
//! iterations and about 1.5 times the write window's target latency. Near the hard limit of the `backlog`, or while
//! their memory is scarce, large requests take turns (`net::uploads`, `http::connection::throttle`).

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
