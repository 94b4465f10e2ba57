//! Backup targets that fail, are shared by two backup processes, or have expired objects.

use super::encryption::{RECIPIENT, SAMPLE};
use super::harness::*;
use std::fs;
use std::path::Path;
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{incompressible, wait};

#[test]
fn unavailable_target_is_retried_with_a_bounded_queue() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &[]);
    fs::rename(&backup.url, backup.path("away")).unwrap();
    backup.wait_for_metric("target_errors_total", 1.0);
    assert_eq!(backup.metric("target_up"), 0.0);
    let mut revision = 0;
    while !backup.log().contains("closing the watch") {
        assert!(revision < 150, "the queue has no bound");
        revision = put(&server, "large", incompressible(revision, 1 << 20));
        // Wait until the backup has queued each revision, so that the size of its queue is predictable.
        backup.wait_for_metric("queued_bytes", ((revision - 2).min(60) << 20) as f64);
    }
    let queued = backup.metric("queued_bytes");
    let last = put(&server, "large", "after the watch was closed");
    backup.wait_for_metric("target_errors_total", backup.metric("target_errors_total") + 1.0);
    assert_eq!(
        (backup.metric("queued_bytes"), backup.metric("revision")),
        (queued, 1.0)
    );

    fs::rename(backup.path("away"), &backup.url).unwrap();
    backup.wait_for_revision(last);
    assert_eq!((backup.metric("target_up"), backup.metric("queued_bytes")), (1.0, 0.0));
    assert_eq!(backup.ranges(), [(1, last)]);
    assert_succeeds(backup.run("verify", &[]));
}

#[test]
fn second_process_takes_over_and_the_first_exits() {
    let server = Server::subject(&[]);
    let mut first = BackupFixture::of(&server, &[]);
    let mut second = BackupFixture::new();
    second.url = first.url.clone();
    second.start(&server.address(), &[]);
    wait::until("the takeover", || {
        put(&server, "key", "during the takeover");
        first.log().contains("took over")
    });
    assert_eq!(first.wait_for_exit().code(), Some(1));
    let last = put(&server, "key", "after the takeover");
    second.wait_for_revision(last);
    assert_eq!(second.ranges(), [(1, last)]);
    assert_same_history(&server, &second.serve(Program::Ringd, &[]), last);
}

#[test]
fn retention_removes_old_objects_and_keeps_every_moment_within_it() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    backup.stop();
    let foreign = Path::new(&backup.url).join("notes.txt");
    fs::write(&foreign, "not an object").unwrap();
    // A foreign entry that cannot even be examined.
    let link = backup.objects("full")[0].with_file_name("loop");
    std::os::unix::fs::symlink(&link, &link).unwrap();
    // The recipient starts a second timeline.
    let flags = ["--retention=3s", "--full-interval=1s", "--recipient", RECIPIENT];
    backup.start(&server.address(), &flags);
    backup.wait_for_revision(1);
    let first = backup.objects("full").pop().unwrap();
    wait::until("the removal", || {
        put(&server, "key", "value");
        !first.exists() && backup.timelines().len() == 1
    });
    backup.stop();

    assert!(foreign.exists());
    assert_succeeds(backup.run("verify", &[]));
    let [(oldest, _)] = backup.ranges()[..] else {
        panic!("{:?}", backup.ranges())
    };
    let identity = format!("--identity={SAMPLE}/identity.txt");
    assert_same_history(
        &server,
        &backup.serve(Program::Ringd, &["--to-revision", &oldest.to_string(), &identity]),
        oldest,
    );
    assert_succeeds(backup.restore(&["--to-revision", &(oldest + 1).to_string(), &identity]));
}

/// Takes all free space of a file system, with a file in `directory`.
fn fill(directory: &Path) {
    let open = fs::File::options()
        .create(true)
        .append(true)
        .open(directory.join("filler"));
    let error = std::io::copy(&mut std::io::repeat(1), &mut open.unwrap()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}

/// A backup with two full backups of 1 MB on `mount`. Its process is stopped.
fn backup_with_two_fulls(server: &Server, mount: &MountedFileSystem) -> BackupFixture {
    put(server, "large", incompressible(1, 1 << 20));
    let mut backup = BackupFixture::new();
    backup.url = mount.path().display().to_string();
    backup.start(&server.address(), &["--full-interval=1s"]);
    backup.wait_for_metric("full_backups_total", 2.0);
    backup.stop();
    backup
}

#[test]
fn restart_with_a_shorter_retention_frees_a_full_target() {
    let Some(mount) = MountedFileSystem::tmpfs(32 << 20) else {
        return;
    };
    let server = Server::subject(&[]);
    let mut backup = backup_with_two_fulls(&server, &mount);
    fill(&mount.path());
    backup.start(&server.address(), &["--retention=1ms"]);
    backup.wait_for_revision(put(&server, "key", "value"));
    backup.stop();
    assert_eq!(backup.objects("full").len(), 1);
    assert_succeeds(backup.run("verify", &[]));
}

#[test]
fn retention_continues_while_a_full_backup_waits_for_space() {
    let Some(mount) = MountedFileSystem::tmpfs(32 << 20) else {
        return;
    };
    let server = Server::subject(&[]);
    let mut backup = backup_with_two_fulls(&server, &mount);
    let first = backup.objects("full").remove(0);
    // Leave space for segments, but not for another full backup.
    fs::write(mount.path().join("reserve"), vec![1; 256 << 10]).unwrap();
    fill(&mount.path());
    fs::remove_file(mount.path().join("reserve")).unwrap();
    backup.start(&server.address(), &["--retention=6s", "--full-interval=10ms"]);
    backup.wait_for_metric("full_backups_total", 1.0);
    assert!(!first.exists());
}

#[test]
fn invalid_settings_are_named() {
    let backup = BackupFixture::new();
    let run = |flags: &[&str]| backup.run("run", &[&["--endpoints=unix:///nonexistent/socket"], flags].concat());
    assert_fails(run(&["--retention=week"]), &["invalid --retention"]);
    assert_fails(run(&["--flush-interval=0s"]), &["invalid --flush-interval"]);
    assert_fails(run(&["--recipient=age1x"]), &["invalid recipient"]);
    assert_fails(run(&["--recipients-file=/dev/null"]), &["has no keys"]);
    assert_fails(run(&["--spool-dir=/nonexistent"]), &["/nonexistent", "--spool-dir"]);
    assert_fails(backup.run("list", &[]), &["failed to list", &backup.url]);
    assert_fails(
        backup.restore(&["--to-revision=1", "--to-time=1m ago"]),
        &["cannot be combined"],
    );
    assert_fails(run(&["--retention=1M"]), &["invalid --retention", "ambiguous"]);
    let in_scratch = |words: &[&str]| output(ringctl(words).current_dir(backup.scratch.path()));
    assert_fails(
        in_scratch(&["backup", "restore", "x", "--output=-"]),
        &["standard output"],
    );
    for url in ["other://x", "s3:/bucket/x", "S3:bucket", "file:/x", "~/x", "a\nb", " "] {
        assert_fails(in_scratch(&["backup", "list", url]), &["invalid backup URL"]);
    }
}
