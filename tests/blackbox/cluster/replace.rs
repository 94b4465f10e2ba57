//! `ringctl member replace`, and the roles in `ringctl member list`.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use ringd_proto::ringdpb::member_role::Role;

use crate::autopilot::{add_member, arguments, await_role, roles, start};
use support::{block_on, cli::ringctl_path, cluster::Cluster, exited::ProcessOutput, server::Program};

fn ringctl(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(ringctl_path());
    command.env_clear().arg("--command-timeout=60s").args(arguments);
    command.arg(format!("--endpoints={}", cluster.members[0].address()));
    command
}

/// Runs a command, and kills it once it has printed a line that contains `text`.
fn interrupt_after(mut command: Command, text: &str) {
    let mut child = command.stdout(Stdio::piped()).spawn().expect("ringctl starts");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let found = lines.any(|line| line.is_ok_and(|line| line.contains(text)));
    child.kill().expect("ringctl is killed");
    child.wait().expect("ringctl exits");
    assert!(found, "ringctl exited without printing {text:?}");
}

fn replacement_survives_interruptions(program: Program) {
    let mut cluster = start(&[program; 3], |_| vec![]);
    block_on(cluster.transfer_leadership(2));
    let old = format!("{:x}", block_on(cluster.id(2)));
    let new = cluster.reserve(Program::Ringd);
    cluster.members[new].set_arguments(&arguments(Program::Ringd, &[]));
    cluster.join(new, "new", &[0, 1]);
    let urls = format!("--peer-urls={}", cluster.members[new].peer_url());
    let replace = ["member", "replace", &old, "new", &urls];
    interrupt_after(ringctl(&cluster, &replace), "Removed member");
    interrupt_after(ringctl(&cluster, &replace), "ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    // Member 1 must know the new member, which checks `--initial-cluster` against any peer's member list.
    assert!(cluster.etcdctl(&[1], &["member", "list"]).out.contains("unstarted"));
    cluster.members[new].spawn().expect("it starts");
    let done = format!("has replaced {old}");
    ProcessOutput::of(ringctl(&cluster, &replace)).expect(0, &["Catching up: entry", &done]);
    let before = cluster.etcdctl(&[0], &["member", "list"]).out;
    assert_eq!(before.matches(", false\n").count(), 3, "{before}");
    assert!(before.contains(", new, ") && !before.contains(&old), "{before}");
    ProcessOutput::of(ringctl(&cluster, &replace)).expect(0, &[&done]);
    // No member has a learner role, so ringctl's member list equals etcdctl's.
    assert_eq!(ProcessOutput::of(ringctl(&cluster, &["member", "list"])).output, before);
}

#[test]
fn replacement_of_a_ringd_leader_survives_interruptions() {
    replacement_survives_interruptions(Program::Ringd);
}

#[test]
fn replacement_of_an_etcd_leader_survives_interruptions() {
    replacement_survives_interruptions(Program::Reference);
}

#[test]
fn roles_are_listed_and_a_replacement_that_cannot_finish_removes_nothing() {
    let mut cluster = start(&[Program::Ringd; 2], |_| {
        vec!["--max-learners=1", "--leader-priority=7"]
    });
    let standby = add_member(&mut cluster, "standby", &["--learner-role=standby"], true);
    await_role(&cluster.members[0], standby, Role::Standby);
    let run = |arguments: &[&str]| ProcessOutput::of(ringctl(&cluster, arguments));
    run(&["member", "list"]).expect(0, &[", true, standby, 0\n", ", false, voter, 7\n"]);
    run(&["member", "list", "-w", "table"]).expect(0, &["LEADER PRIORITY", " standby "]);
    run(&["member", "list", "-w", "json"]).expect(0, &[r#""isLearner":true,"role":"standby""#]);
    run(&["member", "list", "-w", "fields"]).expect(0, &[r#""Role" : "standby""#]);
    let mut as_etcdctl = ringctl(&cluster, &["member", "list"]);
    as_etcdctl.arg0("etcdctl");
    let expected = cluster.etcdctl(&[0], &["member", "list"]).out;
    assert_eq!(ProcessOutput::of(as_etcdctl).output, expected);

    let (voter, standby) = (format!("{:x}", block_on(cluster.id(1))), format!("{standby:x}"));
    let (free, taken) = ("--peer-urls=http://127.0.0.1:1", cluster.members[0].peer_url());
    let taken = format!("--peer-urls={taken}");
    let suggestion = format!("member replace {voter} two --peer-urls=http://");
    for (operands, code, problem) in [
        (&["two"][..], 128, &*suggestion),
        (&[&voter, "new", "--peer-urls=nonsense"], 128, "--peer-urls: "),
        (&[&voter, "new", &taken], 1, "already has the new name or peer URL"),
        (&[&voter, "new", free], 1, "raise --max-learners"),
        (&[&standby, "new", free], 1, "is a learner"),
        (&["abc", "new", free], 1, "has never been a member"),
    ] {
        run(&[&["member", "replace"], operands].concat()).expect(code, &[problem]);
    }
    assert_eq!(block_on(roles(&cluster.members[0])).len(), 3);
}

#[test]
fn mistakes_are_refused_with_their_cause() {
    let mut cluster = start(&[Program::Ringd; 3], |_| vec!["--max-learners=1"]);
    let [endpoint, old] = [0, 2].map(|member| format!("{:x}", block_on(cluster.id(member))));
    let (free, taken) = ("--peer-urls=http://127.0.0.1:1", cluster.members[1].peer_url());
    let replace = |cluster: &Cluster, id: &str, urls: &str| ringctl(cluster, &["member", "replace", id, "new", urls]);
    ProcessOutput::of(replace(&cluster, &endpoint, free)).expect(1, &["--endpoints names only member"]);

    cluster.members[2].kill();
    interrupt_after(replace(&cluster, &old, free), "Added member");
    let other_urls = replace(&cluster, &old, "--peer-urls=http://127.0.0.1:2");
    ProcessOutput::of(other_urls).expect(1, &["is not in the cluster, which has 2 voters", "has never started"]);
    let voters_urls = replace(&cluster, &old, &format!("--peer-urls={taken}"));
    ProcessOutput::of(voters_urls).expect(1, &["the new peer URL belongs to member"]);
}
