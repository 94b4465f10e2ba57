//! The replicated auth store: users and roles. Each request has exactly the effect that it has on an etcd member.

mod replace;

pub(crate) use replace::AccountsReplacement;

use super::encoded::{EncodedRole, parse_user};
use super::error::AuthError;
use super::permissions::{Permissions, User, has_password};
use super::stored_key::stored_key;
use super::tokens::{SweepQueue, Token, Tokens};
use super::{Principal, ROOT};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use ringd_config::limits::SIMPLE_TOKEN_TTL;
use ringd_proto::authpb::{self, Permission};
use ringd_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
    InternalAuthenticateRequest, InternalRaftRequest,
};
use ringd_proto::interval::RangeEnd;
use rpds::HashTrieMapSync;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// All users and roles.
#[derive(Debug)]
pub struct Accounts {
    is_enabled: bool,
    revision: u64,
    users: BTreeMap<String, authpb::User>,
    roles: BTreeMap<String, EncodedRole>,
    /// The encoded size of `users` and `roles`.
    stored_bytes: usize,
    /// Each role with each user that has it.
    grants: BTreeSet<(String, Arc<str>)>,
    token_queue: SweepQueue,
    /// The effective permissions; meaningful only while authentication is enabled.
    permissions: Arc<Permissions>,
    changed: BTreeSet<UserOrRoleName>,
    is_revision_changed: bool,
    is_enabled_changed: bool,
    /// What the entry that is being applied has changed. Switching authentication on or off adds no name.
    unlogged: Option<Vec<UserOrRoleName>>,
}

/// A user or role, each of which a checkpoint stores under its own key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum UserOrRoleName {
    User(String),
    Role(String),
}

/// A change to the auth store since the last checkpoint, in etcd's encoding. A value of `None` is a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountChange {
    /// A user's name and encoded record.
    User(String, Option<Vec<u8>>),
    /// A role's name and encoded record.
    Role(String, Option<Vec<u8>>),
    /// Whether authentication is enabled.
    Enabled(bool),
    /// The auth revision.
    Revision(u64),
}

/// The result of applying an Auth request.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthResponse {
    /// The Auth request succeeded and returns no data.
    Done,
    /// Whether authentication is enabled, and the auth revision.
    Status(bool, u64),
    /// Names of users, or of roles, sorted.
    Names(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
    /// The simple token issued by a login. It is usable only if the proposer supplied the token's random prefix.
    Token(String),
}

type AuthResult = Result<AuthResponse, AuthError>;

/// The log position and time at which an entry is applied, for issuing tokens.
#[derive(Clone, Copy, Debug)]
struct TokenIssueContext {
    /// The index of the previous entry, which is the suffix of etcd's simple tokens.
    index: u64,
    now: Duration,
}

impl Default for Accounts {
    fn default() -> Accounts {
        let permissions = Permissions {
            revision: 1,
            users: HashTrieMapSync::new_sync(),
            tokens: Tokens::new(SIMPLE_TOKEN_TTL),
        };
        Accounts {
            is_enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            stored_bytes: 0,
            grants: BTreeSet::new(),
            token_queue: SweepQueue::new(),
            permissions: Arc::new(permissions),
            changed: BTreeSet::new(),
            is_revision_changed: false,
            is_enabled_changed: false,
            unlogged: None,
        }
    }
}

impl Accounts {
    /// Sets how long simple tokens stay valid after their last use, and revokes all existing ones.
    pub fn set_simple_token_ttl(&mut self, ttl: Duration) {
        Arc::make_mut(&mut self.permissions).tokens = Tokens::new(ttl);
    }

    /// Keeps the tokens of the state that a snapshot has replaced, unless their user was deleted or got a new password
    /// in between. The salted hashes show both, whereas etcd's snapshots lack `changed_revision`.
    pub fn inherit_tokens(&mut self, earlier: &Permissions) {
        let unchanged = |name: &str, user: &authpb::User| {
            (earlier.users.get(name)).filter(|old| self.is_enabled && old.password.as_ref() == Some(&user.password))
        };
        for (name, user) in &mut self.users {
            // `restored` has only estimated when the password last changed. That estimate would invalidate the user's
            // JWTs.
            if let Some(old) = unchanged(name, user).filter(|old| old.since < user.changed_revision) {
                user.changed_revision = old.since;
                self.changed.insert(UserOrRoleName::User(name.clone()));
            }
        }
        let since = |token: &Token| {
            let user = self.users.get(&*token.user)?;
            (unchanged(&token.user, user)?.since == token.since).then_some(user.changed_revision)
        };
        let permissions = Arc::make_mut(&mut self.permissions);
        permissions
            .tokens
            .inherit(&earlier.tokens, since, &mut self.token_queue);
        permissions.users = earlier.users.clone();
        self.recompute_all_permissions();
    }

