//! When the cluster's history no longer continues the backup, the backup starts a separate history: a new timeline.

use super::harness::*;
use ringd_client::proto::CompactionRequest;
use support::server::{Program, Server};
use support::wait;

#[test]
fn compaction_that_overtakes_the_backup_leaves_a_reported_gap() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    backup.wait_for_revision(put(&server, "key", "2"));
    assert_eq!(backup.metric("break_age_seconds"), f64::INFINITY);
    backup.stop();
    let [_, revision, last] = ["3", "4", "5"].map(|value| put(&server, "key", value));
    let physical = true;
    call(&server, CompactionRequest { revision, physical });
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(last);

    assert!(
        backup
            .log()
            .contains("the cluster was compacted at revision 4, after 2")
    );
    assert_eq!(backup.metric("timeline_breaks_total"), 1.0);
    // A counter that is 1 at its first scrape shows no increase, and a restart resets it.
    backup.stop();
    backup.start(&server.address(), &[]);
    backup.wait_for_now();
    assert!(backup.metric("break_age_seconds") < 3600.0);
    assert_eq!(backup.ranges(), [(1, 2), (5, 5)]);
    assert_fails(
        backup.restore(&["--to-revision=3"]),
        &["the last restorable moment before it is revision 2 at"],
    );
    assert_same_history(&server, &backup.serve(Program::Ringd, &[]), last);
}

#[test]
fn restored_cluster_with_the_same_id_and_a_higher_revision_gets_its_own_timeline() {
    let mut server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    let [_, last] = ["common", "old"].map(|value| put(&server, "key", value));
    backup.wait_for_revision(last);
    backup.stop();
    assert_succeeds(backup.restore(&["--to-revision=2"]));
    server.kill();
    backup.restore_into(&mut server);
    let [_, last] = ["new", "newer"].map(|value| put(&server, "key", value));
    backup.start(&server.address(), &[]);
    backup.wait_for_log("revision 3 differs from the stored one");
    backup.wait_for_revision(last);
    assert_eq!(backup.ranges(), [(1, 3), (4, 4)]);
    assert_eq!(
        contents(&backup.serve(Program::Ringd, &["--to-revision=3"])),
        ["key=old"]
    );

    // Restore the server to an older revision again, this time while the backup process is running.
    assert_succeeds(backup.restore(&["--to-revision=2"]));
    server.kill();
    backup.restore_into(&mut server);
    backup.wait_for_log("the revision went back from 4 to 2");
    wait::until("the third timeline", || backup.ranges().len() == 3);
    put(&server, "key", "third");
    backup.wait_for_now();
    assert_fails(
        backup.restore(&["--to-revision=3"]),
        &["several timelines", "--timeline"],
    );
    for (timeline, expected) in [("--timeline=1", "key=old"), ("--timeline=3", "key=third")] {
        assert_eq!(
            contents(&backup.serve(Program::Ringd, &["--to-revision=3", timeline])),
            [expected]
        );
    }
}

#[test]
fn different_cluster_gets_its_own_timeline() {
    let (first, second) = (
        Server::subject(&[]),
        Server::subject(&["--initial-cluster-token=other"]),
    );
    let mut backup = BackupFixture::of(&first, &[]);
    backup.stop();
    let revision = put(&second, "key", "other");
    backup.start(&second.address(), &[&super::second_cluster::replaces(&first)]);
    backup.wait_for_revision(revision);
    assert!(backup.log().contains("the cluster ID changed"));
    assert_eq!(backup.ranges(), [(1, 1), (2, 2)]);
}
