//! Restores, recoveries, emptied disks and moves, after which two histories could serve as one cluster.

use ringd_proto::etcdserverpb as pb;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::bump::{BUMP, restore_with_only, save};
use support::cluster::{Cluster, LOOSE};
use support::etcd::{MEMBER_ADD, MEMBER_UPDATE, get};
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, wait};
use tempfile::NamedTempFile;

const RINGD: Program = Program::Ringd;

fn list_of(members: &[Server]) -> String {
    let url = |member: &Server| format!("{}={}", member.name(), member.peer_url());
    members.iter().map(url).collect::<Vec<_>>().join(",")
}

fn snapshot(member: &Server) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a file");
    save(member, file.path());
    file
}

fn wipe(member: &mut Server) {
    if member.is_started() {
        member.kill();
    }
    fs::remove_dir_all(member.data_directory()).expect("the directory is removed");
}

fn restore(member: &mut Server, file: &Path, list: &str, flags: &[&str]) {
    wipe(member);
    restore_with_only(member, file, Some(list), flags);
}

fn start(members: &mut [Server]) {
    members.iter_mut().for_each(|member| member.spawn().expect("it starts"));
    for member in members {
        member.wait_until_healthy().expect("it serves");
    }
}

fn value(member: &Server, key: &str) -> Option<String> {
    let found = member.with_channel(async |channel| channel.range(&get(key)).await);
    let value = found.kvs.first().map(|pair| &pair.value[..]);
    value.map(|value| String::from_utf8_lossy(value).into_owned())
}

/// Waits until the member is out of service, and its `/readyz` names the cause.
fn await_refusal(member: &Server, cause: &str) {
    wait::until(cause, || {
        let response = member.http_get("/readyz").map_err(|error| error.to_string())?;
        let is_refused = response.starts_with("HTTP/1.1 503") && response.contains(cause);
        is_refused.then_some(()).ok_or(response)
    });
    assert!(member.metrics().contains("\nringd_out_of_service 1"));
}

fn assert_doctor_finds(members: &[&Server], cause: &str) {
    let endpoints = Vec::from_iter(members.iter().map(|member| member.address())).join(",");
    let mut doctor = Command::new(support::cli::ringctl_path());
    doctor.args(["doctor", "--duration=200ms", "--endpoints", &endpoints]);
    let report = Vec::from_iter(ProcessOutput::of(doctor).output.split_whitespace()).join(" ");
    for text in ["A member yields to another cluster", cause] {
        assert!(report.contains(text), "{report}");
    }
}

fn assert_exits(member: &mut Server, cause: &str) {
    member.spawn().expect("it starts");
    assert!(!member.wait_for_exit().success());
    assert!(member.log().contains(cause), "{}", member.log());
}

/// kubeadm's cluster, whose first member lists only itself. The others run `program`.
fn grown(program: Program) -> Cluster {
    let mut cluster = Cluster::start_with(&[RINGD], &[LOOSE]);
    for name in ["two", "three"] {
        let new = cluster.prepare_with(program, name, &[LOOSE]);
        block_on(cluster.add_member(0, new, false));
        cluster.members[new].spawn().expect("a member starts");
        cluster.wait();
    }
    cluster.members[0].put("config", "backed-up");
    cluster
}

#[test]
fn rule_75_emptied_first_member_exits_beside_its_peers_and_creates_no_file() {
    for program in [RINGD, Program::Reference] {
        let mut cluster = grown(program);
        wipe(&mut cluster.members[0]);
        assert_exits(&mut cluster.members[0], "has already been bootstrapped");
        assert!(!cluster.members[0].data_directory().exists());
    }
}

#[test]
fn rule_74_first_member_that_was_emptied_unseen_stops_serving_once_its_peers_have_a_leader() {
    let mut cluster = grown(RINGD);
    cluster.members[1..].iter_mut().for_each(Server::kill);
    wipe(&mut cluster.members[0]);
    cluster.members[0].restart();
    start(&mut cluster.members[1..]);
    await_refusal(&cluster.members[0], "existed before this member's was bootstrapped");
    assert_eq!(value(&cluster.members[1], "config").as_deref(), Some("backed-up"));
}

#[test]
fn rule_74_member_that_is_restored_alone_replaces_only_a_cluster_that_does_not_serve() {
    let mut cluster = grown(RINGD);
    let file = snapshot(&cluster.members[0]);
    let list = list_of(&cluster.members[..1]);
    for token in ["--initial-cluster-token=etcd-cluster", "--initial-cluster-token=other"] {
        restore(&mut cluster.members[0], file.path(), &list, &[token]);
        wait::until("the others have a leader", || {
            let has_leader = |member: &Server| member.http_get("/readyz").is_ok_and(|text| text.contains("200 OK"));
            cluster.members[1..].iter().all(has_leader)
        });
        assert_exits(&mut cluster.members[0], "has already been bootstrapped");
    }
    cluster.members[1..].iter_mut().for_each(Server::kill);
    cluster.members[0].restart();
    for old in &mut cluster.members[1..] {
        old.spawn().expect("it starts");
        await_refusal(old, "was restored without this member");
    }
    cluster.members[0].put("since", "acknowledged");
}

