//! The backup segment that is being filled, and the checks that the cluster's history continues the backup.
//!
//! A restored cluster can have the old ID and a higher revision. So each watch starts at the last stored revision, not
//! after it, and that revision's changes must match their stored digest before anything else is accepted.

use super::probe::PolledClusterStatus;
use super::session::BackupUploadSession;
use crate::format::name::SegmentName;
use crate::format::object::BackupFileEncoder;
use crate::format::record::{BackupBlockBuilder, BackupRecord, LeaseChanges, PutOrTombstone, RevisionRecord};
use crate::format::{BackupPosition, hexadecimal};
use crate::limits::BLOCK_BYTES;
use crate::{Error, Timestamp};
use std::cell::RefCell;
use tracing::info;

/// Why the backup stopped watching a member.
pub enum WatchInterruption {
    /// A transient failure. The backup timeline continues on the next connection.
    Failed(Error),
    /// The upload queue is full. The backup timeline continues once the queue has drained.
    QueueFull,
    /// The cluster's history no longer continues the backup timeline, for this reason.
    Diverged(String),
}

impl<E: Into<Error>> From<E> for WatchInterruption {
    fn from(error: E) -> WatchInterruption {
        WatchInterruption::Failed(error.into())
    }
}

pub struct IncrementalBackupWriter<'a> {
    pub session: &'a BackupUploadSession<'a>,
    state: RefCell<IncrementalBackupState>,
}

#[derive(Default)]
struct IncrementalBackupState {
    /// The backup position at the end of the segment being filled. Its revision is 0 until a new backup first connects
    /// to the cluster.
    position: BackupPosition,
    block: BackupBlockBuilder,
    /// The puts and deletes of the last backed-up revision, kept until their digest is computed.
    last_changes: Option<Vec<PutOrTombstone>>,
    /// Whether the watch's first revision has matched the digest stored in the backup.
    is_verified: bool,
    /// A poll of the cluster's revision that the watch has not caught up with yet.
    pending: Option<PolledClusterStatus>,
}

