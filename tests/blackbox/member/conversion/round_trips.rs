//! Data directories that convert between etcd and ringd, in both directions and repeatedly.

use super::{
    FIRST_SEGMENT, count_keys, killed_etcd, member_path, put_keys, restart_as, restart_with_lazy_commits,
    restored_by_etcdutl,
};
use crate::data_directory::contents;
use crate::ringctl::text;
use ringd_conversion::imported_from;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_reactor::disk::OsFileSystem;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;
use support::conversion::{
    LAZY_COMMITS, RootUserConnection, copy_over, describe, expect_keys, expect_same, export, import, kill_under_load,
    populate, ringctl, switch_to_ringd, version_of,
};
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{block_on, etcd, skipped, wait};

/// Starts `program` on a copy of a stopped server's directory, and describes its state.
fn describe_copy(server: &Server, program: Program) -> Vec<String> {
    let mut copy = Server::prepare(program, &[]);
    copy_over(&server.data_directory(), &copy.data_directory());
    copy.spawn().expect("the copy starts");
    describe(&copy)
}

fn check_round_trip(program: Program) {
    let mut server = Server::start(program, &[]);
    restart_with_lazy_commits(&mut server, &["--snapshot-count=100"]);
    let learner = Server::prepare(program, &[]);
    let mut keys = block_on(async {
        assert!(populate(&server).await.add_learner(&learner.peer_url()).await);
        kill_under_load(&mut server, "/etcd", async |root| {
            root.set_alarm(AlarmAction::Activate).await
        })
        .await
    });
    let (wanted, before) = (describe_copy(&server, program), contents(&server.data_directory()));
    assert!(wanted.iter().any(|line| line.contains("Nospace")));
    switch_to_ringd(&mut server);
    server.spawn().expect("ringd starts");
    let found = describe(&server);
    expect_same(&found, &wanted);
    expect_keys(&found, &keys);
    let after = contents(&server.data_directory());
    for (path, file) in before.iter().filter(|(_, file)| file.is_some()) {
        let saved = path
            .with_file_name("saved-1-etcd")
            .join(path.file_name().expect("a name"));
        assert_eq!(after.get(&saved), Some(file), "{saved:?}");
    }
    let origin = imported_from(OsFileSystem, &server.data_directory()).expect("a valid record");
    assert_eq!(origin.expect("a version").short(), version_of(program));

    keys.extend(block_on(async {
        RootUserConnection::open(&server)
            .await
            .set_alarm(AlarmAction::Deactivate)
            .await;
        kill_under_load(&mut server, "/ringd", async |_| {}).await
    }));
    let wanted = describe_copy(&server, Program::Ringd);
    export(&mut server, program);
    server.spawn().expect("etcd starts");
    let found = describe(&server);
    expect_same(&found, &wanted);
    expect_keys(&found, &keys);

    // A second import must include etcd's new writes, and not reuse the files of the first import.
    keys.extend(block_on(kill_under_load(&mut server, "/again", async |_| {})));
    import(&server, &[]).expect(0, &["imported", "saved-3-etcd"]);
    import(&server, &[]).expect(0, &["nothing to import"]);
    ProcessOutput::of(ringctl(&server, &["verify"])).expect(0, &["sound"]);
    switch_to_ringd(&mut server);
    server.spawn().expect("ringd starts");
    expect_keys(&describe(&server), &keys);
}

#[test]
fn etcd_3_5_killed_under_load_converts_both_ways() {
    check_round_trip(Program::Etcd351);
}

#[test]
fn etcd_3_6_killed_under_load_converts_both_ways() {
    check_round_trip(Program::Etcd36);
}

#[test]
fn etcd_3_7_killed_under_load_converts_both_ways() {
    check_round_trip(Program::Reference);
}

/// The files below `path` that have `secret`.
fn files_with(path: &Path, secret: &str) -> String {
    let output = Command::new("grep").args(["-rlF", secret]).arg(path).output();
    String::from_utf8(output.expect("grep runs").stdout).expect("file names")
}

