//! Reads a snapshot of the source for the initial copy: its users, its leases, and its history in revision order.

use super::outbox::digest_with;
use crate::format::record::BucketRow;
use crate::run::cluster::{Database, Member, Rows};
use crate::run::connection::Connection;
use crate::run::progress::StepProgress;
use crate::run::snapshot::invalid;
use crate::{Error, Result, blocking};
use bytes::Bytes;
use ringd_client::Code;
use ringd_client::proto::admin::{AccountSet, AccountsExportRequest, ReplicatedChanges, ReplicatedRecord};
use ringd_proto::depth::decode;
use ringd_proto::schema::HasSchema;
use ringd_proto::{leasepb, ringdpb};
use ringd_state_machine::mvcc::marker::is_marker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use ringd_state_machine::state::standby::covers;
use ringd_wire_format::bounded;
use std::collections::HashMap;
use std::sync::Arc;

/// The initial copy reads the snapshot in chunks of about this size.
const COPY_CHUNK_BYTES: usize = 4 << 20;

/// The contents of a snapshot, apart from its history.
pub(crate) struct SnapshotMetadata {
    pub accounts: AccountSet,
    /// The ID and the TTL of each lease.
    pub leases: Vec<(i64, i64)>,
    pub compact_revision: i64,
}

/// The history of a snapshot, as a finished compaction leaves it.
pub(crate) struct SnapshotHistory {
    rows: std::iter::Peekable<Rows>,
    prefixes: Vec<Bytes>,
    compact_revision: i64,
    /// The last record of each key up to the compact revision. The source may not have removed all the others yet.
    kept: HashMap<Box<[u8]>, Revision>,
    marker: Option<Revision>,
    row_count: u64,
    rows_read: u64,
    /// The snapshot's revision.
    pub revision: i64,
}

fn message<M: prost::Message + Default + HasSchema>(row: &BucketRow) -> Result<M> {
    decode(row.value.clone()).map_err(invalid)
}

fn revision_of(bytes: &[u8]) -> Result<(Revision, bool)> {
    Revision::from_bytes(bytes).ok_or_else(|| invalid("it has an invalid revision"))
}

fn fields_of(row: &BucketRow) -> Result<KeyValueView<'_>> {
    KeyValueView::decode(&row.value).ok_or_else(|| invalid("it has an invalid record"))
}

/// A member's users and roles. etcd returns the password hashes only in a snapshot.
pub(super) async fn read_accounts(
    member: &dyn Member,
    client: &impl Connection,
    has_had_users: bool,
) -> Result<AccountSet> {
    let accounts = match client.call(AccountsExportRequest::default()).await {
        Err(error) if error.code() == Code::Unimplemented && !has_had_users => Some(AccountSet::default()),
        Err(error) if error.code() == Code::Unimplemented => {
            Some(SnapshotMetadata::read(&member.snapshot().await?.await?).await?.accounts)
        }
        response => response?.accounts,
    };
    accounts.ok_or_else(|| Error::Cluster("a response has no users".to_string()))
}

impl SnapshotMetadata {
    pub(super) async fn read(database: &Arc<dyn Database>) -> Result<SnapshotMetadata> {
        let database = database.clone();
        blocking(move || SnapshotMetadata::of(database.rows()?)).await
    }

    fn of(rows: Rows) -> Result<SnapshotMetadata> {
        let (mut accounts, mut leases, mut compact_revision) = (ringdpb::AccountSet::default(), Vec::new(), 0);
        for row in rows {
            let row = row?;
            match (&row.bucket[..], &row.key[..]) {
                (names::KEY, _) => break,
                (names::AUTH, names::AUTH_ENABLED) => accounts.enabled = row.value[..] == [1],
                (names::AUTH, names::AUTH_REVISION) => {
                    accounts.revision = u64::from_be_bytes(row.value[..].try_into().map_err(invalid)?);
                }
                (names::AUTH_USERS, _) => accounts.users.push(message(&row)?),
                (names::AUTH_ROLES, _) => accounts.roles.push(message(&row)?),
                (names::LEASE, _) => leases.push(message(&row).map(|lease: leasepb::Lease| (lease.id, lease.ttl))?),
                (names::META, names::SCHEDULED_COMPACTION | names::FINISHED_COMPACTION) => {
                    compact_revision = compact_revision.max(revision_of(&row.value)?.0.main);
                }
                _ => {}
            }
        }
        // The server's types bound the nesting of what they decode; the client's are the same messages.
        let accounts = bounded::decode(&prost::Message::encode_to_vec(&accounts)[..]).map_err(invalid)?;
        Ok(SnapshotMetadata {
            accounts,
            leases,
            compact_revision,
        })
    }
}

