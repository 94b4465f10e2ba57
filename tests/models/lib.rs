//! The lock-free parts of ringd under loom's model checker: `scripts/loom`.
//!
//! This is a separate crate that includes the server's files by path, because `--cfg loom` rebuilds every dependency
//! and this crate depends only on loom. It is empty except in test builds with that flag.

#![cfg(all(loom, test))]
// Parts of the included files are used only by the index tree and the event loops, which are not modelled.
#![allow(dead_code)]

#[path = "../../src/state_machine/mvcc/revision.rs"]
pub mod revision;

mod mvcc {
    pub use crate::revision;
}

#[path = "../../src/state_machine/mvcc/index/append.rs"]
mod append;
#[path = "../../src/state_machine/mvcc/index/cell.rs"]
mod cell;
#[path = "../../src/state_machine/mvcc/index/entry.rs"]
mod entry;
#[path = "../../src/state_machine/mvcc/index/list.rs"]
mod list;
#[path = "../../src/state_machine/mvcc/index/meta.rs"]
mod meta;
#[path = "../../src/state_machine/mvcc/index/models.rs"]
mod models;
#[path = "../../src/state_machine/mvcc/index/sync.rs"]
mod sync;

use meta::{KeyVersionMetadata, NEWEST};

mod reactor;

/// The smallest chunks that two threads can share, so that a few messages reuse and free them.
mod limits {
    pub const MAILBOX_CHUNK_SLOTS: usize = 2;
    pub const MAILBOX_SPARE_CHUNKS: usize = 1;
}

// The mailbox takes only a counter from that crate.
extern crate self as ringd_metrics;

#[derive(Default)]
pub struct Cell;

impl Cell {
    pub fn add(&self, _count: u64) {}

    pub fn get(&self) -> u64 {
        0
    }
}
