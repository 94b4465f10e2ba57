//! A compressed soak test: overwrites, deletions, short-lived leases and compactions. Memory, the page file, the WAL
//! directory and the number of file descriptors must level off.
//!
//! `RINGD_SOAK_SECONDS` sets the length, by default 120. `scripts/soak growth` runs it for 1800.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;
use support::{
    block_on, etcd,
    grpc::{Channel, Status, Stream},
    incompressible, number_from_environment,
    server::{Program, ResourceUsage, Server},
};
use tokio::{task::LocalSet, time::sleep};

/// The default duration of the soak test.
const QUICK_SECONDS: u64 = 120;
/// Compactions per soak test, and the minimum on a slow machine. A long test compacts once a minute.
const COMPACTIONS: u32 = 12;
const COMPACTIONS_MIN: u32 = 4;
/// Samples between two compactions. Only the lowest counts: the store grows by what was written since the last
/// compaction, which varies on a loaded machine.
const SAMPLES_PER_COMPACTION: u32 = 20;
/// The soak test continues until it has this many revisions per planned second, because resource usage levels off with
/// the amount written, not with time. A slow machine may stretch the test by up to a factor of `STRETCH_MAX`.
const REVISIONS_PER_SECOND_MIN: i64 = 300;
const STRETCH_MAX: u32 = 10;
/// A soak test whose resource usage seems to grow is extended, up to this many times its length: noise evens out, and a
/// leak keeps rising. A line fitted to six memory minima that scatter by 5 MB, as on a loaded machine, can rise by
/// chance.
const LENGTHS_MAX: u32 = 3;
const WRITERS: u64 = 16;
const KEYS: u64 = 2000;
const VALUE_BYTES_MAX: usize = 6000;
/// The write rate of each writer.
const WRITES_PER_SECOND: u64 = 150;
/// gRPC's code for an unknown lease.
const NOT_FOUND: i32 = 5;
/// A short lease TTL: leases expire unless they are revoked first.
const LEASE_TTL: i64 = 3;
/// Little memory and few old WAL segments, so that both reach their limits in a short run.
const ARGUMENTS: [&str; 2] = ["--unsafe-no-fsync", "--max-wals=1"];
const BUDGET: &str = "64MiB";
/// A resource has leveled off if a line fitted to its minima after the warm-up rises by at most this fraction of the
/// mean, or by the resource's step if that is more: files grow in steps.
const GROWTH_ALLOWED: f64 = 0.05;
/// The first 1/n of the resource usage measurements are ignored as warm-up, in which caches fill: half of a short test
/// on a loaded machine.
const WARM_UP_PART: usize = 2;
const MEMORY_STEP: f64 = 4e6;
/// The store growth that is always allowed, in bytes: its size varies by more than a quarter between two compactions.
const STORE_STEP: f64 = 16e6;
/// The growth of the WAL directory that is always allowed, in bytes: one segment.
const WAL_STEP: f64 = 64e6;
const DESCRIPTORS_STEP: f64 = 4.0;

/// State shared by the tasks of the soak test.
struct SharedSoakTestState {
    /// The highest revision in any response.
    revision: Cell<i64>,
    is_over: Cell<bool>,
}

async fn write(address: String, seed: u64, run: Rc<SharedSoakTestState>) {
    let channel = Channel::connect(&address).await.expect("a connection");
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let pause = Duration::from_secs(1) / WRITES_PER_SECOND as u32;
    while !run.is_over.get() {
        let key = format!("soak/{:05}", random.random_range(0..KEYS));
        let newest = match random.random_range(0..20) {
            0..14 => {
                let length = random.random_range(0..VALUE_BYTES_MAX);
                let value = match random.random_range(0..4) {
                    0 => vec![random.random(); length],
                    _ => incompressible(random.random::<u64>(), length),
                };
                let response = channel.put_with(&etcd::put(&key, value)).await;
                Some(response.header)
            }
            14..18 => {
                let response = channel
                    .call::<pb::DeleteRangeResponse>(etcd::DELETE_RANGE, &etcd::delete(&key))
                    .await;
                Some(response.expect("a delete").header)
            }
            18 => {
                let id = lease(&channel).await;
                let request = etcd::leased_put(&key, "leased", id);
                unless_lease_expired(channel.call::<pb::PutResponse>(etcd::PUT, &request).await)
                    .map(|response| response.header)
            }
            _ => {
                let request = pb::LeaseRevokeRequest {
                    id: lease(&channel).await,
                };
                let revoked = channel
                    .call::<pb::LeaseRevokeResponse>(etcd::LEASE_REVOKE, &request)
                    .await;
                unless_lease_expired(revoked).map(|response| response.header)
            }
        };
        let newest = newest.map_or(0, |header| header.expect("a header").revision);
        run.revision.set(run.revision.get().max(newest));
        sleep(pause).await;
    }
}

