//! One cluster never stops or deletes the backup of another unasked.

use super::harness::*;
use ringd_client::proto::StatusRequest;
use support::server::{Program, Server};
use support::{clock, wait};

fn cluster_id(server: &Server) -> u64 {
    call(server, StatusRequest {}).header.unwrap().cluster_id
}

pub fn replaces(server: &Server) -> String {
    format!("--replaces-cluster={:x}", cluster_id(server))
}

/// Starts a backup of `server` on the URL of `first`, and expects it to exit.
fn assert_refused(first: &BackupFixture, server: &Server, text: &str) {
    let mut second = BackupFixture::new();
    second.url = first.url.clone();
    second.start(&server.address(), &["--flush-interval=20s"]);
    assert_eq!(second.wait_for_exit().code(), Some(1));
    assert!(second.log().contains(text) && second.log().contains("--replaces-cluster="));
}

#[test]
fn second_cluster_is_refused_whether_or_not_the_first_backup_runs() {
    let (first, second) = (
        Server::subject(&[]),
        Server::subject(&["--initial-cluster-token=other"]),
    );
    let mut backup = BackupFixture::of(&first, &[]);
    assert_refused(&backup, &second, "holds the backup of cluster");
    backup.wait_for_revision(put(&first, "key", "value"));
    backup.stop();
    assert_refused(&backup, &second, "holds the backup of cluster");
    assert_eq!(backup.ranges(), [(1, 2)]);
}

#[test]
fn cluster_with_the_same_id_does_not_stop_a_running_backup() {
    let mut servers = [(); 2].map(|()| Server::prepare(Program::Ringd, &[]));
    let mut backup = BackupFixture::new();
    support::bump::save(&Server::subject(&[]), &backup.path("restored.db"));
    for (server, value) in servers.iter_mut().zip(["first", "second"]) {
        backup.restore_into(server);
        put(server, "key", value);
    }
    let [first, second] = &servers;
    assert_eq!(cluster_id(first), cluster_id(second));
    backup.start(&first.address(), &[]);
    backup.wait_for_revision(2);
    assert_refused(&backup, second, "with the same ID");
    backup.wait_for_revision(put(first, "key", "later"));
    assert_eq!(backup.ranges(), [(2, 3)]);
}

#[test]
fn timelines_of_another_cluster_expire_only_while_it_is_named() {
    let (first, second) = (
        Server::subject(&[]),
        Server::subject(&["--initial-cluster-token=other"]),
    );
    let mut backup = BackupFixture::of(&first, &[]);
    backup.wait_for_revision(put(&first, "key", "value"));
    backup.stop();
    let flag = replaces(&first);
    backup.start(&second.address(), &[&flag]);
    wait::until("the second timeline", || backup.ranges().len() == 2);
    backup.stop();

    let short = ["--retention=1s", "--timeline-retention=1s", "--full-interval=500ms"];
    backup.start(&second.address(), &short);
    let is_new = |path: &std::path::PathBuf| path.to_string_lossy().contains("/000002-");
    let full = backup.objects("full").into_iter().find(is_new).unwrap();
    wait::until("the removal", || !full.exists());
    backup.wait_for_log("keeping another cluster's timelines");
    backup.stop();
    assert_eq!(
        contents(&backup.serve(Program::Ringd, &["--timeline=1"])),
        ["key=value"]
    );
    backup.start(&second.address(), &[&short[..], &[&flag]].concat());
    wait::until("the expiry", || backup.timelines().len() == 1);
}

#[test]
fn restored_cluster_takes_over_only_after_the_timeline_that_it_names() {
    let production = Server::subject(&["--initial-cluster-token=production"]);
    let mut backup = BackupFixture::of(&production, &[]);
    backup.wait_for_revision(put(&production, "key", "production"));
    backup.stop();
    let restored = backup.serve(Program::Ringd, &[]);
    let last = put(&restored, "key", "restored");
    let flag = format!("--replaces-timeline={}", backup.timelines()[0]["id"].as_str().unwrap());

    // The real backup has been down for ten minutes. The chart of 0.5.0 sets this variable in a rehearsal too.
    let mut other = BackupFixture::new();
    other.url = backup.url.clone();
    (other.environment).push(("RINGCTL_ADOPT_ABANDONED_BACKUP", "true".into()));
    other.environment.extend(clock::environment(other.scratch.path()));
    clock::set_offset(other.scratch.path(), 600);
    other.start(&restored.address(), &[]);
    other.wait_for_log("holds the backup of cluster");
    assert_eq!(other.wait_for_exit().code(), Some(1));
    assert_eq!(contents(&backup.serve(Program::Ringd, &[])), ["key=production"]);

    // The flag may stay after the takeover.
    for _ in 0..2 {
        backup.start(&restored.address(), &[&flag]);
        wait::until("the backup is ready", || backup.get("/readyz") == "ok\n");
        backup.wait_for_revision(last);
        backup.stop();
    }
    assert_eq!(contents(&backup.serve(Program::Ringd, &[])), ["key=restored"]);

    // It does not let a cluster with a copy of these settings take over again.
    other.start(&production.address(), &[&flag]);
    assert_eq!(other.wait_for_exit().code(), Some(1));
    assert_eq!(backup.timelines().len(), 2);
}
