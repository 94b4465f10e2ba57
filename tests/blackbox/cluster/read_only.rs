//! A read-only replica serves reads, watches and backups with a voter's permissions, refuses writes, and is never
//! promoted.

use prost::Message;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::ringdpb::member_role::Role;

use crate::autopilot::{add_member, arguments, await_role, start};
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, create_watch, get, operation, put},
    http,
    server::Program,
    users::{self, AuthTokenClient},
    wait,
};

const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";
const REPLICA: usize = 2;

/// Starts two voters, of which the first leads, and a replica. Returns the replica's ID too.
fn with_replica(voters: [Program; 2]) -> (Cluster, u64) {
    let mut cluster = start(&voters, |_| vec![]);
    block_on(cluster.transfer_leadership(0));
    let id = add_member(&mut cluster, "replica", &["--learner-role=read-only"], true);
    (cluster, id)
}

fn txn(request: pb::request_op::Request) -> Vec<u8> {
    let request = pb::TxnRequest {
        failure: vec![operation(request)],
        ..Default::default()
    };
    request.encode_to_vec()
}

/// Each write on a voter must be visible to the next read on the replica, and reach its watch.
async fn assert_reads_are_current(cluster: &Cluster) {
    let (voter, replica) = (
        cluster.members[0].channel().await,
        cluster.members[REPLICA].channel().await,
    );
    let mut watch = replica.stream(etcd::WATCH, &[]).await.expect("a stream");
    let request = create_watch(etcd::watch("a"));
    watch.send(&request).expect("a request");
    watch.next::<pb::WatchResponse>().await.expect("the watch is created");
    for number in 0..50 {
        let value = number.to_string();
        voter.put("a", &value).await;
        let read = replica.range(&get("a")).await;
        assert_eq!(read.kvs[0].value, value);
        let events: pb::WatchResponse = watch.next().await.expect("a response").expect("an event");
        assert_eq!(events.events[0].kv.as_ref(), Some(&read.kvs[0]));
    }
}

async fn assert_only_reads_are_served(cluster: &Cluster) {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let (voter, replica) = (
        cluster.members[0].channel().await,
        cluster.members[REPLICA].channel().await,
    );
    voter.grant_lease(9, 600).await;
    let lease = || vec![8, 9];
    let reads = [
        (etcd::TXN, txn(RequestRange(get("a")))),
        (etcd::LEASE_TIME_TO_LIVE, lease()),
        (etcd::LEASE_LEASES, vec![]),
        (etcd::MEMBER_LIST, vec![8, 1]),
        (etcd::ALARM, vec![]),
        (etcd::HASH_KV, vec![]),
    ];
    for (method, request) in reads {
        let status = replica.unary(method, request.into(), &[]).await.status;
        assert_eq!(status.message, "", "{method}");
    }
    let writes = [
        (etcd::PUT, put("a", "b").encode_to_vec()),
        (etcd::DELETE_RANGE, etcd::delete("a").encode_to_vec()),
        (etcd::TXN, txn(RequestPut(put("a", "b")))),
        (etcd::COMPACT, vec![8, 2]),
        (etcd::LEASE_GRANT, lease()),
        (etcd::LEASE_REVOKE, lease()),
        (etcd::LEASE_KEEP_ALIVE, lease()),
        (etcd::ALARM, vec![8, 1, 24, 1]),
        (etcd::MEMBER_REMOVE, vec![8, 1]),
        (etcd::USER_ADD, users::user("ann", "ann").encode_to_vec()),
        (etcd::LOCK, vec![]),
    ];
    for (method, request) in writes {
        let status = replica.unary(method, request.into(), &[]).await.status;
        assert_eq!(status.message, NOT_FOR_LEARNERS, "{method}");
    }
}

