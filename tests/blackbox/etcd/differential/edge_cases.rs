//! Edge cases that random requests hit too rarely.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;

use super::{
    expect_same,
    pair::ComparedServers,
    requests::{REQUEST_LIMIT, nested_txn},
    watch_stream::{ReceivedWatchItem, WatchStream},
};
use support::{
    block_on, etcd,
    grpc::{self, Channel},
    server::{Program, Server},
};

/// The largest message that gRPC accepts: the request limit plus etcd's overhead allowance.
const FRAME_LIMIT: usize = REQUEST_LIMIT + (512 << 10);
/// Margin for what the raft entry adds to a request: an id of up to ten bytes, and some framing.
const ENVELOPE: usize = 64;

fn put_operation(key: String) -> pb::RequestOp {
    etcd::operation(Request::RequestPut(etcd::put(key, "value")))
}

/// Encodes a txn that is nested too deeply for a recursive encoder.
fn nested_bytes(depth: usize) -> Bytes {
    // The txn is encoded back to front, so that each length is known: tag and length of `success`, then of
    // `request_txn`.
    let mut reversed: Vec<u8> = Vec::new();
    for _ in 1..depth {
        for tag in [0x22, 0x12] {
            let mut length = Vec::new();
            prost::encoding::encode_varint(reversed.len() as u64, &mut length);
            reversed.extend(length.iter().rev());
            reversed.push(tag);
        }
    }
    reversed.reverse();
    reversed.into()
}

/// Transactions nested at depths around the limits of protobuf decoders (100), of gRPC's and of etcd (128).
#[test]
fn nested_transactions() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for depth in [1, 2, 48, 49, 50, 51, 52, 99, 100, 101, 127, 128, 129, 200] {
            let innermost = etcd::txn_of(vec![put_operation(format!("depth{depth}"))]);
            pair.expect_same(etcd::TXN, &nested_txn(depth, innermost)).await;
            pair.expect_same(etcd::TXN, &nested_txn(depth, pb::TxnRequest::default()))
                .await;
        }
        // These depths would overflow the stack of a server with unbounded recursion.
        for depth in [1000, 5000, 20_000, 100_000] {
            expect_same(pair.check_bytes(etcd::TXN, nested_bytes(depth)).await);
        }
        pair.expect_same(etcd::RANGE, &etcd::get_prefix("depth")).await;
        pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision: 0 })
            .await;
    });
}

/// Operation counts at and above the limit, flat or split between a txn and a nested one.
#[test]
fn wide_transactions() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for (outer, inner) in [
            (127, 0),
            (128, 0),
            (129, 0),
            (1, 127),
            (1, 128),
            (64, 64),
            (64, 65),
            (127, 1),
            (128, 1),
        ] {
            let mut success: Vec<_> = (0..outer)
                .map(|number| put_operation(format!("outer{number}")))
                .collect();
            if inner > 0 {
                let nested = (0..inner)
                    .map(|number| put_operation(format!("inner{number}")))
                    .collect();
                let nested = etcd::txn_of(nested);
                success[outer - 1] = etcd::operation(Request::RequestTxn(nested));
            }
            pair.expect_same(etcd::TXN, &etcd::txn_of(success)).await;
        }
        let compare = vec![etcd::mod_revision_is("none", 0); 129];
        pair.expect_same(
            etcd::TXN,
            &pb::TxnRequest {
                compare,
                ..Default::default()
            },
        )
        .await;
    });
}

/// etcd's duplicate-key check treats a delete's range end `\0` as a literal byte instead of "from key", so a txn may
/// both put a key and delete it with a from-key range.
#[test]
fn txn_may_put_a_key_inside_its_from_key_delete() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for key in ["a", "b", "c"] {
            pair.expect_same(etcd::PUT, &etcd::put(key, "old")).await;
        }
        let delete = |end: &'static str| {
            let delete = etcd::delete_range("b", end);
            etcd::operation(Request::RequestDeleteRange(delete))
        };
        for (end, accepted) in [("", false), ("c", false), ("z", false), ("a", true), ("\0", true)] {
            let success = vec![put_operation("b".into()), delete(end)];
            let txn = etcd::txn_of(success);
            let response = pair
                .check(etcd::TXN, &txn)
                .await
                .unwrap_or_else(|difference| panic!("{difference}"));
            assert_eq!(response.status.code == 0, accepted, "end {end:?}: {response:?}");
        }
        pair.expect_same(etcd::RANGE, &etcd::get_range("a", "\0")).await;
        pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision: 0 })
            .await;
    });
}

