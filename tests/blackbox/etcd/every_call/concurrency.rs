//! Calls of the Lock and Election services.

use bytes::Bytes;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use ringd_proto::v3lockpb::UnlockRequest;

use super::{RpcTranscriptRecorder, call};
use support::etcd;

/// Sends lock and election calls, with and without a valid lease.
pub async fn locks_and_elections(recorder: &mut RpcTranscriptRecorder, member: usize) {
    let lease = 200 + member as i64;
    let name = Bytes::from("name");
    let lock = |lease| call(etcd::LOCK, &etcd::lock(name.clone(), lease));
    let unlock = |key: String| call(etcd::UNLOCK, &UnlockRequest { key: key.into() });
    let campaign = |value: &'static str| {
        let (name, value) = (name.clone(), value.into());
        call(etcd::CAMPAIGN, &CampaignRequest { name, lease, value })
    };
    let leader = call(etcd::LEADER, &LeaderRequest { name: name.clone() });
    let proclaim = |leader| {
        let value = "new".into();
        call(etcd::PROCLAIM, &ProclaimRequest { leader, value })
    };
    let resign = |leader| call(etcd::RESIGN, &ResignRequest { leader });
    let calls = [
        lock(lease),
        call(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { id: lease, ttl: 9000 }),
        lock(lease),
        lock(lease),
        lock(-lease),
        unlock(format!("name/{lease:x}")),
        unlock(format!("name/{lease:x}")),
        unlock(String::new()),
        leader.clone(),
        proclaim(None),
        resign(None),
        campaign("a"),
    ];
    recorder.send_all(member, calls).await;
    let elected = recorder.send(member, campaign("b")).await;
    let elected: CampaignResponse = elected.message().expect("a leader");
    let leader_key = elected.leader;
    let unknown_leader = LeaderKey {
        lease,
        ..Default::default()
    };
    let calls = [
        leader.clone(),
        proclaim(leader_key.clone()),
        leader.clone(),
        proclaim(Some(unknown_leader)),
        resign(leader_key.clone()),
        proclaim(leader_key.clone()),
        resign(leader_key),
        leader,
        call(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: lease }),
    ];
    recorder.send_all(member, calls).await;
}
