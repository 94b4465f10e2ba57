//! etcd's peer protocol (rafthttp), which carries raft messages between members.
//!
//! `wire` translates messages to and from etcd's raftpb, and `validate` decides which incoming ones may reach raft. The
//! reference is etcd 3.7's `server/etcdserver/api/rafthttp`.

#[cfg(test)]
mod arbitrary;
pub mod codec;
pub mod counters;
mod driver;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod identity;
pub mod native;
pub mod outbox;
pub mod validate;
pub mod wire;

pub use driver::{IncomingPageStream, NativeSnapshotHandler, PageRequestError};
pub use driver::{LocalFuture, PeerMessageSink, SnapshotBody, SnapshotSource, Transport};
pub use driver::{PeerClient, PeerRequest, PeerResponse};
