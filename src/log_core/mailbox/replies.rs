//! The queue of replies to the serve cores.

use super::messages::{Reply, RequestDropReason};

/// Identifies a request that waits for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiter {
    /// The index of the thread that sent the request.
    pub core: usize,
    /// The token that the sender chose to match the reply to its request.
    pub token: u64,
}

/// Replies in the order in which they were produced.
#[derive(Default)]
pub(crate) struct Replies {
    waiting: Vec<(usize, Reply)>,
    /// How many of the waiting replies `unseen` has returned.
    seen: usize,
}

impl Replies {
    /// Queues a reply to the serve core with index `core`.
    pub(crate) fn send(&mut self, core: usize, reply: Reply) {
        self.waiting.push((core, reply));
    }

    /// Queues replies that were held back until now.
    pub(crate) fn append(&mut self, replies: &mut Vec<(usize, Reply)>) {
        self.waiting.append(replies);
    }

    /// Fails the waiting request with a `Dropped` reply.
    pub(crate) fn fail(&mut self, waiter: Waiter, reason: RequestDropReason) {
        let token = waiter.token;
        self.send(waiter.core, Reply::Dropped { token, reason });
    }

    /// Replies to each waiter with `Dropped`.
    pub(crate) fn fail_all(&mut self, waiters: impl IntoIterator<Item = Waiter>, reason: RequestDropReason) {
        for waiter in waiters {
            self.fail(waiter, reason);
        }
    }

    /// Drains the queued replies, each with the index of the thread that sent the request.
    pub(crate) fn take(&mut self) -> std::vec::Drain<'_, (usize, Reply)> {
        self.seen = 0;
        self.waiting.drain(..)
    }

    /// The replies that were queued since the last call.
    pub(crate) fn unseen(&mut self) -> &mut [(usize, Reply)] {
        let seen = std::mem::replace(&mut self.seen, self.waiting.len());
        &mut self.waiting[seen..]
    }

    /// Takes over the replies that were not sent before a snapshot installation.
    pub(crate) fn inherit(&mut self, previous: Replies) {
        self.waiting.extend(previous.waiting);
    }
}
