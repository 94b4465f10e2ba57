//! Tells slow uploaders from fast ones, by how long the server waits for the rest of their requests.

use crate::limits::UPLOAD_FAST_BYTES;
use std::time::Duration;

/// A connection is slow if it takes longer than this to send [`UPLOAD_FAST_BYTES`] of its requests.
const UPLOAD_FAST_TIME: Duration = Duration::from_millis(100);

/// The pace of one connection. It is slow once the server has waited [`UPLOAD_FAST_TIME`] for less than
/// [`UPLOAD_FAST_BYTES`], and fast again once that many bytes have arrived sooner.
#[derive(Default)]
pub(super) struct UploadPace {
    is_slow: bool,
    bytes: usize,
    waited: Duration,
}

impl UploadPace {
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Records a read. `waited` is the time since the previous one, if a request was incomplete meanwhile.
    pub(super) fn record(&mut self, bytes: usize, waited: Option<Duration>) {
        self.bytes += bytes;
        // A single gap proves nothing, because either process may have been descheduled.
        self.waited = waited.map_or(Duration::ZERO, |gap| self.waited + gap.min(UPLOAD_FAST_TIME / 2));
        if self.bytes >= UPLOAD_FAST_BYTES || self.waited >= UPLOAD_FAST_TIME {
            *self = UploadPace {
                is_slow: self.bytes < UPLOAD_FAST_BYTES,
                ..UploadPace::default()
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_gaps_within_a_request_make_a_connection_slow_until_it_speeds_up() {
        let mut pace = UploadPace::default();
        let gap = Some(10 * UPLOAD_FAST_TIME);
        for waited in [None, gap, None, gap] {
            pace.record(1000, waited);
            assert!(!pace.is_slow());
        }
        for waited in [gap, None] {
            pace.record(1000, waited);
            assert!(pace.is_slow());
        }
        pace.record(UPLOAD_FAST_BYTES, Some(Duration::ZERO));
        assert!(!pace.is_slow());
    }
}
