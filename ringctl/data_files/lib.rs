//! Reads stored data without a server: snapshots, databases and data directories, in ringd's formats and in etcd's.
//!
//! `input` and `source` find out what a name on the command line is, and `directory` locks a member's files. A
//! `database` presents either format as etcd's buckets, and a `data_file` as versions of keys. `snapshot_file` writes
//! such buckets as a snapshot.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

pub mod backup;
pub mod data_file;
pub mod database;
pub mod directory;
pub mod disk;
pub mod input;
pub mod lineage;
pub mod log;
pub mod member_settings;
pub mod packing;
pub mod pages;
mod replay;
pub mod ringd_buckets;
pub mod sizing;
pub mod snapshot_file;
pub mod source;
