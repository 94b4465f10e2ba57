//! A script's unset variable selects neither all keys nor another cluster. Under the name etcdctl, it does.

use super::*;
use std::fs;
use support::cli::CliProgram;

#[test]
fn empty_key_deletes_and_grants_nothing_and_all_does() {
    let server = Server::subject(&[]);
    // A line that ends in a blank ends in an empty word.
    let run = |line: &str, input: &str| with_input(ringctl(&[]), &server, line, input);
    let etcdctl = |line: &str, input: &str| with_input(CliProgram::Ringctl.command(), &server, line, input);
    put(&server, "a", "1");
    control(&server, "role add r");
    for line in [
        "del --prefix ",
        "del --from-key ",
        "del --range a ",
        "del --all a",
        "del --all ",
        "del --all --prefix",
        "role grant-permission r read --prefix ",
        "role grant-permission r read --from-key ",
        "role grant-permission r read --all a",
        "role revoke-permission r --prefix ",
    ] {
        assert_fails(run(line, ""), &["--all"]);
    }
    assert_fails(run("txn", "\nput b 1\ndel --prefix \"\"\n"), &["line 3", "--all"]);
    assert_fails(etcdctl("del --all", ""), &["unknown flag"]);
    assert_fails(etcdctl("txn", "\ndel --all\n\n\n"), &["unknown flag"]);
    assert_fails(run("watch a b c", ""), &["too many arguments"]);
    assert_eq!(contents(&server), ["a=1"]);
    let permissions = || control(&server, "role get r");
    let none = permissions();
    assert!(!none.contains("open ended"), "{none}");

    assert_succeeds(etcdctl("role grant-permission r read --prefix ", ""));
    let all = permissions();
    control(&server, "role revoke-permission r --all");
    assert_eq!(permissions(), none);
    control(&server, "role grant-permission r read --all");
    assert!(permissions() == all && all != none);
    let deletions: [&dyn Fn() -> CommandOutput; 3] =
        [&|| run("del --all", ""), &|| run("txn", "\ndel --all\n"), &|| {
            etcdctl("del --prefix ", "")
        }];
    for delete in deletions {
        put(&server, "\0", "1");
        put(&server, "z", "1");
        assert_succeeds(delete());
        assert!(contents(&server).is_empty());
    }
}

#[test]
fn empty_variable_selects_no_other_cluster() {
    let server = Server::subject(&[]);
    // The missing file would end each command before it could turn to the default endpoint.
    let health = |program| named(program, &["endpoint", "health", "--cacert=missing"]);
    for name in ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"] {
        assert_fails(output(health("ringctl").env(name, "")), &["no available endpoints"]);
        assert_fails(output(health("etcdctl").env(name, "")), &["open missing"]);
        let mut command = ringctl(&[]);
        command.env(name, "");
        assert_succeeds(with_input(command, &server, "put a 1", ""));
    }
    assert_fails(
        output(health("ringctl").arg("--discovery-srv=")),
        &["no available endpoints"],
    );
    assert_fails(offline("defrag --endpoints="), &["no available endpoints"]);
    let mut command = ringctl(&[]);
    command.env("ETCDCTL_EXPECT_CLUSTER", "");
    assert_fails(with_input(command, &server, "del a", ""), &["invalid --expect-cluster"]);
    assert_eq!(contents(&server), ["a=1"]);
}

#[test]
fn status_refuses_what_a_restore_refuses_and_a_restore_needs_its_directory() {
    let (server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    let file = directory.path().join("file");
    control(&server, &format!("snapshot save {}", file.display()));
    let run = |name: &str, line: &str| {
        let mut command = named(name, &Vec::from_iter(line.split(' ')));
        output(command.current_dir(&directory))
    };
    assert_fails(
        run("ringctl", "snapshot restore file --data-dir="),
        &["--data-dir is empty"],
    );
    let whole = fs::read(&file).unwrap();
    let status = assert_succeeds(run("ringctl", "snapshot status file")).out;
    for lost in [1, 32] {
        fs::write(&file, &whole[..whole.len() - lost]).unwrap();
        let refusal = run("ringctl", "snapshot restore file").error;
        assert_fails(run("ringctl", "snapshot status file"), &["missing hash", &refusal]);
        assert_eq!(run("ringctl", "snapshot status file --skip-hash-check").out, status);
        assert_eq!(run("etcdutl", "snapshot status file").out, status);
    }
}
