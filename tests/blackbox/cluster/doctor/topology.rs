//! Clusters that serve, but are several, or would not survive a failure or a restart.

use super::harness::{DOCTOR, ETCD, PATIENT, RINGD, Ringctl, STRICT, start};
use ringd_proto::etcdserverpb as pb;
use std::fs;
use support::cluster::Cluster;
use support::proxy::PeerTrafficProxies;
use support::server::Server;
use support::{block_on, etcd, wait};

const SPLIT: &str = "CRITICAL There is more than one cluster";

/// Restarts a member without its data, as the only one of its `--initial-cluster`. ringd goes through with that only
/// if the calls of its peers do not reach it.
pub fn restart_empty_and_alone(member: &mut Server) {
    member.kill();
    fs::remove_dir_all(member.data_directory()).expect("the data is removed");
    let name = member.name().to_string();
    member.set_initial_cluster(&name, format!("{name}={}", member.peer_url()), false);
    if member.program() == RINGD {
        member.set_overrides(&["--listen-peer-urls=http://127.0.0.1:0".to_string()]);
    }
    member.restart();
}

#[test]
fn three_restores_with_the_default_flags_are_three_clusters() {
    let mut cluster = start(&[RINGD; 3], &[]);
    let directory = support::TestDirectory::create().expect("a directory");
    let snapshot = directory.path().join("snapshot.db").display().to_string();
    Ringctl::at(&cluster.members[0]).ok(&format!("snapshot save {snapshot}"));
    for member in &mut cluster.members {
        member.kill();
        fs::remove_dir_all(member.data_directory()).expect("the data is removed");
        let mut restore = std::process::Command::new(support::cli::ringctl_path());
        restore.args(["snapshot", "restore", &snapshot, "--data-dir"]);
        let output = restore.arg(member.data_directory()).output().expect("ringctl runs");
        assert!(output.status.success(), "{output:?}");
    }
    cluster.spawn_all();
    cluster.wait_without_features();
    let all = Ringctl::at_all(&cluster);
    all.finds(&[SPLIT, "with the same ID 8e9e05c52164694d"]);
    all.prints("status", 1, &["Quorum SPLIT", "it is another server than"]);
    Ringctl::at(&cluster.members[1]).finds(&[SPLIT, "restored as a cluster of one"]);
}

#[test]
fn two_urls_of_one_member_are_one_cluster() {
    for program in [RINGD, ETCD] {
        let cluster = start(&[program], &[]);
        let alias = cluster.members[0].address().replace("127.0.0.1", "localhost");
        let ringctl = Ringctl::at(&cluster.members[0]).with(&format!("--endpoints={alias}"));
        ringctl.finds_nothing();
        assert_eq!(ringctl.with(PATIENT).json("status")["is_split"], false);
    }
}

#[test]
fn member_that_restarted_empty_and_alone_is_no_second_leader() {
    for program in [RINGD, ETCD] {
        let mut cluster = start(&[program; 3], &[]);
        block_on(cluster.transfer_leadership(0));
        restart_empty_and_alone(&mut cluster.members[2]);
        for ringctl in [Ringctl::at(&cluster.members[0]), Ringctl::at_all(&cluster)] {
            let status = ringctl.prints("status", 1, &["three - voter split", "Quorum SPLIT"]);
            assert_eq!(status.matches("leader").count(), 1, "{status}");
            ringctl.finds(&[SPLIT, "2 of 3 voters healthy"]);
        }
    }
}

#[test]
fn link_between_followers_costs_the_margin_until_it_is_healed() {
    for program in [RINGD, ETCD] {
        let mut cluster = Cluster::unstarted(&[program; 3], &[]);
        let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
        block_on(cluster.transfer_leadership(0));
        let ringctl = Ringctl::at(&cluster.members[0]);
        ringctl.finds_nothing();
        proxies.cut(1, 2);
        proxies.cut(2, 1);
        // No retry: the members have not noticed it yet.
        assert_ne!(
            ringctl.with("--skip=disk-space,memory,restart").run(STRICT).code,
            Some(0)
        );
        let margin = "3 of 3 voters healthy; 0 more members may fail";
        ringctl.prints("status", 0, &[margin, "three and two are not connected"]);
        ringctl.finds(&["No margin", "A member cannot reach a peer"]);
        proxies.heal();
        ringctl.prints("status", 0, &["1 more member may fail"]);
        ringctl.finds_nothing();
    }
}

