//! Sends the same requests to the program under test and to etcd 3.7.5. The responses must match byte for byte.
//!
//! Each test uses a fixed seed and the run's. `RINGD_DIFFERENTIAL=seed:count[,seed:count...]` repeats or lengthens
//! runs; a failure prints the value to use.

mod alarms;
mod backend;
mod canaries;
mod delete_and_put;
mod deltas;
mod edge_cases;
mod exceptions;
mod malformed;
mod pair;
mod requests;
pub mod responses;
mod watch_stream;

use self::pair::{ComparedServers, ResponseMismatch};
use support::{block_on, four_serve_cores, server::Program};

/// Default number of requests in a random run.
const QUICK_COUNT: u64 = 3000;
/// Seed and request count for etcd 3.5.1, chosen to trigger every known difference from 3.7.5.
const VERSION_SEED: u64 = 6;
const VERSION_COUNT: u64 = 1500;
const FIXED_SEED: u64 = 1;

fn expect_same<T>(result: Result<T, ResponseMismatch>) {
    if let Err(difference) = result {
        panic!("{difference}");
    }
}

/// The (seed, count) pairs to run: from `RINGD_DIFFERENTIAL`, or else the fixed seed and the run's.
fn runs() -> Vec<(u64, u64)> {
    let Ok(spec) = std::env::var("RINGD_DIFFERENTIAL") else {
        return vec![(FIXED_SEED, QUICK_COUNT), (support::seed(2), QUICK_COUNT)];
    };
    let runs = spec.split(',').map(|run| {
        let (seed, count) = run.split_once(':').expect("RINGD_DIFFERENTIAL is seed:count");
        (seed.parse().expect("a seed"), count.parse().expect("a count"))
    });
    runs.collect()
}

#[test]
fn random_requests() {
    compare_random(&runs(), &[], 1);
}

/// A write must be visible to the next request, a watch and a keep-alive, even if other serve cores handle them.
#[test]
fn random_requests_on_four_serve_cores() {
    let runs = runs();
    compare_random(&runs[runs.len() - 1..], four_serve_cores(), 8);
}

fn compare_random(runs: &[(u64, u64)], flags: &[&str], connections: usize) {
    block_on(async {
        for &(seed, count) in runs {
            println!("RINGD_DIFFERENTIAL={seed}:{count}");
            let mut pair = ComparedServers::start_with(Program::subject(), flags, connections).await;
            expect_same(pair.run_random(seed, count).await);
            println!("seed {seed}: {count} requests, all responses match");
            pair.tally()
                .iter()
                .for_each(|(outcome, times)| println!("{times:6} {outcome}"));
        }
    });
}

/// The listed exceptions describe exactly how etcd 3.5.1 differs from 3.7.5: it passes with them, and needs each one.
#[test]
fn version_3_5_1_differs_as_listed() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::Etcd351).await;
        expect_same(pair.run_random(VERSION_SEED, VERSION_COUNT).await);
        let used = pair
            .tally()
            .keys()
            .filter(|outcome| outcome.starts_with("exception:"))
            .count();
        assert_eq!(
            used,
            pair.exceptions(),
            "an exception was never used: {:#?}",
            pair.tally()
        );
    });
}
