//! Value compression (page format 2), the migration from format 1, and the pages that stay in memory (the resident set)
//! under updates of large objects.

use crate::ringctl::{etcdutl, ringctl, save, text};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::mvccpb::Event;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use support::grpc::{Channel, Stream};
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible, wait};

pub const MIGRATION_STARTED: &str = "compressing stored values in the background";
pub const MIGRATION_FINISHED: &str = "finished compressing stored values";
const COMPRESSED: [&str; 2] = ["--log-level=info", "--memory-budget=1GiB"];
const UNCOMPRESSED: [&str; 2] = ["--value-compression=false", "--memory-budget=1GiB"];
const PREFIX: &str = "/registry/pods/";
const OBJECT_BYTES: usize = 10_000;
const PAGE_BYTES: usize = 8192;
/// A generous timeout, for loaded machines.
const TIMEOUT: Duration = Duration::from_secs(120);

fn key(number: usize) -> String {
    format!("{PREFIX}{number:05}")
}

/// A value of up to 10 KB that resembles a Kubernetes object: alone it compresses by less than half, but it differs
/// from any other in only 64 bytes.
pub fn object(number: usize, version: usize, length: usize) -> Vec<u8> {
    static TEMPLATE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let field = |field| [b"\"spec.containers.env\":".to_vec(), incompressible(field, 28)].concat();
        (0..).flat_map(field).take(OBJECT_BYTES).collect()
    });
    let mut value = TEMPLATE[..length].to_vec();
    value[length / 2..][..64].copy_from_slice(&incompressible((number, version), 64));
    value
}

fn page_file(server: &Server) -> Vec<u8> {
    std::fs::read(server.page_file()).expect("the page file")
}

/// The higher page format version of the page file's two meta pages. The offsets are those of `pages::meta`.
pub fn page_format(server: &Server) -> u32 {
    let file = page_file(server);
    let format = |page: usize| u32::from_le_bytes(file[page * PAGE_BYTES + 24..][..4].try_into().expect("four bytes"));
    format(0).max(format(1))
}

/// Whether the page file has a node of the tree that stores compression dictionaries.
pub fn has_dictionaries(server: &Server) -> bool {
    let file = page_file(server);
    let mut pages = file.as_chunks::<PAGE_BYTES>().0.iter().zip(0u64..).skip(2);
    pages.any(|(page, number)| page[4..6] == [1, 7] && page[8..16] == number.to_le_bytes())
}

/// Waits for a message beyond the first `offset` bytes of the log.
pub fn wait_for_log(server: &Server, offset: usize, message: &str) {
    wait::until(message, || server.log()[offset..].contains(message));
}

/// Writes a version of these objects, twenty per transaction. Returns the last revision.
async fn write(channel: &Channel, numbers: Range<usize>, version: usize) -> i64 {
    let put = |number: &usize| Request::RequestPut(etcd::put(key(*number), object(*number, version, OBJECT_BYTES)));
    let mut revision = 0;
    for numbers in numbers.collect::<Vec<_>>().chunks(20) {
        let txn = etcd::txn(numbers.iter().map(put));
        let response = channel.txn(&txn).await;
        revision = response.header.expect("a header").revision;
    }
    revision
}

/// Forces a checkpoint, and returns the status after it.
async fn checkpoint(channel: &Channel) -> pb::StatusResponse {
    channel.defragment().await;
    channel.status().await
}

/// Watches all objects with `prev_kv`.
async fn watch(channel: &Channel, start_revision: i64) -> Stream {
    let create = pb::WatchCreateRequest {
        start_revision,
        prev_kv: true,
        ..etcd::watch_prefix(PREFIX)
    };
    let mut stream = channel.watch(create).await;
    let response: Option<pb::WatchResponse> = stream.next().await.expect("a response");
    assert!(response.expect("an open stream").created);
    stream
}

