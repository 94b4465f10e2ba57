//! The interface between the serve cores and the log core.
//!
//! `messages` has every request and reply, and `rpc` pairs them by type. `replies` is the log core's queue of replies.
//! `raft_status` has the few atomics that a serve core reads without a request. `leases`, `profile` and `scrub` have
//! the contents of some messages.

pub mod leases;
pub mod messages;
pub mod profile;
pub mod raft_status;
pub(crate) mod replies;
pub mod rpc;
pub mod scrub;
