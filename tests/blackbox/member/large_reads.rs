//! Reads that are larger than the memory for reads, with the smallest budget.

use crate::large_writes::{assert_within_budget, fill, key, start_small, value};
use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::response_op::Response;
use ringd_proto::mvccpb::KeyValue;
use support::grpc::Channel;
use support::server::Server;
use support::{block_on, etcd, http, incompressible};

fn all_values(result: CompareResult, value: Vec<u8>) -> pb::Compare {
    pb::Compare {
        key: "key/".into(),
        range_end: "key0".into(),
        result: result as i32,
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(value.into())),
    }
}

fn sorted(target: SortTarget, order: SortOrder, limit: usize) -> pb::RangeRequest {
    pb::RangeRequest {
        sort_target: target as i32,
        sort_order: order as i32,
        limit: limit as i64,
        ..etcd::get_prefix("key/")
    }
}

/// The first range of a transaction's response, at any depth.
async fn first_range(channel: &Channel, request: &pb::TxnRequest) -> pb::RangeResponse {
    let mut response = channel.txn(request).await;
    loop {
        match response.responses.remove(0).response {
            Some(Response::ResponseRange(range)) => return range,
            Some(Response::ResponseTxn(nested)) => response = nested,
            _ => panic!("no range"),
        }
    }
}

async fn merged_stream(channel: &Channel, request: &pb::RangeRequest) -> pb::RangeResponse {
    let reply = channel
        .unary(etcd::RANGE_STREAM, request.encode_to_vec().into(), &[])
        .await;
    assert_eq!(reply.status.code, 0, "{:?}", reply.status);
    let mut merged = pb::RangeResponse::default();
    for message in reply.messages {
        assert!(merged.header.is_none(), "only the last chunk has a header");
        let chunk = pb::RangeStreamResponse::decode(message)
            .expect("a chunk")
            .range_response;
        merged
            .merge(&chunk.expect("a range").encode_to_vec()[..])
            .expect("chunks merge");
    }
    merged
}

#[test]
fn large_read_only_transactions_are_answered_as_by_etcd() {
    let all = etcd::get_prefix("key/");
    let ranges = [
        pb::RangeRequest {
            revision: 12,
            ..all.clone()
        },
        pb::RangeRequest {
            keys_only: true,
            ..all.clone()
        },
        pb::RangeRequest {
            count_only: true,
            ..all.clone()
        },
        sorted(SortTarget::Mod, SortOrder::Descend, 3),
        etcd::get("missing"),
        all,
    ];
    let holds = all_values(CompareResult::NotEqual, Vec::new());
    let single = pb::Compare {
        key: key(1).into(),
        range_end: "".into(),
        ..all_values(CompareResult::Equal, value(1))
    };
    let compares = [
        vec![],
        vec![holds.clone(), single],
        vec![all_values(CompareResult::NotEqual, value(6)), holds.clone()],
        vec![holds.clone(), etcd::mod_revision_is("missing", 5)],
        vec![pb::Compare {
            key: "key/9".into(),
            ..holds
        }],
    ];
    let servers = [start_small(), Server::reference(&[])];
    block_on(async {
        let channels = [fill(&servers[0], 100).await, fill(&servers[1], 100).await];
        for (number, compare) in compares.into_iter().enumerate() {
            let mut request = etcd::txn(ranges.clone().map(Request::RequestRange));
            (request.compare, request.failure) = (compare, request.success[..2].to_vec());
            let ours = channels[0].txn(&request).await;
            let theirs = channels[1].txn(&request).await;
            assert_eq!([ours.succeeded, theirs.succeeded], [number < 2; 2], "{number}");
            assert_eq!(ours.header.expect("a header").revision, 101);
            assert!(ours.responses == theirs.responses, "transaction {number} differs");
        }
    });
    assert_within_budget(&servers[0]);
}

/// The key-values that `request` returns, of all that its range has in key order.
fn expected(all: &[KeyValue], request: &pb::RangeRequest) -> Vec<KeyValue> {
    let mut kvs = all.to_vec();
    kvs.sort_by(|left, right| {
        let order = match request.sort_target() {
            SortTarget::Key => left.key.cmp(&right.key),
            SortTarget::Version => left.version.cmp(&right.version),
            SortTarget::Create => left.create_revision.cmp(&right.create_revision),
            SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value => left.value.cmp(&right.value),
        };
        if request.sort_order() == SortOrder::Descend {
            order.reverse()
        } else {
            order
        }
    });
    if request.limit > 0 {
        kvs.truncate(request.limit as usize);
    }
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    kvs
}

