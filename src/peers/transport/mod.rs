//! etcd's peer protocol (rafthttp), which carries raft messages between members.
//!
//! `peer_protocol` has the encodings. The reference is etcd 3.7's `server/etcdserver/api/rafthttp`.

pub mod counters;
mod driver;
pub mod identity;
pub mod native;
pub mod outbox;

pub use driver::{IncomingPageStream, NativeSnapshotHandler, PageRequestError};
pub use driver::{LocalFuture, PeerMessageSink, SnapshotBody, SnapshotSource, Transport};
pub use driver::{PeerClient, PeerRequest, PeerResponse};
pub use ringd_engine::peer_protocol::{codec, validate, wire};
