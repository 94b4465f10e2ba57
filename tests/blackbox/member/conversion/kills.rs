//! Imports and exports of etcd data directories that are killed midway. `RINGD_CONVERSION_KILLS` sets the number of
//! kills, and `RINGD_SEED` repeats a run.
//!
//! Most steps take microseconds, so a timer would rarely hit them. Instead the process is traced, and killed at the
//! system call after which the names in the directory have changed a random number of times.

use super::{FIRST_SEGMENT, count_keys, killed_etcd, member_path, put_keys, restart_as};
use rand::{Rng, RngExt, SeedableRng};
use ringd_conversion::{ImportExportRecovery, SnapAndWalDirs, imported_from, recover};
use ringd_reactor::disk::OsFileSystem;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::DirEntryExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::ptr::null_mut;
use support::conversion::ringctl;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{number_from_environment, skipped};

/// More than the number of changes to file names that an import or export makes.
const CHANGES_MAX: usize = 32;

/// The paths and inodes below a directory.
fn names(directory: &Path, found: &mut BTreeSet<(PathBuf, u64)>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        names(&entry.path(), found);
        found.insert((entry.path(), entry.ino()));
    }
}

/// Runs the command, and kills it at the first system call of its main thread at which `is_time` returns true. Returns
/// false if it exited first.
#[allow(unsafe_code)]
fn kill_when(mut command: Command, mut is_time: impl FnMut() -> bool) -> io::Result<bool> {
    // SAFETY: the closure only makes a system call, which takes no pointer.
    unsafe {
        command.pre_exec(
            || match libc::ptrace(libc::PTRACE_TRACEME, 0, null_mut::<()>(), null_mut::<()>()) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            },
        );
    }
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let (process, mut status) = (child.id() as libc::pid_t, 0);
    loop {
        // SAFETY: `status` outlives the call.
        assert_eq!(unsafe { libc::waitpid(process, &mut status, 0) }, process);
        if !libc::WIFSTOPPED(status) {
            assert_eq!(status, 0, "{command:?} failed");
            return Ok(false);
        }
        if is_time() {
            child.kill()?;
            return child.wait().map(|_| true);
        }
        // SAFETY: the child is stopped and traced by this thread; the call takes no pointer.
        unsafe { libc::ptrace(libc::PTRACE_SYSCALL, process, null_mut::<()>(), null_mut::<()>()) };
    }
}

/// Starts an import or export, whichever the directory needs, and kills it after this many changes to file names.
fn kill_conversion(
    server: &Server,
    directories: &SnapAndWalDirs,
    changes: usize,
    random: &mut impl Rng,
) -> io::Result<bool> {
    let belongs_to_etcd = directories.belongs_to_etcd().expect("a database or a guard");
    let command = match (belongs_to_etcd, random.random()) {
        (true, true) => server.command(Program::Ringd),
        (true, false) => ringctl(server, &["import"]),
        (false, _) => ringctl(server, &["export", "--etcd-version=3.7"]),
    };
    let is_server = command.get_args().any(|argument| argument == "--log-level=warn");
    let (mut last, mut seen) = (BTreeSet::new(), 0);
    let mut is_too_late = false;
    let is_killed = kill_when(command, || {
        let mut now = BTreeSet::new();
        names(&server.data_directory(), &mut now);
        seen += usize::from(now != std::mem::replace(&mut last, now.clone()));
        // Unlike ringctl, the server keeps running after its import, so detect the import's end from the files.
        let is_imported =
            || !directories.belongs_to_etcd().expect("a file") && !directories.has_interrupted_conversion();
        is_too_late = is_server && is_imported();
        seen > changes || is_too_late
    })?;
    Ok(is_killed && !is_too_late)
}

