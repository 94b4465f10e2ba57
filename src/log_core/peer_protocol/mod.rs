//! The parts of etcd's peer protocol (rafthttp) that need no connection.
//!
//! `codec` frames the streams, `wire` translates messages to and from etcd's raftpb, and `validate` decides which
//! incoming ones may reach raft. `messages` is what the log core and the transport tell each other.

#[cfg(test)]
mod arbitrary;
pub mod codec;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod hashes;
pub mod messages;
pub mod validate;
pub mod wire;
