//! Communication between members. Apart from `startup` and the established raft streams, it runs on the first serve
//! core.
//!
//! * [`transport`] implements etcd's peer protocol (rafthttp), and a client for other requests to peers.
//! * [`bridge`] starts the transport, and executes the log core's commands. [`link`] carries events the other way.
//! * [`moved`] finds the peers after all members have moved to new addresses.
//! * [`snapshots`] sends and receives snapshots, in etcd's format and in ringd's own.
//! * [`repair`] fetches a snapshot or a value from healthy peers when this member's data is corrupt or in doubt.
//! * [`startup`] sends requests and handles connections before this member serves.
//!
//! The encodings and the validation of raft messages are in `log_core::peer_protocol`, where the simulation uses
//! them. The peer endpoints that read the store, such as those for hashes and leases, are in `api`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod bridge;
pub mod limits;
pub mod link;
pub mod moved;
pub mod repair;
pub mod snapshots;
pub mod startup;
pub mod transport;
