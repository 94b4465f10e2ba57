//! Continuous backup, point-in-time restore and `ringctl revert`, against ringd and etcd.

mod bumped;
mod clock;
mod clouds;
mod damage;
pub mod encryption;
mod faults;
mod gaps;
pub mod harness;
mod history;
mod memory;
mod progress;
mod proof;
mod renewal;
mod replaced;
mod revert;
mod s3;
mod samples;
mod second_cluster;
mod secrets;
mod targets;
mod timelines;
mod users;