#[test]
fn saved_files_are_deleted_at_the_next_compaction_and_the_way_back_stays_open() {
    let mut server = Server::start(Program::Reference, &[]);
    put_keys(&server, 0..20, 100);
    server.put("secret", "hunter2-hunter2");
    server.stop();
    restart_as(&mut server, Program::Ringd);
    assert!(files_with(&server.data_directory(), "hunter2").contains("saved-1-etcd"));
    server.with_channel(async |channel| channel.delete(&etcd::delete_prefix("secret")).await);
    server.compact(server.put("other", ""));
    server.with_channel(async |channel| channel.defragment().await);
    let has_saved = |server: &Server, name: &str| {
        ["snap", "wal"].map(|parent| member_path(server, parent).join(name).exists()) != [false; 2]
    };
    wait::until("etcd's files are deleted", || !has_saved(&server, "saved-1-etcd"));
    assert_eq!(files_with(&server.data_directory(), "hunter2"), "");

    server.stop();
    export(&mut server, Program::Reference);
    server.restart();
    assert_eq!(count_keys(&server), 20);
    server.stop();
    let of_etcd = server.data_directory().with_file_name("of-etcd");
    copy_over(&server.data_directory(), &of_etcd);
    restart_as(&mut server, Program::Ringd);
    // After etcd's files are copied back, what is left of ringd's may have the only copy of later writes.
    server.stop();
    copy_over(&of_etcd, &server.data_directory());
    server.restart();
    server.compact(server.put("other", ""));
    let is_deleted = || !has_saved(&server, "saved-1-ringd") && !has_saved(&server, "saved-2-etcd");
    wait::until("the files that were carried over are deleted", is_deleted);
    server.stop();
    assert!(has_saved(&server, "saved-3-etcd"));
}

#[test]
fn operators_files_outlast_conversions_and_the_deletion_of_saved_files() {
    let elsewhere = support::TestDirectory::create().expect("a directory");
    let wal = elsewhere.path().join("wal");
    let flag = format!("--wal-dir={}", text(&wal));
    let mut server = killed_etcd(Program::Reference, &[&flag]);
    let snap = member_path(&server, "snap");
    let mut own = Vec::from(["db.bak", "before-migration.db", "db.corrupt"].map(|name| snap.join(name)));
    own.extend(["copy.wal", "upload.tmp"].map(|name| wal.join(name)));
    own.iter().for_each(|path| fs::write(path, "mine").expect("a file"));
    restart_as(&mut server, Program::Ringd);
    server.stop();
    let before_export = names_in(&snap);
    ProcessOutput::of(ringctl(&server, &["export", "--etcd-version=3.7", &flag])).expect(0, &[]);
    // A file of ringd that outlasted the export would apply again after the next import.
    let mut left = names_in(&snap);
    left.retain(|name| before_export.contains(name) && !own.contains(&snap.join(name)));
    assert_eq!(left, ["db", "saved-1-etcd"]);

    // An earlier release has saved the operator's files too, and the operator has moved a directory to another disk.
    let archive = elsewhere.path().join("archive");
    fs::rename(wal.join("saved-1-etcd"), &archive).expect("the directory moves");
    symlink(&archive, wal.join("saved-1-etcd")).expect("a link");
    own.extend([snap.join("saved-1-etcd/db.bak"), archive.join(FIRST_SEGMENT)]);
    fs::write(snap.join("saved-1-etcd/db.bak"), "mine").expect("a file");
    server.restart();
    server.compact(server.put("other", ""));
    wait::until("the saved files are deleted", || !snap.join("saved-3-etcd").exists());
    assert_eq!(names_in(&snap.join("saved-1-etcd")), ["db.bak"]);
    assert!(!snap.join("saved-2-ringd").exists() && !wal.join("saved-2-ringd").exists());
    own.iter().for_each(|path| assert!(path.exists(), "{path:?}"));
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory").flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.sort();
    names
}

/// A database restored by etcdutl still has the old cluster's raft `confState`.
#[test]
fn directory_restored_by_etcdutl_starts_as_the_new_cluster() {
    for (program, etcdutl) in [
        (Program::Etcd351, "etcd-3.5.1/etcdutl"),
        (Program::Etcd36, "etcd-3.6/etcdutl"),
        (Program::Reference, "reference/etcdutl"),
    ] {
        let mut server = restored_by_etcdutl(program, etcdutl);
        server.restart();
        put_keys(&server, 20..21, 100);
        assert_eq!(count_keys(&server), 21, "{program:?}");
    }
}

#[test]
fn directory_created_by_ringd_exports_for_3_7_only() {
    let mut server = Server::start(Program::Ringd, &[]);
    put_keys(&server, 0..20, 1000);
    server.kill();
    let before = contents(&server.data_directory());
    let export_for = |version| ProcessOutput::of(ringctl(&server, &["export", "--etcd-version", version]));
    export_for("v3.6.4-0").expect(1, &["snap/db", "the cluster version is 3.7", "etcdctl downgrade"]);
    export_for("3.4").expect(1, &["expected 3.5, 3.6 or 3.7"]);
    assert_eq!(contents(&server.data_directory()), before);
    export_for("3.7").expect(0, &["exported", "saved-1-ringd"]);
    export_for("3.7").expect(0, &["nothing to export"]);
    restart_as(&mut server, Program::Reference);
    assert_eq!(count_keys(&server), 20);
}

