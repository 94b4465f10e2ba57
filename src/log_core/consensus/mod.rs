//! Raft consensus: raft-rs behind a small interface, with a durable log.
//!
//! The module is sans-IO, and does not interpret the payloads of normal entries. It guarantees:
//!
//! * The applied index never exceeds the commit index, and neither goes back. An entry is handed to apply only once
//!   this member's WAL has it (safety rule 17), unless that WAL is stalled (rule 35).
//! * A vote or an acknowledgement is sent only once it is durable, together with its term (rule 40).
//! * A checkpoint covers only committed entries, and only checkpointed entries leave memory (rule 5).
//!
//! `node` wraps raft-rs as a state machine; each of its submodules describes one deviation from raft-rs or addition to
//! it. `replica` persists a node's batches in the WAL. `storage` is the log that raft-rs reads: the newest entries are
//! in memory, and `read_back` fetches older ones (`on_disk_entries`) from the WAL. `start`, `bootstrap` and
//! `force_new_cluster` build the log at startup.
//!
//! Peers' messages must have passed `peer_protocol::validate` (rule 22). The tests are in `node::tests`, at the ends of
//! the files, and in `log_core::core::tests::cluster`.

pub mod bootstrap;
pub mod convert;
mod force_new_cluster;
pub(crate) mod group_commit;
pub mod node;
mod on_disk_entries;
pub mod position;
mod read_back;
pub mod replica;
pub(crate) mod start;
pub(crate) mod storage;
