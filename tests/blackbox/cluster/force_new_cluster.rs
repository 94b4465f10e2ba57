//! Recovery from permanent quorum loss with `--force-new-cluster` and `ringctl recover`.

use ringd_proto::etcdserverpb as pb;
use std::os::unix::fs::{MetadataExt, chown};

use support::{
    block_on,
    cluster::Cluster,
    etcd::{PUT, get, get_prefix, put},
    exited::ProcessOutput,
    grpc::Channel,
    server::{Program, Server},
    wait,
};

async fn write(cluster: &Cluster, member: usize, key: &str) -> Result<pb::PutResponse, String> {
    let channel = Channel::connect(&cluster.members[member].address()).await;
    let channel = channel.map_err(|error| error.to_string())?;
    channel.call(PUT, &put(key, key)).await.map_err(|status| status.message)
}

async fn count(cluster: &Cluster, member: usize, prefix: &str) -> i64 {
    let channel = cluster.members[member].channel().await;
    let found = channel.range(&get_prefix(prefix)).await;
    found.count
}

/// Returns the `extra` flags, plus those that keep a ringd member small.
fn flags(program: Program, extra: &[&'static str]) -> Vec<&'static str> {
    let mut flags = extra.to_vec();
    if program == Program::Ringd {
        flags.extend(["--cores=1", "--memory-budget=128MiB"]);
    }
    flags
}

#[test]
fn last_member_forms_a_new_cluster_that_others_can_join() {
    let program = Program::subject();
    let mut cluster = Cluster::of_three(program);
    block_on(async {
        cluster.transfer_leadership(2).await;
        for key in 0..50 {
            write(&cluster, key % 3, &format!("kept/{key}")).await.expect("a write");
        }
    });
    let ids = block_on(async { [cluster.id(0).await, cluster.id(1).await] });
    cluster.members[0].kill();
    cluster.members[1].kill();
    // The member is still leader, and appends an entry that no follower acknowledges.
    let lost = block_on(write(&cluster, 2, "lost"));
    assert!(lost.is_err(), "{lost:?}");
    cluster.members[2].kill();
    cluster.members.drain(..2);
    let last = &mut cluster.members[0];
    last.set_arguments(&flags(program, &["--force-new-cluster=true"]));
    last.restart();
    block_on(async {
        assert_eq!(count(&cluster, 0, "kept/").await, 50);
        let channel = cluster.members[0].channel().await;
        let found = channel.range(&get("lost")).await;
        // With `--force-new-cluster` etcd drops uncommitted entries, and even writes acknowledged just before a crash.
        let kept = program == Program::Ringd;
        assert_eq!(found.count, i64::from(kept), "only ringd applies uncommitted entries");
        write(&cluster, 0, "kept/50").await.expect("a write");
    });
    let listed = cluster.etcdctl(&[], &["member", "list"]);
    assert_eq!(listed.out.lines().count(), 1, "{listed:?}");
    // From here on the member restarts without `--force-new-cluster`.
    cluster.members[0].stop();
    cluster.members[0].set_arguments(&flags(program, &["--strict-reconfig-check=false"]));
    cluster.members[0].restart();
    for name in ["four", "five"] {
        let new = cluster.prepare(program, name);
        block_on(cluster.add_member(0, new, false));
        cluster.members[new].spawn().expect("a member starts");
        cluster.wait();
    }
    block_on(async {
        cluster.settle().await;
        for member in 0..3 {
            assert_eq!(count(&cluster, member, "kept/").await, 51);
        }
        assert!(!ids.contains(&cluster.id(1).await));
    });
}

/// The commit index in the WAL lags behind the acknowledged writes.
#[test]
fn writes_acknowledged_before_a_crash_are_kept() {
    let mut cluster = Cluster::of_three(Program::Ringd);
    block_on(async {
        cluster.transfer_leadership(0).await;
        for key in 0..20 {
            write(&cluster, 0, &format!("kept/{key}")).await.expect("a write");
        }
    });
    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster.members.drain(1..);
    let last = &mut cluster.members[0];
    last.set_arguments(&flags(Program::Ringd, &["--force-new-cluster"]));
    last.restart();
    assert_eq!(block_on(count(&cluster, 0, "kept/")), 20);
}

fn recover(member: &Server, flags: &[&str]) -> ProcessOutput {
    let mut command = std::process::Command::new(support::cli::ringctl_path());
    command.args(["recover", "--data-dir"]).arg(member.data_directory());
    command.args(flags);
    ProcessOutput::of(command)
}

fn member_count(member: &Server) -> usize {
    block_on(async { member.channel().await.members().await.members.len() })
}

/// Returns three members, of which the first is stopped and lacks writes, and the last revision of those writes.
fn cluster_with_a_lagging_member() -> (Cluster, i64) {
    let mut cluster = Cluster::of_three(Program::Ringd);
    block_on(cluster.transfer_leadership(1));
    cluster.members[0].put("kept/0", "");
    cluster.members[0].stop();
    let revisions = (0..5).map(|_| cluster.members[1].put("lost", ""));
    let seen = revisions.max().expect("a write");
    (cluster, seen)
}

fn lose_all_but_the_first(cluster: &mut Cluster) {
    cluster.members.drain(1..).for_each(|mut member| member.kill());
}

#[test]
fn flag_that_stays_set_raises_the_revision_once_and_spares_the_regrown_cluster() {
    const FORCED: [&str; 2] = ["--force-new-cluster", "--strict-reconfig-check=false"];
    let (mut cluster, seen) = cluster_with_a_lagging_member();
    lose_all_but_the_first(&mut cluster);
    cluster.members[0].set_overrides(&FORCED.map(String::from));
    cluster.members[0].restart();
    let recovered = cluster.members[0].put("kept/1", "");
    for name in ["four", "five"] {
        let new = cluster.prepare(Program::Ringd, name);
        // The new members share the survivor's settings.
        cluster.members[new].set_overrides(&FORCED.map(String::from));
        block_on(cluster.add_member(0, new, false));
        cluster.members[new].spawn().expect("a member starts");
        cluster.wait();
    }
    let mut last = 0;
    for (stopped, other) in [(0, 1), (1, 2)] {
        block_on(cluster.transfer_leadership(other));
        cluster.members[stopped].stop();
        last = cluster.members[other].put(&format!("kept/later/{stopped}"), "");
        cluster.members[stopped].restart();
        assert_eq!(member_count(&cluster.members[stopped]), 3);
    }
    assert_eq!(block_on(count(&cluster, 0, "kept/")), 4);
    assert!(recovered > seen && last == recovered + 2, "{seen}, {recovered}, {last}");

    lose_all_but_the_first(&mut cluster);
    recover(&cluster.members[0], &[]).expect(0, &["has restarted"]);
    cluster.wait();
    assert_eq!(member_count(&cluster.members[0]), 1);
    assert!(cluster.members[0].put("kept/2", "") > last + 1000);
}

#[test]
fn flag_acts_again_after_a_startup_without_it_and_can_keep_the_revisions() {
    let mut member = Server::start(Program::Ringd, &[]);
    let mut revision = member.put("key", "");
    let force = "--force-new-cluster";
    for (flags, is_raised) in [
        (&[force, "--keep-revisions"][..], false),
        (&[], false),
        (&[force], true),
        (&[force], false),
    ] {
        member.set_overrides(&Vec::from_iter(flags.iter().map(|flag| flag.to_string())));
        member.restart_cleanly();
        let previous = std::mem::replace(&mut revision, member.put("key", ""));
        assert_eq!(revision > previous + 1, is_raised, "{flags:?}");
    }
}

#[test]
fn recover_continues_from_a_running_or_stopped_member_however_it_was_started() {
    for (state, is_running) in [("new", true), ("existing", false), ("auto", true)] {
        let (mut cluster, seen) = cluster_with_a_lagging_member();
        lose_all_but_the_first(&mut cluster);
        let survivor = &mut cluster.members[0];
        survivor.set_overrides(&[format!("--initial-cluster-state={state}"), "--log-level=info".into()]);
        if !is_running {
            recover(survivor, &[]).expect(0, &["The member is stopped"]);
        }
        survivor.spawn().expect("a member starts");
        wait::until("the member runs", || survivor.log().contains("now serving peer"));
        if state == "auto" {
            recover(survivor, &[]).expect(1, &["has no proof", "--force"]);
            recover(survivor, &["--force"]).expect(0, &["has restarted"]);
        } else if is_running {
            recover(survivor, &[]).expect(0, &["has restarted"]);
        }
        survivor.wait_until_healthy().expect("the survivor serves");
        assert_eq!(member_count(survivor), 1, "{state}");
        assert!(survivor.put("kept/1", "") > seen, "{state}");
        assert_eq!(block_on(count(&cluster, 0, "kept/")), 2);
    }
}

#[test]
fn recover_never_splits_a_cluster_that_has_a_quorum() {
    let (mut cluster, seen) = cluster_with_a_lagging_member();
    recover(&cluster.members[1], &["--force"]).expect(1, &["has a leader"]);
    recover(&cluster.members[0], &[]).expect(0, &["unless it finds a leader"]);
    cluster.members[0].restart();
    wait::until("the member has refused", || {
        cluster.members[0].log().contains("refused `ringctl recover`")
    });
    assert_eq!(member_count(&cluster.members[0]), 3);
    assert_eq!(cluster.members[0].put("kept/1", ""), seen + 1);
}

#[test]
fn request_to_recover_ends_with_the_first_process_that_sees_it() {
    let (mut cluster, _) = cluster_with_a_lagging_member();
    recover(&cluster.members[0], &[]).expect(0, &["unless it finds a leader"]);
    cluster.members[0].restart();
    cluster.members[0].kill();
    cluster.members[1].put("acknowledged", "");
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    cluster.members[0].spawn().expect("it starts");
    wait::until("the member has refused", || {
        cluster.members[0].log().contains("refused `ringctl recover`")
    });
    (cluster.members[1..].iter_mut()).for_each(|member| member.spawn().expect("it starts"));
    cluster.wait();
    assert_eq!(member_count(&cluster.members[0]), 3);
}

#[test]
fn request_of_root_belongs_to_the_members_user() {
    const USER: u32 = 65534;
    let mut member = Server::start(Program::Ringd, &[]);
    member.stop();
    let folder = member.data_directory().join("member");
    if chown(&folder, Some(USER), None).is_err() {
        return support::skipped("permission to give a file to another user");
    }
    // The second request replaces the first.
    for _ in 0..2 {
        recover(&member, &[]).expect(0, &["The member is stopped"]);
        let request = std::fs::metadata(folder.join("recovery-forced")).expect("a request");
        assert_eq!((request.uid(), request.len()), (USER, 0));
    }
}
