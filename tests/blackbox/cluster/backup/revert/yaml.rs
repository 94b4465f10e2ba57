//! `-w yaml` in each command. `tests/k8s/schema` compares every type with Go's JSON.

use super::*;
use support::cli::CliProgram;

const CONFIG_MAP: &str = "apiVersion: v1\ndata:\n  debug: \"no\"\nkind: ConfigMap\nmetadata:\n  name: name\n";
const STORED: &[u8] = b"k8s\x00\n\x0f\n\x02v1\x12\tConfigMap\x12\x15\n\x06\n\x04name\x12\x0b\n\x05debug\x12\x02no";

#[test]
fn every_command_prints_the_object() {
    let server = Server::subject(&[]);
    put(&server, "/c", STORED);
    delete(&server, "/c");
    let document = |details: &str| format!("---\n# /c: {details}\n{CONFIG_MAP}");
    let result = assert_succeeds(run(&server, "get /c --rev=2 -w yaml"));
    assert_eq!((result.out, &*result.error), (document("revision 2"), ""));
    let history = document("create at revision 2") + "---\n# /c: delete at revision 3\n";
    assert_eq!(printed(&server, "history /c -w yaml"), history);

    let plan = printed(&server, "revert --exact-key /c --to-revision=2 --dry-run -w yaml");
    assert!(plan.starts_with(&(document("create") + "---\n# Reverting")), "{plan}");

    let events = document("put at revision 2") + "---\n# /c: delete at revision 3\n";
    let mut watch = ringctl(&["watch", "/c", "--rev=2", "-w", "yaml", "--endpoints", &server.address()]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let watched: String = lines
        .take(events.lines().count())
        .map(|line| line.unwrap() + "\n")
        .collect();
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(watched, events);

    let directory = support::TestDirectory::create().unwrap();
    let file = directory.path().join("snapshot").display().to_string();
    printed(&server, &format!("snapshot save {file}"));
    assert_eq!(
        printed(&server, &format!("dump-db {file} --bucket key -w yaml")),
        events
    );
    assert_eq!(run(&server, &format!("snapshot status {file} -w yaml")).code, Some(4));
}

#[test]
fn etcdctl_and_commands_that_write_refuse_yaml() {
    let server = Server::subject(&[]);
    put(&server, "/a", "1");
    let mut etcdctl = CliProgram::Ringctl.command();
    etcdctl.args(["get", "/a", "-w", "yaml", "--endpoints", &server.address()]);
    for result in [output(&mut etcdctl), run(&server, "del /a -w yaml")] {
        assert_eq!(
            (result.code, &result.error[..]),
            (Some(4), "Error: unsupported output format\n")
        );
    }
    assert_eq!(contents(&server), ["/a=1"]);
}

#[test]
fn commands_warn_of_values_that_kubectl_would_skip() {
    let server = Server::subject(&[]);
    put(&server, "/a", "k8s:enc:aescbc:v1:key:ciphertext");
    delete(&server, "/a");
    for line in [
        "get /a --rev=2",
        "history /a",
        "revert --exact-key /a --to-revision=2 --dry-run --allow-undecodable",
    ] {
        let result = assert_succeeds(run(&server, &format!("{line} -w yaml")));
        assert_contains(&result.error, &["cannot be shown in full: 1"]);
    }
}
