//! The log core, the store's single writer thread: it proposes requests to raft, applies committed entries, publishes
//! views and writes checkpoints. It is sans-IO, so the simulation runs the production code.
//!
//! `boot` builds a [`core::LogCore`] at startup, and `core` has its main loop. The loop runs four groups of parts,
//! which share a `context`. A group's fields are private, and a group borrows only the groups before it in this list:
//!
//! 1. `health` knows the member's states. It owns `repair`, which replaces corrupt files, and the installation of
//!    `snapshots`.
//! 2. `storage` turns committed entries into stored state. It owns `apply`, `checkpoint` and `space`.
//! 3. `requests` holds the proposals and reads in flight. It owns `leases`.
//! 4. `membership` changes the cluster, and decides whether this member is fit to serve. It owns the parts of
//!    `replication` that follow the leader and the peers.
//!
//! The context also has the member's `lineage`, which decides whose messages raft may see.
//!
//! `mailbox` is the interface to the serve cores, and `crate::peer_protocol::messages` that to the peer transport.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod apply;
pub mod assembly;
pub mod boot;
pub mod budget;
mod checkpoint;
pub mod consensus;
mod context;
pub mod core;
pub mod counters;
mod fatal;
mod health;
mod leases;
pub mod limits;
pub mod lineage;
#[cfg(any(test, feature = "testing"))]
pub mod logged;
pub mod mailbox;
mod membership;
pub mod memory;
mod options;
pub mod peer_protocol;
pub mod repair;
mod replication;
mod requests;
pub mod snapshots;
mod space;
mod storage;
pub mod write_time;

pub use apply::loader::stored_bytes;
pub use membership::autopilot::AutopilotAction;
pub use membership::recovery::{bump as recovery_bump, revision_for_bump};
pub use repair::phases::RepairAllowance;
pub use requests::read_pacer::ReadPacer;
pub use snapshots::install::FollowedLeader;
pub use space::deletes_too_much;
pub use space::disk_limits::DiskLimits;
