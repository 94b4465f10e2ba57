//! Checks that a healthy quorum makes progress, while a fault of another member or link lasts.
//!
//! The other clients wait for each response, so they slow down with the cluster. These puts come at a fixed rate, which
//! reveals a queue that grows.

use crate::cluster::SimulatedCluster;
use crate::model::Op;

const PUTS: usize = 12;
/// The longest that one of them may take.
const PUT_BOUND_US: u64 = 3_000_000;

impl SimulatedCluster {
    /// Sends puts of `bytes` to member `id`, one in each interval. Fails unless all succeed in time.
    pub(super) fn expect_puts(&mut self, id: u64, bytes: usize, interval_us: u64) -> Result<(), String> {
        let mut pending = Vec::new();
        let mut next_us = self.now_us;
        let mut sent = 0;
        while sent < PUTS || !pending.is_empty() {
            if sent < PUTS && self.now_us >= next_us {
                self.send_op(sent % self.clients.len(), id, Op::put("key0000", vec![b'v'; bytes]));
                pending.push((self.tokens, self.now_us));
                next_us += interval_us;
                sent += 1;
            }
            self.step()?;
            self.heal_due_faults()?;
            pending.retain(|(token, _)| {
                self.unanswered.contains(token) || self.ledger.answer(*token).is_none_or(|answer| !answer.is_ok)
            });
            if (pending.first()).is_some_and(|(_, since_us)| self.now_us > since_us + PUT_BOUND_US) {
                return Err(format!("a healthy quorum makes no progress: {}", self.describe()));
            }
        }
        Ok(())
    }
}
