//! Missing, truncated and corrupt backup objects are named in the error, and never skipped.

use super::harness::*;
use std::fs;
use std::path::Path;
use support::server::{Program, Server};

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

fn flipped(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let offset = bytes.len() - 20;
    bytes[offset] ^= 1;
    bytes
}

#[test]
fn damaged_segment_is_named_with_the_last_restorable_moment() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    for value in ["2", "3", "4"] {
        backup.wait_for_revision(put(&server, "key", value));
    }
    backup.stop();
    let [middle, last] = &[3, 4].map(|revision| backup.segment_with(revision));
    for (segment, restorable) in [(middle, 2), (last, 3)] {
        let (bytes, moment) = (
            fs::read(segment).unwrap(),
            format!("before it is revision {restorable} at"),
        );
        let assert_named = |texts: [&str; 2]| {
            let texts = [texts[0], texts[1], &moment];
            assert_fails(backup.run("verify", &[]), &texts);
            assert_fails(backup.restore(&["--to-revision=4"]), &texts);
            assert_fails(backup.restore(&[]), &texts);
            assert!(!backup.path("restored.db").exists());
            assert_succeeds(backup.restore(&["--to-revision", &restorable.to_string()]));
            fs::remove_file(backup.path("restored.db")).unwrap();
        };
        fs::write(segment, &bytes[..bytes.len() / 2]).unwrap();
        assert_named([name(segment), "is truncated"]);
        fs::write(segment, flipped(&bytes)).unwrap();
        assert_named([name(segment), "is corrupt"]);
        fs::remove_file(segment).unwrap();
        assert_named([&name(segment)[..13], "is missing"]);
        assert_fails(backup.run("list", &[]), &["is missing"]);
        // Reading a directory fails, as reading a bad sector does.
        fs::create_dir_all(segment.join("not empty")).unwrap();
        assert_named([name(segment), "is unreadable"]);
        fs::remove_dir_all(segment).unwrap();
        fs::write(segment, bytes).unwrap();
    }
    assert_succeeds(backup.run("verify", &[]));

    // Without the backup's heads, nothing shows that the last segment is missing.
    let head = last.with_file_name("heads");
    let later = Vec::from_iter(backup.objects("segment").into_iter().filter(|segment| segment >= last));
    let moves = Vec::from_iter(later.iter().chain([&head]).map(|path| (path, backup.path(name(path)))));
    moves.iter().for_each(|(path, away)| fs::rename(path, away).unwrap());
    let warning = assert_succeeds(backup.restore(&[])).error;
    assert!(warning.contains("later than 3"), "{warning}");
    moves.iter().for_each(|(path, away)| fs::rename(away, path).unwrap());

    // The next backup process takes a full backup after the gap in the history.
    fs::remove_file(middle).unwrap();
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(4);
    assert_eq!(backup.ranges(), [(1, 2), (4, 4)]);
}

#[test]
fn damaged_full_backup_is_replaced_by_an_older_one() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &["--full-interval=500ms"]);
    let revision = put(&server, "key", "value");
    backup.wait_for_metric("full_backups_total", 2.0);
    backup.wait_for_revision(revision);
    backup.stop();
    let fulls = backup.objects("full");
    for full in &fulls[1..] {
        fs::write(full, flipped(&fs::read(full).unwrap())).unwrap();
    }
    assert_fails(backup.run("verify", &[]), &[name(&fulls[1]), "is corrupt"]);
    assert!(
        assert_succeeds(backup.restore(&[]))
            .error
            .contains("restored without it")
    );
    assert_same_history(&server, &backup.serve(Program::Ringd, &[]), revision);
    fs::remove_file(&fulls[0]).unwrap();
    assert_fails(backup.restore(&[]), &["no usable full backup", name(&fulls[1])]);
}

#[test]
fn restarted_backup_replaces_a_corrupt_full_backup_before_it_is_ready() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    backup.stop();
    let full = &backup.objects("full")[0];
    fs::write(full, flipped(&fs::read(full).unwrap())).unwrap();
    backup.start(&server.address(), &[]);
    support::wait::until("readiness", || !backup.get("/readyz").contains("see the log"));
    assert_succeeds(backup.restore(&[]));
}
