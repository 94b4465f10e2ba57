//! Data directories that import or export refuses: the error names the cause, and nothing changes.

use super::{FIRST_SEGMENT, count_keys, killed_etcd, member_path, put_keys, restart_as};
use crate::data_directory::contents;
use crate::ringctl::text;
use ringd_conversion::{ConfiguredMember, ConversionError, EtcdImportOptions, SnapAndWalDirs};
use ringd_reactor::disk::OsFileSystem;
use ringd_storage::pages::CompressionOptions;
use std::ffi::OsStr;
use std::fs;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use support::conversion::{copy_over, dry_run, import, ringctl};
use support::exited::ProcessOutput;
use support::mount::MountedFileSystem;
use support::server::{Program, Server, tool};
use support::{http, incompressible, wait};

pub fn expect_import_fails(server: &Server, expected: &[&str]) {
    let before = contents(&server.data_directory());
    ProcessOutput::of(server.command(Program::Ringd)).expect(1, expected);
    import(server, &[]).expect(1, expected);
    assert_eq!(contents(&server.data_directory()), before);
}

/// Runs `check` while a file has changed contents.
fn with_changed_file(path: &Path, change: impl FnOnce(&mut Vec<u8>), check: impl FnOnce()) {
    let original = fs::read(path).expect("a file");
    let mut changed = original.clone();
    change(&mut changed);
    assert!(changed != original);
    fs::write(path, changed).expect("a file");
    check();
    fs::write(path, original).expect("a file");
}

/// Replaces every occurrence, since bbolt keeps outdated copies of its pages.
fn replace(bytes: &mut [u8], old: &[u8], new: &[u8]) {
    let starts = bytes
        .windows(old.len())
        .enumerate()
        .filter(|(_, window)| *window == old);
    for start in starts.map(|(start, _)| start).collect::<Vec<_>>() {
        bytes[start..start + new.len()].copy_from_slice(new);
    }
}

#[test]
fn corrupt_or_unknown_etcd_files_are_refused() {
    let mut server = killed_etcd(Program::Reference, &[]);
    let (database, segment) = (
        member_path(&server, "snap/db"),
        member_path(&server, "wal").join(FIRST_SEGMENT),
    );
    let check = |path: &Path, change: &dyn Fn(&mut Vec<u8>), cause: &str| {
        with_changed_file(path, change, || expect_import_fails(&server, &[text(path), cause]));
    };
    check(&database, &|bytes| *bytes = incompressible(0, 20_000), "bbolt");
    check(&database, &|bytes| bytes.truncate(20_000), "truncated");
    check(&database, &|bytes| replace(bytes, b"3.7.0", b"3.8.0"), "etcd 3.8");
    // This corrupt record is read only after the import or export has begun to write its new files.
    check(
        &database,
        &|bytes| replace(bytes, b"\x0a\x02/7", b"\xff\xff"),
        "mvccpb.KeyValue",
    );
    check(&segment, &|bytes| bytes[50_000] ^= 1, "crc mismatch");
    check(&segment, &|bytes| bytes.clear(), "empty");
    let later = segment.with_file_name("0000000000000002-0000000000000100.wal");
    fs::rename(&segment, &later).expect("the segment is renamed");
    fs::write(&segment, &fs::read(&later).expect("a segment")[..2_000_000]).expect("a segment");
    expect_import_fails(&server, &[text(&later), "a segment is missing"]);
    fs::rename(&later, &segment).expect("the segment is renamed");
    restart_as(&mut server, Program::Ringd);
    assert_eq!(count_keys(&server), 20);
}

#[test]
fn import_fits_a_volume_that_barely_holds_etcd() {
    let Some(mount) = MountedFileSystem::tmpfs(130_000_000) else {
        return;
    };
    let mut server = Server::start_in(&mount.path(), Program::Reference, &[]);
    put_keys(&server, 0..5, 100);
    // This leaves etcd's preallocated segment.
    server.kill();
    dry_run(&server, &[]).expect(0, &["Way back:  closed until", "but see the warnings"]);
    restart_as(&mut server, Program::Ringd);
    put_keys(&server, 5..10, 100);
    assert_eq!(count_keys(&server), 10);
}

#[test]
fn wal_of_another_cluster_is_refused() {
    let mut other = Server::prepare(Program::Reference, &[]);
    other.set_initial_cluster("other", format!("other={}", other.peer_url()), false);
    let mut server = Server::start(Program::Reference, &[]);
    other.restart();
    put_keys(&other, 0..10, 100);
    other.stop();
    server.stop();
    copy_over(&member_path(&other, "wal"), &member_path(&server, "wal"));
    expect_import_fails(&server, &["member/wal", "another cluster"]);
}

