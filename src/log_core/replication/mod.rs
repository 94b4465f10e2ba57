//! Leadership, and the raft messages between this member and its peers.
//!
//! * `incoming` validates a peer's message before raft sees it, and `outgoing` queues commands for the transport.
//! * `leadership` follows the leader and transfers the leadership. It waits longer for a stalled WAL if
//!   `follower_latency` finds slow followers, and `leader_change` tells it why the leader has changed.
//! * `leader_loss` starts an early election when the leader's process is gone.
//! * `connectivity` knows the connected peers, `progress_hints` relays hints, and `ticker` times raft's ticks.
//!
//! What raft is asked to commit or to confirm is in `requests`, and raft itself is in `crate::consensus`.

pub(crate) mod connectivity;
mod follower_latency;
pub(crate) mod incoming;
mod leader_change;
pub(crate) mod leader_loss;
pub(crate) mod leadership;
pub(crate) mod outgoing;
pub(crate) mod progress_hints;
pub(crate) mod ticker;
