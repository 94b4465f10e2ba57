//! Long reads of small keys that were written in another order than key order, when the index leaves no cache.

use crate::large_writes::assert_within_budget;
use crate::memory_pool::{start, used};
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::mvccpb::KeyValue;
use support::grpc::Channel;
use support::server::Server;
use support::{etcd, incompressible, wait};

const KEYS: usize = 200_000;
const TXN_KEYS: usize = 125;
const PAGE_KEYS: i64 = 500;
const LEAF_BYTES: u64 = 8192;

fn key(number: usize) -> String {
    format!("key/{number:06}")
}

/// Most values are in their leaf. Some are in an extent, and a few are too long to be gathered.
fn value(number: usize) -> Vec<u8> {
    let length = match number % 1000 {
        0 => 5000,
        1 => 1000,
        rest => 40 + rest % 80,
    };
    incompressible(number, length)
}

/// Writes the keys in an order in which neighbours are far apart.
async fn fill(channel: &Channel) {
    for first in (0..KEYS).step_by(TXN_KEYS) {
        let numbers = (first..first + TXN_KEYS).map(|position| position * 123_607 % KEYS);
        let puts = numbers.map(|number| Request::RequestPut(etcd::put(key(number), value(number))));
        channel.txn(&etcd::txn(puts)).await;
    }
}

fn assert_complete<'a>(kvs: impl ExactSizeIterator<Item = &'a KeyValue>) {
    assert_eq!(kvs.len(), KEYS);
    for (number, found) in kvs.enumerate() {
        assert!(found.key == key(number) && found.value == value(number), "{number}");
    }
}

/// Runs `read`, which needs each record `walks` times, and counts the bytes that the server reads from the disk.
fn assert_shares_leaves(server: &Server, name: &str, walks: u64, read: impl AsyncFnOnce(Channel)) {
    let read_bytes = || {
        let io = std::fs::read_to_string(format!("/proc/{}/io", server.process_id())).expect("I/O counters");
        let bytes = (io.lines()).find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok());
        bytes.expect("a number")
    };
    let before = read_bytes();
    server.with_channel(read);
    let leaves = (read_bytes() - before) / LEAF_BYTES;
    println!("{name}: {leaves} pages read");
    assert!(leaves < walks * KEYS as u64 / 4, "{name}: {leaves} pages read");
    wait::until("the memory for reads is free", || used(server, "reads") == 0);
}

/// Lists all keys in pages. A key ahead of each page changes meanwhile, which the list must not see.
async fn list_in_pages(channel: &Channel) -> Vec<KeyValue> {
    let mut kvs = Vec::new();
    let mut request = pb::RangeRequest {
        limit: PAGE_KEYS,
        ..etcd::get_prefix("key/")
    };
    loop {
        let mut page = channel.range(&request).await;
        assert_eq!(page.count as usize, KEYS - kvs.len());
        kvs.append(&mut page.kvs);
        if !page.more {
            assert!(kvs.iter().all(|found| found.version == 1));
            return kvs;
        }
        if request.revision == 0 {
            request.revision = page.header.expect("a header").revision;
        }
        request.key = [&kvs[kvs.len() - 1].key[..], b"\0"].concat().into();
        channel.put(key(kvs.len() + 7), value(kvs.len() + 7)).await;
    }
}

async fn list_as_stream(channel: &Channel) -> Vec<KeyValue> {
    let request = etcd::get_prefix("key/").encode_to_vec();
    let reply = channel.unary(etcd::RANGE_STREAM, request.into(), &[]).await;
    assert_eq!(reply.status.code, 0, "{:?}", reply.status);
    let chunks = (reply.messages.into_iter()).map(|message| pb::RangeStreamResponse::decode(message).expect("a chunk"));
    chunks
        .flat_map(|chunk| chunk.range_response.expect("a range").kvs)
        .collect()
}

#[test]
fn long_reads_of_scattered_small_keys_do_not_read_a_leaf_for_each_key() {
    let mut server = start(None, &["--memory-budget=64MiB"]);
    server.with_channel(async |channel| fill(&channel).await);
    server.restart_cleanly();
    assert_shares_leaves(&server, "one range", 1, async |channel| {
        assert_complete(channel.range(&etcd::get_prefix("key/")).await.kvs.iter());
    });
    assert_shares_leaves(&server, "stream", 1, async |channel| {
        assert_complete(list_as_stream(&channel).await.iter());
    });
    assert_shares_leaves(&server, "pages", 1, async |channel| {
        assert_complete(list_in_pages(&channel).await.iter());
    });
    assert_shares_leaves(&server, "compare", 1, async |channel| {
        let compare = pb::Compare {
            key: "key/".into(),
            range_end: "key0".into(),
            result: CompareResult::NotEqual as i32,
            target: CompareTarget::Value as i32,
            target_union: Some(TargetUnion::Value("other".into())),
        };
        let request = pb::TxnRequest {
            compare: vec![compare],
            ..Default::default()
        };
        assert!(channel.txn(&request).await.succeeded);
    });
    assert_shares_leaves(&server, "by value", 1, async |channel| {
        let request = pb::RangeRequest {
            sort_target: SortTarget::Value as i32,
            sort_order: SortOrder::Ascend as i32,
            limit: 1,
            ..etcd::get_prefix("key/")
        };
        let smallest = (0..KEYS).map(value).min().expect("values");
        assert_eq!(channel.range(&request).await.kvs[0].value, smallest);
    });
    assert_shares_leaves(&server, "descending", 3, async |channel| {
        let request = pb::RangeRequest {
            sort_order: SortOrder::Descend as i32,
            ..etcd::get_prefix("key/")
        };
        assert_complete(channel.range(&request).await.kvs.iter().rev());
    });
    assert_within_budget(&server);
}
