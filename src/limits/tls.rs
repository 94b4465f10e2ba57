//! Bounds of what secures connections.

use std::time::Duration;

/// How long a handshake may take; etcd's.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest file of certificates, keys or revocations: a list of a million serial numbers fits.
pub const FILE_BYTES_MAX: u64 = 64 << 20;
/// A file that changed less long ago may change again and keep its size and time.
pub const FILE_SETTLED: Duration = Duration::from_secs(1);
/// Signatures that are checked in search of one chain; Go's number.
pub const CHAIN_SIGNATURES_MAX: usize = 100;
/// Pause between two looks whether open connections' certificates were revoked.
pub const CRL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest record, with what encryption adds.
pub const RECORD_BYTES_MAX: usize = (16 << 10) + 2048;
/// Bytes encrypted ahead of what a socket has taken.
pub const CIPHERTEXT_BYTES_MAX: usize = 64 << 10;
/// Sessions that a server keeps for resumption; rustls's default.
pub const SESSIONS_MAX: usize = 256;
/// A rejected connection is logged once in this time for each remote address and reason.
pub const REJECTIONS_WINDOW: Duration = Duration::from_secs(10);
/// Lines about rejected connections in one such window, for clients and for peers each.
pub const REJECTIONS_LOGGED_MAX: usize = 32;