#[test]
fn killed_conversions_leave_a_directory_that_starts_with_every_write() {
    let kills = number_from_environment("RINGD_CONVERSION_KILLS", 8);
    let seed = support::seed(1);
    let random = &mut rand_chacha::ChaCha8Rng::seed_from_u64(seed);
    // Short timeouts, because every start of etcd waits for an election.
    let mut server = killed_etcd(
        Program::Reference,
        &["--heartbeat-interval=10", "--election-timeout=100"],
    );
    let directories = SnapAndWalDirs::new(OsFileSystem, &server.data_directory(), &member_path(&server, "wal"));
    let (mut keys, mut states) = (20, BTreeMap::new());
    while states.values().sum::<u64>() < kills {
        match kill_conversion(&server, &directories, random.random_range(1..CHANGES_MAX), random) {
            Err(error) => return skipped(&format!("ptrace: {error}")),
            Ok(false) => continue,
            Ok(true) => {}
        }
        let belongs_to_etcd = directories.belongs_to_etcd().expect("a database or a guard");
        let has = |name| member_path(&server, "snap/converting").join(name).exists();
        let plan = ["plan-save.json", "plan-install.json"]
            .into_iter()
            .find(|name| has(*name));
        *states.entry((belongs_to_etcd, plan, has("db"))).or_default() += 1;
        // Sometimes the next kill interrupts the recovery from this kill.
        if random.random_ratio(1, 4) && states.values().sum::<u64>() < kills {
            continue;
        }
        if !belongs_to_etcd {
            let refused = ProcessOutput::of(server.command(Program::Reference));
            assert!(refused.output.contains("invalid database"), "{}", refused.output);
        }
        let uses_etcd = belongs_to_etcd && random.random_ratio(3, 4);
        restart_as(&mut server, if uses_etcd { Program::Reference } else { Program::Ringd });
        assert_eq!(count_keys(&server), keys);
        put_keys(&server, keys..keys + 3, 2000);
        keys += 3;
        server.kill();
        remove_saved_files(&server);
    }
    println!("kills by (etcd's directory, plan, staged database): {states:#?}");
}

/// Removes the files that an import or export saved, as the operator would. This also bounds the disk usage.
fn remove_saved_files(server: &Server) {
    for directory in ["snap", "wal"] {
        for entry in fs::read_dir(member_path(server, directory))
            .expect("a directory")
            .flatten()
        {
            if entry.file_name().to_string_lossy().starts_with("saved-") {
                fs::remove_dir_all(entry.path()).expect("the files are removed");
            }
        }
    }
}

/// Recovers an import that was killed just after its commit point, from checked-in samples of its progress files
/// (`plan-save.json` and `imported.json`, format 1).
#[test]
fn stored_plan_and_import_record_are_read() {
    let data = support::TestDirectory::create().expect("a directory");
    let (snap, wal) = (data.path().join("member/snap"), data.path().join("member/wal"));
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("member/conversion/samples");
    fs::create_dir_all(snap.join("converting")).expect("a directory");
    for name in ["plan-save.json", "imported.json"] {
        fs::copy(samples.join(name), snap.join("converting").join(name)).expect("a sample");
    }
    fs::write(snap.join("db"), "ringd data directory\n").expect("a guard");
    let wrong =
        recover(&SnapAndWalDirs::new(OsFileSystem, data.path(), &wal)).expect_err("the WAL directory is missing");
    assert!(wrong.to_string().contains("/var/lib/etcd/member/wal"), "{wrong}");
    fs::create_dir_all(wal.join("converting")).expect("a directory");
    fs::write(wal.join(FIRST_SEGMENT), "old").expect("a segment");
    fs::write(wal.join("converting").join(FIRST_SEGMENT), "new").expect("a segment");
    assert_eq!(
        recover(&SnapAndWalDirs::new(OsFileSystem, data.path(), &wal)).ok(),
        Some(ImportExportRecovery::Completed)
    );
    let read = |directory: &Path| fs::read_to_string(directory.join(FIRST_SEGMENT)).expect("a segment");
    assert_eq!([read(&wal), read(&wal.join("saved-1-etcd"))], ["new", "old"]);
    let version = imported_from(OsFileSystem, data.path()).expect("a valid record");
    assert_eq!(version.expect("a version").short(), "3.5");
}