#[test]
fn rule_73_members_that_are_restored_from_different_snapshots_refuse_each_other() {
    let mut cluster = Cluster::of_three(RINGD);
    let list = list_of(&cluster.members);
    let files = [0, 1, 2].map(|version| {
        cluster.members[0].put("config", version.to_string());
        snapshot(&cluster.members[0])
    });
    cluster.members.iter_mut().for_each(Server::kill);
    for (member, file) in cluster.members.iter_mut().zip(&files) {
        restore(member, file.path(), &list, &[]);
    }
    cluster.spawn_all();
    for member in &cluster.members {
        await_refusal(member, "they start from different data");
    }
    restore(&mut cluster.members[1], files[0].path(), &list, &[]);
    start(&mut cluster.members[1..2]);
    assert_eq!(value(&cluster.members[0], "config").as_deref(), Some("0"));
    await_refusal(&cluster.members[2], "they start from different data");
}

#[test]
fn rule_72_member_of_an_earlier_restore_is_outdated_until_it_is_recovered() {
    let mut cluster = Cluster::of_three(RINGD);
    let list = list_of(&cluster.members);
    cluster.members[0].put("config", "backed-up");
    let file = snapshot(&cluster.members[0]);
    for restored in [3, 2] {
        cluster.members.iter_mut().for_each(Server::kill);
        for member in &mut cluster.members[..restored] {
            restore(member, file.path(), &list, &[]);
        }
        start(&mut cluster.members[..restored]);
        assert_eq!(value(&cluster.members[0], "config").as_deref(), Some("backed-up"));
        cluster.members[restored - 1].put("config", format!("after restoring {restored}"));
    }
    let [first, second, away] = &mut cluster.members[..] else {
        unreachable!()
    };
    away.spawn().expect("it starts");
    await_refusal(away, "was restored without this member");
    assert!(away.log().contains("this member is outdated"));
    assert_doctor_finds(&[first, second, away], "was restored without this member");
    assert_eq!(value(second, "config").as_deref(), Some("after restoring 2"));

    [first, second].into_iter().for_each(Server::kill);
    assert!(away.stop().success());
    away.spawn().expect("it starts");
    await_refusal(away, "was restored without this member");
    let mut recover = Command::new(support::cli::ringctl_path());
    recover.args(["recover", "--data-dir"]).arg(away.data_directory());
    ProcessOutput::of(recover).expect(0, &["has restarted"]);
    away.wait_until_healthy().expect("it serves");
    assert_eq!(value(away, "config").as_deref(), Some("after restoring 3"));
}

#[test]
fn rule_75_member_that_is_restored_beside_its_running_cluster_exits() {
    let mut cluster = Cluster::of_three(RINGD);
    let list = list_of(&cluster.members);
    let file = snapshot(&cluster.members[0]);
    block_on(cluster.transfer_leadership(0));
    block_on(cluster.settle());
    for (flag, state) in [("--keep-revisions", "new"), ("--initial-cluster-token=drill", "auto")] {
        restore(&mut cluster.members[2], file.path(), &list, &[flag]);
        cluster.members[2].set_overrides(&[format!("--initial-cluster-state={state}")]);
        assert_exits(&mut cluster.members[2], "has already been bootstrapped");
    }
    cluster.members[0].put("since", "acknowledged");
}

#[test]
fn rule_64_force_new_cluster_that_is_still_set_does_not_act_after_a_restore() {
    let mut cluster = Cluster::of_three(RINGD);
    let list = list_of(&cluster.members);
    let file = snapshot(&cluster.members[0]);
    cluster.members[0].set_overrides(&["--force-new-cluster".to_string()]);
    for member in &mut cluster.members {
        restore(member, file.path(), &list, &[]);
    }
    start(&mut cluster.members[1..]);
    cluster.members[1].put("since", "acknowledged");
    for _ in 0..2 {
        cluster.members[0].restart();
        assert_eq!(value(&cluster.members[0], "since").as_deref(), Some("acknowledged"));
        cluster.members[0].kill();
    }
}

fn copy_directory(from: &Server, to: &Server) {
    let mut command = Command::new("cp");
    command.arg("-a").arg(from.data_directory()).arg(to.data_directory());
    ProcessOutput::of(command).expect(0, &[]);
}

