//! Requests that no encoder writes, or that ask for far more work than their size, neither stop, stall nor exhaust a
//! member, and have the same effect as in etcd.

mod bursts;
mod costly;
mod deep;
mod mutated;
#[path = "../../../../fuzz/src/protobuf.rs"]
mod protobuf;
mod requests;
mod shapes;
mod store;
