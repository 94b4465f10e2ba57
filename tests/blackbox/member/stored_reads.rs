//! Concurrent reads from the page file after a restart: values of every size, more than fit in memory, by get, range,
//! transaction and `prev_kv`.

use bytes::Bytes;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::response_op::Response;
use support::{
    block_on, etcd,
    grpc::Channel,
    incompressible,
    server::{Program, Server},
};
use tokio::task::LocalSet;

/// A memory budget that leaves far less for pages than is stored, so that pages are evicted.
const BUDGET: &str = "64MiB";
const KEYS: usize = 1500;
const READERS: usize = 40;
const READS: usize = 80;
/// The number of key-values that a short range read returns.
const ROWS: usize = 12;

fn key(number: usize) -> String {
    format!("stored/{number:05}")
}

/// Sizes for a value in the leaf, in an extent (contiguous pages) shared with other values, in its own extent, and for
/// one that is sent in parts.
fn value(number: usize) -> Vec<u8> {
    let length = match number % 40 {
        0 => 300_000,
        1 => 70_000,
        2..6 => 20_000,
        6..16 => 2_000,
        _ => 100,
    };
    // Every value size occurs compressible and incompressible. The latter alone exceed the memory for pages.
    match number / 40 % 4 {
        0 => format!("{number:05}").repeat(length / 5).into_bytes(),
        _ => incompressible(number, length),
    }
}

fn pairs(kvs: &[ringd_proto::mvccpb::KeyValue]) -> Vec<(Bytes, Bytes)> {
    kvs.iter().map(|kv| (kv.key.clone(), kv.value.clone())).collect()
}

fn expected(numbers: std::ops::Range<usize>) -> Vec<(Bytes, Bytes)> {
    numbers
        .map(|number| (key(number).into(), value(number).into()))
        .collect()
}

async fn fill(channel: &Channel) {
    for number in 0..KEYS {
        channel.put(key(number), value(number)).await;
    }
}

async fn read(channel: &Channel, reader: usize) {
    for read in 0..READS {
        let number = (reader * 7919 + read * 104_729) % (KEYS - ROWS);
        let one = channel.range(&etcd::get(key(number))).await;
        assert_eq!(pairs(&one.kvs), expected(number..number + 1));
        let short = etcd::get_range(key(number), key(number + ROWS));
        match read % 3 {
            0 => {
                let rows = channel.range(&short).await;
                assert_eq!(pairs(&rows.kvs), expected(number..number + ROWS));
            }
            1 => {
                let success = vec![etcd::operation(Request::RequestRange(short))];
                let mut response = channel.txn(&etcd::txn_of(success)).await;
                let Some(Response::ResponseRange(rows)) = response.responses.remove(0).response else {
                    panic!("not a range");
                };
                assert_eq!(pairs(&rows.kvs), expected(number..number + ROWS));
            }
            _ => {
                let put = etcd::put_with_prev_kv(key(number), value(number));
                let response = channel.put_with(&put).await;
                assert_eq!(
                    pairs(&response.prev_kv.into_iter().collect::<Vec<_>>()),
                    expected(number..number + 1)
                );
            }
        }
    }
}

#[test]
fn concurrent_reads_from_the_page_file_return_every_value() {
    let mut server = Server::subject_of_fixed_size(BUDGET, &["--warning-apply-duration=1ns"]);
    block_on(async { fill(&server.channel().await).await });
    server.restart_cleanly();
    block_on(async {
        let tasks = LocalSet::new();
        for reader in 0..READERS {
            let address = server.address();
            tasks.spawn_local(async move {
                let channel = Channel::connect(&address).await.expect("a connection");
                read(&channel, reader).await;
            });
        }
        tasks.await;
    });
    if server.program() == Program::Ringd {
        // The log lines about slow requests include the response size.
        let log = server.log();
        assert!(log.contains("\"response\":\"size:"), "no response size is logged");
        assert!(!log.contains("\"response\":\"size:0\""), "a response was not measured");
    }
}

/// A range of few keys with large values changes tasks midway, and must keep its store and revision when it does.
#[test]
fn ranges_at_the_current_revision_survive_concurrent_compactions() {
    const LISTED: usize = 30;
    let server = Server::subject(&["--unsafe-no-fsync"]);
    server.with_channel(async |channel| {
        for number in 0..LISTED {
            channel.put(key(number), vec![b'v'; 3000]).await;
        }
        let mut compactions = 0;
        for revision in (LISTED as i64 + 2..).take(READS) {
            // Everything is sent at once, so that the compaction is applied while ranges wait for their turn.
            let mut calls = tokio::task::JoinSet::new();
            for channel in std::iter::repeat_n(channel.clone(), READERS) {
                calls.spawn(async move {
                    let listed = channel
                        .call::<pb::RangeResponse>(etcd::RANGE, &etcd::get_prefix("stored/"))
                        .await;
                    assert_eq!(listed.expect("a range").kvs.len(), LISTED);
                });
            }
            let request = etcd::compaction(revision, false);
            let compact = channel.call::<pb::CompactionResponse>(etcd::COMPACT, &request);
            let (_, compacted, _) = tokio::join!(channel.put(key(0), "new"), compact, calls.join_all());
            // The compaction may overtake the put.
            compactions += usize::from(compacted.is_ok());
        }
        assert!(compactions > 0);
    });
}
