//! A difference that a known fault of etcd explains is attributed to etcd, and no other one is.

use super::files::Recording;
use super::*;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
use ringd_proto::etcdserverpb::{self as pb, AlarmType};
use serde_json::json;
use support::block_on;
use support::cluster::Cluster;
use support::etcd::*;
use support::grpc::Channel;
use support::server::Program;
use support::users::{self, AuthTokenClient};

#[track_caller]
fn assert_attributed(report: &Value, fault: &str, entry: u64) {
    let faults = report["etcd_faults"].as_array().unwrap().iter();
    let faults = Vec::from_iter(faults.map(|each| json!([each["fault"], each["entry"]])));
    assert_eq!(faults, [json!([fault, entry])], "{report}");
    assert_reason(report, &format!("etcd's fault, at entry {entry}: "));
    assert_ne!(report["differences"], json!([]));
}

/// Enables authentication, and returns root and a user who may use only the key `own`.
async fn add_users(channel: &Channel) -> [AuthTokenClient; 2] {
    let root = users::enable(channel).await;
    root.ok(channel, USER_ADD, &users::user("ann", "ann")).await;
    let role = pb::AuthRoleAddRequest { name: "owner".into() };
    root.ok(channel, ROLE_ADD, &role).await;
    let permission = users::permit("owner", Type::Readwrite, "own", "");
    root.ok(channel, ROLE_GRANT_PERMISSION, &permission).await;
    root.ok(channel, USER_GRANT_ROLE, &users::grant("ann", "owner")).await;
    [root, AuthTokenClient::login(channel, "ann", "ann").await.unwrap()]
}

async fn last_entry(channel: &Channel, root: &AuthTokenClient) -> u64 {
    let status: pb::StatusResponse = root.call(channel, STATUS, &pb::StatusRequest {}).await.unwrap();
    status.raft_index
}

#[test]
fn transaction_with_a_failing_range_is_a_fault_of_the_other_members_before_3_7() {
    for program in [Program::Etcd351, Program::Etcd36, Program::Reference] {
        let cluster = Cluster::start_with(&[program; 2], &["--bcrypt-cost=4"]);
        let receiver = &cluster.members[0];
        wait::until("the cluster version is decided", || {
            !receiver.http_body("/version").unwrap().contains("not_decided")
        });
        let [root, ann] = receiver.with_channel(async |channel| {
            channel.put("own", "first").await;
            channel.put("own", "second").await;
            channel.compact(3, true).await;
            add_users(&channel).await
        });
        // Only the outermost ranges go unchecked.
        let nested = RequestTxn(txn([RequestRange(get_at("own", 2))]));
        for (read, is_skipped) in [
            (nested, false),
            (RequestRange(get_at("own", 2)), true),
            (RequestRange(get_at("own", 99)), true),
            (RequestRange(get("forbidden")), true),
        ] {
            let trials = [0, 1].map(|member| RunningTrial::start(beside(&cluster.members[member], "--user=root:root")));
            let entry = receiver.with_channel(async |channel| {
                let request = txn([RequestPut(put("own", "rejected")), read]);
                assert!(ann.call::<()>(&channel, TXN, &request).await.is_err());
                let entry = last_entry(&channel, &root).await;
                ann.ok(&channel, PUT, &put("own", "later")).await;
                entry
            });
            // A linearizable read waits until the other member has applied those entries.
            block_on(async { root.ok(&cluster.members[1].channel().await, RANGE, &get("own")).await });
            let [own, other] = trials.map(RunningTrial::finish);
            report(&own, EQUAL);
            if is_skipped && program != Program::Reference {
                assert_attributed(&report(&other, DIFFERENT), "unchecked_ranges", entry);
            } else {
                report(&other, EQUAL);
            }
        }
    }
}

/// Records a forbidden request under NOSPACE, and returns its entry.
fn record_under_alarm(program: Program, method: &str, request: &impl prost::Message) -> (Recording, u64) {
    let recording = Recording::start(program, &[]);
    let [root, ann] = recording.server.with_channel(async |channel| {
        channel.grant_lease(1, 600).await;
        channel.put_with(&leased_put("forbidden", "x", 1)).await;
        add_users(&channel).await
    });
    recording.save("before --user=root:root");
    let entry = recording.server.with_channel(async |channel| {
        ann.ok(&channel, PUT, &put("own", "first")).await;
        root.ok(&channel, ALARM, &raise_alarm(7, AlarmType::Nospace)).await;
        let result = ann.call::<()>(&channel, method, request).await;
        assert_eq!(result.is_ok(), program == Program::Etcd351, "{method}: {result:?}");
        let entry = last_entry(&channel, &root).await;
        root.ok(&channel, ALARM, &disarm(7, AlarmType::Nospace)).await;
        assert!(ann.call::<()>(&channel, PUT, &put("forbidden", "y")).await.is_err());
        ann.ok(&channel, PUT, &put("own", "second")).await;
        entry
    });
    recording.save("after --user=root:root");
    (recording, entry)
}

#[test]
fn forbidden_request_under_an_alarm_is_a_fault_of_etcd_3_5() {
    let deletion = delete("forbidden");
    let role = pb::AuthRoleAddRequest { name: "new".into() };
    for (recording, entry) in [
        record_under_alarm(Program::Etcd351, DELETE_RANGE, &deletion),
        record_under_alarm(Program::Etcd351, TXN, &txn([RequestDeleteRange(deletion.clone())])),
        record_under_alarm(Program::Etcd351, LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 1 }),
        record_under_alarm(Program::Etcd351, ROLE_ADD, &role),
    ] {
        assert_attributed(&recording.report(DIFFERENT), "unchecked_permissions", entry);
    }
    record_under_alarm(Program::Etcd36, DELETE_RANGE, &deletion)
        .0
        .report(EQUAL);
}

#[test]
fn fault_of_etcd_does_not_excuse_one_of_ringd() {
    let (recording, entry) = record_under_alarm(Program::Etcd351, DELETE_RANGE, &delete("forbidden"));
    let result = output(
        recording
            .trial()
            .arg("-w=json")
            .env("RINGD_INJECTED_BUG", "truncates-values"),
    );
    let found = report(&result, DIFFERENT);
    assert_eq!(found["etcd_faults"], json!([]));
    assert_reason(&found, "the values differ");
    let warning = format!("ringd rejected entry {entry}, and etcd 3.5 checks no permissions");
    assert!(found["warnings"].to_string().contains(&warning), "{found}");
}
