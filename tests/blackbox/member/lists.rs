//! Large lists by many clients, one of which does not read: memory stays within the budget, concurrent puts make
//! progress, and RangeStream returns the same as Range.
//!
//! Quick by default; `RINGD_LISTS_LONG=1` is 200 000 keys of 1 KB, ten clients, 50 MB/s in all, 60 s (build it with
//! `--release`).

use std::time::{Duration, Instant};

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use support::{
    block_on, etcd,
    grpc::{Channel, Status},
    incompressible, number_from_environment,
    server::{Program, Server},
    wait,
};
use tokio::{task::LocalSet, time::sleep};

/// The workload size of a list test.
struct WorkloadSize {
    keys: usize,
    clients: usize,
    bytes_per_second: u64,
    duration: Duration,
}

const QUICK: WorkloadSize = WorkloadSize {
    keys: 20_000,
    clients: 10,
    bytes_per_second: 50_000_000,
    duration: Duration::from_secs(8),
};
const LONG: WorkloadSize = WorkloadSize {
    keys: 200_000,
    clients: 10,
    bytes_per_second: 50_000_000,
    duration: Duration::from_secs(60),
};

/// ringd's `--memory-budget`; `SLACK_MIB` is how far its memory use may exceed that.
const BUDGET_MIB: u64 = 512;
const SLACK_MIB: u64 = 64;
const VALUE_LENGTH: usize = 1024;
/// Keys written by one txn while filling.
const KEYS_PER_TXN: usize = 100;
/// The stream's flow-control window: the bytes that the server can send beyond what a rate-limited client has read.
const STREAM_WINDOW: u32 = 1 << 20;
/// The error of a call that waited 30 seconds for memory, and how long such a call is retried.
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
const MEMORY_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between two concurrent puts.
const PUT_PAUSE: Duration = Duration::from_millis(5);

async fn fill(channel: &Channel, keys: usize) {
    let mut requests = (0..keys).map(|number| {
        // Distinct values, so that a misplaced key-value is detected.
        let value = incompressible(number, VALUE_LENGTH);
        etcd::operation(Request::RequestPut(etcd::put(format!("list/{number:07}"), value)))
    });
    loop {
        let success: Vec<_> = requests.by_ref().take(KEYS_PER_TXN).collect();
        if success.is_empty() {
            return;
        }
        channel.txn(&etcd::txn_of(success)).await;
    }
}

/// Lists at no more than the given rate, until `end` but at least once. Returns the bytes received.
async fn list(address: String, method: &'static str, end: Instant, bytes_per_second: u64) -> u64 {
    let channel = Channel::connect_with_windows(&address, STREAM_WINDOW, STREAM_WINDOW)
        .await
        .expect("a connection");
    let began = Instant::now();
    let mut received = 0;
    while received == 0 || Instant::now() < end {
        let is_first = received == 0;
        let mut stream = channel.begin(method, &etcd::get_prefix("list/")).await;
        while let Some(piece) = stream.next_piece().await.expect("a list") {
            received += piece.len() as u64;
            let due = Duration::from_secs_f64(received as f64 / bytes_per_second as f64);
            // Even a zero sleep takes up to a millisecond.
            if let Some(early) = due.checked_sub(began.elapsed()) {
                sleep(early).await;
            }
            if !is_first && Instant::now() >= end {
                stream.cancel();
                break;
            }
        }
    }
    received
}

/// Requests a list and never reads it.
async fn list_without_reading(address: String, end: Instant) {
    let channel = Channel::connect_with_windows(&address, STREAM_WINDOW, STREAM_WINDOW)
        .await
        .expect("a connection");
    let _unread = channel.begin(etcd::RANGE, &etcd::get_prefix("list/")).await;
    sleep(end.saturating_duration_since(Instant::now())).await;
}

/// Puts sequentially until `end`. Returns the sorted latencies.
async fn put_until(address: String, end: Instant) -> Vec<Duration> {
    let channel = Channel::connect(&address).await.expect("a connection");
    let mut times = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        channel.put("concurrent", "value").await;
        times.push(began.elapsed());
        sleep(PUT_PAUSE).await;
    }
    times.sort_unstable();
    times
}

