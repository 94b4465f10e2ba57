//! Communication between members.
//!
//! `transport` implements etcd's peer protocol (rafthttp). `bridge` runs it on a serve core and connects it to the log
//! core's mailboxes, which carry the types in `messages`. `snapshots` sends and receives raft snapshots, and
//! `snapshot_receiver` converts a received one into a page file.

pub mod bridge;
pub mod messages;
pub mod snapshot_receiver;
pub mod snapshots;
pub mod transport;
