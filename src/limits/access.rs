//! Bounds of users, their passwords and their tokens.

use std::time::Duration;

/// How long a token lives from its last use, if nothing else is set; etcd's.
pub const SIMPLE_TOKEN_TTL: Duration = Duration::from_secs(300);
/// How long a signed token lives, if nothing else is set; etcd's.
pub const JWT_TTL: Duration = Duration::from_secs(300);
/// The longest password whose every byte counts, as bcrypt works.
pub const PASSWORD_MAX_BYTES: usize = 72;
/// Log-ins of a core that wait for their passwords' turn.
pub const LOGINS_WAITING_MAX: usize = 20_000;
/// Passwords that are known to be right, so that who logs in again costs no hash.
pub const PASSWORD_CACHE_ENTRIES: usize = 1024;
/// Tokens of which a core remembers whose they are.
pub const CREDENTIAL_CACHE_ENTRIES: usize = 256;
/// Signed tokens that a core knows to be right.
pub const JWT_CACHE_ENTRIES: usize = 4096;
/// Pause between two looks at the files of the keys that sign tokens.
pub const JWT_KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Calls of a core that wait until the log-in that their tokens come from is applied here.
pub const TOKEN_WAITERS_MAX: usize = 4096;
