//! The replicated state of users and roles. Each request does exactly what etcd's members do with it.

use super::error::AuthError;
use super::permissions::{Permissions, User, has_password};
use super::tokens::Tokens;
use super::{Principal, ROOT};
use crate::limits::access::SIMPLE_TOKEN_TTL;
use crate::limits::pages::KEY_MAX_BYTES;
use crate::proto::authpb::{self, Permission, Role};
use crate::proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
    InternalAuthenticateRequest, InternalRaftRequest,
};
use crate::proto::interval::RangeEnd;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// All users and roles.
#[derive(Debug)]
pub struct Accounts {
    is_enabled: bool,
    revision: u64,
    users: BTreeMap<String, authpb::User>,
    roles: BTreeMap<String, Role>,
    /// Of use while authentication is on.
    permissions: Arc<Permissions>,
    changed: BTreeSet<Name>,
    is_revision_changed: bool,
    is_enabled_changed: bool,
}

/// What a checkpoint writes by a name of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    User(String),
    Role(String),
}

/// What changed since the last checkpoint, in etcd's form; no value is a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A user.
    User(String, Option<Vec<u8>>),
    /// A role.
    Role(String, Option<Vec<u8>>),
    /// Whether authentication is on.
    Enabled(bool),
    /// How often users and roles have changed.
    Revision(u64),
}

/// What a request about users and roles is answered with.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthResponse {
    /// It was done.
    Done,
    /// Whether authentication is on, and how often users and roles have changed.
    Status(bool, u64),
    /// Names of users, or of roles, sorted.
    Names(Vec<String>),
    /// What a role permits.
    Permissions(Vec<Permission>),
    /// The token of who logged in; of use if its first part was drawn by who proposed it.
    Token(String),
}

type Answered = Result<AuthResponse, AuthError>;

/// When an entry is applied, for what it does to tokens.
#[derive(Clone, Copy, Debug)]
struct Moment {
    /// The index of the entry before it, which etcd's tokens end with.
    index: u64,
    now: Duration,
}

impl Default for Accounts {
    fn default() -> Accounts {
        let permissions = Permissions {
            revision: 1,
            users: Arc::default(),
            tokens: Tokens::new(SIMPLE_TOKEN_TTL),
        };
        Accounts {
            is_enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            permissions: Arc::new(permissions),
            changed: BTreeSet::new(),
            is_revision_changed: false,
            is_enabled_changed: false,
        }
    }
}

impl Accounts {
    /// From now on tokens live so long from their last use; those given out go.
    pub fn set_token_life(&mut self, life: Duration) {
        Arc::make_mut(&mut self.permissions).tokens = Tokens::new(life);
    }

    /// What guards reads and writes; `None` while authentication is off.
    pub fn permissions(&self) -> Option<&Arc<Permissions>> {
        self.is_enabled.then_some(&self.permissions)
    }

    /// How often users and roles have changed.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Takes over a stored user at boot.
    pub fn restore_user(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let user = authpb::User::decode(value).map_err(|_| "a user that is no authpb.User")?;
        let name = stored_name(key, &user.name).ok_or("a user of another name")?;
        self.users.insert(name, user);
        Ok(())
    }

    /// Takes over a stored role at boot.
    pub fn restore_role(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let role = Role::decode(value).map_err(|_| "a role that is no authpb.Role")?;
        let name = stored_name(key, &role.name).ok_or("a role of another name")?;
        self.roles.insert(name, role);
        Ok(())
    }