impl<'a> IncrementalBackupWriter<'a> {
    pub fn new(session: &'a BackupUploadSession<'a>) -> IncrementalBackupWriter<'a> {
        let state = IncrementalBackupState {
            position: session.state().sealed.clone().unwrap_or_default(),
            ..Default::default()
        };
        IncrementalBackupWriter {
            session,
            state: RefCell::new(state),
        }
    }

    pub fn position(&self) -> BackupPosition {
        self.state.borrow().position.clone()
    }

    pub fn is_verified(&self) -> bool {
        self.state.borrow().is_verified
    }

    /// Whether the watch has yet to deliver revisions that the cluster is known to have.
    pub fn is_behind(&self) -> bool {
        self.state.borrow().pending.is_some()
    }

    /// Prepares the backup for a new connection to a member, and returns the revision at which to start the watch. The
    /// caller must first close the open backup segment with `seal`.
    pub fn connect(&self, probe: PolledClusterStatus) -> Result<i64, WatchInterruption> {
        if self.position().revision == 0 {
            info!(
                timeline = self.session.timeline,
                revision = probe.revision,
                "starting a timeline"
            );
            let position = BackupPosition {
                cluster_id: probe.cluster_id,
                revision: probe.revision.max(probe.compact_revision),
                synced: probe.started,
                recipients: self.session.context.options.recipients.fingerprint(),
                ..Default::default()
            };
            self.state.borrow_mut().position = position.clone();
            self.session.update(|state| state.sealed = Some(position));
        }
        let revision = self.position().revision;
        // The watch cannot replay the last backed-up revision if that is revision 1 or may have been compacted.
        let has_changes = revision > probe.compact_revision.max(1);
        self.state.borrow_mut().is_verified = !has_changes;
        self.state.borrow_mut().pending = None;
        if probe.compact_revision > revision && probe.cluster_id == self.position().cluster_id {
            return Err(self.overtaken(probe.compact_revision));
        }
        self.observe(probe, revision)?;
        Ok(revision + i64::from(!has_changes))
    }

    pub fn overtaken(&self, compact_revision: i64) -> WatchInterruption {
        let last = self.position().revision;
        WatchInterruption::Diverged(format!(
            "the cluster was compacted at revision {compact_revision}, after {last}"
        ))
    }

    /// Checks a polled cluster status for signs that the cluster was restored. `received` is the last revision that the
    /// watch delivered before the poll.
    pub fn observe(&self, probe: PolledClusterStatus, received: i64) -> Result<(), WatchInterruption> {
        let mut state = self.state.borrow_mut();
        let (cluster_id, term) = (state.position.cluster_id, state.position.raft_term);
        let change = if probe.cluster_id != cluster_id {
            format!("the cluster ID changed from {cluster_id:x} to {:x}", probe.cluster_id)
        } else if probe.revision < received {
            format!("the revision went back from {received} to {}", probe.revision)
        } else if probe.raft_term < term {
            format!("the raft term went back from {term} to {}", probe.raft_term)
        } else {
            self.session.context.metrics.cluster_revision.set(probe.revision);
            state.pending.get_or_insert(probe);
            state.settle();
            return Ok(());
        };
        Err(WatchInterruption::Diverged(format!("{change}, as after a restore")))
    }

    /// Appends all changes of the watch's next revision to the open backup segment.
    pub fn append(&self, revision: i64, changes: Vec<PutOrTombstone>) -> Result<(), WatchInterruption> {
        let mut state = self.state.borrow_mut();
        let expected = state.position.revision + i64::from(state.is_verified);
        if revision != expected {
            let reason = format!("the watch returned revision {revision} instead of {expected}");
            return Err(WatchInterruption::Diverged(reason));
        }
        if state.is_verified {
            let record = RevisionRecord {
                revision,
                time: self.session.context.now().0,
                not_before: state.position.synced.0,
                changes: changes.clone(),
            };
            state.block.push(BackupRecord::Revision(record));
            (state.position.revision, state.last_changes) = (revision, Some(changes));
        } else {
            let witness = self.witness(&changes);
            if *state.position.witness.get_or_insert(witness.clone()) != witness {
                let reason = format!("revision {revision} differs from the stored one, as after a restore");
                return Err(WatchInterruption::Diverged(reason));
            }
            state.is_verified = true;
        }
        state.settle();
        if state.block.size() >= BLOCK_BYTES {
            drop(state);
            self.seal();
        }
        Ok(())
    }

    pub fn append_leases(&self, changes: LeaseChanges) {
        let time = self.session.context.now().0;
        self.state
            .borrow_mut()
            .block
            .push(BackupRecord::Leases(LeaseChanges { time, ..changes }));
    }

    fn witness(&self, changes: &[PutOrTombstone]) -> String {
        let mut hash = self.session.context.options.recipients.keyed_hash();
        for change in changes {
            hash.update(&(change.key_value.len() as u64).to_le_bytes());
            hash.update(&change.key_value);
        }
        hexadecimal(&hash.finish().as_ref()[..16])
    }

    /// Queues the open backup segment for upload. If it is empty, only the object that records where the backup ends is
    /// updated.
    pub fn seal(&self) {
        let (session, state) = (self.session, &mut *self.state.borrow_mut());
        let Some(after) = session.state().sealed.as_ref().map(|sealed| sealed.revision) else {
            return;
        };
        if let Some(changes) = state.last_changes.take() {
            state.position.witness = Some(self.witness(&changes));
        }
        let segment = (state.block.size() > 0).then(|| {
            let recipients = &session.context.options.recipients;
            let path = state.next_name(after, session.context.now()).path(&session.timeline);
            let mut encoder = BackupFileEncoder::new(&path, !recipients.is_empty(), &state.position);
            encoder.frame(&state.block.seal(recipients));
            (path, encoder.finish())
        });
        session.update(|shared| {
            shared.queued_bytes += segment.as_ref().map_or(0, |(_, bytes)| bytes.len());
            shared.queue.extend(segment);
            shared.sealed = Some(state.position.clone());
        });
    }
}

impl IncrementalBackupState {
    /// Advances the backup position's time, term and compact revision to those of the last cluster poll, once the watch
    /// has delivered the polled revision.
    fn settle(&mut self) {
        let (position, is_verified) = (&mut self.position, self.is_verified);
        if let Some(probe) = self
            .pending
            .take_if(|probe| is_verified && probe.revision <= position.revision)
        {
            position.synced = position.synced.max(probe.started);
            position.raft_term = probe.raft_term;
            position.compact_revision = position.compact_revision.max(probe.compact_revision);
        }
    }

    fn next_name(&mut self, after: i64, sealed: Timestamp) -> SegmentName {
        self.position.next_sequence += 1;
        SegmentName {
            sequence: self.position.next_sequence - 1,
            after,
            last: self.position.revision,
            compact_revision: self.position.compact_revision,
            synced: self.position.synced,
            sealed,
        }
    }
}
