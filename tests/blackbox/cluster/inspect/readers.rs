//! The commands that read keys, and ringctl's own offline commands, on each kind of target. Each works, or names the
//! real cause and changes nothing.

use super::sources::files_in;
use super::*;
use crate::backup::harness::{assert_fails, put};
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};
use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::server::Program;
use support::wait;

const PROGRAMS: [Program; 4] = [Program::Ringd, Program::Reference, Program::Etcd36, Program::Etcd351];

/// Each prints a line with `/app/` if it works.
const LIVE: [&str; 7] = [
    "ls /app/",
    "ls /app/*/b/",
    "usage /app/",
    "usage /app/*/b/",
    "history /app/ --prefix --diff",
    "diff cluster@1 cluster --prefix=/app/",
    "diff member:ADDRESS@1 member:ADDRESS --prefix=/app/",
];
/// The same, for a data directory.
const STORED: [&str; 6] = [
    "get /app/ --prefix --from=DIR --command-timeout=1ms",
    "ls /app/ --from=DIR --command-timeout=1ms",
    "usage /app/ --from=DIR --command-timeout=1ms",
    "history /app/ --prefix --from=DIR --command-timeout=1ms",
    "diff DIR@1 DIR --command-timeout=1ms",
    "dump-db DIR --timeout=1ms",
];
/// These take only the data directory itself. The first two only read it.
const OFFLINE: [&str; 7] = [
    "verify --data-dir=DIR --timeout=1ms",
    "dump-logs --data-dir=DIR --timeout=1ms",
    "salvage DIR OUT --timeout=1ms",
    "move-wal --data-dir=DIR --to=OUT --timeout=1ms",
    "import --data-dir=DIR --timeout=1ms",
    "export --data-dir=DIR --etcd-version=3.7 --timeout=1ms",
    "set-aside --data-dir=DIR --timeout=1ms",
];

#[track_caller]
fn assert_works(line: &str, result: CommandOutput) {
    let code = Some(i32::from(line.starts_with("diff")));
    assert!(
        result.code == code && result.out.contains("/app/"),
        "{line}: {result:?}"
    );
}

#[track_caller]
fn assert_names(line: &str, result: CommandOutput, cause: &str) {
    let has_code = if line.starts_with("diff") {
        result.code == Some(2)
    } else {
        matches!(result.code, Some(1 | 2))
    };
    let is_named = result.error.to_lowercase().contains(&cause.to_lowercase());
    assert!(
        has_code && is_named && result.out.is_empty(),
        "{line}: {cause}: {result:?}"
    );
}

/// Runs the commands for a cluster at the same time, since each may wait for its timeout.
fn run_live(server: &Server, flags: &str) -> Vec<(&'static str, CommandOutput)> {
    let address = server.address();
    let run = |line: &str| {
        let line = format!("{line} --endpoints=ADDRESS {flags}").replace("ADDRESS", &address);
        output(&mut ringctl(&Vec::from_iter(line.split(' '))))
    };
    std::thread::scope(|scope| {
        let threads = LIVE.map(|line| scope.spawn(move || (line, run(line))));
        threads.map(|thread| thread.join().unwrap()).into()
    })
}

/// The selected commands must fail each time. On a loaded machine, their timeout can pass before they learn the cause.
fn await_cause(server: &Server, is_selected: impl Fn(&str) -> bool, cause: &str) {
    let mut silent = Vec::from_iter(LIVE.into_iter().filter(|line| is_selected(line)));
    wait::until(cause, || {
        for (line, result) in run_live(server, "--command-timeout=2s") {
            if silent.contains(&line) {
                silent.retain(|other| *other != line || !result.error.contains(cause));
                assert_names(line, result, "Error: ");
            }
        }
        if silent.is_empty() { Ok(()) } else { Err(silent.clone()) }
    });
}

/// Runs a command without root's right to ignore the modes of files, and asserts that a failed one creates nothing.
fn run_on(line: &str, directory: &Path) -> CommandOutput {
    let scratch = support::TestDirectory::create().unwrap();
    let line = line.replace("DIR", directory.to_str().unwrap());
    let mut command = ringctl(&Vec::from_iter(line.split(' ')));
    // SAFETY: `prctl` is async-signal-safe, and takes no pointer here. It fails for a user who is not root.
    unsafe {
        command.pre_exec(|| {
            for capability in [CapabilitySet::DAC_OVERRIDE, CapabilitySet::DAC_READ_SEARCH] {
                let _ = remove_capability_from_bounding_set(capability);
            }
            Ok(())
        });
    }
    let result = output(command.current_dir(scratch.path()));
    let is_empty = fs::read_dir(scratch.path()).unwrap().next().is_none();
    assert!(is_empty || result.code == Some(0), "{line}: {result:?}");
    result
}

