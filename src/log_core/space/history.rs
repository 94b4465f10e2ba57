//! Finds out whether the cluster's history is disposable, and compacts such history before it exhausts a limit.
//!
//! A cluster whose last compactions each kept little history, as those of Kubernetes' apiserver do, has clients that
//! cope with a compaction. Every member watches the compactions that it applies, so a new leader knows as much as the
//! old one. The count is in the page file's notes, so it outlasts a restart.
//!
//! The leader proposes an early compaction once history has brought a limit near. Any member does so if a write waits
//! for it, because the leader may be etcd or have more room.

use super::admission::{Limit, refusal_for};
use super::capacity::{HISTORY_PART_MIN, SpaceFacts, data_bytes, history_bytes};
use super::index::{charged_index_bytes, index_history_bytes};
use super::{StorageSpaceTracker, has_margin};
use crate::counters::Refusal;
use crate::mailbox::profile::SpaceShortage;
use crate::options::Options;
use ringd_config::values::AutoCompaction;
use ringd_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, RequestHeader};
use std::collections::VecDeque;
use std::time::Duration;

/// A compaction is short if it keeps less history than this.
const SHORT_RETENTION: Duration = Duration::from_mins(15);
/// The history is disposable after this many short compactions in a row.
const SHORT_COMPACTIONS_MIN: u8 = 3;
/// It no longer is after this time without a compaction.
const LAPSE: Duration = Duration::from_mins(30);
/// An early compaction spares the revisions of this time, which a watcher that keeps up may not have read yet.
const SPARED_TIME: Duration = Duration::from_secs(2);
/// An early compaction discards this part (1/N) of the uncompacted revisions. Another follows if that was too little.
const DISCARDED_PART: i64 = 4;
/// The least time between two samples of the revision.
const SAMPLE_SPACING: Duration = Duration::from_millis(200);
/// A member that has not followed its cluster for longer than this does not know the age of what it applies next.
const ABSENCE_MAX: Duration = Duration::from_mins(1);
/// The user of an early compaction, by which all members know that it says nothing about the cluster's clients.
const EARLY_COMPACTION_USER: &str = "ringd:early-compaction";

/// What the compactions so far say about the history.
pub(crate) struct HistoryObserver {
    is_enabled: bool,
    short_compactions: u8,
    /// When a client or the auto compaction last asked for a short compaction.
    confirmed_at: Duration,
    /// The revisions of the last [`SHORT_RETENTION`], each with the time at which this member first saw it.
    samples: VecDeque<(Duration, i64)>,
    /// When the member last followed its cluster, and from when the times of the samples are those of the writes.
    followed_at: Option<Duration>,
    trusted_from: Duration,
    is_following: bool,
    /// Whether a write has waited for a compaction since the last poll.
    is_awaited: bool,
    /// Until when this member's early compaction may still be applied.
    proposed_until: Duration,
    proposal_timeout: Duration,
}

impl HistoryObserver {
    pub(super) fn new(options: &Options, short_compactions: u8) -> HistoryObserver {
        let keeps_more = matches!(options.auto_compaction, AutoCompaction::Periodic(time) if time >= SHORT_RETENTION);
        let is_enabled = options.protects_space && !keeps_more;
        HistoryObserver {
            is_enabled,
            short_compactions: if is_enabled { short_compactions } else { 0 },
            confirmed_at: Duration::ZERO,
            samples: VecDeque::new(),
            followed_at: None,
            trusted_from: Duration::ZERO,
            is_following: false,
            is_awaited: false,
            proposed_until: Duration::ZERO,
            proposal_timeout: options.proposal_timeout(),
        }
    }

    pub(crate) fn is_disposable(&self) -> bool {
        self.short_compactions >= SHORT_COMPACTIONS_MIN
    }

    pub(crate) fn short_compactions(&self) -> u8 {
        self.short_compactions
    }

    /// Samples the store's `revision`. `is_following` is whether the member has caught up and has a leader.
    pub(crate) fn observe(&mut self, revision: i64, is_following: bool, has_alarm: bool, now: Duration) {
        if (self.samples.back()).is_none_or(|(at, last)| *last != revision && now >= *at + SAMPLE_SPACING) {
            self.samples.push_back((now, revision));
            while self.samples.get(1).is_some_and(|(at, _)| *at + SHORT_RETENTION <= now) {
                self.samples.pop_front();
            }
        }
        self.is_following = is_following;
        if is_following {
            match self.followed_at.replace(now).map(|at| now.saturating_sub(at)) {
                None => self.trusted_from = now + SAMPLE_SPACING,
                // Catching up takes less time than the absence did.
                Some(absence) if absence > ABSENCE_MAX => self.trusted_from = now + absence.min(SHORT_RETENTION),
                Some(_) => {}
            }
        }
        // An apiserver begins its compaction with a put, so it cannot compact under NOSPACE.
        if has_alarm || !is_following {
            self.confirmed_at = now;
        } else if now >= self.confirmed_at + LAPSE {
            self.set_short_compactions(0);
        }
    }

