//! `snapshot restore` of the page file of a member whose WAL is lost.

use super::{command, expect_same, fill, large_value_offset, refuses, text};
use crate::data_directory::contents;
use ringd_proto::etcdserverpb as pb;
use std::fs;
use support::bump::LARGE_BUMP;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, etcd, users};

/// Restores the page file of `lost`, expects `revision` to be reported, and starts the result.
fn restore(lost: &Server, revision: i64, flags: &[&str]) -> Server {
    let mut restored = Server::prepare(Program::Ringd, &[]);
    let pages = lost.page_file();
    let data = restored.data_directory();
    let before = contents(&lost.data_directory());
    let arguments = [
        "snapshot",
        "restore",
        text(&pages),
        "--without-wal",
        "--data-dir",
        text(&data),
    ];
    let exited = ProcessOutput::of(command(&[&arguments, flags].concat()));
    exited.expect(0, &[&format!("recovered revision {revision},")]);
    assert_eq!(contents(&lost.data_directory()), before);
    restored.restart();
    restored
}

fn lose_wal(server: &mut Server) {
    server.kill();
    fs::remove_dir_all(server.data_directory().join("member/wal")).expect("the WAL is removed");
}

#[test]
fn page_file_is_restored_at_its_last_checkpoint() {
    let mut server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    let newest = fill(&server);
    let _: pb::AuthUserAddResponse = server.call(etcd::USER_ADD, &users::user("ann", "ann"));
    let revisions = [0, newest - 1, 250, 201, 199];
    let wanted = block_on(etcd::all_at(&server, &revisions));
    server.restart_cleanly();
    server.put("later", "1");
    let (pages, target) = (server.page_file(), server.data_directory().with_file_name("target"));
    let arguments = |file| {
        [
            "snapshot",
            "restore",
            file,
            "--timeout=1ms",
            "--data-dir",
            text(&target),
        ]
    };
    refuses(&arguments(text(&pages)), 1, &["locked by another process"]);
    lose_wal(&mut server);
    refuses(&arguments(text(&pages)), 1, &["the data is in", text(&pages)]);

    let restored = restore(&server, newest, &["--keep-revisions"]);
    expect_same(&block_on(etcd::all_at(&restored, &revisions)), &wanted);
    let listed: pb::AuthUserListResponse = restored.call(etcd::USER_LIST, &pb::AuthUserListRequest {});
    assert_eq!(listed.users, ["ann"]);
    assert_eq!(restored.put("later", "1"), newest + 1);
    let bump = format!("--bump-revision={LARGE_BUMP}");
    let bumped = restore(&server, newest, &[&bump, "--mark-compacted"]);
    assert_eq!(bumped.put("later", "1"), newest + LARGE_BUMP + 1);

    // Corrupt the large value, which startup would not read.
    let mut bytes = fs::read(&pages).expect("the page file");
    let offset = large_value_offset(&bytes);
    bytes[offset] ^= 1;
    fs::write(&pages, bytes).expect("the page file is changed");
    let without_wal = [&arguments(text(&pages))[..], &["--without-wal"]].concat();
    refuses(&without_wal, 1, &["snap/db", "checksum"]);
    assert!(!target.exists());
}

#[test]
fn restore_without_wal_ignores_the_writes_after_the_checkpoint() {
    let mut server = Server::start(Program::Ringd, &[]);
    let stored = server.put("key", "stored");
    server.stop();
    server.hold_checkpoints(true);
    server.restart();
    server.put("key", "only in the WAL");
    server.kill();
    server.hold_checkpoints(false);
    let restored = restore(&server, stored, &["--keep-revisions"]);
    assert_eq!(restored.put("key", "later"), stored + 1);
}

#[test]
fn page_file_without_a_checkpoint_is_not_taken_for_a_backup() {
    let mut server = Server::start(Program::Ringd, &[]);
    server.put("later", "1");
    lose_wal(&mut server);
    let data = server.data_directory();
    refuses(&["verify", "--data-dir", text(&data)], 1, &["the WAL is missing"]);
    let [copy, target] = ["copy.db", "target"].map(|name| data.with_file_name(name));
    fs::copy(server.page_file(), &copy).expect("a copy");
    for arguments in [
        &["restore", text(&copy), "--skip-hash-check", "--data-dir", text(&target)][..],
        &["convert", text(&copy), text(&target)],
        &["status", text(&copy)],
    ] {
        refuses(&[&["snapshot"], arguments].concat(), 1, &["holds no data"]);
        assert!(!target.exists());
    }
}
