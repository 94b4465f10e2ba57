//! Applies committed entries to the state machine, and compacts its history.

mod auto_compaction;
pub mod compaction;
pub mod deltas;
pub mod entry;
pub mod loader;
pub mod outcomes;
pub mod stall;
