//! Replaces every member in turn while clients keep running.

use std::time::Duration;

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use tokio::{
    task::LocalSet,
    time::{Instant, sleep},
};

use super::workload::ClusterWithClients;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{self, MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE},
    failover::FailoverClient,
    grpc::Status,
    server::Program,
    wait,
};

/// How long one attempt to change the membership may take.
const ATTEMPT: Duration = Duration::from_secs(10);
/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Replaces all three members, then checks the clients' history.
pub fn run() {
    let program = Program::subject();
    let mut cluster = Cluster::of_three(program);
    let new: Vec<usize> = (0..3).map(|_| cluster.reserve(program)).collect();
    block_on(LocalSet::new().run_until(async {
        let mut workload = ClusterWithClients::new(cluster, &[]);
        workload.wait_for_write(&[0, 1, 2]).await;
        let mut current = vec![0, 1, 2];
        for new in new {
            let old = current.remove(0);
            let began = Instant::now();
            replace(&mut workload, old, new, &current).await;
            current.push(new);
            workload.wait_for_write(&[new]).await;
            workload.check_clients().await;
            println!("member {old} replaced by {new} in {:?}", began.elapsed());
        }
        workload.finish().await;
    }));
}

/// Adds `new` as a learner, starts and promotes it, and removes `old`, which must then exit.
async fn replace(workload: &mut ClusterWithClients, old: usize, new: usize, others: &[usize]) {
    let members = [&[old], others].concat();
    let id = workload.cluster.id(old).await;
    let addresses = members.iter().map(|member| workload.cluster.members[*member].address());
    let mut admin = MembershipClient(FailoverClient::new(addresses.collect(), old));
    let url = format!("http://{}", workload.cluster.members[new].advertised_peer_address());
    let added = admin.add(url).await;
    workload.cluster.join(new, &format!("new-{new}"), &members);
    workload.cluster.members[new].spawn().expect("it starts");
    admin.promote(added).await;
    workload.pin_clients_to(new);
    workload.wait_for_write(&[new]).await;
    admin.remove(id).await;
    let ended = wait::until_async("the removed member exits", async || {
        workload.cluster.members[old].exit_status()
    })
    .await;
    assert!(
        ended.success(),
        "a supervisor would restart a member that exits with {ended}"
    );
    let log = workload.cluster.members[old].log();
    assert!(log.contains("removed"), "the reason for the exit is not logged: {log}");
}

/// A client that retries membership changes until they have taken effect.
struct MembershipClient(FailoverClient);

impl MembershipClient {
    async fn attempt<R: Message + Default>(&mut self, path: &str, request: &impl Message) -> Result<R, Status> {
        let result = self.0.once(path, request, ATTEMPT).await;
        if result.is_err() {
            sleep(PAUSE).await;
        }
        result
    }

    async fn members(&mut self) -> Vec<pb::Member> {
        let request = pb::MemberListRequest { linearizable: true };
        self.0
            .call::<pb::MemberListResponse>(MEMBER_LIST, &request)
            .await
            .members
    }

    /// Adds a learner with this peer URL, and returns its ID.
    async fn add(&mut self, url: String) -> u64 {
        let request = etcd::add_member(url.clone(), true);
        wait::until_async("the member is added", async || {
            // The request is rejected until all members have been connected for some time.
            let added: Result<pb::MemberAddResponse, _> = self.attempt(MEMBER_ADD, &request).await;
            let members = self.members().await;
            let member = members.iter().find(|member| member.peer_ur_ls.contains(&url));
            member.map(|member| member.id).ok_or(added)
        })
        .await
    }

    async fn promote(&mut self, id: u64) {
        wait::until_async("the learner is promoted", async || {
            let request = pb::MemberPromoteRequest { id };
            let promoted: Result<pb::MemberPromoteResponse, _> = self.attempt(MEMBER_PROMOTE, &request).await;
            let members = self.members().await;
            let is_voter = members.iter().any(|member| member.id == id && !member.is_learner);
            is_voter.then_some(()).ok_or(promoted)
        })
        .await;
    }

    async fn remove(&mut self, id: u64) {
        wait::until_async("the member is removed", async || {
            let request = pb::MemberRemoveRequest { id };
            let removed: Result<pb::MemberRemoveResponse, _> = self.attempt(MEMBER_REMOVE, &request).await;
            let is_gone = self.members().await.iter().all(|member| member.id != id);
            is_gone.then_some(()).ok_or(removed)
        })
        .await;
    }
}
