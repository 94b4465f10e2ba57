//! ringd's main job, on real processes. These tests are in the quick tier: they need no other program, and no root.
//! `RINGD_TEST_SUBJECT=reference` checks their expectations against etcd.

#![allow(clippy::disallowed_methods)]

mod auto_compaction;
mod cluster;
mod crash;
mod drop_in;
mod failures;
mod hashes;
mod keys;
mod leases;
mod service_limits;
mod standby_batches;
mod tcp_gateway;
mod tls;
mod users;
mod waiting_calls;
mod watches;
