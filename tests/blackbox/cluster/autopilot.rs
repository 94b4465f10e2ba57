//! The automatic-membership flags on real processes: learner first, automatic promotion, leader preference, and mixed
//! clusters. `cluster_faults::standby` covers the replacement of a voter, and `read_only` the replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_proto::etcdserverpb as pb;
use ringd_proto::ringdpb::member_role::Role;
use ringd_proto::ringdpb::{MemberRolesRequest, MemberRolesResponse};

use support::cluster::LOOSE;
use support::{
    block_on,
    cluster::{Cluster, QUICK_ELECTIONS},
    etcd::{self, MEMBER_ADD, MEMBER_ROLES},
    exited::ProcessOutput,
    grpc::Channel,
    http,
    server::{Program, Server},
    wait,
};

const COMMON: [&str; 5] = [
    LOOSE,
    QUICK_ELECTIONS,
    "--log-level=info",
    "--bcrypt-cost=4",
    "--max-learners=3",
];
const RINGD: [&str; 3] = ["--cores=1", "--memory-budget=128MiB", "--member-stable-time=1s"];

/// The command-line flags of a member in the tests of automatic membership changes.
pub fn arguments<'a>(program: Program, flags: &[&'a str]) -> Vec<&'a str> {
    let own: &[&str] = if program == Program::Ringd { &RINGD } else { &[] };
    [&COMMON, own, flags].concat()
}

/// Starts a cluster whose members get additional flags by their index.
pub fn start(programs: &[Program], flags: impl Fn(usize) -> Vec<&'static str>) -> Cluster {
    let mut cluster = Cluster::unstarted(programs, &[]);
    for (at, member) in cluster.members.iter_mut().enumerate() {
        member.set_arguments(&arguments(programs[at], &flags(at)));
    }
    cluster.bootstrap();
    cluster.wait();
    cluster
}

/// Adds a ringd member through member 0, starts it, and returns its ID. It must have become a learner.
pub fn add_member(cluster: &mut Cluster, name: &str, flags: &[&str], is_learner: bool) -> u64 {
    let new = cluster.prepare(Program::Ringd, name);
    cluster.members[new].set_arguments(&arguments(Program::Ringd, flags));
    let request = etcd::add_member(cluster.members[new].peer_url(), is_learner);
    let added: pb::MemberAddResponse = block_on(async {
        let channel = Channel::connect(&cluster.members[0].address()).await;
        let added = channel.expect("a connection").call(MEMBER_ADD, &request).await;
        added.expect("a new member")
    });
    let added = added.member.expect("the new member");
    assert!(added.is_learner);
    cluster.members[new].restart();
    added.id
}

/// The members' roles by ID, as `member` knows them.
pub async fn roles(member: &Server) -> BTreeMap<u64, Role> {
    let channel = member.channel().await;
    let response = channel.call(MEMBER_ROLES, &MemberRolesRequest {}).await;
    let response: MemberRolesResponse = response.expect("the roles");
    let members = response.members.into_iter();
    members.map(|member| (member.id, member.role())).collect()
}

/// Waits until `member` reports that the member `id` has this role.
pub fn await_role(member: &Server, id: u64, role: Role) {
    wait::until(&format!("{id:x} is {role:?}"), || {
        block_on(roles(member)).get(&id) == Some(&role)
    });
}

fn all_logs(cluster: &Cluster) -> String {
    cluster.members.iter().map(Server::log).collect()
}

#[test]
fn added_member_is_a_learner_until_it_has_caught_up_and_other_roles_stay() {
    let flags = ["--add-members-as-learners", "--auto-promote-learners"];
    let mut cluster = start(&[Program::Ringd], |_| flags.to_vec());
    // As a voter, a member with a mistyped peer URL would cost the quorum.
    let mistyped = cluster.etcdctl(&[0], &["member", "add", "typo", "--peer-urls=http://127.0.0.1:1"]);
    assert_eq!(mistyped.code, Some(0), "{mistyped:?}");
    assert_eq!(cluster.etcdctl(&[0], &["put", "a", "b"]).out, "OK\n");
    let listed = block_on(roles(&cluster.members[0]));
    let (id, _) = listed
        .iter()
        .find(|(_, role)| **role == Role::Learner)
        .expect("a learner");
    let removed = cluster.etcdctl(&[0], &["member", "remove", &format!("{id:x}")]);
    assert_eq!(removed.code, Some(0), "{removed:?}");

    let replica = add_member(&mut cluster, "replica", &["--learner-role=read-only"], false);
    let standby = add_member(&mut cluster, "standby", &["--learner-role=standby"], false);
    let plain = add_member(&mut cluster, "plain", &[], false);
    let leader = &cluster.members[0];
    await_role(leader, plain, Role::Voter);
    // The read-only replica and the standby (spare) member stay learners, although they caught up first.
    let listed = block_on(roles(leader));
    assert_eq!((listed[&replica], listed[&standby]), (Role::ReadOnly, Role::Standby));
    assert!(leader.log().contains("promoting learner automatically"));
    assert!(
        leader
            .metrics()
            .contains("ringd_membership_actions_total{action=\"promote_learner\"} 1\n")
    );
    assert!(
        cluster.members[2]
            .metrics()
            .contains("ringd_member_role{role=\"standby\"} 1\n")
    );
    wait::until("the voter without the flags is reported", || {
        leader.log().contains("lacks --auto-promote-learners")
    });

    // A member without the automatic-membership flags also learns the members' roles, and again after a restart.
    cluster.members[3].kill_and_restart();
    await_role(&cluster.members[3], replica, Role::ReadOnly);
    let promoted = cluster.etcdctl(&[3], &["member", "promote", &format!("{standby:x}")]);
    assert_eq!(promoted.code, Some(0), "{promoted:?}");
    await_role(&cluster.members[2], standby, Role::Voter);
}

