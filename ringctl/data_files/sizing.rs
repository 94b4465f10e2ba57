//! Whether a member's data fits its quota and its memory budget.

use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_conversion::limits::ETCD_QUOTA_BYTES_DEFAULT;
use ringd_conversion::{ImportForecast, SpaceForExport};
use ringd_log_core::budget::MemoryBudget;

/// `docs/operating/sizing.md` recommends a memory budget of this many times the index.
const BUDGET_PER_INDEX_BYTE: u64 = 3;

/// A negative `--quota-backend-bytes` disables the quota.
pub fn effective_quota(flag: i64) -> Option<u64> {
    match u64::try_from(flag).ok()? {
        0 => Some(ETCD_QUOTA_BYTES_DEFAULT),
        quota => Some(quota),
    }
}

pub fn advised_budget(index_bytes: u64) -> u64 {
    (BUDGET_PER_INDEX_BYTE * index_bytes).max(MEMORY_BUDGET_MIN)
}

pub fn warnings(forecast: &ImportForecast, budget: &MemoryBudget, quota: Option<u64>) -> Vec<String> {
    let mut warnings = forecast.warnings.clone();
    if quota.is_some_and(|quota| forecast.store.page_file_bytes >= quota - quota / 10) {
        warnings.push("the data is near or above the quota; raise --quota-backend-bytes to avoid NOSPACE".to_string());
    }
    warnings.extend(budget.log_core.index_overflow(forecast.store.index_bytes as usize));
    if let SpaceForExport::Lacks(_) = forecast.export {
        warnings.push("there is too little disk space to switch back".to_string());
    }
    warnings
}