impl SnapshotHistory {
    pub(super) async fn open(database: Arc<dyn Database>, compact_revision: i64, prefixes: Vec<Bytes>) -> Result<Self> {
        blocking(move || {
            let mut history = SnapshotHistory {
                rows: database.rows()?.peekable(),
                prefixes,
                compact_revision,
                kept: HashMap::new(),
                marker: None,
                row_count: 0,
                rows_read: 0,
                revision: compact_revision.max(1),
            };
            database.rows()?.try_for_each(|row| history.scan(&row?))?;
            Ok(history)
        })
        .await
    }

    pub(super) fn report(&self, progress: &StepProgress) {
        progress.set(self.rows_read, self.row_count);
    }

    fn scan(&mut self, row: &BucketRow) -> Result<()> {
        self.row_count += 1;
        if row.bucket != names::KEY {
            return Ok(());
        }
        let (revision, is_deletion) = revision_of(&row.key)?;
        self.revision = self.revision.max(revision.main);
        let key = fields_of(row)?.key;
        if is_marker(is_deletion, &row.value) {
            self.marker = (self.prefixes.is_empty()).then_some(revision);
        } else if is_deletion && revision.main < self.compact_revision {
            self.kept.remove(key);
        } else if revision.main <= self.compact_revision && covers(&self.prefixes, key) {
            self.kept.insert(key.into(), revision);
        }
        Ok(())
    }

    /// Returns the next revisions, which are none only at the end, and the rest of the history.
    pub(super) async fn next(mut self) -> Result<(Vec<ReplicatedChanges>, SnapshotHistory)> {
        blocking(move || {
            let (mut revisions, mut bytes) = (Vec::new(), 0);
            while bytes < COPY_CHUNK_BYTES
                && let Some(changes) = self.next_revision()?
            {
                if !changes.records.is_empty() || changes.bump_marker != 0 {
                    bytes += prost::Message::encoded_len(&changes) + size_of_val(&changes);
                    revisions.push(changes);
                }
            }
            Ok((revisions, self))
        })
        .await
    }

    fn next_revision(&mut self) -> Result<Option<ReplicatedChanges>> {
        let mut changes = ReplicatedChanges::default();
        let is_later = |row: &BucketRow, main| revision_of(&row.key).is_ok_and(|(next, _)| next.main != main);
        while let Some(row) = (self.rows)
            .next_if(|row| changes.revision == 0 || !row.as_ref().is_ok_and(|row| is_later(row, changes.revision)))
        {
            let row = row?;
            self.rows_read += 1;
            if row.bucket != names::KEY {
                continue;
            }
            let (revision, fields) = (revision_of(&row.key)?.0, fields_of(&row)?);
            changes.revision = revision.main;
            let is_kept = revision.main > self.compact_revision || self.kept.get(fields.key) == Some(&revision);
            if Some(revision) == self.marker {
                changes.bump_marker = revision.main;
            } else if is_kept && !fields.key.is_empty() && covers(&self.prefixes, fields.key) {
                changes.records.push(ReplicatedRecord {
                    key: row.value.slice_ref(fields.key),
                    main: revision.main,
                    sub: revision.sub,
                    create_revision: fields.create_revision,
                    version: fields.version,
                    lease: fields.lease,
                    value: row.value.slice_ref(fields.value),
                });
            }
        }
        Ok((changes.revision != 0).then_some(changes))
    }

    /// The checksum that a destination has after copying the history up to `revision`.
    pub(super) async fn digest_through(mut self, revision: i64) -> Result<u32> {
        blocking(move || {
            let mut digest = 0;
            while let Some(changes) = self.next_revision()?.filter(|changes| changes.revision <= revision) {
                digest = changes.records.iter().fold(digest, digest_with);
            }
            Ok(digest)
        })
        .await
    }
}
