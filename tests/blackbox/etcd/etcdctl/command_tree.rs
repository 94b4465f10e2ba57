//! ringctl has every command and flag that etcdctl's help lists, and links select the program that it acts as.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::process::Command;

use super::comparison::prepare;
use support::cli::{CliProgram, ringctl_path};
use support::server::{Server, tool};

fn stdout(command: &mut Command) -> String {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Adds one entry for each command at or below `path`, and one for each flag with its short form, type and default.
fn collect(program: &dyn Fn() -> Command, path: &[&str], entries: &mut BTreeSet<String>) {
    let flags = if path == ["options"] { None } else { Some("--help") };
    let help = stdout(program().args(path).args(flags));
    entries.insert(path.join(" "));
    let mut section = "";
    for line in help.lines() {
        match line.strip_prefix("  ").map(str::trim_start) {
            None if !line.is_empty() => section = line,
            Some(flag) if flag.starts_with('-') && (section.ends_with("Flags:") || flags.is_none()) => {
                let syntax = flag.split("   ").next().unwrap_or_default();
                let default = flag.rsplit_once(" (default ").map_or("", |(_, default)| default);
                entries.insert(format!("{} {syntax} {default}", path.join(" ")));
            }
            Some(command) if section.ends_with(" commands") || section == "Available Commands:" => {
                let name = command.split(' ').next().unwrap_or_default();
                collect(program, &[path, &[name]].concat(), entries);
            }
            _ => {}
        }
    }
}

#[test]
fn ringctl_has_all_commands_and_flags_of_etcdctl() {
    let mut expected = BTreeSet::new();
    collect(&|| CliProgram::Etcdctl.command(), &[], &mut expected);
    for entry in [
        "role grant-permission --from-key ",
        "options -w, --write-out string \"simple\")",
    ] {
        assert!(expected.contains(entry), "{entry} is not in {expected:#?}");
    }
    let mut found = BTreeSet::new();
    collect(&|| CliProgram::Ringctl.command(), &[], &mut found);
    let missing: Vec<&String> = expected.difference(&found).collect();
    assert!(missing.is_empty(), "{missing:#?}");
    // Under its own name, ringctl must route each of these commands to the same code.
    for command in expected
        .iter()
        .filter(|entry| !entry.is_empty() && !entry.contains(" -"))
    {
        let help = stdout(Command::new(ringctl_path()).args(command.split(' ')).arg("-h"));
        assert!(help.contains(&format!("Usage:\n  ringctl {command} ")), "{help}");
    }
}

#[test]
fn links_select_the_program() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let link = |name: &str| Command::new(directory.path().join(name));
    for (name, offered, withheld) in [
        ("etcdctl", "make-mirror", "dump-db"),
        ("etcdutl", "restore", "make-mirror"),
    ] {
        symlink(ringctl_path(), directory.path().join(name)).expect("a link");
        let original = stdout(Command::new(tool(&format!("reference/{name}"))).arg("version"));
        assert_eq!(stdout(link(name).arg("version")), original);
        for shell in ["bash", "zsh", "fish", "powershell"] {
            let script = stdout(link(name).args(["completion", shell]));
            assert!(
                script.contains(name) && script.contains(offered) && !script.contains(withheld),
                "{name} {shell}"
            );
        }
    }
    assert!(stdout(Command::new(ringctl_path()).arg("version")).starts_with("ringctl version: "));
    let script = stdout(Command::new(ringctl_path()).args(["completion", "bash"]));
    assert!(script.contains("--dest-prefix") && script.contains("--bump-revision"));
    // etcdutl's `defrag` cannot work on a running member, so it demands `--data-dir`.
    let refused = link("etcdutl").arg("defrag").output().expect("the program starts");
    assert!(refused.status.code() == Some(1) && String::from_utf8_lossy(&refused.stderr).contains("--data-dir"));
}

#[test]
fn ringctl_mixes_online_and_offline_commands() {
    let server = Server::subject(&[]);
    prepare(&server, "put s value");
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let ringctl = |line: &str| {
        let mut command = Command::new(ringctl_path());
        command.env_clear().env("ETCDCTL_ENDPOINTS", server.address());
        command.env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        stdout(command.args(line.split(' ')).current_dir(&directory))
    };
    assert_eq!(ringctl("--consistency s get s"), "s\nvalue\n");
    assert!(ringctl("defrag").starts_with("Finished defragmenting"));
    assert!(ringctl("s sa backup.db").starts_with("Snapshot saved at backup.db\n"));
    assert!(ringctl("s s backup.db -w json").contains("\"revision\":2,"));
    ringctl("s r backup.db --data-dir restored");
    assert!(!ringctl("defrag --data-dir restored").contains("Finished defragmenting etcd member"));
    assert!(ringctl("verify --data-dir restored").contains("revision 2,"));
}