fn percentile_99(sorted: &[Duration]) -> Duration {
    sorted[sorted.len() * 99 / 100]
}

/// ringd's own histogram of put latency, from receipt to response: upper bounds in seconds, and cumulative counts. It
/// begins with the first non-empty bucket.
fn put_histogram(server: &Server) -> Vec<(f64, u64)> {
    let metrics = server.metrics();
    let begin = r#"ringd_request_duration_seconds_bucket{success="true",type="Put",le=""#;
    let lines = metrics
        .lines()
        .filter_map(|line| line.strip_prefix(begin)?.split_once("\"} "));
    let buckets = lines.map(|(bound, below)| (bound.replace("+Inf", "inf").parse(), below.parse()));
    buckets
        .map(|(bound, below)| (bound.expect("a bound"), below.expect("a count")))
        .collect()
}

/// The bucket bound, in seconds, of the 99th percentile of the puts between two scrapes.
fn percentile_99_between(before: &[(f64, u64)], after: &[(f64, u64)]) -> Option<f64> {
    let made = |(bound, below): &(f64, u64)| {
        let earlier = before.iter().find(|(found, _)| found == bound);
        below - earlier.map_or(0, |(_, below)| *below)
    };
    let all = made(after.last()?);
    let (bound, _) = after.iter().find(|bucket| made(bucket) * 100 >= all * 99)?;
    Some(*bound)
}

#[test]
fn lists_stay_within_the_memory_budget() {
    let load = if number_from_environment("RINGD_LISTS_LONG", 0) == 0 {
        QUICK
    } else {
        LONG
    };
    let server = Server::subject_of_fixed_size(&format!("{BUDGET_MIB}MiB"), &["--unsafe-no-fsync"]);
    let address = server.address();
    block_on(LocalSet::new().run_until(async {
        let channel = Channel::connect(&address).await.expect("a connection");
        fill(&channel, load.keys).await;
        let at_first = put_histogram(&server);
        let alone = put_until(address.clone(), Instant::now() + load.duration / 4).await;
        let before_lists = put_histogram(&server);

        let end = Instant::now() + load.duration;
        let share = load.bytes_per_second / (load.clients - 1) as u64;
        let idle = tokio::task::spawn_local(list_without_reading(address.clone(), end));
        let listing: Vec<_> = (1..load.clients)
            .map(|client| {
                let streams = client % 3 == 0 && server.program() != Program::Etcd351;
                let method = if streams { etcd::RANGE_STREAM } else { etcd::RANGE };
                tokio::task::spawn_local(list(address.clone(), method, end, share))
            })
            .collect();
        let concurrent = put_until(address.clone(), end).await;
        let mut received = 0;
        for client in listing {
            received += client.await.expect("a client lists");
        }
        idle.await.expect("the client that does not read");
        let at_last = put_histogram(&server);
        println!(
            "server-side put p99: at most {:?} s alone, {:?} s during the lists",
            percentile_99_between(&at_first, &before_lists),
            percentile_99_between(&before_lists, &at_last)
        );

        let peak_mib = server.usage().peak_resident_bytes >> 20;
        println!(
            "{} keys of {VALUE_LENGTH} bytes, {} clients: {} MB listed, peak memory {peak_mib} MiB, put p99 {:?} \
             alone, {:?} during the lists ({} puts)",
            load.keys,
            load.clients,
            received / 1_000_000,
            percentile_99(&alone),
            percentile_99(&concurrent),
            concurrent.len()
        );
        assert!(
            received > load.keys as u64 * VALUE_LENGTH as u64,
            "not one whole list was received"
        );
        assert!(concurrent.len() > 10, "puts made almost no progress during the lists");
        if server.program() == Program::Ringd {
            let allowed = BUDGET_MIB + SLACK_MIB;
            assert!(
                peak_mib <= allowed,
                "the server took {peak_mib} MiB at its peak, more than {allowed}"
            );
        }
    }));
}

