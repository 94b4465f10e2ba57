//! The client-facing API: gRPC services, plain HTTP endpoints, and etcd's error table.
//!
//! * `core`: the parts of a serve core's state that handlers borrow, and the dispatch of calls.
//! * `method`: the table of gRPC methods and their handlers.
//! * `services`: the handlers, one file per gRPC service.
//! * `read`, `encode`: the read path, and the encoding of responses.
//! * `http`: health checks, metrics and the JSON gateway.
//! * `peers`: HTTP requests to and from other members, apart from the raft transport.
//! * `assembly`: the messages and the shared state of `--initial-cluster-state=auto`.
//! * `leases`: the Lease service, and the way of keep-alives to the leader.
//! * `repair`: the tasks that detect corruption and divergence, and the peer endpoints that they query.
//! * `member_files`, `free_space`: the state of the volumes and files, and its report to the log core.
//! * `auth`, `hash`: JWTs and passwords; hashes of the key-value history.
//!
//! All socket I/O goes through `grpc_server`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod assembly;
pub mod auth;
pub mod core;
pub mod counters;
mod encode;
mod error;
mod free_space;
mod hash;
pub mod http;
mod leases;
pub mod limits;
pub mod member_files;
pub mod method;
pub mod peers;
pub mod read;
pub mod repair;
mod services;

pub use core::{ApiCore, ApiSettings, CoreHandle};
pub use encode::Identity;
pub use http::metrics::{DROPPED_LOG_LINES, registry};
pub use read::records::PageReader;
pub use services::{ApiRouter, reply, start_store_tasks};
