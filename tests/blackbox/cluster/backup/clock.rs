//! The wall clock of the backup process steps, and times are spelled as other tools print them.

use super::harness::*;
use std::process::Command;
use support::server::Server;
use support::{clock, wait};

const DAY: i64 = 86_400;

/// Starts a backup of `server` whose wall clock `set_clock` controls.
fn backup_with_clock(server: &Server, flags: &[&str]) -> BackupFixture {
    let mut backup = BackupFixture::new();
    backup.environment.extend(clock::environment(backup.scratch.path()));
    backup.start(&server.address(), flags);
    backup.wait_for_revision(1);
    backup
}

fn set_clock(backup: &BackupFixture, offset: i64) {
    clock::set_offset(backup.scratch.path(), offset);
}

/// Writes the key, and returns a time at which the backup had that write.
fn write_and_wait(server: &Server, backup: &BackupFixture, value: &str) -> String {
    backup.wait_for_revision(put(server, "key", value));
    backup.wait_for_now()
}

#[track_caller]
fn assert_restores(backup: &BackupFixture, time: &str, revision: i64) {
    let restored = assert_succeeds(backup.restore(&["--to-time", time]));
    let expected = format!("Restored revision {revision} ");
    assert!(restored.out.starts_with(&expected), "{time}: {restored:?}");
}

fn date(zone: &str, arguments: &[&str]) -> String {
    let mut command = Command::new("date");
    command.env("TZ", zone).env("LC_ALL", "C").args(arguments);
    assert_succeeds(output(&mut command)).out
}

#[test]
fn times_recover_after_the_clock_was_briefly_wrong_either_way() {
    for offset in [DAY, -DAY] {
        let mut server = Server::subject(&[]);
        let mut backup = backup_with_clock(&server, &[]);
        let before = write_and_wait(&server, &backup, "2");
        set_clock(&backup, offset);
        backup.wait_for_revision(put(&server, "key", "3"));
        set_clock(&backup, 0);
        let after = write_and_wait(&server, &backup, "4");
        backup.kill();
        backup.start(&server.address(), &[]);
        let restarted = write_and_wait(&server, &backup, "5");
        write_and_wait(&server, &backup, "6");

        for (time, revision) in [(&before, 2), (&after, 4), (&restarted, 5)] {
            assert_restores(&backup, time, revision);
        }
        let revert = ["revert", "--prefix=*", "--dry-run", "--from", &backup.url];
        let plan = output(ringctl(&revert).args(["--to-time", &after, "--endpoints", &server.address()]));
        assert!(plan.out.contains("1 to update, 0 to delete"), "{plan:?}");
        assert!(assert_succeeds(backup.run("list", &[])).error.contains("clock stepped"));
        server.kill();
        backup.wait_for_metric("age_seconds", 1.0);
    }
}

#[test]
fn time_that_the_clock_showed_twice_or_never_is_refused() {
    let server = Server::subject(&[]);
    let backup = backup_with_clock(&server, &[]);
    let shown_twice = write_and_wait(&server, &backup, "2");
    backup.wait_for_revision(put(&server, "key", "3"));
    let seconds = |arguments: &[&str]| date("UTC", arguments).trim().parse::<i64>().unwrap();
    set_clock(&backup, seconds(&["+%s", "-d", &shown_twice]) - seconds(&["+%s"]) - 6);
    backup.wait_for_revision(put(&server, "key", "4"));
    wait::until("the second pass", || {
        let last = backup.timelines()[0]["ranges"][0]["last"]["time"].clone();
        last.as_str() > Some(&shown_twice)
    });
    assert_fails(
        backup.restore(&["--to-time", &shown_twice]),
        &["ambiguous", "revision 2 of timeline", "--to-revision"],
    );

    set_clock(&backup, DAY);
    backup.wait_for_revision(put(&server, "key", "5"));
    backup.wait_for_now();
    assert_fails(backup.restore(&["--to-time", "1h ago"]), &["never showed this time"]);
}

#[test]
fn clock_that_is_ahead_by_more_than_the_retention_deletes_nothing() {
    let server = Server::subject(&[]);
    let flags = ["--retention=1h", "--full-interval=500ms"];
    let mut backup = backup_with_clock(&server, &flags);
    let time = write_and_wait(&server, &backup, "2");
    backup.wait_for_metric("full_backups_total", backup.metric("full_backups_total") + 2.0);
    backup.kill();
    set_clock(&backup, 30 * DAY);
    // A process applies retention before it takes a full backup.
    backup.start(&server.address(), &flags);
    backup.wait_for_metric("full_backups_total", 1.0);
    backup.stop();
    assert_eq!(backup.ranges(), [(1, 2)]);
    assert_restores(&backup, &time, 2);
}

#[test]
fn times_are_accepted_as_date_postgresql_and_go_print_them() {
    let mut backup = BackupFixture::new();
    backup.url = format!("{}/target", super::encryption::SAMPLE);
    let moment = "--date=2026-12-26T11:07:31Z";
    let (postgresql, go) = ("+%F %T.%6N%:::z", "+%F %T.%N %z %Z m=+0.000012345");
    for zone in ["UTC0", "CET-1", "PST8", "IST-5:30", "CST-8", "<-03>3"] {
        backup.environment = vec![("TZ", zone.to_string())];
        assert_restores(&backup, &date(zone, &[moment]), 5);
        for format in [
            "-R",
            "-Ins",
            "--rfc-3339=ns",
            "+%s",
            "+%a %d %b %Y %r %Z",
            postgresql,
            go,
        ] {
            assert_restores(&backup, &date(zone, &[moment, format]), 5);
        }
    }
    // Singapore has the offset of the Philippines' PST, and New York in summer that of Cuba's CDT.
    for (local, zone) in [("SGT-8", "PST8"), ("EDT4", "CDT5")] {
        backup.environment = vec![("TZ", local.to_string())];
        assert_restores(&backup, &date(zone, &[moment]), 5);
    }
    backup.environment = vec![("TZ", "CET-1".to_string())];
    assert_fails(
        backup.restore(&["--to-time", "Sat Dec 26 16:37:31 IST 2026"]),
        &["several time zones"],
    );
}