/// Encoders omit an empty `range_end`, but a request may carry one. It selects one key, not all keys from that one on.
#[test]
fn explicitly_empty_range_end_selects_one_key() {
    // `range_end` is field 2 of a range and of a delete, and field 64 of a compare.
    let only_a = b"\x0a\x01a\x12\x00";
    let compare = [&etcd::mod_revision_is("a", 2).encode_to_vec()[..], b"\x82\x04\x00"].concat();
    let field = |tag: u8, body: &[u8]| [&[tag, body.len() as u8][..], body].concat();
    let txn = [field(0x0a, &compare), field(0x12, &field(0x0a, only_a))].concat();
    block_on(async {
        let mut pair = ComparedServers::start(Program::Ringd).await;
        for key in ["a", "b"] {
            pair.expect_same(etcd::PUT, &etcd::put(key, "value")).await;
        }
        for (method, request) in [
            (etcd::RANGE, &only_a[..]),
            (etcd::TXN, &txn[..]),
            (etcd::DELETE_RANGE, &only_a[..]),
        ] {
            expect_same(pair.check_bytes(method, Bytes::copy_from_slice(request)).await);
        }
        let reply = pair.check(etcd::RANGE, &etcd::get("b")).await;
        let reply = reply.unwrap_or_else(|difference| panic!("{difference}"));
        assert_eq!(reply.message::<pb::RangeResponse>().expect("a range").count, 1);
    });
}

/// etcd 3.7.5 panics on a put with `ignore_value` or `ignore_lease` of a key that the same txn deleted earlier, so this
/// runs on ringd only. ringd uses the value or lease from before the txn, and has the same state after a restart.
#[test]
fn ignore_value_of_a_key_deleted_in_the_same_txn() {
    if Program::subject() != Program::Ringd {
        return;
    }
    let mut server = Server::subject(&[]);
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 1000 };
    server.with_channel(async |channel| {
        let _: pb::LeaseGrantResponse = channel.call(etcd::LEASE_GRANT, &grant).await.expect("a lease");
    });
    for flag in ["value", "lease"] {
        let old = etcd::leased_put("key", "old", 7);
        let put = pb::PutRequest {
            value: if flag == "value" { Bytes::new() } else { "new".into() },
            ignore_value: flag == "value",
            ignore_lease: flag == "lease",
            ..etcd::put("key", "")
        };
        let delete = etcd::delete_range("a", "\0");
        let success = vec![Request::RequestDeleteRange(delete), Request::RequestPut(put)];
        let txn = etcd::txn(success);
        let (value, lease) = if flag == "value" { ("old", 0) } else { ("new", 7) };
        let before = server.with_channel(async |channel| {
            channel.put_with(&old).await;
            let response = channel.txn(&txn).await;
            let seen = read_key_state(&channel).await;
            let revision = response.header.expect("a header").revision;
            let kv = &seen.0.kvs[0];
            assert_eq!(
                (kv.create_revision, kv.mod_revision, kv.version),
                (revision, revision, 1)
            );
            assert_eq!((&kv.value[..], kv.lease), (value.as_bytes(), lease));
            let attached: &[&str] = if lease == 7 { &["key"] } else { &[] };
            assert_eq!(seen.1, attached);
            seen
        });
        server.kill_and_restart();
        let after = server.with_channel(async |channel| read_key_state(&channel).await);
        assert_eq!(before, after, "the state changed across a restart");
    }
}

