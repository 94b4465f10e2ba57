//! The recent changes of leases, users, roles and quotas, which a continuous backup polls because no watch shows them.
//!
//! A reader's position is a *witness*: an `AuthStatus` entry, which every version of etcd applies without effect. Its
//! request ID occurs in no other history, so the position is valid on every member and on no restored cluster.
//!
//! Changes are kept only while a witness precedes them, so a cluster without a reader keeps none. Nothing replicated
//! depends on this log. Only the last witness is checkpointed, as its index and request ID, each a big-endian u64.

use crate::auth::AccountChange;
use crate::limits::METADATA_LOG_BYTES;
use crate::state::State;
use crate::state::backend::names;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_proto::ringdpb::{MetadataChange, MetadataChangesResponse, MetadataRow, ReplicatedLease, Witness};
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct MetadataLog {
    /// Empty, or beginning with a witness.
    entries: VecDeque<Entry>,
    bytes: usize,
    last_witness: Option<Witness>,
    is_witness_new: bool,
    /// The newest witness that some of the later changes are missing for.
    outdated_witness: Option<Witness>,
    /// When the entry that is being applied began.
    now: Duration,
}

#[derive(Debug)]
enum Entry {
    Witness(Witness),
    Change {
        revision: i64,
        applied_at: Duration,
        content: Content,
    },
}

#[derive(Debug)]
enum Content {
    Lease(ReplicatedLease),
    Rows(Vec<MetadataRow>),
}

impl Entry {
    fn bytes(&self) -> usize {
        let rows = match self {
            Entry::Change {
                content: Content::Rows(rows),
                ..
            } => &rows[..],
            _ => &[],
        };
        let row_bytes = |row: &MetadataRow| size_of::<MetadataRow>() + row.key.len() + row.value.len();
        // The queue's capacity can be twice its length.
        2 * size_of::<Entry>() + rows.iter().map(row_bytes).sum::<usize>()
    }

    fn to_change(&self, now: Duration) -> Option<MetadataChange> {
        let Entry::Change {
            revision,
            applied_at,
            content,
        } = self
        else {
            return None;
        };
        let mut change = MetadataChange {
            revision: *revision,
            age_us: now.saturating_sub(*applied_at).as_micros() as u64,
            ..Default::default()
        };
        match content {
            Content::Lease(lease) => change.leases.push(*lease),
            Content::Rows(rows) => change.rows.clone_from(rows),
        }
        Some(change)
    }
}

impl MetadataLog {
    /// Notes the start of the entry at `index`.
    #[inline]
    pub(super) fn begin(&mut self, request: &InternalRaftRequest, index: u64, now: Duration) {
        self.now = now;
        if request.auth_status.is_some() {
            self.add_witness(request, index);
        }
    }

    fn add_witness(&mut self, request: &InternalRaftRequest, index: u64) {
        let request_id = request.header.as_ref().map_or(request.id, |header| header.id);
        if request_id != 0 {
            let witness = Witness { index, request_id };
            self.last_witness = Some(witness);
            self.is_witness_new = true;
            self.push(Entry::Witness(witness));
        }
    }

    fn add_change(&mut self, revision: i64, content: Content) {
        if !self.entries.is_empty() {
            self.push(Entry::Change {
                revision,
                applied_at: self.now,
                content,
            });
        }
    }

    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
        while self.bytes > METADATA_LOG_BYTES || matches!(self.entries.front(), Some(Entry::Change { .. })) {
            let Some(oldest) = self.entries.pop_front() else { break };
            self.bytes -= oldest.bytes();
            if let Entry::Witness(witness) = oldest {
                self.outdated_witness = Some(witness);
            }
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
    }

    fn position(&self, witness: Option<Witness>) -> Option<usize> {
        let is_witness = |entry: &Entry| matches!(entry, Entry::Witness(other) if Some(*other) == witness);
        self.entries.iter().rposition(is_witness)
    }

