//! Runs etcdctl 3.5.1 and 3.7.5 against the program under test and against etcd. Output and exit codes must match.
//! The same commands run with ringctl in etcdctl's place; the submodules compare those two in more detail.
//!
//! Masked: the endpoint, times, lease ids that the server chose, raft's term and index, sizes.

mod command_tree;
mod comparison;
mod errors;
mod formats;
mod long_running;
mod security;

use std::{
    fs::File,
    io::Write,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use support::cli::{CliProgram, mask_after};
use support::cluster::{CommandOutput, without_log};
use support::server::{Program, Server};

/// Timeout for a watch to print the expected output on a loaded machine.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Overrides etcdctl's default timeouts of 2 and 5 seconds, which a loaded machine can exceed.
const TIMEOUT_FLAGS: [&str; 3] = ["--dial-timeout=60s", "--command-timeout=60s", "--keepalive-timeout=60s"];
/// Numbers in JSON or in the `fields` format that differ from member to member.
const MEMBER_SPECIFIC_FIELDS: [&str; 12] = [
    "\"raft_term\":",
    "\"raftTerm\":",
    "\"raftIndex\":",
    "\"raftAppliedIndex\":",
    "\"dbSize\":",
    "\"dbSizeInUse\":",
    "\"DBSize\" : ",
    "\"DBSizeInUse\" : ",
    "\"RaftTerm\" : ",
    "\"RaftIndex\" : ",
    "\"RaftAppliedIndex\" : ",
    "remaining(",
];

/// One command-line client (etcdctl or ringctl) and the server that it runs against.
struct EtcdctlRunner {
    cli: CliProgram,
    server: Server,
    lease: String,
}

impl EtcdctlRunner {
    /// `cli` against the program under test, and the etcdctl that it must match against etcd.
    fn pair(cli: CliProgram) -> [Self; 2] {
        [
            Self::new(cli, Program::subject()),
            Self::new(cli.reference(), Program::Reference),
        ]
    }

    fn new(cli: CliProgram, program: Program) -> Self {
        let server = Server::start(
            program,
            &[
                "--unsafe-no-fsync",
                "--watch-progress-notify-interval=300ms",
                "--bcrypt-cost=4",
            ],
        );
        Self {
            cli,
            server,
            lease: String::new(),
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.cli.command();
        command
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={}", self.server.address()))
            .args(TIMEOUT_FLAGS);
        command.args(arguments.iter().map(|argument| argument.replace("LEASE", &self.lease)));
        command
    }

    /// Runs a command to completion. `LEASE` in an argument is replaced by the most recently granted lease.
    fn run(&mut self, arguments: &[&str], input: &str) -> CommandOutput {
        let mut command = self.command(arguments);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("etcdctl starts");
        child
            .stdin
            .take()
            .expect("a pipe")
            .write_all(input.as_bytes())
            .expect("etcdctl reads its input");
        let output = child.wait_with_output().expect("etcdctl exits");
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        if let Some(granted) = out.strip_prefix("lease ").and_then(|rest| rest.split(' ').next())
            && arguments.starts_with(&["lease", "grant"])
        {
            self.lease = granted.to_string();
        }
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        CommandOutput {
            out: self.mask(&out),
            error: self.mask(&without_log(&error)),
            code: output.status.code(),
        }
    }

    /// Runs a watch until it has printed enough, and returns what it printed.
    fn watch(&self, arguments: &[&str], enough: impl Fn(&str) -> bool) -> String {
        let directory = support::TestDirectory::create().expect("a temporary directory");
        let [path, stderr_path] = ["out", "error"].map(|name| directory.path().join(name));
        let read = |path: &Path| std::fs::read_to_string(path).expect("the output");
        let mut command = self.command(arguments);
        command
            .stdin(Stdio::null())
            .stdout(File::create(&path).expect("a file"))
            .stderr(File::create(&stderr_path).expect("a file"));
        let mut child = command.spawn().expect("etcdctl starts");
        let deadline = Instant::now() + WATCH_TIMEOUT;
        let printed = loop {
            // Check for exit before reading, so that no final output is missed.
            let ended = child.try_wait().expect("wait for a child");
            let printed = read(&path);
            if enough(&printed) {
                break printed;
            }
            let problem = match ended {
                Some(status) => format!("exited with {status}"),
                None if Instant::now() > deadline => format!("printed too little in {WATCH_TIMEOUT:?}"),
                None => {
                    thread::sleep(Duration::from_millis(10));
                    continue;
                }
            };
            let _ = child.kill();
            let program = self.server.program();
            panic!(
                "{arguments:?} on {program:?} {problem}:\n{printed}\n{}",
                read(&stderr_path)
            );
        };
        child.kill().expect("etcdctl is killed");
        child.wait().expect("etcdctl exits");
        self.mask(&printed)
    }

    fn mask(&self, text: &str) -> String {
        let mut masked = text.replace(&self.server.address(), "ENDPOINT");
        if let Ok(lease) = i64::from_str_radix(&self.lease, 16) {
            masked = masked
                .replace(&self.lease, "LEASE")
                .replace(&lease.to_string(), "LEASE");
        }
        for name in MEMBER_SPECIFIC_FIELDS {
            masked = mask_after(&masked, name, |character| character.is_ascii_digit());
        }
        mask_after(&masked, "took = ", |character| !character.is_whitespace())
    }
}

const FILL: &[&[&str]] = &[
    &["put", "a", "1"],
    &["put", "b", "3"],
    &["put", "c", "2"],
    &["put", "ab", "x"],
    &["put", "a", "4"],
    &["del", "c"],
    &["put", "c", "5"],
    &["put", "with space", "multi\nline"],
];

const READS: &[&[&str]] = &[
    &["get", "a"],
    &["get", "missing"],
    &["get", ""],
    &["get", "--prefix", ""],
    &["get", "--prefix", "a"],
    &["get", "--from-key", "b"],
    &["get", "a", "c"],
    &["get", "--rev=2", "--prefix", ""],
    &["get", "--rev=4", "--prefix", "a"],
    &["get", "--rev=100", "a"],
    &["get", "--prefix", "", "--sort-by=VALUE"],
    &["get", "--prefix", "", "--sort-by=MODIFY", "--order=DESCEND"],
    &["get", "--prefix", "", "--sort-by=CREATE"],
    &["get", "--prefix", "", "--sort-by=KEY", "--order=DESCEND"],
    &["get", "--prefix", "a", "--sort-by=VERSION"],
    &["get", "--prefix", "", "--limit=2"],
    &["get", "--prefix", "", "--limit=2", "-w", "json"],
    &["get", "--prefix", "", "--keys-only"],
    &["get", "--prefix", "", "--count-only"],
    &["get", "--prefix", "", "--count-only", "-w", "fields"],
    &["get", "--prefix", "", "--print-value-only"],
    &["get", "--prefix", "", "--hex"],
    &["get", "--prefix", "", "-w", "json"],
    &["get", "--prefix", "", "-w", "fields"],
    &["get", "--prefix", "", "--consistency=s"],
];

const WRITES: &[&[&str]] = &[
    &["put", "a", "5", "--prev-kv"],
    &["put", "a", "", "--ignore-value"],
    &["put", "missing", "", "--ignore-value"],
    &["put", "a", "6", "--lease=1234"],
    &["put", "a", "7", "-w", "json"],
    &["put", "new", "8", "--prev-kv", "-w", "json"],
    &["del", "missing"],
    &["del", "new", "--prev-kv"],
    &["del", "ab", "--prev-kv", "-w", "json"],
    &["del", "--prefix", "with"],
    &["get", "--prefix", "", "-w", "json"],
];

/// The lease commands. They run last: once a server-chosen lease id is attached to a key, the hashes differ.
const LEASES: &[&[&str]] = &[
    &["lease", "list"],
    &["lease", "grant", "500"],
    &["put", "leased", "x", "--lease=LEASE"],
    &["put", "leased", "y", "--ignore-lease"],
    &["get", "leased", "-w", "fields"],
    &["lease", "list"],
    &["lease", "timetolive", "LEASE"],
    &["lease", "timetolive", "LEASE", "--keys"],
    &["lease", "keep-alive", "--once", "LEASE"],
    &["lease", "revoke", "LEASE"],
    &["lease", "revoke", "LEASE"],
    &["lease", "timetolive", "LEASE"],
    &["lease", "keep-alive", "--once", "LEASE"],
    &["get", "leased"],
    &["lease", "grant", "0"],
    &["lease", "grant", "9000000001"],
    &["lock", "name", "--", "echo", "locked"],
];

const CLUSTER: &[&[&str]] = &[
    &["endpoint", "health"],
    &["endpoint", "hashkv"],
    &["endpoint", "hashkv", "-w", "json"],
    &["endpoint", "status", "-w", "json"],
    &["endpoint", "status", "-w", "fields"],
    &["member", "list"],
    &["member", "list", "-w", "json"],
    &["member", "list", "-w", "table"],
    &["alarm", "list"],
    &["compaction", "4"],
    &["compaction", "4"],
    &["compaction", "1000"],
    &["compaction", "5", "--physical"],
    &["get", "--rev=3", "a"],
    &["get", "--rev=5", "--prefix", "a"],
    &["endpoint", "hashkv"],
];

/// Interactive txn input: compares, success operations and failure operations, separated by empty lines.
const TRANSACTIONS: &[&str] = &[
    "value(\"a\") = \"4\"\n\nput t yes\nget t\n\nput t no\n\n",
    "mod(\"a\") > \"100\"\n\nput t yes\n\nput t no\nget a\ndel b\n\n",
    "create(\"none\") = \"0\"\nversion(\"a\") > \"1\"\n\nget --prefix a\n\n\n\n",
    "\nput d 1\nput d 2\n\n\n\n",
];

fn compare_version(cli: CliProgram) {
    let [mut subject, mut reference] = EtcdctlRunner::pair(cli);
    let mut both = |arguments: &[&str], input: &str| {
        let (ours, theirs) = (subject.run(arguments, input), reference.run(arguments, input));
        assert_eq!(ours, theirs, "{cli:?} {arguments:?} {input:?}: subject, then reference");
        ours
    };
    for arguments in FILL.iter().chain(READS) {
        both(arguments, "");
    }
    for transaction in TRANSACTIONS {
        both(&["txn", "--interactive"], transaction);
        both(&["txn", "-w", "json"], transaction);
    }
    for arguments in WRITES.iter().chain(CLUSTER).chain(LEASES) {
        let printed = both(arguments, "");
        if arguments[..2] == ["endpoint", "health"] {
            assert!(format!("{printed:?}").contains("is healthy"), "{printed:?}");
        }
    }
}

#[test]
fn etcdctl_3_7_output_matches() {
    compare_version(CliProgram::Etcdctl);
}

#[test]
fn etcdctl_3_5_1_output_matches() {
    compare_version(CliProgram::Etcdctl351);
}

#[test]
fn ringctl_output_matches() {
    compare_version(CliProgram::Ringctl);
}

/// Compares watches from past revisions, of prefixes, with previous values and with progress notifications.
fn compare_watches(cli: CliProgram) {
    let [mut subject, mut reference] = EtcdctlRunner::pair(cli);
    for arguments in FILL {
        assert_eq!(subject.run(arguments, ""), reference.run(arguments, ""));
    }
    let watches: &[(&[&str], usize)] = &[
        (&["watch", "--rev=1", "a"], 6),
        (&["watch", "--rev=3", "--prefix", ""], 22),
        (&["watch", "--rev=1", "--prefix", "a", "--prev-kv"], 11),
        (&["watch", "--rev=2", "b", "d"], 12),
    ];
    for (arguments, lines) in watches {
        let enough = |printed: &str| printed.lines().count() >= *lines;
        let (ours, theirs) = (subject.watch(arguments, enough), reference.watch(arguments, enough));
        assert_eq!(
            theirs.lines().count(),
            *lines,
            "{arguments:?} printed an unexpected number of lines: {theirs}"
        );
        assert_eq!(ours, theirs, "{cli:?} {arguments:?}");
    }
    // JSON output shows the timing-dependent batching of events, so only the events are compared.
    let json = ["watch", "--rev=5", "--prefix", "", "--prev-kv", "-w", "json"];
    let enough = |printed: &str| events_of(printed).len() >= 5;
    let (ours, theirs) = (
        events_of(&subject.watch(&json, enough)),
        events_of(&reference.watch(&json, enough)),
    );
    assert_eq!(theirs.len(), 5, "{theirs:#?}");
    assert_eq!(ours, theirs, "{cli:?} {json:?}");

    let progress = ["watch", "missing", "--progress-notify"];
    let enough = |printed: &str| printed.ends_with('\n');
    let (ours, theirs) = (subject.watch(&progress, enough), reference.watch(&progress, enough));
    assert_eq!(theirs.lines().next(), Some("progress notify: 9"));
    assert_eq!(ours.lines().next(), theirs.lines().next(), "{cli:?}");
}

/// The events of all complete lines of a watch in JSON.
fn events_of(printed: &str) -> Vec<serde_json::Value> {
    let responses = printed
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    responses
        .flat_map(|response| response["Events"].as_array().cloned().unwrap_or_default())
        .collect()
}

#[test]
fn etcdctl_3_7_watch_output_matches() {
    compare_watches(CliProgram::Etcdctl);
}

#[test]
fn etcdctl_3_5_1_watch_output_matches() {
    compare_watches(CliProgram::Etcdctl351);
}

#[test]
fn ringctl_watch_output_matches() {
    compare_watches(CliProgram::Ringctl);
}

const ROOT: &str = "--user=root:secret";
const ANN: &str = "--user=ann:secret";

const MAKE_USERS: &[&[&str]] = &[
    &["auth", "status"],
    &["auth", "enable"],
    &["user", "add", "root:secret"],
    &["user", "add", "root:secret"],
    &["user", "add", "ann", "--new-user-password=other"],
    &["user", "add", "certified", "--no-password"],
    &["user", "add", "typed", "--interactive=false"],
    &["user", "passwd", "ann", "--interactive=false"],
    &["user", "passwd", "nobody", "--interactive=false"],
    &["role", "add", "reader"],
    &["role", "add", "reader"],
    &["role", "add", ""],
    &["role", "grant-permission", "reader", "read", "a"],
    &["role", "grant-permission", "reader", "read", "b", "d"],
    &["role", "grant-permission", "reader", "readwrite", "own/", "--prefix"],
    &["role", "grant-permission", "reader", "write", "x", "--from-key"],
    &["role", "grant-permission", "reader", "read", "d", "b"],
    &["role", "grant-permission", "nothing", "read", "a"],
    &["role", "get", "reader"],
    &["role", "get", "reader", "-w", "json"],
    &["role", "get", "reader", "-w", "fields"],
    &["role", "get", "nothing"],
    &["role", "revoke-permission", "reader", "b", "d"],
    &["role", "revoke-permission", "reader", "x", "--from-key"],
    &["role", "revoke-permission", "reader", "x"],
    &["user", "grant-role", "ann", "reader"],
    &["user", "grant-role", "ann", "nothing"],
    &["user", "grant-role", "nobody", "reader"],
    &["user", "get", "ann", "--detail"],
    &["put", "own/key", "v"],
];

/// The commands that run with authentication enabled.
const USE_USERS: &[&[&str]] = &[
    &["auth", "status"],
    &["auth", "disable"],
    &["user", "list"],
    &["get", "own/key"],
    &["--user=root:wrong", "user", "list"],
    &["--user=nobody:secret", "user", "list"],
    &["--user=root", "--password=secret", "user", "list"],
    &[ROOT, "user", "list", "-w", "json"],
    &[ROOT, "role", "list"],
    &[ROOT, "role", "get", "root"],
    &[ROOT, "user", "revoke-role", "root", "root"],
    &[ROOT, "user", "delete", "root"],
    &[ROOT, "role", "delete", "root"],
    &[ROOT, "lock", "name", "echo", "locked"],
    &[ANN, "user", "list"],
    &[ANN, "user", "get", "ann"],
    &[ANN, "user", "get", "root"],
    &[ANN, "user", "grant-role", "ann", "root"],
    &[ANN, "role", "get", "reader"],
    &[ANN, "role", "get", "root"],
    &[ANN, "auth", "disable"],
    &[ANN, "get", "own/key"],
    &[ANN, "put", "a", "v"],
    &[ANN, "watch", "secret"],
    &[ANN, "lock", "own/lock", "echo", "locked"],
    &[ANN, "lock", "lock", "echo", "locked"],
    &[ANN, "elect", "office", "ann"],
    &[ANN, "elect", "--listen", "office"],
];

const REMOVE_USERS: &[&[&str]] = &[
    &[ROOT, "user", "revoke-role", "ann", "reader"],
    &[ROOT, "user", "revoke-role", "ann", "reader"],
    &[ANN, "get", "own/key"],
    &[ROOT, "user", "delete", "ann"],
    &[ROOT, "user", "delete", "ann"],
    &[ANN, "get", "own/key"],
    &[ROOT, "role", "delete", "reader"],
    &[ROOT, "auth", "disable"],
    &["auth", "status"],
    &["user", "list"],
];

/// Compares user and role commands and permission checks, including locks and elections.
fn compare_users(cli: CliProgram) {
    let mut sides = EtcdctlRunner::pair(cli);
    let run = |sides: &mut [EtcdctlRunner; 2], arguments: &[&str]| {
        let typed = arguments.contains(&"--interactive=false");
        let input = if typed { "secret\n" } else { "" };
        let [ours, theirs] = sides.each_mut().map(|side| side.run(arguments, input));
        assert_eq!(ours, theirs, "{cli:?} {arguments:?}: subject, then reference");
        ours.out
    };
    for arguments in MAKE_USERS {
        run(&mut sides, arguments);
    }
    assert_eq!(run(&mut sides, &["auth", "enable"]), "Authentication Enabled\n");
    for arguments in USE_USERS {
        run(&mut sides, arguments);
    }
    // These commands hold the lock or leadership until they are killed. Their keys end with the lease id.
    for arguments in [&[ANN, "lock", "own/lock"][..], &[ANN, "elect", "own/office", "ann"]] {
        let [ours, theirs] = sides.each_ref().map(|side| {
            let printed = side.watch(arguments, |printed| printed.lines().count() == 2);
            mask_after(&printed, &format!("{}/", arguments[2]), |character| {
                character.is_ascii_hexdigit()
            })
        });
        assert_eq!(ours, theirs, "{cli:?} {arguments:?}");
    }
    for arguments in REMOVE_USERS {
        run(&mut sides, arguments);
    }
}

#[test]
fn etcdctl_3_7_auth_output_matches() {
    compare_users(CliProgram::Etcdctl);
}

#[test]
fn etcdctl_3_5_1_auth_output_matches() {
    compare_users(CliProgram::Etcdctl351);
}

#[test]
fn ringctl_auth_output_matches() {
    compare_users(CliProgram::Ringctl);
}
