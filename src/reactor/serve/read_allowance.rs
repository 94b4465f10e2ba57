//! How much a socket may be read beyond one receive buffer per event loop iteration.
//!
//! With a single read, a connection's bandwidth falls as iterations get longer, and the requests of a busy connection
//! queue in its socket for seconds. So a socket earns further reads with the time since it was last polled.

use super::executor;
use crate::limits::{RECEIVE_BURST_BYTES, RECEIVE_BYTES_MIN, RECEIVE_BYTES_PER_MICROSECOND};
use std::time::Instant;

/// The reads that one socket may make before it has to wait for the next iteration.
#[derive(Clone, Copy, Default)]
pub(super) struct ReadAllowance {
    polled_at: Option<Instant>,
    bytes: usize,
}

impl ReadAllowance {
    /// Renews the allowance when the event loop has reported the socket as readable.
    pub fn renew(&mut self, now: Instant) {
        let waited = now - self.polled_at.replace(now).unwrap_or(now);
        self.bytes = (waited.as_micros() * RECEIVE_BYTES_PER_MICROSECOND).min(RECEIVE_BURST_BYTES as u128) as usize;
    }

    /// Counts a read. A short one has emptied the socket, and ends the allowance.
    pub fn count(&mut self, bytes: usize) {
        self.bytes = match bytes < RECEIVE_BYTES_MIN {
            true => 0,
            false => self.bytes.saturating_sub(bytes),
        };
    }

    /// Whether the socket may be read again at once. If so, that counts against the thread's limit for this iteration.
    pub fn take_read(&self) -> bool {
        self.bytes > 0 && executor::with(|core| core.take_extra_read())
    }
}
