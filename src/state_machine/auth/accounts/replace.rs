//! Exports all users and roles, and replaces those of a standby cluster with its source's.

use super::{Accounts, UserOrRoleName};
use crate::auth::encoded::EncodedRole;
use crate::auth::permissions::User;
use crate::auth::replicated::ReplicatedAccounts;
use prost::Message;
use ringd_proto::authpb;
use ringd_proto::ringdpb::AccountSet;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

/// Builds the new accounts beside the old ones in slices, so that they take effect all at once.
pub(crate) struct AccountsReplacement {
    /// The users and roles that have not yet moved to `new`.
    set: ReplicatedAccounts,
    new: Accounts,
    user: Option<PendingUser>,
    /// The last of the old names that were looked up in `new`.
    last_user: Option<String>,
    last_role: Option<String>,
}

/// A user whose roles are being granted.
struct PendingUser {
    name: Arc<str>,
    account: authpb::User,
    next_role: usize,
    roles: Vec<EncodedRole>,
}

/// Advances `last` to the next name in `map`.
fn next_name<'m, M>(map: &'m BTreeMap<String, M>, last: &mut Option<String>) -> Option<&'m String> {
    let start = last.as_deref().map_or(Unbounded, Excluded);
    let (name, _) = map.range::<str, _>((start, Unbounded)).next()?;
    last.get_or_insert_default().clone_from(name);
    Some(name)
}

impl AccountsReplacement {
    /// `set` has passed [`ReplicatedAccounts::validate`].
    ///
    /// The auth revision is the source's, so that its JWTs are valid here, unless that would not advance it.
    pub(crate) fn new(set: ReplicatedAccounts, old: &Accounts) -> AccountsReplacement {
        let new = Accounts {
            is_enabled: set.enabled,
            revision: set.revision.max(old.revision.saturating_add(1)),
            ..Default::default()
        };
        AccountsReplacement {
            set,
            new,
            user: None,
            last_user: None,
            last_role: None,
        }
    }

    /// Continues the replacement within `budget`. Returns true when [`Accounts::replace`] may follow.
    pub(crate) fn step(&mut self, old: &Accounts, budget: &mut usize) -> bool {
        while *budget > 0 {
            *budget -= 1;
            if let Some((name, role)) = self.set.roles.pop_first() {
                if old.roles.get(&name) != Some(&role) {
                    self.new.changed.insert(UserOrRoleName::Role(name.clone()));
                }
                self.new.stored_bytes += role.bytes.len();
                self.new.roles.insert(name, role);
            } else if let Some(user) = self.user.take_if(|user| user.next_role == user.account.roles.len()) {
                self.add_user(user, old);
            } else if let Some(user) = &mut self.user {
                let role = &user.account.roles[user.next_role];
                user.next_role += 1;
                if self.new.grants.insert((role.clone(), user.name.clone())) {
                    user.roles.extend(self.new.roles.get(role).cloned());
                }
            } else if let Some((name, account)) = self.set.users.pop_first() {
                self.user = Some(PendingUser {
                    name: name.into(),
                    account,
                    next_role: 0,
                    roles: Vec::new(),
                });
            } else if let Some(name) = next_name(&old.users, &mut self.last_user) {
                if !self.new.users.contains_key(name) {
                    self.new.changed.insert(UserOrRoleName::User(name.clone()));
                }
            } else if let Some(name) = next_name(&old.roles, &mut self.last_role) {
                if !self.new.roles.contains_key(name) {
                    self.new.changed.insert(UserOrRoleName::Role(name.clone()));
                }
            } else {
                return true;
            }
        }
        false
    }

    /// Tokens that were issued here stay valid only if the user's password stays.
    fn add_user(&mut self, pending: PendingUser, old: &Accounts) {
        let name = &*pending.name;
        let mut account = pending.account;
        let earlier = old.users.get(name);
        let new_revisions = old.revision.saturating_add(1)..=self.new.revision;
        account.changed_revision = match earlier {
            Some(old) if (&old.password, old.options) == (&account.password, account.options) => old.changed_revision,
            _ if new_revisions.contains(&account.changed_revision) => account.changed_revision,
            _ => self.new.revision,
        };
        if earlier != Some(&account) {
            self.new.changed.insert(UserOrRoleName::User(name.into()));
        }
        let mut effective = (old.permissions.account(name)).filter(|user| user.since == account.changed_revision);
        if self.new.is_enabled {
            let mut user = User::with_roles(&account, pending.roles);
            user.known_since = effective.map_or(user.since, |earlier| earlier.known_since);
            effective = Some(Arc::new(user));
        }
        if let Some(user) = effective {
            Arc::make_mut(&mut self.new.permissions)
                .users
                .insert_mut(name.into(), user);
        }
        self.new.stored_bytes += account.encoded_len();
        self.new.users.insert(name.into(), account);
    }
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

    /// Replaces all users and roles with those of a replacement that is complete.
    pub(crate) fn replace(&mut self, replacement: AccountsReplacement) {
        let mut new = replacement.new;
        if new.changed.is_empty() && new.is_enabled == self.is_enabled && replacement.set.revision <= self.revision {
            return;
        }
        let permissions = Arc::make_mut(&mut self.permissions);
        if !new.is_enabled {
            permissions.tokens.clear();
        }
        (permissions.users, permissions.revision) = (new.permissions.users.clone(), new.revision);
        self.unlogged = Some(new.changed.iter().cloned().collect());
        self.changed.append(&mut new.changed);
        (self.users, self.roles, self.grants) = (new.users, new.roles, new.grants);
        (self.revision, self.is_enabled, self.stored_bytes) = (new.revision, new.is_enabled, new.stored_bytes);
        (self.is_revision_changed, self.is_enabled_changed) = (true, true);
    }
}