#[test]
fn leadership_follows_the_highest_priority_that_is_up() {
    let priorities = [vec![], vec!["--leader-priority=1"], vec!["--leader-priority=2"]];
    let mut cluster = start(&[Program::Ringd; 3], |at| priorities[at].clone());
    let await_leader = |cluster: &Cluster, member: usize| {
        wait::until(&format!("member {member} leads"), || {
            block_on(cluster.leader()) == member
        });
    };
    await_leader(&cluster, 2);
    cluster.members[2].kill();
    await_leader(&cluster, 1);
    cluster.members[2].restart();
    await_leader(&cluster, 2);
    // A leader without the automatic-membership flags also transfers leadership to the preferred member.
    block_on(cluster.transfer_leadership(0));
    await_leader(&cluster, 2);
    assert!(
        cluster.members[0]
            .log()
            .contains("a voter with a higher --leader-priority")
    );
    assert!(cluster.members[2].metrics().contains("ringd_leader_priority 2\n"));
}

#[test]
fn etcd_voter_turns_off_replacement_and_preference_only() {
    let flags = [
        vec!["--auto-promote-learners"],
        vec![],
        vec!["--auto-promote-learners", "--leader-priority=9"],
    ];
    let programs = [Program::Ringd, Program::Reference, Program::Ringd];
    let mut cluster = start(&programs, |at| flags[at].clone());
    block_on(cluster.transfer_leadership(0));
    let standby = ["--learner-role=standby", "--standby-delay=1100ms"];
    let standby = add_member(&mut cluster, "standby", &standby, true);
    let notices = [
        "standby replacement is off while a voter runs etcd",
        "leader preference is off while a voter runs etcd",
        "automatic promotion is off while it leads",
    ];
    wait::until("the limitations are logged", || {
        notices.iter().all(|notice| cluster.members[0].log().contains(notice))
    });
    cluster.members[2].kill();
    // The voter stays down for several times the delay after which a standby replaces it.
    std::thread::sleep(Duration::from_secs(4));
    cluster.members[2].restart();
    let plain = add_member(&mut cluster, "plain", &[], true);
    wait::until("the learner is promoted", || {
        block_on(cluster.transfer_leadership(0));
        block_on(roles(&cluster.members[0]))[&plain] == Role::Voter
    });
    let listed = block_on(roles(&cluster.members[0]));
    assert_eq!((listed.len(), listed[&standby]), (5, Role::Standby));
    for notice in notices {
        assert_eq!(cluster.members[0].log().matches(notice).count(), 1, "{notice}");
    }
    assert!(!all_logs(&cluster).contains("a voter with a higher --leader-priority"));
    // A standby member does not serve hash requests.
    cluster.members[3].kill();
    block_on(cluster.settle());
}

#[test]
fn member_without_flags_shows_no_profile_and_no_role_metrics() {
    let server = Server::start(Program::Ringd, &[]);
    let profile = |target| {
        let response = http::request(&server.peer_address(), "GET", target);
        response.field("x-ringd-profile").is_some()
    };
    assert_eq!((profile("/version"), profile("/version?ringd=profile")), (false, true));
    let metrics = server.metrics();
    // Every member reports its states.
    let metrics = metrics.replace("ringd_member_state", "");
    assert!(!metrics.contains("ringd_member") && !metrics.contains("ringdpb"));
}

#[test]
fn contradictory_flags_are_refused_by_name() {
    let cases: [(&[&str], &str); 10] = [
        (&["--learner-role=voter"], "not one of none, standby, read-only"),
        (
            &["--learner-role=standby"],
            "--learner-role=standby contradicts --initial-cluster-state=new",
        ),
        (
            &["--learner-role=read-only", "--leader-priority=1"],
            "read-only contradicts --leader-priority",
        ),
        (
            &["--learner-role=read-only", "--force-new-cluster"],
            "read-only contradicts --force-new-cluster",
        ),
        (
            &["--auto-promote-learners", "--max-learners=0"],
            "--auto-promote-learners contradicts --max-learners=0",
        ),
        (
            &["--add-members-as-learners", "--max-learners=0"],
            "--add-members-as-learners contradicts --max-learners",
        ),
        (
            &["--standby-delay=1m"],
            "--standby-delay requires --learner-role=standby",
        ),
        (
            &["--learner-role=standby", "--standby-delay=1s"],
            "longer than --election-timeout",
        ),
        (
            &["--member-max-lag=0s", "--member-stable-time=0s"],
            "--member-stable-time must be >0",
        ),
        (&["--leader-priority=-1"], "--leader-priority"),
    ];
    for (flags, problem) in cases {
        let command = Server::prepare(Program::Ringd, flags).command(Program::Ringd);
        ProcessOutput::of(command).expect(2, &[problem]);
    }
}
