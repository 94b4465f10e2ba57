//! Standby clusters: `ringctl replicate`, `switchover` and `promote`, with ringd and etcd as the source.

mod dropped_fences;
mod faults;
mod followers;
pub mod harness;
mod members;
mod prefixes;
mod promoted;
mod protection;
mod refusals;
mod replicate;
mod source_stop;
mod space;
mod stale;
mod states;
mod switchover;
