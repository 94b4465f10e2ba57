//! What raises NOSPACE and what clears it: refused writes take no quota, and the manual's commands free a full one.

use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::{self as pb, compare};

use crate::prefix_quotas::ringctl;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, put},
    grpc::Status,
    incompressible,
    server::{Program, Server},
    wait,
};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const QUOTA_BYTES: i64 = 16 << 20;
const LARGE_BYTES: usize = 1_000_000;
/// The budget has space for six large requests at a time.
const FLAGS: [&str; 3] = [
    "--quota-backend-bytes=16777216",
    "--bcrypt-cost=4",
    "--memory-budget=1GiB",
];
/// A request may take twice this long. On a busy machine, the deletion of a full store outlasts the default.
const PATIENT: &str = "--election-timeout=20000";
const ROOT: &str = "--user=root:secret";

fn status(server: &Server) -> pb::StatusResponse {
    server.call(etcd::STATUS, &pb::StatusRequest {})
}

fn try_put(server: &Server, key: &str, length: usize) -> Result<pb::PutResponse, Status> {
    server.try_call(etcd::PUT, &put(key, incompressible(key, length)))
}

/// The bytes that count against the quota.
fn data_bytes(server: &Server) -> i64 {
    server.metric("ringd_data_bytes") as i64
}

/// Stores values until less than `free_bytes` of the quota are left.
fn fill(server: &Server, free_bytes: i64) {
    while data_bytes(server) <= QUOTA_BYTES - free_bytes {
        let revision = status(server).header.expect("a header").revision;
        try_put(server, &format!("/fill/{revision}"), 100_000).expect("there is space");
    }
}

/// Sends 18 copies of a write, six at a time, and checks that each ends with an error that contains `expected`.
fn refuse(server: &Server, path: &str, request: &impl prost::Message, expected: &str) {
    block_on(async {
        for _ in 0..3 {
            let channel = server.channel().await;
            let body = bytes::Bytes::from(request.encode_to_vec());
            let calls = (0..6).map(|_| channel.unary(path, body.clone(), &[]));
            for reply in futures::future::join_all(calls).await {
                let result = match reply.message::<pb::TxnResponse>() {
                    Ok(response) => format!("succeeded: {}", response.succeeded),
                    Err(status) => status.message,
                };
                assert!(result.contains(expected), "{result}, and not {expected}");
            }
        }
    });
}

fn refuse_each_kind(server: &Server) {
    let large = |key| put(key, incompressible(key, LARGE_BYTES));
    let guarded = |compare: pb::Compare, key| pb::TxnRequest {
        compare: vec![compare],
        success: vec![etcd::operation(Request::RequestPut(large(key)))],
        ..Default::default()
    };
    refuse(server, etcd::PUT, &large("/tenant/key"), "would exceed its quota");
    let create = guarded(etcd::mod_revision_is("/tenant/key", 0), "/tenant/key");
    refuse(server, etcd::TXN, &create, "would exceed its quota");
    let (mut leased, mut inheriting) = (large("key"), large("missing"));
    (leased.lease, inheriting.ignore_lease) = (7, true);
    refuse(server, etcd::PUT, &leased, "lease not found");
    refuse(server, etcd::PUT, &inheriting, "key not found");
    let stale = etcd::mod_revision_is("key", 1);
    let of_values = pb::Compare {
        key: "/fill/".into(),
        range_end: "/fill/2".into(),
        target: compare::CompareTarget::Value as i32,
        target_union: Some(compare::TargetUnion::Value("other".into())),
        ..Default::default()
    };
    for compare in [stale, of_values] {
        refuse(server, etcd::TXN, &guarded(compare, "key"), "succeeded: false");
    }
}

