//! Counters, histograms and the Prometheus text format.
//!
//! Counting needs no lock and no atomic read-modify-write. A [`Cell`] has one writing thread; any thread may read it
//! and sees a recent value. A plain [`Histogram`] is for a thread that returns its metrics in replies.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod cell;
mod heavy_hitters;
mod histogram;
mod latency;
mod process;
mod text;

pub use cell::Cell;
pub use heavy_hitters::{HeavyHitters, WeightedTableRow};
pub use histogram::{Buckets, Histogram, SharedHistogram, exponential};
pub use latency::{LatencyHistogram, MergedLatencyHistogram};
pub use process::ProcessStats;
pub use text::{MetricType, MetricsText};
