//! What of users and roles decides requests: immutable, for as long as nothing of them changes.

use super::ROOT;
use super::error::AuthError;
use super::keys::KeySet;
use super::tokens::Tokens;
use crate::proto::authpb;
use crate::proto::etcdserverpb::InternalRaftRequest;
use bytes::Bytes;
use hashbrown::HashMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What there is while authentication is on.
#[derive(Clone, Debug)]
pub struct Permissions {
    /// Rises with every change of a user or a role.
    pub(super) revision: u64,
    pub(super) users: Arc<HashMap<Box<str>, Arc<User>>>,
    pub(super) tokens: Tokens,
}

/// A user, with what all roles together permit.
#[derive(Clone, Debug)]
pub struct User {
    /// The hash of the password; `None` for who logs in by a certificate, or by a token made elsewhere.
    pub password: Option<Bytes>,
    /// The revision of users and roles at which this one, or its password, came to be.
    pub since: u64,
    is_root: bool,
    reads: KeySet,
    writes: KeySet,
}

impl User {
    pub(super) fn new(user: &authpb::User, roles: &BTreeMap<String, authpb::Role>) -> User {
        let permissions = || {
            let roles = user.roles.iter().filter_map(|role| roles.get(role));
            roles.flat_map(|role| &role.key_permission)
        };
        let keys = |without: authpb::permission::Type| {
            let permissions = permissions().filter(|permission| {
                let kind = authpb::permission::Type::try_from(permission.perm_type);
                kind.is_ok_and(|kind| kind != without)
            });
            KeySet::new(permissions.map(|permission| (&permission.key[..], &permission.range_end[..])))
        };
        User {
            password: has_password(user).then(|| user.password.clone()),
            since: user.changed_revision,
            is_root: user.roles.iter().any(|role| role == ROOT),
            reads: keys(authpb::permission::Type::Write),
            writes: keys(authpb::permission::Type::Read),
        }
    }
}

/// Whether a user can log in with a password.
pub(super) fn has_password(user: &authpb::User) -> bool {
    !user.options.is_some_and(|options| options.no_password)
}

/// Who asks for something: a user as of some permissions, or nobody.
#[derive(Clone, Copy, Debug)]
pub struct Principal<'a> {
    /// The name; empty for nobody.
    pub name: &'a str,
    /// The revision of users and roles that the request was let in at; 0 for nobody's.
    pub revision: u64,
    user: Option<&'a User>,
    permissions: &'a Permissions,
}

impl Permissions {
    /// How often users and roles have changed.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Somebody whom a request names.
    pub fn principal<'a>(&'a self, name: &'a str, revision: u64) -> Principal<'a> {
        let user = self.users.get(name).map(|user| &**user);
        Principal {
            name,
            revision,
            user,
            permissions: self,
        }
    }

    /// In whose name an entry was proposed.
    pub fn proposer<'a>(&'a self, request: &'a InternalRaftRequest) -> Principal<'a> {
        match &request.header {
            Some(header) => self.principal(&header.username, header.auth_revision),
            None => self.anonymous(),
        }
    }

    /// Somebody who is known now.
    pub fn user<'a>(&'a self, name: &'a str) -> Principal<'a> {
        self.principal(name, self.revision)
    }

    /// A user of this name, if there is one.
    pub fn existing_user(&self, name: &str) -> Option<Principal<'_>> {
        let (name, _) = self.users.get_key_value(name)?;
        Some(self.user(name))
    }

    /// A user that was looked up before, at the same revision.
    pub fn user_with<'a>(&'a self, name: &'a str, user: &'a User) -> Principal<'a> {
        Principal {
            name,
            revision: self.revision,
            user: Some(user),
            permissions: self,
        }
    }

    /// What is known of a user.
    pub fn account(&self, name: &str) -> Option<Arc<User>> {
        self.users.get(name).cloned()
    }

    /// Who has not said who it is.
    pub fn anonymous(&self) -> Principal<'_> {
        self.principal("", 0)
    }

    /// Who has a token that was given out at a log-in.
    pub fn token(&self, text: &[u8], now: Duration) -> Option<Principal<'_>> {
        self.tokens.user(text, now).map(|name| self.user(name))
    }
}

impl<'a> Principal<'a> {
    /// What is known of the user, if there is such a one.
    pub fn account(&self) -> Option<&'a User> {
        self.user
    }

    /// Refuses all but those with the role `root`.
    pub fn may_administer(&self) -> Result<(), AuthError> {
        if self.name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        match self.user.ok_or(AuthError::UserNotFound)?.is_root {
            true => Ok(()),
            false => Err(AuthError::PermissionDenied),
        }
    }

    /// Refuses who may not read all keys of an interval.
    pub fn may_read(&self, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        self.may(|user| &user.reads, key, range_end)
    }

    /// Refuses who may not write all keys of an interval.
    pub fn may_write(&self, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        self.may(|user| &user.writes, key, range_end)
    }

    fn may(&self, keys: impl Fn(&User) -> &KeySet, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        if self.revision == 0 {
            return Err(AuthError::UserEmpty);
        }
        if self.revision < self.permissions.revision {
            return Err(AuthError::OldRevision);
        }
        match self.user {
            Some(user) if user.is_root || keys(user).contains(key, range_end) => Ok(()),
            _ => Err(AuthError::PermissionDenied),
        }
    }
}
