//! `snapshot restore --bump-revision` leaves the same history as etcdutl's, marker included.

use super::{etcdutl, ringctl, text};
use std::fs;
use std::path::Path;
use support::bump::{BUMP, restore, save};
use support::etcd;
use support::server::{Program, Server};

/// ringd and etcd, each restored by its own tool from its own file.
fn restore_both(files: [&Path; 2], flags: &[&str]) -> [Server; 2] {
    let mut servers = [Program::Ringd, Program::Reference].map(|program| Server::prepare(program, &[]));
    for (server, file) in servers.iter_mut().zip(files) {
        restore(server, file, None, flags);
        server.restart();
    }
    servers
}

#[track_caller]
fn expect_same_hash([ringd, etcd]: &[Server; 2], revision: i64) {
    assert_eq!(ringd.hash(revision), etcd.hash(revision), "at revision {revision}");
}

/// Overwrites, deletes and compacts, until the marker is all that a compaction keeps.
fn change_and_compare(servers: &[Server; 2]) {
    expect_same_hash(servers, 0);
    let write = |key| servers.each_ref().map(|server| server.put(key, "value"))[1];
    let first = write("b");
    for server in servers {
        server.call::<()>(etcd::DELETE_RANGE, &etcd::delete("a"));
        server.call::<()>(etcd::DELETE_RANGE, &etcd::delete("b"));
    }
    let last = write("a");
    (first - 1..=last).for_each(|revision| expect_same_hash(servers, revision));
    for revision in [first, last - 1] {
        servers.iter().for_each(|server| server.compact(revision));
        (revision..=last).for_each(|revision| expect_same_hash(servers, revision));
    }
}

#[test]
fn hashes_equal_etcds_through_several_bumps_compactions_and_restarts() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let files = ["ringd.db", "etcd.db"].map(|name| directory.path().join(name));
    let [ours, theirs] = [files[0].as_path(), files[1].as_path()];
    // etcdutl counts the bump of an empty store from 0.
    let mut servers = [Program::Ringd, Program::Reference].map(|program| Server::start(program, &[]));
    for flags in [&BUMP[..], &BUMP, &[]] {
        servers.iter().zip(&files).for_each(|(server, file)| save(server, file));
        let copy = directory.path().join("copy.db");
        fs::copy(ours, &copy).expect("a copy");
        let offline = ringctl(&["hashkv", text(theirs)]);
        assert_eq!(offline, etcdutl(&["hashkv", text(&copy)]));
        assert_eq!(offline, ringctl(&["hashkv", text(ours)]));
        // Each restores the other's backup.
        servers = restore_both([theirs, ours], flags);
        change_and_compare(&servers);
        servers[0].kill();
        servers[0].restart();
        expect_same_hash(&servers, 0);
        servers[0].stop();
        servers[0].restart();
        expect_same_hash(&servers, 0);
    }
    assert!(servers[0].hash(0).2 > 2_000_000_000);
}

/// Without a start in between, etcd's database has both markers, and ringd's page file has a pending compaction.
#[test]
fn directory_that_never_started_can_be_bumped_again() {
    let (file, first) = (tempfile::NamedTempFile::new().expect("a file"), Server::subject(&[]));
    first.put("a", "1");
    save(&first, file.path());
    let databases = |servers: &[Server; 2]| servers.each_ref().map(|it| it.data_directory().join("member/snap/db"));
    let unstarted = || [Program::Ringd, Program::Reference].map(|program| Server::prepare(program, &[]));
    let (once, twice) = (unstarted(), unstarted());
    let flags = [&BUMP[..], &["--skip-hash-check"]].concat();
    for ((once, database), twice) in once.iter().zip(databases(&once)).zip(&twice) {
        restore(once, file.path(), None, &BUMP);
        restore(twice, &database, None, &flags);
    }
    let [ours, theirs] = databases(&twice);
    let offline = [&ours, &theirs].map(|database| ringctl(&["hashkv", text(database)]));
    for source in [&ours, &theirs] {
        let servers = restore_both([source, &theirs], &["--skip-hash-check"]);
        let (hash, compacted, revision) = servers[1].hash(0);
        assert_eq!(offline, [0; 2].map(|_| format!("{hash}, {revision}, {compacted}\n")));
        assert_eq!(revision, 2_000_000_002);
        change_and_compare(&servers);
    }
}

/// etcd 3.5.1 compacts the last revision away if it is a deletion. etcdutl then counts from an older one.
#[test]
fn bump_raises_the_revision_even_if_the_last_record_is_far_behind() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let old = Server::start(Program::Etcd351, &[]);
    for key in ["a", "b", "b", "b"] {
        old.put(key, "1");
    }
    old.call::<()>(etcd::DELETE_RANGE, &etcd::delete("b"));
    old.compact(6);
    save(&old, file.path());
    let servers = restore_both([file.path(); 2], &["--bump-revision=100", "--mark-compacted"]);
    expect_same_hash(&servers, 0);
    let mut small = Server::prepare(Program::Ringd, &[]);
    restore(&small, file.path(), None, &["--bump-revision=2", "--mark-compacted"]);
    small.restart();
    assert_eq!(small.hash(0).2, 8);
}
