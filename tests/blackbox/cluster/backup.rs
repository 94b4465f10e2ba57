//! Continuous backup, point-in-time restore and `ringctl revert`, against ringd and etcd.

mod bumped;
mod damage;
mod encryption;
mod faults;
mod harness;
mod history;
mod revert;
mod s3;
mod targets;
mod timelines;
