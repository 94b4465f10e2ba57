//! The file formats: the WAL, the page file and etcd's bbolt database. None of the three knows the others.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod bbolt;
pub mod limits;
#[allow(unsafe_code)]
pub mod pages;
pub mod remedy;
pub mod wal;
