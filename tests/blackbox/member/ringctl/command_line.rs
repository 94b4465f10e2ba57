//! ringctl parses command lines as etcdutl does.

use super::{backup, command};
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use support::cli::ringctl_path;
use support::server::{Program, tool};

/// Runs a command line in a new directory that holds two copies of the backup, named `F` and `-F`. Returns the exit
/// code, the output, and the file names in that directory.
fn run(mut command: Command, line: &str, backup: &Path) -> (Option<i32>, String, Vec<String>) {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    for name in ["F", "-F"] {
        fs::copy(backup, directory.path().join(name)).expect("a copy");
    }
    let output = command.args(line.split(' ')).current_dir(&directory).output();
    let output = output.expect("the program starts");
    let entries = fs::read_dir(&directory).expect("the directory").flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().display().to_string()).collect();
    names.sort();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), printed, names)
}

/// Command lines whose output is compared as well.
const PRINTING: &[&str] = &[
    "--rev 250 hashkv F",
    "--rev=1 -w table hashkv --rev 0xfa F -wjson",
    "hashkv F --rev 0372 -w=fields",
    "hashkv --rev 2_50 -- -F",
    "--write-out json snap --timeout 1m st F",
    "snapshot -w json status F --help=false",
];

/// This line is accepted only under the name etcdutl.
const EMPTY_DIRECTORY: &str = "snapshot restore F --data-dir= --wal-dir= --timeout -1s";

const OTHERS: &[&str] = &[
    "--data-dir D snapshot restore F",
    "snapshot --data-dir=D restore F",
    "--data-dir restore --name default snapshot restore F",
    "--data-dir first s r F --data-dir=-last --skip-hash-check=false --skip-hash-check -w protobuf",
    "snapshot restore F --data-dir -D --bump-revision 0x10 --mark-compacted=T",
    EMPTY_DIRECTORY,
    "snapshot restore F --wal-dir= --timeout -1s",
    "snapshot restore F --data-dir",
    "snapshot restore F --data D",
    "snapshot restore F --skip-hash-check true",
    "snapshot restore F --bump-revision -1 --mark-compacted",
    "--data-dir D snapshot status F",
    "--data-dir D snapshot restore",
    "snapshot restore F F --help",
    "snapshot status F -w xml",
    "snapshot",
    "-w json",
    "help snapshot restore",
    "v extra -w xml",
    "hashkv",
    "hashkv F F",
    "d",
    "defrag --timeout 1s",
    "v",
    "com bash",
    "unknown",
];

#[test]
fn flags_and_commands_follow_cobra_and_pflag() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = backup(Program::Reference, directory.path());
    let mut differences = Vec::new();
    for line in PRINTING.iter().chain(OTHERS) {
        let mut program = command(&[]);
        program.arg0(if *line == EMPTY_DIRECTORY { "etcdutl" } else { "ringctl" });
        let mut ours = run(program, line, &backup);
        let mut theirs = run(Command::new(tool("reference/etcdutl")), line, &backup);
        if PRINTING.contains(line) {
            assert_eq!(theirs.0, Some(0), "{line}");
        } else {
            (ours.1, theirs.1) = Default::default();
        }
        if ours != theirs {
            differences.push(format!("{line}: {ours:?}, etcdutl {theirs:?}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn snapshot_save_works_after_a_separate_flag_value_and_with_a_full_stderr() {
    let server = support::server::Server::subject(&[]);
    let directory = support::TestDirectory::create().expect("a directory");
    let file = directory.path().join("backup");
    let mut command = Command::new(ringctl_path());
    command.args(["--endpoints", &server.address(), "snapshot", "save"]);
    let full = std::fs::File::options()
        .write(true)
        .open("/dev/full")
        .expect("a device");
    let output = command.arg(&file).stderr(full).output().expect("ringctl runs");
    assert!(output.status.success() && file.exists(), "{output:?}");
}