/// The response to a request that uses a lease; `None` if the lease expired first, as it can on a loaded machine.
fn unless_lease_expired<T>(response: Result<T, Status>) -> Option<T> {
    match response {
        Err(status) if status.code == NOT_FOUND => None,
        response => Some(response.expect("a request with a lease")),
    }
}

async fn lease(channel: &Channel) -> i64 {
    let request = pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
    channel
        .call::<pb::LeaseGrantResponse>(etcd::LEASE_GRANT, &request)
        .await
        .expect("a lease")
        .id
}

async fn compact(address: String, interval: Duration, run: Rc<SharedSoakTestState>) -> u32 {
    let channel = Channel::connect(&address).await.expect("a connection");
    let mut compactions = 0;
    loop {
        sleep(interval).await;
        if run.is_over.get() {
            return compactions;
        }
        channel.compact(run.revision.get(), false).await;
        compactions += 1;
    }
}

/// Opens and closes streams and connections, which must leak neither descriptors nor memory.
async fn churn_connections(address: String, run: Rc<SharedSoakTestState>) {
    while !run.is_over.get() {
        let channel = Channel::connect(&address).await.expect("a connection");
        let mut watches: Vec<Stream> = Vec::new();
        for _ in 0..10 {
            let request = pb::WatchCreateRequest {
                prev_kv: true,
                ..etcd::watch_prefix("soak/")
            };
            watches.push(channel.watch(request).await);
        }
        for watch in &mut watches {
            watch.next_raw().await.expect("the watch is created");
        }
        let listed = channel.range(&etcd::get_prefix("soak/")).await;
        assert!(listed.count <= KEYS as i64);
        sleep(Duration::from_millis(500)).await;
    }
}

/// Samples the server's resource usage for `length`, or longer until enough is written.
async fn sample(
    server: &Server,
    length: Duration,
    interval: Duration,
    run: &SharedSoakTestState,
) -> Vec<ResourceUsage> {
    let (began, mut samples) = (Instant::now(), Vec::new());
    loop {
        sleep(interval / SAMPLES_PER_COMPACTION).await;
        samples.push(server.usage());
        let is_written = run.revision.get() >= length.as_secs() as i64 * REVISIONS_PER_SECOND_MIN;
        let elapsed = began.elapsed();
        if elapsed >= length && (is_written || elapsed >= length * STRETCH_MAX) {
            return samples;
        }
    }
}

/// A resource's name, a function that reads its usage, and the step by which it may grow without failing the test.
type Resource = (&'static str, fn(&ResourceUsage) -> u64, f64);

const RESOURCES: [Resource; 4] = [
    ("memory", |usage| usage.resident_bytes, MEMORY_STEP),
    ("store", |usage| usage.store_bytes, STORE_STEP),
    ("log", |usage| usage.wal_bytes, WAL_STEP),
    ("descriptors", |usage| usage.descriptors, DESCRIPTORS_STEP),
];

/// How far a straight line through the values (least squares) rises from the first to the last, and their mean.
fn rise(values: &[f64]) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let middle = (count - 1.0) / 2.0;
    let offsets = values
        .iter()
        .enumerate()
        .map(|(at, value)| (at as f64 - middle, value - mean));
    let (products, squares) = offsets.fold((0.0, 0.0), |(products, squares), (x, y)| {
        (products + x * y, squares + x * x)
    });
    (products / squares * (count - 1.0), mean)
}

