//! A command that writes a database refuses a disk on which it would not fit, and leaves nothing there.

use super::*;
use std::fs::{self, File};
use std::path::Path;
use support::incompressible;
use support::mount::MountedFileSystem;
use support::server::Program;

const SMALL_BYTES: u64 = 2 << 20;

fn server_with(program: Program, megabytes: u32, value: impl Fn(u32) -> Vec<u8>) -> Server {
    let server = Server::start(program, &[]);
    for number in 0..megabytes {
        server.put(&format!("key{number}"), value(number));
    }
    server
}

fn compressible(_: u32) -> Vec<u8> {
    vec![1; 1_000_000]
}

fn lack_in(directory: &Path) -> String {
    format!("not enough disk space in {}: ", directory.display())
}

#[track_caller]
fn assert_refused(output: CommandOutput, directory: &Path, needed: &str) {
    assert_fails(
        output,
        &[&lack_in(directory), needed, &format!(" and {SMALL_BYTES} bytes)")],
    );
    assert_eq!(fs::read_dir(directory).unwrap().count(), 0);
}

#[test]
fn snapshot_is_saved_only_where_it_fits_or_cannot_be_measured() {
    let (Some(small), Some(ramfs)) = (MountedFileSystem::tmpfs(SMALL_BYTES), MountedFileSystem::ramfs()) else {
        return;
    };
    for program in [Program::Ringd, Program::Reference] {
        let server = server_with(program, 4, compressible);
        // etcd commits its database only periodically.
        server.with_channel(async |channel| channel.defragment().await);
        let save = |file: &Path| output(server.ringctl("snapshot save").arg(file));
        let stream = |file: &Path| output(server.ringctl("snapshot save -").stdout(File::create(file).unwrap()));
        let saved = ramfs.path().join("saved");
        assert_succeeds(save(&saved));
        let needed = format!("({} and", fs::metadata(&saved).unwrap().len());
        let file = small.path().join("file");
        assert_refused(save(&file), &small.path(), &needed);
        assert_fails(stream(&file), &[&lack_in(&small.path()), &needed]);
        assert_eq!(fs::metadata(&file).unwrap().len(), 0);
        fs::remove_file(file).unwrap();
        assert_succeeds(stream(Path::new("/dev/null")));
        assert_succeeds(output(&mut server.ringctl("snapshot save -")));
    }
}

#[test]
fn offline_commands_refuse_a_small_disk_and_accept_one_without_a_size() {
    let (Some(small), Some(ramfs)) = (MountedFileSystem::tmpfs(SMALL_BYTES), MountedFileSystem::ramfs()) else {
        return;
    };
    let mut server = server_with(Program::Ringd, 4, compressible);
    server.stop();
    let data = server.data_directory().display().to_string();
    let pages = server.page_file().display().to_string();
    for (name, line) in [
        ("converted", format!("snapshot convert {pages} ")),
        ("salvaged", format!("salvage {data} ")),
        (
            "restored",
            format!("snapshot restore {pages} --value-compression=false --keep-revisions --data-dir="),
        ),
    ] {
        let run = |mount: &MountedFileSystem| offline(&format!("{line}{}/{name}", mount.path().display()));
        assert_refused(run(&small), &small.path(), "MiB are needed");
        assert_succeeds(run(&ramfs));
    }
    let directory = ramfs.path().display().to_string();
    let wal = format!("--wal-dir={}/wal", small.path().display());
    let restore = format!("snapshot restore {pages} --data-dir={directory}/other {wal}");
    assert_refused(offline(&restore), &small.path(), "another --wal-dir");
    let mut status = ringctl(&["snapshot", "status", "-"]);
    let converted = File::open(format!("{directory}/converted")).unwrap();
    assert_succeeds(output(status.env("TMPDIR", &directory).stdin(converted)));
    assert_succeeds(offline(&format!(
        "export --data-dir={directory}/restored --etcd-version=3.7"
    )));
}

#[test]
fn restore_needs_space_only_for_the_compressed_data() {
    let Some(mount) = MountedFileSystem::tmpfs(104 << 20) else {
        return;
    };
    let scratch = support::TestDirectory::create().unwrap();
    let restore = |server: Server| {
        let file = scratch.path().join("snapshot").display().to_string();
        assert_succeeds(online(&server, &format!("snapshot save {file}")));
        offline(&format!(
            "snapshot restore {file} --data-dir={}/data",
            mount.path().display()
        ))
    };
    let refused = restore(server_with(Program::Ringd, 40, |number| {
        incompressible(number, 1_000_000)
    }));
    assert_fails(refused, &[&lack_in(&mount.path()), "--data-dir"]);
    assert_eq!(fs::read_dir(mount.path()).unwrap().count(), 0);
    assert_succeeds(restore(server_with(Program::Ringd, 40, compressible)));
}

#[test]
fn backup_neither_spools_nor_restores_to_a_small_disk() {
    let Some(small) = MountedFileSystem::tmpfs(SMALL_BYTES) else {
        return;
    };
    let server = server_with(Program::Ringd, 4, compressible);
    let mut backup = BackupFixture::new();
    backup.start(&server.address(), &[&format!("--spool-dir={}", small.path().display())]);
    backup.wait_for_log(&lack_in(&small.path()));
    backup.kill();

    let backup = BackupFixture::of(&server, &[]);
    backup.wait_for_revision(5);
    assert_succeeds(backup.restore(&[]));
    let needed = format!("({} and", fs::metadata(backup.path("restored.db")).unwrap().len());
    let flag = format!("--output={}/restored.db", small.path().display());
    assert_refused(backup.run("restore", &[&flag]), &small.path(), &needed);
}

#[test]
fn defragmentation_of_etcds_database_needs_space_for_the_copy() {
    let Some(mount) = MountedFileSystem::tmpfs(6 << 20) else {
        return;
    };
    let mut server = server_with(Program::Reference, 4, compressible);
    server.with_channel(async |channel| channel.defragment().await);
    server.stop();
    let database = mount.path().join("db");
    let link = server.data_directory().join("member/snap/db");
    fs::copy(&link, &database).unwrap();
    fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&database, link).unwrap();
    let line = format!("defrag --data-dir={}", server.data_directory().display());
    assert_fails(offline(&line), &[&lack_in(&mount.path())]);
    assert_eq!(fs::read_dir(mount.path()).unwrap().count(), 1);
}
