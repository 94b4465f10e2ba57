//! Writes an earlier state of some keys back to a running cluster, as new revisions.
//!
//! `listing` reads the earlier and the current state, `plan` compares them, and `write` applies the difference.

mod listing;
mod plan;
mod write;

pub use listing::{CurrentKeys, CurrentValue, Listing, ValueWithLease, read_revision};
pub use plan::{KeyChange, LeasePolicy, RevertPlan, SkipReason};
pub use write::{RevertOutcome, RevertWriter};
