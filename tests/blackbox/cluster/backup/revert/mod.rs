//! Tests of `ringctl revert`, and of what an operator uses to prepare one: `history` and `-w yaml`.

mod flags;
mod key_history;
mod namespace;
mod selection;
mod yaml;

use super::harness::*;
use ringd_client::proto::{CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest, TxnRequest};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::cli::ringctl_path;
use support::cluster::CommandOutput;
use support::server::{Program, Server};

fn command(server: &Server, flags: &[&str]) -> Command {
    let mut command = ringctl(&["revert", "--prefix=/app/", "--include-leased", "--command-timeout=60s"]);
    command.args(["--endpoints", &server.address()]).args(flags);
    command
}

/// ringctl with a command line that is split at spaces.
fn prepared(server: &Server, line: &str) -> Command {
    let mut command = ringctl(&Vec::from_iter(line.split(' ')));
    command.env("ETCDCTL_ENDPOINTS", server.address());
    command.env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    command
}

fn run(server: &Server, line: &str) -> CommandOutput {
    output(&mut prepared(server, line))
}

#[track_caller]
fn printed(server: &Server, line: &str) -> String {
    assert_succeeds(run(server, line)).out
}

#[track_caller]
fn assert_contains(text: &str, expected: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "{part:?} is missing:\n{text}");
    }
}

fn delete(server: &Server, prefix: &str) -> i64 {
    call(server, DeleteRangeRequest::prefix(prefix)).revision()
}

fn revert(server: &Server, flags: &[&str]) -> CommandOutput {
    output(&mut command(server, flags))
}

#[test]
fn revert_shows_its_plan_and_changes_only_the_prefix() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &["--max-txn-ops=3"]);
        grant(&server, 1, 1000);
        grant(&server, 2, 1000);
        put(&server, "/app/same", "1");
        put(&server, "/app/changed", "1");
        put_leased(&server, "/app/deleted", "1", 1);
        let goal = format!("--to-revision={}", put_leased(&server, "/app/expired", "1", 2));
        for key in ["/app/changed", "/app/new\n", "/apple"] {
            put(&server, key, "2");
        }
        call(&server, DeleteRangeRequest::key("/app/deleted"));
        call(&server, LeaseRevokeRequest { id: 2 });
        let before = listing(&server, 0);

        let plan = assert_succeeds(revert(&server, &[&goal, "--dry-run"])).out;
        let keys = [
            "update \"/app/changed\"",
            "create \"/app/deleted\"",
            "delete \"/app/new\\n\"",
        ];
        assert_eq!(
            plan.lines().take(4).collect::<Vec<_>>(),
            [&keys[..], &["skip   \"/app/expired\""]].concat()
        );
        assert_fails(revert(&server, &[&goal]), &["nothing was changed"]);
        assert_eq!(listing(&server, 0), before);

        assert_succeeds(revert(&server, &[&goal, "--yes"]));
        assert_eq!(
            contents(&server),
            ["/app/changed=1", "/app/deleted=1", "/app/same=1", "/apple=2"]
        );
        let after = listing(&server, 0);
        assert_eq!((after[1].lease, after[2].mod_revision), (1, 2));
        assert!(
            assert_succeeds(revert(&server, &[&goal]))
                .out
                .contains("Nothing to change")
        );
        assert_succeeds(revert(&server, &[&goal, "--yes", "--detach-expired"]));
        assert_eq!(contents(&server)[2], "/app/expired=1");
    }
}

#[test]
fn each_key_gets_its_own_revision_at_a_limited_rate() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        let fill = |numbers: std::ops::Range<u32>, value: &str| {
            let puts = numbers.map(|number| PutRequest::new(format!("/app/{number:03}"), value));
            call(&server, puts.fold(TxnRequest::new(), |request, put| request.then(put))).revision()
        };
        let goal = format!("--to-revision={}", fill(0..80, "old"));
        let expected = contents(&server);
        // Each time, 40 keys are to be created, 40 updated and 40 deleted. The first ten are written at once.
        for (flags, least_millis) in [(&[][..], 550), (&["--rate=55"], 2000)] {
            delete(&server, "/app/");
            let before = fill(40..120, "new");
            let started = Instant::now();
            assert_succeeds(revert(&server, &[&[&goal, "--yes"], flags].concat()));
            let elapsed = started.elapsed();
            assert_eq!(contents(&server), expected);
            let revisions = BTreeSet::from_iter(listing(&server, 0).iter().map(|pair| pair.mod_revision));
            assert_eq!((revisions.len(), revisions.last()), (80, Some(&(before + 120))));
            assert!(elapsed >= Duration::from_millis(least_millis), "{elapsed:?}");
        }
    }
}

