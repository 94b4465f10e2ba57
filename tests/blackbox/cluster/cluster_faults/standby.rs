//! Three voters and a standby lose two voters, one after the other, while clients keep running and no operator acts.

use tokio::task::LocalSet;

use super::workload::ClusterWithClients;
use crate::autopilot::{add_member, roles, start};
use ringd_proto::ringdpb::member_role::Role;
use support::{block_on, cluster::Cluster, server::Program, wait};

const STANDBY: usize = 3;

/// Waits until the standby knows that the members are three voters, and that it is one of them.
async fn await_replacement(cluster: &Cluster, id: u64) {
    let roles = wait::until_async("the standby replaces a voter", async || {
        let roles = roles(&cluster.members[STANDBY]).await;
        if roles.get(&id) == Some(&Role::Voter) {
            Ok(roles)
        } else {
            Err(roles)
        }
    })
    .await;
    assert_eq!(Vec::from_iter(roles.into_values()), [Role::Voter; 3]);
}

/// Kills the leader, and the next leader once the standby learner is promoted. Then checks the clients' history.
pub fn run() {
    let mut cluster = start(&[Program::Ringd; 3], |_| vec![]);
    let flags = ["--learner-role=standby", "--standby-delay=4s"];
    let id = add_member(&mut cluster, "standby", &flags, true);
    block_on(LocalSet::new().run_until(async {
        let mut workload = ClusterWithClients::new(cluster, &[]);
        workload.wait_for_write(&[0, 1, 2]).await;
        let (first, second) = (2, 0);
        workload.cluster.transfer_leadership(first).await;
        workload.cluster.members[first].kill();
        await_replacement(&workload.cluster, id).await;
        workload.wait_for_write(&[STANDBY]).await;
        workload.check_clients().await;

        // The replaced voter comes back with its data, and must leave.
        let replaced = &mut workload.cluster.members[first];
        replaced.spawn().expect("it starts");
        wait::until_async("the replaced voter exits", async || replaced.exit_status()).await;
        assert!(replaced.log().contains("this member was removed from the cluster"));

        workload.cluster.transfer_leadership(second).await;
        workload.cluster.members[second].kill();
        workload.wait_for_write(&[STANDBY]).await;
        let logs: String = workload.cluster.members.iter().map(|member| member.log()).collect();
        for reason in ["removing voter automatically", "promoting standby learner"] {
            assert!(logs.contains(reason), "{reason:?} is not logged");
        }
        workload.finish().await;
    }));
}
