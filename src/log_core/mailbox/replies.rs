//! Answers on their way to the serve cores, in the order in which they became known.

use super::messages::{Dropped, Reply};

/// Who waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The serve core.
    pub core: usize,
    /// Its token.
    pub token: u64,
}

/// See the module's description.
#[derive(Default)]
pub(in crate::log_core) struct Replies {
    waiting: Vec<(usize, Reply)>,
}

impl Replies {
    /// Adds an answer to serve core `core`.
    pub fn send(&mut self, core: usize, reply: Reply) {
        self.waiting.push((core, reply));
    }

    /// Adds answers that were kept elsewhere until now.
    pub fn append(&mut self, replies: &mut Vec<(usize, Reply)>) {
        self.waiting.append(replies);
    }

    /// Tells who waits that it comes to nothing.
    pub fn fail(&mut self, waiter: Waiter, reason: Dropped) {
        let token = waiter.token;
        self.send(waiter.core, Reply::Dropped { token, reason });
    }

    /// As `fail`, for all of them.
    pub fn fail_all(&mut self, waiters: impl IntoIterator<Item = Waiter>, reason: Dropped) {
        for waiter in waiters {
            self.fail(waiter, reason);
        }
    }

    /// Takes all answers.
    pub fn take(&mut self) -> std::vec::Drain<'_, (usize, Reply)> {
        self.waiting.drain(..)
    }

    /// Goes on with what a log core before this one left.
    pub fn inherit(&mut self, previous: Replies) {
        self.waiting.extend(previous.waiting);
    }
}
