//! Applies committed entries to the state machine, and compacts its history.
//!
//! `state::apply` defines what an entry does. The parts here run it without ever blocking the log core (safety rule
//! 18): entries are applied one at a time and in log order, a large one in slices, and one that needs stored records
//! waits for them while other work continues. `log_core::storage` owns the parts and calls them.
//!
//! * `entry` holds the entry that is being applied, and `loader` reads the stored records that it needs.
//! * `pause` decides whether the next entry waits for memory (rule 19).
//! * `deltas` expands delta entries (rules 45 and 46).
//! * `outcomes` holds the replies back until a published view contains their writes.
//! * `compaction` removes compacted records in slices, and `auto_compaction` decides when to propose a compaction.
//! * `stall` detects that apply makes no progress.

mod auto_compaction;
pub(crate) mod compaction;
pub(crate) mod deltas;
pub(crate) mod entry;
pub(crate) mod loader;
pub(crate) mod outcomes;
pub(crate) mod pause;
pub(crate) mod stall;
