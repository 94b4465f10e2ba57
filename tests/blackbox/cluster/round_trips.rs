//! A lease grant needs no round before its proposal, and stale permissions allow none all the same (safety rule 59).

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::Cluster,
    etcd,
    grpc::{Channel, Status},
    proxy::PeerTrafficProxies,
    server::Program,
    users::{self, AuthTokenClient},
    wait,
};

async fn commit_index(root: &AuthTokenClient, channel: &Channel) -> u64 {
    let status: pb::StatusResponse = root.call(channel, etcd::STATUS, &()).await.expect("a status");
    status.raft_index
}

async fn catch_up(client: &AuthTokenClient, channel: &Channel) {
    let _: pb::RangeResponse = client
        .call(channel, etcd::RANGE, &etcd::get("key"))
        .await
        .expect("a get");
}

/// The follower hears nothing from the leader until that has committed an entry for the grant, so it cannot have
/// completed a round.
#[test]
fn rule_59_deaf_follower_proposes_a_grant_and_the_leader_refuses_it_after_auth_enable() {
    // The long timeout keeps the member following its leader meanwhile.
    let flags = ["--bcrypt-cost=4", "--election-timeout=10000"];
    let mut cluster = Cluster::unstarted(&[Program::Ringd, Program::Ringd, Program::Reference], &flags);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let leader = cluster.members[0].channel().await;
        let follower = cluster.members[1].channel().await;
        let grant = async |caller: &AuthTokenClient, root: &AuthTokenClient, id: i64| -> Result<i64, Status> {
            proxies.cut(0, 1);
            let before = commit_index(root, &leader).await;
            let heal = async {
                wait::until_async("an entry", async || commit_index(root, &leader).await > before).await;
                proxies.heal();
            };
            let request = pb::LeaseGrantRequest { ttl: 600, id };
            let granted = caller.call::<pb::LeaseGrantResponse>(&follower, etcd::LEASE_GRANT, &request);
            Ok(tokio::join!(granted, heal).0?.id)
        };
        let anonymous = AuthTokenClient::default();
        catch_up(&anonymous, &follower).await;
        assert_eq!(grant(&anonymous, &anonymous, 1).await.expect("a lease"), 1);

        proxies.cut(0, 1);
        let root = users::enable(&leader).await;
        let refusal = grant(&anonymous, &root, 2).await.unwrap_err();
        assert_eq!(refusal.message, "etcdserver: user name is empty");
        assert_eq!(grant(&root, &root, 3).await.expect("a lease"), 3);

        // A caller whom the change does not concern notices no refusal.
        proxies.cut(0, 1);
        let role = pb::AuthRoleAddRequest { name: "role".into() };
        let _: pb::AuthRoleAddResponse = root.call(&leader, etcd::ROLE_ADD, &role).await.expect("a role");
        assert_eq!(grant(&root, &root, 4).await.expect("a lease"), 4);
        for member in &cluster.members {
            let channel = member.channel().await;
            catch_up(&root, &channel).await;
            let list: pb::LeaseLeasesResponse = root.call(&channel, etcd::LEASE_LEASES, &()).await.expect("leases");
            let mut ids: Vec<i64> = list.leases.iter().map(|lease| lease.id).collect();
            ids.sort_unstable();
            assert_eq!(ids, [1, 3, 4], "{}", member.name());
        }
    });
}
