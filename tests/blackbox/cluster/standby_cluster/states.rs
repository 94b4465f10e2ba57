//! Walks the columns of the table of states that are a cluster's roles (safety rule 52).

use ringd_api::method::Method;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_state_machine::state_table::{ClusterRole, Operation};

use super::harness::{Replicator, change, pair};
use crate::backup::harness::{output, ringctl};
use crate::catching_up::served;
use crate::states::assert_offline_commands;
use support::block_on;
use support::server::{Program, Server};

fn assert_column(server: &mut Server, role: ClusterRole) {
    // These calls allow stale data.
    let allows = |method: Method| match method.operation() {
        Operation::Backup => role.allows(Operation::StaleBackup),
        operation => role.allows(operation),
    };
    let served = block_on(served(server, None, 1, "2S"));
    let refused = served.iter().filter(|method| !allows(**method));
    assert_eq!(Vec::from_iter(refused), [] as [&Method; 0], "{role:?}");
    // These have valid requests, and so show that an allowed cell is served.
    for method in [
        Method::Range,
        Method::Watch,
        Method::Status,
        Method::HashKv,
        Method::Snapshot,
        Method::MemberList,
    ] {
        assert_eq!(served.contains(&method), allows(method), "{role:?} {method:?}");
    }
    server.stop();
    // A copy of the file is a backup, so its status passes only if it restores.
    let copy = server.data_directory().with_file_name("copy.db");
    std::fs::copy(server.page_file(), &copy).unwrap();
    let status = output(ringctl(&["snapshot", "status"]).arg(&copy));
    assert_eq!(status.code == Some(0), role.allows(Operation::Restore), "{status:?}");
    assert_offline_commands(server, |operation| role.allows(operation), "standby");
}

#[test]
fn rule_52_each_role_serves_only_its_calls_and_commands() {
    let (mut source, mut copying) = pair(Program::Ringd);
    change(&copying, Action::Follow, &source);
    change(&source, Action::Fence, &copying);
    assert_column(&mut copying, ClusterRole::Copying);
    assert_column(&mut source, ClusterRole::Fenced);

    let (source, mut standby) = pair(Program::Ringd);
    drop(Replicator::synced(&source, &standby, ""));
    assert_column(&mut standby, ClusterRole::Standby);
}
