//! Listeners and the connection driver that moves bytes between a socket and `http`.
//!
//! A serve core has one [`Connections`]: all its connections, the [`Handler`] that answers them, and the turn that
//! flushes. A connection has one task that reads; bytes become events of the handler at once. What it sends, from an
//! event or later from a mailbox, only marks the connection; at the end of the turn, behind everything that was
//! runnable, the handler hears [`Handler::turn_end`] and every marked connection is flushed in one send. A peer that
//! does not read blocks only itself: what it leaves unsent is bounded by `http`, and reading from it stops.
//!
//! The protocol is told by the first bytes: HTTP/2 goes to gRPC, anything else to HTTP/1.1, as far as the listener
//! allows.

mod client;
mod connection;
mod connections;
mod driver;
mod handler;
mod ids;
mod local;
mod local_calls;
mod local_events;
mod memory;
mod options;
mod plain;
mod protocol;
mod receiver;
mod table;

pub use client::{LocalClient, LocalStream};
pub use connections::Connections;
pub use handler::Handler;
pub use ids::{Call, ClientInfo, ConnectionKey, Exchange, ParentRequest};
pub use local::LocalCall;
pub use local_calls::LocalEvent;
pub use memory::{MemoryUsage, Reservation};
pub use options::{Listener, Options, Protocols};
pub use table::{Net, Statistics};

#[cfg(test)]
mod tests;
