//! Deterministic simulation of ringd.
//!
//! [`cluster`] runs the production WAL, page store, log core and state machine of one or more members under a mixed
//! workload, on disks that drop, tear and reorder unsynced writes, or are slow, full or failing. It compares them with
//! a naive [`model::ReferenceKvStore`]. The seed determines the run exactly. [`overload`] offers a member more than it
//! can take.
//!
//! A *lifetime* is the span from one startup of a member to its exit or crash.

#![allow(clippy::disallowed_methods)]
#![deny(unsafe_code, clippy::unwrap_used)]

mod client;
pub mod cluster;
mod deltas;
pub mod driver;
pub mod linearizability;
pub mod load;
pub mod member;
mod memory;
pub mod model;
pub mod observe;
pub mod overload;
mod reads;
pub mod report;
mod startup;
mod storage;
pub mod swarm;
mod watchers;
