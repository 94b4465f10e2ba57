//! The memory budget and the quota that suit a capture's data, by the rules of `docs/operating/sizing.md`.

use ringctl_data_files::sizing::advised_budget;
use ringd_conversion::limits::ETCD_QUOTA_BYTES_DEFAULT;
use serde::Serialize;

const BUDGET_STEP: u64 = 256 << 20;
const QUOTA_STEP: u64 = 1 << 30;

/// The sizes of the captured cluster.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    /// The peak of ringd's key index.
    pub index_bytes: u64,
    /// The current keys and values.
    pub live_bytes: u64,
    /// etcd's file, which has had room for the longest history so far.
    pub database_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Advice {
    pub memory_budget_bytes: u64,
    pub quota_bytes: u64,
}

impl Sizes {
    /// The advice for `factor` times today's data. The budget holds every current value. The quota relies on no
    /// compression, so it also fits encrypted values and the way back to etcd.
    pub(super) fn advice(&self, factor: u64) -> Advice {
        let budget = advised_budget(factor * self.index_bytes) + factor * self.live_bytes;
        let quota = (2 * factor * self.database_bytes).max(ETCD_QUOTA_BYTES_DEFAULT);
        Advice {
            memory_budget_bytes: budget.next_multiple_of(BUDGET_STEP),
            quota_bytes: quota.next_multiple_of(QUOTA_STEP),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_rounded_up_and_never_below_the_default_quota() {
        let mebibytes = |sizes: [u64; 3], factor| {
            let [index_bytes, live_bytes, database_bytes] = sizes.map(|size| size << 20);
            let sizes = Sizes {
                index_bytes,
                live_bytes,
                database_bytes,
            };
            let advice = sizes.advice(factor);
            [advice.memory_budget_bytes >> 20, advice.quota_bytes >> 20]
        };
        assert_eq!(mebibytes([0, 0, 0], 2), [256, 2048]);
        assert_eq!(mebibytes([100, 1500, 3000], 1), [2048, 6144]);
        assert_eq!(mebibytes([100, 1500, 3000], 2), [3840, 12288]);
    }
}
