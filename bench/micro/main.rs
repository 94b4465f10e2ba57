//! `cargo bench`: microbenchmarks of the most expensive parts of a request, each in one thread without a disk or a
//! socket, to detect regressions. `scripts/bench builds --set micro` uses them to compare two commits.
//!
//! Times are thread CPU time (`clock`). Each module describes what it measures; batched benchmarks also report
//! per-element throughput ("thrpt").

mod apply;
mod calls;
mod clock;
mod hpack;
mod index;
mod pages;
mod wal;
mod watch;
mod window;

use clock::ThreadTime;
use criterion::{Criterion, criterion_group, criterion_main};
use std::time::Duration;

/// Default Criterion settings; command-line flags override them.
fn criterion() -> Criterion<ThreadTime> {
    Criterion::default()
        .with_measurement(ThreadTime)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2))
        .sample_size(30)
}

/// A deterministic pseudo-random generator (splitmix64).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

/// Kubernetes-style keys with a long common prefix.
fn key(number: u64) -> String {
    format!("/registry/pods/namespace-{:03}/pod-{number:09}", number % 100)
}

criterion_group! {
    name = hot;
    config = criterion();
    targets = calls::bench, hpack::bench, index::bench, window::bench, apply::bench, pages::bench, wal::bench,
        watch::bench
}
criterion_main!(hot);
