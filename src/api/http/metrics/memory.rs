//! Attributes the resident memory: to the shares of the budget, and to the uses that have no limit of their own.

use crate::core::settings::MemorySettings;
use crate::counters::CoreMetrics;
use crate::read::records::SHARED_PAGE_BYTES;
use ringd_log_core::memory::MemoryUse;
use ringd_memory::pool::Class;
use ringd_memory::tally;
use ringd_metrics::MetricType::Gauge;
use ringd_metrics::{MetricsText, ProcessStats};
use ringd_reactor::allocator;
use ringd_state_machine::limits::{WATCH_BYTES, WATCH_STREAM_BYTES};
use ringd_storage::pages::CacheUsage;
use std::sync::atomic::Ordering::Relaxed;

/// The value of the metric label `core` for memory of no particular thread.
const PROCESS: &str = "process";
/// The value of the metric label `core` for the log core.
pub(super) const LOG: &str = "log";
/// The value of the metric label `core` for resources that all serve cores share.
const ALL_SERVE: &str = "serve";

/// One component's part of the memory budget: thread name, component name, bytes used, and limit.
type MemoryShareRow<'a> = (&'a str, &'static str, u64, u64);

pub(super) fn put(
    text: &mut MetricsText,
    settings: &MemorySettings,
    cores: &[(&str, &CoreMetrics)],
    memory: Option<&MemoryUse>,
) {
    let reads = &settings.reads;
    // Long reads may temporarily hold twice their memory budget, so that is the limit to report.
    let reads = (ALL_SERVE, "reads", reads.held() as u64, 2 * reads.max() as u64);
    let of_cores = cores.iter().flat_map(|(name, core)| of_serve_core(name, core));
    let of_log = memory.into_iter().flat_map(|memory| of_log_core(LOG, memory));
    let shares: Vec<MemoryShareRow> = of_cores.chain([reads]).chain(of_log).collect();
    let mut others = of_process().map(|(share, bytes)| (PROCESS, share, bytes)).to_vec();
    others.extend(
        memory
            .into_iter()
            .flat_map(beside_log_core_shares)
            .map(|(share, bytes)| (LOG, share, bytes as u64)),
    );
    others.push((
        ALL_SERVE,
        "watch-keys",
        settings.budget.pool().used(Class::WatchKeys) as u64,
    ));
    for (name, core) in cores {
        let watches = core.watches.get() * WATCH_BYTES as u64 + core.watch_streams.get() * WATCH_STREAM_BYTES as u64;
        others.extend([
            (*name, "watches", watches),
            (
                *name,
                "connections",
                core.connection_bytes.get().saturating_sub(watches),
            ),
        ]);
    }
    put_memory(text, &shares, &others);
}

fn of_process() -> [(&'static str, u64); 4] {
    let process = ProcessStats::read();
    let statistics: serde_json::Value = serde_json::from_str(&allocator::statistics()).unwrap_or_default();
    let current = |name: &str| statistics[name]["current"].as_u64().unwrap_or(0);
    // The allocator also counts pages that nothing has touched yet.
    let held = current("committed").min(process.resident_bytes.saturating_sub(process.mapped_bytes));
    [
        ("program", process.mapped_bytes),
        ("allocator-free", held.saturating_sub(current("allocated"))),
        ("disk-buffers", tally::DISK_BUFFERS.bytes() as u64),
        ("compression", tally::COMPRESSION.bytes() as u64),
    ]
}

fn beside_log_core_shares(memory: &MemoryUse) -> [(&'static str, usize); 4] {
    // The shares `unstored` and `proposals` have the newer entries.
    let retained = memory
        .entries
        .saturating_sub(memory.unstored as usize + memory.proposals);
    [
        ("raft-log", retained + memory.entry_table),
        ("old-events", tally::EVENT_BLOCKS.bytes().saturating_sub(memory.window)),
        ("index-cache", memory.index_cache),
        ("compacted", memory.compacted),
    ]
}

/// The use and limit of each part of the memory budget that belongs to a serve core.
fn of_serve_core<'a>(name: &'a str, core: &CoreMetrics) -> [MemoryShareRow<'a>; 3] {
    let shares = [
        ("answers", &core.answers),
        ("requests", &core.requests),
        ("page-cache", &core.page_cache),
    ];
    shares.map(|(share, bytes)| (name, share, bytes.used.get(), bytes.limit.get()))
}

/// The use and limit of each part of the memory budget that belongs to the log core. The limit for the event window
/// includes the limit for records that are not checkpointed yet.
fn of_log_core<'a>(name: &'a str, memory: &MemoryUse) -> [MemoryShareRow<'a>; 7] {
    let limits = &memory.limits;
    let CacheUsage { bytes, capacity, .. } = memory.cache;
    let window = limits.window as u64 + limits.unstored_max;
    // The index is charged extra for short keys, to leave room for their deletion, so their limit is lower.
    let index_max = limits.index_max as f64 * (memory.index as f64 / memory.index_charged as f64).min(1.0);
    [
        (name, "window", memory.window as u64, window),
        (name, "unstored", memory.unstored, limits.unstored_max),
        (name, "proposals", memory.proposals as u64, limits.pending_max as u64),
        (name, "index", memory.index as u64, index_max as u64),
        (name, "page-cache", bytes as u64, capacity as u64),
        (
            name,
            "resident-pages",
            memory.resident.bytes as u64,
            memory.resident.capacity as u64,
        ),
        (
            name,
            "dictionaries",
            memory.dictionaries.bytes as u64,
            memory.dictionaries.capacity as u64,
        ),
    ]
}

fn put_memory(text: &mut MetricsText, shares: &[MemoryShareRow], others: &[(&str, &str, u64)]) {
    let help = "Bytes in use, inside and outside --memory-budget.";
    text.family("ringd_memory_used_bytes", Gauge, help);
    for (core, share, used, _) in shares {
        text.series(&[("core", core), ("share", share)], *used as f64);
    }
    for (core, share, used) in others {
        text.series(&[("core", core), ("share", share)], *used as f64);
    }
    // Negative, so that a sum counts these pages once.
    let counted_twice = 0.0 - SHARED_PAGE_BYTES.load(Relaxed) as f64;
    text.series(&[("core", ALL_SERVE), ("share", "counted-twice")], counted_twice);
    let help = "Size in bytes of a share of --memory-budget.";
    text.family("ringd_memory_limit_bytes", Gauge, help);
    for (core, share, _, limit) in shares {
        text.series(&[("core", core), ("share", share)], *limit as f64);
    }
}
