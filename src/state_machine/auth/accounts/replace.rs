//! Exports all users and roles, and replaces those of a standby cluster with its source's.

use super::{Accounts, UserOrRoleName};
use crate::auth::ROOT;
use crate::limits::standby::STANDBY_NUMBER_MAX;
use prost::Message;
use ringd_base::bounded;
use ringd_proto::authpb::{Role, User};
use ringd_proto::ringdpb::AccountSet;
use ringd_storage::limits::pages::KEY_MAX_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Fails unless [`Accounts::replace`] can store these accounts, and root can still administer them afterwards.
pub fn validate_set(set: &AccountSet) -> Result<(), &'static str> {
    let names = set.users.iter().map(|user| &user.name);
    let mut names = names.chain(set.roles.iter().map(|role| &role.name));
    if !names.all(|name| (1..=KEY_MAX_BYTES).contains(&name.len()) && std::str::from_utf8(name).is_ok()) {
        return Err("the name of a user or role is empty, too long or not UTF-8");
    }
    let root = set.users.iter().rfind(|user| user.name == ROOT);
    if set.enabled && !root.is_some_and(|root| root.roles.iter().any(|role| role == ROOT)) {
        return Err("authentication is enabled without a root user");
    }
    if set.revision > STANDBY_NUMBER_MAX as u64 {
        return Err("the auth revision is too large");
    }
    Ok(())
}

/// Copies users or roles, whose bytes would otherwise keep their whole log entry alive.
fn by_name<M: Message + Default>(all: &[M], name: impl Fn(&M) -> &[u8]) -> BTreeMap<String, M> {
    let copy = |one: &M| bounded::decode::<M>(&one.encode_to_vec()[..]).expect("it was just encoded");
    let named = |one: &M| (String::from_utf8_lossy(name(one)).into_owned(), copy(one));
    all.iter().map(named).collect()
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
            roles: self.roles.values().cloned().collect(),
        }
    }

    /// Replaces all users and roles with a set that has passed [`validate_set`].
    ///
    /// The auth revision is the source's, so that its JWTs are valid here, unless that would not advance it. Tokens
    /// that were issued here stay valid only for users whose passwords stay.
    pub fn replace(&mut self, set: &AccountSet) {
        let mut users = by_name(&set.users, |user: &User| &user.name[..]);
        let roles = by_name(&set.roles, |role: &Role| &role.name[..]);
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
