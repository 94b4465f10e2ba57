//! A cluster that is filled to its quota and emptied, without an operator who disarms its alarms.

use ringd_proto::etcdserverpb as pb;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, ALARM, COMPACT, DELETE_RANGE, PUT, put},
    grpc::Channel,
    incompressible,
    server::Program,
    wait,
};

const VALUE_BYTES: usize = 200_000;
const SMALL: usize = 1;

fn call<Response: prost::Message + Default>(
    cluster: &Cluster,
    method: &'static str,
    request: &impl prost::Message,
) -> Option<Response> {
    block_on(async {
        let channel = Channel::connect(&cluster.members[0].address()).await.ok()?;
        channel.call(method, request).await.ok()
    })
}

/// The IDs of the members whose alarm is raised.
fn alarms(cluster: &Cluster) -> Option<Vec<u64>> {
    let response: pb::AlarmResponse = call(cluster, ALARM, &pb::AlarmRequest::default())?;
    Some(response.alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Members free their space at different times, so the last one sees the others' alarms disarmed before its own.
#[test]
fn member_disarms_its_alarm_after_another_member_did() {
    // Of two members, each is part of every quorum.
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 2], &[]);
    cluster.members[SMALL].set_overrides(&["--quota-backend-bytes=8000000".to_string()]);
    cluster.bootstrap();
    cluster.wait();
    block_on(cluster.transfer_leadership(0));
    let [leader, small] = [0, SMALL].map(|member| block_on(cluster.id(member)));
    let mut number = 0;
    wait::until("the member with the small quota raises NOSPACE", || {
        number += 1;
        let request = put(format!("key{number}"), incompressible(number, VALUE_BYTES));
        let _: Option<pb::PutResponse> = call(&cluster, PUT, &request);
        alarms(&cluster) == Some(vec![small])
    });
    // The leader's alarm comes and goes while the other member still has no space.
    for action in [
        pb::alarm_request::AlarmAction::Activate,
        pb::alarm_request::AlarmAction::Deactivate,
    ] {
        let request = etcd::alarm(action, leader, pb::AlarmType::Nospace);
        call::<pb::AlarmResponse>(&cluster, ALARM, &request).expect("the alarm request is applied");
    }
    assert_eq!(alarms(&cluster), Some(vec![small]));

    let delete = etcd::delete_range("key", "kez");
    let deleted: pb::DeleteRangeResponse = call(&cluster, DELETE_RANGE, &delete).expect("a deletion");
    let compaction = etcd::compaction(deleted.header.expect("a header").revision, false);
    let _: pb::CompactionResponse = call(&cluster, COMPACT, &compaction).expect("a compaction");
    wait::until("the alarm is disarmed", || alarms(&cluster) == Some(Vec::new()));
    wait::until("writes succeed", || {
        call::<pb::PutResponse>(&cluster, PUT, &put("key", "value")).is_some()
    });
}
