//! The metrics registry and the Prometheus text format.
//!
//! Counting needs no lock and no atomic read-modify-write. A cell has one writing thread; any thread may read it and
//! sees a recent value. The log core keeps its metrics in plain [`Histogram`]s and numbers, which it returns in
//! replies. The serve cores keep theirs in a shared [`Registry`], so that any of them can serve a scrape. Metric
//! names and descriptions are defined in `api`.

mod cell;
mod clients;
mod heavy_hitters;
mod histogram;
mod latency;
mod prefixes;
mod process;
mod registry;
mod scrub;
mod text;

pub use cell::Cell;
pub use heavy_hitters::{HeavyHitters, WeightedTableRow};
pub use histogram::{Buckets, Histogram, SharedHistogram, exponential};
pub use latency::{LatencyHistogram, MergedLatencyHistogram};
pub use prefixes::{KeyPrefixCounters, KeyPrefixMetrics, PREFIX_METHODS, PerCoreKeyPrefixMetrics, matched_prefix};
pub use process::ProcessStats;
pub use registry::{CODES, CoreMetrics, MethodMetrics, Registry};
pub use scrub::ScrubMetrics;
pub use text::{MetricType, MetricsText};
