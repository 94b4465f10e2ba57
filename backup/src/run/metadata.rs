//! Follows the leases, users, roles and quotas, which no watch shows.
//!
//! ringd reports each change with its revision. etcd is asked for its users and roles whenever its auth status has
//! changed, and for its leases. What either leaves out is counted as an auth change, which a full backup must follow.

use super::cluster::Member;
use super::journal::{Journal, Poll};
use super::leases::{self, RecordedLeases};
use super::passwords;
use crate::format::record::{BucketRow, MetadataChanges};
use crate::format::rows::{MetadataRows, auth_rows};
use crate::format::{BackedUpAuthStatus, BackupPosition};
use crate::limits::POLL_INTERVAL;
use crate::safeguard::Safeguard;
use crate::{Error, Recipients, Result};
use ringd_client::proto::admin::{MetadataChange, MetadataChangesResponse, Witness};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::debug;

/// The time limit for reading etcd's users and roles.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);
/// After a longer time without a poll, it is unknown at which revision etcd's users and roles have changed.
const POLL_GAP_MAX: Duration = POLL_INTERVAL.saturating_mul(3);

#[derive(Default)]
pub(crate) struct MetadataTracker {
    leases: RecordedLeases,
    /// ringd's users, roles and quotas at the end of the journal.
    reported: Option<MetadataRows>,
    /// etcd's users and roles at that end, without passwords.
    listed: Option<MetadataRows>,
    last_poll: Option<Instant>,
}

/// A poll, with the metadata that has come with it.
pub(crate) struct Reading {
    pub poll: Poll,
    pub source: Source,
}

pub(crate) enum Source {
    Ringd {
        response: Box<MetadataChangesResponse>,
        received: Instant,
    },
    /// The users and roles, if they were needed and could be read.
    Etcd(Option<MetadataRows>),
}

pub(super) fn rows_of(change: &MetadataChange) -> impl Iterator<Item = BucketRow> {
    change.rows.iter().map(|row| BucketRow {
        bucket: row.bucket.clone(),
        key: row.key.clone(),
        value: row.value.clone(),
    })
}

impl MetadataTracker {
    /// Polls a member for what follows `position`. `is_new` says that this is the first poll of its connection.
    pub(super) async fn read(&self, member: &dyn Member, position: &BackupPosition, is_new: bool) -> Result<Reading> {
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
                let response = Box::new(response);
                let received = Instant::now();
                (auth, Source::Ringd { response, received })
            }
            None => {
                let auth = member.auth_status().await?;
                let is_needed = is_new || position.auth != Some(auth);
                let listed = if is_needed { list(member, auth).await } else { None };
                (auth, Source::Etcd(listed))
            }
        };
        let poll = Poll { started, status, auth };
        Ok(Reading { poll, source })
    }

    /// Whether etcd has only roles, and the same ones as before, so that no password can differ.
    pub(super) fn has_same_roles_only(&self, listed: &MetadataRows) -> bool {
        let is_user = |row: BucketRow| row.bucket == ringd_state_machine::state::backend::names::AUTH_USERS;
        self.listed.as_ref() == Some(listed) && !listed.rows().any(is_user)
    }

    /// Appends a reading's changes to the journal.
    pub(super) fn record(&mut self, journal: &mut Journal<'_>, reading: Reading, recipients: &Recipients) {
        let Reading { poll, source } = reading;
        let last_poll = self.last_poll.replace(poll.started);
        match source {
            Source::Ringd { response, received } => {
                self.record_reported(journal, *response, received, recipients);
                journal.take_named_leases();
                self.listed = None;
            }
            Source::Etcd(listed) => {
                let is_prompt = last_poll.is_some_and(|last| poll.started - last <= POLL_GAP_MAX);
                self.record_listed(journal, &poll, listed, is_prompt);
                self.reported = None;
            }
        }
    }

    /// Polls the leases, unless the member reports them.
    pub(super) async fn poll_leases(&mut self, journal: &RefCell<Journal<'_>>, member: &dyn Member) {
        if self.reported.is_none() {
            self.leases.poll(journal, member).await;
        }
    }

    fn record_reported(
        &mut self,
        journal: &mut Journal<'_>,
        response: MetadataChangesResponse,
        received: Instant,
        recipients: &Recipients,
    ) {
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
            let applied = received.checked_sub(Duration::from_micros(change.age_us));
            journal.append_metadata(changes, applied.unwrap_or(received));
        }
        if let Some(state) = &response.state {
            rows = rows_of(state).collect();
            has_changed = true;
            if response.is_continued {
                self.leases.adopt(&state.leases);
            } else {
                let changes = self.changes_to(journal, state, &rows, recipients);
                journal.append_metadata(changes, received);
            }
        }
        if has_changed {
            journal.set_accounts(rows.auth(), Some(rows.digests(recipients)));
        }
        journal.set_witness(response.witness);
        self.reported = Some(rows);
    }

    /// The record that brings the journal to a state of ringd, if the changes that led to it are unknown.
    fn changes_to(
        &mut self,
        journal: &mut Journal<'_>,
        state: &MetadataChange,
        rows: &MetadataRows,
        recipients: &Recipients,
    ) -> MetadataChanges {
        let mut changes = self.leases.changes_to(&state.leases);
        self.leases.note(&changes);
        changes.revision = state.revision;
        let position = journal.position();
        let has_same_auth = position.auth == Some(rows.auth());
        let has_same_rows = position.rows.as_ref().map(|known| *known == rows.digests(recipients));
        if (!has_same_auth || has_same_rows == Some(false)) && Safeguard::MissedChanges.is_enabled() {
            journal.count_auth_change();
        }
        if !has_same_auth || has_same_rows != Some(true) {
            changes.rows = rows_of(state).collect();
            changes.has_all_accounts = true;
        }
        changes
    }

    fn record_listed(&mut self, journal: &mut Journal<'_>, poll: &Poll, listed: Option<MetadataRows>, is_prompt: bool) {
        journal.set_witness(None);
        if journal.position().auth == Some(poll.auth) {
            self.listed = listed.or(self.listed.take());
            return;
        }
        let earlier = std::mem::replace(&mut self.listed, listed);
        match earlier.as_ref().zip(self.listed.as_ref()) {
            Some((old, new)) if is_prompt && passwords::are_unchanged(old, new) => {
                let mut changes = MetadataChanges {
                    revision: poll.status.revision,
                    rows: new.changes_since(old),
                    lacks_passwords: true,
                    auth_changes: journal.position().auth_changes,
                    ..Default::default()
                };
                changes.rows.extend(auth_rows(poll.auth));
                journal.append_metadata(changes, Instant::now());
            }
            _ => journal.count_auth_change(),
        }
        journal.set_accounts(poll.auth, None);
    }
}

/// Reads the users and roles that etcd has with the status `auth`.
async fn list(member: &dyn Member, auth: BackedUpAuthStatus) -> Option<MetadataRows> {
    if !auth.has_had_users() {
        return Some(MetadataRows::from_iter(auth_rows(auth)));
    }
    let read = async {
        let rows = member.accounts().await?;
        let is_consistent = member.auth_status().await? == auth;
        Ok::<_, Error>(rows.filter(|_| is_consistent))
    };
    let read = timeout(LISTING_TIMEOUT, read).await.ok()?;
    let rows = read.inspect_err(|error| debug!(%error, "failed to read the users and roles"));
    Some(rows.ok()??.into_iter().chain(auth_rows(auth)).collect())
}
