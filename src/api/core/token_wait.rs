//! Delays calls whose simple token comes from a login that this member has not applied yet.
//!
//! A client may log in on one member and continue on another. A simple token ends with the index of the log entry
//! before its login.

use super::caller::Caller;
use crate::api::method::Method;
use crate::limits::auth::TOKEN_WAITERS_MAX;
use bytes::Bytes;
use std::time::Duration;

/// A request message that waits for a login to be applied.
pub(super) struct RequestAwaitingLogin {
    /// The raft log index in the call's token.
    index: u64,
    since: Duration,
    pub caller: Caller,
    pub method: Method,
    pub message: Bytes,
}

impl RequestAwaitingLogin {
    /// Whether the login has been applied.
    pub fn is_ready(&self, applied_index: u64) -> bool {
        self.index < applied_index
    }
}

/// The request messages of one serving thread that wait for a login to be applied.
#[derive(Default)]
pub(super) struct LoginWaitQueue(Vec<RequestAwaitingLogin>);

impl LoginWaitQueue {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Delays a request until the raft entry after `index` is applied. Returns false if too many requests are waiting.
    pub fn push(&mut self, index: u64, now: Duration, caller: Caller, method: Method, message: &[u8]) -> bool {
        if self.0.len() >= TOKEN_WAITERS_MAX {
            return false;
        }
        // Copied, because the message may be a slice of a much larger buffer.
        let message = Bytes::copy_from_slice(message);
        self.0.push(RequestAwaitingLogin {
            index,
            since: now,
            caller,
            method,
            message,
        });
        true
    }

    /// Removes the delayed requests whose token's login has been applied, and those that arrived before `cutoff`.
    pub fn take_due(&mut self, applied_index: u64, cutoff: Duration) -> Vec<RequestAwaitingLogin> {
        let is_due = |delayed: &mut RequestAwaitingLogin| delayed.is_ready(applied_index) || delayed.since < cutoff;
        self.0.extract_if(.., is_due).collect()
    }
}

/// The log index at the end of a simple token.
pub(super) fn token_index(token: &[u8]) -> Option<u64> {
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
