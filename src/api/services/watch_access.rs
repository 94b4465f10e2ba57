//! The permissions of watches. etcd checks them only at creation. ringd sends no event without permission, and lets a
//! watch go on wherever its client can regain the permission:
//!
//! * A watch that loses its permission is suspended. It resumes if the permission returns in time, and is canceled
//!   otherwise.
//! * A stream that needs a login ends with a status after which clients reopen it and resume their watches.
//! * etcd's `grpc-proxy` carries all its clients' watches with the first one's token, and never gets another. The only
//!   end that it passes on is a compaction. So its watches end as compacted, at the revision from which to watch again.

use crate::core::{CallParts, Caller, Calls, Watches};
use crate::error;
use crate::limits::auth::WATCH_SUSPENSION_MAX;
use crate::method::Method;
use ringd_grpc_server::Net;
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth::{AuthError, Permissions, Principal};
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::mvcc::watch::{WatchAccess, WatchVerdict};
use std::collections::BTreeSet;

/// Checks that the caller may watch these keys. Returns the cancel reason if not.
pub(super) fn authorize_create(
    parts: &mut CallParts<'_>,
    caller: Caller,
    key: &[u8],
    range_end: &[u8],
) -> Option<String> {
    let permissions = parts.reads.index.pin().view().permissions.clone()?;
    // As the start of a watch, an empty key stands for the smallest key, `\0`.
    let key = if key.is_empty() { b"\0" } else { key };
    let permitted = (parts.auth(caller).principal(&permissions)).and_then(|user| user.may_read(key, range_end));
    identify_owner(parts, caller, &permissions);
    permitted.err().map(cancel_reason)
}

/// Ends the streams that would stay silent, because all keys are stale (safety rule 70).
fn end_stale_streams(parts: &mut CallParts<'_>, watches: &mut Watches, net: &mut Net, view: &View) {
    for caller in parts.calls.matching(|state| state.method == Method::Watch) {
        if let Err(status) = parts.auth(caller).check_current(view) {
            parts.fail_with_watches(watches, net, caller, &status);
        }
    }
}

/// The verdict on a watch of a fenced prefix. The stream's other watches go on.
fn fence_verdict(watch: &WatchAccess<'_>, calls: &Calls, view: &View) -> Option<WatchVerdict> {
    let state = calls.by_tag(watch.stream)?;
    (view.freshness.is_fenced(watch.key, watch.range_end) && !state.allows_stale()).then(|| WatchVerdict::Cancel {
        reason: go_status(error::moved()),
        as_compacted: state.watcher.is_proxy,
    })
}

/// Checks all watches against the permissions and the fences of `view`.
pub(super) fn authorize_all(parts: &mut CallParts<'_>, watches: &mut Watches, net: &mut Net, view: &View) {
    if watches.ends_stale_streams() {
        end_stale_streams(parts, watches, net, view);
    }
    let checks_fences = watches.ends_fenced_watches();
    let fenced = |watch: &WatchAccess<'_>, calls: &Calls| checks_fences.then(|| fence_verdict(watch, calls, view))?;
    let Some(permissions) = &view.permissions else {
        let check = |watch: WatchAccess<'_>| fenced(&watch, parts.calls).unwrap_or(WatchVerdict::Deliver);
        return watches.authorize(net, view, &parts.env.metrics, check);
    };
    // These streams were opened while authentication was disabled.
    for caller in parts
        .calls
        .matching(|state| state.method == Method::Watch && state.watcher.user.is_none())
    {
        identify_owner(parts, caller, permissions);
    }
    let calls = &*parts.calls;
    let now = net.now();
    let mut without_login = BTreeSet::new();
    watches.authorize(net, view, &parts.env.metrics, |watch| {
        if let Some(verdict) = fenced(&watch, calls) {
            return verdict;
        }
        let Some(owner) = calls.by_tag(watch.stream).map(|state| &state.watcher) else {
            return WatchVerdict::Suspend(now);
        };
        let user = owner.user.as_deref().map(|name| permissions.user(name));
        let is_denied = user.is_some_and(|user| user.may_read(watch.key, watch.range_end).is_err());
        // A permission that returns to a new user of that name, or to a new password, may be somebody else's.
        let is_interrupted = is_denied || watch.suspended_at.is_some();
        // A lagging member may publish no view between a user's deletion and the grant to its successor.
        let known_since = user.and_then(|user| user.account()).map(|account| account.known_since);
        let is_replaced = owner.has_password && known_since > owner.user_since;
        let needs_login = is_replaced || user.is_none_or(|user| is_interrupted && user_since(user) != owner.user_since);
        let since = watch.suspended_at.unwrap_or(now);
        if needs_login && owner.is_proxy || is_denied && now >= since + WATCH_SUSPENSION_MAX {
            return WatchVerdict::Cancel {
                reason: cancel_reason(AuthError::PermissionDenied),
                as_compacted: owner.is_proxy,
            };
        }
        // The stream ends only once its user has the permission again, because a client whose login fails gives up.
        if needs_login && !is_denied {
            without_login.insert(watch.stream);
        }
        if needs_login || is_denied {
            WatchVerdict::Suspend(since)
        } else {
            WatchVerdict::Deliver
        }
    });
    for stream in without_login {
        if let Some(caller) = watches.caller(stream) {
            parts.fail_with_watches(watches, net, caller, &error::login_required());
        }
    }
}

/// Records the stream's user while its credentials are valid, so that its watches outlive the token.
fn identify_owner(parts: &mut CallParts<'_>, caller: Caller, permissions: &Permissions) {
    let principal = parts.auth(caller).principal(permissions).ok();
    let Some(user) = principal.filter(|user| user.revision != 0) else {
        return;
    };
    let owner = (Some(user.name.into()), user_since(user));
    let has_password = user.account().is_some_and(|account| account.password.is_some());
    if let Some(state) = parts.calls.get_mut(caller) {
        (state.watcher.user, state.watcher.user_since) = owner;
        state.watcher.has_password = has_password;
    }
}

fn user_since(user: Principal<'_>) -> Option<u64> {
    user.account().map(|account| account.since)
}

fn cancel_reason(error: AuthError) -> String {
    go_status(error::auth(error))
}

/// Formats a status as Go prints it, which is the form that etcd's client library expects.
pub(super) fn go_status(Status { code, message }: Status) -> String {
    format!("rpc error: code = {code:?} desc = {message}")
}
