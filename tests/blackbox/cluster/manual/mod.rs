//! Executes the manual's commands verbatim. Blocks marked `sh` run in order in one shell, with their own directory
//! and their own network, mount and PID namespaces.

mod operating;
mod reference;
mod runbooks;
mod start;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};
use support::cli::ringctl_path;
use support::confined;
use support::server::{Program, tool};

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
    blocks(page, headings).concat()
}

/// The same commands, block by block.
fn blocks(page: &str, headings: &[&str]) -> Vec<String> {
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
    let blocks: Vec<String> = parts.iter().flat_map(|part| sh_blocks(part)).collect();
    assert!(!blocks.is_empty(), "no commands in {page}, {headings:?}");
    blocks
}

/// The `sh` blocks of a Markdown text. One in a list loses the indentation of its fence.
fn sh_blocks(text: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(fence) = lines.find(|line| line.trim_start() == "```sh") {
        let indentation = fence.trim_end_matches("```sh");
        let body = lines.by_ref().take_while(|line| line.trim_start() != "```");
        let body = body.flat_map(|line| [line.strip_prefix(indentation).unwrap_or(line), "\n"]);
        blocks.push(body.collect::<String>());
    }
    blocks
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
    let directory = support::TestDirectory::create().expect("a directory");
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
        .args(["unshare", "--mount", "--pid", "--fork", "--kill-child"])
        .args(["bash", "-euc", &script])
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