    /// The stored form of the last witness, if that has changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<Vec<u8>> {
        let witness = self.last_witness.filter(|_| std::mem::take(&mut self.is_witness_new))?;
        Some([witness.index, witness.request_id].map(u64::to_be_bytes).concat())
    }

    /// Restores the witness of a checkpoint that ends at `applied_index`.
    pub(super) fn restore(&mut self, value: &[u8], applied_index: u64) -> Result<(), &'static str> {
        let ([index, request_id], []) = value.as_chunks() else {
            return Err("an invalid witness");
        };
        let witness = Witness {
            index: u64::from_be_bytes(*index),
            request_id: u64::from_be_bytes(*request_id),
        };
        self.last_witness = Some(witness);
        if witness.index == applied_index {
            self.push(Entry::Witness(witness));
        } else {
            self.outdated_witness = Some(witness);
        }
        Ok(())
    }
}

fn account_row(change: AccountChange) -> MetadataRow {
    let (bucket, key, value) = match change {
        AccountChange::User(name, value) => (names::AUTH_USERS, name.into(), value.unwrap_or_default()),
        AccountChange::Role(name, value) => (names::AUTH_ROLES, name.into(), value.unwrap_or_default()),
        AccountChange::Enabled(enabled) => (names::AUTH, names::AUTH_ENABLED.into(), vec![u8::from(enabled)]),
        AccountChange::Revision(revision) => (names::AUTH, names::AUTH_REVISION.into(), revision.to_be_bytes().into()),
    };
    MetadataRow {
        bucket: bucket.into(),
        key,
        value: value.into(),
    }
}

impl State {
    /// Logs what the entry that has just been applied has changed.
    #[inline]
    pub(super) fn log_metadata(&mut self) {
        if self.lessor.has_unlogged() || self.accounts.has_unlogged() || self.quotas.has_unlogged() {
            self.log_unlogged();
        }
    }

    #[cold]
    fn log_unlogged(&mut self) {
        for lease in self.lessor.take_unlogged() {
            self.metadata_log.add_change(self.revision, Content::Lease(lease));
        }
        let is_read = !self.metadata_log.entries.is_empty();
        let accounts = self.accounts.take_unlogged(is_read).unwrap_or_default();
        let mut rows = Vec::from_iter(accounts.into_iter().map(account_row));
        rows.extend(self.quotas.take_unlogged());
        if !rows.is_empty() {
            self.metadata_log.add_change(self.revision, Content::Rows(rows));
        }
    }

    /// The index of the last witness, or 0.
    pub fn last_witness_index(&self) -> u64 {
        self.metadata_log.last_witness.map_or(0, |witness| witness.index)
    }

    /// The changes since the witness `after`, and with `with_state` the present state. The header is left out.
    pub fn metadata_changes(&self, after: Option<Witness>, with_state: bool, now: Duration) -> MetadataChangesResponse {
        let log = &self.metadata_log;
        let start = log.position(after);
        let mut response = MetadataChangesResponse {
            has_witness: start.is_some() || after.is_some() && after == log.outdated_witness,
            is_continued: start.is_some(),
            ..Default::default()
        };
        if start.is_none() && !with_state {
            return response;
        }
        response.witness = log.last_witness;
        response.auth_enabled = self.accounts.permissions().is_some();
        response.auth_revision = self.accounts.revision();
        if let Some(start) = start {
            let end = log.position(log.last_witness).filter(|_| !with_state);
            let entries = log.entries.range(start..end.unwrap_or(log.entries.len()));
            response.changes = entries.filter_map(|entry| entry.to_change(now)).collect();
        }
        if with_state {
            let accounts = self.accounts.as_changes().into_iter().map(account_row);
            response.state = Some(MetadataChange {
                revision: self.revision,
                age_us: 0,
                leases: self.lessor.granted(),
                rows: accounts.chain([self.quotas.row()]).collect(),
            });
        }
        response
    }
}