/// Retries a call that may have to wait for memory held by others. With a slow disk that wait can exceed the server's
/// limit, and the call fails with "too many requests".
async fn retry_until_memory_is_free<T>(call: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    wait::within_async(MEMORY_TIMEOUT, "free memory", async || match call().await {
        Err(status) if status.message == TOO_MANY_REQUESTS => None,
        response => Some(response),
    })
    .await
}

/// Many clients request all keys, sorted and unsorted, unary and streamed, and read nothing. The smallest budget holds,
/// and a client that does read is served.
#[test]
fn unread_lists_stay_within_a_small_budget() {
    const IDLE: usize = 40;
    let server = match Program::subject() {
        Program::Ringd => Server::subject_of_fixed_size("64MiB", &["--unsafe-no-fsync"]),
        // Skip the test for etcd, which has no memory budget.
        _ => return,
    };
    let address = server.address();
    block_on(async {
        let channel = Channel::connect(&address).await.expect("a connection");
        fill(&channel, QUICK.keys).await;
        let all = etcd::get_prefix("list/");
        let sorted = pb::RangeRequest {
            sort_target: pb::range_request::SortTarget::Mod as i32,
            sort_order: pb::range_request::SortOrder::Descend as i32,
            ..all.clone()
        };
        let mut idle = Vec::new();
        for number in 0..IDLE {
            let channel = Channel::connect_with_windows(&address, STREAM_WINDOW, STREAM_WINDOW)
                .await
                .expect("a connection");
            let method = if number % 4 == 0 {
                etcd::RANGE_STREAM
            } else {
                etcd::RANGE
            };
            let mut stream = channel.stream(method, &[]).await.expect("a call");
            let request = if number % 16 == 1 { &sorted } else { &all };
            stream.send(request).expect("a request");
            stream.finish_sending().expect("a request");
            idle.push((channel, stream));
        }
        let large = etcd::txn_of(vec![etcd::operation(Request::RequestRange(all.clone())); 4]);
        let listed = retry_until_memory_is_free(async || channel.call::<pb::TxnResponse>(etcd::TXN, &large).await);
        let listed = listed.await.expect("80 MB at once");
        assert!(listed.encoded_len() > 4 * QUICK.keys * VALUE_LENGTH);
        for request in [&all, &sorted] {
            let listed =
                retry_until_memory_is_free(async || channel.call::<pb::RangeResponse>(etcd::RANGE, request).await);
            let listed = listed.await.expect("a list");
            assert_eq!((listed.kvs.len(), listed.count), (QUICK.keys, QUICK.keys as i64));
        }
        let peak_mib = server.usage().peak_resident_bytes >> 20;
        println!("{IDLE} clients that do not read: peak memory {peak_mib} MiB");
        assert!(peak_mib <= 64 + SLACK_MIB, "{peak_mib} MiB");
        drop(idle);
    });
}

#[test]
fn range_stream_chunks_merge_into_the_unary_response() {
    let keys = if number_from_environment("RINGD_LISTS_LONG", 0) == 0 {
        QUICK.keys
    } else {
        LONG.keys
    };
    let server = Server::subject(&["--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        fill(&channel, keys).await;
        let request = etcd::get_prefix("list/");
        let unary = channel.range(&request).await;
        assert_eq!(unary.kvs.len(), keys);
        let reply = channel
            .unary(etcd::RANGE_STREAM, request.encode_to_vec().into(), &[])
            .await;
        assert_eq!(reply.status.code, 0, "{:?}", reply.status);
        assert!(reply.messages.len() > 1, "a list of {keys} KB came in one chunk");
        let mut merged = pb::RangeResponse::default();
        for message in reply.messages {
            let chunk = pb::RangeStreamResponse::decode(message)
                .expect("a chunk")
                .range_response
                .expect("a response");
            merged.merge(chunk.encode_to_vec().as_slice()).expect("chunks merge");
        }
        assert!(
            merged.encode_to_vec() == unary.encode_to_vec(),
            "the merged chunks differ from the unary list"
        );
    });
}
