//! The offline commands as runbooks for etcd call them: with etcd's paths, on volumes, and waiting for etcdutl's texts.

use super::{LEASE, command, etcdutl, expect_same, fill, refuses, ringctl, save, text};
use crate::data_directory::contents;
use ringd_proto::etcdserverpb as pb;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use support::bump;
use support::exited::ProcessOutput;
use support::mount::MountedFileSystem;
use support::server::{Program, Server, tool};
use support::{block_on, etcd};

fn database(server: &Server) -> PathBuf {
    server.data_directory().join("member/snap/db")
}

/// The revision and the number of keys that `snapshot status` reports, and the version.
fn status(file: &Path) -> [String; 3] {
    let printed = ringctl(&["snapshot", "status", text(file)]);
    let fields: Vec<&str> = printed.trim_end_matches('\n').split(", ").collect();
    [1, 2, 4].map(|field| fields[field].to_string())
}

/// Asserts that the commands that read a stopped member's `member/snap/db` find what it served before `stop`.
fn expect_commands_read_all_data(server: &mut Server, stop: fn(&mut Server)) {
    let ((hash, compacted, revision), wanted) = (server.hash(0), block_on(etcd::all_at(server, &[0, 250])));
    let (path, data) = (database(server), server.data_directory());
    refuses(
        &["snapshot", "status", text(&path), "--timeout=1ms"],
        1,
        &["locked by another process"],
    );
    stop(server);
    let before = contents(&data);
    assert_eq!(status(&path)[0], revision.to_string());
    assert_eq!(status(&path)[2], "3.7.0");
    assert_eq!(
        ringctl(&["hashkv", text(&path)]),
        format!("{hash}, {revision}, {compacted}\n")
    );
    let newest = |file: &Path| {
        ringctl(&["dump-db", text(file), "--bucket=key"])
            .lines()
            .last()
            .map(String::from)
    };
    assert!(newest(&path).is_some_and(|line| line.starts_with(&format!("key\t{revision}."))));
    assert_eq!(newest(&data), newest(&path));
    assert!(ringctl(&["dump-logs", "--data-dir", text(&data)]).contains("lease_grant"));
    assert_eq!(
        ringctl(&["verify", "--data-dir", text(&data)])
            .matches(": sound; ")
            .count(),
        2
    );
    let mut restored = Server::prepare(Program::Ringd, &[]);
    bump::restore(&restored, &path, None, &["--skip-hash-check"]);
    assert_eq!(contents(&data), before, "something has changed");
    restored.restart();
    expect_same(&block_on(etcd::all_at(&restored, &[0, 250])), &wanted);
}

#[test]
fn commands_read_a_stopped_member_at_etcds_paths() {
    for program in [Program::Ringd, Program::Reference] {
        let mut server = Server::start(program, &["--unsafe-no-fsync"]);
        fill(&server);
        expect_commands_read_all_data(&mut server, |server| _ = server.stop());
    }
}

/// Writes entries that depend on stored values and leases.
fn write_after_the_checkpoint(server: &Server) {
    let keep_value = pb::PutRequest {
        ignore_value: true,
        ..etcd::put("key/7", "")
    };
    let compare = pb::Compare {
        key: "key/1".into(),
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value("2".into())),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![etcd::operation(pb::request_op::Request::RequestPut(keep_value))],
        failure: vec![],
    };
    assert!(server.call::<pb::TxnResponse>(etcd::TXN, &txn).succeeded);
    server.call::<()>(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: LEASE });
    server.call::<()>(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { ttl: 100_000, id: 5 });
    server.compact(240);
    server.put("last", "1");
}

#[test]
fn commands_include_the_wal_of_a_killed_member() {
    let mut server = Server::start(Program::Ringd, &[]);
    fill(&server);
    server.stop();
    // Going back to this page file makes sure that the later writes are only in the WAL.
    fs::copy(database(&server), server.data_directory().with_file_name("checkpoint")).expect("a copy");
    server.restart();
    write_after_the_checkpoint(&server);
    expect_commands_read_all_data(&mut server, |server| {
        server.kill();
        let checkpoint = server.data_directory().with_file_name("checkpoint");
        fs::copy(&checkpoint, database(server)).expect("a copy");
        assert_ne!(status(&checkpoint)[0], status(&database(server))[0]);
    });
}

#[test]
fn guard_file_without_its_data_is_explained() {
    let mut server = Server::start(Program::Ringd, &[]);
    server.put("a", "1");
    server.stop();
    let (path, data) = (database(&server), server.data_directory());
    support::conversion::write_layout_1(&server);
    let copy = data.with_file_name("copy.db");
    fs::copy(&path, &copy).expect("a copy");
    for verb in [&["snapshot", "status"][..], &["hashkv"], &["dump-db"]] {
        refuses(&[verb, &[text(&copy)]].concat(), 1, &["guard file", "holds no data"]);
    }
    let mut relative = command(&["snapshot", "status", "db"]);
    relative.current_dir(data.join("member/snap"));
    ProcessOutput::of(relative).expect(0, &[", 2, 1, "]);
    // As with a `--wal-dir`.
    fs::rename(data.join("member/wal"), data.with_file_name("wal")).expect("the WAL is moved");
    ProcessOutput::of(command(&["snapshot", "status", text(&path)])).expect(0, &["has no WAL", ", 2, 1, "]);
    let mut restored = Server::prepare(Program::Ringd, &[]);
    bump::restore(&restored, &path, None, &["--skip-hash-check"]);
    restored.restart();
    assert_eq!(restored.put("a", "2"), 3);
    // As in an import that was killed after its commit.
    let staging = path.with_file_name("converting");
    fs::create_dir(&staging).expect("a directory");
    fs::rename(path.with_file_name("db.ringd"), staging.join("db.ringd")).expect("the page file is moved");
    refuses(&["snapshot", "status", text(&path)], 1, &["was interrupted"]);
}

