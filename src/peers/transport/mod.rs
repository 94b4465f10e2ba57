//! etcd's peer protocol (rafthttp), which carries raft messages between members.
//!
//! `wire` translates messages to and from etcd's raftpb, and `validate` decides which incoming ones may reach raft. The
//! reference is etcd 3.7's `server/etcdserver/api/rafthttp`.

#[cfg(test)]
mod arbitrary;
pub mod codec;
pub mod counters;
mod driver;
pub mod fuzz;
pub mod gate;
pub mod identity;
pub mod outbox;
pub mod wire;

pub use driver::{Asker, PeerAnswer, Question};
pub use driver::{LocalFuture, Sink, SnapshotBody, SnapshotSource, Transport};