/// Returns `key`, the keys attached to lease 7, and the KV hash. Headers are omitted because the term changes.
async fn read_key_state(channel: &Channel) -> (pb::RangeResponse, Vec<Bytes>, u32) {
    let mut range = channel.range(&etcd::get("key")).await;
    range.header = None;
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let lease: pb::LeaseTimeToLiveResponse = channel.call(etcd::LEASE_TIME_TO_LIVE, &request).await.expect("a lease");
    let request = pb::HashKvRequest { revision: 0 };
    let hash: pb::HashKvResponse = channel.call(etcd::HASH_KV, &request).await.expect("a hash");
    (range, lease.keys, hash.hash)
}

/// Sizes around etcd's request limit and gRPC's message limit.
#[test]
fn oversized_requests() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for size in [
            REQUEST_LIMIT - ENVELOPE * 2,
            REQUEST_LIMIT - ENVELOPE,
            REQUEST_LIMIT,
            REQUEST_LIMIT + ENVELOPE,
        ] {
            pair.expect_same(etcd::PUT, &etcd::put("large", vec![7; size])).await;
        }
        // The encoded put is eleven bytes longer than its value: the key, the protobuf tags and the lengths.
        for size in [
            FRAME_LIMIT - 12,
            FRAME_LIMIT - 11,
            FRAME_LIMIT - 10,
            FRAME_LIMIT,
            FRAME_LIMIT * 2,
        ] {
            let request = pb::PutRequest {
                value: vec![7; size].into(),
                ..etcd::put("large", "")
            };
            let response = pair.check(etcd::PUT, &request).await;
            let length = request.encoded_len();
            match response {
                Ok(response) if length > FRAME_LIMIT => {
                    assert_eq!(response.status.code, 8, "{length} bytes: {response:?}")
                }
                Ok(response) => assert_eq!(response.status.code, 3, "{length} bytes: {response:?}"),
                different => expect_same(different),
            }
        }
        let half = etcd::operation(Request::RequestPut(etcd::put("half", vec![7; REQUEST_LIMIT / 2])));
        let other = etcd::operation(Request::RequestPut(etcd::put("other", vec![7; REQUEST_LIMIT / 2])));
        let txn = etcd::txn_of(vec![half, other]);
        pair.expect_same(etcd::TXN, &txn).await;
        pair.expect_same(etcd::RANGE, &etcd::get_prefix("")).await;
        pair.expect_same(etcd::RANGE, &etcd::get_range("\0", "\0")).await;
    });
}

/// Invalid protobuf, wrong wire types, and unknown or repeated fields.
#[test]
fn malformed_requests() {
    let messages: &[(&str, &[u8])] = &[
        ("a truncated tag", b"\x80"),
        ("field number zero", b"\x02\x00"),
        ("a group that does not end", b"\x0b"),
        ("a group that ends but did not begin", b"\x0c"),
        ("wire type seven", b"\x0f"),
        ("a length beyond the message", b"\x0a\x05k"),
        (
            "a length beyond every message",
            b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
        ),
        (
            "a varint of eleven bytes",
            b"\x20\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        ),
        ("an unknown group", b"\x0a\x01k\xfb\x07\x08\x01\xfc\x07"),
        ("an unknown field", b"\x0a\x01k\xf8\x07\x01"),
        ("a key twice", b"\x0a\x01j\x0a\x01k"),
        ("the key as a number", b"\x08\x01"),
        ("a flag of two", b"\x0a\x01k\x20\x02"),
        ("a flag as bytes", b"\x0a\x01k\x22\x01\x01"),
        ("a group in place of the key", b"\x0b\x0a\x01k\x0c\x12\x01v"),
        ("a fixed number in place of a flag", b"\x0a\x01k\x2512345678"),
    ];
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for (name, message) in messages {
            for method in [
                etcd::PUT,
                etcd::RANGE,
                etcd::DELETE_RANGE,
                etcd::TXN,
                etcd::LEASE_GRANT,
                etcd::COMPACT,
            ] {
                println!("{name} to {method}");
                if let Err(difference) = pair.check_bytes(method, Bytes::from_static(message)).await {
                    panic!("{name}: {difference}");
                }
            }
        }
    });
}

