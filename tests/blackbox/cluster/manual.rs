//! Executes the manual's commands verbatim. Blocks marked `sh` run in order in one shell, with their own directory,
//! network namespace and PID namespace.

use crate::support::cli::ringctl_path;
use crate::support::confined;
use crate::support::server::{Program, tool};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

/// The timeout for the commands of one manual page. It is generous: some are retried until a server is ready.
const TIMEOUT_SECONDS: &str = "240";

/// Starts a member at the default URLs, which most manual pages assume.
const MEMBER: &str = "\
ringd --data-dir member 2>member.log & member=$!
until etcdctl endpoint health; do sleep 1; done
";

/// Puts a key that must survive the commands of a manual page.
const PUT: &str = "etcdctl put kept here\n";
const KEPT: &str = "until test \"$(etcdctl get kept --print-value-only)\" = here; do sleep 1; done\n";

/// Setup commands for manual pages that assume an etcd under systemd.
const ETCD: &str = "\
etcd --data-dir etcd 2>etcd.log & etcd=$!
systemctl() { kill $etcd; wait $etcd || true; }
until etcdctl endpoint health; do sleep 1; done
";

/// The shell commands of a manual page, or of its sections with these headings.
pub(super) fn commands(page: &str, headings: &[&str]) -> String {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page);
    let text = fs::read_to_string(file).expect("a page of the manual");
    let part = |heading: &&str| {
        let (_, part) = text
            .split_once(&format!("\n{heading}\n"))
            .unwrap_or_else(|| panic!("{page} has no part {heading:?}"));
        part.split("\n## ").next().unwrap_or_default().to_string()
    };
    let parts = match headings {
        [] => vec![text.clone()],
        headings => headings.iter().map(part).collect(),
    };
    let blocks = parts.iter().flat_map(|part| part.split("\n```sh\n").skip(1));
    let blocks = blocks.filter_map(|block| Some(format!("{}\n", block.split("\n```").next()?)));
    let commands: String = blocks.collect();
    assert!(!commands.is_empty(), "no commands in {page}, {headings:?}");
    commands
}

/// Runs a script, which must succeed and print every string of `expected`.
fn run(script: &str, expected: &[&str]) {
    run_script(Program::Reference, ringctl_path(), script, expected);
}

/// Runs a shell script like `run`, but with the given program as the `etcd` command, and with etcd's own etcdctl.
pub(super) fn run_with(etcd: Program, script: &str, expected: &[&str]) {
    run_script(etcd, tool("reference/etcdctl"), script, expected);
}

