//! Raft consensus: raft-rs behind a small interface, with a durable log.
//!
//! `node` wraps raft-rs as a state machine, and `replica` persists a node's batches in the WAL. The module is sans-IO
//! and does not interpret the entries' payloads.

pub mod bootstrap;
pub mod convert;
mod force_new_cluster;
pub mod group_commit;
pub mod node;
mod on_disk_entries;
pub mod position;
mod read_back;
pub mod replica;
pub mod start;
pub mod storage;
