//! Ends session resumption when a certificate expires.
//!
//! rustls does not verify the certificates of a resumed session, and issues new tickets for it. So all sessions of a
//! configuration end as soon as any chain expires that was verified under it; the other peers pay one full handshake.

use crate::limits::SESSIONS_MAX;
use rustls::pki_types::UnixTime;
use rustls::server::{ServerSessionMemoryCache, StoresServerSessions};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

/// The earliest expiry among the verified chains, in seconds since 1970.
#[derive(Debug)]
pub(super) struct EarliestCertificateExpiry(AtomicI64);

impl Default for EarliestCertificateExpiry {
    fn default() -> EarliestCertificateExpiry {
        EarliestCertificateExpiry(AtomicI64::new(i64::MAX))
    }
}

impl EarliestCertificateExpiry {
    /// Records a verified chain that is valid up to and including this second.
    pub(super) fn include(&self, not_after: i64) {
        self.0.fetch_min(not_after, SeqCst);
    }

    pub(super) fn get(&self) -> i64 {
        self.0.load(SeqCst)
    }

    /// Whether a verified chain has expired. As in Go, a chain counts as expired from the start of its last second.
    pub(super) fn has_passed(&self) -> bool {
        UnixTime::now().as_secs().cast_signed() >= self.get()
    }
}

/// A server's store of resumable TLS sessions. It checks the expiry itself, because a client may delay its ClientHello
/// after the configuration for its connection was chosen.
#[derive(Debug)]
pub(super) struct ServerSessionStore {
    cache: Arc<ServerSessionMemoryCache>,
    expiry: Arc<EarliestCertificateExpiry>,
}

impl ServerSessionStore {
    pub(super) fn new(expiry: Arc<EarliestCertificateExpiry>) -> ServerSessionStore {
        let cache = ServerSessionMemoryCache::new(SESSIONS_MAX);
        ServerSessionStore { cache, expiry }
    }
}

impl StoresServerSessions for ServerSessionStore {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.cache.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.cache.get(key).filter(|_| !self.expiry.has_passed())
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.cache.take(key).filter(|_| !self.expiry.has_passed())
    }

    fn can_cache(&self) -> bool {
        true
    }
}