/// Receives events up to and including `revision`.
async fn events_until(stream: &mut Stream, revision: i64) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    while (events.last().and_then(|event| event.kv.as_ref())).is_none_or(|kv| kv.mod_revision < revision) {
        let response = tokio::time::timeout(TIMEOUT, stream.next()).await.expect("an event");
        let response: pb::WatchResponse = response.expect("a response").expect("an open stream");
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events);
    }
    events
}

/// Asserts that the events are the update of objects `0..count` to `version`, in order.
fn assert_updates(events: &[Event], count: usize, version: usize) {
    assert_eq!(events.len(), count);
    for (number, event) in events.iter().enumerate() {
        for (kv, version) in [(&event.kv, version), (&event.prev_kv, version - 1)] {
            let value = &kv.as_ref().expect("a record").value;
            assert!(
                *value == object(number, version, OBJECT_BYTES),
                "object {number}, version {version}"
            );
        }
    }
}

/// Compacts, and returns the hash that the compaction stored.
async fn compact(channel: &Channel, revision: i64) -> (u32, i64) {
    channel.compact(revision, true).await;
    // The hash stored by the compaction has the previous compact revision.
    wait::until_async("the compaction's hash", async || {
        match etcd::hash_at(channel, revision).await {
            Ok(hash) if hash.compact_revision < revision => Ok((hash.hash, hash.compact_revision)),
            other => Err(other),
        }
    })
    .await
}

/// The results of every way to read values, for the history from `old` to `newest`. Ends with a compaction at `old`.
async fn read_everything(server: &Server, old: i64, newest: i64) -> Vec<(&'static str, Vec<u8>)> {
    use prost::Message;
    let channel = server.channel().await;
    let mut results = Vec::new();
    for revision in [old, newest] {
        for (name, request) in [("get", etcd::get(key(7))), ("list", etcd::get_prefix(PREFIX))] {
            let request = pb::RangeRequest { revision, ..request };
            let range = channel.range(&request).await;
            assert!(range.kvs[0].value.len() == OBJECT_BYTES);
            results.push((name, pb::RangeResponse { header: None, ..range }.encode_to_vec()));
        }
        let hash = etcd::hash_at(&channel, revision).await.expect("a hash");
        results.push(("HashKV", hash.hash.to_le_bytes().to_vec()));
    }
    let events = events_until(&mut watch(&channel, old).await, newest).await;
    assert!(events.iter().all(|event| event.prev_kv.is_some()));
    results.push(("watch", events.iter().flat_map(Message::encode_to_vec).collect()));
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let backup = save(server, directory.path());
    results.push(("backup", etcdutl(&["hashkv", text(&backup)]).into_bytes()));
    results.push((
        "compaction hash",
        format!("{:?}", compact(&channel, old).await).into_bytes(),
    ));
    results
}

#[test]
fn compressed_store_is_a_quarter_of_its_values_and_reads_like_an_uncompressed_one() {
    const OBJECTS: usize = 300;
    const VERSIONS: usize = 4;
    const VALUES_BYTES: i64 = (OBJECTS * VERSIONS * OBJECT_BYTES) as i64;
    let [compressed, uncompressed] = [(COMPRESSED, 2), (UNCOMPRESSED, 1)].map(|(flags, format)| {
        let mut server = Server::start(Program::Ringd, &flags);
        let (revisions, status) = block_on(async {
            let (channel, mut revisions) = (server.channel().await, Vec::new());
            for version in 0..VERSIONS {
                revisions.push(write(&channel, 0..OBJECTS, version).await);
            }
            (revisions, checkpoint(&channel).await)
        });
        let newest = revisions[VERSIONS - 1];
        let mut results = block_on(read_everything(&server, revisions[1], newest));
        assert!(server.stop().success());
        assert_eq!((page_format(&server), has_dictionaries(&server)), (format, format == 2));
        server.restart();
        results.extend(block_on(read_everything(&server, revisions[2], newest)));
        (status.db_size, results)
    });
    assert!(compressed.0 < VALUES_BYTES / 4, "dbSize {}", compressed.0);
    assert!(uncompressed.0 > VALUES_BYTES, "dbSize {}", uncompressed.0);
    for (number, (actual, expected)) in compressed.1.iter().zip(&uncompressed.1).enumerate() {
        assert!(actual == expected, "result {number} ({}) differs", actual.0);
    }
}

