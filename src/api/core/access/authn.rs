//! Identifies the user of a call and checks their permissions.
//!
//! [`Authenticator`] holds a serve core's state for verifying tokens and passwords. [`CallAuth`] applies it to one
//! call, and is the only source of the [`ReadableRevisions`] that a client's read needs.

use super::credentials::{Credentials, CredentialsCache, UserAtCallStart, VerifiedUser};
use super::delayed::token_index;
use crate::auth::jwt::{self, JwtProvider, KeyFiles};
use crate::auth::passwords::PasswordHasher;
use crate::core::call::caller::Caller;
use crate::core::call::table::Calls;
use crate::error;
use crate::limits::auth::LOGINS_WAITING_MAX;
use crate::method::Permission;
use ringd_config::auth::AuthConfig;
use ringd_proto::etcdserverpb::{RangeRequest, RequestHeader, TxnRequest};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth::{AuthError, Permissions, Principal};
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::ReadableRevisions;
use ringd_state_machine::state::standby::StandbyError;
use ringd_state_machine::state::{authz, validate};
use ringd_state_machine::state_table::{ClusterRole, Operation};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The request whose keys are to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyReadingRequest<'a> {
    /// A range request.
    Range(&'a RangeRequest),
    /// A read-only transaction.
    Txn(&'a TxnRequest),
}

/// Read access to all revisions of a view without a permission check: for peers, and for gRPC methods whose
/// method-level permission is sufficient.
pub(crate) fn all_readable(view: &View) -> ReadableRevisions {
    ReadableRevisions {
        revision: view.revision,
        compact_revision: view.compact_revision,
    }
}

/// The user of a JWT. The token stays valid until that user is recreated or changes their password. etcd invalidates
/// it when any user or role changes, which is too early for tokens that were signed elsewhere.
fn jwt_user<'a>(jwt: &JwtProvider, token: &[u8], permissions: &'a Permissions) -> Result<Principal<'a>, AuthError> {
    let claims = jwt.read(token).ok_or(AuthError::InvalidToken)?;
    let principal = permissions
        .existing_user(&claims.username)
        .ok_or(AuthError::InvalidToken)?;
    let since = principal.account().map_or(u64::MAX, |account| account.since);
    if claims.revision >= since as f64 {
        Ok(principal)
    } else {
        Err(AuthError::OldRevision)
    }
}

/// One serve core's state for verifying tokens and passwords.
pub(crate) struct Authenticator {
    cache: CredentialsCache,
    /// The time at which the latest request message arrived, in whole seconds. Cached token verifications expire when
    /// this value changes.
    now_s: u64,
    /// The zero point of the log core's clock, by which simple tokens expire.
    log_core_epoch: Instant,
    /// The JWT provider; set only with `--auth-token=jwt`.
    jwt: Option<Rc<JwtProvider>>,
    passwords: Arc<PasswordHasher>,
    /// For each lane, a ticket of which every queued password hash and JWT signature holds a clone.
    password_jobs: [Arc<()>; serve::HEAVY_LANES],
}

impl Authenticator {
    pub(in crate::core) fn new(config: &AuthConfig, log_core_epoch: Instant) -> Authenticator {
        Authenticator {
            cache: CredentialsCache::default(),
            now_s: 0,
            log_core_epoch,
            jwt: None,
            passwords: Arc::new(PasswordHasher::new(config.bcrypt_cost)),
            password_jobs: std::array::from_fn(|_| Arc::new(())),
        }
    }

    /// Switches from simple tokens to JWTs, and reloads the keys whenever their files change.
    pub(in crate::core) fn enable_jwt(&mut self, files: KeyFiles, ttl: Duration) {
        let provider = Rc::new(JwtProvider::new(&files, ttl));
        serve::spawn(jwt::reload_periodically(Rc::downgrade(&provider), files));
        self.jwt = Some(provider);
    }

    pub(crate) fn jwt(&self) -> Option<Rc<JwtProvider>> {
        self.jwt.clone()
    }

    pub(crate) fn passwords(&self) -> Arc<PasswordHasher> {
        self.passwords.clone()
    }

    /// A ticket for a password or signing job, unless too many wait in its lane already.
    pub(super) fn admit_password_job(&self, lane: usize) -> Option<Arc<()>> {
        let ticket = &self.password_jobs[lane];
        (Arc::strong_count(ticket) <= LOGINS_WAITING_MAX).then(|| ticket.clone())
    }

    pub(in crate::core) fn set_time(&mut self, now: Duration) {
        self.now_s = now.as_secs();
    }

    /// Whether all keys of `view` may be stale. Like tokens, that goes by the log core's clock.
    pub(crate) fn is_stale(&self, view: &View) -> bool {
        view.freshness.is_stale(view.role, || self.log_core_epoch.elapsed())
    }

    /// The credentials for a new call.
    pub(in crate::core) fn credentials(
        &mut self,
        token: Option<&[u8]>,
        common_name: Option<&Rc<str>>,
    ) -> Rc<Credentials> {
        self.cache.get(token, common_name, self.now_s)
    }

