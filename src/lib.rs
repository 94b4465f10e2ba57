//! ringd: an etcd v3 server built as a thread-per-core io_uring storage server.
//!
//! The modules are internal and have no stable API. They are public only for this repository's tests, load generators
//! and fuzzers. `ARCHITECTURE.md` describes them and their layering, which `tests/checks` enforces. A comment
//! that cites "rule 5" refers to row 5 of `docs/safety.md`.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
// Fuzz builds omit the modules that no fuzzer reaches, which halves their build time.
#![cfg_attr(fuzzing, allow(unused))]

#[cfg(not(fuzzing))]
pub mod api;
pub mod auth;
pub mod bbolt;
pub mod config;
pub mod consensus;
#[cfg(not(fuzzing))]
pub mod conversion;
pub mod flow;
pub mod grpc;
pub mod http;
pub mod injected_bug;
pub mod io;
pub mod limits;
#[cfg(not(fuzzing))]
pub mod log_core;
mod metrics;
pub mod mvcc;
#[cfg(not(fuzzing))]
pub mod net;
#[allow(unsafe_code)]
pub mod pages;
pub mod peers;
pub mod proto;
#[allow(unsafe_code)]
pub mod reactor;
#[cfg(not(fuzzing))]
pub mod server;
pub mod state;
pub mod state_table;
pub mod tls;
pub mod wal;

#[cfg(test)]
mod logged;
