//! Limits for authentication: passwords and tokens.

use std::time::Duration;

/// Logins that may wait for password hashing, per serve core and lane.
pub(crate) const LOGINS_WAITING_MAX: usize = 20_000;
/// How long a login waits for its turn to be hashed: the time of about a thousand hashes of the default cost. etcd has
/// no such limit.
pub(crate) const LOGIN_WAIT_MAX: Duration = Duration::from_secs(60);
/// Verified passwords that are cached, so that a repeated login skips bcrypt.
pub(crate) const PASSWORD_CACHE_ENTRIES: usize = 1024;
/// Entries in each serve core's cache of credentials by token.
pub(crate) const CREDENTIAL_CACHE_ENTRIES: usize = 256;
/// Verified JWTs that each serve core caches.
pub(crate) const JWT_CACHE_ENTRIES: usize = 4096;
/// How long a watch waits for a lost permission. Tools replace a role by revoking and granting it within seconds, but a
/// client must not take the silence for an absence of changes much longer.
pub(crate) const WATCH_SUSPENSION_MAX: Duration = Duration::from_secs(30);
