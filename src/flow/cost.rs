//! The cost of a write beyond its entry. `state::cost` estimates it, and every stage of admission uses it.

use crate::limits::{CALL_COST_BYTES, COSTLY_WRITE_BYTES};

/// The estimate of what apply will store and do for a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteCost {
    /// The bytes that its puts or its lease take. The quota and a full disk never refuse a write that stores none.
    pub stored_bytes: usize,
    /// Its other work, such as compares and deletions, as the bytes of puts that would take as long.
    pub work_bytes: usize,
    /// The keys that its range deletions may remove.
    pub deleted_keys: usize,
    /// The lease that it revokes, or 0. Only the log core knows how many keys that removes.
    pub revoked_lease: i64,
    /// Whether it is a compaction or an alarm request, which an operator needs on a full disk.
    pub is_remedy: bool,
    /// Whether the estimate depends on the store, and so can change while the write waits.
    pub is_variable: bool,
}

impl WriteCost {
    /// The cost of a write that only stores `stored_bytes` from its own entry.
    pub const fn storing(stored_bytes: usize) -> WriteCost {
        WriteCost {
            stored_bytes,
            work_bytes: 0,
            deleted_keys: 0,
            revoked_lease: 0,
            is_remedy: false,
            is_variable: false,
        }
    }

    /// By how much the write stores more than its entry of `entry_bytes` holds.
    pub fn expansion(self, entry_bytes: usize) -> usize {
        self.stored_bytes.saturating_sub(entry_bytes)
    }

    /// Whether the write costs far more than its entry shows. Such writes queue apart, so that cheap ones pass them.
    pub fn is_costly(self, entry_bytes: usize) -> bool {
        self.expansion(entry_bytes) + self.work_bytes > COSTLY_WRITE_BYTES
    }

    /// The bytes that checkpoints and watches must handle, which count against the throttle.
    pub(crate) fn written(self, entry_bytes: usize) -> u64 {
        CALL_COST_BYTES + entry_bytes.max(self.stored_bytes) as u64
    }

    /// The cost that counts in the fair queue and against the window.
    pub(crate) fn total(self, entry_bytes: usize) -> u64 {
        self.written(entry_bytes) + self.work_bytes as u64
    }
}
