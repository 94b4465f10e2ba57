//! A command of several steps takes none if a later one would be refused.

use super::*;
use crate::standby_cluster::harness::start;
use std::process::Stdio;
use support::cluster::{Cluster, LOOSE};
use support::exited::KillOnDrop;
use support::server::Program;
use support::{block_on, wait};

pub const ANN: &str = "--user=ann:secret";
pub const ROOT: &str = "--user=root:secret";

/// Enables authentication, with a user `ann` who has these permissions.
pub fn restrict(server: &Server, permissions: &[&str]) {
    let grants = permissions
        .iter()
        .map(|grant| format!("role grant-permission team {grant}"));
    let users = [
        "user add root:secret",
        "user add ann:secret",
        "role add team",
        "user grant-role ann team",
    ];
    for line in users.map(String::from).into_iter().chain(grants) {
        control(server, &line);
    }
    control(server, "auth enable");
}

#[test]
fn reclaim_deletes_nothing_unless_it_may_delete_everything_and_compact() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let server = start(program, "token", &[]);
        for key in ["/a/1", "/a/2", "/b/1", "/b/2"] {
            put(&server, key, "");
        }
        restrict(
            &server,
            &["readwrite /a/ --prefix", "read /b/ --prefix", "readwrite /b/1\u{1} /b0"],
        );
        let reclaim = |prefix: &str, user: &str| online(&server, &format!("reclaim {prefix} --yes {user}"));
        let keys = || assert_succeeds(online(&server, &format!("get / --prefix --keys-only {ROOT}"))).out;
        let before = keys();
        assert_fails(reclaim("/b/", ANN), &["cannot delete all these keys", "root role"]);
        assert_eq!(keys(), before);
        // That version lets every user compact.
        if program == Program::Etcd351 {
            assert_succeeds(reclaim("/a/", ANN));
            continue;
        }
        assert_fails(
            reclaim("/a/", ANN),
            &["cannot compact, so nothing was deleted", "root role"],
        );
        assert_eq!(keys(), before);
        assert!(assert_succeeds(reclaim("/a/", ROOT)).out.starts_with("Deleted 2 keys"));
    }
}

#[test]
fn user_who_can_only_read_the_source_takes_over_no_standby_and_no_backup() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let (source, destination) = (start(program, "source", &[]), start(Program::Ringd, "other", &[]));
        // The line ends with an empty prefix.
        restrict(&source, &["read --all"]);
        let line = format!("replicate --to={} {ANN}", destination.address());
        assert_fails(
            online(&source, &line),
            &["the source refuses the credentials", "root role"],
        );
        assert!(control(&destination, "replicate --status").contains("is open"));
        let mut backup = BackupFixture::new();
        backup.start(&source.address(), &[ANN]);
        backup.wait_for_log("root role");
        backup.wait_for_metric("cluster_errors_total", 2.0);
        assert!(!std::path::Path::new(&backup.url).exists());
        assert_succeeds(online(&source, &format!("user grant-role ann root {ROOT}")));
        backup.wait_for_revision(1);
    }
}

#[test]
fn replacement_on_etcd_changes_nothing_without_root_or_beside_a_learner() {
    let mut cluster = Cluster::start_with(&[Program::Etcd351; 3], &[LOOSE, "--bcrypt-cost=4"]);
    block_on(cluster.transfer_leadership(2));
    let [new, learner] = [(); 2].map(|()| cluster.reserve(Program::Etcd351));
    let (server, old) = (&cluster.members[0], block_on(cluster.id(2)));
    let replace = format!(
        "member replace {old:x} new --peer-urls={}",
        cluster.members[new].peer_url()
    );
    restrict(server, &[]);
    let state = || {
        let members = assert_succeeds(online(server, &format!("member list {ROOT}"))).out;
        (members, block_on(cluster.status(2)).map(|status| status.leader))
    };
    let before = state();
    for line in [&replace, "member prune --initial-cluster=one,two"] {
        assert_fails(online(server, &format!("{line} {ANN}")), &["root role"]);
        assert_eq!(state(), before, "{line}");
    }
    let add = format!(
        "member add learner --learner --peer-urls={}",
        cluster.members[learner].peer_url()
    );
    assert_succeeds(online(server, &format!("{add} {ROOT}")));
    let before = state();
    assert_fails(online(server, &format!("{replace} {ROOT}")), &["etcd refuses another"]);
    assert_eq!(state(), before);
}

#[test]
fn replacement_beside_a_learner_works_on_an_etcd_that_allows_two() {
    for keeps_url in [false, true] {
        let mut cluster = Cluster::start_with(&[Program::Reference; 3], &[LOOSE, "--max-learners=2"]);
        let [new, learner] = [(); 2].map(|()| cluster.reserve(Program::Reference));
        block_on(cluster.add_member(0, learner, true));
        let old = block_on(cluster.id(2));
        let url = cluster.members[if keeps_url { 2 } else { new }].peer_url();
        let server = &cluster.members[0];
        let line = format!(
            "member replace {old:x} new --peer-urls={url} --endpoints={}",
            server.address()
        );
        let mut command = ringctl(&Vec::from_iter(line.split(' ')));
        let _replacing = KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap());
        wait::until("the successor is a learner in the old member's place", || {
            let members = online(server, "member list").out;
            let is_added = members
                .lines()
                .any(|line| line.contains(&url) && line.ends_with("true"));
            (is_added && !members.contains(&format!("{old:x}")))
                .then_some(())
                .ok_or(members)
        });
    }
}
