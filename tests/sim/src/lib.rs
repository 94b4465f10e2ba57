//! A whole member on a simulated disk and clock, for tests and soak runs only.
//!
//! Runs the shipped log, page store, raft loop and state on [`ringd::io::faulty::FaultyDisk`]: mixed load, power cuts
//! that drop, tear and reorder what was not synced, ends of the process, slow disks, full disks and I/O errors, starts
//! that are interrupted. A naive [`model::Model`] of the requests acknowledged, and of those that may have been under
//! way, says after every start and in between what has to be there. Everything is decided by a seed: the same seed is
//! the same run, to the byte. A [`Canary`] breaks one promise, to show that the checks would notice.
//!
//! [`run`] uses small values and files, so that its seeds see many faults. With [`run_swarm`] a seed also draws the
//! configuration and the sizes, and the memory and liveness checkers run.

#![deny(unsafe_code, clippy::unwrap_used)]

mod client;
pub mod cluster;
pub mod driver;
mod leases;
pub mod load;
pub mod member;
mod memory;
pub mod model;
pub mod observe;
mod reads;
pub mod report;
pub mod run;
mod startup;
pub mod swarm;
mod watchers;

pub use report::{Canary, Failure, Report};
pub use run::{run, run_swarm};