    /// Requires the root role for a plain HTTP request, which only its token identifies.
    pub(crate) fn require_root(&self, view: &View, token: Option<&[u8]>) -> Result<(), Status> {
        let Some(permissions) = &view.permissions else {
            return Ok(());
        };
        let credentials = Credentials {
            token: token.map(|token| token.strip_prefix(b"Bearer ").unwrap_or(token).into()),
            ..Default::default()
        };
        let principal = self.identify(&credentials, permissions).map_err(error::auth)?;
        principal.may_administer().map_err(error::auth)
    }

    /// Verifies a token, so that [`Credentials::known_user`] names its user although no permission was checked.
    pub(in crate::core) fn verify_token(&self, credentials: &Credentials, view: &View) {
        if let Some(permissions) = &view.permissions {
            let _ = self.identify(credentials, permissions);
        }
    }

    fn identify<'a>(
        &'a self,
        credentials: &'a Credentials,
        permissions: &'a Permissions,
    ) -> Result<Principal<'a>, AuthError> {
        let at = (permissions.revision(), self.now_s);
        if let Some(VerifiedUser { name, user, .. }) = credentials.verified.get().filter(|verified| verified.at == at) {
            return Ok(permissions.user_with(name, user));
        }
        if let Some(UserAtCallStart { name, since }) = &credentials.pinned
            && let Some(principal) = permissions.existing_user(name)
            && principal.account().is_some_and(|account| account.since == *since)
        {
            return Ok(principal);
        }
        let Some(token) = &credentials.token else {
            return Ok(match &credentials.common_name {
                Some(name) => permissions.user(name),
                None => permissions.anonymous(),
            });
        };
        let principal = match &self.jwt {
            Some(jwt) => jwt_user(jwt, token, permissions)?,
            None => {
                let now = self.log_core_epoch.elapsed();
                permissions.token(token, now).ok_or(AuthError::InvalidToken)?
            }
        };
        if let Some(user) = permissions.account(principal.name) {
            // A cached token verification cannot be replaced. Once it is stale, the cache lookup above skips it.
            let _ = credentials.verified.set(VerifiedUser {
                at,
                name: principal.name.into(),
                user,
            });
        }
        Ok(principal)
    }
}

/// Authentication and authorization of one call. Creating this value does no user lookup.
#[derive(Clone, Copy)]
pub(crate) struct CallAuth<'a> {
    pub(in crate::core) authenticator: &'a Authenticator,
    pub(in crate::core) calls: &'a Calls,
    pub(in crate::core) index: &'a SharedKeyIndex<View>,
    pub(in crate::core) caller: Caller,
}

