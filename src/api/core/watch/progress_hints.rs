//! Turns revision probes and failed transactions into progress hints, and exchanges them with the other serve cores and
//! members through the log core (`log_core::replication::progress_hints`).

use super::watches::Watches;
use crate::core::CallParts;
use crate::core::call::caller::Caller;
use ringd_state_machine::mvcc::watch::ProgressHint;
use std::time::Duration;

/// A serve core's watches, as far as reads and writes of keys may affect them.
pub(crate) struct ProgressHints<'a>(pub &'a mut Watches);

impl ProgressHints<'_> {
    /// Handles a linearizable get that found no `key`, or only counted it, at `revision`, the newest.
    pub(crate) fn probe(
        &mut self,
        parts: &mut CallParts<'_>,
        caller: Caller,
        key: &[u8],
        revision: i64,
        now: Duration,
    ) {
        if self.are_wanted(parts) {
            self.route(
                parts,
                caller,
                std::iter::once(ProgressHint::of_probe(key, revision)),
                now,
            );
        }
    }

    /// Handles a transaction that failed on `key` at `revision`, and did not return the key's value.
    pub(crate) fn conflict(
        &mut self,
        parts: &mut CallParts<'_>,
        caller: Caller,
        key: &[u8],
        revision: i64,
        now: Duration,
    ) {
        if self.are_wanted(parts) {
            self.route(parts, caller, ProgressHint::of_conflict(key, revision), now);
        }
    }

    /// Handles a progress request, which shows that this core serves clients that wait for their watches.
    pub(crate) fn expect_waits(&mut self, parts: &mut CallParts<'_>, caller: Caller, now: Duration) {
        if parts.env.settings.watch.eager_progress && self.0.expect_waits(caller, now) {
            parts.log.subscribe_to_hints(now);
        }
    }

    fn are_wanted(&self, parts: &CallParts<'_>) -> bool {
        let settings = &parts.env.settings;
        settings.watch.eager_progress && (self.0.takes_hints() || settings.member.raft_status.has_hint_subscribers())
    }

    /// If the hints concern a watch on the caller's connection, the client waits for that one. Otherwise its watch may
    /// be on any serve core of any member.
    fn route(
        &mut self,
        parts: &mut CallParts<'_>,
        caller: Caller,
        hints: impl Iterator<Item = ProgressHint> + Clone,
        now: Duration,
    ) {
        if self.0.hint_own(caller, hints.clone()) {
            return;
        }
        self.0.hint(hints.clone(), now);
        if parts.env.settings.member.raft_status.has_hint_subscribers() {
            hints.for_each(|hint| parts.log.queue_hint(hint));
        }
    }
}