    /// The permissions that guard reads and writes; `None` while authentication is disabled.
    pub fn permissions(&self) -> Option<&Arc<Permissions>> {
        self.is_enabled.then_some(&self.permissions)
    }

    /// The auth revision, which increases with every change to a user or role.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Restores a stored user at startup.
    pub fn restore_user(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let user = parse_user(value).map_err(|_| "user is not a valid authpb.User")?;
        let name = stored_name(key, &user.name).ok_or("user name does not match its key")?;
        self.users.insert(name, user);
        Ok(())
    }

    /// Restores a stored role at startup.
    pub fn restore_role(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let role = EncodedRole::parse(&Bytes::copy_from_slice(value)).map_err(|_| "role is not a valid authpb.Role")?;
        let name = stored_name(key, &role.name).ok_or("role name does not match its key")?;
        self.roles.insert(name, role);
        Ok(())
    }

    /// Restores the auth revision at startup.
    pub(crate) fn restore_revision(&mut self, value: &[u8]) -> Result<(), &'static str> {
        let bytes = value.try_into().map_err(|_| "auth revision is not an 8-byte integer")?;
        self.revision = u64::from_be_bytes(bytes).max(1);
        Ok(())
    }

    /// Restores at startup whether authentication is enabled.
    pub(crate) fn restore_enabled(&mut self, value: &[u8]) {
        self.is_enabled = value == [1];
    }

    /// Completes the restore of the auth store. etcd does not record when a password changed, so restored users get the
    /// current auth revision.
    pub(crate) fn restored(&mut self) {
        for (name, user) in self.users.iter_mut().filter(|(_, user)| user.changed_revision == 0) {
            user.changed_revision = self.revision;
            self.changed.insert(UserOrRoleName::User(name.clone()));
        }
        self.recompute_all_permissions();
    }

    fn stored(&self, name: UserOrRoleName) -> AccountChange {
        match name {
            UserOrRoleName::User(name) => {
                let value = self.users.get(&name).map(Message::encode_to_vec);
                AccountChange::User(name, value)
            }
            UserOrRoleName::Role(name) => {
                let value = self.roles.get(&name).map(|role| role.bytes.to_vec());
                AccountChange::Role(name, value)
            }
        }
    }

    /// Returns the changes to the auth store since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<AccountChange> {
        let changed = std::mem::take(&mut self.changed);
        let mut changes = Vec::from_iter(changed.into_iter().map(|name| self.stored(name)));
        if std::mem::take(&mut self.is_revision_changed) {
            changes.push(AccountChange::Revision(self.revision));
        }
        if std::mem::take(&mut self.is_enabled_changed) {
            changes.push(AccountChange::Enabled(self.is_enabled));
        }
        changes
    }

    #[inline]
    pub(crate) fn has_unlogged(&self) -> bool {
        self.unlogged.is_some()
    }

    /// Forgets the changes since the last call, and returns them if they are `wanted`.
    pub(crate) fn take_unlogged(&mut self, wanted: bool) -> Option<Vec<AccountChange>> {
        let names = self.unlogged.take().filter(|_| wanted)?;
        Some(self.with_status(names.into_iter()))
    }

    /// The changes that create these accounts from none.
    pub(crate) fn as_changes(&self) -> Vec<AccountChange> {
        let users = self.users.keys().cloned().map(UserOrRoleName::User);
        self.with_status(users.chain(self.roles.keys().cloned().map(UserOrRoleName::Role)))
    }

    fn with_status(&self, names: impl Iterator<Item = UserOrRoleName>) -> Vec<AccountChange> {
        let status = [
            AccountChange::Revision(self.revision),
            AccountChange::Enabled(self.is_enabled),
        ];
        names.map(|name| self.stored(name)).chain(status).collect()
    }

    /// Applies an Auth request; returns `None` for any other request. `before` is the index of the previous entry.
    pub(crate) fn apply(&mut self, request: &InternalRaftRequest, before: u64, now: Duration) -> Option<AuthResult> {
        // Fast path: this function runs for every log entry, and most entries are KV requests.
        if !is_auth_request(request) {
            return None;
        }
        let permissions = self.permissions().cloned();
        let principal = permissions.as_ref().map(|permissions| permissions.proposer(request));
        if let Some(response) =
            self.apply_unprivileged(request, principal.as_ref(), TokenIssueContext { index: before, now })
        {
            return Some(response);
        }
        let permitted = principal.map_or(Ok(()), |principal| principal.may_administer());
        Some(permitted.and_then(|()| {
            let before = self.target_bytes(request);
            let response = self.apply_admin(request);
            self.stored_bytes = self.stored_bytes + self.target_bytes(request) - before;
            response
        }))
    }

    /// The encoded size of all users and roles.
    pub fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// The encoded size of the user or role that `request` changes, in the order of `apply_admin`.
    fn target_bytes(&self, request: &InternalRaftRequest) -> usize {
        let user = (request.auth_user_add.as_ref().map(|add| &add.name))
            .or(request.auth_user_delete.as_ref().map(|delete| &delete.name))
            .or(request.auth_user_change_password.as_ref().map(|change| &change.name))
            .or(request.auth_user_grant_role.as_ref().map(|grant| &grant.user))
            .or(request.auth_user_revoke_role.as_ref().map(|revoke| &revoke.name));
        let role = (request.auth_role_add.as_ref().map(|add| &add.name))
            .or(request.auth_role_delete.as_ref().map(|delete| &delete.role))
            .or(request.auth_role_grant_permission.as_ref().map(|grant| &grant.name))
            .or(request.auth_role_revoke_permission.as_ref().map(|revoke| &revoke.role));
        user.and_then(|name| self.users.get(name))
            .map_or(0, Message::encoded_len)
            + role
                .and_then(|name| self.roles.get(name))
                .map_or(0, |role| role.bytes.len())
    }

    /// Applies the Auth requests that do not always require the root role; returns `None` for all other requests.
    fn apply_unprivileged(
        &mut self,
        request: &InternalRaftRequest,
        principal: Option<&Principal<'_>>,
        at: TokenIssueContext,
    ) -> Option<AuthResult> {
        if request.auth_status.is_some() {
            return Some(Ok(AuthResponse::Status(self.is_enabled, self.revision)));
        }
        if let Some(request) = &request.authenticate {
            return Some(self.authenticate(request, at));
        }
        if let Some(AuthUserGetRequest { name }) = &request.auth_user_get {
            let denial =
                principal.and_then(|principal| principal.may_administer().err().filter(|_| principal.name != name));
            return Some(denial.map_or_else(|| self.user_roles(name), Err));
        }
        if let Some(AuthRoleGetRequest { role }) = &request.auth_role_get {
            let has_role = |name: &str| self.users.get(name).is_some_and(|user| user.roles.contains(role));
            let denial =
                principal.and_then(|principal| principal.may_administer().err().filter(|_| !has_role(principal.name)));
            return Some(denial.map_or_else(|| self.role_permissions(role), Err));
        }
        None
    }

    /// Applies the requests that require the root role.
    fn apply_admin(&mut self, request: &InternalRaftRequest) -> AuthResult {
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

    fn enable(&mut self) -> AuthResult {
        if self.is_enabled {
            return Ok(AuthResponse::Done);
        }
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(AuthError::NoRootRole);
        }
        (self.is_enabled, self.is_enabled_changed) = (true, true);
        self.unlogged.get_or_insert_default();
        self.recompute_all_permissions();
        Ok(AuthResponse::Done)
    }

    fn disable(&mut self) {
        if self.is_enabled {
            (self.is_enabled, self.is_enabled_changed) = (false, true);
            self.bump_revision();
            Arc::make_mut(&mut self.permissions).tokens.clear();
        }
    }

    /// Applies a login. The password was checked before the entry was proposed.
    fn authenticate(&mut self, request: &InternalAuthenticateRequest, at: TokenIssueContext) -> AuthResult {
        if !self.is_enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.users.get(&request.name).ok_or(AuthError::AuthFailed)?;
        if !has_password(user) {
            return Err(AuthError::AuthFailed);
        }
        let token = format!("{}.{}", request.simple_token, at.index);
        // With JWT authentication the proposal has no simple token.
        if !request.simple_token.is_empty() {
            let tokens = &mut Arc::make_mut(&mut self.permissions).tokens;
            tokens.issue(
                token.as_bytes(),
                &request.name,
                user.changed_revision,
                at.now,
                &mut self.token_queue,
            );
        }
        Ok(AuthResponse::Token(token))
    }

    fn user_roles(&self, name: &str) -> AuthResult {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        Ok(AuthResponse::Names(user.roles.clone()))
    }

    fn role_permissions(&self, name: &str) -> AuthResult {
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        Ok(AuthResponse::Permissions(match name {
            ROOT => vec![Permission {
                perm_type: authpb::permission::Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(b"\0"),
            }],
            _ => role.permissions().collect(),
        }))
    }

    fn add_user(&mut self, request: &AuthUserAddRequest) -> AuthResult {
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

    fn delete_user(&mut self, name: &str) -> AuthResult {
        if self.is_enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        for role in self.users.remove(name).ok_or(AuthError::UserNotFound)?.roles {
            self.grants.remove(&(role, name.into()));
        }
        self.user_changed(name);
        Ok(AuthResponse::Done)
    }

    fn change_password(&mut self, request: &AuthUserChangePasswordRequest) -> AuthResult {
        let user = self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?;
        user.password = match has_password(user) {
            true => password(&request.hashed_password)?,
            false => Bytes::new(),
        };
        user.changed_revision = self.revision + 1;
        self.user_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn grant_role(&mut self, request: &AuthUserGrantRoleRequest) -> AuthResult {
        let user = self.users.get_mut(&request.user).ok_or(AuthError::UserNotFound)?;
        if request.role != ROOT && !self.roles.contains_key(&request.role) {
            return Err(AuthError::RoleNotFound);
        }
        let Err(position) = user.roles.binary_search(&request.role) else {
            return Ok(AuthResponse::Done);
        };
        user.roles.insert(position, request.role.clone());
        self.grants.insert((request.role.clone(), request.user.as_str().into()));
        self.user_changed(&request.user);
        Ok(AuthResponse::Done)
    }

    fn revoke_role(&mut self, request: &AuthUserRevokeRoleRequest) -> AuthResult {
        if self.is_enabled && request.name == ROOT && request.role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?;
        let before = user.roles.len();
        user.roles.retain(|role| *role != request.role);
        if user.roles.len() == before {
            return Err(AuthError::RoleNotGranted);
        }
        self.grants
            .remove(&(request.role.clone(), request.name.as_str().into()));
        self.user_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn add_role(&mut self, name: &str) -> AuthResult {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleExists);
        }
        self.roles.insert(name.into(), EncodedRole::new(name.as_bytes(), []));
        self.role_changed(name);
        Ok(AuthResponse::Done)
    }

    fn delete_role(&mut self, name: &str) -> AuthResult {
        if self.is_enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        // `role_changed` finds the role's users, so it must run before the role is removed from them.
        self.role_changed(name);
        for user in self.users_of(name) {
            if let Some(account) = self.users.get_mut(&user) {
                let before = account.encoded_len();
                account.roles.retain(|role| role != name);
                self.stored_bytes -= before - account.encoded_len();
            }
            self.note_change(UserOrRoleName::User(user.clone()));
            self.grants.remove(&(name.into(), user.into()));
        }
        Ok(AuthResponse::Done)
    }

    fn grant_permission(&mut self, request: &AuthRoleGrantPermissionRequest) -> AuthResult {
        let granted = request.perm.as_ref().ok_or(AuthError::PermissionNotGiven)?;
        let end = RangeEnd::from_request(&granted.range_end);
        if granted.key.is_empty() || end.is_empty(&granted.key) {
            return Err(AuthError::InvalidManagement);
        }
        let role = self.roles.get_mut(&request.name).ok_or(AuthError::RoleNotFound)?;
        let mut permissions = Vec::from_iter(role.permissions());
        // etcd looks for a duplicate only in the first of the role's permissions with this start key.
        let first = permissions.partition_point(|permission| permission.key < granted.key);
        match permissions.get_mut(first) {
            Some(same) if (&same.key, &same.range_end) == (&granted.key, &granted.range_end) => {
                same.perm_type = granted.perm_type;
            }
            _ => {
                let last = permissions.partition_point(|permission| permission.key <= granted.key);
                permissions.insert(last, granted.clone());
            }
        }
        *role = EncodedRole::new(&role.name, permissions);
        self.role_changed(&request.name);
        Ok(AuthResponse::Done)
    }

    fn revoke_permission(&mut self, request: &AuthRoleRevokePermissionRequest) -> AuthResult {
        let role = self.roles.get_mut(&request.role).ok_or(AuthError::RoleNotFound)?;
        let is_kept =
            |permission: &Permission| (&permission.key, &permission.range_end) != (&request.key, &request.range_end);
        let reduced = EncodedRole::new(&role.name, role.permissions().filter(is_kept));
        if reduced == *role {
            return Err(AuthError::PermissionNotGranted);
        }
        *role = reduced;
        self.role_changed(&request.role);
        Ok(AuthResponse::Done)
    }

    fn bump_revision(&mut self) {
        self.revision += 1;
        self.is_revision_changed = true;
        self.unlogged.get_or_insert_default();
        Arc::make_mut(&mut self.permissions).revision = self.revision;
    }

    fn note_change(&mut self, name: UserOrRoleName) {
        self.unlogged.get_or_insert_default().push(name.clone());
        self.changed.insert(name);
    }

    fn user_changed(&mut self, name: &str) {
        self.bump_revision();
        self.note_change(UserOrRoleName::User(name.into()));
        self.recompute_permissions(name);
    }

    fn role_changed(&mut self, name: &str) {
        self.bump_revision();
        self.note_change(UserOrRoleName::Role(name.into()));
        for user in self.users_of(name) {
            self.recompute_permissions(&user);
        }
    }

    fn users_of(&self, role: &str) -> Vec<String> {
        let from_role = self.grants.range((role.to_owned(), Arc::default())..);
        from_role
            .map_while(|(granted, user)| (granted == role).then(|| user.to_string()))
            .collect()
    }

    /// Recomputes the grants, and the effective permissions of all users.
    fn recompute_all_permissions(&mut self) {
        let user_bytes = self.users.values().map(Message::encoded_len);
        self.stored_bytes = user_bytes.chain(self.roles.values().map(|role| role.bytes.len())).sum();
        let permissions = Arc::make_mut(&mut self.permissions);
        permissions.revision = self.revision;
        // A user that still exists keeps its `known_since`.
        for (name, user) in &permissions.users.clone() {
            if (self.users.get(&**name)).is_none_or(|account| account.changed_revision != user.since) {
                permissions.users.remove_mut(name);
            }
        }
        self.grants.clear();
        for name in Vec::from_iter(self.users.keys().cloned()) {
            let user = Arc::<str>::from(name.as_str());
            (self.grants).extend(self.users[&name].roles.iter().map(|role| (role.clone(), user.clone())));
            self.recompute_permissions(&name);
        }
    }

    /// Recomputes the effective permissions of a user, if authentication is enabled, or removes a deleted user's.
    fn recompute_permissions(&mut self, name: &str) {
        let users = &mut Arc::make_mut(&mut self.permissions).users;
        match self.users.get(name) {
            None => _ = users.remove_mut(name),
            Some(account) if self.is_enabled => {
                let mut user = User::new(account, &self.roles);
                if let Some(earlier) = users.get(name) {
                    user.known_since = earlier.known_since;
                }
                users.insert_mut(name.into(), Arc::new(user));
            }
            Some(_) => {}
        }
    }
}

