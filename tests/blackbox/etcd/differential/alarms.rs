//! Manually raised alarms, and requests that crash etcd and are therefore sent to ringd only.

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::request_op::Request;

use super::pair::ComparedServers;
use support::{
    block_on, etcd,
    server::{Program, Server},
};

const NO_ALARM: i32 = pb::AlarmType::None as i32;
const NO_SPACE: i32 = pb::AlarmType::Nospace as i32;
const CORRUPT: i32 = pb::AlarmType::Corrupt as i32;

async fn alarm(pair: &mut ComparedServers, action: AlarmAction, member_id: u64, alarm: i32) {
    let request = pb::AlarmRequest {
        action: action as i32,
        member_id,
        alarm,
    };
    pair.expect_same(etcd::ALARM, &request).await;
}

async fn send_each_request_kind(pair: &mut ComparedServers) {
    pair.expect_same(etcd::PUT, &etcd::put("k", "v")).await;
    pair.expect_same(etcd::PUT, &etcd::put("", "v")).await;
    pair.expect_same(etcd::RANGE, &etcd::get("k")).await;
    let serializable = etcd::get_serializable("k");
    pair.expect_same(etcd::RANGE, &serializable).await;
    pair.expect_same(etcd::RANGE_STREAM, &etcd::get("k")).await;
    let put = || Request::RequestPut(etcd::put("t", "v"));
    let nested = Request::RequestTxn(etcd::txn(vec![put()]));
    for operations in [
        vec![],
        vec![Request::RequestRange(etcd::get("k"))],
        vec![Request::RequestDeleteRange(etcd::delete("none"))],
        vec![put()],
        vec![nested],
    ] {
        pair.expect_same(etcd::TXN, &etcd::txn(operations)).await;
    }
    let mut untaken = etcd::txn(vec![]);
    untaken.failure = etcd::txn(vec![put()]).success;
    pair.expect_same(etcd::TXN, &untaken).await;
    pair.expect_same(etcd::DELETE_RANGE, &etcd::delete("k")).await;
    pair.expect_same(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { id: 9, ttl: 1000 })
        .await;
    pair.expect_same(
        etcd::LEASE_TIME_TO_LIVE,
        &pb::LeaseTimeToLiveRequest { id: 9, keys: true },
    )
    .await;
    pair.expect_same(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 9 })
        .await;
    pair.expect_same(etcd::LEASE_LEASES, &pb::LeaseLeasesRequest {}).await;
    let compaction = etcd::compaction(2, false);
    pair.expect_same(etcd::COMPACT, &compaction).await;
    pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision: 0 })
        .await;
    pair.expect_same(etcd::STATUS, &pb::StatusRequest {}).await;
    pair.expect_same(etcd::MEMBER_LIST, &pb::MemberListRequest { linearizable: true })
        .await;
}

/// Activates and deactivates alarms, and sends every kind of request in each state.
#[test]
fn manually_raised_alarms_match_etcd() {
    block_on(async {
        let mut pair = ComparedServers::start(Program::subject()).await;
        for (member_id, kind) in [
            (0, NO_SPACE),
            (7, NO_SPACE),
            (7, CORRUPT),
            (u64::MAX, CORRUPT),
            (0, NO_ALARM),
            (7, 5),
        ] {
            alarm(&mut pair, AlarmAction::Deactivate, member_id, kind).await;
            alarm(&mut pair, AlarmAction::Activate, member_id, kind).await;
            alarm(&mut pair, AlarmAction::Activate, member_id, kind).await;
            for filter in [NO_ALARM, NO_SPACE, CORRUPT, 5, -1] {
                alarm(&mut pair, AlarmAction::Get, 3, filter).await;
            }
            send_each_request_kind(&mut pair).await;
            alarm(&mut pair, AlarmAction::Deactivate, 99, kind).await;
            alarm(&mut pair, AlarmAction::Deactivate, member_id, kind).await;
            alarm(&mut pair, AlarmAction::Deactivate, member_id, kind).await;
            send_each_request_kind(&mut pair).await;
        }
        // Raise several alarms at a time.
        for (member_id, kind) in [(2, CORRUPT), (1, NO_SPACE), (3, NO_SPACE)] {
            alarm(&mut pair, AlarmAction::Activate, member_id, kind).await;
        }
        alarm(&mut pair, AlarmAction::Get, 0, NO_ALARM).await;
        alarm(&mut pair, AlarmAction::Deactivate, 2, CORRUPT).await;
        send_each_request_kind(&mut pair).await;
        alarm(&mut pair, AlarmAction::Deactivate, 1, NO_SPACE).await;
        send_each_request_kind(&mut pair).await;
        alarm(&mut pair, AlarmAction::Deactivate, 3, NO_SPACE).await;
        send_each_request_kind(&mut pair).await;
    });
}

/// An unknown action crashes etcd 3.7.5 with a nil dereference after the entry is in its WAL. ringd keeps serving, also
/// after a restart.
#[test]
fn unknown_alarm_action_does_not_crash() {
    if Program::subject() != Program::Ringd {
        return;
    }
    let mut server = Server::subject(&[]);
    for _ in 0..2 {
        server.with_channel(async |channel| {
            for action in [3, -1, i32::MAX] {
                let request = pb::AlarmRequest {
                    action,
                    member_id: 1,
                    alarm: NO_SPACE,
                };
                let response = channel.unary(etcd::ALARM, request.encode_to_vec().into(), &[]).await;
                println!("{response:?}");
                channel.put("k", "v").await;
            }
        });
        server.kill_and_restart();
    }
}

/// One revision deletes and re-creates a key, and is then compacted. etcd 3.7.5 removes the record that its index still
/// refers to, and crashes when the key is read, so this runs on ringd only.
#[test]
fn compaction_keeps_a_key_changed_twice_in_its_revision() {
    if Program::subject() != Program::Ringd {
        return;
    }
    let mut server = Server::subject(&[]);
    let change = || {
        let delete = etcd::delete_range("a", "\0");
        etcd::txn(vec![
            Request::RequestDeleteRange(delete),
            Request::RequestPut(etcd::put("k", "new")),
        ])
    };
    let mut seen = Vec::new();
    for round in 0..2 {
        server.with_channel(async |channel| {
            if round == 0 {
                for value in ["old", "older"] {
                    channel.put("k", value).await;
                }
                let response = channel.txn(&change()).await;
                channel.compact(response.header.expect("a header").revision, true).await;
            }
            let mut range = channel.range(&etcd::get("k")).await;
            range.header = None;
            let hash = etcd::hash_at(&channel, 0).await.expect("a hash").hash;
            seen.push((range, hash));
        });
        server.kill_and_restart();
    }
    let kv = &seen[0].0.kvs[0];
    assert_eq!(
        (&kv.value[..], kv.create_revision, kv.mod_revision, kv.version),
        (&b"new"[..], 4, 4, 1)
    );
    assert_eq!(seen[0], seen[1], "the state changed across a restart");
}
