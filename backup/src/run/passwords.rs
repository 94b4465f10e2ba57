//! Tells whether a change of etcd's users and roles can have set a password, which its API withholds.
//!
//! Every change increases the auth revision by one. If the visible differences need as many changes as there were,
//! there was no other. Deleting and adding a user or role again takes two changes, and can look like any number of
//! revocations, so more than one revocation is not counted.

use crate::format::rows::MetadataRows;
use bytes::Bytes;
use ringd_proto::authpb::{Role, User};
use ringd_state_machine::state::backend::names;
use ringd_wire_format::bounded;
use std::collections::{BTreeMap, BTreeSet};

/// Whether every user of `new` certainly has the password that it had in `old`.
pub(super) fn are_unchanged(old: &MetadataRows, new: &MetadataRows) -> bool {
    let mut changes = u64::from(old.auth().auth_enabled && !new.auth().auth_enabled);
    let mut revocations = 0;
    for row in new.changes_since(old).iter().filter(|row| row.bucket != names::AUTH) {
        let earlier = old.get(&row.bucket, &row.key);
        if row.value.is_empty() {
            changes += 1;
        } else if row.bucket == names::AUTH_USERS {
            let Some(earlier) = earlier else { return false };
            let [before, after] = [earlier, &row.value].map(roles);
            let is_deleted = |role: &str| {
                let exists = |rows: &MetadataRows| rows.get(names::AUTH_ROLES, role.as_bytes()).is_some();
                exists(old) && !exists(new)
            };
            changes += after.difference(&before).count() as u64;
            revocations += before.difference(&after).filter(|role| !is_deleted(role)).count() as u64;
        } else {
            let before = earlier.map(permissions).unwrap_or_default();
            let after = permissions(&row.value);
            let granted = after.iter().filter(|(range, types)| before.get(*range) != Some(types));
            changes += u64::from(earlier.is_none()) + granted.count() as u64;
            revocations += before.keys().filter(|range| !after.contains_key(*range)).count() as u64;
        }
    }
    revocations <= 1 && old.auth().auth_revision + changes + revocations == new.auth().auth_revision
}

fn roles(user: &Bytes) -> BTreeSet<String> {
    BTreeSet::from_iter(bounded::decode::<User>(&user[..]).unwrap_or_default().roles)
}

/// The types of a role's permissions, by their ranges.
fn permissions(role: &Bytes) -> BTreeMap<(Bytes, Bytes), Vec<i32>> {
    let mut types = BTreeMap::<_, Vec<_>>::new();
    for permission in bounded::decode::<Role>(&role[..]).unwrap_or_default().key_permission {
        let range = (permission.key, permission.range_end);
        types.entry(range).or_default().push(permission.perm_type);
    }
    types
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::BackedUpAuthStatus;
    use crate::format::record::BucketRow;
    use prost::Message;
    use ringd_proto::authpb::Permission;

    /// Parses an auth revision, and words such as `u:rs` for a user with its roles or `R:ab` for a role with its keys.
    fn accounts(text: &str) -> MetadataRows {
        let mut words = text.split_whitespace();
        let status = BackedUpAuthStatus {
            auth_revision: words.next().unwrap().parse().unwrap(),
            auth_enabled: false,
        };
        let row = |word: &str| {
            let (name, parts) = word.split_once(':').unwrap();
            let key = Bytes::from(name.to_lowercase());
            if key == name {
                let user = User {
                    name: key.clone(),
                    roles: parts.chars().map(String::from).collect(),
                    ..Default::default()
                };
                return BucketRow::new(names::AUTH_USERS, key, user.encode_to_vec());
            }
            let permission = |key| Permission {
                key: vec![key].into(),
                ..Default::default()
            };
            let role = Role {
                name: key.clone(),
                key_permission: parts.bytes().map(permission).collect(),
            };
            BucketRow::new(names::AUTH_ROLES, key, role.encode_to_vec())
        };
        words.map(row).chain(crate::format::rows::auth_rows(status)).collect()
    }

    #[test]
    fn only_changes_that_leave_no_room_for_a_password_count_as_complete() {
        let old = accounts("10 u:rs v:r R:ab S:");
        for (new, expected) in [
            ("11 u:rs v:r R:ab S:", false),
            ("11 u:rs v:r w: R:ab S:", false),
            ("11 u:rs R:ab S:", true),
            ("12 u:rs R:ab S:", false),
            ("11 u:s v: S:", true),
            ("14 u:rs v:rt R:ab S: T:cd", true),
            ("11 u:rs v:r R:a S:", true),
            ("11 u:r v:r R:ab S:", true),
            ("12 u: v:r R:ab S:", false),
            ("14 u:s v: R: S:", false),
        ] {
            assert_eq!(are_unchanged(&old, &accounts(new)), expected, "{new}");
        }
    }
}
