//! The gRPC services, etcd's error table, and the plain HTTP endpoints.
//!
//! `core` is what the services of one serve core share. A file per service answers its calls, as functions over that;
//! `method` is the table of them, and `services` alone knows all. `answer` makes bytes of outcomes. Knows sockets only
//! through `net`.

pub mod auth;
pub mod core;
pub mod encode;
pub mod error;
pub mod hash;
pub mod http;
pub mod method;
pub mod peers;
pub mod read;
mod services;

pub use core::{ApiCore, Settings, WriteLimits};
pub use encode::Identity;
pub use http::metrics::registry;
pub use read::records::PageReader;
pub use services::{Api, reply};