/// Invalid gRPC framing: a bad compression flag, truncation, and too many or no messages.
#[test]
fn malformed_frames() {
    let message = etcd::put("key", "value").encode_to_vec();
    let mut compressed = BytesMut::from(grpc::frame(&message).as_ref());
    compressed[0] = 1;
    let mut unknown_flag = compressed.clone();
    unknown_flag[0] = 2;
    let mut two = BytesMut::from(grpc::frame(&message).as_ref());
    two.put(grpc::frame(&message));
    let whole = grpc::frame(&message);
    let frames: Vec<(&str, Bytes)> = vec![
        ("compressed without an encoding", compressed.freeze()),
        ("a flag that does not exist", unknown_flag.freeze()),
        ("no message", Bytes::new()),
        ("a truncated prefix", whole.slice(..3)),
        ("a truncated message", whole.slice(..8)),
        ("two messages", two.freeze()),
    ];
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for (name, frame) in frames {
            if let Err(difference) = pair.check_framed(etcd::PUT, frame).await {
                panic!("{name}: {difference}");
            }
        }
    });
}

/// Short TTLs are raised to the minimum. On expiry a lease's keys are deleted in one revision, in order.
#[test]
fn lease_expiry_matches_etcd() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for (id, ttl) in [(12, 0), (13, -1), (14, i64::MIN), (15, 200), (0, 500)] {
            pair.expect_same(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { id, ttl })
                .await;
        }
        pair.expect_same(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 15 })
            .await;
        // The shortest possible lease could expire before the next request, so no request is sent until it has expired.
        let shortest = pb::LeaseGrantRequest { id: 10, ttl: 1 };
        pair.expect_same(etcd::LEASE_GRANT, &shortest).await;
        pair.wait_for_lease_expiry(10).await;
        // This lease's TTL is long enough for a few requests on a loaded machine.
        pair.expect_same(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { id: 11, ttl: 6 })
            .await;
        for key in ["b", "a", "c"] {
            let request = etcd::leased_put(key, "leased", 11);
            pair.expect_same(etcd::PUT, &request).await;
        }
        pair.expect_same(
            etcd::LEASE_TIME_TO_LIVE,
            &pb::LeaseTimeToLiveRequest { id: 11, keys: true },
        )
        .await;
        pair.wait_for_lease_expiry(11).await;
        pair.expect_same(
            etcd::LEASE_TIME_TO_LIVE,
            &pb::LeaseTimeToLiveRequest { id: 11, keys: true },
        )
        .await;
        let gone = pair
            .check(etcd::RANGE, &etcd::get("a"))
            .await
            .unwrap_or_else(|difference| panic!("{difference}"));
        assert_eq!(
            gone.message::<pb::RangeResponse>().expect("a response").count,
            0,
            "the lease did not expire"
        );
        pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision: 0 })
            .await;
    });
}

/// HashKV at every revision after puts, deletes and compactions, those of compacted revisions included.
#[test]
fn hashes_after_compaction() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for round in 0..5 {
            for key in ["a", "b", "c", "d"] {
                pair.expect_same(etcd::PUT, &etcd::put(key, format!("{key}{round}")))
                    .await;
            }
            pair.expect_same(etcd::DELETE_RANGE, &etcd::delete(["a", "b"][round % 2]))
                .await;
            let revision = 6 * (round as i64) + [6, 3, 5, 4, 6][round] - round as i64;
            let compaction = etcd::compaction(revision, true);
            pair.expect_same(etcd::COMPACT, &compaction).await;
            for revision in 0..=5 * (round as i64 + 1) + 2 {
                pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision }).await;
                let read = etcd::get_prefix_at("", revision);
                pair.expect_same(
                    etcd::RANGE,
                    &pb::RangeRequest {
                        key: "\0".into(),
                        ..read
                    },
                )
                .await;
            }
        }
    });
}

