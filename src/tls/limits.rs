//! Limits for TLS.

use std::time::Duration;

/// TLS handshake timeout. Same as etcd.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a certificate, key or CRL file. A CRL with a million serial numbers fits.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Signature checks allowed while building one certificate chain. Same as Go.
pub(crate) const CHAIN_SIGNATURES_MAX: usize = 100;
/// Maximum size of a TLS record, including encryption overhead.
pub const RECORD_BYTES_MAX: usize = (16 << 10) + 2048;
/// Encrypted bytes buffered ahead of the socket.
pub(crate) const CIPHERTEXT_BYTES_MAX: usize = 64 << 10;
/// Sessions that a server keeps for resumption; rustls's default.
pub(crate) const SESSIONS_MAX: usize = 256;
/// Log lines about rejected connections per `REJECTIONS_WINDOW`, counted separately for clients and peers.
pub(crate) const REJECTIONS_LOGGED_MAX: usize = 32;
