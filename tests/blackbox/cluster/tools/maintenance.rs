//! Commands that do in one step what an operator would otherwise have to know.

use super::*;
use ringd_client::proto::alarm_request::AlarmAction;
use ringd_client::proto::{AlarmRequest, AlarmType};
use support::cluster::Cluster;
use support::server::Program;

#[test]
fn snapshot_save_chooses_a_running_member_and_the_flag_overrides_the_variable() {
    let (server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    let mut other = Server::subject(&["--initial-cluster-token=other"]);
    let both = format!("{},{}", other.address(), server.address());
    let file = directory.path().join("file").display().to_string();
    let save = |flags: &[&str]| {
        let mut command = ringctl(&["snapshot", "save", &file, "--command-timeout=60s"]);
        output(command.args(flags).env("ETCDCTL_ENDPOINTS", &both))
    };
    support::wait::until("both responses", || save(&[]).error.contains("several clusters"));
    assert_succeeds(save(&["--endpoints", &server.address()]));
    other.kill();
    assert!(assert_succeeds(save(&[])).error.contains(&server.address()));
}

#[test]
fn omitted_limit_is_kept_and_none_removes_it() {
    let server = Server::subject(&[]);
    support::wait::until("the quota", || {
        online(&server, "quota set /t/*/ --bytes=1KiB --keys=5").code == Some(0)
    });
    put(&server, "/t/ann/1", "");
    // Only ann has a key.
    for (line, limits) in [
        ("/t/ann/ --keys=7", "1 KiB, 7 keys"),
        ("/t/ann/ --bytes=2KiB --keep", "2 KiB, 7 keys"),
        ("/t/ann/ --bytes=3KiB", "3 KiB, 7 keys"),
        ("/t/ann/ --keys=none", "3 KiB, any number of keys"),
        ("/t/ann/ --bytes=4KiB", "4 KiB, any number of keys"),
        ("/t/bob/ --keys=8", "1 KiB, 8 keys"),
        ("/t/bob/x/ --keys=9", "any size, 9 keys"),
        ("/t/*/ --bytes=None", "any size, 5 keys"),
    ] {
        let set = assert_succeeds(online(&server, &format!("quota set {line}")));
        assert!(set.out.contains(limits) && set.error.is_empty(), "{line}: {set:?}");
    }
    assert_fails(online(&server, "quota set /t/ann/ --bytes=none"), &["quota delete"]);
    let listed = control(&server, "quota list /t/bob/ -w json");
    assert!(listed.contains(r#""max_bytes":1024,"max_keys":8"#), "{listed}");
}

#[test]
fn reclaim_leaves_one_tombstone_and_only_the_named_alarm_is_disarmed() {
    let (server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    for key in ["/a", "/events/", "/events/1", "/events/2", "/events0"] {
        put(&server, key, "");
    }
    assert_fails(online(&server, "reclaim /events/"), &["not confirmed"]);
    assert_fails(online(&server, "reclaim /typo/ --yes"), &["no key begins"]);
    assert!(control(&server, "reclaim /events/ --yes").starts_with("Deleted 3 keys"));
    assert_eq!(contents(&server), ["/a=", "/events0="]);
    let file = directory.path().join("file").display().to_string();
    control(&server, &format!("snapshot save {file}"));
    let dump = assert_succeeds(offline(&format!("dump-db {file}"))).out;
    assert!(!dump.contains("/events/1") && !dump.contains("/events/2"), "{dump}");

    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        let (action, alarm) = (AlarmAction::Activate.into(), alarm.into());
        call(
            &server,
            AlarmRequest {
                action,
                member_id: 7,
                alarm,
            },
        );
    }
    control(&server, "alarm disarm nospace");
    assert_fails(online(&server, "alarm disarm"), &["a CORRUPT alarm remains"]);
    assert_eq!(control(&server, "alarm list").trim(), "memberID:7 alarm:CORRUPT");
}

#[test]
fn member_add_and_promote_wait_until_the_cluster_is_ready() {
    let mut cluster = Cluster::start(&[Program::Ringd; 2]);
    let new = cluster.reserve(Program::Ringd);
    let add = format!(
        "member add new --learner --peer-urls={}",
        cluster.members[new].peer_url()
    );
    let added = control(&cluster.members[0], &add);
    let id = added.split_whitespace().nth(1).unwrap();
    let mut promote = ringctl(&["member", "promote", id, "--command-timeout=120s", "--endpoints"]);
    let log = tempfile::NamedTempFile::new().unwrap();
    promote.arg(cluster.members[0].address()).stderr(log.reopen().unwrap());
    let mut promote = support::exited::KillOnDrop(promote.spawn().unwrap());
    support::wait::until("the retry", || {
        std::fs::read_to_string(log.path()).unwrap().contains("Retrying")
    });
    cluster.join(new, "new", &[0, 1]);
    support::block_on(cluster.spawn_added(new));
    assert!(promote.0.wait().unwrap().success());
}
