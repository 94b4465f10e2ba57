//! The log core's part in replacing a member's state by a peer's snapshot (safety rules 9 and 37). The top comment of
//! `src/peers/snapshots` describes the whole mechanism, with the transfer, its invariants and its tests.
//!
//! 1. `receiver` writes the snapshot and makes it a durable page file under a temporary name. Its functions block, so
//!    the transport calls them on background threads.
//! 2. `install` decides in the log core whether to take that file. The log core then stops using its state, and the
//!    transport renames the file to the name that startup looks for.
//! 3. `boot::installation` restarts the WAL from the snapshot and replaces the page file, exactly as it would after a
//!    crash. A new log core then takes over the pending requests (`core::handoff`).

pub(super) mod install;
pub mod receiver;