#[test]
fn migration_survives_kills_at_random_moments() {
    /// Enough objects for six steps of the page format migration, with a pause of 100 ms between two.
    const OBJECTS: usize = 10_000;
    const KILLS: usize = 4;
    let mut server = Server::start(Program::Ringd, &UNCOMPRESSED);
    let (revision, hash) = server.with_channel(async |channel| {
        let revision = write(&channel, 0..OBJECTS, 0).await;
        (revision, etcd::hash_at(&channel, revision).await.expect("a hash").hash)
    });
    assert!(server.stop().success());
    assert_eq!(page_format(&server), 1);

    server.set_arguments(&COMPRESSED);
    for number in OBJECTS..OBJECTS + KILLS {
        server.restart();
        block_on(async { write(&server.channel().await, number..number + 1, 0).await });
        let delay = Duration::from_millis(support::random_below(150));
        println!("killing after {delay:?}");
        std::thread::sleep(delay);
        server.kill();
    }
    let offset = server.log().len();
    server.restart();
    if server.log()[offset..].contains(MIGRATION_STARTED) {
        wait_for_log(&server, offset, MIGRATION_FINISHED);
    }
    let starts = server.log().matches(MIGRATION_STARTED).count();
    assert!(starts > 1, "no kill interrupted the migration");

    assert!(server.stop().success());
    assert_eq!(page_format(&server), 2);
    ringctl(&["verify", "--data-dir", text(&server.data_directory())]);
    server.restart();
    server.with_channel(async |channel| {
        assert_eq!(etcd::hash_at(&channel, revision).await.expect("a hash").hash, hash);
        for number in OBJECTS..OBJECTS + KILLS {
            let range = channel.range(&etcd::get(key(number))).await;
            assert!(range.kvs[0].value == object(number, 0, OBJECT_BYTES), "object {number}");
        }
        let in_use = checkpoint(&channel).await.db_size_in_use;
        assert!(in_use < (OBJECTS * OBJECT_BYTES / 4) as i64, "{in_use} bytes in use");
    });
    assert_eq!(
        server.log().matches(MIGRATION_STARTED).count(),
        starts,
        "it migrates again"
    );
}

/// The number of page cache misses, summed over all threads.
fn misses(server: &Server) -> f64 {
    // Each core publishes its counters four times a second.
    std::thread::sleep(Duration::from_millis(600));
    let metrics = server.metrics();
    let series = metrics
        .lines()
        .filter(|line| line.starts_with("ringd_page_cache_misses_total{"));
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).expect("a series")
}

#[test]
fn updates_watched_with_prev_kv_read_nothing_from_disk_if_the_store_fits_the_budget() {
    /// More objects than the in-memory event window holds, so that previous versions come from the page file.
    const OBJECTS: usize = 4000;
    let mut server = Server::start(Program::Ringd, &["--log-level=info", "--memory-budget=128MiB"]);
    let update = |server: &Server, version| {
        server.with_channel(async |channel| {
            let start = checkpoint(&channel).await.header.expect("a header").revision + 1;
            let revision = write(&channel, 0..OBJECTS, version).await;
            // The watch starts after the last checkpoint: a checkpoint evicts the pages that it frees, and a watch that
            // is still on the previous B-tree root would read them from disk.
            checkpoint(&channel).await;
            let mut stream = watch(&channel, start).await;
            assert_updates(&events_until(&mut stream, revision).await, OBJECTS, version);
        })
    };
    let before = misses(&server);
    block_on(async { write(&server.channel().await, 0..OBJECTS, 0).await });
    update(&server, 1);
    assert_eq!(misses(&server), before);

    assert!(server.stop().success());
    let offset = server.log().len();
    server.restart();
    wait_for_log(&server, offset, "preloaded database pages into memory");
    // Startup preloads only the B-tree of key-value records. The first checkpoint reads the small B-trees it changes.
    server.with_channel(async |channel| {
        write(&channel, OBJECTS..OBJECTS + 1, 0).await;
        checkpoint(&channel).await;
    });
    let before = misses(&server);
    update(&server, 2);
    assert_eq!(misses(&server), before, "after the restart");
}

