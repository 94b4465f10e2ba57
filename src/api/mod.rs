//! The gRPC services, etcd's error table, and the plain HTTP endpoints.
//!
//! `core` is what the services of one serve core share. A file per service answers its calls, as functions over that;
//! `method` is the table of them, and `services` alone knows all. `answer` makes bytes of outcomes. Knows sockets only
//! through `net`.

pub mod answer;
mod auth;
mod backup;
mod cluster;
mod compactions;
pub mod core;
mod debug_vars;
mod downgrade;
mod election;
pub mod error;
mod gateway;
mod hash;
pub mod hash_compactions;
mod health;
mod http;
mod keep_alive;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub mod memory;
pub mod method;
mod metrics;
mod passwords;
pub mod peers;
pub mod preload;
mod queue;
mod read;
pub mod records;
mod reflection;
mod renewers;
pub mod response;
mod services;
pub mod signed_tokens;
mod slots;
pub mod thinning;
mod watch;

pub use answer::Identity;
pub use core::{ApiCore, MostWrites, Settings};
pub use metrics::registry;
pub use records::PageReads;
pub use services::{Api, reply};
