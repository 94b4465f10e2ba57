//! The gRPC client of all scenarios. It allocates nothing for a call and copies a response's values only on request,
//! so that one CPU can saturate a server.

mod channel;
mod connection;
pub mod encode;
mod fields;
mod pool;
mod ready;
pub mod requests;
mod response;
mod scan;
mod streams;
mod wire;

pub use connection::{Client, ClientSettings};
pub use pool::{ConnectionPool, TIMEOUT, stall_error};
pub use response::{Event, KeyValueMetadata, RpcMethod, ScannedResponse, key_hash};