/// Whether the kernel finds a free huge page is up to the machine, so this checks what ringd requests.
#[test]
fn only_the_wal_buffer_requests_a_huge_page() {
    if !std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
        return support::skipped("transparent huge pages");
    }
    let server = Server::start(Program::Ringd, &[]);
    let read = |name| std::fs::read_to_string(format!("/proc/{}/{name}", server.process_id())).expect("a process");
    let maps = read("smaps");
    let sizes = maps.lines().filter_map(|line| line.strip_prefix("Size:"));
    let flags = maps.lines().filter(|line| line.starts_with("VmFlags:"));
    let huge = sizes.zip(flags).filter(|(_, flags)| flags.contains(" hg"));
    assert_eq!(Vec::from_iter(huge.map(|(size, _)| size.trim())), ["2048 kB"]);
    assert!(read("status").contains("THP_enabled:\t0"));
}

#[test]
fn shutdown_sends_published_events_before_closing_their_stream() {
    const OBJECTS: usize = 22;
    let server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        let mut revision = write(&channel, 0..OBJECTS, 0).await;
        let mut stream = watch(&channel, revision + 1).await;
        for number in 0..OBJECTS {
            revision = write(&channel, number..number + 1, 1).await;
        }
        server.signal("TERM");
        assert_updates(&events_until(&mut stream, revision).await, OBJECTS, 1);
    });
}

/// Backpressure would delay each of these sequential puts by 400 ms, which adds up to several times the timeout.
#[test]
fn stalled_watch_client_does_not_hold_up_writes() {
    const OBJECTS: usize = 2000;
    let server = Server::start(Program::Ringd, &["--unsafe-no-fsync", "--memory-budget=128MiB"]);
    server.with_channel(async |channel| {
        let mut revision = write(&channel, 0..OBJECTS, 0).await;
        let stalled = Channel::connect_with_windows(&server.address(), 65_535, 65_535).await;
        let mut stream = watch(&stalled.expect("a connection"), 0).await;
        let deadline = Instant::now() + TIMEOUT;
        for number in 0..OBJECTS {
            revision = write(&channel, number..number + 1, 1).await;
            assert!(Instant::now() < deadline, "timed out after {number} writes");
        }
        assert_updates(&events_until(&mut stream, revision).await, OBJECTS, 1);
    });
}

#[test]
fn defragmentation_waits_for_a_compaction_in_progress() {
    let slow = ["--compaction-batch-limit=10", "--compaction-sleep-interval=40ms"];
    let server = Server::subject(&[&UNCOMPRESSED[..], &slow].concat());
    block_on(async {
        let (channel, mut revision) = (server.channel().await, 0);
        for version in 0..5 {
            revision = write(&channel, 0..100, version).await;
        }
        let before = checkpoint(&channel).await.db_size;
        channel.compact(revision, false).await;
        let after = checkpoint(&channel).await.db_size;
        assert!(after < before / 2, "{before}, {after}");
    });
}

#[test]
fn defragmentation_does_not_wait_beyond_its_deadline() {
    let slow = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1s"];
    let server = Server::subject(&slow);
    server.with_channel(async |channel| {
        channel.compact(write(&channel, 0..100, 0).await, false).await;
        let deadline = [("grpc-timeout", "10S")];
        let reply = channel.unary(etcd::DEFRAGMENT, Default::default(), &deadline).await;
        let _: pb::DefragmentResponse = reply.message().expect("a response before the deadline");
    });
}
