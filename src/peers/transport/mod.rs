//! etcd's peer protocol (rafthttp), which carries raft messages between members.
//!
//! Raft tolerates lost messages, so the transport never blocks the log core. It drops a message that does not fit a
//! peer's bounded queue, and reports the peer as unreachable. Each incoming message is validated before raft sees it
//! (safety rule 22).
//!
//! `peer_protocol` has the encodings. The reference is etcd 3.7's `server/etcdserver/api/rafthttp`.
//!
//! The connections, all HTTP/1.1, and what they carry:
//!
//! * msgapp stream: log entries.
//! * message stream: votes, heartbeats and all other messages, so that they never queue behind entries.
//! * pipeline: one message per HTTP request, while a stream is down.
//! * `/raft/deltas`: the pipeline's messages that have delta entries.
//! * `/raft/snapshot`: a snapshot message, followed by the bbolt database.
//! * `/raft/native` and below: native snapshots, which `peers::snapshots` handles.
//! * `/raft/probing`: probes that measure a peer's round-trip time and clock drift.
//!
//! `driver` runs on the first serve core, where it dials and serves all connections. It lends each established stream
//! to `streams`, which the log core reads and writes itself. `outbox` has the queues of both, `identity` the headers
//! that identify a member, `counters` the metrics, and `warnings` the rate limit for log lines about peers.
//!
//! A connection that goes silent is closed and redialed. If there are too many non-stream connections, the oldest is
//! closed. Progress hints travel on the message stream, if the request for that stream has `X-Ringd-Accepts:
//! progress-hints`. Requests, and the responses to those for streams, have the sender's standing in `X-Ringd-Lineage`.

pub mod counters;
pub(super) mod driver;
pub mod identity;
mod outbox;
pub mod streams;
pub(super) mod warnings;

pub use driver::serve::stream_caller;
pub use driver::{LocalFuture, PeerMessageSink, SnapshotBody, Transport};
pub use driver::{PeerClient, PeerRequest, PeerRequestError, PeerResponse};
pub use ringd_log_core::peer_protocol::{codec, validate, wire};
