//! Walks the table of states with real members: every call and offline command, in the states that a member can be held
//! in (safety rule 52).

use std::fs;
use std::process::Command;

use ringd_api::method::{Method, Permission};
use ringd_log_core::boot::directory::INSTALLING_FILE;
use ringd_proto::etcdserverpb as pb;
use ringd_state_machine::state_table::{MemberState, MemberStates, Operation};

use crate::catching_up::served;
use support::cli::ringctl_path;
use support::cluster::Cluster;
use support::conversion::export;
use support::server::{Program, Server};
use support::{block_on, etcd, users, wait};

/// Runs every offline command on a stopped member. Those that `is_allowed` must succeed, and the others name `cause`.
pub fn assert_offline_commands(member: &Server, is_allowed: impl Fn(Operation) -> bool, cause: &str) {
    let scratch = support::TestDirectory::create().expect("a directory");
    let (data, new) = (member.data_directory(), scratch.path());
    let (data, new) = (data.display(), new.display());
    let commands = [
        (Operation::ReadData, format!("snapshot status {data}/member/snap/db")),
        (Operation::ReadData, format!("hashkv {data}/member/snap/db")),
        (Operation::ReadData, format!("dump-db {data}/member/snap/db")),
        (Operation::ReadData, format!("usage --from {data}")),
        (Operation::ReadWal, format!("dump-logs --data-dir {data}")),
        (Operation::Verify, format!("verify --data-dir {data}")),
        (Operation::Salvage, format!("salvage {data} {new}/salvaged")),
        (
            Operation::Salvage,
            format!("salvage {data}/member/snap/db {new}/named --wal-dir {data}/member/wal"),
        ),
        (
            Operation::Restore,
            format!("snapshot restore {data}/member/snap/db --data-dir {new}/restored"),
        ),
        (
            Operation::Restore,
            format!("snapshot convert {data}/member/snap/db {new}/converted"),
        ),
        (Operation::Defragment, format!("defrag --data-dir {data}")),
        (
            Operation::Export,
            format!("export --etcd-version 3.7 --data-dir {data}"),
        ),
    ];
    for (operation, line) in commands {
        let output = Command::new(ringctl_path())
            .args(line.split(' '))
            .output()
            .expect("ringctl runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), is_allowed(operation), "{line}: {error}");
        assert!(output.status.success() || error.contains(cause), "{line}: {error}");
    }
}

/// Starts a member whose peers are down, and expects an anonymous caller to be served what `states` allow.
fn assert_calls_without_a_quorum(member: &mut Server, states: MemberStates) {
    member.spawn().expect("it starts");
    wait::until("it is live", || {
        member.http_body("/livez").is_ok_and(|body| body == "ok\n")
    });
    let allows = |method: &Method| match method.operation() {
        Operation::Backup => states.allows(Operation::StaleBackup),
        operation => states.allows(operation),
    };
    let methods = Method::ALL.iter().copied();
    let expected =
        Vec::from_iter(methods.filter(|method| method.permission() != Permission::Anybody && allows(method)));
    // A delayed call waits until its deadline.
    assert_eq!(block_on(served(member, None, 1, "8S")), expected);
}

fn backup_error(member: &Server) -> (i32, String) {
    // A member that is out of service sends its clients away, and then does not take a call that is on its way.
    wait::until("the member takes the call", || {
        let headers = [("ringd-allow-stale", "true")];
        let reply =
            member.with_channel(async |channel| channel.unary(etcd::SNAPSHOT, Default::default(), &headers).await);
        (reply.status.code != support::grpc::Status::TRANSPORT).then_some((reply.status.code, reply.status.message))
    })
}

/// Kills all members after authentication has been enabled through member 1, which then is that member's last entry.
fn killed_after_enabling_authentication() -> Cluster {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &["--bcrypt-cost=4"]);
    block_on(cluster.transfer_leadership(0));
    cluster.members[1].stop();
    cluster.members[1].restart();
    for number in 0..50 {
        cluster.members[1].put(&format!("key/{number}"), [b'v'; 4000]);
    }
    let member = &cluster.members[1];
    member.call::<()>(etcd::USER_ADD, &users::user("root", "root"));
    member.call::<()>(etcd::USER_GRANT_ROLE, &users::grant("root", "root"));
    member.call::<()>(etcd::AUTH_ENABLE, &());
    [1, 0, 2].into_iter().for_each(|member| cluster.members[member].kill());
    cluster
}

#[test]
fn rule_52_member_without_its_log_gives_no_backup_online_or_offline() {
    let mut cluster = killed_after_enabling_authentication();
    let member = &mut cluster.members[1];
    crate::repair::corrupt_wal(member);
    let states = MemberStates::from(MemberState::WithoutLog);
    assert_calls_without_a_quorum(member, states.with(MemberState::CatchingUp));
    let (code, message) = backup_error(member);
    assert!(
        code == 9 && message.contains("has lost WAL entries"),
        "{code} {message}"
    );
    member.kill();
    assert_offline_commands(member, |operation| states.allows(operation), "has lost WAL entries");
}

/// The WAL records that an entry is committed only with the next one.
#[test]
fn rule_52_member_gives_no_backup_by_the_users_from_before_its_last_entry() {
    let mut cluster = killed_after_enabling_authentication();
    let member = &mut cluster.members[1];
    let states = MemberStates::from(MemberState::CatchingUp).with(MemberState::UnconfirmedUsers);
    assert_calls_without_a_quorum(member, states);
    let (code, message) = backup_error(member);
    assert!(code == 9 && message.contains("a change of users"), "{code} {message}");
}

/// A repair's snapshot is older than the end of the log. Only the leader and this member have the last writes.
#[test]
fn rule_52_export_of_a_member_that_installs_a_snapshot_keeps_the_entries_after_it() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    block_on(cluster.transfer_leadership(0));
    cluster.members[1].put("before", "the snapshot");
    cluster.members[1].stop();
    let snap = cluster.members[1].data_directory().join("member/snap");
    let snapshot = fs::read(snap.join("db")).expect("a page file");
    cluster.members[1].restart();
    cluster.members[2].stop();
    for number in 0..100 {
        cluster.members[1].put(&format!("key/{number}"), "acknowledged");
    }
    (0..2).for_each(|member| cluster.members[member].kill());
    fs::write(snap.join(INSTALLING_FILE), snapshot).expect("a write");

    export(&mut cluster.members[2], Program::Reference);
    // The last of the commands is the export.
    let states = MemberStates::from(MemberState::Installing);
    assert_offline_commands(
        &cluster.members[1],
        |operation| states.allows(operation),
        "installing a snapshot",
    );
    cluster.members[1].set_program(Program::Reference);
    for member in &mut cluster.members[1..] {
        member.set_arguments(&[]);
        member.spawn().expect("etcd starts");
    }
    cluster.members[1].wait_until_healthy().expect("a quorum");
    let listed: pb::RangeResponse = cluster.members[1].call(etcd::RANGE, &etcd::get_prefix("key/"));
    assert_eq!(listed.count, 100);
}