/// Watches of large transactions receive the same events with and without fragmentation.
#[test]
fn fragmented_watches() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for stream in pair.streams() {
            for (watch_id, fragment) in [(1, false), (2, true)] {
                let request = pb::WatchCreateRequest {
                    watch_id,
                    fragment,
                    prev_kv: true,
                    ..etcd::watch_prefix("large")
                };
                stream.create(&etcd::create_watch(request)).await.expect("a watch");
            }
        }
        let mut last = 0;
        for round in 0..2_u8 {
            // A revision of ten events of 140 KB each, and as much again for their previous values.
            let operations = (0..10).map(|number| {
                let put = etcd::put(format!("large{number}"), vec![round; 140 << 10]);
                etcd::operation(Request::RequestPut(put))
            });
            let txn = etcd::txn_of(operations.collect());
            let response = pair
                .check(etcd::TXN, &txn)
                .await
                .unwrap_or_else(|difference| panic!("{difference}"));
            last = response
                .message::<pb::TxnResponse>()
                .expect("a response")
                .header
                .expect("a header")
                .revision;
        }
        let [ours, theirs] = pair.streams();
        ours.wait_for_progress(last).await.expect("progress");
        theirs.wait_for_progress(last).await.expect("progress");
        assert!(ours.fragments() > 0, "nothing was fragmented");
        let (ours, theirs) = (ours.take_seen(), theirs.take_seen());
        assert_eq!(ours[&1].len(), 20);
        assert!(ours == theirs, "the watches received different events");
        assert!(ours[&1] == ours[&2], "a fragmented watch received other events");
    });
}

/// Progress requests get no response while a watch on the stream waits for a future revision.
#[test]
fn progress_waits_for_a_watch_from_the_future() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        pair.expect_same(etcd::PUT, &etcd::put("k", "2")).await;
        let request = etcd::create_watch(pb::WatchCreateRequest {
            start_revision: 4,
            watch_id: 1,
            ..etcd::watch("k")
        });
        for stream in pair.streams() {
            stream.wait_for_progress(2).await.expect("progress");
            stream.create(&request).await.expect("a watch");
        }
        pair.expect_same(etcd::PUT, &etcd::put("k", "3")).await;
        for stream in pair.streams() {
            let progress = stream.request_progress(Duration::from_millis(300)).await;
            assert_eq!(progress, Ok(2), "the watch has not begun");
        }
        pair.expect_same(etcd::PUT, &etcd::put("k", "4")).await;
        for stream in pair.streams() {
            stream.wait_for_progress(4).await.expect("progress");
            let seen = stream.take_seen();
            assert!(matches!(&seen[&1][..], [ReceivedWatchItem::Event(event)]
            if event.kv.as_ref().unwrap().mod_revision == 4));
        }
    });
}

/// A watch from a compacted revision is canceled with the compact revision; one from the far future waits.
#[test]
fn watches_from_compacted_and_future_revisions() {
    async fn odd(stream: &mut WatchStream, newest: i64) -> Result<Vec<ReceivedWatchItem>, String> {
        let watch = |watch_id, start_revision| {
            etcd::create_watch(pb::WatchCreateRequest {
                start_revision,
                watch_id,
                ..etcd::watch("k")
            })
        };
        for (watch_id, start_revision) in [(1, 1), (2, 4), (3, 5)] {
            stream.create(&watch(watch_id, start_revision)).await?;
        }
        for ended in [1, 2] {
            stream.wait_for_end(ended).await?;
        }
        stream.wait_for_progress(newest).await?;
        // This watch is created last, because etcd reports no progress on a stream with a far-future watch.
        stream.create(&watch(4, i64::MAX)).await?;
        stream.receive_for(Duration::from_millis(300)).await?;
        Ok(stream.take_seen().into_values().flatten().collect())
    }
    /// The store's revision after five puts and a delete.
    const NEWEST: i64 = 7;
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for number in 0..5 {
            pair.expect_same(etcd::PUT, &etcd::put("k", format!("{number}"))).await;
        }
        pair.expect_same(etcd::DELETE_RANGE, &etcd::delete("k")).await;
        pair.expect_same(etcd::COMPACT, &etcd::compaction(5, true)).await;
        let [ours, theirs] = pair.streams();
        let (ours, theirs) = (
            odd(ours, NEWEST).await.expect("the subject"),
            odd(theirs, NEWEST).await.expect("the reference"),
        );
        assert_eq!(ours, theirs);
        assert!(
            ours.contains(&ReceivedWatchItem::Canceled(5, String::new())),
            "no watch ended by compaction: {ours:?}"
        );
    });
}