#[test]
fn unapplied_entries_in_two_segments_convert_both_ways() {
    let mut server = Server::start(Program::Reference, &[]);
    restart_with_lazy_commits(&mut server, &[]);
    put_keys(&server, 0..50, 1_400_000);
    server.kill();
    let segments = |server: &Server| {
        let names = fs::read_dir(member_path(server, "wal")).expect("a directory").flatten();
        let mut names: Vec<_> = names.map(|entry| entry.file_name()).collect();
        names.retain(|name| name.to_string_lossy().ends_with(".wal"));
        names.sort();
        names
    };
    let before = segments(&server);
    assert_eq!(before.len(), 2);
    import(&server, &[]).expect(0, &["revision 1 and"]);
    assert_eq!(segments(&server), before);
    export(&mut server, Program::Reference);
    import(&server, &[]).expect(0, &["revision 1 and"]);
    restart_as(&mut server, Program::Ringd);
    assert_eq!(count_keys(&server), 50);
    assert!(server.stop().success());
    export(&mut server, Program::Reference);
    server.restart();
    assert_eq!(count_keys(&server), 50);
}

#[test]
fn separate_wal_directory_and_linked_snap_directory_keep_owner_and_mode() {
    let elsewhere = support::TestDirectory::create().expect("a directory");
    let (wal, snap) = (elsewhere.path().join("wal"), elsewhere.path().join("snap"));
    let flag = format!("--wal-dir={}", text(&wal));
    let mut server = killed_etcd(Program::Reference, &[&flag]);
    fs::rename(member_path(&server, "snap"), &snap).expect("the directory moves");
    symlink(&snap, member_path(&server, "snap")).expect("a link");
    fs::set_permissions(snap.join("db"), Permissions::from_mode(0o660)).expect("a mode");
    if chown(snap.join("db"), Some(60), Some(61)).is_err() {
        skipped("permission to change the owner of a file");
    }
    let ownership = |path| {
        fs::metadata(path)
            .map(|found| (found.uid(), found.gid(), found.mode()))
            .ok()
    };
    let wanted = ownership(snap.join("db"));
    let expect_ownership = || {
        let found = [snap.join("db"), wal.join(FIRST_SEGMENT)].map(ownership);
        assert_eq!(found, [wanted; 2]);
    };
    import(&server, &[]).expect(1, &["member/wal holds no WAL", "--wal-dir"]);
    import(&server, &[&flag]).expect(0, &[text(&wal.join("saved-1-etcd"))]);
    expect_ownership();
    restart_as(&mut server, Program::Ringd);
    put_keys(&server, 20..30, 100);
    server.kill();
    ProcessOutput::of(ringctl(&server, &["export", "--etcd-version=3.7"])).expect(1, &["the WAL is missing"]);
    ProcessOutput::of(ringctl(&server, &["export", "--etcd-version=3.7", &flag])).expect(0, &[]);
    expect_ownership();
    restart_as(&mut server, Program::Reference);
    assert_eq!(count_keys(&server), 30);
}

/// In a rollback, kubeadm restores its copy of the data directory before it restores the old pod manifest, so ringd may
/// still be running and writing.
#[test]
fn older_copy_written_over_the_directory_starts_with_either_server() {
    for is_ringd_running in [false, true] {
        let mut server = killed_etcd(Program::Reference, &[]);
        let copy = support::TestDirectory::create().expect("a directory");
        copy_over(&server.data_directory(), copy.path());
        restart_as(&mut server, Program::Ringd);
        put_keys(&server, 20..25, 100);
        if is_ringd_running {
            // Like etcd's commits, a checkpoint that is already writing would tear the copy. This postpones the next.
            server.call::<()>(support::etcd::DEFRAGMENT, &());
        } else {
            server.kill();
        }
        copy_over(copy.path(), &server.data_directory());
        if is_ringd_running {
            expect_overwrite_is_noticed(&mut server);
        }
        ProcessOutput::of(ringctl(&server, &["verify"])).expect(1, &["ringd's files are outdated"]);
        restart_as(&mut server, Program::Reference);
        assert_eq!(count_keys(&server), 20);
        put_keys(&server, 20..22, 100);
        server.kill();
        restart_as(&mut server, Program::Ringd);
        assert_eq!(count_keys(&server), 22);
        assert!(server.log().contains("ringd's files are saved and not used"));
    }
}

