//! The credentials of a call, and a cache that lets calls with the same token share one verification.

use crate::limits::auth::CREDENTIAL_CACHE_ENTRIES;
use ringd_state_machine::auth::User;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;

/// The credentials that a client presented.
#[derive(Debug, Default)]
pub(in crate::core) struct Credentials {
    /// A simple token or a JWT.
    pub token: Option<Box<[u8]>>,
    /// The common name of the client certificate, if certificates identify users.
    pub common_name: Option<Rc<str>>,
    /// The result of the token's first successful verification.
    pub verified: OnceCell<VerifiedUser>,
    pub pinned: Option<UserAtCallStart>,
    /// Whether this member has applied every login that was committed before the token was presented.
    pub are_logins_applied: Cell<bool>,
}

impl Credentials {
    /// The user name that has been established for these credentials so far; empty if none. Verifies nothing, so it is
    /// only for logs and load reports.
    pub(crate) fn known_user(&self) -> &str {
        let verified = self.verified.get().map(|user| &*user.name);
        let pinned = self.pinned.as_ref().map(|user| &*user.name);
        verified.or(pinned).or(self.common_name.as_deref()).unwrap_or_default()
    }
}

/// The user of a token that was valid when a long call began. Expiry of the token does not affect it; deleting the user
/// or changing the password does.
#[derive(Debug)]
pub(in crate::core) struct UserAtCallStart {
    pub name: Box<str>,
    /// The user's [`User::since`] when the call began.
    pub since: u64,
}

/// The user that a token belongs to.
#[derive(Debug)]
pub(in crate::core) struct VerifiedUser {
    /// The auth revision and the second at which the token was verified. The result is valid only while both match.
    pub at: (u64, u64),
    pub name: Box<str>,
    pub user: Arc<User>,
}

/// A direct-mapped cache of recent credentials, so that a token is verified once per second rather than once per call.
pub(in crate::core) struct CredentialsCache {
    /// The cached credentials, each with the second in which it was created.
    recent: Vec<(u64, Rc<Credentials>)>,
    /// Shared credentials for anonymous callers.
    anonymous: Rc<Credentials>,
}

impl Default for CredentialsCache {
    fn default() -> CredentialsCache {
        let anonymous = Rc::<Credentials>::default();
        let recent = vec![(0, anonymous.clone()); CREDENTIAL_CACHE_ENTRIES];
        CredentialsCache { recent, anonymous }
    }
}

impl CredentialsCache {
    /// The credentials of a call with this token, on a connection with this certificate name.
    pub(super) fn get(&mut self, token: Option<&[u8]>, common_name: Option<&Rc<str>>, now_s: u64) -> Rc<Credentials> {
        let Some(text) = token else {
            return match common_name {
                None => self.anonymous.clone(),
                name => Rc::new(Credentials {
                    common_name: name.cloned(),
                    ..Default::default()
                }),
            };
        };
        let text = text.strip_prefix(b"Bearer ").unwrap_or(text);
        let hash = text.iter().take(4).fold(0, |sum, byte| 31 * sum + usize::from(*byte));
        let (since_s, recent) = &mut self.recent[hash % CREDENTIAL_CACHE_ENTRIES];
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
