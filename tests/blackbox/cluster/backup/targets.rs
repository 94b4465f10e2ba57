//! Backup targets that fail, are shared by two backup processes, or have expired objects.

use super::harness::*;
use crate::support::incompressible;
use crate::support::server::{Program, Server};
use std::fs;

#[test]
fn unavailable_target_is_retried_with_a_bounded_queue() {
    let server = Server::subject(&[]);
    let backup = Backup::of(&server, &[]);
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
    let mut first = Backup::of(&server, &[]);
    let mut second = Backup::new();
    second.url = first.url.clone();
    second.start(&server.address(), &[]);
    wait_for("the takeover", || {
        put(&server, "key", "during the takeover");
        first.log().contains("took over").then_some(())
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
    let mut backup = Backup::of(&server, &["--recipient", super::encryption::RECIPIENT]);
    backup.stop();
    let foreign = std::path::Path::new(&backup.url).join("notes.txt");
    fs::write(&foreign, "not an object").unwrap();
    backup.start(&server.address(), &["--retention=3s", "--full-interval=1s"]);
    backup.wait_for_revision(1);
    let first = backup.objects("full").pop().unwrap();
    wait_for("the removal", || {
        put(&server, "key", "value");
        (!first.exists() && backup.timelines().len() == 1).then_some(())
    });
    backup.stop();

    assert!(foreign.exists());
    assert_succeeds(backup.run("verify", &[]));
    let [(oldest, _)] = backup.ranges()[..] else {
        panic!("{:?}", backup.ranges())
    };
    assert_same_history(
        &server,
        &backup.serve(Program::Ringd, &["--to-revision", &oldest.to_string()]),
        oldest,
    );
    assert_succeeds(backup.restore(&["--to-revision", &(oldest + 1).to_string()]));
}

#[test]
fn invalid_settings_are_named() {
    let backup = Backup::new();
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
    assert_fails(
        output(&mut ringctl(&["backup", "list", "other://x"])),
        &["invalid backup URL"],
    );
}
