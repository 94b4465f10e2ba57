//! Delays requests that this member can serve only after it has applied more of the log.
//!
//! * A member serves no client until it has caught up after startup (safety rule 30).
//! * A client may log in on one member and continue on another. A simple token ends with the index of the log entry
//!   before its login. The token of another cluster may name any index, so a ReadIndex round ends the wait too.

use crate::core::call::caller::Caller;
use crate::limits::{API_DELAYED_REQUESTS, API_HELD_BYTES};
use crate::method::Method;
use bytes::Bytes;
use std::time::Duration;

/// The condition that a delayed request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Awaited {
    /// The member has caught up after startup.
    Readiness,
    /// The member has applied the entry after this index, or all that were committed.
    Login(u64),
}

/// A request message, or the end of a request stream, that has not been dispatched yet.
pub(in crate::core) struct DelayedRequest {
    pub awaited: Awaited,
    pub since: Duration,
    pub caller: Caller,
    pub method: Method,
    /// `None` for a half-close, which must not overtake the messages before it.
    pub message: Option<Bytes>,
}

impl DelayedRequest {
    fn bytes(&self) -> usize {
        self.message.as_ref().map_or(0, Bytes::len)
    }
}

/// The delayed requests of one serve core, in order of arrival.
#[derive(Default)]
pub(in crate::core) struct DelayedRequests {
    requests: Vec<DelayedRequest>,
    bytes: usize,
}

impl DelayedRequests {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Delays a request message. Returns false if too many requests or bytes are waiting.
    pub(crate) fn push(
        &mut self,
        awaited: Awaited,
        now: Duration,
        caller: Caller,
        method: Method,
        message: &[u8],
    ) -> bool {
        if self.requests.len() >= API_DELAYED_REQUESTS || self.bytes + message.len() > API_HELD_BYTES {
            return false;
        }
        self.bytes += message.len();
        self.requests.push(DelayedRequest {
            awaited,
            since: now,
            caller,
            method,
            // Copied, because the message may be a slice of a much larger buffer.
            message: Some(Bytes::copy_from_slice(message)),
        });
        true
    }

    /// Delays a call's half-close if one of its messages is delayed, and returns whether it did.
    pub(crate) fn push_half_close(&mut self, caller: Caller) -> bool {
        let Some(last) = self.requests.iter().rfind(|request| request.caller == caller) else {
            return false;
        };
        self.requests.push(DelayedRequest { message: None, ..*last });
        true
    }

    /// Removes and returns the requests that `is_due` selects.
    pub(crate) fn take_if(&mut self, is_due: impl Fn(&DelayedRequest) -> bool) -> Vec<DelayedRequest> {
        let due: Vec<_> = self.requests.extract_if(.., |request| is_due(request)).collect();
        self.bytes -= due.iter().map(DelayedRequest::bytes).sum::<usize>();
        due
    }
}

/// The log index at the end of a simple token.
pub(in crate::core) fn token_index(token: &[u8]) -> Option<u64> {
    let (_, index) = std::str::from_utf8(token).ok()?.split_once('.')?;
    index.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_parsed_only_from_well_formed_tokens() {
        assert_eq!(token_index(b"abc.12"), Some(12));
        for malformed in [&b"abc"[..], b"abc.1.2", b"abc.", b"a.b.c", b"\xff.1", b"abc.-1"] {
            assert_eq!(token_index(malformed), None, "{malformed:?}");
        }
    }
}
