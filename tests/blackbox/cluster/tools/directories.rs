//! The commands that take the place of `mv` in a data directory, and the check of a separate WAL.

use super::*;
use std::fs;
use support::cluster::Cluster;
use support::server::Program;

#[test]
fn stopped_member_is_set_aside_whole_after_its_wal_has_moved() {
    let (mut server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    put(&server, "key", "value");
    let (data, scratch) = (
        server.data_directory().display().to_string(),
        directory.path().display(),
    );
    let move_wal = format!("move-wal --data-dir={data} --to={scratch}/wal");
    let set_aside = format!("set-aside --data-dir={data} --wal-dir={scratch}/wal");
    for line in [&move_wal, &set_aside] {
        assert_fails(offline(&format!("{line} --timeout=1ms")), &["locked by another"]);
    }
    server.kill();
    for inside in [format!("{data}/member/wal/new"), data.clone()] {
        let line = format!("move-wal --data-dir={data} --to={inside}");
        assert_fails(offline(&line), &["must be missing or empty"]);
    }
    assert_succeeds(offline(&move_wal));
    assert_fails(offline(&move_wal), &["has no WAL"]);
    server.set_arguments(&[&format!("--wal-dir={scratch}/wal")]);
    server.restart();
    assert_eq!(contents(&server), ["key=value"]);
    server.kill();

    assert_succeeds(offline(&set_aside));
    assert!(assert_succeeds(offline(&set_aside)).out.contains("has no data"));
    assert_eq!(fs::read_dir(directory.path().join("wal")).unwrap().count(), 0);
    let kept = format!("salvage {data}.set-aside-1 {scratch}/file --wal-dir={scratch}/wal.set-aside-1");
    assert!(assert_succeeds(offline(&kept)).error.contains("revision 2,"));
    server.restart();
    assert!(contents(&server).is_empty());
}

#[test]
fn copy_that_a_member_has_set_aside_is_salvaged_and_makes_way_for_a_restore() {
    let (mut server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    put(&server, "key", "value");
    server.kill();
    let (data, file) = (server.data_directory(), directory.path().join("file"));
    fs::rename(data.join("member"), data.join("member.removed")).unwrap();
    fs::write(data.join("member.candidate-0000000000000001"), "").unwrap();
    let (data, file) = (data.display(), file.display());
    let copy = format!("{data}/member.removed");
    assert_succeeds(offline(&format!("salvage {copy}/snap/db {file} --wal-dir={copy}/wal")));
    assert_succeeds(offline(&format!("set-aside --data-dir={data}")));
    assert!(fs::exists(format!("{data}.set-aside-1/member.removed/wal")).unwrap());
    assert_succeeds(offline(&format!("snapshot restore {file} --data-dir={data}")));
}

#[test]
fn import_refuses_the_wal_of_another_member() {
    let mut cluster = Cluster::start(&[Program::Reference; 2]);
    put(&cluster.members[0], "key", "value");
    cluster.members.iter_mut().for_each(|member| _ = member.stop());
    let (own, other) = (&cluster.members[0], &cluster.members[1]);
    let import = |wal: &Server| {
        let (data, wal) = (own.data_directory(), wal.data_directory().join("member/wal"));
        let (data, wal, name) = (data.display(), wal.display(), own.name());
        offline(&format!("import --data-dir={data} --wal-dir={wal} --name={name}"))
    };
    assert_fails(import(other), &["it is the WAL of member", other.name()]);
    assert_succeeds(import(own));
}

#[test]
fn set_aside_with_a_wrong_directory_fails_and_moves_nothing() {
    let directory = support::TestDirectory::create().unwrap();
    let scratch = directory.path().display();
    let [mut server, mut other] = ["wal", "other"].map(|name| {
        let mut server = Server::prepare(Program::Ringd, &[&format!("--wal-dir={scratch}/{name}")]);
        server.set_overrides(&[format!("--initial-cluster-token={name}")]);
        server.restart();
        put(&server, "key", "value");
        server
    });
    assert!(server.stop().success() && other.stop().success());
    fs::create_dir(directory.path().join("empty")).unwrap();
    let data = server.data_directory().display().to_string();
    for (flags, cause) in [
        (format!("{data} --wal-dir={scratch}/typo"), "typo: No such file"),
        (format!("{data} --wal-dir={scratch}"), "not a WAL directory"),
        (format!("{data} --wal-dir={scratch}/empty"), "has no WAL"),
        (format!("{data} --wal-dir={scratch}/other"), "another member"),
        (data.clone(), "has no WAL"),
        (format!("{data}/.. --wal-dir={scratch}/wal"), "not a data directory"),
        (format!("{data}-typo --wal-dir={scratch}/wal"), "typo: No such file"),
    ] {
        assert_fails(offline(&format!("set-aside --data-dir={flags}")), &[cause]);
    }
    server.restart();
    assert_eq!(contents(&server), ["key=value"]);
    server.stop();
    assert_succeeds(offline(&format!("set-aside --data-dir={data} --without-wal")));
}