/// Sends writes that store nothing through `server`, first while each of them would fit and then while none would.
fn assert_refused_writes_take_no_quota(server: &Server, members: &[Server]) {
    let assert_no_alarm = || {
        for member in members {
            let log = member.log();
            assert_eq!(log.lines().find(|line| line.contains("raising alarm")), None);
        }
    };
    ringctl(server, "quota set /tenant/ --bytes 1000").expect(0, &[]);
    for free_bytes in [QUOTA_BYTES * 18 / 100, LARGE_BYTES as i64] {
        fill(server, free_bytes);
        let before = data_bytes(server);
        refuse_each_kind(server);
        let after = data_bytes(server);
        assert!(after < before + LARGE_BYTES as i64 / 2, "from {before} to {after}");
        try_put(server, "key", 100).expect("other writes go on");
        assert_no_alarm();
    }
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ringctl(server, line).expect(0, &[]);
    }
    let large = "v".repeat(LARGE_BYTES);
    refuse(server, etcd::PUT, &put("key", &large), "user name is empty");
    refuse(
        server,
        etcd::USER_GET,
        &pb::AuthUserGetRequest { name: large },
        "etcdserver: ",
    );
    ringctl(server, &format!("{ROOT} put key value")).expect(0, &["OK"]);
    ringctl(server, &format!("{ROOT} auth disable")).expect(0, &[]);
    assert_no_alarm();

    // The same write raises the alarm once nothing else refuses it.
    let refused = try_put(server, "key", LARGE_BYTES + 300_000).expect_err("it does not fit");
    assert_eq!(refused.message, NO_SPACE);
    wait::until("NOSPACE is raised", || !status(server).errors.is_empty());
}

#[test]
fn refused_writes_take_no_quota_of_a_single_member() {
    let members = [Server::start(Program::Ringd, &FLAGS)];
    assert_refused_writes_take_no_quota(&members[0], &members);
}

#[test]
fn writes_refused_through_a_follower_take_no_quota_of_any_member() {
    let cluster = Cluster::start_with(&[Program::Ringd; 3], &FLAGS);
    let follower = &cluster.members[(block_on(cluster.leader()) + 1) % 3];
    wait::until("all members support quotas", || {
        ringctl(follower, "quota set /tenant/ --keys 1").code == Some(0)
    });
    assert_refused_writes_take_no_quota(follower, &cluster.members);
}

/// Fills a member with keys of `key_length` bytes and values of 20, and follows "The database is full".
fn assert_manual_clears_nospace(mut server: Server, key_length: usize, keys_min: usize) {
    let mut keys = 0;
    let refused = loop {
        let operation = |n| Request::RequestPut(put(format!("/events/{n:0key_length$}"), incompressible(n, 20)));
        let txn = etcd::txn((keys..keys + 128).map(operation));
        match server.try_call::<pb::TxnResponse>(etcd::TXN, &txn) {
            Ok(_) => keys += 128,
            Err(refused) => break refused,
        }
    };
    assert!(
        refused.message == NO_SPACE && keys >= keys_min,
        "{keys} keys: {refused:?}"
    );
    let deleted_at = status(&server).header.expect("a header").revision + 1;
    ringctl(&server, "del --prefix /events/").expect(0, &[&keys.to_string()]);
    ringctl(&server, "compaction latest").expect(0, &[&format!("compacted revision {deleted_at}")]);
    let written = wait::until("writes resume", || try_put(&server, "key", 20));
    assert_eq!(written.header.expect("a header").revision, deleted_at + 1);
    server.restart_cleanly();
    try_put(&server, "other", 20).expect("a restart finds as much space");
    assert_eq!(status(&server).errors, [""; 0]);

    // As in etcd, a watch from the compact revision still gets the deletions.
    server.with_channel(async |channel| {
        let create = pb::WatchCreateRequest {
            start_revision: deleted_at,
            fragment: true,
            ..etcd::watch_prefix("/events/")
        };
        let mut watch = channel.watch(create).await;
        let mut events = 0;
        while events < keys {
            let response: pb::WatchResponse = watch.next().await.expect("a response").expect("an open stream");
            assert!(!response.canceled, "{response:?}");
            events += response.events.len();
        }
    });
}

#[test]
fn deleting_and_compacting_clears_a_quota_that_small_values_fill() {
    let server = Server::start(Program::Ringd, &["--quota-backend-bytes=54000000", PATIENT]);
    assert_manual_clears_nospace(server, 50, 200_000);
}

#[test]
fn deleting_and_compacting_clears_a_full_index() {
    let server = Server::subject_of_fixed_size("64MiB", &[PATIENT]);
    assert_manual_clears_nospace(server, 100, 50_000);
}
