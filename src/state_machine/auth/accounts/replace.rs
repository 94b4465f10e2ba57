//! Exports all users and roles, and replaces those of a standby cluster with its source's.

use super::{Accounts, UserOrRoleName};
use crate::auth::encoded::{EncodedAccounts, EncodedRole};
use ringd_proto::ringdpb::AccountSet;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Keeps the last user or role of each name. `collect` would hold the earlier ones too, until it has sorted them.
fn by_name<M>(all: impl Iterator<Item = M>, name: impl Fn(&M) -> &[u8]) -> BTreeMap<String, M> {
    let mut named = BTreeMap::new();
    for one in all {
        named.insert(String::from_utf8_lossy(name(&one)).into_owned(), one);
    }
    named
}

/// The names whose values differ between two maps.
fn differing<M: PartialEq>(old: &BTreeMap<String, M>, new: &BTreeMap<String, M>) -> Vec<String> {
    let names = old.keys().chain(new.keys());
    names.filter(|name| old.get(*name) != new.get(*name)).cloned().collect()
}

impl Accounts {
    pub fn export(&self) -> AccountSet {
        AccountSet {
            enabled: self.is_enabled,
            revision: self.revision,
            users: self.users.values().cloned().collect(),
            roles: self.roles.values().map(EncodedRole::to_message).collect(),
        }
    }

    /// Replaces all users and roles with a set that has passed [`EncodedAccounts::validate`].
    ///
    /// The auth revision is the source's, so that its JWTs are valid here, unless that would not advance it. Tokens
    /// that were issued here stay valid only for users whose passwords stay.
    pub(crate) fn replace(&mut self, set: &EncodedAccounts) {
        let mut users = by_name(set.users().map(|user| user.to_message()), |user| &user.name);
        let mut roles = by_name(set.roles(), |role| &role.name);
        roles.values_mut().for_each(|role| *role = role.canonical());
        let next_revision = set.revision.max(self.revision.saturating_add(1));
        for (name, user) in &mut users {
            user.changed_revision = match self.users.get(name) {
                Some(old) if (&old.password, old.options) == (&user.password, user.options) => old.changed_revision,
                _ if (self.revision.saturating_add(1)..=next_revision).contains(&user.changed_revision) => {
                    user.changed_revision
                }
                _ => next_revision,
            };
        }
        let (changed_users, changed_roles) = (differing(&self.users, &users), differing(&self.roles, &roles));
        let is_same = changed_users.is_empty() && changed_roles.is_empty() && set.enabled == self.is_enabled;
        if is_same && set.revision <= self.revision {
            return;
        }
        if !set.enabled {
            Arc::make_mut(&mut self.permissions).tokens.clear();
        }
        self.changed.extend(changed_users.into_iter().map(UserOrRoleName::User));
        self.changed.extend(changed_roles.into_iter().map(UserOrRoleName::Role));
        (self.users, self.roles, self.revision, self.is_enabled) = (users, roles, next_revision, set.enabled);
        (self.is_revision_changed, self.is_enabled_changed) = (true, true);
        self.recompute_all_permissions();
    }
}
