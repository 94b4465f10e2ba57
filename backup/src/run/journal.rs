//! The backup segment that is being filled, and the position at its end.
//!
//! The journal does no I/O: the follower passes in what it reads, and sealed segments go to the session's queue. A
//! segment has one clock period and spans no gap, so the start of either seals it.

use super::clock::ClockReading;
use super::cluster::ClusterStatus;
use super::session::{BackupUploadSession, SealedPosition};
use crate::format::digest::KeysDigest;
use crate::format::name::{Lack, NOT_SYNCED, PeriodStart, SegmentName};
use crate::format::object::BackupFileEncoder;
use crate::format::record::{BackupBlockBuilder, BackupRecord, MetadataChanges, PutOrTombstone, RevisionRecord};
use crate::format::rows::RowDigests;
use crate::format::{BackedUpAuthStatus, BackupPosition};
use crate::limits::{BLOCK_BYTES, PENDING_POLLS_MAX, POLL_SPACING_MAX};
use crate::safeguard::Safeguard;
use crate::{Error, Timestamp};
use prost::Message;
use ringd_client::proto::KeyValue;
use ringd_client::proto::admin::Witness;
use std::collections::{HashSet, VecDeque};
use tokio::time::Instant;
use tracing::warn;

/// Why the backup stopped following a member.
pub(crate) enum Interruption {
    /// A transient failure. The backup timeline continues on the next connection.
    Failed(Error),
    /// The cluster's history no longer continues the backup timeline, for this reason.
    Diverged(String),
}

impl<E: Into<Error>> From<E> for Interruption {
    fn from(error: E) -> Interruption {
        Interruption::Failed(error.into())
    }
}

/// The result of a poll. The cluster had its revision at some instant between `started` and `received`.
#[derive(Clone, Copy)]
pub(crate) struct Poll {
    pub started: Instant,
    pub status: ClusterStatus,
    pub auth: BackedUpAuthStatus,
    pub received: Instant,
}

/// A put or a delete of one key.
pub(crate) struct Change {
    pub is_delete: bool,
    pub pair: KeyValue,
}

/// A revision, and the sum of the hashes of the changes up to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HistoryPoint {
    pub revision: i64,
    pub sum: u64,
}

pub(crate) struct Journal<'a> {
    session: &'a BackupUploadSession<'a>,
    /// The end of the segment being filled. Its digest of the keys is brought up to date when that is sealed.
    position: BackupPosition,
    /// The instant of `position.synced`, if this process set that.
    synced_at: Option<Instant>,
    block: BackupBlockBuilder,
    keys: KeysDigest,
    /// The sum of the hashes of all changes that this process has appended.
    history: u64,
    /// Where the history ended when the last witness was requested. The witness vouches for it up to there.
    witnessed: Option<HistoryPoint>,
    /// The leases that the revisions since the last poll have named.
    named_leases: HashSet<i64>,
    /// The polls that the watch has not caught up with yet, oldest first.
    pending: VecDeque<Poll>,
    /// When the last poll of this connection was received.
    last_poll: Option<Instant>,
    /// The polled revision in the name of the last segment.
    sealed_polled: i64,
    /// The last reading of the clock, which is in the timeline's last clock period.
    clock: ClockReading,
}

/// Checks a poll for signs that the cluster is not the one that `position` ends with.
pub(crate) fn check_poll(position: &BackupPosition, poll: &Poll) -> Result<(), Interruption> {
    let (status, auth) = (poll.status, position.auth.unwrap_or_default());
    let change = if status.cluster_id != position.cluster_id {
        let (old, new) = (position.cluster_id, status.cluster_id);
        format!("the cluster ID changed from {old:x} to {new:x}")
    } else if status.revision < position.revision {
        format!(
            "the revision went back from {} to {}",
            position.revision, status.revision
        )
    } else if status.raft_term < position.raft_term {
        let (old, new) = (position.raft_term, status.raft_term);
        format!("the raft term went back from {old} to {new}")
    } else if poll.auth < auth {
        "users or roles went back to an earlier state".to_string()
    } else {
        return Ok(());
    };
    Err(Interruption::Diverged(format!("{change}, as after a restore")))
}