#[test]
fn empty_prefix_of_a_script_does_not_revert_all_keys() {
    let server = Server::subject(&[]);
    put(&server, "plain", "1");
    put(&server, "/app/a", "1");
    let result = run(&server, "revert --prefix= --to-revision=1 --yes");
    assert_fails(result, &["--prefix is empty"]);
    assert_eq!(contents(&server).len(), 2);
    printed(&server, "revert --prefix=* --to-revision=1 --yes");
    assert_eq!(contents(&server).len(), 0);
}

#[test]
fn write_after_the_plan_is_kept() {
    for program in [Program::Ringd, Program::Reference] {
        write_during_the_confirmation(Server::start(program, &[]));
    }
}

fn write_during_the_confirmation(server: Server) {
    let [.., goal] = ["/app/a", "/app/a2", "/app/b", "/app/c"].map(|key| put(&server, key, "old"));
    call(&server, DeleteRangeRequest::range("/app/a", "/app/c"));
    put(&server, "/app/c", "bad");
    put(&server, "/app/d", "bad");
    let result = revert_with_pause(&server, goal, || {
        for key in ["/app/a2", "/app/b", "/app/c", "/app/d"] {
            put(&server, key, "newer");
        }
        call(&server, DeleteRangeRequest::key("/app/a2"));
    });
    assert_eq!(result.code, Some(1));
    let report = result.out;
    assert!(
        report.contains("kept   \"/app/b\"") && report.contains("Reverted 1 of 5 keys"),
        "{report}"
    );
    assert_eq!(
        contents(&server),
        ["/app/a=old", "/app/b=newer", "/app/c=newer", "/app/d=newer"]
    );
}

/// Runs a revert, and calls `meanwhile` while it waits for the confirmation.
fn revert_with_pause(server: &Server, goal: i64, meanwhile: impl FnOnce()) -> CommandOutput {
    confirm_after(command(server, &["--to-revision", &goal.to_string()]), meanwhile)
}

fn confirm_after(mut command: Command, meanwhile: impl FnOnce()) -> CommandOutput {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut process = command.spawn().unwrap();
    let mut shown = BufReader::new(process.stdout.take().unwrap());
    shown.read_until(b'?', &mut Vec::new()).unwrap();
    meanwhile();
    process.stdin.take().unwrap().write_all(b"Y\r\n").unwrap();
    let mut out = String::new();
    shown.read_to_string(&mut out).unwrap();
    let output = process.wait_with_output().unwrap();
    let (error, code) = (String::from_utf8_lossy(&output.stderr).into(), output.status.code());
    CommandOutput { out, error, code }
}

#[test]
fn key_that_the_cluster_rejects_is_named_and_the_others_are_reverted() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &["--max-request-bytes=10000"]);
        grant(&server, 1, 1000);
        put(&server, "/app/a", "1");
        // Fits into a put, but not into a transaction.
        put(&server, "/app/large", [b'x'; 9960]);
        put_leased(&server, "/app/leased", "1", 1);
        put_leased(&server, "/app/leased too", "1", 1);
        let goal = put(&server, "/app/z", "1");
        call(&server, DeleteRangeRequest::prefix("/app/"));
        let result = revert_with_pause(&server, goal, || {
            call(&server, LeaseRevokeRequest { id: 1 });
        });
        for line in [
            "failed \"/app/large\": etcdserver: request is too large",
            "failed \"/app/leased too\": etcdserver: requested lease not found",
            "Reverted 2 of 5 keys",
        ] {
            assert!(result.out.contains(line), "{result:?}");
        }
        assert_fails(result, &["rejected: 3"]);
        assert_eq!(contents(&server), ["/app/a=1", "/app/z=1"]);
    }
}

