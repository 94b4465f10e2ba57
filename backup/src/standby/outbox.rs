//! The changes that have been read from the source and that the destination has yet to apply.
//!
//! Each item is an encoded `ReplicatedChanges`. Their concatenation is one too, so a batch is just a run of items, or a
//! part of one that is too large.

use super::metrics::ReplicationMetrics;
use crate::limits::{OUTBOX_BYTES, OUTBOX_MOMENTS, STANDBY_LAG_MAX};
use crate::{Error, Result};
use bytes::{Bytes, BytesMut};
use prost::Message;
use ringd_client::proto::admin::{ReplicatedChanges, ReplicatedRecord, StandbySource};
use ringd_state_machine::limits::standby::STANDBY_CHANGES_BYTES_MAX;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::state::standby::extend_digest;
use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) struct Outbox {
    state: RefCell<OutboxState>,
    pub changed: Notify,
    batch_bytes: usize,
    pub metrics: Arc<ReplicationMetrics>,
    /// Whether the last batch that was sent has let the destination serve linearizable reads.
    was_current: Cell<bool>,
}

#[derive(Default)]
pub(crate) struct OutboxState {
    /// The items that are in no batch yet, each with the revision after it.
    items: VecDeque<(Bytes, i64)>,
    /// The bytes of those items.
    waiting_bytes: usize,
    /// The bytes of the batches that are not acknowledged.
    in_flight_bytes: usize,
    /// The numbers of items that were ever queued, and applied.
    queued_items: u64,
    applied_items: u64,
    /// The revision and the checksum of the records that the destination has once it has applied everything.
    pub revision: i64,
    pub digest: u32,
    applied_revision: i64,
    /// The highest compact revision that the source has reported.
    compact_revision: i64,
    /// Moments of the source, each with its revision, that the destination has not reached.
    moments: VecDeque<(Instant, i64)>,
}

pub(crate) struct Batch {
    pub changes: Bytes,
    /// The number of items that end in this batch; 0 for a part that the next batch continues.
    pub items: u64,
    revision: i64,
}

/// Continues the checksum that the destination keeps of its records.
pub(super) fn digest_with(digest: u32, record: &ReplicatedRecord) -> u32 {
    let fields = KeyValueView {
        key: &record.key,
        create_revision: record.create_revision,
        mod_revision: record.main,
        version: record.version,
        value: &record.value,
        lease: record.lease,
    };
    extend_digest(digest, record.sub, &fields)
}

impl OutboxState {
    /// The approximate memory of what the destination has yet to apply.
    pub(super) fn bytes(&self) -> usize {
        self.waiting_bytes + self.in_flight_bytes + self.items.len() * 2 * size_of::<(Bytes, i64)>()
    }
}

impl Outbox {
    /// An empty outbox for a destination that is at `position`.
    pub(super) fn new(position: &StandbySource, batch_bytes: usize, metrics: Arc<ReplicationMetrics>) -> Outbox {
        metrics.revision.set(position.revision);
        let state = OutboxState {
            revision: position.revision,
            digest: position.digest,
            applied_revision: position.revision,
            ..Default::default()
        };
        Outbox {
            state: state.into(),
            changed: Notify::new(),
            batch_bytes,
            metrics,
            was_current: Cell::new(false),
        }
    }

