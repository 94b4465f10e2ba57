//! Standby clusters: `ringctl replicate`, `switchover` and `promote`, with ringd and etcd as the source.

mod faults;
mod harness;
mod members;
mod prefixes;
mod promoted;
mod refusals;
mod replicate;
mod space;
mod states;
mod switchover;
