//! Deterministic simulation of a cluster of any size: members that run the production log core and state machine, each
//! with its own simulated disk and clock, connected by a simulated network.
//!
//! The seed determines the client requests and all faults: delayed, lost, duplicated and reordered messages, symmetric
//! and asymmetric partitions, pauses, power cuts and kills, slow disks, clock drift and jumps, leadership transfers,
//! and membership changes. Then the faults stop, and the cluster must recover.
//!
//! The checks are: all members apply the same entry at each index (`ledger`), every response matches the model, the
//! client history is linearizable (`linearizability`), watches are correct on every member, leases do not expire early
//! (`leases`), members raise and disarm NOSPACE at the right index sizes (`alarms`), each refusal of a write has a
//! cause (`refusals`), each term has at most one leader, and all members end with the same state. An [`InjectedBug`]
//! injects a deliberate bug to show that the checks detect it.
//!
//! [`run`] draws the [`Feature`]s and the faults. [`run_script`] is given them, for a canary or a rare event.
//! Runs with the autopilot also give the members membership flags (`roles`), and check each of its actions (`audit`).

mod alarms;
mod audit;
pub mod clock;
mod contact;
mod host;
pub mod leases;
mod ledger;
mod member;
mod network;
mod refusals;
mod roles;
pub mod site;
mod world;

pub use super::report::{InjectedBug, RunStats, SimulationFailure};
use world::SimulatedCluster;
pub use world::failover::{FAULTS, Fault};
pub use world::mix::Feature;
pub use world::pods::operator::PodStep;
pub use world::script::Step;
pub use world::{run, run_script};
