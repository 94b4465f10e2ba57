//! Who asks, found out once for every call, and the only way to what may be read.

use super::ApiCore;
use super::caller::Caller;
use crate::api::auth::jwt::JwtProvider;
use crate::api::error;
use crate::api::method::Permission;
use crate::auth::{AuthError, Permissions, Principal, User};
use crate::grpc::Status;
use crate::limits::access::CREDENTIAL_CACHE_ENTRIES;
use crate::mvcc::view::View;
use crate::proto::etcdserverpb::{RangeRequest, RequestHeader, TxnRequest};
use crate::state::authz;
use crate::state::range::ReadableRevisions;
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

/// What a caller shows of itself.
#[derive(Debug, Default)]
pub struct Credentials {
    /// What it got for a password, or brought from elsewhere.
    pub token: Option<Box<[u8]>>,
    /// The common name of its certificate, where that is a user's.
    pub common_name: Option<Rc<str>>,
    known: OnceCell<Known>,
    pinned: Option<Pinned>,
}

/// The user of a token that was valid when a long call began. Expiry of the token does not affect it; deleting the user
/// or changing the password does.
#[derive(Debug)]
struct Pinned {
    name: Box<str>,
    /// The user's [`User::since`] at that time.
    since: u64,
}

/// Whose a token was found to be.
#[derive(Debug)]
struct Known {
    /// The revision of users and roles at which that was so, and the second.
    at: (u64, u64),
    name: Box<str>,
    user: Arc<User>,
}

impl Credentials {
    /// Whether it is known who has the token.
    pub(super) fn are_known(&self) -> bool {
        self.known.get().is_some()
    }
}

/// The newest credentials of a core by their tokens: whose a token is, is found out once a second and not for each
/// call.
pub(super) struct Shown {
    recent: Vec<(u64, Rc<Credentials>)>,
    /// Those of who shows nothing.
    none: Rc<Credentials>,
}

impl Default for Shown {
    fn default() -> Shown {
        let none = Rc::<Credentials>::default();
        let recent = vec![(0, none.clone()); CREDENTIAL_CACHE_ENTRIES];
        Shown { recent, none }
    }
}

impl Shown {
    /// What a call shows by a token, and its connection by a certificate.
    pub fn credentials(&mut self, token: Option<&[u8]>, common_name: Option<&Rc<str>>, now_s: u64) -> Rc<Credentials> {
        let Some(text) = token else {
            return match common_name {
                None => self.none.clone(),
                name => Rc::new(Credentials {
                    common_name: name.cloned(),
                    ..Default::default()
                }),
            };
        };
        let text = text.strip_prefix(b"Bearer ").unwrap_or(text);
        let letters = text
            .iter()
            .take(4)
            .fold(0, |sum, letter| 31 * sum + usize::from(*letter));
        let (since_s, recent) = &mut self.recent[letters % CREDENTIAL_CACHE_ENTRIES];
        if *since_s != now_s || recent.token.as_deref() != Some(text) {
            *since_s = now_s;
            *recent = Rc::new(Credentials {
                token: Some(text.into()),
                ..Default::default()
            });
        }
        recent.clone()
    }
}

/// What is to be read.
#[derive(Clone, Copy, Debug)]
pub enum ReadTarget<'a> {
    /// Of a range.
    Range(&'a RangeRequest),
    /// Of a transaction that only reads.
    Txn(&'a TxnRequest),
}

/// All that can be read of a view: for other members, and for callers whose permission is that of their method.
pub fn all_readable(view: &View) -> ReadableRevisions {
    ReadableRevisions {
        revision: view.revision,
        compact_revision: view.compact_revision,
    }
}

/// Whose a signed token is. It counts until its owner, or the password, is another one; in etcd until any user or role
/// changes, which is too soon for tokens that were signed elsewhere.
fn owner<'a>(signed: &JwtProvider, token: &[u8], permissions: &'a Permissions) -> Result<Principal<'a>, AuthError> {
    let claims = signed.read(token).ok_or(AuthError::InvalidToken)?;
    let asker = permissions
        .existing_user(&claims.username)
        .ok_or(AuthError::InvalidToken)?;
    let since = asker.account().map_or(u64::MAX, |account| account.since);
    match claims.revision >= since as f64 {
        true => Ok(asker),
        false => Err(AuthError::OldRevision),
    }
}

impl ApiCore {
    /// What a caller may read of a view. Reads take nothing else, so none goes past this.
    pub(in crate::api) fn readable(
        &self,
        caller: Caller,
        view: &View,
        wanted: ReadTarget<'_>,
    ) -> Result<ReadableRevisions, Status> {
        if let Some(permissions) = &view.permissions {
            let asker = self.asker(caller, permissions).map_err(error::access)?;
            let permitted = match wanted {
                ReadTarget::Range(range) => authz::check_range(asker, range),
                ReadTarget::Txn(txn) => authz::check_read_txn(asker, txn),
            };
            permitted.map_err(error::access)?;
        }
        Ok(all_readable(view))
    }