/// A copy of a running member's directory can hold files of different ages. A follower's crash can also leave the
/// database newer than the WAL.
#[test]
fn database_older_than_the_last_snapshot_or_newer_than_the_wal_loses_nothing() {
    for (older, warning) in [("snap/db", ""), ("wal", "had not yet written to its WAL")] {
        let mut server = killed_etcd(Program::Reference, &["--snapshot-count=5"]);
        let copy = support::TestDirectory::create().expect("a directory");
        copy_over(&member_path(&server, ""), copy.path());
        server.restart();
        put_keys(&server, 20..40, 100);
        server.stop();
        match older {
            "wal" => copy_over(&copy.path().join(older), &member_path(&server, older)),
            _ => drop(fs::copy(copy.path().join(older), member_path(&server, older)).expect("a copy")),
        }
        restart_as(&mut server, Program::Ringd);
        put_keys(&server, 40..41, 100);
        assert_eq!(count_keys(&server), 41);
        assert!(server.log().contains(warning));
    }
}

#[test]
fn torn_write_at_the_end_of_the_wal_is_dropped() {
    let mut server = killed_etcd(Program::Reference, &[]);
    server.set_arguments(&LAZY_COMMITS);
    server.restart();
    put_keys(&server, 20..21, 100_000);
    server.kill();
    let path = member_path(&server, "wal").join(FIRST_SEGMENT);
    let mut bytes = fs::read(&path).expect("the segment");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("records");
    bytes[end - 50_000..=end].fill(0);
    fs::write(&path, bytes).expect("the segment");
    import(&server, &[]).expect(0, &["Warning: ignored a torn write"]);
    restart_as(&mut server, Program::Ringd);
    assert_eq!(count_keys(&server), 20);
}

#[test]
fn empty_database_of_a_failed_join_does_not_block_bootstrap() {
    let (mut server, absent) = (
        Server::prepare(Program::Ringd, &[]),
        Server::prepare(Program::Ringd, &[]),
    );
    let mut join = server.command(Program::Reference);
    let members = format!("default=http://127.0.0.1:2380,absent={}", absent.peer_url());
    join.args(["--initial-cluster-state=existing", "--initial-cluster", &members]);
    ProcessOutput::of(join).expect(1, &["cannot fetch cluster info"]);
    assert!(member_path(&server, "snap/db").exists());
    switch_to_ringd(&mut server);
    server.restart();
    put_keys(&server, 0..1, 100);
}

#[test]
fn restore_of_etcds_database_warns_of_the_wal_beside_it() {
    let (server, restored) = (
        killed_etcd(Program::Reference, &[]),
        Server::prepare(Program::Ringd, &[]),
    );
    let database = member_path(&server, "snap/db");
    let restore = |flag| ProcessOutput::of(ringctl(&restored, &["snapshot", "restore", text(&database), flag]));
    let command = format!("ringctl import --data-dir {}", text(&server.data_directory()));
    restore("--skip-hash-check=false").expect(1, &["missing hash", "ringctl import"]);
    restore("--skip-hash-check").expect(0, &["Warning: the restore ignores the WAL", &command, "revision 11"]);
}

#[test]
fn export_far_below_the_quota_does_not_warn() {
    let mut server = Server::start(Program::Ringd, &[]);
    put_keys(&server, 0..60, 100_000);
    server.stop();
    let exported = ProcessOutput::of(ringctl(&server, &["export", "--etcd-version=3.7"]));
    exported.expect(0, &["exported"]);
    assert!(!exported.output.contains("Warning"), "{}", exported.output);
}

#[test]
fn both_conversions_warn_of_the_quota() {
    let mut server = killed_etcd(Program::Reference, &[]);
    import(&server, &[]).expect(0, &[]);
    let export = ["export", "--etcd-version=3.7", "--quota-backend-bytes=1000000"];
    let exported = ProcessOutput::of(ringctl(&server, &export));
    let length = fs::metadata(member_path(&server, "snap/db")).expect("a database").len();
    exported.expect(
        0,
        &[
            &format!("the database has {length} bytes"),
            "--quota-backend-bytes above",
        ],
    );

    switch_to_ringd(&mut server);
    server.set_arguments(&["--value-compression=false", "--quota-backend-bytes=1000000"]);
    server.spawn().expect("ringd starts");
    let warning = "the imported database is near or above the quota";
    wait::until(warning, || server.log().contains(warning));
}

#[test]
fn no_checkpoint_is_written_into_a_guard_file_that_was_copied_over_the_page_file() {
    let mut server = Server::start(Program::Ringd, &[]);
    server.call::<()>(support::etcd::DEFRAGMENT, &());
    let guard = format!("{:8192}", ringd_log_core::boot::database::GUARD_MARK);
    fs::write(server.page_file(), guard).expect("a file");
    expect_overwrite_is_noticed(&mut server);
}

/// Causes a checkpoint, which may end the member before it has responded to the write.
fn expect_overwrite_is_noticed(server: &mut Server) {
    let _ = server.try_call::<()>(support::etcd::PUT, &support::etcd::put("lost", ""));
    server.stop();
    assert!(server.log().contains("was overwritten with another database"));
}