/// Whether a request belongs to the Auth service.
fn is_auth_request(request: &InternalRaftRequest) -> bool {
    request.auth_status.is_some()
        || request.authenticate.is_some()
        || request.auth_user_get.is_some()
        || request.auth_role_get.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_list.is_some()
        || is_change(request)
}

/// Fails with the error of [`Accounts::apply`] if that is certain to deny `request` to `principal`.
pub fn check_request(principal: Principal<'_>, request: &InternalRaftRequest) -> Result<(), AuthError> {
    let is_open = !is_auth_request(request) || request.auth_status.is_some() || request.authenticate.is_some();
    let gets_self = (request.auth_user_get.as_ref()).is_some_and(|get| get.name == principal.name);
    // Only apply knows which roles a user has.
    let may_have_role = request.auth_role_get.is_some() && principal.account().is_some();
    match is_open || gets_self || may_have_role {
        true => Ok(()),
        false => principal.may_administer(),
    }
}

/// Whether a request changes users or roles, or switches authentication on or off.
pub fn is_change(request: &InternalRaftRequest) -> bool {
    request.auth_enable.is_some()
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
}

/// Decodes the base64 password hash of a proposal.
fn password(hash: &str) -> Result<Bytes, AuthError> {
    STANDARD.decode(hash).map(Bytes::from).map_err(|_| AuthError::BadHash)
}

/// The name of a stored user or role, if its value agrees with its key, which is etcd's or the page file's.
fn stored_name(key: &[u8], name: &[u8]) -> Option<String> {
    let name = std::str::from_utf8(name)
        .ok()
        .filter(|_| stored_key(key) == stored_key(name))?;
    Some(name.into())
}

#[cfg(test)]
mod tests;
