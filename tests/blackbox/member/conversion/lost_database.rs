//! An etcd directory whose database is missing or empty is rebuilt from a complete WAL, and refused otherwise.

use super::refused::expect_import_fails;
use super::{FIRST_SEGMENT, count_keys, member_path, put_keys, restart_as, restored_by_etcdutl};
use crate::data_directory::contents;
use ringd_conversion::imported_from;
use ringd_reactor::disk::OsFileSystem;
use ringd_storage::wal::SegmentName;
use ringd_storage::wal::offline::SegmentWriter;
use std::fs;
use support::block_on;
use support::conversion::{describe, expect_same, export, import, populate, version_of};
use support::exited::ProcessOutput;
use support::server::{Program, Server};

/// Loses the database with `lose`, and expects ringd and then etcd to have the same state as before.
fn check_rebuild(program: Program, flags: &[&str], lose: impl FnOnce(&Server)) {
    let mut server = Server::start(program, flags);
    block_on(populate(&server));
    let wanted = describe(&server);
    server.kill();
    lose(&server);
    restart_as(&mut server, Program::Ringd);
    expect_same(&describe(&server), &wanted);
    assert!(server.log().contains("the data is rebuilt from the WAL"));
    let origin = imported_from(OsFileSystem, &server.data_directory()).expect("a valid record");
    assert_eq!(origin.expect("a version").short(), version_of(program));
    server.stop();
    export(&mut server, program);
    server.spawn().expect("etcd starts");
    expect_same(&describe(&server), &wanted);
}

#[test]
fn missing_database_of_etcd_3_5_is_rebuilt() {
    check_rebuild(Program::Etcd351, &[], |server| {
        fs::remove_file(member_path(server, "snap/db")).expect("the database is removed");
    });
}

#[test]
fn zero_length_database_of_etcd_3_6_is_rebuilt_across_snapshot_records() {
    check_rebuild(Program::Etcd36, &["--snapshot-count=20"], |server| {
        fs::write(member_path(server, "snap/db"), "").expect("the database is emptied");
    });
}

#[test]
fn missing_snap_directory_of_etcd_3_7_is_rebuilt() {
    check_rebuild(Program::Reference, &[], |server| {
        fs::remove_dir_all(member_path(server, "snap")).expect("the directory is removed");
    });
}

/// Expects the import to refuse a database of zero length.
fn expect_no_rebuild(server: &Server, cause: &str) {
    fs::write(member_path(server, "snap/db"), "").expect("the database is emptied");
    expect_import_fails(
        server,
        &["member/snap/db: it is missing or empty", "is not complete", cause],
    );
}

#[test]
fn complete_wal_of_ringd_is_not_imported() {
    let mut server = Server::start(Program::Ringd, &[]);
    put_keys(&server, 0..5, 100);
    server.kill();
    fs::remove_dir_all(member_path(&server, "snap")).expect("the directory is removed");
    let before = contents(&server.data_directory());
    ProcessOutput::of(server.command(Program::Ringd)).expect(1, &["snap/db is missing"]);
    import(&server, &[]).expect(1, &["not etcd's data directory"]);
    assert_eq!(contents(&server.data_directory()), before);
}

/// This WAL starts at entry 1, and replaying it would give an empty store.
#[test]
fn lost_database_of_a_restored_member_is_refused() {
    let mut server = restored_by_etcdutl(Program::Reference, "reference/etcdutl");
    restart_as(&mut server, Program::Reference);
    put_keys(&server, 20..25, 100);
    server.kill();
    expect_no_rebuild(&server, "restored from a backup");
    fs::remove_dir_all(member_path(&server, "snap")).expect("the directory is removed");
    expect_import_fails(&server, &["restored from a backup"]);
}

#[test]
fn lost_database_is_refused_if_the_wal_lacks_its_beginning() {
    let mut server = Server::start(Program::Reference, &[]);
    put_keys(&server, 0..5, 100);
    server.stop();
    fs::remove_file(member_path(&server, "snap/db")).expect("the database is removed");
    import(&server, &[]).expect(0, &["rebuilt from the WAL"]);
    restart_as(&mut server, Program::Ringd);
    assert_eq!(count_keys(&server), 5);
    server.stop();
    // The WAL of an export starts at a snapshot, like that of a member that got one from its leader.
    export(&mut server, Program::Reference);
    expect_no_rebuild(&server, "it continues from a snapshot");

    let wal = member_path(&server, "wal");
    let (name, identity) = (
        SegmentName {
            sequence: 3,
            first_index: 900,
        },
        Default::default(),
    );
    let file = fs::File::create(wal.join(name.file_name())).expect("a segment");
    let segment = SegmentWriter::begin(file, name, 7, &identity, &Default::default(), 1);
    segment.and_then(|segment| segment.finish(0)).expect("its records");
    fs::remove_file(wal.join(FIRST_SEGMENT)).expect("the first segment is purged");
    expect_no_rebuild(&server, "its first segments were purged");
}