impl<'a> CallAuth<'a> {
    /// The call's credentials; `None` once the call has completed.
    fn credentials(self) -> Option<&'a Credentials> {
        Some(&self.calls.get(self.caller)?.credentials)
    }

    /// The user who makes the call.
    pub(crate) fn principal(self, permissions: &'a Permissions) -> Result<Principal<'a>, AuthError> {
        match self.credentials() {
            Some(credentials) => self.authenticator.identify(credentials, permissions),
            None => Ok(permissions.anonymous()),
        }
    }

    /// Authorizes a read of the view. The read functions take the returned value as proof, so none can skip this
    /// check.
    #[inline]
    pub(crate) fn readable(self, view: &View, target: KeyReadingRequest<'_>) -> Result<ReadableRevisions, Status> {
        if let Some(permissions) = &view.permissions {
            let principal = self.principal(permissions).map_err(error::auth)?;
            let permitted = match target {
                KeyReadingRequest::Range(range) => authz::check_range(principal, range),
                KeyReadingRequest::Txn(txn) => authz::check_txn_keys(principal, txn),
            };
            permitted.map_err(error::auth)?;
        }
        if !view.role.allows(Operation::Read) {
            return Err(error::copying());
        }
        if view.role != ClusterRole::Open || view.freshness.has_fenced_prefixes() {
            self.check_read_is_current(view, target)?;
        }
        Ok(all_readable(view))
    }

    /// Fails if a linearizable read may miss writes that another cluster has taken (safety rule 70).
    #[cold]
    fn check_read_is_current(self, view: &View, target: KeyReadingRequest<'_>) -> Result<(), Status> {
        let freshness = &view.freshness;
        let (is_serializable, is_fenced) = match target {
            KeyReadingRequest::Range(range) => (range.serializable, freshness.is_fenced(&range.key, &range.range_end)),
            KeyReadingRequest::Txn(txn) => (validate::is_serializable(txn), freshness.reads_fenced_key(txn)),
        };
        if is_serializable {
            return Ok(());
        }
        if is_fenced && !self.allows_stale() {
            return Err(error::moved());
        }
        self.check_current(view)
    }

    /// Fails if all keys may be stale, unless the client allows that.
    pub(crate) fn check_current(self, view: &View) -> Result<(), Status> {
        if self.authenticator.is_stale(view) && !self.allows_stale() {
            return Err(error::status(&StandbyError::of_read_in(view.role).into()));
        }
        Ok(())
    }

    pub(crate) fn allows_stale(self) -> bool {
        self.calls.get(self.caller).is_some_and(|state| state.allows_stale)
    }

    /// Checks a method's permission. Access to keys is checked later, where they are read or written.
    #[inline]
    pub(crate) fn authorize(self, permission: Permission) -> Result<(), Status> {
        if matches!(permission, Permission::Anybody | Permission::Keys) {
            return Ok(());
        }
        let pinned = self.index.pin();
        let Some(permissions) = &pinned.view().permissions else {
            return Ok(());
        };
        let principal = self.principal(permissions).map_err(error::auth)?;
        let permitted = match permission {
            Permission::Root => principal.may_administer(),
            _ if principal.revision == 0 => Err(AuthError::UserEmpty),
            _ => Ok(()),
        };
        permitted.map_err(error::auth)
    }

    /// The call's token, for forwarding to the leader.
    pub(crate) fn token(self) -> Option<String> {
        String::from_utf8(self.credentials()?.token.as_ref()?.to_vec()).ok()
    }

    /// The user's name; empty if anonymous. While authentication is disabled, only a certificate provides a name.
    pub(crate) fn user_name(self) -> String {
        let pinned = self.index.pin();
        let name = match &pinned.view().permissions {
            Some(permissions) => self.principal(permissions).ok().map(|principal| principal.name),
            None => self
                .credentials()
                .and_then(|credentials| credentials.common_name.as_deref()),
        };
        name.unwrap_or_default().to_string()
    }

    /// The caller's name for logs: its user, or else the name in its certificate, which no metadata can hide.
    pub(crate) fn logged_name(self) -> String {
        let user = self.user_name();
        let state = self.calls.get(self.caller);
        match state.and_then(|state| state.certificate.as_deref()) {
            Some(certificate) if user.is_empty() => certificate.to_string(),
            _ => user,
        }
    }

    /// The user's name and the auth revision, for a permission check that the log core makes. `None` if no check is
    /// needed: for root, and while authentication is disabled. Anonymous callers are rejected.
    pub(crate) fn user_to_check(self) -> Result<Option<(String, u64)>, Status> {
        let pinned = self.index.pin();
        let Some(permissions) = &pinned.view().permissions else {
            return Ok(None);
        };
        let principal = self.principal(permissions).map_err(error::auth)?;
        match principal.revision {
            0 => Err(error::auth(AuthError::UserEmpty)),
            _ if principal.may_administer().is_ok() => Ok(None),
            revision => Ok(Some((principal.name.to_string(), revision))),
        }
    }

    /// The header for a proposal with this id, naming the user that apply will authorize.
    pub(in crate::core) fn request_header(self, id: u64) -> Result<RequestHeader, Status> {
        let pinned = self.index.pin();
        let mut header = RequestHeader {
            id,
            ..Default::default()
        };
        if let Some(permissions) = &pinned.view().permissions {
            let principal = self.principal(permissions).map_err(error::auth)?;
            (header.username, header.auth_revision) = (principal.name.to_string(), principal.revision);
        }
        Ok(header)
    }

    /// The raft log index in the call's simple token, if the token may come from a login that this member has not
    /// applied yet.
    pub(in crate::core) fn awaited_login(self) -> Option<u64> {
        let credentials = self.credentials()?;
        let token = credentials
            .token
            .as_ref()
            .filter(|_| credentials.verified.get().is_none() && !credentials.are_logins_applied.get())?;
        let pinned = self.index.pin();
        let view = pinned.view();
        let index = token_index(token).filter(|index| *index >= view.applied_index)?;
        let now = self.authenticator.log_core_epoch.elapsed();
        let is_known = view.permissions.as_ref()?.token(token, now).is_some();
        (!is_known).then_some(index)
    }

    /// Credentials that keep the token's user after the token expires. `None` unless the token is valid now.
    pub(in crate::core) fn pinned_credentials(self) -> Option<Credentials> {
        let token = self.credentials()?.token.as_ref()?;
        let index = self.index.pin();
        let principal = self.principal(index.view().permissions.as_ref()?).ok()?;
        let name = principal.name.into();
        let since = principal.account()?.since;
        Some(Credentials {
            token: Some(token.clone()),
            pinned: Some(UserAtCallStart { name, since }),
            ..Default::default()
        })
    }
}

/// The header for a proposal on behalf of the named user, at the auth revision of `view`. An empty name is anonymous.
pub(in crate::core) fn request_header_for(view: &View, id: u64, name: &str) -> RequestHeader {
    let permissions = view.permissions.as_ref().filter(|_| !name.is_empty());
    let auth_revision = permissions.map_or(0, |permissions| permissions.user(name).revision);
    RequestHeader {
        id,
        username: name.to_string(),
        auth_revision,
    }
}
