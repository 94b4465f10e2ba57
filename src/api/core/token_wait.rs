//! Calls whose tokens come from log-ins that this member has not applied yet: they wait for that.
//!
//! A client may log in at one member and go on at another. The token ends with the index of the entry before its own.

use super::ApiCore;
use super::caller::Caller;
use crate::api::error;
use crate::api::method::Method;
use crate::auth::AuthError;
use crate::limits::access::TOKEN_WAITERS_MAX;
use crate::net::Net;
use bytes::Bytes;
use std::time::Duration;

/// A message that waits.
pub(super) struct Ahead {
    index: u64,
    since: Duration,
    caller: Caller,
    method: Method,
    message: Bytes,
}

/// The index that a token ends with.
fn index(token: &[u8]) -> Option<u64> {
    let (_, index) = std::str::from_utf8(token).ok()?.split_once('.')?;
    index.parse().ok()
}

impl ApiCore {
    /// The index of a log-in that is to be applied before anything can be said of a call's token.
    fn awaited_login(&self, caller: Caller) -> Option<u64> {
        let credentials = &self.calls.get(caller)?.credentials;
        let token = credentials.token.as_ref().filter(|_| !credentials.are_known())?;
        let pinned = self.index.pin();
        let view = pinned.view();
        let index = index(token).filter(|index| *index >= view.applied_index)?;
        let now = self.settings.log_core_epoch.elapsed();
        let is_known = view.permissions.as_ref()?.token(token, now).is_some();
        (!is_known).then_some(index)
    }

    /// Keeps a message if its call has to wait. Whether it does.
    pub(super) fn keeps_ahead(&mut self, net: &Net, caller: Caller, method: Method, message: &Bytes) -> bool {
        let Some(index) = self.awaited_login(caller) else {
            return false;
        };
        if self.ahead.len() >= TOKEN_WAITERS_MAX {
            return false;
        }
        self.ahead.push(Ahead {
            index,
            since: net.now(),
            caller,
            method,
            // A copy: the message may be a slice of a far larger buffer.
            message: Bytes::copy_from_slice(message),
        });
        true
    }

    /// Goes on with those whose log-ins are applied, and gives up those that have waited too long.
    pub(in crate::api) fn resume_token_waits(&mut self, net: &mut Net) {
        if self.ahead.is_empty() {
            return;
        }
        let applied = self.index.pin().view().applied_index;
        let late = net.now().saturating_sub(self.settings.request_timeout);
        let due: Vec<Ahead> = self
            .ahead
            .extract_if(.., |ahead| ahead.index < applied || ahead.since < late)
            .collect();
        for ahead in due {
            match ahead.index < applied {
                true => self.dispatch(net, ahead.caller, ahead.method, ahead.message),
                false => self.fail(net, ahead.caller, &error::access(AuthError::InvalidToken)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_tells_its_index() {
        assert_eq!(index(b"abc.12"), Some(12));
        for none in [&b"abc"[..], b"abc.1.2", b"abc.", b"a.b.c", b"\xff.1", b"abc.-1"] {
            assert_eq!(index(none), None, "{none:?}");
        }
    }
}