impl<'a> Journal<'a> {
    /// The position of a timeline that starts at the revision of `poll`.
    pub(super) fn first_position(session: &BackupUploadSession<'_>, poll: &Poll) -> BackupPosition {
        BackupPosition {
            cluster_id: poll.status.cluster_id,
            revision: poll.status.revision,
            polled: poll.status.revision,
            auth: Some(poll.auth),
            recipients: session.context.options.recipients.fingerprint(),
            origin: session.origin(),
            ..Default::default()
        }
    }

    /// Starts a timeline at its first position, where the cluster has `keys`.
    pub(super) fn start(
        session: &'a BackupUploadSession<'a>,
        position: BackupPosition,
        poll: Poll,
        keys: KeysDigest,
    ) -> Journal<'a> {
        let mut journal = Journal::new(session, position, keys);
        journal.observe(poll);
        journal.publish(None);
        journal
    }

    /// Continues the timeline of an earlier process, in a new clock period.
    pub(super) fn resume(
        session: &'a BackupUploadSession<'a>,
        mut position: BackupPosition,
        keys: KeysDigest,
    ) -> Journal<'a> {
        // Segments before format 3 count as complete.
        if position.polled == 0 {
            position.polled = position.revision;
        }
        let mut journal = Journal::new(session, position, keys);
        let (last, first) = (journal.position.synced, journal.clock.time);
        let synced = if last <= first { last } else { NOT_SYNCED };
        journal.start_period(PeriodStart::Restart, last, first, synced);
        journal
    }

    fn new(session: &'a BackupUploadSession<'a>, position: BackupPosition, keys: KeysDigest) -> Journal<'a> {
        Journal {
            session,
            sealed_polled: position.polled,
            position,
            synced_at: None,
            block: BackupBlockBuilder::default(),
            keys,
            history: 0,
            witnessed: None,
            named_leases: HashSet::new(),
            pending: VecDeque::new(),
            last_poll: None,
            clock: session.context.clock.read(),
        }
    }

    pub(super) fn position(&self) -> &BackupPosition {
        &self.position
    }

    /// Whether the watch has yet to deliver revisions that the cluster is known to have.
    pub(super) fn is_behind(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a poll that began at or after `instant` has been caught up with.
    pub(super) fn is_synced_at(&self, instant: Instant) -> bool {
        self.synced_at >= Some(instant)
    }

    /// Seals the segment, and forgets the polls of a member that is no longer followed. The segment's name says
    /// that its last revisions have no metadata yet.
    pub(super) fn disconnect(&mut self) {
        self.forget_polls();
        self.seal();
    }

    fn forget_polls(&mut self) {
        self.pending.clear();
        self.last_poll = None;
    }

    /// Whether the backup has not been following the cluster all the time up to `instant`.
    pub(super) fn is_interrupted(&self, instant: Instant) -> bool {
        self.last_poll
            .is_none_or(|last| instant.saturating_duration_since(last) > POLL_SPACING_MAX)
    }

    /// Records a poll that has passed [`check_poll`], once its metadata changes are appended.
    pub(super) fn observe(&mut self, poll: Poll) {
        self.session.context.metrics.cluster_revision.set(poll.status.revision);
        self.pending.push_back(poll);
        self.last_poll = Some(poll.received);
        self.settle();
        if self.pending.len() >= PENDING_POLLS_MAX {
            self.forget_polls();
        }
    }

    pub(super) fn end(&self) -> HistoryPoint {
        HistoryPoint {
            revision: self.position.revision,
            sum: self.history,
        }
    }

    /// The part of the history that the last witness does not vouch for: its start and its end.
    pub(super) fn tail(&self) -> Option<(HistoryPoint, HistoryPoint)> {
        Some((self.witnessed?, self.end()))
    }

    /// Notes that the last witness was requested when the history ended at `point`.
    pub(super) fn set_witnessed(&mut self, point: HistoryPoint) {
        self.witnessed = self.position.last_witness.map(|_| point);
    }

    pub(super) fn set_witness(&mut self, witness: Option<Witness>) {
        self.position.last_witness = witness.map(|witness| (witness.index, witness.request_id));
    }

    pub(super) fn set_accounts(&mut self, auth: BackedUpAuthStatus, digests: Option<RowDigests>) {
        self.position.auth = Some(auth);
        self.position.rows = digests;
    }

    pub(super) fn set_leases(&mut self, digest: Option<u64>) {
        self.position.leases = digest;
    }

    pub(super) fn take_named_leases(&mut self) -> HashSet<i64> {
        std::mem::take(&mut self.named_leases)
    }

    /// Records a gap from the last poll that the watch has caught up with to `poll`, before anything that `poll` has
    /// found is appended.
    pub(super) fn record_gap(&mut self, lack: Lack, poll: &Poll) {
        self.seal();
        self.position.auth_changes += u64::from(lack == Lack::Users);
        let end = self.clock.time.min(self.clock.time_at(poll.received));
        self.queue_segment(self.position.synced, end, Some((poll.status.revision, lack)));
    }

    /// Appends all changes of the watch's next revision to the open backup segment.
    pub(super) fn append(&mut self, revision: i64, changes: Vec<Change>) -> Result<(), Interruption> {
        let expected = self.position.revision + 1;
        if revision != expected {
            let reason = format!("the watch returned revision {revision} instead of {expected}");
            return Err(Interruption::Diverged(reason));
        }
        // The clock is read first, because a step seals the segment, which must not have half of the revision.
        let now = self.now();
        // A poll can have shown the revision before the watch has, so a slow watch does not make its time late.
        let time = self
            .pending
            .front()
            .map_or(now, |poll| now.min(self.clock.time_at(poll.received)));
        let record = RevisionRecord {
            revision,
            time: time.0,
            not_before: self.position.synced.0,
            changes: changes.into_iter().map(|change| self.apply(change)).collect(),
        };
        self.block.push(BackupRecord::Revision(record));
        self.position.revision = revision;
        self.settle();
        if self.block.size() >= BLOCK_BYTES {
            self.seal();
        }
        Ok(())
    }

    /// Updates the digest, and returns the change as etcd stores it. A stored tombstone has only its key.
    fn apply(&mut self, Change { is_delete, mut pair }: Change) -> PutOrTombstone {
        let hash = if is_delete {
            let hash = self.keys.version_hash(&pair);
            self.keys.delete(&pair.key);
            pair = KeyValue {
                key: pair.key,
                ..Default::default()
            };
            hash
        } else {
            self.named_leases.extend((pair.lease != 0).then_some(pair.lease));
            self.keys.put(&pair)
        };
        self.history = self.history.wrapping_add(hash);
        PutOrTombstone {
            tombstone: is_delete,
            key_value: pair.encode_to_vec().into(),
        }
    }

    /// Appends changes that the cluster had made by `instant`, if there are any.
    pub(super) fn append_metadata(&mut self, mut changes: MetadataChanges, instant: Instant) {
        let has_leases = changes.is_complete || !changes.granted.is_empty() || !changes.ended.is_empty();
        if has_leases || !changes.rows.is_empty() {
            changes.time = self.now().min(self.clock.time_at(instant)).0;
            self.block.push(BackupRecord::Metadata(changes));
        }
    }

    /// Queues the open segment for upload. If it says nothing new, only the head is updated.
    pub(super) fn seal(&mut self) {
        let now = self.now();
        if self.block.size() > 0 || self.position.polled > self.sealed_polled {
            self.queue_segment(self.position.synced, now, None);
        } else {
            self.publish(None);
        }
    }

    /// Advances the position's time, term and compact revision to those of each pending poll whose revision the watch
    /// has delivered.
    fn settle(&mut self) {
        let revision = self.position.revision;
        while let Some(poll) = self.pending.pop_front_if(|poll| poll.status.revision <= revision) {
            self.now();
            self.position.synced = self.position.synced.max(self.clock.time_at(poll.started));
            self.synced_at = Some(poll.started);
            self.position.polled = self.position.polled.max(poll.status.revision);
            self.position.raft_term = poll.status.raft_term;
            self.position.compact_revision = self.position.compact_revision.max(poll.status.compact_revision);
        }
    }

    /// The wall-clock time. If the clock has stepped, this first starts a clock period.
    fn now(&mut self) -> Timestamp {
        let now = self.session.context.clock.read();
        let before = std::mem::replace(&mut self.clock, now);
        if before.steps != now.steps {
            // The step was at any instant between the two readings, so both periods include all of them.
            let (last, first) = (before.time_at(now.instant), now.time_at(before.instant));
            warn!(from = %last, to = %now.time, revision = self.position.revision, "the clock stepped");
            let synced = self.synced_at.map_or(NOT_SYNCED, |instant| now.time_at(instant));
            self.session.renew_link();
            self.start_period(PeriodStart::ClockStep, last, first, synced);
        }
        now.time
    }

    /// Ends the clock period at `last`, and starts one at `first`, in which the position's time is `synced`.
    fn start_period(&mut self, cause: PeriodStart, last: Timestamp, first: Timestamp, synced: Timestamp) {
        // Even an empty segment is needed, because until now only the head may have had the period's last time.
        self.queue_segment(self.position.synced, last, None);
        self.position.synced = synced;
        self.queue_segment(Timestamp(cause as i64), first, None);
    }

    /// Queues the open segment with these times in its name, even if it is empty.
    fn queue_segment(&mut self, synced: Timestamp, sealed: Timestamp, gap: Option<(i64, Lack)>) {
        let is_honest = Safeguard::PolledRevisions.is_enabled();
        self.sealed_polled = if is_honest {
            self.position.polled
        } else {
            self.position.revision
        };
        let after = self.session.state().sealed.as_ref().map(|end| end.position.revision);
        let name = SegmentName {
            sequence: self.position.next_sequence,
            after: after.unwrap_or(self.position.revision),
            last: self.position.revision,
            compact_revision: self.position.compact_revision,
            synced,
            sealed,
            polled: Some(self.sealed_polled),
            gap,
        };
        self.position.next_sequence += 1;
        self.publish(Some(name));
    }

    /// Hands the position to the uploader, with the open segment if that has a `name`.
    fn publish(&mut self, name: Option<SegmentName>) {
        let (session, context) = (self.session, self.session.context);
        self.position.keys = Some(self.keys.value());
        let is_published = |sealed: &SealedPosition| sealed.position == self.position;
        // The runtime alone is no reason to rewrite the head.
        if !session.state().sealed.as_ref().is_some_and(is_published) {
            self.position.runtime = context.clock.runtime();
        }
        let segment = name.map(|name| {
            let (path, recipients) = (name.path(&session.timeline), &context.options.recipients);
            let mut encoder = BackupFileEncoder::new(&path, !recipients.is_empty(), &self.position);
            if self.block.size() > 0 {
                encoder.frame(&self.block.seal(recipients));
            }
            (path, encoder.finish())
        });
        session.update(|state| {
            state.queued_bytes += segment.as_ref().map_or(0, |(_, bytes)| bytes.len());
            state.queue.extend(segment);
            state.sealed = Some(SealedPosition {
                position: self.position.clone(),
                synced_at: self.synced_at,
            });
        });
    }
}