    pub(super) fn state(&self) -> Ref<'_, OutboxState> {
        self.state.borrow()
    }

    fn update(&self, change: impl FnOnce(&mut OutboxState)) {
        let state = &mut *self.state.borrow_mut();
        change(state);
        while let Some((instant, _)) = (state.moments).pop_front_if(|moment| moment.1 <= state.applied_revision) {
            self.metrics.set_synced_at(instant);
        }
        self.metrics.revision.set(state.applied_revision);
        (self.metrics.queued_bytes).set((state.waiting_bytes + state.in_flight_bytes) as i64);
        self.changed.notify_waiters();
    }

    /// Queues changes, whether or not the outbox is full.
    pub(super) fn push(&self, changes: &ReplicatedChanges) -> Result<()> {
        let length = changes.encoded_len();
        if length > STANDBY_CHANGES_BYTES_MAX {
            return Err(Error::Diverged(format!(
                "revision {} has {length} bytes, and at most {STANDBY_CHANGES_BYTES_MAX} can be replicated at once",
                changes.revision
            )));
        }
        self.update(|state| {
            state.digest = changes.records.iter().fold(state.digest, digest_with);
            state.revision = state.revision.max(changes.revision);
            state.compact_revision = state.compact_revision.max(changes.compact_revision);
            state.items.push_back((changes.encode_to_vec().into(), state.revision));
            state.waiting_bytes += length;
            state.queued_items += 1;
        });
        Ok(())
    }

    /// Notes that the source was at most at `revision` at `instant`, for the lag.
    pub(super) fn note_moment(&self, instant: Instant, revision: i64) -> Result<()> {
        self.metrics.source_revision.set(revision);
        self.update(|state| {
            state.moments.truncate(OUTBOX_MOMENTS - 1);
            state.moments.push_back((instant, revision));
        });
        // The destination need not wait for the next heartbeat to serve reads again.
        let queued = self.state().revision;
        if !self.was_current.get() && self.is_current_at(queued) {
            self.push(&ReplicatedChanges::default())?;
        }
        Ok(())
    }

    /// Whether a destination that has reached `revision` is close behind the cluster that takes the writes.
    fn is_current_at(&self, revision: i64) -> bool {
        let state = self.state();
        let reached = state.moments.iter().rfind(|(_, at)| *at <= revision);
        let moment = (self.metrics.fences.limit(reached.map(|(instant, _)| *instant))).max(self.metrics.synced_at());
        moment.is_some_and(|moment| moment.elapsed() <= STANDBY_LAG_MAX)
    }

    /// Whether the destination still lags after a batch that is about to be sent (safety rule 70).
    pub(super) fn lags_after(&self, batch: &Batch) -> bool {
        self.was_current.set(self.is_current_at(batch.revision));
        !self.was_current.get()
    }

    pub(super) fn note_compaction(&self, revision: i64) {
        let state = &mut *self.state.borrow_mut();
        state.compact_revision = state.compact_revision.max(revision);
    }

    /// A batch's changes, with the source's last compaction if the batch reaches its revision. Compactions are polled,
    /// and so are queued behind the puts for which they made space.
    pub(super) fn with_compaction(&self, batch: &Batch) -> Bytes {
        let compact_revision = self.state().compact_revision;
        if batch.items == 0 || compact_revision > batch.revision {
            return batch.changes.clone();
        }
        let compaction = ReplicatedChanges {
            compact_revision,
            ..Default::default()
        };
        [&batch.changes[..], &compaction.encode_to_vec()[..]].concat().into()
    }

    /// Takes the next batch. Unless `is_urgent`, it waits for enough to fill one.
    pub(super) fn take_batch(&self, is_urgent: bool) -> Option<Batch> {
        let state = &mut *self.state.borrow_mut();
        let (first, _) = (state.items.front_mut()).filter(|_| is_urgent || state.waiting_bytes >= self.batch_bytes)?;
        let mut batch = Batch {
            changes: Bytes::new(),
            items: 0,
            revision: 0,
        };
        if first.len() > self.batch_bytes {
            batch.changes = first.split_to(self.batch_bytes);
        } else {
            let mut changes = BytesMut::with_capacity(state.waiting_bytes.min(self.batch_bytes));
            let fits = |length: usize, item: &Bytes| length + item.len() <= self.batch_bytes;
            while let Some((item, revision)) = state.items.pop_front_if(|(item, _)| fits(changes.len(), item)) {
                changes.extend_from_slice(&item);
                (batch.items, batch.revision) = (batch.items + 1, revision);
            }
            batch.changes = changes.freeze();
        }
        state.waiting_bytes -= batch.changes.len();
        state.in_flight_bytes += batch.changes.len();
        Some(batch)
    }

    pub(super) fn acknowledge(&self, batch: &Batch) {
        self.metrics.sent_bytes.add(batch.changes.len() as i64);
        self.metrics.destination_failing.set(0);
        self.update(|state| {
            state.in_flight_bytes -= batch.changes.len();
            state.applied_items += batch.items;
            state.applied_revision = state.applied_revision.max(batch.revision);
        });
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&OutboxState) -> bool) {
        while !condition(&self.state.borrow()) {
            self.changed.notified().await;
        }
    }

    pub(super) async fn wait_for_capacity(&self) {
        self.wait_until(|state| state.bytes() < OUTBOX_BYTES).await;
    }

    /// Waits until the destination has applied everything that is queued now.
    pub(super) async fn flush(&self) {
        let queued = self.state().queued_items;
        self.wait_until(|state| state.applied_items >= queued).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_merge_small_items_and_split_large_ones() {
        let outbox = Outbox::new(&StandbySource::default(), 100, Arc::default());
        for (revision, length) in [(2, 10), (3, 10), (4, 230), (5, 10)] {
            let record = ReplicatedRecord {
                main: revision,
                value: vec![0; length].into(),
                ..Default::default()
            };
            let changes = ReplicatedChanges {
                records: vec![record],
                revision,
                ..Default::default()
            };
            outbox.push(&changes).expect("a small revision");
        }
        let (mut parts, mut applied) = (Vec::new(), Vec::new());
        while let Some(batch) = outbox.take_batch(true) {
            assert!(batch.changes.len() <= 100);
            parts.extend_from_slice(&batch.changes);
            outbox.acknowledge(&batch);
            if batch.items > 0 {
                let changes = ReplicatedChanges::decode(&std::mem::take(&mut parts)[..]).expect("whole changes");
                assert_eq!(changes.revision, outbox.state().applied_revision);
                applied.push(Vec::from_iter(changes.records.iter().map(|record| record.main)));
            }
        }
        assert_eq!(applied, [[2, 3], [4, 5]]);
        assert_eq!(outbox.metrics.queued_bytes.get(), 0);
    }
}
