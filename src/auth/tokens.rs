//! The tokens that users were given when they logged in, each by its text.
//!
//! Every member knows every token, for each log-in goes through the log. How long a token lives is each member's own:
//! it counts from its last use there.

use hashbrown::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Parts of the table: a log-in copies one of them.
const SHARDS: usize = 64;

/// Who has it, and when it was used last, in seconds.
#[derive(Debug)]
struct Token {
    user: Box<str>,
    used_at_s: AtomicU64,
}

type Shard = HashMap<Box<[u8]>, Arc<Token>>;

/// See the module's description. A clone shares what it can.
#[derive(Clone, Debug)]
pub struct Tokens {
    life: Duration,
    shards: Vec<Arc<Shard>>,
}

impl Tokens {
    /// None yet; each will live so long.
    pub fn new(life: Duration) -> Tokens {
        let shards = vec![Arc::default(); SHARDS];
        Tokens { life, shards }
    }

    /// The shard of a token: its first letter is drawn like all others.
    fn place(token: &[u8]) -> usize {
        usize::from(token.first().copied().unwrap_or_default()) % SHARDS
    }

    /// Whether a token that was used at this second lives at `now`.
    fn lives(&self, token: &Token, now: Duration) -> bool {
        now <= Duration::from_secs(token.used_at_s.load(Relaxed)) + self.life
    }

    /// Gives a user a token. Those beside it that have ended go.
    pub(super) fn give(&mut self, text: &[u8], user: &str, now: Duration) {
        let mut shard = Shard::clone(&self.shards[Tokens::place(text)]);
        shard.retain(|_, token| self.lives(token, now));
        let token = Token {
            user: user.into(),
            used_at_s: AtomicU64::new(now.as_secs()),
        };
        shard.insert(text.into(), Arc::new(token));
        self.shards[Tokens::place(text)] = Arc::new(shard);
    }

    /// Takes all tokens of a user.
    pub(super) fn take(&mut self, user: &str) {
        for shard in &mut self.shards {
            if shard.values().any(|token| &*token.user == user) {
                Arc::make_mut(shard).retain(|_, token| &*token.user != user);
            }
        }
    }

    /// Takes all tokens.
    pub(super) fn clear(&mut self) {
        *self = Tokens::new(self.life);
    }

    /// Who has a token, if it has not ended; its life begins anew.
    pub fn user(&self, text: &[u8], now: Duration) -> Option<&str> {
        let token = self.shards[Tokens::place(text)].get(text)?;
        if !self.lives(token, now) {
            return None;
        }
        // Cores that use the same token would wait for each other's writes.
        if token.used_at_s.load(Relaxed) != now.as_secs() {
            token.used_at_s.store(now.as_secs(), Relaxed);
        }
        Some(&token.user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_lives_from_its_last_use() {
        let at = Duration::from_secs;
        let mut tokens = Tokens::new(at(10));
        tokens.give(b"abc.1", "ann", at(0));
        tokens.give(b"abd.2", "bob", at(0));
        let published = tokens.clone();
        assert_eq!(published.user(b"abc.1", at(9)), Some("ann"));
        assert_eq!(published.user(b"abc.1", at(19)), Some("ann"));
        assert_eq!(
            (published.user(b"abd.2", at(19)), published.user(b"abc.9", at(19))),
            (None, None)
        );
        // What was published before is as it was.
        tokens.give(b"aaa.3", "cid", at(20));
        assert_eq!(tokens.shards[Tokens::place(b"a")].len(), 2);
        tokens.take("ann");
        assert_eq!(
            (tokens.user(b"abc.1", at(20)), published.user(b"abc.1", at(20))),
            (None, Some("ann"))
        );
        tokens.clear();
        assert_eq!(tokens.user(b"aaa.3", at(20)), None);
    }
}
