//! Simple tokens issued at login, indexed by their text.
//!
//! Each login goes through the raft log, so a member knows the tokens of all logins that it has applied. Expiry is
//! local: the TTL counts from the token's last use on this member.

use rpds::HashTrieMapSync;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Simple tokens that each login checks for expiry.
const TOKENS_SWEPT_PER_LOGIN: usize = 8;

#[derive(Debug)]
pub(super) struct Token {
    pub user: Box<str>,
    /// The user's `since` at the login. The token ends when `since` changes, so a revocation need not search for
    /// tokens.
    pub since: u64,
    used_at_s: AtomicU64,
}

/// The texts of the tokens, in the order in which logins check them for expiry. Views do not include it.
pub(super) type SweepQueue = VecDeque<Arc<[u8]>>;

/// The table of simple tokens. Clones share all that has not changed.
#[derive(Clone, Debug)]
pub(super) struct Tokens {
    ttl: Duration,
    by_text: HashTrieMapSync<Arc<[u8]>, Token>,
}

impl Tokens {
    /// Creates an empty table whose tokens expire `ttl` after their last use.
    pub(super) fn new(ttl: Duration) -> Tokens {
        let by_text = HashTrieMapSync::new_sync();
        Tokens { ttl, by_text }
    }

    fn unexpired(&self, text: &[u8], now: Duration) -> Option<&Token> {
        (self.by_text.get(text)).filter(|token| now <= Duration::from_secs(token.used_at_s.load(Relaxed)) + self.ttl)
    }

    /// Issues a token, and drops a few expired ones.
    pub(super) fn issue(&mut self, text: &[u8], user: &str, since: u64, now: Duration, queue: &mut SweepQueue) {
        for _ in 0..TOKENS_SWEPT_PER_LOGIN.min(queue.len()) {
            if self.unexpired(&queue[0], now).is_some() {
                queue.rotate_left(1);
            } else if let Some(expired) = queue.pop_front() {
                self.by_text.remove_mut(&expired);
            }
        }
        let text = Arc::<[u8]>::from(text);
        let user = user.into();
        let used_at_s = now.as_secs().into();
        queue.push_back(text.clone());
        self.by_text.insert_mut(text, Token { user, since, used_at_s });
    }

    /// Adds the tokens of an `earlier` table for which `since` has a value, with the times of their last use.
    pub(super) fn inherit(&mut self, earlier: &Tokens, since: impl Fn(&Token) -> Option<u64>, queue: &mut SweepQueue) {
        for (text, token) in &earlier.by_text {
            if let Some(since) = since(token) {
                let user = token.user.clone();
                let used_at_s = token.used_at_s.load(Relaxed).into();
                queue.push_back(text.clone());
                self.by_text.insert_mut(text.clone(), Token { user, since, used_at_s });
            }
        }
    }

    /// Revokes all tokens.
    pub(super) fn clear(&mut self) {
        *self = Tokens::new(self.ttl);
    }

    /// Returns the result of `accept` for an unexpired token. If `accept` returns a value, the token's TTL starts
    /// again.
    pub(super) fn use_with<'a, T>(
        &'a self,
        text: &[u8],
        now: Duration,
        accept: impl Fn(&'a Token) -> Option<T>,
    ) -> Option<T> {
        let token = self.unexpired(text, now)?;
        let accepted = accept(token)?;
        // Write at most once a second: threads that share a token would contend for its cache line.
        if token.used_at_s.load(Relaxed) != now.as_secs() {
            token.used_at_s.store(now.as_secs(), Relaxed);
        }
        Some(accepted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user<'a>(tokens: &'a Tokens, text: &[u8], seconds: u64) -> Option<&'a str> {
        tokens.use_with(text, Duration::from_secs(seconds), |token| Some(&*token.user))
    }

    #[test]
    fn token_ttl_counts_from_last_use() {
        let at = Duration::from_secs;
        let mut tokens = Tokens::new(at(10));
        let queue = &mut SweepQueue::new();
        tokens.issue(b"abc.1", "ann", 1, at(0), queue);
        tokens.issue(b"abd.2", "bob", 1, at(0), queue);
        let published = tokens.clone();
        assert_eq!(user(&published, b"abc.1", 9), Some("ann"));
        assert_eq!(user(&published, b"abc.1", 19), Some("ann"));
        assert_eq!(
            (user(&published, b"abd.2", 19), user(&published, b"abc.9", 19)),
            (None, None)
        );
        tokens.issue(b"aaa.3", "cid", 1, at(20), queue);
        assert_eq!((tokens.by_text.size(), queue.len()), (2, 2));
        // A clone of the token table that was published earlier is unaffected.
        tokens.clear();
        assert_eq!(
            (user(&tokens, b"abc.1", 20), user(&published, b"abc.1", 20)),
            (None, Some("ann"))
        );
    }

    #[test]
    fn login_copies_no_other_token_and_expired_ones_do_not_pile_up() {
        let at = Duration::from_secs;
        let mut tokens = Tokens::new(at(1000));
        let queue = &mut SweepQueue::new();
        let mut published = tokens.clone();
        for second in 0..10_000_u64 {
            published = tokens.clone();
            tokens.issue(&second.to_le_bytes(), "ann", 1, at(second), queue);
        }
        assert!((1000..1300).contains(&published.by_text.size()));
        assert!(queue.iter().all(|text| Arc::strong_count(text) == 2));
    }
}
