//! The cluster version, which is the lowest of the members' versions, in clusters with older etcd members.

use ringd_proto::etcdserverpb::AlarmType;
use support::{
    block_on,
    cluster::{Cluster, LOOSE},
    conversion,
    etcd::{ALARM, PUT, get_prefix, put, raise_alarm},
    exited::ProcessOutput,
    http,
    server::Program,
    users::AuthTokenClient,
    wait,
};

fn versions(cluster: &Cluster) -> Vec<String> {
    let running = cluster.members.iter().filter(|member| member.is_started());
    // A member that has just started may close the connection; its version is then empty.
    let reported = running.map(|member| member.http_body("/version").unwrap_or_default());
    let cluster = reported.map(|reported| serde_json::from_str::<serde_json::Value>(&reported).unwrap_or_default());
    cluster
        .map(|reported| reported["etcdcluster"].as_str().unwrap_or_default().to_string())
        .collect()
}

/// Waits until all members report this cluster version.
pub(super) fn expect(cluster: &Cluster, version: &str) {
    wait::until(&format!("cluster version {version}"), || {
        let reported = versions(cluster);
        reported
            .iter()
            .all(|reported| reported == version)
            .then_some(())
            .ok_or(reported)
    });
}

pub(super) fn write(cluster: &Cluster, member: usize, key: &str) {
    cluster.members[member].with_channel(async |channel| {
        wait::until_async(&format!("{key} is written"), async || {
            channel.call::<()>(PUT, &put(key, key)).await
        })
        .await;
    });
}

/// Checks that every member has exactly these keys.
pub(super) fn expect_keys(cluster: &Cluster, keys: &[String]) {
    block_on(async {
        for member in &cluster.members {
            let channel = member.channel().await;
            let found = channel.range(&get_prefix("key/")).await;
            let found = found
                .kvs
                .iter()
                .map(|row| String::from_utf8_lossy(&row.key).into_owned());
            assert_eq!(found.collect::<Vec<_>>(), keys, "at {}", member.name());
        }
    });
}

/// Replaces member `old` by a new member that runs `program`.
pub(super) fn replace(cluster: &mut Cluster, old: usize, program: Program, name: &str, extra: &[&str]) {
    let others: Vec<usize> = (0..cluster.members.len()).filter(|other| *other != old).collect();
    let id = block_on(cluster.id(old));
    // Removing the leader would lose the proposals in flight through it.
    block_on(cluster.transfer_leadership(others[others.len() - 1]));
    block_on(cluster.remove_member(others[0], id));
    drop(cluster.members.remove(old));
    let new = cluster.prepare_with(program, name, &[&[LOOSE], extra].concat());
    block_on(cluster.add_member(0, new, false));
    block_on(cluster.spawn_added(new));
    cluster.wait();
}

#[test]
fn etcd_3_6_and_ringd_members_replace_each_other() {
    let mut cluster = Cluster::start_with(&[Program::Etcd36; 3], &[LOOSE]);
    expect(&cluster, "3.6.0");
    let mut keys = vec!["key/0".to_string()];
    write(&cluster, 0, "key/0");
    // Replace etcd by ringd and vice versa. The last 3.6 member holds the cluster version down.
    let steps = [
        (0, Program::Ringd, "four", "3.6.0"),
        (0, Program::Ringd, "five", "3.6.0"),
        (1, Program::Etcd36, "six", "3.6.0"),
        (0, Program::Ringd, "seven", "3.6.0"),
        (1, Program::Ringd, "eight", "3.7.0"),
    ];
    for (step, (old, program, name, version)) in steps.into_iter().enumerate() {
        if program == Program::Etcd36 {
            // Make ringd send a snapshot: a restart discards its raft log before the last checkpoint.
            for member in &mut cluster.members[1..3] {
                member.stop();
                member.restart();
            }
            block_on(cluster.transfer_leadership(2));
            write(&cluster, 2, "other");
        }
        replace(&mut cluster, old, program, name, &snapshots(program));
        if program == Program::Etcd36 {
            cluster.await_count(&[1], "etcd_network_snapshot_send_success", 1);
        }
        expect(&cluster, version);
        block_on(cluster.transfer_leadership(2));
        let key = format!("key/{}", step + 1);
        write(&cluster, step % 3, &key);
        keys.push(key);
        expect_keys(&cluster, &keys);
        block_on(cluster.settle());
        assert!(
            versions(&cluster).iter().all(|reported| reported == version),
            "the cluster version changed unexpectedly"
        );
    }
}

/// Flags that make a member retain little log for lagging followers.
fn snapshots(program: Program) -> Vec<&'static str> {
    match program {
        Program::Ringd => vec!["--snapshot-catchup-entries=1"],
        _ => Vec::new(),
    }
}

/// A 3.5 member publishes its attributes by v2 requests, which ringd can decode although etcd 3.7 no longer can.
#[test]
fn etcd_3_5_member_works_with_ringd_members() {
    let mut cluster = Cluster::start(&[Program::Etcd351, Program::Ringd, Program::Ringd]);
    expect(&cluster, "3.5.0");
    for leader in [1, 0, 2] {
        block_on(cluster.transfer_leadership(leader));
        write(&cluster, leader, &format!("key/{leader}"));
        block_on(cluster.settle());
    }
    let listed = cluster.etcdctl(&[1], &["member", "list"]);
    let started = listed.out.lines().filter(|line| line.contains("started"));
    assert_eq!(started.count(), 3, "{listed:?}");
    cluster.members[0].kill_and_restart();
    write(&cluster, 1, "key/3");
    block_on(cluster.settle());
    expect(&cluster, "3.5.0");
}

