//! Protobuf's wire format, without any schema: [`varint`]s, the fields of a message ([`protobuf`]), and [`bounded`]
//! decoding by prost.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod bounded;
pub mod protobuf;
pub mod varint;

/// The longest response message, as in etcd.
pub const GRPC_SEND_BYTES_MAX: usize = i32::MAX as usize;

/// The first byte of a delta entry, which is part of the log format. No protobuf message starts with this byte, so a
/// program that does not know delta entries fails on one. That program would skip an unknown field, and with it the
/// write.
pub const DELTA_TAG: u8 = 0;