async fn assert_permissions_apply(cluster: &Cluster) {
    let (voter, replica) = (
        cluster.members[0].channel().await,
        cluster.members[REPLICA].channel().await,
    );
    let root = users::enable(&voter).await;
    let role = pb::AuthRoleAddRequest { name: "reader".into() };
    let permission = users::permit("reader", Type::Read, "a", "");
    for (method, request) in [
        (etcd::USER_ADD, users::user("ann", "ann").encode_to_vec()),
        (etcd::ROLE_ADD, role.encode_to_vec()),
        (etcd::ROLE_GRANT_PERMISSION, permission.encode_to_vec()),
        (etcd::USER_GRANT_ROLE, users::grant("ann", "reader").encode_to_vec()),
    ] {
        assert_eq!(root.call_raw(&voter, method, request.into()).await.status.message, "");
    }
    let ann = AuthTokenClient::login(&replica, "ann", "ann").await.expect("a login");
    let anonymous = AuthTokenClient::default();
    for (client, method, request, error) in [
        (&ann, etcd::RANGE, get("a").encode_to_vec(), ""),
        (
            &ann,
            etcd::RANGE,
            get("b").encode_to_vec(),
            "etcdserver: permission denied",
        ),
        (
            &ann,
            "/etcdserverpb.Maintenance/Snapshot",
            vec![],
            "etcdserver: permission denied",
        ),
        (&ann, etcd::MEMBER_ROLES, vec![], ""),
        (
            &anonymous,
            etcd::RANGE,
            get("a").encode_to_vec(),
            "etcdserver: user name is empty",
        ),
        (&anonymous, etcd::MEMBER_ROLES, vec![], "etcdserver: user name is empty"),
        (&root, etcd::PUT, put("a", "b").encode_to_vec(), NOT_FOR_LEARNERS),
    ] {
        let status = client.call_raw(&replica, method, request.into()).await.status;
        assert_eq!(status.message, error, "{method}");
    }
}

#[test]
fn replica_serves_reads_with_permissions_and_refuses_writes() {
    let (cluster, _) = with_replica([Program::Ringd; 2]);
    block_on(assert_reads_are_current(&cluster));
    block_on(assert_only_reads_are_served(&cluster));
    let address = cluster.members[REPLICA].address();
    let post = |path: &str| {
        let body = r#"{"key":"YQ=="}"#;
        let head = format!("POST /v3/kv/{path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 14");
        http::send_raw(&address, "POST", format!("{head}\r\n\r\n{body}").as_bytes()).body
    };
    assert!(post("range").contains(r#""value":"NDk=""#));
    assert!(post("put").contains(NOT_FOR_LEARNERS));
    assert_eq!(http::request(&address, "GET", "/readyz").status, 200);
    let directory = support::TestDirectory::create().expect("a directory");
    let backup = directory.path().join("backup.db").display().to_string();
    for command in [&["endpoint", "health"][..], &["snapshot", "save", &backup]] {
        let output = cluster.etcdctl(&[REPLICA], command);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    block_on(assert_permissions_apply(&cluster));
}

#[test]
fn replica_is_promoted_only_after_a_restart_without_its_role() {
    let (mut cluster, id) = with_replica([Program::Ringd, Program::Reference]);
    let promote = |cluster: &Cluster, member| cluster.etcdctl(&[member], &["member", "promote", &format!("{id:x}")]);
    assert!(
        promote(&cluster, 0)
            .error
            .contains("cannot promote a read-only replica")
    );
    // The etcd follower forwards the request to the ringd leader.
    assert!(promote(&cluster, 1).error.contains("can only promote a learner member"));
    block_on(cluster.transfer_leadership(1));
    assert!(
        promote(&cluster, 0)
            .error
            .contains("cannot promote a read-only replica")
    );
    block_on(assert_reads_are_current(&cluster));

    // Without a quorum, the replica serves only serializable reads.
    cluster.members[1].kill();
    let read = |consistency| cluster.etcdctl(&[REPLICA], &["get", "a", consistency, "--command-timeout=2s"]);
    assert_eq!(read("--consistency=l").out, "");
    wait::until("a serializable read succeeds", || {
        read("--consistency=s").out == "a\n49\n"
    });
    cluster.members[1].restart();

    cluster.members[REPLICA].kill();
    cluster.members[REPLICA].set_arguments(&arguments(Program::Ringd, &[]));
    cluster.members[REPLICA].restart();
    wait::until("the learner is promoted", || promote(&cluster, 0).code == Some(0));
    await_role(&cluster.members[0], id, Role::Voter);
}