#[test]
fn defrag_works_on_the_directory_of_either_server() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let mut server = Server::start(program, &["--unsafe-no-fsync"]);
        fill(&server);
        server.compact(server.put("large", "small now"));
        let wanted = block_on(etcd::all_at(&server, &[0]));
        let (path, data) = (database(&server), server.data_directory());
        let defrag = ["defrag", "--data-dir", text(&data), "--timeout=1ms"];
        refuses(&defrag, 1, &["locked by another process"]);
        server.stop();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("other permissions");
        let (before, waiting) = (status(&path), fs::File::open(&path).expect("the database"));
        ProcessOutput::of(command(&defrag)).expect(0, &["finished defragmenting directory"]);
        assert_eq!(status(&path), before);
        if program != Program::Ringd {
            let metadata = fs::metadata(&path).expect("the database");
            assert!(metadata.len() < 500_000, "{} bytes", metadata.len());
            assert_eq!(metadata.mode() & 0o777, 0o640);
            // etcdutl checks the whole tree.
            etcdutl(&["snapshot", "status", text(&path)]);
            let mut start = [1; 8192];
            waiting.read_exact_at(&mut start, 0).expect("the replaced file");
            assert_eq!(
                start, [0; 8192],
                "an etcd that waits for the lock could use the replaced file"
            );
        }
        server.restart();
        expect_same(&block_on(etcd::all_at(&server, &[0])), &wanted);
    }
}

#[test]
fn restore_accepts_volumes_that_hold_only_lost_and_found() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let source = Server::start(Program::Ringd, &[]);
    source.put("a", "1");
    let backup = save(&source, directory.path());
    let volume = MountedFileSystem::tmpfs(256 << 20);
    let mounted = volume.as_ref().map(MountedFileSystem::path);
    let inside = ["data/member/wal", "data/wal", "wal"].map(|wal| Some(PathBuf::from(wal)));
    for wal in [None].into_iter().chain(inside).chain(mounted.map(Some)) {
        let mut server = Server::prepare(Program::Ringd, &[]);
        let data = server.data_directory();
        let wal = wal.map(|wal| data.with_file_name("").join(wal));
        let volumes = || [&data].into_iter().chain(&wal);
        volumes().for_each(|volume| fs::create_dir_all(volume.join("lost+found")).expect("a directory"));
        let flag = wal.as_ref().map(|wal| format!("--wal-dir={}", text(wal)));
        let flags: Vec<&str> = flag.as_deref().into_iter().collect();
        bump::restore(&server, &backup, None, &flags);
        for volume in volumes() {
            let names = fs::read_dir(volume).expect("a directory").flatten();
            let names: Vec<String> = names.map(|entry| entry.file_name().to_string_lossy().into()).collect();
            assert!(
                names.contains(&"lost+found".into()) && !names.concat().contains("restoring"),
                "{names:?}"
            );
        }
        let again = ["snapshot", "restore", text(&backup), "--data-dir", text(&data)];
        refuses(&[&again, &flags[..]].concat(), 1, &["not empty"]);
        server.set_arguments(&flags);
        server.restart();
        assert_eq!(server.put("a", "2"), 3);
    }
}

#[test]
fn restore_prints_the_texts_of_etcdutl() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let backup = save(&Server::start(Program::Ringd, &[]), directory.path());
    let restore = |suffix: &str| {
        let tools = [
            (command(&[]), "ours"),
            (Command::new(tool("reference/etcdutl")), "theirs"),
        ];
        tools.map(|(mut tool, name)| {
            tool.args(["snapshot", "restore", text(&backup), "--data-dir"]);
            tool.arg(directory.path().join([name, suffix].concat()));
            tool.arg("--initial-cluster=default=http://localhost:2380,other=http://localhost:2381");
            String::from_utf8_lossy(&tool.output().expect("the tool runs").stderr).into_owned()
        })
    };
    for printed in restore("1") {
        assert_eq!(
            printed.lines().filter(|line| line.contains("added member")).count(),
            2,
            "{printed}"
        );
    }
    let file = fs::File::options().write(true).open(&backup).expect("the backup");
    file.write_all_at(&[0; 512], 0).expect("the backup is changed");
    for printed in restore("2") {
        assert!(printed.contains("Error: expected sha256 "), "{printed}");
    }
    file.set_len(4096).expect("the backup is truncated");
    for printed in restore("3") {
        assert!(
            printed.contains("Error: snapshot missing hash but --skip-hash-check=false"),
            "{printed}"
        );
    }
}