    /// Who makes a call.
    pub(in crate::api) fn asker<'a>(
        &'a self,
        caller: Caller,
        permissions: &'a Permissions,
    ) -> Result<Principal<'a>, AuthError> {
        match self.calls.get(caller) {
            Some(state) => self.identify(&state.credentials, permissions),
            None => Ok(permissions.anonymous()),
        }
    }

    /// Requires the root role for a request that is not a call, by its token alone.
    pub(in crate::api) fn require_root(&self, token: Option<&[u8]>) -> Result<(), Status> {
        let pinned = self.index.pin();
        let Some(permissions) = &pinned.view().permissions else {
            return Ok(());
        };
        let credentials = Credentials {
            token: token.map(|token| token.strip_prefix(b"Bearer ").unwrap_or(token).into()),
            ..Default::default()
        };
        let asker = self.identify(&credentials, permissions).map_err(error::access)?;
        asker.may_administer().map_err(error::access)
    }

    /// The token of a call, to be forwarded to the leader.
    pub(in crate::api) fn token_of(&self, caller: Caller) -> Option<String> {
        let token = self.calls.get(caller)?.credentials.token.as_ref()?;
        String::from_utf8(token.to_vec()).ok()
    }

    fn identify<'a>(
        &'a self,
        credentials: &'a Credentials,
        permissions: &'a Permissions,
    ) -> Result<Principal<'a>, AuthError> {
        let at = (permissions.revision(), self.now_s);
        if let Some(Known { name, user, .. }) = credentials.known.get().filter(|known| known.at == at) {
            return Ok(permissions.user_with(name, user));
        }
        if let Some(Pinned { name, since }) = &credentials.pinned
            && let Some(asker) = permissions.existing_user(name)
            && asker.account().is_some_and(|account| account.since == *since)
        {
            return Ok(asker);
        }
        let Some(token) = &credentials.token else {
            return Ok(match &credentials.common_name {
                Some(name) => permissions.user(name),
                None => permissions.anonymous(),
            });
        };
        let asker = match &self.signed_tokens {
            Some(signed) => owner(signed, token, permissions)?,
            None => {
                let now = self.settings.log_core_epoch.elapsed();
                permissions.token(token, now).ok_or(AuthError::InvalidToken)?
            }
        };
        if let Some(user) = permissions.account(asker.name) {
            // What was known before stays, and is passed over.
            let _ = credentials.known.set(Known {
                at,
                name: asker.name.into(),
                user,
            });
        }
        Ok(asker)
    }

    /// Whether authentication is on.
    pub(in crate::api) fn has_users(&self) -> bool {
        self.index.pin().view().permissions.is_some()
    }

    /// The name of the caller; empty if anonymous. While authentication is off only a certificate gives a name.
    pub(in crate::api) fn asker_name(&self, caller: Caller) -> String {
        let pinned = self.index.pin();
        let name = match &pinned.view().permissions {
            Some(permissions) => self.asker(caller, permissions).ok().map(|asker| asker.name),
            None => self
                .calls
                .get(caller)
                .and_then(|state| state.credentials.common_name.as_deref()),
        };
        name.unwrap_or_default().to_string()
    }

    /// Who makes a call, by name and revision of users and roles, if that is to be checked elsewhere: `None` for root,
    /// and while authentication is off. Nobody is refused.
    pub(in crate::api) fn asker_as_of(&self, caller: Caller) -> Result<Option<(String, u64)>, Status> {
        let pinned = self.index.pin();
        let Some(permissions) = &pinned.view().permissions else {
            return Ok(None);
        };
        let asker = self.asker(caller, permissions).map_err(error::access)?;
        match asker.revision {
            0 => Err(error::access(AuthError::UserEmpty)),
            _ if asker.may_administer().is_ok() => Ok(None),
            revision => Ok(Some((asker.name.to_string(), revision))),
        }
    }

    /// Refuses callers without a permission. What is about keys is decided where these are read or written.
    pub(in crate::api) fn admits_asker(&self, caller: Caller, permission: Permission) -> Result<(), Status> {
        if matches!(permission, Permission::Anybody | Permission::Keys) {
            return Ok(());
        }
        let pinned = self.index.pin();
        let Some(permissions) = &pinned.view().permissions else {
            return Ok(());
        };
        let asker = self.asker(caller, permissions).map_err(error::access)?;
        let permitted = match permission {
            Permission::Root => asker.may_administer(),
            _ if asker.revision == 0 => Err(AuthError::UserEmpty),
            _ => Ok(()),
        };
        permitted.map_err(error::access)
    }

    /// The header of a request that goes through the log: whose it is.
    pub(in crate::api) fn request_header(&mut self, caller: Caller) -> Result<RequestHeader, Status> {
        let id = self.request_id();
        let pinned = self.index.pin();
        let mut header = RequestHeader {
            id,
            ..Default::default()
        };
        if let Some(permissions) = &pinned.view().permissions {
            let asker = self.asker(caller, permissions).map_err(error::access)?;
            (header.username, header.auth_revision) = (asker.name.to_string(), asker.revision);
        }
        Ok(header)
    }

    /// The header of a request that goes through the log for a user as they are now, or for nobody.
    pub(super) fn request_header_of(&mut self, name: &str) -> RequestHeader {
        let id = self.request_id();
        let pinned = self.index.pin();
        let permissions = pinned.view().permissions.as_ref().filter(|_| !name.is_empty());
        let revision = permissions.map_or(0, |permissions| permissions.user(name).revision);
        RequestHeader {
            id,
            username: name.to_string(),
            auth_revision: revision,
        }
    }

    /// Keeps the user of a call's token, if that is valid now, for the rest of the call and for its nested calls.
    pub(super) fn pin_identity(&mut self, caller: Caller) {
        let pinned = self.pinned_credentials(caller);
        if let Some((credentials, state)) = pinned.zip(self.state(caller)) {
            state.credentials = Rc::new(credentials);
        }
    }

    fn pinned_credentials(&self, caller: Caller) -> Option<Credentials> {
        let token = self.calls.get(caller)?.credentials.token.as_ref()?;
        let index = self.index.pin();
        let asker = self.asker(caller, index.view().permissions.as_ref()?).ok()?;
        let (name, since) = (asker.name.into(), asker.account()?.since);
        Some(Credentials {
            token: Some(token.clone()),
            pinned: Some(Pinned { name, since }),
            ..Default::default()
        })
    }
}
