//! Password hashing and verification with bcrypt.
//!
//! bcrypt is deliberately slow. Verified passwords are therefore cached in memory as keyed digests, so that thousands
//! of clients of one user that reconnect after a restart cost a single hash.

use crate::limits::auth::PASSWORD_CACHE_ENTRIES;
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bcrypt::{HashParts, Version};
use ringd_config::limits::PASSWORD_MAX_BYTES;
use ringd_reactor::serve::HEAVY_LANES;
use std::collections::HashSet;
use std::sync::{Mutex, OnceLock, PoisonError};

/// The error text of Go's bcrypt for a password that is too long.
const TOO_LONG: &str = "bcrypt: password length exceeds 72 bytes";

/// Why a new password could not be hashed.
#[derive(Debug, thiserror::Error)]
pub enum PasswordHashError {
    #[error("{TOO_LONG}")]
    TooLong,
    #[error(transparent)]
    Bcrypt(#[from] bcrypt::BcryptError),
}

/// The lane of all work that costs no more than a hash of `--bcrypt-cost`.
pub(crate) const COMMON_LANE: usize = 0;

/// One serve core's bcrypt hasher and cache of verified passwords. Its methods are slow and must run on a worker
/// thread.
pub struct PasswordHasher {
    cost: u32,
    key: hmac::Key,
    verified: Mutex<HashSet<[u8; 32]>>,
    /// The hash that an unknown user's password is checked against, so that timing does not reveal which users exist.
    dummy_hash: OnceLock<String>,
}

impl PasswordHasher {
    /// `cost` is the bcrypt cost for new hashes.
    pub fn new(cost: u32) -> PasswordHasher {
        PasswordHasher {
            cost,
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            verified: Mutex::default(),
            dummy_hash: OnceLock::new(),
        }
    }

    /// Hashes a new password, base64-encoded as in the raft request.
    pub fn hash(&self, password: &str) -> Result<String, PasswordHashError> {
        if password.len() > PASSWORD_MAX_BYTES {
            return Err(PasswordHashError::TooLong);
        }
        self.hashed(password).map(|hash| STANDARD.encode(hash))
    }

    fn hashed(&self, password: &str) -> Result<String, PasswordHashError> {
        let hash = bcrypt::hash_with_salt(password, self.cost, rand::random())?;
        // The `$2a$` format of Go's bcrypt, for compatibility with etcd members.
        Ok(hash.format_for_version(Version::TwoA))
    }

    /// The lane in which to verify `hash`. Anybody can request a verification, and one can take days, so each cost
    /// above `--bcrypt-cost` has its own lane. This method is fast.
    pub(crate) fn lane(&self, hash: Option<&[u8]>) -> usize {
        let parts = hash.and_then(|hash| str::from_utf8(hash).ok()?.parse::<HashParts>().ok());
        let cost = parts.map(|parts| parts.get_cost() as usize);
        // bcrypt rejects a cost beyond the lanes at once.
        cost.filter(|cost| (self.cost as usize + 1..HEAVY_LANES).contains(cost))
            .unwrap_or(COMMON_LANE)
    }

    /// Whether `password` matches `hash`. Without a hash the result is false, and takes just as long.
    pub fn verify(&self, password: &str, hash: Option<&[u8]>) -> bool {
        let Some(hash) = hash.and_then(|hash| std::str::from_utf8(hash).ok()) else {
            let hash = self.dummy_hash.get_or_init(|| self.hashed("").unwrap_or_default());
            // Verify and discard the result, so that an unknown user takes as long as a known one.
            let _ = bcrypt::verify(password, hash);
            return false;
        };
        let mut proof = hmac::Context::with_key(&self.key);
        proof.update(&(hash.len() as u64).to_be_bytes());
        proof.update(hash.as_bytes());
        proof.update(password.as_bytes());
        let mut digest = [0; 32];
        digest.copy_from_slice(proof.sign().as_ref());
        let verified = || self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if verified().contains(&digest) {
            return true;
        }
        // A malformed hash, as an old database may contain, matches no password.
        let matches = bcrypt::verify(password, hash).unwrap_or(false);
        if matches {
            let mut verified = verified();
            if verified.len() >= PASSWORD_CACHE_ENTRIES {
                verified.clear();
            }
            verified.insert(digest);
        }
        matches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_verifies_only_against_its_own_hash() {
        let passwords = PasswordHasher::new(4);
        let hash = STANDARD.decode(passwords.hash("secret").unwrap()).unwrap();
        assert!(hash.starts_with(b"$2a$04$"));
        for _ in 0..2 {
            assert!(passwords.verify("secret", Some(&hash)));
            assert!(!passwords.verify("Secret", Some(&hash)) && !passwords.verify("secret", None));
        }
        assert!(!passwords.verify("", Some(b"")) && !passwords.verify("", None));
        // A hash of "123" from Go's bcrypt.
        let go_hash = b"$2a$10$K1XDIO4Obe4fKdPaNkbPQ.c8ZpvLmjcJJrLkfXm6nF8yZcUDH9y0W";
        assert!(!passwords.verify("1234", Some(go_hash)));
        let long = "x".repeat(72);
        assert!(passwords.hash(&long).is_ok());
        let refused = passwords.hash(&(long + "x")).map_err(|error| error.to_string());
        assert_eq!(refused, Err(TOO_LONG.to_string()));
    }

    #[test]
    fn each_cost_above_the_configured_one_has_its_own_lane() {
        let hash = |cost: u32| format!("$2a${cost}${}", ".".repeat(53)).into_bytes();
        let lanes = [10, 11, 12, 31, 32].map(|cost| PasswordHasher::new(11).lane(Some(&hash(cost))));
        assert_eq!(lanes, [COMMON_LANE, COMMON_LANE, 12, 31, COMMON_LANE]);
    }
}
