//! A command replaces only its own earlier output, and what it writes is private.

use super::*;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use support::server::Program;

#[test]
fn backup_restore_and_snapshot_save_keep_each_others_files() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &[]);
    let file = backup.path("restored.db");
    let save = || online(&server, &format!("snapshot save {}", file.display()));
    let read = |name: &str| fs::read(backup.path(name)).ok();
    fs::write(&file, "notes").unwrap();
    assert_warns(save(), "restored.db.kept-1");
    assert_eq!(read("restored.db.kept-1").unwrap(), b"notes");
    assert!(!assert_succeeds(save()).error.contains("Warning"));

    let snapshot = read("restored.db");
    assert_fails(backup.restore(&["--to-revision=99"]), &["99"]);
    assert!(read("restored.db") == snapshot && read("restored.db.kept-2").is_none());
    assert_warns(backup.restore(&[]), "restored.db.kept-2");
    assert!(read("restored.db.kept-2") == snapshot);

    backup.wait_for_revision(put(&server, "key", "later"));
    assert_eq!(assert_succeeds(backup.restore(&[])).error, "");
    assert_eq!(read("restored.db.kept-3"), None);
    let status = offline(&format!("snapshot status {} -w json", file.display()));
    assert!(status.out.contains("\"revision\":2"), "{status:?}");
    assert_warns(save(), "restored.db.kept-3");

    let database = server.data_directory().join("member/snap/db");
    let database = database.to_str().unwrap();
    assert_fails(backup.run("restore", &["--output", database]), &["a member's files"]);
    assert_fails(
        online(&server, &format!("snapshot save {database}")),
        &["a member's files"],
    );
}

#[test]
fn backup_restore_keeps_its_newer_output_but_only_the_newest() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &[]);
    let read = |name: &str| fs::read(backup.path(name)).ok();
    for value in ["first", "second"] {
        put(&server, "key", "earlier");
        backup.wait_for_revision(put(&server, "key", value));
        for _ in 0..2 {
            assert_eq!(assert_succeeds(backup.restore(&[])).error, "");
        }
        let newer = read("restored.db");
        assert_warns(backup.restore(&["--to-revision=2"]), "restored.db.newer");
        assert!(read("restored.db.newer") == newer && read("restored.db") != newer);
        assert_eq!(read("restored.db.kept-1"), None);
    }
    let newest = read("restored.db.newer");
    assert_succeeds(backup.restore(&["--to-revision=3"]));
    assert_warns(backup.restore(&["--to-revision=2"]), "restored.db.kept-1");
    assert!(read("restored.db.newer") == newest);
}

#[test]
fn snapshot_of_a_cluster_that_lost_its_data_does_not_replace_the_last_good_one() {
    for program in [Program::Ringd, Program::Reference] {
        let (mut server, directory) = (Server::start(program, &[]), support::TestDirectory::create().unwrap());
        let [file, kept] = ["nightly.db", "nightly.db.newer"].map(|name| directory.path().join(name));
        let save = |server: &Server| online(server, &format!("snapshot save {}", file.display()));
        put(&server, "key", "precious");
        assert_succeeds(save(&server));
        let good = fs::read(&file).unwrap();
        server.kill();
        fs::remove_dir_all(server.data_directory()).unwrap();
        server.restart();
        assert_warns(save(&server), "had revision 2, which is newer than revision 1");
        assert!(fs::read(&kept).unwrap() == good);

        // A script may pass the snapshots of several clusters through one name.
        put(&server, "key", "value");
        assert_succeeds(save(&server));
        let other = Server::start(program, &["--initial-cluster-token=other"]);
        assert!(!assert_succeeds(save(&other)).error.contains("Warning"));
    }
}

#[test]
fn bundle_replaces_a_bundle_but_no_snapshot() {
    let (server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    let file = directory.path().join("file");
    let doctor = || online(&server, &format!("doctor --duration=1s --bundle={}", file.display()));
    assert_succeeds(online(&server, &format!("snapshot save {}", file.display())));
    let snapshot = fs::read(&file).unwrap();
    assert_fails(doctor(), &["is not a bundle"]);
    assert!(fs::read(&file).unwrap() == snapshot);
    fs::remove_file(&file).unwrap();
    for _ in 0..2 {
        let result = doctor();
        assert!(result.error.contains("Wrote "), "{result:?}");
    }
}

/// Runs `write` with a file that everybody can read at `stale`, and then with a link to such a file.
fn assert_private_over(stale: &str, write: impl Fn(&str) -> CommandOutput) {
    for is_link in [false, true] {
        let directory = support::TestDirectory::create().unwrap();
        let [file, stale, linked] = ["file", stale, "linked"].map(|name| directory.path().join(name));
        if is_link {
            symlink(&linked, &stale).unwrap();
        }
        fs::write(&stale, "").unwrap();
        fs::set_permissions(&stale, fs::Permissions::from_mode(0o666)).unwrap();
        // A reader who has the old file open is not affected by a later change of its mode.
        let reader = fs::File::open(&stale).unwrap();
        let result = write(file.to_str().unwrap());
        let written = fs::metadata(&file).unwrap();
        assert!(written.len() > 0, "{result:?}");
        assert_eq!(written.permissions().mode() & 0o777, 0o600);
        assert_eq!(reader.metadata().unwrap().len(), 0);
    }
}

#[test]
fn snapshot_is_private_over_an_old_partial_file() {
    let server = Server::subject(&[]);
    for stale in ["file.part", "file"] {
        assert_private_over(stale, |file| online(&server, &format!("snapshot save {file}")));
    }
}

#[test]
fn restored_backup_and_bundle_are_private_over_an_old_file() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &[]);
    assert_private_over("file", |file| backup.run("restore", &["--output", file]));
    assert_private_over("file", |file| {
        online(&server, &format!("doctor --duration=1s --bundle={file}"))
    });
}

#[test]
fn init_container_needs_no_backup_beside_a_ready_member() {
    let (mut server, backup) = (Server::subject(&[]), BackupFixture::new());
    let peers = format!("http://{}", server.address());
    let restore = || {
        let mut command = ringctl(&["backup", "restore", &backup.url, "--output"]);
        output(command.arg(backup.path("file")).env("RINGCTL_SKIP_IF_READY", &peers))
    };
    support::wait::until("the skip", || restore().out.contains("is ready"));
    server.kill();
    assert_fails(restore(), &[&backup.url]);
}