#[test]
fn corrupt_ringd_files_are_not_exported() {
    let server = killed_etcd(Program::Reference, &[]);
    import(&server, &["--value-compression=false"]).expect(0, &[]);
    let pages = member_path(&server, "snap/db");
    let segment = member_path(&server, "wal").join(FIRST_SEGMENT);
    for (path, offset) in [(&pages, 500_000), (&segment, 500)] {
        let check = || {
            let before = contents(&server.data_directory());
            ProcessOutput::of(ringctl(&server, &["export", "--etcd-version=3.7"])).expect(1, &[text(path)]);
            assert_eq!(contents(&server.data_directory()), before);
        };
        with_changed_file(path, |bytes| bytes[offset] ^= 1, check);
    }
}

/// etcd 3.7 ignores `--v2-deprecation` and the v2 keys of a snapshot, but exits on a write to them in its WAL.
#[test]
fn v2_keys_are_refused_only_where_etcd_refuses_them() {
    let mut server = Server::start(Program::Etcd351, &["--enable-v2"]);
    http::request(&server.address(), "PUT", "/v2/keys/old?value=forgotten");
    server.stop();
    let copy = |server: &Server, program, flags: &[&str]| {
        let copy = Server::prepare(program, flags);
        copy_over(&server.data_directory(), &copy.data_directory());
        copy
    };
    server.set_arguments(&[]);
    let etcd = copy(&server, Program::Reference, &[]);
    ProcessOutput::of(etcd.command(Program::Reference)).expect(2, &["legacy v2 request"]);
    expect_import_fails(&server, &["member/wal", "writes to the v2 store"]);

    server.set_arguments(&["--enable-v2", "--snapshot-count=1"]);
    server.restart();
    put_keys(&server, 0..5, 100);
    server.stop();
    copy(&server, Program::Reference, &[]).restart();
    dry_run(&server, &[]).expect(0, &["Warning: the v2 store has keys", "v2-keys.json"]);
    for value in ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"] {
        let mut ringd = copy(&server, Program::Ringd, &[&format!("--v2-deprecation={value}")]);
        ringd.restart();
        assert_eq!(count_keys(&ringd), 5);
        let saved = member_path(&ringd, "snap/saved-1-etcd");
        assert!(saved.exists());
        ringd.compact(2);
        wait::until("etcd's files are deleted", || (!saved.exists()).then_some(()));
        let kept = fs::read(member_path(&ringd, "snap/v2-keys.json")).expect("the copy");
        let kept: serde_json::Value = serde_json::from_slice(&kept).expect("JSON");
        assert_eq!(kept["Children"]["old"]["Value"], "forgotten");
    }
}

#[test]
fn running_servers_keep_their_directory() {
    let mut server = Server::start(Program::Reference, &[]);
    let mut beside = Server::prepare(Program::Ringd, &[]).command(Program::Ringd);
    beside.arg("--data-dir").arg(server.data_directory());
    let expected = ["member/snap/db is locked by another process; stop etcd"];
    ProcessOutput::of(beside).expect(1, &expected);
    ProcessOutput::of(ringctl(&server, &["import", "--timeout=100ms"])).expect(1, &expected);
    put_keys(&server, 0..5, 100);
    server.stop();
    restart_as(&mut server, Program::Ringd);
    let export = ringctl(&server, &["export", "--etcd-version=3.7", "--timeout=100ms"]);
    ProcessOutput::of(export).expect(1, &["locked by another process"]);
    assert_eq!(count_keys(&server), 5);
}

#[test]
fn import_gives_way_when_it_is_stopped_or_etcd_runs_meanwhile() {
    let mut server = killed_etcd(Program::Reference, &[]);
    let directories = SnapAndWalDirs::new(OsFileSystem, &server.data_directory(), &member_path(&server, "wal"));
    let options = EtcdImportOptions {
        compression: CompressionOptions::enabled(true),
        lock_timeout: Duration::ZERO,
        member: None,
    };
    let before = contents(&server.data_directory());
    let stopped = ringd_conversion::import(&directories, options, &mut |_, _| ControlFlow::Break(()));
    assert!(matches!(stopped, Err(ConversionError::Interrupted)), "{stopped:?}");
    assert_eq!(contents(&server.data_directory()), before);
    let mut has_run = false;
    let overtaken = ringd_conversion::import(&directories, options, &mut |_, _| {
        if !std::mem::replace(&mut has_run, true) {
            server.restart();
            put_keys(&server, 20..25, 100);
            server.kill();
        }
        ControlFlow::Continue(())
    });
    assert!(
        matches!(overtaken, Err(ConversionError::Changed { .. })),
        "{overtaken:?}"
    );
    restart_as(&mut server, Program::Ringd);
    assert_eq!(count_keys(&server), 25);
}

#[test]
fn too_little_disk_space_is_refused_before_anything_is_written() {
    let Some(mount) = MountedFileSystem::tmpfs(500_000_000) else {
        return;
    };
    let mut server = Server::start_in(&mount.path(), Program::Reference, &[]);
    put_keys(&server, 0..5, 100);
    server.stop();
    let modified = || {
        fs::metadata(member_path(&server, "snap"))
            .and_then(|found| found.modified())
            .ok()
    };
    let run = |command: &[&str]| match command {
        ["import"] => import(&server, &[]),
        _ => ProcessOutput::of(ringctl(&server, command)),
    };
    let ballast = mount.path().join("ballast");
    for (command, done, ballast_bytes) in [
        (&["import"][..], "imported", 400_000_000),
        (&["export", "--etcd-version=3.7"], "exported", 300_000_000),
    ] {
        fs::write(&ballast, vec![1; ballast_bytes]).expect("space for the ballast");
        let before = modified();
        run(command).expect(1, &["not enough disk space", "MiB are available"]);
        assert_eq!(modified(), before);
        fs::remove_file(&ballast).expect("the ballast is removed");
        run(command).expect(0, &[done]);
    }
}