    /// Takes note of an applied compaction, which may have failed. Returns whether it is an early one.
    pub(crate) fn on_compaction(&mut self, request: &InternalRaftRequest, has_succeeded: bool, now: Duration) -> bool {
        let Some(CompactionRequest { revision, .. }) = request.compaction else {
            return false;
        };
        self.proposed_until = Duration::ZERO;
        if (request.header.as_ref()).is_some_and(|header| header.username == EARLY_COMPACTION_USER) {
            return true;
        }
        let is_current = self.is_following && self.followed_at.is_some_and(|at| now <= at + ABSENCE_MAX);
        if !self.is_enabled || !is_current || now < self.trusted_from {
            return false;
        }
        let oldest = now.checked_sub(SHORT_RETENTION).filter(|at| *at >= self.trusted_from);
        let known = self.revision_at(oldest.unwrap_or(self.trusted_from));
        // A client's compaction fails if an early one has overtaken it, and still shows what the client needs.
        if known.is_some_and(|known| revision > known) {
            self.confirmed_at = now;
            self.set_short_compactions(self.short_compactions.saturating_add(has_succeeded.into()));
        } else if oldest.is_some() {
            self.set_short_compactions(0);
        }
        false
    }

    /// Records that a write waits for history to be compacted.
    pub(crate) fn on_waiting_write(&mut self) {
        self.is_awaited = true;
    }

    /// A revision that the store had reached at a time.
    fn revision_at(&self, time: Duration) -> Option<i64> {
        let later = self.samples.partition_point(|(at, _)| *at <= time);
        Some(self.samples[later.checked_sub(1)?].1)
    }

    fn set_short_compactions(&mut self, count: u8) {
        let was_disposable = self.is_disposable();
        self.short_compactions = count.min(SHORT_COMPACTIONS_MIN);
        if was_disposable && !self.is_disposable() {
            tracing::info!("the cluster's history is no longer disposable, and will not be compacted early");
        } else if !was_disposable && self.is_disposable() {
            tracing::info!("the cluster's history is disposable, and will be compacted early if it nears a limit");
        }
    }
}

impl StorageSpaceTracker {
    /// Returns an early compaction if one is due.
    pub(crate) fn compact_early(
        &mut self,
        facts: SpaceFacts<'_>,
        is_leader: bool,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let is_awaited = std::mem::take(&mut self.history.is_awaited);
        let may_propose = self.history.is_disposable() && now >= self.history.proposed_until;
        if !may_propose || !is_leader && !is_awaited || facts.checkpoints.is_compacting(facts.state) {
            return None;
        }
        let near = self.limit_neared_by_history(facts);
        if near.is_none() && !is_awaited {
            return None;
        }
        let readable = facts.state.readable();
        let compacted = readable.compact_revision.max(0);
        let spared = self.history.revision_at(now.checked_sub(SPARED_TIME)?)?;
        let revision = spared.min(compacted + (readable.revision - compacted + DISCARDED_PART - 1) / DISCARDED_PART);
        if revision <= compacted {
            return None;
        }
        self.history.proposed_until = now + self.history.proposal_timeout;
        tracing::warn!(
            revision,
            "current-revision" = readable.revision,
            limit = near.map(|limit| Refusal::NAMES[refusal_for(limit) as usize]),
            "history is about to exhaust a limit; compacting early"
        );
        Some(InternalRaftRequest {
            header: Some(RequestHeader {
                username: EARLY_COMPACTION_USER.to_string(),
                ..Default::default()
            }),
            compaction: Some(CompactionRequest {
                revision,
                physical: false,
            }),
            ..Default::default()
        })
    }

    /// The limit that is near, and of which history takes a good part.
    fn limit_neared_by_history(&self, facts: SpaceFacts<'_>) -> Option<SpaceShortage> {
        let SpaceFacts { state, checkpoints, .. } = facts;
        let stored = data_bytes(state, checkpoints) - checkpoints.unstored_growth();
        let history = history_bytes(state, checkpoints);
        let store = checkpoints.store();
        let free = (self.free.write_bytes).map(|free| free + store.size().saturating_sub(store.size_in_use()));
        let free = if self.shortage().is_some() { Some(0) } else { free };
        let of_data = |max: Option<u64>| Limit {
            history,
            ..Limit::new(max.unwrap_or(u64::MAX), stored)
        };
        let index = Limit {
            history: index_history_bytes(state),
            ..Limit::new(
                self.memory.index_max as u64,
                charged_index_bytes(state, &self.memory) as u64,
            )
        };
        let limits = [
            (SpaceShortage::Quota, of_data(self.quota_bytes)),
            (SpaceShortage::Quota, self.quota_of_etcd(facts).unwrap_or(Limit::NONE)),
            (SpaceShortage::Disk, of_data(free.map(|free| stored + free))),
            (SpaceShortage::Index, index),
        ];
        let is_near =
            |limit: &Limit| !has_margin(limit.used, limit.max) && limit.history >= limit.max / HISTORY_PART_MIN;
        limits
            .into_iter()
            .find_map(|(shortage, limit)| is_near(&limit).then_some(shortage))
    }
}
