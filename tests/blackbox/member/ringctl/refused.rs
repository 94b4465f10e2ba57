//! Invalid backups and targets are rejected with a message, and leave no files behind.

use super::{backup, command, refuses, ringctl, text};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};
use support::server::Program;

fn expect_restore_fails(file: &Path, flags: &[&str], expected: &[&str]) {
    let (bytes, parent) = (fs::read(file).expect("the file"), file.parent().expect("a parent"));
    let target = parent.join("refused");
    let arguments = [
        ["snapshot", "restore", text(file), "--data-dir", text(&target)].as_slice(),
        flags,
    ]
    .concat();
    refuses(&arguments, 1, expected);
    assert!(fs::read(file).expect("the file") == bytes, "the backup has changed");
    let left = fs::read_dir(parent).expect("the directory").flatten();
    let left: Vec<_> = left
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("refused"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn corrupt_and_foreign_backups_are_refused() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = backup(Program::Reference, directory.path());
    let valid = fs::read(&backup).expect("the backup");
    let file = directory.path().join("file");
    let skip = ["--skip-hash-check"];
    let check = |bytes: &[u8], flags: &[&str], expected: &[&str]| {
        fs::write(&file, bytes).expect("a file");
        expect_restore_fails(&file, flags, expected);
    };
    // A database copied from a data directory has no trailing hash, and neither has a truncated backup.
    let unhashed = &valid[..valid.len() - 32];
    check(unhashed, &[], &["missing hash", "--skip-hash-check"]);
    check(&valid[..valid.len() / 2], &[], &["missing hash", "copy it again"]);
    check(
        &valid[..valid.len() / 2],
        &skip,
        &["is truncated", "copy or send it again"],
    );
    check(b"", &[], &["missing hash"]);
    check(b"", &skip, &["not a bbolt file"]);
    check(&[b'x'; 100_000], &skip, &["not a bbolt file"]);
    check(b"ringd data directory\n", &skip, &["not a bbolt file"]);
    for offset in (0..valid.len()).step_by(valid.len() / 40) {
        let mut flipped = valid.clone();
        flipped[offset] ^= 1 << (offset % 8);
        check(&flipped, &[], &["expected sha256", "take another copy"]);
        // Without the hash check a flipped bit in a value goes unnoticed, but nothing may panic.
        let ended = command(&["dump-db", text(&file)]).output().expect("ringctl");
        assert!(matches!(ended.status.code(), Some(0 | 1)), "{ended:?} at {offset}");
    }
}

#[test]
fn a_target_that_is_in_use_is_refused() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = backup(Program::Reference, directory.path());
    let at = |name: &str| directory.path().join(name);
    let restore = ["snapshot", "restore", text(&backup), "--data-dir"];
    refuses(&["snapshot", "status"], 128, &["FILE"]);
    refuses(&["hashkv", text(&backup), "--write-out=xml"], 4, &["xml"]);
    let check = |name: &str, flags: &[&str], code, expected: &[&str]| {
        refuses(&[&restore[..], &[text(&at(name))], flags].concat(), code, expected);
    };
    fs::create_dir(at("full")).expect("a directory");
    fs::write(at("full/file"), "x").expect("a file");
    check("full", &[], 1, &["not empty", "--data-dir"]);
    check("full/file", &[], 1, &["not empty"]);
    check("new", &["--wal-dir", text(&at("full"))], 1, &["wal-dir exists"]);
    let unnamed = "--initial-cluster does not name this member";
    check("new", &["--name=other"], 1, &[unnamed]);
    check("new", &["--bump-revision=5"], 128, &["--mark-compacted required"]);
    check("new", &["--mark-compacted"], 128, &["--mark-compacted required"]);
    let beyond = ["--bump-revision=9223372036854775807", "--mark-compacted"];
    check("new", &beyond, 1, &["the bumped revision is too large"]);
    assert!(!at("new").exists());
    assert_eq!(fs::read_dir(at("full")).expect("a directory").count(), 1);
    // An existing empty directory, such as a mounted volume, is accepted, and so is a separate WAL directory.
    fs::create_dir(at("empty")).expect("a directory");
    let wal = format!("--wal-dir={}", text(&at("log")));
    ringctl(&[&restore[..], &[text(&at("empty")), &wal]].concat());
    ringctl(&["verify", "--data-dir", text(&at("empty")), &wal]);
}

/// A killed restore leaves either a complete target or none, and does not obstruct the next attempt.
#[test]
fn a_restore_that_is_killed_leaves_all_or_nothing() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = backup(Program::Reference, directory.path());
    let target = directory.path().join("data");
    let arguments = ["snapshot", "restore", text(&backup), "--data-dir", text(&target)];
    let stages = [
        "data.restoring",
        "data.restoring/member/snap/db",
        "data.restoring/member/wal",
    ];
    for stage in stages {
        let mut child = command(&arguments).spawn().expect("ringctl starts");
        let until = Instant::now() + Duration::from_secs(60);
        while !directory.path().join(stage).exists() && !target.exists() {
            assert!(Instant::now() < until, "the restore did not reach {stage}");
            std::thread::yield_now();
        }
        child.kill().expect("kill a child");
        child.wait().expect("wait for a child");
        if target.exists() {
            ringctl(&["verify", "--data-dir", text(&target)]);
            fs::remove_dir_all(&target).expect("the directory is removed");
        }
    }
    ringctl(&arguments);
    ringctl(&["verify", "--data-dir", text(&target)]);
    assert!(!directory.path().join("data.restoring").exists());
}
