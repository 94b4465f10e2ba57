//! Limits for TLS.

use std::time::Duration;

/// How long a core may spin or be blocked in one loop iteration, unless the election timeout is longer.
pub const STUCK_TIME_MIN: Duration = Duration::from_secs(3);
/// Maximum size of a certificate, key or CRL file. A CRL with a million serial numbers fits.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Signature checks allowed while building one certificate chain. Same as Go.
pub(crate) const CHAIN_SIGNATURES_MAX: usize = 100;
/// Sessions that a server keeps for resumption; rustls's default.
pub(crate) const SESSIONS_MAX: usize = 256;
/// Log lines about rejected connections per `REJECTIONS_WINDOW`, counted separately for clients and peers.
pub(crate) const REJECTIONS_LOGGED_MAX: usize = 32;
/// The pairs of a host and a reason whose refused handshakes are remembered.
pub(crate) const REFUSED_CLIENTS_MAX: usize = 64;
/// The certificate chains of connected clients that are remembered. A typical chain has 1 KB, and counts once for each
/// host.
pub(crate) const CONNECTED_CHAIN_BYTES_MAX: usize = 8 << 20;
