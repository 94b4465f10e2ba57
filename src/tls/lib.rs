//! TLS and mTLS: loads certificates, keys, CAs and revocation lists, reloads them when their files change, and verifies
//! the certificates that clients and peers present.
//!
//! rustls implements the protocol, and `reactor::serve` connects it to sockets. Verification follows Go's rules, so
//! that etcd and ringd members of one cluster trust the same certificates.
//!
//! * `security` has the entry points, [`TlsContext`] and [`Acceptor`]. `files`, `material` and `reload` load their
//!   files.
//! * `verifier` decides on a certificate. It builds a `chain` to a trusted CA, and checks `constraints`, `policies` and
//!   `hosts`. `certificate`, `extensions`, `names` and `der` parse what it needs.
//! * `sni`, `resumption` and `p521` close gaps between rustls and Go, and `rejection` logs failed handshakes.
//! * `clients` remembers who was refused, and who is connected with which certificate.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod certificate;
mod chain;
mod clients;
mod constraints;
mod der;
mod extensions;
mod files;
mod generated;
mod hosts;
pub mod limits;
mod material;
mod names;
mod p521;
mod policies;
mod protocol;
mod rejection;
mod reload;
mod resumption;
mod security;
mod sni;
mod validity;
mod verifier;

pub use certificate::{common_name, serial_numbers};
pub use clients::{ConnectedClient, ConnectedClientGuard, RefusedClient};
pub use files::{LoadedTlsFile, TlsError};
pub use hosts::CertificateHostsToResolve;
pub use material::RevokedSerialNumbers;
pub use rejection::{RefusalReason, handshake_error};
pub use reload::ReloadableFileValue;
pub use security::{Acceptor, TlsContext};
pub use sni::HANDSHAKE_RECORD;
pub use sni::{is_partial_hello, mask_invalid_sni, offered_protocols};
pub use validity::check_validity;

#[cfg(test)]
mod tests;
