//! Lets the peer transport leave the log core asleep for a response that can wait (`consensus::node::quiet`).
//!
//! The transport queues the response and then reads the index. The log core writes the index and then, before it
//! sleeps, looks at the queue. Both have a fence in between, so a response that matters is never left there.

use ringd_engine::consensus::node::quiet::Confirmation;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

/// The leader's settled index as of the log core's last loop iteration. Clones share it.
#[derive(Clone, Default)]
pub struct SettledIndex(Arc<AtomicU64>);

impl SettledIndex {
    /// For the log core, whose doorbell has the fence.
    pub fn set(&self, index: Option<u64>) {
        self.0.store(index.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether a response that is queued already can wait.
    pub fn lets_wait(&self, confirmation: Confirmation) -> bool {
        fence(Ordering::SeqCst);
        let index = self.0.load(Ordering::Relaxed);
        index != 0 && confirmation.can_wait(index)
    }
}
