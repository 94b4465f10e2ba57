//! Listeners and the connection driver that moves bytes between a socket and `http`.
//!
//! Each serve core has one [`Connections`], which owns its connections and the [`RequestHandler`] that responds to
//! them. Each connection has one read task, which turns bytes into handler events immediately. Sending, whether from an
//! event or later for a message from another thread, only marks the connection dirty. At the end of an event loop
//! iteration, after all runnable tasks, [`RequestHandler::iteration_end`] is called and every dirty connection is
//! flushed in one send.
//!
//! Backpressure is per connection: a client that does not read blocks only itself. `http` bounds its unsent output, and
//! reading from it stops. `memory` bounds the total over all connections, and `holdings` all that they hold open.
//!
//! The protocol is detected from the first bytes: HTTP/2 goes to gRPC and anything else to HTTP/1.1, if the listener
//! allows it.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod client;
mod connection;
mod connections;
mod driver;
mod handler;
mod holdings;
mod ids;
pub mod limits;
mod local;
mod local_calls;
mod local_events;
mod memory;
mod options;
mod pace;
mod plain;
mod protocol;
mod shutdown;
mod sink;
mod stalled;
mod table;
mod uploads;

pub use client::{InProcessGrpcClient, InProcessGrpcStream};
pub use connections::Connections;
pub use handler::RequestHandler;
pub use holdings::Charge;
pub use ids::{Call, ClientInfo, ConnectionKey, HttpExchangeId, OriginatingClientRequest};
pub use local::InProcessGrpcCall;
pub use local_calls::InProcessResponsePart;
pub use memory::{ClientBufferUsage, ResponseMemoryPermit};
pub use options::{AcceptedProtocols, ConnectionOptions, Gate, ListenerSettings};
pub use table::{Net, TrafficStatistics};

#[cfg(test)]
mod tests;
