//! Three voters and a standby lose two voters, one after the other, while clients keep running and no operator acts.

use std::time::Duration;

use tokio::{
    task::LocalSet,
    time::{Instant, sleep},
};

use super::workload::ClusterWithClients;
use crate::autopilot::{add_member, roles, start};
use crate::support::{
    block_on,
    cluster::{CLUSTER_TIMEOUT, Cluster},
    server::Program,
};
use ringd::proto::ringdpb::member_role::Role;

const STANDBY: usize = 3;

/// Waits until the standby knows that the members are three voters, and that it is one of them.
async fn await_replacement(cluster: &Cluster, id: u64) {
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    loop {
        let roles = roles(&cluster.members[STANDBY]).await;
        if roles.get(&id) == Some(&Role::Voter) {
            return assert_eq!(Vec::from_iter(roles.into_values()), [Role::Voter; 3]);
        }
        assert!(Instant::now() < deadline, "the standby replaces no voter: {roles:?}");
        sleep(Duration::from_millis(100)).await;
    }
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
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        while replaced.exit_status().is_none() {
            assert!(Instant::now() < deadline, "the replaced voter does not exit");
            sleep(Duration::from_millis(100)).await;
        }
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