fn check_users(server: &Server) {
    const TIMEOUTS: &str = "--command-timeout=60s --dial-timeout=60s";
    for line in [
        "user add root:root",
        "user grant-role root root",
        "user add nobody:nobody",
        "user add app:app",
        "role add app",
        "role grant-permission app read /app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        printed(server, line);
    }
    for (line, result) in run_live(server, &format!("{TIMEOUTS} --user=app:app")) {
        assert_works(line, result);
    }
    for (flags, cause) in [
        (" --user=nobody:nobody", "permission denied"),
        (" --user=app:wrong", "authentication failed"),
        ("", "user name is empty"),
    ] {
        for (line, result) in run_live(server, &format!("{TIMEOUTS}{flags}")) {
            assert_names(line, result, cause);
        }
    }
}

fn check_stopped(directory: &Path) {
    let before = files_in(directory);
    let member = directory.join("member");
    for line in STORED {
        assert_works(line, run_on(line, directory));
    }
    for line in &OFFLINE[..2] {
        assert_succeeds(run_on(line, directory));
    }
    for line in STORED {
        assert_works(line, run_on(line, &member));
    }
    for line in OFFLINE {
        assert_names(line, run_on(line, &member), "pass the directory that contains member");
    }
    for closed in [directory, &member] {
        fs::set_permissions(closed, Permissions::from_mode(0o000)).unwrap();
        let results = Vec::from_iter(
            STORED
                .iter()
                .chain(&OFFLINE)
                .map(|line| (line, run_on(line, directory))),
        );
        fs::set_permissions(closed, Permissions::from_mode(0o700)).unwrap();
        for (line, result) in results {
            assert_names(line, result, "permission denied");
        }
    }
    assert!(files_in(directory) == before, "the directory was changed");
}

#[test]
fn commands_work_on_each_server_and_its_directory_or_name_the_cause() {
    for program in PROGRAMS {
        let is_ringd = program == Program::Ringd;
        let mut server = Server::start(program, &["--bcrypt-cost=4"]);
        put(&server, "/app/a/b/c", "value");
        for (line, result) in run_live(&server, "--command-timeout=60s") {
            assert_works(line, result);
        }
        check_users(&server);
        let directory = server.data_directory();
        // There is nothing to export from etcd's directory.
        for line in (STORED.iter().chain(&OFFLINE)).filter(|line| is_ringd || !line.starts_with("export")) {
            assert_names(line, run_on(line, &directory), "locked by another process");
        }
        server.stop();
        check_stopped(&directory);
    }
}

#[test]
fn mistyped_path_is_named_and_nothing_is_created() {
    let scratch = support::TestDirectory::create().unwrap();
    let typo = scratch.path().join("typo");
    let others = [
        "recover --data-dir=DIR",
        "snapshot convert DIR OUT",
        "snapshot restore DIR --data-dir=OUT/below",
    ];
    for line in STORED.iter().chain(&OFFLINE[..7]).chain(&others) {
        assert_names(line, run_on(line, &typo), "typo: No such file");
    }
    assert!(files_in(scratch.path()).is_empty() && !typo.exists());
}

#[test]
fn snapshot_in_place_of_a_directory_is_not_called_corrupt() {
    let (server, scratch) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    let snapshot = save(&server, scratch.path());
    for line in OFFLINE {
        let result = run_on(line, snapshot.as_ref());
        assert!(!result.error.contains("corrupt"), "{result:?}");
        assert_fails(
            result,
            &[if line.starts_with("salvage") {
                "from a snapshot"
            } else {
                "data directory"
            }],
        );
    }
}

#[test]
fn commands_work_with_tls_flags_and_name_tls_without_them() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let [cacert, cert, key] = ["ca.crt", "server.crt", "server.key"].map(|name| files.path(name).display().to_string());
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &as_args(&files.for_clients()));
        let flags = format!("--cacert={cacert} --cert={cert} --key={key}");
        printed(&server, &format!("put /app/a/b/c value {flags}"));
        for (line, result) in run_live(&server, &format!("{flags} --command-timeout=60s")) {
            assert_works(line, result);
        }
        await_cause(&server, |_| true, "TLS");
    }
}

/// Only what names one member's own data still works, and nothing else passes for a current or an empty result.
#[test]
fn member_without_a_quorum_is_read_alone_or_named() {
    for program in [Program::Ringd, Program::Reference] {
        let mut cluster = Cluster::start(&[program; 2]);
        put(&cluster.members[0], "/app/a/b/c", "value");
        cluster.members[1].kill();
        let server = &mut cluster.members[0];
        let is_local = |line: &str| line.contains("member:");
        for line in LIVE.iter().filter(|line| is_local(line)) {
            assert_works(line, run(server, &line.replace("ADDRESS", &server.address())));
        }
        await_cause(server, |line| !is_local(line), "no leader");
        // After a restart without a quorum, a member holds its clients without an answer.
        server.kill();
        server.spawn().unwrap();
        wait::until("the port", || TcpStream::connect(server.address()).ok());
        await_cause(server, |line| !is_local(line), &server.address());
    }
}
