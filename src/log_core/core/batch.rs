//! Applies committed entries in batches. Each batch publishes a view of the store before its replies are sent.
//!
//! Views, checkpoints and compactions need the state between two entries. So a batch that continues an entry ends with
//! that entry, however many more are committed.

use super::{FatalError, LogCore};
use crate::apply::entry::DecodedEntry;
use crate::apply::pause::ApplyPause;
use crate::consensus::position::EntryIndexAndTerm;
use crate::context::LogContext;
use crate::fatal::PageFileLoadError;
use crate::limits::{APPLY_BATCH_ENTRIES, APPLY_BATCH_WORK, APPLY_SLICE_BYTES};
use crate::mailbox::messages::RequestDropReason;
use crate::mailbox::replies::Waiter;
use crate::membership::changes::count_promotion;
use crate::storage::CommittedEntry;
use raft::eraftpb::{Entry, EntryType};
use ringd_disk::damage::Damage;
use ringd_disk::disk::Disk;
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::version;
use ringd_state_machine::state_table::Operation;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;
use std::time::Duration;

impl LogCore {
    /// Applies up to one batch of entries. Returns true if more can be applied without waiting.
    pub(super) fn apply_some<D: Disk>(&mut self, disk: &mut D, now: Duration) -> Result<bool, FatalError> {
        if !self.may(Operation::Apply) {
            return Ok(false);
        }
        self.storage.begin_batch(&mut self.cx, now);
        let mut changed = false;
        let written = self.cx.state.window().appended_bytes();
        let saved = self.cx.counters.delta_saved_bytes;
        let spent = self.cx.state.spent_work();
        let fetched = self.storage.fetched_bytes();
        let entries_max = if self.storage.is_apply_idle() {
            APPLY_BATCH_ENTRIES
        } else {
            1
        };
        let mut decoded = 0;
        for number in 0..entries_max {
            if self.storage.is_up_to_date(&self.cx) || self.cx.state.spent_work() - spent > APPLY_BATCH_WORK {
                break;
            }
            // Decoding or expanding an entry, and reading its values, is work even if it writes nothing.
            let read = self.storage.fetched_bytes() - fetched;
            let expanded = (self.cx.counters.delta_saved_bytes - saved).max(decoded).max(read);
            if expanded.max(self.cx.state.window().appended_bytes() - written) > APPLY_SLICE_BYTES {
                break;
            }
            if number % PREFETCH_BATCH == 0 {
                let uses_deltas = self.raft_status().uses_deltas();
                self.storage.prefetch(&mut self.cx, uses_deltas);
            }
            if self.storage.is_apply_idle() {
                let next = self.storage.take_committed(&mut self.cx, &mut self.health, disk, now);
                let Some(entry) = next.or_else(|error| self.apply_failed(error, now).map(|()| None))? else {
                    break;
                };
                decoded += entry.entry.data.len() as u64;
                if !self.begin_entry(entry, now)? {
                    changed = true;
                    continue;
                }
            }
            let applied = match self.storage.step_request(&mut self.cx, disk, now) {
                Ok(applied) => applied,
                Err(error) => return self.apply_failed(error, now).map(|()| true),
            };
            let Some((entry, outcome)) = applied else { break };
            changed = true;
            self.entry_applied(entry, outcome, now);
        }
        let has_more = self.storage.finish_batch(&mut self.cx, changed, now);
        self.health
            .set_index_full(self.storage.pause() == Some(ApplyPause::Index));
        Ok(has_more)
    }

    /// Handles an entry that can't be applied. That is fatal unless a repair replaces a damaged page.
    fn apply_failed(&mut self, error: FatalError, now: Duration) -> Result<(), FatalError> {
        use PageFileLoadError::{Corrupt, Disk, Missing, OtherBase};
        let (damage, problem) = match &error {
            _ if self.cx.is_replaying => return Err(error),
            FatalError::Load(problem @ (Corrupt(_) | Missing(_) | OtherBase { .. })) => (Damage::Corrupt, problem),
            FatalError::Load(problem @ Disk { source, .. }) if source.is_medium_error() => {
                (Damage::Unreadable, problem)
            }
            _ => return Err(error),
        };
        let description = format!("page file {}: {problem}", self.pages().path().display());
        self.health.repair_mut().on_damage(&self.cx, damage, &description, now);
        self.health.repair_mut().halt_apply(&self.cx, error, now)
    }

