//! Follows the leases, users, roles and quotas, which no watch shows.
//!
//! ringd reports each change with its revision. etcd is asked for its leases and its auth status. What either leaves
//! out is recorded as a gap. etcd withholds passwords, so any change of its users or roles takes a full backup.

use super::cluster::Member;
use super::journal::{Journal, Poll};
use super::leases::{self, RecordedLeases};
use crate::format::name::Lack;
use crate::format::record::{BucketRow, MetadataChanges};
use crate::format::rows::MetadataRows;
use crate::format::{BackedUpAuthStatus, BackupPosition};
use crate::safeguard::Safeguard;
use crate::{Error, Recipients, Result};
use ringd_client::proto::admin::{MetadataChange, MetadataChangesResponse, ReplicatedLease, Witness};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct MetadataTracker {
    leases: RecordedLeases,
    /// ringd's users, roles and quotas at the end of the journal.
    reported: Option<MetadataRows>,
}

/// A poll, with the metadata that has come with it.
pub(crate) struct Reading {
    pub poll: Poll,
    pub source: Source,
}

pub(crate) enum Source {
    Ringd(Box<MetadataChangesResponse>),
    Etcd,
    /// etcd after an interruption, with its leases if they could be read.
    ResumedEtcd(Option<Vec<ReplicatedLease>>),
}

pub(super) fn rows_of(change: &MetadataChange) -> impl Iterator<Item = BucketRow> {
    change.rows.iter().map(|row| BucketRow {
        bucket: row.bucket.clone(),
        key: row.key.clone(),
        value: row.value.clone(),
    })
}

impl MetadataTracker {
    /// Polls a member for what follows `position`. `is_resumed` says that this is the first poll after an interruption.
    pub(super) async fn read(
        &self,
        member: &dyn Member,
        position: &BackupPosition,
        is_resumed: bool,
    ) -> Result<Reading> {
        let started = Instant::now();
        let status = member.status(position.compact_revision).await?;
        let after = (position.last_witness).map(|(index, request_id)| Witness { index, request_id });
        let wants_state = self.reported.is_none();
        let (auth, source) = match member.metadata_changes(after, wants_state).await? {
            Some(response) if response.state.is_none() && (wants_state || !response.is_continued) => {
                return Err(Error::Cluster("a response has no users".to_string()));
            }
            Some(response) => {
                let auth = BackedUpAuthStatus {
                    auth_revision: response.auth_revision,
                    auth_enabled: response.auth_enabled,
                };
                (auth, Source::Ringd(Box::new(response)))
            }
            None if is_resumed => (
                member.auth_status().await?,
                Source::ResumedEtcd(leases::read_all(member).await),
            ),
            None => (member.auth_status().await?, Source::Etcd),
        };
        let poll = Poll {
            started,
            status,
            auth,
            received: Instant::now(),
        };
        Ok(Reading { poll, source })
    }

    /// Appends a reading's gaps and changes to the journal. Returns its poll, with the last revision that it has seen.
    pub(super) fn record(&mut self, journal: &mut Journal<'_>, reading: Reading, recipients: &Recipients) -> Poll {
        let Reading { mut poll, source } = reading;
        if let Source::Ringd(response) = &source {
            let seen = response
                .changes
                .iter()
                .chain(&response.state)
                .map(|change| change.revision);
            poll.status.revision = seen.fold(poll.status.revision, i64::max);
        }
        if let Some(lack) = lack_before(journal, &poll, &source) {
            journal.record_gap(lack, &poll);
        }
        match source {
            Source::Ringd(response) => return self.record_reported(journal, *response, poll, recipients),
            Source::Etcd => {}
            Source::ResumedEtcd(alive) => self.leases.resume(journal, alive.as_deref(), &poll),
        }
        self.reported = None;
        journal.set_witness(None);
        if journal.position().auth != Some(poll.auth) {
            journal.record_gap(Lack::Users, &poll);
            journal.set_accounts(poll.auth, None);
        }
        poll
    }

    /// Polls the leases after a poll has found `revision`, unless the member reports them.
    pub(super) async fn poll_leases(&mut self, journal: &RefCell<Journal<'_>>, member: &dyn Member, revision: i64) {
        if self.reported.is_none() {
            self.leases.poll(journal, member, revision).await;
        }
    }

    fn record_reported(
        &mut self,
        journal: &mut Journal<'_>,
        response: MetadataChangesResponse,
        poll: Poll,
        recipients: &Recipients,
    ) -> Poll {
        let mut rows = self.reported.take().unwrap_or_default();
        let mut has_changed = false;
        for change in &response.changes {
            let mut changes = MetadataChanges {
                revision: change.revision,
                rows: rows_of(change).collect(),
                ..Default::default()
            };
            leases::add_to(&mut changes, &change.leases);
            self.leases.note(&changes);
            rows.apply(&changes);
            has_changed |= !changes.rows.is_empty();
            let applied = poll.received.checked_sub(Duration::from_micros(change.age_us));
            journal.append_metadata(changes, applied.unwrap_or(poll.received));
        }
        if let Some(state) = &response.state {
            rows = rows_of(state).collect();
            has_changed = true;
            if response.is_continued {
                self.leases.adopt(&state.leases);
            } else {
                let changes = self.changes_to(journal.position(), state, &rows, recipients);
                journal.append_metadata(changes, poll.received);
            }
        }
        if has_changed {
            journal.set_accounts(rows.auth(), Some(rows.digests(recipients)));
        }
        journal.set_witness(response.witness);
        journal.set_leases(None);
        journal.take_named_leases();
        self.reported = Some(rows);
        poll
    }

    /// The record that brings the journal to a state of ringd, if the changes that led to it are unknown.
    fn changes_to(
        &mut self,
        position: &BackupPosition,
        state: &MetadataChange,
        rows: &MetadataRows,
        recipients: &Recipients,
    ) -> MetadataChanges {
        let mut changes = self.leases.changes_to(&state.leases);
        self.leases.note(&changes);
        changes.revision = state.revision;
        if position.auth != Some(rows.auth()) || position.rows != Some(rows.digests(recipients)) {
            changes.rows = rows_of(state).collect();
            changes.has_all_accounts = true;
        }
        changes
    }
}

/// The kind of gap between the journal's last poll and `poll`, if there is one. etcd's users are checked separately.
fn lack_before(journal: &Journal<'_>, poll: &Poll, source: &Source) -> Option<Lack> {
    let position = journal.position();
    let (is_missed, has_changes) = match source {
        Source::Ringd(response) => (!response.is_continued, !response.changes.is_empty()),
        Source::Etcd => (false, false),
        Source::ResumedEtcd(alive) => {
            let digest = alive
                .as_ref()
                .map(|alive| leases::digest(alive.iter().map(|lease| (lease.id, lease.ttl))));
            (digest.is_none() || digest != position.leases, false)
        }
    };
    if is_missed && Safeguard::MissedChanges.is_enabled() {
        return Some(Lack::Metadata);
    }
    let has_changed = has_changes || poll.status.revision > position.polled;
    (has_changed && journal.is_interrupted(poll.received)).then_some(Lack::Times)
}
