//! Communication between members. Apart from `startup` and the established raft streams, it runs on the first serve
//! core.
//!
//! * [`transport`] implements etcd's peer protocol (rafthttp), and a client for other requests to peers.
//! * [`bridge`] starts the transport, and executes the log core's commands. [`link`] carries events the other way.
//! * [`snapshots`] sends and receives snapshots, in etcd's format and in ringd's own.
//! * [`repair`] fetches a snapshot or a value from healthy peers when this member's data is corrupt or in doubt.
//! * [`startup`] sends requests and handles connections before this member serves.
//!
//! The encodings and the validation of raft messages are in the engine (`peer_protocol`), where the simulation uses
//! them. The peer endpoints that read the store, such as those for hashes and leases, are in `api`.

pub(crate) mod bridge;
pub(crate) mod link;
pub mod repair;
pub mod snapshots;
pub(crate) mod startup;
pub mod transport;
