//! What secures connections: certificates, keys, authorities and revocations from files, taken up when these change,
//! and the verdict on what the other side shows.
//!
//! TLS itself is rustls's. Who has a socket feeds its connections: `reactor::serve::Stream` and `client::connection`.
//! Verdicts are Go's, so that a cluster of etcd's and ringd's members trusts the same certificates.

mod certificate;
mod chain;
mod constraints;
mod der;
mod extensions;
mod files;
mod generated;
mod hosts;
mod material;
mod names;
mod policies;
mod protocol;
mod rejection;
mod reload;
mod resumption;
mod security;
mod sni;
mod verifier;

pub use certificate::common_name;
pub use files::{File, TlsError};
pub use hosts::UnverifiedHosts;
pub use material::Revocations;
pub use rejection::handshake_error;
pub use reload::Reloadable;
pub use security::{Acceptor, Security};
pub use sni::{HANDSHAKE_RECORD, is_partial_hello, mask_invalid_sni};

#[cfg(test)]
mod tests;
