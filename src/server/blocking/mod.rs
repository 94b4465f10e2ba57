//! Minimal blocking HTTP and gRPC clients, for requests at startup (bootstrap, discovery) and for exporting spans.

pub mod connection;
pub mod get;
pub mod unary;