#[test]
fn revert_under_a_full_quota_frees_space_first() {
    let server = Server::subject(&[]);
    let fill = |prefix: &str, length: usize| {
        for hundred in 0..3 {
            let puts =
                (0..100).map(|number| PutRequest::new(format!("{prefix}{hundred}{number:02}"), "v".repeat(length)));
            call(&server, puts.fold(TxnRequest::new(), |request, put| request.then(put)));
        }
    };
    fill("/app/keys/a", 1);
    fill("/app/bytes/a", 3000);
    fill("/app/bytes/z", 1);
    let goal = format!("--to-revision={}", put(&server, "/other", ""));
    let expected = contents(&server);
    delete(&server, "/app/");
    fill("/app/keys/z", 1);
    fill("/app/bytes/z", 3000);
    printed(&server, "quota set /app/keys/ --keys 300");
    printed(&server, "quota set /app/bytes/ --bytes 1MB");
    assert_succeeds(revert(&server, &[&goal, "--yes"]));
    assert!(contents(&server) == expected);

    delete(&server, "/app/keys/");
    printed(&server, "quota set /app/keys/ --keys 298");
    let result = revert(&server, &[&goal, "--yes"]);
    assert_contains(&result.out, &["its quota of 298 keys", "Reverted 298 of 300"]);
    assert!(!result.error.contains("again"), "{result:?}");
    assert_fails(result, &["rejected: 2"]);
}

#[test]
fn revert_that_a_compaction_interrupts_names_the_revision_for_the_next_attempt() {
    let server = Server::subject(&[]);
    let goal = put(&server, "/app/a", "1");
    call(&server, DeleteRangeRequest::prefix("/app/"));
    let result = revert_with_pause(&server, goal, || {
        let (revision, physical) = (put(&server, "/other", "1"), true);
        call(&server, CompactionRequest { revision, physical });
    });
    assert_fails(result, &["compacted", "again with --to-revision 2"]);
}

#[test]
fn revert_from_the_backup_of_another_cluster_needs_more_than_yes() {
    let (server, other) = (
        Server::subject(&[]),
        Server::subject(&["--initial-cluster-token=other"]),
    );
    let backup = BackupFixture::of(&server, &[]);
    let flags = ["--from", &backup.url, "--to-revision=1"];
    assert_eq!(assert_succeeds(revert(&server, &flags)).error, "");
    let warning = assert_succeeds(revert(&other, &flags)).error;
    assert!(warning.contains("the backup is of cluster"), "{warning}");

    put(&other, "/app/a", "1");
    let confirmed = [&flags[..], &["--yes"]].concat();
    assert_fails(revert(&other, &confirmed), &["--allow-other-cluster"]);
    assert_eq!(contents(&other), ["/app/a=1"]);
    assert_succeeds(revert(&other, &[&confirmed[..], &["--allow-other-cluster"]].concat()));
    assert_eq!(contents(&other).len(), 0);
}

#[test]
fn compacted_state_is_reverted_from_a_backup_by_time() {
    let server = Server::subject(&[]);
    put(&server, "/app/in the full backup", "1");
    let backup = BackupFixture::of(&server, &[]);
    for index in 0..120 {
        put(&server, &format!("/app/{index}"), index.to_string());
    }
    backup.wait_for_revision(put(&server, "/other", "1"));
    let (time, expected) = (backup.wait_for_now(), contents(&server));
    let (revision, physical) = (call(&server, DeleteRangeRequest::prefix("/app/")).revision(), true);
    call(&server, CompactionRequest { revision, physical });

    assert_fails(revert(&server, &["--to-revision=2"]), &["compacted", "--from URL"]);
    assert_fails(revert(&server, &["--to-time", &time]), &["needs --from"]);
    let reverted = assert_succeeds(revert(&server, &["--from", &backup.url, "--to-time", &time, "-y"]));
    assert!(reverted.out.contains("121 to create"), "{reverted:?}");
    assert_eq!(contents(&server), expected);
}

#[test]
fn new_commands_are_absent_from_etcds_tools_and_keep_abbreviations() {
    let directory = support::TestDirectory::create().unwrap();
    for name in ["etcdctl", "etcdutl"] {
        let link = directory.path().join(name);
        std::os::unix::fs::symlink(ringctl_path(), &link).unwrap();
        for command in ["backup", "history", "revert"] {
            assert_fails(output(Command::new(&link).arg(command)), &[command, "command"]);
            assert!(
                !output(Command::new(&link).arg("--help"))
                    .out
                    .contains(&format!("  {command} "))
            );
        }
    }
    let help = |word| assert_succeeds(output(&mut ringctl(&[word, "--help"]))).out;
    assert_eq!(help("r"), help("role"));
}
