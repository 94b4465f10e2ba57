//! The users, roles and quotas at one moment, as the rows of etcd's database that hold them.

use super::encryption::Recipients;
use super::record::{BucketRow, MetadataChanges};
use super::{BackedUpAuthStatus, hexadecimal};
use bytes::Bytes;
use prost::Message;
use ringd_proto::authpb::User;
use ringd_state_machine::state::backend::names;
use ringd_wire_format::bounded;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The values by bucket and key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetadataRows(BTreeMap<(Bytes, Bytes), Bytes>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowDigests {
    pub accounts: String,
    pub quotas: String,
}

/// Whether a row is one of those that [`MetadataRows`] holds.
pub(crate) fn is_metadata(row: &BucketRow) -> bool {
    is_account(&row.bucket) || row.bucket == names::CLUSTER && row.key == names::QUOTAS
}

/// The rows that hold an auth status.
#[cfg(test)]
pub(crate) fn auth_rows(auth: BackedUpAuthStatus) -> [BucketRow; 2] {
    [
        BucketRow::new(names::AUTH, names::AUTH_ENABLED, vec![u8::from(auth.auth_enabled)]),
        BucketRow::new(
            names::AUTH,
            names::AUTH_REVISION,
            auth.auth_revision.to_be_bytes().to_vec(),
        ),
    ]
}

fn is_account(bucket: &[u8]) -> bool {
    matches!(bucket, names::AUTH | names::AUTH_ROLES | names::AUTH_USERS)
}

fn decode_user(value: &[u8]) -> User {
    bounded::decode(value).unwrap_or_default()
}

impl FromIterator<BucketRow> for MetadataRows {
    fn from_iter<I: IntoIterator<Item = BucketRow>>(rows: I) -> MetadataRows {
        let mut all = MetadataRows::default();
        rows.into_iter().for_each(|row| all.set(&row));
        all
    }
}

impl MetadataRows {
    /// Sets a row, or deletes it if its value is empty. It is copied, so that it keeps no block in memory.
    pub(crate) fn set(&mut self, row: &BucketRow) {
        let name = (Bytes::copy_from_slice(&row.bucket), Bytes::copy_from_slice(&row.key));
        if row.value.is_empty() {
            self.0.remove(&name);
        } else {
            self.0.insert(name, Bytes::copy_from_slice(&row.value));
        }
    }

    pub(crate) fn get(&self, bucket: &[u8], key: &[u8]) -> Option<&Bytes> {
        self.0
            .get(&(Bytes::copy_from_slice(bucket), Bytes::copy_from_slice(key)))
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = BucketRow> {
        self.0.iter().map(|((bucket, key), value)| BucketRow {
            bucket: bucket.clone(),
            key: key.clone(),
            value: value.clone(),
        })
    }

    pub(crate) fn auth(&self) -> BackedUpAuthStatus {
        let revision = self.get(names::AUTH, names::AUTH_REVISION);
        let revision = revision.and_then(|value| value[..].try_into().ok());
        BackedUpAuthStatus {
            auth_revision: revision.map_or(1, u64::from_be_bytes),
            auth_enabled: self
                .get(names::AUTH, names::AUTH_ENABLED)
                .is_some_and(|value| value[..] == [1]),
        }
    }

    /// Skips users and roles that are older than these, because a full backup can be ahead of its first segments.
    pub(crate) fn apply(&mut self, changes: &MetadataChanges) {
        let status = changes.rows.iter().filter(|row| row.bucket == names::AUTH);
        let is_older = MetadataRows::from_iter(status.cloned()).auth() < self.auth();
        let rows = changes.rows.iter().filter(|row| !is_older || !is_account(&row.bucket));
        let rows = Vec::from_iter(rows.map(|row| self.completed(row, changes.lacks_passwords)));
        if changes.has_all_accounts && !is_older {
            self.0.retain(|(bucket, _), _| !is_account(bucket));
        }
        rows.iter().for_each(|row| self.set(row));
    }

    /// Gives a user that lacks its password the present one.
    fn completed(&self, row: &BucketRow, lacks_password: bool) -> BucketRow {
        let is_lacking = lacks_password && row.bucket == names::AUTH_USERS && !row.value.is_empty();
        let Some(present) = self.get(&row.bucket, &row.key).filter(|_| is_lacking) else {
            return row.clone();
        };
        let user = User {
            roles: decode_user(&row.value).roles,
            ..decode_user(present)
        };
        BucketRow::new(names::AUTH_USERS, row.key.clone(), user.encode_to_vec())
    }

    pub(crate) fn digests(&self, recipients: &Recipients) -> RowDigests {
        let digest = |buckets: &[&[u8]]| {
            let mut hash = recipients.keyed_hash();
            for mut row in self.rows().filter(|row| buckets.contains(&&row.bucket[..])) {
                // Each member has its own estimate of when a password that came from etcd was set.
                if row.bucket == names::AUTH_USERS {
                    let mut user = decode_user(&row.value);
                    user.changed_revision = 0;
                    row.value = user.encode_to_vec().into();
                }
                for field in [&row.bucket, &row.key, &row.value] {
                    hash.update(&(field.len() as u64).to_le_bytes());
                    hash.update(field);
                }
            }
            hexadecimal(&hash.finish().as_ref()[..16])
        };
        RowDigests {
            accounts: digest(&[names::AUTH_ROLES, names::AUTH_USERS]),
            quotas: digest(&[names::CLUSTER]),
        }
    }
}