fn update(cluster: &Cluster, member: usize, url: String) {
    let request = pb::MemberUpdateRequest {
        id: block_on(cluster.id(member)),
        peer_ur_ls: vec![url],
    };
    let _: pb::MemberUpdateResponse = block_on(cluster.change_membership(0, MEMBER_UPDATE, &request));
}

#[test]
fn rule_76_single_member_that_runs_outlasts_the_move_of_its_clone() {
    let mut original = Cluster::start(&[RINGD]);
    original.members[0].kill();
    let mut clone = Cluster::unstarted(&[RINGD], &[]);
    copy_directory(&original.members[0], &clone.members[0]);
    original.members[0].restart();
    clone.bootstrap();
    clone.wait();
    update(&clone, 0, clone.members[0].peer_url());
    let file = clone.members[0].data_directory().join("member/snap/lineage");
    wait::until("the clone has met the original, and stops calling it", || {
        let stored = fs::read_to_string(&file).expect("a lineage file");
        !stored.contains(r#""index":0,"#) && stored.contains(r#""formerUrls":[]"#)
    });
    original.members[0].put("since", "acknowledged");
}

#[test]
fn rule_74_cluster_that_adds_the_url_of_another_by_mistake_stops_neither() {
    let production = Cluster::start_with(&[RINGD], &[LOOSE]);
    let file = snapshot(&production.members[0]);
    let mut others = [(); 2].map(|()| Cluster::unstarted(&[RINGD], &[]));
    others.iter_mut().for_each(Cluster::configure_initial_cluster);
    let list = list_of(&others[0].members);
    restore_with_only(&others[0].members[0], file.path(), Some(&list), &[]);
    for other in &mut others {
        other.members[0].restart();
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![other.members[0].peer_url()],
            is_learner: true,
        };
        let added: pb::MemberAddResponse = block_on(production.change_membership(0, MEMBER_ADD, &request));
        wait::until("they have met", || {
            other.members[0].log().contains("cluster ID mismatch")
        });
        for cluster in [&production, other] {
            cluster.members[0].put("since", "acknowledged");
        }
        block_on(production.remove_member(0, added.member.expect("a member").id));
    }
}

#[test]
fn rule_73_members_that_etcdutl_has_restored_from_different_snapshots_refuse_each_other() {
    let source = Server::start(RINGD, &[]);
    let mut cluster = Cluster::unstarted(&[Program::Reference; 2], &[]);
    cluster.configure_initial_cluster();
    let list = list_of(&cluster.members);
    for member in &mut cluster.members {
        source.put("config", member.name());
        restore_with_only(member, snapshot(&source).path(), Some(&list), &[]);
        member.set_program(RINGD);
        member.set_overrides(&["--cores=1", "--memory-budget=128MiB"].map(String::from));
    }
    cluster.spawn_all();
    for member in &cluster.members {
        await_refusal(member, "they start from different data");
    }
}

#[test]
fn rule_76_old_machines_are_outdated_when_they_return_after_a_move() {
    let mut old = Cluster::of_three(RINGD);
    old.members[0].put("config", "moved");
    old.members.iter_mut().for_each(Server::kill);
    let mut new = Cluster::unstarted(&[RINGD; 3], &[LOOSE]);
    (old.members.iter().zip(&new.members)).for_each(|(from, to)| copy_directory(from, to));
    new.bootstrap();
    new.wait();
    for member in 0..3 {
        let url = new.members[member].peer_url();
        // A second change must not make the member forget the old machine.
        update(&new, member, url.replace("127.0.0.1", "localhost"));
        update(&new, member, url);
    }
    block_on(new.settle());
    old.spawn_all();
    for member in &old.members {
        await_refusal(member, "has moved to another peer URL");
    }
    assert_doctor_finds(&Vec::from_iter(&old.members), "has moved to another peer URL");
    new.members[0].put("since", "acknowledged");
    assert_eq!(value(&new.members[2], "config").as_deref(), Some("moved"));
}

#[test]
fn directory_of_another_member_does_not_start() {
    let mut cluster = Cluster::of_three(RINGD);
    block_on(cluster.settle());
    cluster.members[0].kill();
    wipe(&mut cluster.members[1]);
    copy_directory(&cluster.members[0], &cluster.members[1]);
    assert_exits(&mut cluster.members[1], "the data directory belongs to the member one");
}

#[test]
fn fixed_bump_after_a_recovery_continues_above_it_with_14_digits() {
    let mut member = Server::start(RINGD, &[]);
    let file = snapshot(&member);
    member.set_overrides(&["--force-new-cluster".to_string()]);
    member.restart_cleanly();
    let seen = member.put("key", "");
    wipe(&mut member);
    restore_with_only(&member, file.path(), None, &BUMP);
    member.restart();
    let revision = member.put("key", "");
    assert!(
        1_000_000_002 < seen && seen < revision && revision < 10i64.pow(14),
        "{seen} {revision}"
    );
}
