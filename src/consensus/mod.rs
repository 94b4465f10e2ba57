//! raft-rs behind a small interface, and its durable log: how members agree on entries.
//!
//! `node` is raft-rs as a state machine, `replica` a node whose batches go through the write-ahead log. Sans-IO; knows
//! nothing of what the entries say.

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