    /// Starts applying an entry. Returns false if the entry needs no further steps.
    fn begin_entry(&mut self, next: CommittedEntry, now: Duration) -> Result<bool, FatalError> {
        let CommittedEntry { entry, expanded } = next;
        let position = EntryIndexAndTerm {
            index: entry.index,
            term: entry.term,
        };
        let commit_index = self.cx.replica.node_ref().commit_index();
        assert!(position.index <= commit_index, "{position:?} is not committed");
        let waiter = self.requests.take_waiter_at(&mut self.cx, position, now);
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => {
                // raft replaces a membership change by an empty entry if another one is pending.
                self.cx.replies.fail_all(waiter, RequestDropReason::NoLeader);
                self.cx.state.skip(position.index, position.term);
                Ok(false)
            }
            EntryType::EntryNormal => {
                let (request, length) = match expanded {
                    Some(decoded) => decoded,
                    None => (self.storage.decode(&entry)?, entry.data.len()),
                };
                self.storage.publish_before(&mut self.cx, &request, now);
                self.begin_request(
                    DecodedEntry {
                        position,
                        request,
                        length,
                        waiter,
                    },
                    now,
                )?;
                Ok(true)
            }
            EntryType::EntryConfChange => {
                self.change_members(&entry, waiter, now)?;
                Ok(false)
            }
            EntryType::EntryConfChangeV2 => Err(FatalError::Entry {
                index: position.index,
                reason: "ConfChangeV2 is not supported (etcd never writes it)".to_string(),
            }),
        }
    }

    fn begin_request(&mut self, mut entry: DecodedEntry, now: Duration) -> Result<(), FatalError> {
        let is_own_alarm = self.requests.claim(&mut entry);
        if let Some(set) = &entry.request.cluster_version_set
            && let Some(problem) = version::invalid_downgrade_error(&set.ver)
        {
            return Err(FatalError::TooOld(problem));
        }
        if let Some(founding) = &entry.request.lineage {
            let members = self.cx.state.members();
            self.cx
                .lineage
                .on_founding_entry(founding, entry.position.index, members);
            self.cx.publish_standing();
        }
        self.storage.begin_request(&self.cx, entry, is_own_alarm, now);
        Ok(())
    }

    fn entry_applied(&mut self, entry: DecodedEntry, outcome: Outcome, now: Duration) {
        let append = entry
            .request
            .standby
            .as_ref()
            .and_then(|standby| standby.append.as_ref());
        // A member that is replaying its WAL or catching up applies old batches, which prove nothing about the present.
        if append.is_some_and(|append| !append.is_lagging) && outcome.result.is_ok() && self.is_ready() {
            self.cx.state.confirm_following(now);
        }
        let cx = &mut self.cx;
        cx.counters.applied(&entry.request, &outcome);
        if let Some(alarm) = self.storage.check_space(cx, &entry, &outcome, now) {
            self.requests.propose_internal(alarm, now);
        }
        self.storage.finish_request(cx, entry, outcome);
    }

    /// Applies a committed membership change. `waiter` is the request that waits for this log position.
    fn change_members(&mut self, entry: &Entry, waiter: Option<Waiter>, now: Duration) -> Result<(), FatalError> {
        let cx = &mut self.cx;
        let own_urls = |cx: &LogContext| Some(cx.state.members().get(cx.member_id())?.peer_urls.clone());
        let former_urls = own_urls(cx);
        let node = cx.replica.node();
        let members = cx.state.members_mut();
        let applied = self.requests.changes().apply(entry, node, members);
        let change = applied.map_err(|error| FatalError::Entry {
            index: entry.index,
            reason: error.to_string(),
        })?;
        let waiter = self.requests.claim_change(entry.index, change.id, waiter);
        if change.result.is_ok() {
            let members = cx.state.members();
            if change.member == cx.member_id() && members.is_removed(change.member) {
                self.health.on_removal_applied(now);
            }
            if members.get(change.member).is_none() {
                self.membership.on_member_removed(change.member);
            }
            if !cx.is_replaying {
                cx.lineage.on_members_changed(now);
            }
            if let Some((former_urls, urls)) = former_urls.zip(own_urls(cx)) {
                cx.lineage.on_moved(former_urls, &urls, entry.index, now);
            }
            cx.update_peers();
            cx.replica.record_membership();
            self.membership
                .update_impairment(cx, &mut self.health, &mut self.storage, now);
        }
        if change.is_promotion && waiter.is_some() {
            let result = change.result.as_ref().map(|_| ()).map_err(|error| *error);
            count_promotion(result, &mut cx.counters);
        }
        cx.state.skip(entry.index, entry.term);
        self.storage.finish_conf_change(waiter, change);
        Ok(())
    }
}
