//! Flow control: decides which work runs next, and which client waits.
//!
//! # Problem
//!
//! A socket, a loop iteration and the raft log are first in, first out. If one client fills any of them, every other
//! client waits behind that client, and a lease renewal times out because of somebody else's burst. Writes can also
//! arrive faster than checkpoints store them or watches deliver them. So each first-in, first-out stage holds only the
//! work that keeps it busy, and the excess waits in front of the stage, in a queue that can be reordered.
//!
//! # Invariants
//!
//! * Flows share a resource in proportion to their weights. A *flow* is the requests of one user for one resource
//!   prefix. An idle flow saves up no credit, and a stream of new flows starves no other flow.
//! * A write waits only if the window is full, the throttle is closed, other writes wait, or the member lacks the
//!   capacity for it (`log_core::space::admission`).
//! * Overload causes backpressure before it causes an error. A write is refused only at a rate limit or a hard bound,
//!   when too little of its time is left, or after the log has been slow for a whole request timeout.
//! * A write that is refused here has not been proposed, and so has no effect. A queued write can still be withdrawn
//!   (safety rule 54). Apply never depends on flow control.
//! * Writes always make progress. The window has a minimum size, the throttle's rate is never zero, and a lost write
//!   releases its part of the window after a while.
//! * The crate is sans-IO: its callers pass the time and their signals, and act on the results.
//!
//! # Design
//!
//! A write *costs* 1 KiB, plus its entry or what it stores if that is more, plus apply's other work ([`WriteCost`]).
//! The quota and the disk are charged the stored bytes of the same estimate (`log_core::space`). A write passes these
//! stages, the first two on its serve core:
//!
//! 1. [`FlowPolicy`] assigns the write to a flow, and applies `--flow-rate-limits`. A flow's weight is the weight of
//!    its user times the weight of its prefix. Both come from `--flow-weights`, and are 1 by default.
//! 2. [`WriteBacklog`] counts the incomplete writes. Above a limit, the serve core stops reading from the connections
//!    of the heaviest flows. A small proposal that adds no data, such as a revocation, is *urgent* while its flow has
//!    little in flight. An urgent proposal pauses no connection, and skips the next stages.
//! 3. On the log core, [`WriteScheduler`] admits the write at once, or keeps it in a [`FairQueue`]. A *light* flow,
//!    which has nothing queued, bypasses the queue as long as it stays within its share. *Costly* writes, which cost
//!    far more than their entries, have a queue of their own, and get half of the log while cheap ones wait.
//! 4. The *write window* limits the cost in flight to what the log completes within a target latency. The window learns
//!    that size from completed writes, and starts afresh under a new leader. The target is the lowest latency seen
//!    plus an allowance for queueing, which constants in `window` set.
//! 5. The *write throttle* limits the rate of writes while checkpoints or watches lag. Each of these two signals sets
//!    a level, and the higher level applies. Level 0 has no limit, and a higher level *n* allows 2^-*n* GiB/s.
//!
//! A flow below its share therefore waits for a few loop iterations and about 1.5 times the target latency. A request
//! that has waited for three quarters of its time is refused ([`is_too_late`]), so that capacity goes to requests that
//! can still succeed. A queued write is refused then only if its remaining time is also too short for the log. After a
//! step of duration *d*, a background job pauses for 3 × *d* × load, where the load is from 0 to 1
//! ([`BackgroundBudget`]).
//!
//! # Files
//!
//! * `policy`: flows, weights and rate limits. `backlog`: backpressure on a serve core's connections.
//! * `writes`: the scheduler, which combines `queue` and `write_queue` (fairness), `window` (latency) and `throttle`
//!   (lag). `cost`: what each of them is charged.
//! * `wait`: how long a request has waited and why. `background`: the budget of background jobs.
//! * `limits`: the bounds and the shared constants. A constant that tunes only one file stands in that file.
//!
//! The callers lie in other crates, because they own the sockets, the tasks and raft:
//!
//! * `api::core::access::flows` applies stage 1. `api::core::log::propose` applies stage 2, and pauses connections.
//! * `log_core::requests::writes` feeds the scheduler its [`Signals`], and proposes the admitted writes.
//! * `reactor::serve::executor` shares a serve core's CPU time through fair queues. It reads connections for 0.5 ms in
//!   each loop iteration. Long tasks get a quarter of the other tasks' time, and all idle time.
//! * `mvcc::watch` shares the catching up of unsynced watches through a fair queue, and reports the [`WatchPressure`].
//! * `grpc_server::uploads` makes large requests take turns while the backlog is nearly full or their memory is scarce.
//!
//! # Tests
//!
//! `tests` runs each part on a simulated clock, and the window against models of near, far and slow logs.
//! `tests/sim/src/overload.rs` checks weights, liveness and memory with the real log core.
//! `tests/blackbox/member/overload.rs` and `tests/blackbox/member/diagnostics/flows.rs` test load shedding, rate limits
//! and the reported waits on real processes.
//! docs/operating/flow-control.md describes what an operator sees.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod background;
mod backlog;
mod cost;
pub mod limits;
mod policy;
mod queue;
mod throttle;
mod wait;
mod window;
mod write_queue;
mod writes;

#[cfg(test)]
mod tests;

pub use background::BackgroundBudget;
pub use backlog::{BacklogShare, Backpressure, MemberBacklog, WriteBacklog, WriteLimits};
pub use cost::WriteCost;
pub use policy::{Flow, FlowPolicy};
pub use queue::FairQueue;
pub use throttle::WatchPressure;
pub use wait::{Wait, WaitReason, is_too_late};
pub use writes::{PendingWrite, Signals, Verdict, WriteScheduler};