#[test]
fn wal_of_another_member_is_refused() {
    let [mut own, mut other] = [(); 2].map(|()| Server::prepare(Program::Reference, &[]));
    let members = format!("own={},other={}", own.peer_url(), other.peer_url());
    for (server, name) in [(&mut own, "own"), (&mut other, "other")] {
        server.set_initial_cluster(name, members.clone(), false);
        server.spawn().expect("etcd starts");
    }
    own.wait_until_healthy().expect("etcd serves");
    other.wait_until_healthy().expect("etcd serves");
    put_keys(&own, 0..5, 100);
    own.stop();
    let flag = format!("--wal-dir={}", text(&member_path(&other, "wal")));
    own.set_arguments(&[&flag]);
    let locked = [".wal is locked by another process", "--wal-dir"];
    ProcessOutput::of(own.command(Program::Ringd)).expect(1, &locked);
    import(&own, &["--timeout=100ms", &flag]).expect(1, &locked);

    other.kill();
    let both = || [&own, &other].map(|server| contents(&server.data_directory()));
    let before = both();
    ProcessOutput::of(own.command(Program::Ringd)).expect(1, &["it is the WAL of member", "--wal-dir"]);
    assert_eq!(both(), before);

    // The import must accept a data directory whose stored member name differs from the configured one.
    let peer_urls = [own.peer_url()];
    let options = EtcdImportOptions {
        compression: CompressionOptions::enabled(true),
        lock_timeout: Duration::ZERO,
        member: Some(ConfiguredMember {
            name: "other",
            peer_urls: &peer_urls,
        }),
    };
    let directories = SnapAndWalDirs::new(OsFileSystem, &own.data_directory(), &member_path(&own, "wal"));
    ringd_conversion::import(&directories, options, &mut |_, _| ControlFlow::Continue(())).expect("an import");
}

#[test]
fn role_name_that_is_not_utf8_is_refused_until_it_is_deleted() {
    let mut server = Server::start(Program::Etcd351, &[]);
    let role = |server: &Server, action: &str| {
        let mut etcdctl = Command::new(tool("etcd-3.5.1/etcdctl"));
        etcdctl.args([
            "--endpoints",
            &server.address(),
            "--command-timeout=60s",
            "role",
            action,
        ]);
        let output = etcdctl
            .arg(OsStr::from_bytes(b"caf\xe9"))
            .output()
            .expect("etcdctl runs");
        assert!(output.status.success(), "{output:?}");
    };
    role(&server, "add");
    put_keys(&server, 0..5, 100);
    server.stop();
    expect_import_fails(&server, &["xe9", "has a name that is not UTF-8", "etcdctl role delete"]);
    server.restart();
    role(&server, "delete");
    put_keys(&server, 5..10, 100);
    server.stop();
    restart_as(&mut server, Program::Ringd);
    assert_eq!(count_keys(&server), 10);
}

#[test]
fn empty_database_beside_the_page_file_is_refused_until_it_is_removed() {
    let mut server = Server::start(Program::Ringd, &[]);
    put_keys(&server, 0..5, 100);
    server.stop();
    // A failed join leaves an empty database.
    let [joiner, absent] = [(); 2].map(|()| Server::prepare(Program::Reference, &[]));
    let mut join = joiner.command(Program::Reference);
    let members = format!("default=http://127.0.0.1:2380,absent={}", absent.peer_url());
    join.args(["--initial-cluster-state=existing", "--initial-cluster", &members]);
    ProcessOutput::of(join).expect(1, &["cannot fetch cluster info"]);
    let (database, expected) = (member_path(&server, "snap/db"), ["remove this empty member/snap/db"]);
    support::conversion::write_layout_1(&server);
    fs::copy(member_path(&joiner, "snap/db"), &database).expect("a file");
    expect_import_fails(&server, &expected);
    ProcessOutput::of(ringctl(&server, &["export", "--etcd-version=3.7"])).expect(1, &expected);
    fs::remove_file(&database).expect("the database is removed");
    server.restart();
    assert_eq!(count_keys(&server), 5);
}

#[test]
fn linked_database_is_refused() {
    let mut server = Server::start(Program::Reference, &[]);
    server.stop();
    let (database, moved) = (member_path(&server, "snap/db"), member_path(&server, "moved"));
    fs::rename(&database, &moved).expect("the database moves");
    symlink(&moved, &database).expect("a link");
    expect_import_fails(&server, &["member/snap/db: it is a symbolic link"]);
}