#[test]
fn old_etcd_with_authentication_migrates_if_all_users_have_the_role_root() {
    let mut cluster = Cluster::start_with(&[Program::Etcd351; 3], &["--bcrypt-cost=4"]);
    expect(&cluster, "3.5.0");
    let run = |cluster: &Cluster, member: usize, line: &str| {
        ProcessOutput::of(cluster.members[member].ringctl(&format!("--user=root:secret {line}")))
    };
    let await_forecast = |cluster: &Cluster, text: &str| {
        wait::until(text, || {
            let forecast = ProcessOutput::of(conversion::ringctl(&cluster.members[0], &["import", "--dry-run"]));
            forecast.output.contains(text).then_some(()).ok_or(forecast.output)
        });
    };
    let migrate = |cluster: &mut Cluster, member: usize| {
        cluster.members[member].stop();
        cluster.members[member].set_program(Program::Ringd);
        cluster.members[member].restart();
        run(cluster, member, &format!("put key/{member} value --prev-kv")).expect(0, &[]);
    };
    for line in ["user add root:secret", "user add app:secret", "auth enable"] {
        run(&cluster, 0, line).expect(0, &[]);
    }
    await_forecast(&cluster, "these users lack the role root: \"app\"");
    run(&cluster, 0, "user grant-role app root").expect(0, &[]);
    wait::until("only the warning of alarms remains", || {
        let forecast = ProcessOutput::of(conversion::ringctl(&cluster.members[0], &["import", "--dry-run"])).output;
        let is_only = forecast.matches("Warning: ").count() == 1 && forecast.contains("will succeed");
        (is_only && forecast.contains("checks no permissions after an alarm"))
            .then_some(())
            .ok_or(forecast)
    });

    migrate(&mut cluster, 0);
    run(&cluster, 0, "auth disable").expect(0, &[]);
    block_on(cluster.transfer_leadership(0));
    run(&cluster, 0, "auth enable").expect(0, &[]);
    run(&cluster, 0, "user add late:secret").expect(0, &[]);
    let complaint = wait::until("the leader reports the new user", || {
        let log = cluster.members[0].log();
        log.lines()
            .find(|line| line.contains("would diverge"))
            .map(str::to_string)
    });
    assert!(complaint.contains(r#"\"late\" lacks the role root"#), "{complaint}");
    run(&cluster, 0, "auth disable").expect(0, &[]);
    run(&cluster, 0, "auth enable").expect(1, &["etcd 3.5.1", "lacks the role root"]);
    run(&cluster, 0, "user delete late").expect(0, &[]);
    run(&cluster, 0, "auth enable").expect(0, &[]);

    let reports_alarm = || {
        cluster.members[0]
            .log()
            .contains("checks no permissions after an alarm")
    };
    assert!(!reports_alarm());
    cluster.members[0].with_channel(async |channel| {
        let root = AuthTokenClient::login(&channel, "root", "secret").await.unwrap();
        root.ok(&channel, ALARM, &raise_alarm(7, AlarmType::Nospace)).await;
    });
    wait::until("the leader reports the alarm", reports_alarm);
    run(&cluster, 0, "alarm disarm").expect(0, &[]);

    migrate(&mut cluster, 1);
    migrate(&mut cluster, 2);
    for member in 0..3 {
        run(&cluster, member, "get key/ --prefix").expect(0, &["key/0", "key/1", "key/2"]);
        ProcessOutput::of(cluster.members[member].ringctl("get key/0")).expect(1, &["user name is empty"]);
    }
}

/// The cluster version cannot be decided while the version of one initial member is unknown.
#[test]
fn cluster_version_waits_for_all_members() {
    let mut cluster = Cluster::unstarted(&[Program::subject(); 3], &[]);
    cluster.configure_initial_cluster();
    for member in &mut cluster.members[..2] {
        member.spawn().expect("a member starts");
    }
    cluster.wait();
    expect(&cluster, "3.0.0");
    let storage = cluster.members[0].http_body("/version").expect("a response");
    assert!(storage.contains(r#""storage":"3.5.0""#), "{storage}");
    cluster.members[2].spawn().expect("a member starts");
    cluster.wait();
    expect(&cluster, "3.7.0");
}

/// A downgrade lowers the cluster version, and canceling it lets the version rise again.
#[test]
fn downgrade_lowers_the_cluster_version_until_canceled() {
    let cluster = Cluster::of_three(Program::subject());
    expect(&cluster, "3.7.0");
    let etcdctl = |arguments: &[&str]| cluster.etcdctl(&[], arguments);
    assert_eq!(etcdctl(&["downgrade", "validate", "3.5"]).code, Some(1));
    assert_eq!(
        etcdctl(&["downgrade", "validate", "3.6"]).out,
        "Downgrade validate success, cluster version 3.7\n"
    );
    let enabled = etcdctl(&["downgrade", "enable", "3.6"]);
    assert_eq!(
        enabled.out, "Downgrade enable success, cluster version 3.7\n",
        "{enabled:?}"
    );
    expect(&cluster, "3.6.0");
    let peer = cluster.members[1].peer_address();
    assert_eq!(http::request(&peer, "GET", "/downgrade/enabled").body, "true");
    let status = block_on(cluster.status(1)).expect("a status");
    let info = status.downgrade_info.expect("a downgrade");
    assert_eq!((info.enabled, &*info.target_version), (true, "3.6.0"));
    assert_eq!(etcdctl(&["downgrade", "enable", "3.5"]).code, Some(1));
    let cancelled = etcdctl(&["downgrade", "cancel"]);
    assert_eq!(
        cancelled.out, "Downgrade cancel success, cluster version 3.6\n",
        "{cancelled:?}"
    );
    expect(&cluster, "3.7.0");
}