fn run_script(etcd: Program, etcdctl: PathBuf, script: &str, expected: &[&str]) {
    let directory = tempfile::tempdir().expect("a directory");
    let programs = directory.path().join("programs");
    fs::create_dir(&programs).expect("a directory");
    for (name, program) in [
        ("ringd", Program::Ringd.path()),
        ("ringctl", ringctl_path()),
        ("etcd", etcd.path()),
        ("etcdctl", etcdctl),
    ] {
        symlink(program, programs.join(name)).expect("a link");
    }
    let others = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([programs].into_iter().chain(env::split_paths(&others)));
    // Redirect the manual's absolute paths into the temporary directory.
    let here = directory.path().display().to_string();
    let script = script
        .replace("/tmp/cluster", &format!("{here}/cluster"))
        .replace("/var/lib/ringd", &format!("{here}/ringd"));
    let script = format!("trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\n{script}");
    // All child processes die with the PID namespace. `unshare` itself ignores SIGTERM.
    let ended = Command::new("timeout")
        .args(["--signal=KILL", TIMEOUT_SECONDS])
        .args(["unshare", "--pid", "--fork", "--kill-child", "bash", "-euc", &script])
        .current_dir(directory.path())
        .env("PATH", path.expect("directories without colons"))
        .stdin(Stdio::null())
        .output()
        .expect("bash is started");
    let [stdout, stderr] = [&ended.stdout, &ended.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let output = format!("{stdout}{stderr}");
    // The cause comes first, because CI logs truncate long output.
    let last_errors = &stderr[stderr.rmatch_indices('\n').nth(5).map_or(0, |(at, _)| at)..];
    assert!(ended.status.success(), "{}: {last_errors}\n{output}", ended.status);
    for expected in expected {
        assert!(output.contains(expected), "{expected:?} is missing:\n{output}");
    }
}

/// Runs the commands of a page, or of some of its sections, between the commands `before` and `after`.
fn run_page(page: &str, headings: &[&str], before: &[&str], after: &[&str], expected: &'static [&str]) {
    let script = [&before.concat(), &commands(page, headings), &after.concat()[..]].concat();
    confined::in_network_namespace(move || run(&script, expected));
}

#[test]
fn standby_cluster_page_switches_over() {
    let expected = &["The destination is open at revision 2", "is fenced, at revision 2"];
    run_page("docs/operating/standby-cluster.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn assembly_page_founds_and_shrinks_a_cluster() {
    run_page(
        "docs/operating/assembly.md",
        &[],
        &["export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s\n"],
        &[],
        &["Removed member", "No unlisted member is left"],
    );
}

#[test]
fn readme_commands_succeed() {
    let expected = &["good day", "hello", "\"health\":\"true\""];
    run_page("README.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn tutorial_commands_succeed() {
    let expected = &["good day", "bye", "remaining(", "ann may not write", "green"];
    run_page("docs/start/tutorial.md", &[], &[], &[], expected);
}

#[test]
fn cluster_commands_succeed() {
    // Put the key as soon as the cluster is up. The manual page's commands leave a single member at the end.
    let put = "(until ETCDCTL_ENDPOINTS=http://127.0.1.1:2379 etcdctl put kept here; do sleep 1; done) &\n";
    let alone = "export ETCDCTL_ENDPOINTS=http://127.0.1.1:2379\n";
    let counted = "test \"$(etcdctl member list | wc -l)\" = 1\n";
    let expected = &[
        "promoted",
        "Leadership transferred",
        "colour\nblue",
        "for learner",
        "has replaced",
        "Downgrade cancel success",
    ];
    run_page(
        "docs/operating/clusters.md",
        &[],
        &[put],
        &[alone, KEPT, counted],
        expected,
    );
}

#[test]
fn backup_commands_succeed() {
    let restored = "export ETCDCTL_ENDPOINTS=http://127.0.0.1:3379\n";
    let page = "docs/operating/monitoring.md";
    run_page(page, &["## Backups"], &[MEMBER, PUT], &[restored, KEPT], &["REVISION"]);
    let backup = "etcdctl snapshot save backup.db\nkill $member; wait $member\n";
    let expected = &["revision 1000000002", "one/member/wal: sound", "put\tkept\there"];
    let offline = &[
        "## Restore a backup",
        "## Restore a page file",
        "## Inspect a backup",
        "## Compare histories",
        "## Verify a directory",
        "## Defragment a directory",
        "## Dump the contents",
    ];
    run_page(
        "docs/reference/ringctl.md",
        offline,
        &[MEMBER, PUT, backup],
        &[KEPT],
        expected,
    );
    let expected = &["SUCCESS", "holding /locks/report/"];
    run_page(
        "docs/reference/ringctl.md",
        &["## Online commands"],
        &[MEMBER],
        &[],
        expected,
    );
}

#[test]
fn continuous_backup_commands_restore_a_deleted_prefix() {
    let page = "docs/operating/backup.md";
    let recipe = commands(page, &["## Somebody deleted a prefix ten minutes ago"]);
    assert!(recipe.lines().count() <= 3 && recipe.contains("\"11m ago\""));
    let accident = "\
before=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)
etcdctl del --prefix /app/
until ringctl backup list /var/backups/ringd | grep ' to 3 '; do sleep 1; done
ringctl() { command ringctl \"$@\" <<<y; }
";
    let script = [
        MEMBER,
        "etcdctl put /app/config precious\n",
        &commands(page, &["## Start a backup"]),
        accident,
        &recipe.replace("11m ago", "$before"),
        "test \"$(etcdctl get /app/config --print-value-only)\" = precious\n",
        &commands(page, &["## Restore the whole store"]),
    ];
    let script = script.concat().replace("/var/backups/ringd", "backups");
    confined::in_network_namespace(move || run(&script, &["Reverted 1 of 1 keys", "Restored revision 2 "]));
}

#[test]
fn quota_commands_succeed() {
    run_page(
        "docs/operating/tenants.md",
        &[],
        &[MEMBER],
        &[],
        &["refused", "100.0%", "deleted"],
    );
}

#[test]
fn migration_commands_succeed() {
    // The test `cluster_faults::migration` runs the other sections of `docs/start/migration.md`.
    let parts = &["## From a backup"];
    run_page(
        "docs/start/migration.md",
        parts,
        &[ETCD, PUT],
        &[KEPT],
        &["restored etcd.db"],
    );
}

#[test]
fn health_alarm_and_tracing_commands_succeed() {
    let page = "docs/operating/monitoring.md";
    let expected = &["[+]linearizable_read ok", "compacted revision"];
    run_page(page, &["## Health", "## Alarms"], &[MEMBER, PUT], &[KEPT], expected);
    let serves = "until etcdctl endpoint health; do sleep 1; done\n";
    run_page(page, &["## Tracing"], &[], &[serves], &["is healthy"]);
}

#[test]
fn full_database_recipe_and_diagnostic_commands_succeed() {
    let (page, recipe) = ("docs/operating/diagnostics.md", &["## The database is full"]);
    assert!(commands(page, recipe).lines().count() <= 3);
    let member = MEMBER.replace("--data-dir", "--quota-backend-bytes=8000000 --data-dir");
    let fill = "for n in $(seq 99); do head -c 500000 /dev/urandom | etcdctl put /registry/events/$n || break; done\n";
    let writable = "until head -c 500000 /dev/urandom | etcdctl put again; do sleep 1; done\n";
    let expected = &[
        "database space exceeded",
        "    /registry/events/ ",
        "compacted revision",
    ];
    run_page(page, recipe, &[&member, PUT, fill], &[writable, KEPT], expected);
    let others = &["## Status", "## Usage by prefix", "## Live load", "## Audit log"];
    let expected = &["\"largest_keys\"", "LAGGING WATCH", "\"key\":\"/apps/\""];
    let patience = "export ETCDCTL_COMMAND_TIMEOUT=60s\n";
    run_page(page, others, &[MEMBER, PUT, patience], &[], expected);
}

#[test]
fn configuration_tls_user_and_json_commands_succeed() {
    run_page(
        "docs/reference/configuration.md",
        &[],
        &[],
        &[PUT, KEPT],
        &["is healthy"],
    );
    run_page("docs/operating/tls.md", &[], &[], &[], &["is healthy", "\nok"]);
    run_page(
        "docs/operating/users.md",
        &[],
        &[MEMBER, PUT],
        &[KEPT],
        &["blue", "Authentication Disabled"],
    );
    run_page(
        "docs/reference/json.md",
        &[],
        &[MEMBER, PUT],
        &[KEPT],
        &["\"created\":true", "\"events\""],
    );
}
