//! The manual's commands, carried out as they stand: blocks marked `sh` run one after the other in one shell, in a
//! directory, a network and a process space of their own.

use crate::support::confined;
use crate::support::server::{Program, tool};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

/// Far more than it takes: some commands are repeated until a server is ready for them.
const LONGEST_S: &str = "240";

/// What most pages presuppose: a member at the default URLs.
const MEMBER: &str = "\
ringd --data-dir member 2>member.log & member=$!
until etcdctl endpoint health; do sleep 1; done
";

/// A key that has to outlive what follows.
const PUT: &str = "etcdctl put kept here\n";
const KEPT: &str = "until test \"$(etcdctl get kept --print-value-only)\" = here; do sleep 1; done\n";

/// An etcd under systemd.
const ETCD: &str = "\
etcd --data-dir etcd 2>etcd.log & etcd=$!
systemctl() { kill $etcd; wait $etcd || true; }
until etcdctl endpoint health; do sleep 1; done
";

/// The commands of a page, or of some of its parts.
fn commands(page: &str, headings: &[&str]) -> String {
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

/// Runs a script that has to succeed and to say all of `expected`.
fn run(script: &str, expected: &[&str]) {
    let directory = tempfile::tempdir().expect("a directory");
    let programs = directory.path().join("programs");
    fs::create_dir(&programs).expect("a directory");
    for (name, program) in [
        ("ringd", Program::Ringd.path()),
        ("ringctl", env!("CARGO_BIN_EXE_ringctl-under-test").into()),
        ("etcd", Program::Reference.path()),
        ("etcdctl", tool("reference/etcdctl")),
    ] {
        symlink(program, programs.join(name)).expect("a link");
    }
    let others = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([programs].into_iter().chain(env::split_paths(&others)));
    // Places that the manual names are in the directory.
    let here = directory.path().display().to_string();
    let script = script
        .replace("/tmp/cluster", &format!("{here}/cluster"))
        .replace("/var/lib/ringd", &format!("{here}/ringd"));
    // All that it started ends with it. `unshare` itself ignores SIGTERM.
    let ended = Command::new("timeout")
        .args(["--signal=KILL", LONGEST_S])
        .args(["unshare", "--pid", "--fork", "--kill-child", "bash", "-euc", &script])
        .current_dir(directory.path())
        .env("PATH", path.expect("directories without colons"))
        .stdin(Stdio::null())
        .output()
        .expect("bash is started");
    let said = [ended.stdout, ended.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(ended.status.success(), "{}\n{said}", ended.status);
    for expected in expected {
        assert!(said.contains(expected), "{expected:?} is missing:\n{said}");
    }
}

/// Carries out the commands of a page, or of some of its parts, after and before others.
fn carry_out(page: &str, headings: &[&str], before: &[&str], after: &[&str], expected: &'static [&str]) {
    let script = [&before.concat(), &commands(page, headings), &after.concat()[..]].concat();
    confined::in_a_network_of_its_own(move || run(&script, expected));
}

#[test]
fn the_first_steps() {
    let expected = &["good day", "hello", "\"health\":\"true\""];
    carry_out("README.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn the_tutorial() {
    let expected = &["good day", "bye", "remaining(", "ann may not write", "green"];
    carry_out("docs/tutorial.md", &[], &[], &[], expected);
}

#[test]
fn clusters() {
    // The key is put as soon as there is a cluster, of which one member is left in the end.
    let put = "(until ETCDCTL_ENDPOINTS=http://127.0.1.1:2379 etcdctl put kept here; do sleep 1; done) &\n";
    let alone = "export ETCDCTL_ENDPOINTS=http://127.0.1.1:2379\n";
    let counted = "test \"$(etcdctl member list | wc -l)\" = 1\n";
    let expected = &["promoted", "Leadership transferred", "Downgrade cancel success"];
    carry_out("docs/clusters.md", &[], &[put], &[alone, KEPT, counted], expected);
}

#[test]
fn backups() {
    let restored = "export ETCDCTL_ENDPOINTS=http://127.0.0.1:3379\n";
    let page = "docs/operations.md";
    carry_out(page, &["## Backups"], &[MEMBER, PUT], &[restored, KEPT], &["REVISION"]);
    let backup = "etcdctl snapshot save backup.db\nkill $member; wait $member\n";
    let expected = &["revision 1000000002", "one/member/wal: sound", "put\tkept\there"];
    carry_out("docs/ringctl.md", &[], &[MEMBER, PUT, backup], &[KEPT], expected);
}

#[test]
fn migration_from_etcd() {
    let parts = &["## Migrate from etcd"];
    carry_out(
        "docs/operations.md",
        parts,
        &[ETCD, PUT],
        &[KEPT],
        &["restored etcd.db"],
    );
}

#[test]
fn health_alarms_and_tracing() {
    let page = "docs/operations.md";
    let expected = &["[+]linearizable_read ok", "compacted revision"];
    carry_out(page, &["## Health", "## Alarms"], &[MEMBER, PUT], &[KEPT], expected);
    let serves = "until etcdctl endpoint health; do sleep 1; done\n";
    carry_out(page, &["## Tracing"], &[], &[serves], &["is healthy"]);
}

#[test]
fn settings_and_users() {
    carry_out("docs/configuration.md", &[], &[], &[PUT, KEPT], &["is healthy"]);
    carry_out("docs/tls.md", &[], &[], &[], &["is healthy", "\nok"]);
    carry_out(
        "docs/users.md",
        &[],
        &[MEMBER, PUT],
        &[KEPT],
        &["blue", "Authentication Disabled"],
    );
    carry_out(
        "docs/json.md",
        &[],
        &[MEMBER, PUT],
        &[KEPT],
        &["\"created\":true", "\"events\""],
    );
}