#[test]
fn ranges_that_need_several_passes_are_sorted_in_every_order() {
    const KEYS: usize = 35_000;
    let server = start_small();
    server.with_channel(async |channel| {
        // Many keys tie in every field, and many different values begin alike.
        let put = |at: usize| etcd::put(key(at * 7919 % KEYS), format!("{:09}", at % 9001));
        for first in (0..KEYS + 5000).step_by(125) {
            let puts = etcd::txn((first..first + 125).map(put).map(Request::RequestPut));
            channel.txn(&puts).await;
        }
        let all = merged_stream(&channel, &etcd::get_prefix("key/")).await.kvs;
        let check = |request: &pb::RangeRequest, response: pb::RangeResponse| {
            assert!(response.kvs == expected(&all, request), "{request:?}");
            assert_eq!(
                (response.count, response.more),
                (KEYS as i64, response.kvs.len() < KEYS)
            );
        };
        let newest = sorted(SortTarget::Mod, SortOrder::Descend, 0);
        for request in [
            sorted(SortTarget::Key, SortOrder::Descend, KEYS),
            sorted(SortTarget::Version, SortOrder::Ascend, KEYS - 1),
            sorted(SortTarget::Create, SortOrder::Descend, 1),
            sorted(SortTarget::Key, SortOrder::Descend, 16),
            sorted(SortTarget::Version, SortOrder::Descend, 16),
            sorted(SortTarget::Mod, SortOrder::Ascend, 17),
            sorted(SortTarget::Value, SortOrder::Descend, 0),
            sorted(SortTarget::Value, SortOrder::Ascend, 10),
            pb::RangeRequest {
                keys_only: true,
                ..newest.clone()
            },
        ] {
            check(&request, channel.range(&request).await);
        }
        let txn = etcd::txn([Request::RequestRange(newest.clone())]);
        check(&newest, first_range(&channel, &txn).await);
        check(
            &newest,
            first_range(&channel, &etcd::txn([Request::RequestTxn(txn)])).await,
        );
        let oldest = sorted(SortTarget::Mod, SortOrder::None, 0);
        check(&oldest, merged_stream(&channel, &oldest).await);
    });
    assert_within_budget(&server);
}

#[test]
fn values_that_are_prefixes_of_each_other_or_differ_late_are_sorted() {
    let server = start_small();
    server.with_channel(async |channel| {
        for number in 0..600 {
            let mut value = vec![0; [0, 7, 15, 4095, 5000][(number + 4) % 5]];
            value.extend(
                incompressible(number, number % 13)
                    .iter()
                    .map(|byte| [0, 0, 1, 255][usize::from(byte % 4)]),
            );
            channel.put(key(number), value).await;
        }
        let all = channel.range(&etcd::get_prefix("key/")).await.kvs;
        for (order, limit) in [
            (SortOrder::Ascend, 0),
            (SortOrder::Descend, 0),
            (SortOrder::Descend, 70),
        ] {
            let request = sorted(SortTarget::Value, order, limit);
            assert!(
                channel.range(&request).await.kvs == expected(&all, &request),
                "{request:?}"
            );
        }
    });
}

#[test]
fn sort_by_value_reads_values_that_begin_alike_once() {
    let mut server = start_small();
    server.with_channel(async |channel| {
        for number in 0..1000 {
            let value = [incompressible("head", 100), incompressible(number, 100_000)].concat();
            channel.put(key(number), value).await;
        }
    });
    server.restart_cleanly();
    let read_bytes = || {
        let io = std::fs::read_to_string(format!("/proc/{}/io", server.process_id())).expect("I/O counters");
        let bytes = io
            .lines()
            .find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok());
        bytes.expect("a number")
    };
    let before = read_bytes();
    let smallest = sorted(SortTarget::Value, SortOrder::Ascend, 1);
    server.with_channel(async |channel| assert_eq!(channel.range(&smallest).await.count, 1000));
    let per_value = (read_bytes() - before) / 1000;
    assert!(per_value < 200_000, "{per_value} bytes read for each value");
}

fn assert_json_has_value(server: &Server, path: &str, body: &str, value: &[u8]) {
    let length = body.len();
    let request = format!("POST /v3/kv/{path} HTTP/1.0\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
    let response = String::from_utf8(http::exchange(&server.address(), request.as_bytes())).expect("text");
    let found = response
        .split("\"value\":\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next());
    assert!(found == Some(&BASE64_STANDARD.encode(value)), "{response:.500}");
}

#[test]
fn largest_values_are_read_from_disk_by_every_kind_of_call() {
    for request_bytes in [3 << 19, 6 << 20] {
        let flag = format!("--max-request-bytes={request_bytes}");
        let mut server = Server::subject_of_fixed_size("64MiB", &["--unsafe-no-fsync", &flag]);
        let value = incompressible(0, request_bytes - 100);
        for number in 0..2 {
            block_on(async { server.channel().await.put(key(number), &value).await });
        }
        server.stop();
        server.restart();
        let range = r#"{"key":"a2V5Lw==","range_end":"a2V5MA==","sort_target":"VALUE","limit":1}"#;
        assert_json_has_value(&server, "range", range, &value);
        assert_json_has_value(
            &server,
            "txn",
            &format!(r#"{{"success":[{{"request_range":{range}}}]}}"#),
            &value,
        );
        server.with_channel(async |channel| {
            let by_value = sorted(SortTarget::Value, SortOrder::None, 0);
            let txn = pb::TxnRequest {
                compare: vec![all_values(CompareResult::Equal, value.clone())],
                ..etcd::txn([Request::RequestRange(by_value.clone())])
            };
            for response in [
                channel.range(&by_value).await,
                merged_stream(&channel, &by_value).await,
                first_range(&channel, &txn).await,
                first_range(&channel, &etcd::txn([Request::RequestTxn(txn)])).await,
            ] {
                assert!(response.kvs.iter().map(|kv| &kv.value).eq([&value, &value]));
            }
            let election = ringd_proto::v3electionpb::LeaderRequest { name: "key".into() };
            let leader: ringd_proto::v3electionpb::LeaderResponse =
                channel.call(etcd::LEADER, &election).await.expect("a leader");
            assert!(leader.kv.expect("a key").value == value);
        });
    }
}