    /// Takes over at boot how often users and roles have changed.
    pub fn restore_revision(&mut self, value: &[u8]) -> Result<(), &'static str> {
        let bytes = value.try_into().map_err(|_| "an auth revision that is no number")?;
        self.revision = u64::from_be_bytes(bytes).max(1);
        Ok(())
    }

    /// Takes over at boot whether authentication is on.
    pub fn restore_enabled(&mut self, value: &[u8]) {
        self.is_enabled = value == [1];
    }

    /// Everything was taken over. etcd keeps no account of when a password was changed: as far as is known, just now.
    pub fn restored(&mut self) {
        for (name, user) in self.users.iter_mut().filter(|(_, user)| user.changed_revision == 0) {
            user.changed_revision = self.revision;
            self.changed.insert(Name::User(name.clone()));
        }
        self.permit_all();
    }

    /// What changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let stored = |name| match name {
            Name::User(name) => {
                let value = self.users.get(&name).map(Message::encode_to_vec);
                Change::User(name, value)
            }
            Name::Role(name) => {
                let value = self.roles.get(&name).map(Message::encode_to_vec);
                Change::Role(name, value)
            }
        };
        let mut changes: Vec<Change> = std::mem::take(&mut self.changed).into_iter().map(stored).collect();
        if std::mem::take(&mut self.is_revision_changed) {
            changes.push(Change::Revision(self.revision));
        }
        if std::mem::take(&mut self.is_enabled_changed) {
            changes.push(Change::Enabled(self.is_enabled));
        }
        changes
    }

    /// Carries out a request about users and roles; `None` if it is none. `before` is the index of the entry before it.
    pub fn apply(&mut self, request: &InternalRaftRequest, before: u64, now: Duration) -> Option<Answered> {
        // Every entry is asked this, and most are about keys.
        if !is_about_users(request) {
            return None;
        }
        let permissions = self.permissions().cloned();
        let principal = permissions.as_ref().map(|permissions| permissions.proposer(request));
        if let Some(answer) = self.apply_open(request, principal.as_ref(), Moment { index: before, now }) {
            return Some(answer);
        }
        let permitted = principal.map_or(Ok(()), |principal| principal.may_administer());
        Some(permitted.and_then(|()| self.manage(request)))
    }

    /// What others than root may ask, too.
    fn apply_open(
        &mut self,
        request: &InternalRaftRequest,
        principal: Option<&Principal<'_>>,
        at: Moment,
    ) -> Option<Answered> {
        if request.auth_status.is_some() {
            return Some(Ok(AuthResponse::Status(self.is_enabled, self.revision)));
        }
        if let Some(request) = &request.authenticate {
            return Some(self.authenticate(request, at));
        }
        if let Some(AuthUserGetRequest { name }) = &request.auth_user_get {
            let refusal =
                principal.and_then(|principal| principal.may_administer().err().filter(|_| principal.name != name));
            return Some(refusal.map_or_else(|| self.user_roles(name), Err));
        }
        if let Some(AuthRoleGetRequest { role }) = &request.auth_role_get {
            let has_role = |name: &str| self.users.get(name).is_some_and(|user| user.roles.contains(role));
            let refusal =
                principal.and_then(|principal| principal.may_administer().err().filter(|_| !has_role(principal.name)));
            return Some(refusal.map_or_else(|| self.role_permissions(role), Err));
        }
        None
    }

    /// What only root may ask.
    fn manage(&mut self, request: &InternalRaftRequest) -> Answered {
        if request.auth_enable.is_some() {
            self.enable()
        } else if request.auth_disable.is_some() {
            self.disable();
            Ok(AuthResponse::Done)
        } else if let Some(request) = &request.auth_user_add {
            self.add_user(request)
        } else if let Some(request) = &request.auth_user_delete {
            self.delete_user(&request.name)
        } else if let Some(request) = &request.auth_user_change_password {
            self.change_password(request)
        } else if let Some(request) = &request.auth_user_grant_role {
            self.grant_role(request)
        } else if let Some(request) = &request.auth_user_revoke_role {
            self.revoke_role(request)
        } else if let Some(request) = &request.auth_role_add {
            self.add_role(&request.name)
        } else if let Some(request) = &request.auth_role_delete {
            self.delete_role(&request.role)
        } else if let Some(request) = &request.auth_role_grant_permission {
            self.grant_permission(request)
        } else if let Some(request) = &request.auth_role_revoke_permission {
            self.revoke_permission(request)
        } else if request.auth_user_list.is_some() {
            Ok(AuthResponse::Names(self.users.keys().cloned().collect()))
        } else {
            Ok(AuthResponse::Names(self.roles.keys().cloned().collect()))
        }
    }

    fn enable(&mut self) -> Answered {
        if self.is_enabled {
            return Ok(AuthResponse::Done);
        }
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(AuthError::NoRootRole);
        }
        (self.is_enabled, self.is_enabled_changed) = (true, true);
        self.permit_all();
        Ok(AuthResponse::Done)
    }

    fn disable(&mut self) {
        if self.is_enabled {
            (self.is_enabled, self.is_enabled_changed) = (false, true);
            self.count_change();
            Arc::make_mut(&mut self.permissions).tokens.clear();
        }
    }

    /// The password was checked before this was proposed.
    fn authenticate(&mut self, request: &InternalAuthenticateRequest, at: Moment) -> Answered {
        if !self.is_enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.users.get(&request.name).ok_or(AuthError::AuthFailed)?;
        if !has_password(user) {
            return Err(AuthError::AuthFailed);
        }
        let token = format!("{}.{}", request.simple_token, at.index);
        // Members whose tokens are signed propose none.
        if !request.simple_token.is_empty() {
            let tokens = &mut Arc::make_mut(&mut self.permissions).tokens;
            tokens.give(token.as_bytes(), &request.name, at.now);
        }
        Ok(AuthResponse::Token(token))
    }

    fn user_roles(&self, name: &str) -> Answered {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        Ok(AuthResponse::Names(user.roles.clone()))
    }

    fn role_permissions(&self, name: &str) -> Answered {
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        Ok(AuthResponse::Permissions(match name {
            ROOT => vec![Permission {
                perm_type: authpb::permission::Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(b"\0"),
            }],
            _ => role.key_permission.clone(),
        }))
    }

    fn add_user(&mut self, request: &AuthUserAddRequest) -> Answered {
        if request.name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(&request.name) {
            return Err(AuthError::UserExists);
        }
        let options = request.options.unwrap_or_default();
        let password = match options.no_password {
            true => Bytes::new(),
            false => password(&request.hashed_password)?,
        };
        let user = authpb::User {
            name: request.name.clone().into(),
            password,
            options: Some(options),
            changed_revision: self.revision + 1,
            ..Default::default()
        };
        self.users.insert(request.name.clone(), user);
        self.user_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn delete_user(&mut self, name: &str) -> Answered {
        if self.is_enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        Arc::make_mut(&mut self.permissions).tokens.take(name);
        self.user_changed(name);
        Ok(AuthResponse::Done)
    }

    fn change_password(&mut self, request: &AuthUserChangePasswordRequest) -> Answered {
        let user = self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?;
        user.password = match has_password(user) {
            true => password(&request.hashed_password)?,
            false => Bytes::new(),
        };
        user.changed_revision = self.revision + 1;
        Arc::make_mut(&mut self.permissions).tokens.take(&request.name);
        self.user_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn grant_role(&mut self, request: &AuthUserGrantRoleRequest) -> Answered {
        let user = self.users.get_mut(&request.user).ok_or(AuthError::UserNotFound)?;
        if request.role != ROOT && !self.roles.contains_key(&request.role) {
            return Err(AuthError::RoleNotFound);
        }
        let Err(place) = user.roles.binary_search(&request.role) else {
            return Ok(AuthResponse::Done);
        };
        user.roles.insert(place, request.role.clone());
        self.user_changed(&request.user);
        Ok(AuthResponse::Done)
    }

    fn revoke_role(&mut self, request: &AuthUserRevokeRoleRequest) -> Answered {
        if self.is_enabled && request.name == ROOT && request.role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?;
        let before = user.roles.len();
        user.roles.retain(|role| *role != request.role);
        if user.roles.len() == before {
            return Err(AuthError::RoleNotGranted);
        }
        self.user_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn add_role(&mut self, name: &str) -> Answered {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleExists);
        }
        let role = Role {
            name: Bytes::copy_from_slice(name.as_bytes()),
            key_permission: Vec::new(),
        };
        self.roles.insert(name.into(), role);
        self.role_changed(name);
        Ok(AuthResponse::Done)
    }

    fn delete_role(&mut self, name: &str) -> Answered {
        if self.is_enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        // Who had it is looked up before it goes from there.
        self.role_changed(name);
        for (user, account) in &mut self.users {
            if let Some(place) = account.roles.iter().position(|role| role == name) {
                account.roles.remove(place);
                self.changed.insert(Name::User(user.clone()));
            }
        }
        Ok(AuthResponse::Done)
    }

    fn grant_permission(&mut self, request: &AuthRoleGrantPermissionRequest) -> Answered {
        let granted = request.perm.as_ref().ok_or(AuthError::PermissionNotGiven)?;
        let end = RangeEnd::from_request(&granted.range_end);
        if granted.key.is_empty() || end.is_empty(&granted.key) {
            return Err(AuthError::InvalidManagement);
        }
        let role = self.roles.get_mut(&request.name).ok_or(AuthError::RoleNotFound)?;
        let permissions = &mut role.key_permission;
        // Of those that begin at one key etcd looks at the first alone.
        let first = permissions.partition_point(|permission| permission.key < granted.key);
        match permissions.get_mut(first) {
            Some(same) if (&same.key, &same.range_end) == (&granted.key, &granted.range_end) => {
                same.perm_type = granted.perm_type;
            }
            _ => {
                let last = permissions.partition_point(|permission| permission.key <= granted.key);
                // The entry's own bytes would keep others in memory that share their allocation.
                let kept = Permission {
                    key: Bytes::copy_from_slice(&granted.key),
                    range_end: Bytes::copy_from_slice(&granted.range_end),
                    ..*granted
                };
                permissions.insert(last, kept);
            }
        }
        self.role_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn revoke_permission(&mut self, request: &AuthRoleRevokePermissionRequest) -> Answered {
        let role = self.roles.get_mut(&request.role).ok_or(AuthError::RoleNotFound)?;
        let before = role.key_permission.len();
        role.key_permission
            .retain(|permission| (&permission.key, &permission.range_end) != (&request.key, &request.range_end));
        if role.key_permission.len() == before {
            return Err(AuthError::PermissionNotGranted);
        }
        self.role_changed(&request.role);
        Ok(AuthResponse::Done)
    }

    fn count_change(&mut self) {
        self.revision += 1;
        self.is_revision_changed = true;
        Arc::make_mut(&mut self.permissions).revision = self.revision;
    }

    fn user_changed(&mut self, name: &str) {
        self.count_change();
        self.changed.insert(Name::User(name.into()));
        self.permit(|user, _| user == name);
        if !self.users.contains_key(name) {
            let permissions = Arc::make_mut(&mut self.permissions);
            Arc::make_mut(&mut permissions.users).remove(name);
        }
    }

    fn role_changed(&mut self, name: &str) {
        self.count_change();
        self.changed.insert(Name::Role(name.into()));
        self.permit(|_, account| account.roles.iter().any(|role| role == name));
    }

    /// Works out anew what all users may do.
    fn permit_all(&mut self) {
        let permissions = Arc::make_mut(&mut self.permissions);
        (permissions.revision, permissions.users) = (self.revision, Arc::default());
        self.permit(|_, _| true);
    }

    /// Works out anew what some users may do, if anybody asks.
    fn permit(&mut self, is_meant: impl Fn(&str, &authpb::User) -> bool) {
        if !self.is_enabled {
            return;
        }
        let mut meant = self.users.iter().filter(|(name, user)| is_meant(name, user)).peekable();
        if meant.peek().is_some() {
            let users = Arc::make_mut(&mut Arc::make_mut(&mut self.permissions).users);
            let roles = &self.roles;
            users.extend(meant.map(|(name, user)| (name.as_str().into(), Arc::new(User::new(user, roles)))));
        }
    }
}

/// Whether a request is one of the Auth service.
fn is_about_users(request: &InternalRaftRequest) -> bool {
    request.auth_status.is_some()
        || request.authenticate.is_some()
        || request.auth_user_get.is_some()
        || request.auth_role_get.is_some()
        || request.auth_enable.is_some()
        || request.auth_disable.is_some()
        || request.auth_user_add.is_some()
        || request.auth_user_delete.is_some()
        || request.auth_user_change_password.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_user_revoke_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_delete.is_some()
        || request.auth_role_grant_permission.is_some()
        || request.auth_role_revoke_permission.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_list.is_some()
}

/// The name of a new user or role that is longer than a page file's keys, which etcd's are not. A member can't apply
/// such a request.
pub fn name_too_long(request: &InternalRaftRequest) -> Option<&str> {
    let user = request.auth_user_add.as_ref().map(|user| user.name.as_str());
    let role = request.auth_role_add.as_ref().map(|role| role.name.as_str());
    user.or(role).filter(|name| name.len() > KEY_MAX_BYTES)
}

/// The hash of a password, as it is proposed.
fn password(hash: &str) -> Result<Bytes, AuthError> {
    STANDARD.decode(hash).map(Bytes::from).map_err(|_| AuthError::BadHash)
}

/// The name of a stored user or role, which stands in its key and its value.
fn stored_name(key: &[u8], name: &[u8]) -> Option<String> {
    let name = std::str::from_utf8(name).ok().filter(|_| key == name)?;
    Some(name.into())
}
