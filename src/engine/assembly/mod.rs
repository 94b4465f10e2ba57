//! `--initial-cluster-state=auto`: members with the same flags found, grow and mend their cluster
//! (`docs/operating/assembly.md`).
//!
//! A member without data is a *candidate*. It draws a member ID and keeps it on its volume, so that an ID is lost
//! together with the votes and entries that belong to it. A candidate, and a member without a leader, asks each listed
//! member for its `presence`, and `plan` derives the next step from the responses. `volume` makes the steps durable.
//!
//! Only the founder's directory starts with a state. Every other member starts with an empty log and gets a snapshot,
//! so no two members have to compute the same first state. Later candidates apply to the leader, whose autopilot makes
//! the membership changes.

pub mod plan;
pub mod presence;
pub mod volume;