/// The lowest sample of each period between two compactions.
fn minima(samples: &[ResourceUsage], resource: fn(&ResourceUsage) -> u64) -> Vec<u64> {
    let periods = samples.as_chunks::<{ SAMPLES_PER_COMPACTION as usize }>().0.iter();
    periods.filter_map(|period| period.iter().map(resource).min()).collect()
}

fn grows(values: &[f64], step: f64) -> bool {
    let (rise, mean) = rise(values);
    rise > (mean * GROWTH_ALLOWED).max(step)
}

/// The names of the resources that have not leveled off.
fn growing(samples: &[ResourceUsage]) -> Vec<&'static str> {
    let mut grown = Vec::new();
    for (name, resource, step) in RESOURCES {
        let minima = minima(samples, resource);
        // Fit the trend to the resource's lowest usage between compactions, ignoring the warm-up.
        let values: Vec<f64> = minima[minima.len() / WARM_UP_PART..]
            .iter()
            .map(|low| *low as f64)
            .collect();
        let (rise, mean) = rise(&values);
        let maximum = samples.iter().map(resource).max();
        println!("{name}: maximum {maximum:?}, minima {minima:?}; after warm-up mean {mean:.0}, rise {rise:.0}");
        if grows(&values, step) {
            grown.push(name);
        }
    }
    grown
}

#[test]
fn trend_detection_finds_growth_and_ignores_noise() {
    let leaking = |per_sample: f64| {
        (0..60)
            .map(move |at| 100e6 + per_sample * f64::from(at))
            .collect::<Vec<_>>()
    };
    assert_eq!(rise(&leaking(1e6)), (59e6, 129.5e6));
    assert!(!grows(&leaking(0.0), MEMORY_STEP));
    assert!(!grows(&leaking(0.05e6), MEMORY_STEP));
    assert!(grows(&leaking(0.12e6), MEMORY_STEP));
    // Memory usage that follows a sawtooth counts as growing only if the sawtooth itself rises.
    let saw = |slope: f64| (0..60).map(move |at| 100e6 + 2e6 * f64::from(at % 10) + slope * f64::from(at));
    assert!(!grows(&saw(0.0).collect::<Vec<_>>(), MEMORY_STEP));
    assert!(grows(&saw(0.3e6).collect::<Vec<_>>(), MEMORY_STEP));
    assert!(grows(&(20..50).map(f64::from).collect::<Vec<_>>(), DESCRIPTORS_STEP));
}

#[test]
#[ignore = "soak"]
fn resource_usage_levels_off() {
    let length = Duration::from_secs(number_from_environment("RINGD_SOAK_SECONDS", QUICK_SECONDS));
    let arguments: &[&str] = match Program::subject() {
        Program::Ringd => &ARGUMENTS,
        _ => &ARGUMENTS[..1],
    };
    let server = Server::subject_of_fixed_size(BUDGET, arguments);
    let address = server.address();
    let samples = block_on(LocalSet::new().run_until(async {
        let run = Rc::new(SharedSoakTestState {
            revision: Cell::new(1),
            is_over: Cell::new(false),
        });
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| tokio::task::spawn_local(write(address.clone(), writer, run.clone())))
            .collect();
        let churn = tokio::task::spawn_local(churn_connections(address.clone(), run.clone()));
        let interval = (length / COMPACTIONS).min(Duration::from_secs(60));
        let compactor = tokio::task::spawn_local(compact(address.clone(), interval, run.clone()));
        let mut samples = sample(&server, length, interval, &run).await;
        for _ in 1..LENGTHS_MAX {
            if growing(&samples).is_empty() {
                break;
            }
            samples.extend(sample(&server, length, interval, &run).await);
        }
        run.is_over.set(true);
        for writer in writers {
            writer.await.expect("a writer");
        }
        churn.await.expect("the churn");
        let compactions = compactor.await.expect("the compactor");
        let revision = run.revision.get();
        println!(
            "{length:?}, {} samples, revision {revision}, {compactions} compactions",
            samples.len()
        );
        assert!(compactions >= COMPACTIONS_MIN && revision > 100, "too little was done");
        samples
    }));
    let grown = growing(&samples);
    assert!(grown.is_empty(), "still growing: {grown:?}");
}
