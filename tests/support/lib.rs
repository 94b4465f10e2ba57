//! The harness of the process tests: servers as child processes, and a small gRPC client that exposes raw responses.
//!
//! The tests use a server only through its command line and its ports. The environment variable `RINGD_TEST_SUBJECT`
//! selects the program under test (see [`server::Program::subject`]).

#![allow(clippy::disallowed_methods)]

pub mod bump;
mod calls;
pub mod certificates;
pub mod cgroup;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod confined;
mod control;
pub mod conversion;
pub mod corruption;
mod directory;
pub mod etcd;
pub mod exited;
pub mod failover;
pub mod frames;
pub mod go;
pub mod grpc;
pub mod http;
pub mod mount;
#[cfg(feature = "fuse")]
pub mod pass_through;
pub mod ports;
pub mod proxy;
pub mod server;
pub mod stuck;
pub mod updates;
pub mod users;
pub mod wait;

pub use directory::TestDirectory;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::sync::Mutex;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Runs a test's future on a new runtime, on the calling thread.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime for the test")
        .block_on(future)
}

/// Pseudo-random bytes, for values that must take their full length in the page file. Equal seeds give equal bytes.
pub fn incompressible(seed: impl Hash, length: usize) -> Vec<u8> {
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    let mut bytes = vec![0; length];
    ChaCha8Rng::seed_from_u64(hasher.finish()).fill_bytes(&mut bytes);
    bytes
}

/// The seed of the calling test, which this prints: `RINGD_SEED` if the run sets it, as the soak does, or else `fixed`.
pub fn seed(fixed: u64) -> u64 {
    let seed = number_from_environment("RINGD_SEED", fixed);
    println!("RINGD_SEED={seed}");
    seed
}

/// The next number below `bound` in the calling thread's sequence, which follows from the run's seed.
pub fn random_below(bound: u64) -> u64 {
    thread_local! {
        static RANDOM: RefCell<ChaCha8Rng> = RefCell::new(ChaCha8Rng::seed_from_u64(seed(1)));
    }
    RANDOM.with_borrow_mut(|random| random.random_range(0..bound))
}

/// Flags that give ringd four serve cores, however few CPUs there are. Empty if etcd is under test.
pub fn four_serve_cores() -> &'static [&'static str] {
    match server::Program::subject() {
        server::Program::Ringd => &["--cores=5"],
        _ => &[],
    }
}

/// A number from the environment, or `default` when the variable is not set. Panics, naming it, on anything else.
pub fn number_from_environment(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Err(_) => default,
        Ok(text) => text
            .parse()
            .unwrap_or_else(|error| panic!("{name}={text} is not a number: {error}")),
    }
}

/// Reports that the calling thread's test is skipped, and why, in one line per test. `scripts/test` counts these lines.
pub fn skipped(requirement: &str) {
    static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let test = std::thread::current().name().unwrap_or("an unnamed thread").to_string();
    let line = format!("SKIPPED, {test} needs {}\n", requirement.replace('\n', " "));
    if REPORTED.lock().expect("not poisoned").insert(test) {
        // The output of `eprintln!` is hidden when a test passes.
        std::io::stderr().write_all(line.as_bytes()).expect("standard error");
    }
}