#[test]
fn leftover_force_new_cluster_is_found_or_not_visible() {
    for program in [RINGD, ETCD] {
        let mut cluster = start(&[program], &[]);
        let member = &mut cluster.members[0];
        let ringctl = Ringctl::at(member);
        let expected = ["--force-new-cluster is still set"];
        member.stop();
        let mut command = member.command(program);
        command.env("ETCD_FORCE_NEW_CLUSTER", "true");
        member.spawn_command(command).expect("it starts");
        if program == RINGD {
            ringctl.finds(&expected);
        } else {
            ringctl.prints(STRICT, 2, &["one: --force-new-cluster is not on its command line"]);
        }
        member.stop();
        member.set_overrides(&["--force-new-cluster".to_string()]);
        member.restart();
        ringctl.finds(&expected);
        member.stop();
        member.set_overrides(&["--force-new-cluster=false".to_string()]);
        member.restart();
        ringctl.finds_nothing();
    }
}

#[test]
fn directory_that_was_moved_under_a_member_is_found_until_it_is_back() {
    let cluster = start(&[RINGD], &[]);
    let (ringctl, data) = (Ringctl::at(&cluster.members[0]), cluster.members[0].data_directory());
    fs::rename(&data, data.with_extension("moved")).expect("the directory is moved");
    ringctl.finds(&["could not start again", "no longer has the WAL"]);
    fs::rename(data.with_extension("moved"), &data).expect("the directory is moved");
    ringctl.finds_nothing();
}

#[test]
fn config_file_that_would_spoil_the_next_start_is_found() {
    let mut member = Server::prepare(RINGD, &[]);
    let (data, client, peer) = (member.data_directory(), member.address(), member.peer_address());
    let file = data.with_file_name("config.yaml");
    let rest = format!(
        "cores: 1\nmemory-budget: 128MiB\nlisten-client-urls: http://{client}\n\
         advertise-client-urls: http://{client}\nlisten-peer-urls: http://{peer}\n"
    );
    let valid = format!("data-dir: {}\n{rest}", data.display());
    fs::write(&file, &valid).expect("a file");
    member.set_arguments(&[&format!("--config-file={}", file.display())]);
    member.restart();
    let ringctl = Ringctl::at(&member);
    for (text, finding) in [
        (format!("{valid}x: [\n"), "no longer valid"),
        (
            format!("{valid}force-new-cluster: true\n"),
            "now sets force-new-cluster",
        ),
        (format!("data-dir: other\n{rest}"), "names another data"),
    ] {
        fs::write(&file, text).expect("a file");
        ringctl.finds(&["could not start again", finding]);
    }
    fs::write(&file, &valid).expect("a file");
    assert!(!ringctl.run(DOCTOR).out.contains("could not start again"));
}

#[test]
fn survivor_of_a_lost_quorum_is_named_without_a_login() {
    for program in [RINGD, ETCD] {
        let mut cluster = Cluster::unstarted(&[program; 5], &["--bcrypt-cost=4"]);
        let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
        block_on(cluster.transfer_leadership(2));
        let survivor = format!("{:x}", block_on(cluster.id(1)));
        for other in 1..5 {
            proxies.cut(other, 0);
        }
        let _: pb::PutResponse = cluster.members[1].call(etcd::PUT, &etcd::put("missed", "by the first"));
        Ringctl::at(&cluster.members[1]).enable_authentication("secret");
        cluster.members[2..].iter_mut().for_each(Server::kill);
        let root = Ringctl::at_all(&cluster).with("--user=root:secret");
        let url = format!("{} has the highest commit index", cluster.members[1].address());
        root.prints("status", 1, &["Quorum LOST", "Survivor", &url]);
        root.finds(&["has no quorum", &url]);
        wait::until("the JSON names the survivor", || {
            root.with(PATIENT).json("status")["survivor"] == *survivor
        });
    }
}
