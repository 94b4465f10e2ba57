//! The etcdctl commands that run until a signal, the end of their input, or the end of a data transfer.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::comparison::{CLIS, CliComparison, RunningCliProcess, SERVER_FLAGS, command, prepare, run};
use super::{CommandOutput, mask_after};
use support::cli::CliProgram;
use support::cluster::Cluster;
use support::grpc::Channel;
use support::ports::ReservedPort;
use support::server::{Program, Server, bound_to_this_thread, tool};
use support::{block_on, etcd, wait};

/// Runs a scenario with each client on its own server, and compares the outputs. Lease IDs in keys are masked.
fn compare(
    comparison: &mut CliComparison,
    line: &str,
    scenario: impl Fn(&mut RunningCliProcess, &Server),
) -> CommandOutput {
    let outputs = [0, 1].map(|side| {
        let server = &comparison.servers[side];
        let mut process = RunningCliProcess::start(command(CLIS[side], &server.address(), line));
        scenario(&mut process, server);
        let output = process.finish();
        CommandOutput {
            out: mask_after(&output.out, "name/", |character| character.is_ascii_hexdigit()),
            ..output
        }
    });
    comparison.compare(line, outputs)
}

fn wait_for_keys(server: &Server, prefix: &str, count: usize) {
    let line = format!("get {prefix} --prefix --count-only -w fields");
    let expected = format!("\"Count\" : {count}\n");
    wait::within(super::WATCH_TIMEOUT, &expected, || {
        prepare(server, &line).ends_with(&expected)
    });
}

/// Revokes the lease of the only key of the lock or election `name`.
fn revoke_holder(server: &Server) {
    let keys = prepare(server, "get name/ --prefix --keys-only");
    prepare(
        server,
        &format!("lease revoke {}", keys.trim().trim_start_matches("name/")),
    );
}

#[test]
fn interactive_watch_matches() {
    let mut comparison = CliComparison::start(&[]);
    comparison.line("put a 1");
    let output = compare(&mut comparison, "watch -i", |watch, server| {
        watch.send("watch --rev 2 --prefix --prev-kv \"a\"\n");
        watch.wait_for_output("PUT\na\n1\n");
        prepare(server, "del a");
        watch.wait_for_output("DELETE\n");
        watch.send("progress\n");
        watch.wait_for_output("progress notify: 3\n");
        watch.send("watch b --rev 4 -- printenv ETCD_WATCH_VALUE\n");
        prepare(server, "put b two~words");
        watch.wait_for_output("\"two words\"\n");
    });
    assert_eq!(output.code, Some(3));
}

#[test]
fn lock_and_election_lifecycles_match() {
    let mut comparison = CliComparison::start(&[]);
    for (line, printed) in [("lock name", "\n\n"), ("elect name me", "\nme\n")] {
        let released = compare(&mut comparison, line, |holder, server| {
            holder.wait_for_output(printed);
            holder.signal("-TERM");
            wait_for_keys(server, "name/", 0);
        });
        assert_eq!(released.code, Some(0));
    }
    let expired = compare(&mut comparison, "lock name --ttl 9", |holder, server| {
        holder.wait_for_output("\n\n");
        revoke_holder(server);
    });
    assert_eq!(expired.error, "Error: session expired\n");
    let holders = (comparison.servers.each_ref())
        .map(|server| RunningCliProcess::start(command(CliProgram::Etcdctl, &server.address(), "elect name first")));
    holders.iter().for_each(|holder| holder.wait_for_output("first\n"));
    for line in ["lock name", "elect name second"] {
        let interrupted = compare(&mut comparison, line, |waiter, server| {
            wait_for_keys(server, "name/", 2);
            waiter.signal("-INT");
            wait_for_keys(server, "name/", 1);
        });
        assert_eq!(interrupted.error, "Error: context canceled\n");
    }
    let observed = compare(&mut comparison, "elect -l name", |observer, _| {
        observer.wait_for_output("first\n");
        observer.signal("-INT");
    });
    assert_eq!((observed.out.as_str(), observed.code), ("name/0\nfirst\n", Some(0)));
}

#[test]
fn keep_alive_renews_until_the_lease_is_revoked() {
    let server = Server::subject(&SERVER_FLAGS);
    let granted = prepare(&server, "lease grant 9");
    let lease = granted.split(' ').nth(1).expect("a lease ID");
    let renewed = format!("lease {lease} keepalived with TTL(9)\n");
    let line = format!("lease keep-alive {lease}");
    let processes = CLIS.map(|cli| RunningCliProcess::start(command(cli, &server.address(), &line)));
    processes
        .iter()
        .for_each(|process| process.wait_for_output(&renewed.repeat(2)));
    prepare(&server, &format!("lease revoke {lease}"));
    for output in processes.map(RunningCliProcess::finish) {
        assert_eq!(
            output.out.replace(&renewed, ""),
            format!("lease {lease} expired or revoked.\n")
        );
        assert_eq!(output.code, Some(0));
    }
}

#[test]
fn leases_locks_and_elections_work_through_the_grpc_proxy() {
    let server = Server::subject(&SERVER_FLAGS);
    let port = ReservedPort::reserve();
    let address = format!("127.0.0.1:{}", port.number());
    // The other versions are built without the proxy.
    let mut proxy = bound_to_this_thread(Program::Etcd351.path());
    proxy
        .env_clear()
        .args(["grpc-proxy", "start", "--endpoints", &server.address()]);
    proxy.args(["--listen-addr", &address, "--advertise-client-url", &address]);
    let _proxy = RunningCliProcess::start(proxy);
    let start = |line: &str| RunningCliProcess::start(command(CliProgram::Ringctl, &address, line));

    let leader = start("elect name me");
    leader.wait_for_output("\nme\n");
    let waiter = start("lock name --ttl 60 printenv ETCD_LOCK_KEY");
    wait_for_keys(&server, "name/", 2);
    leader.signal("-TERM");
    waiter.wait_for_output("name/");
    assert_eq!([leader.finish().code, waiter.finish().code], [Some(0); 2]);

    let granted = prepare(&server, "lease grant 12");
    let lease = granted.split(' ').nth(1).expect("a lease ID");
    let renewed = format!("lease {lease} keepalived with TTL(12)\n");
    assert_eq!(start(&format!("lease keep-alive --once {lease}")).finish().out, renewed);
    start(&format!("lease keep-alive {lease}")).wait_for_output(&renewed.repeat(2));
    start("lease keep-alive 1").wait_for_output("expired or revoked");

    // The control: this proxy does cancel a renewal whose stream is half-closed at once.
    block_on(wait::until_async("the proxy cancels a renewal", async || {
        let channel = Channel::connect(&address).await.expect("a connection");
        let renewed = channel.call::<()>(etcd::LEASE_KEEP_ALIVE, &()).await;
        renewed.is_err_and(|status| status.message == "context canceled")
    }));
}

#[test]
fn commands_without_a_timeout_say_why_they_wait() {
    let mut cluster = Cluster::start(&[Program::Ringd; 2]);
    cluster.members[1].kill();
    let start = |member: usize, line: &str| {
        let mut command = CliProgram::Ringctl.command();
        command
            .args(["--endpoints", &cluster.members[member].address()])
            .args(line.split(' '));
        RunningCliProcess::start(command)
    };
    let without_quorum = start(0, "lease keep-alive 1");
    for unconnected in ["lock name", "watch key", "user list", "snapshot save file"].map(|line| start(1, line)) {
        unconnected.wait_for_log("refused");
    }
    without_quorum.wait_for_log(r#""msg":"a call keeps failing; retrying""#);
}

#[test]
fn make_mirror_writes_the_same_history() {
    let comparison = CliComparison::start(&[]);
    let source = Server::subject(&SERVER_FLAGS);
    for line in ["put in/a 1", "put in/b 2", "put out 3"] {
        prepare(&source, line);
    }
    let mirror = |flags: &str| {
        [0, 1].map(|side| {
            let line = format!("make-mirror {} {flags}", comparison.servers[side].address());
            RunningCliProcess::start(command(CLIS[side], &source.address(), &line))
        })
    };
    let wait =
        |prefix: &str, count| (comparison.servers.iter()).for_each(|server| wait_for_keys(server, prefix, count));
    let renaming = mirror("--prefix in/ --dest-prefix copy/ --max-txn-ops 2");
    wait("copy/", 2);
    let transaction = "\ndel in/a\nput in/c 1\nput in/d 1\nput in/e 1\nput other 1\n\n\n";
    assert_eq!(
        run(CliProgram::Etcdctl, &source.address(), "txn", transaction).code,
        Some(0)
    );
    wait("copy/", 4);
    drop(renaming);
    for (flags, prefix, count) in [("--rev 5", "other", 1), ("--prefix in/ --no-dest-prefix", "e", 1)] {
        let _mirrors = mirror(flags);
        wait(prefix, count);
    }
    let [ours, theirs] = (comparison.servers.each_ref()).map(|server| prepare(server, "get '' --prefix -w fields"));
    assert_eq!(ours, theirs);
    prepare(&source, "compaction 5");
    let [ours, theirs] = mirror("--rev 3").map(RunningCliProcess::finish);
    assert!(
        ours == theirs && ours.error.contains("compacted"),
        "{ours:?} {theirs:?}"
    );
}

#[test]
fn snapshot_save_writes_a_valid_private_backup() {
    for server in [Server::subject(&SERVER_FLAGS), Server::reference(&SERVER_FLAGS)] {
        prepare(&server, &format!("put large {}", "x".repeat(100_000)));
        let directory = support::TestDirectory::create().expect("a temporary directory");
        let file = directory.path().join("backup.db");
        let [ours, theirs] = CLIS.map(|cli| {
            std::fs::write(&file, "an older backup").expect("a file");
            let output = run(cli, &server.address(), &format!("snapshot save {}", file.display()), "");
            let restored = directory.path().join(format!("{cli:?}"));
            let mut restore = Command::new(tool("reference/etcdutl"));
            restore
                .args(["snapshot", "restore"])
                .arg(&file)
                .arg("--data-dir")
                .arg(restored);
            assert!(restore.output().expect("etcdutl runs").status.success(), "{cli:?}");
            assert_eq!(file.metadata().expect("the backup").permissions().mode() & 0o777, 0o600);
            assert!(!file.with_extension("db.part").exists());
            output
        });
        assert_eq!(ours, theirs);
    }
}

/// Replaces every number, because the measurements differ.
fn without_numbers(text: &str) -> String {
    text.replace(|character: char| character.is_ascii_digit() || character == '-', "")
}

#[test]
fn checks_write_report_and_clean_up() {
    let server = Server::subject(&SERVER_FLAGS);
    prepare(&server, "put taken/key value");
    for line in ["check perf --prefix taken/", "check datascale --prefix taken/"] {
        let [ours, theirs] = CLIS.map(|cli| run(cli, &server.address(), line, ""));
        assert!(ours == theirs && ours.code == Some(3), "{ours:?} {theirs:?}");
    }
    let line = "check datascale --auto-compact --auto-defrag";
    let [ours, theirs] = CLIS.map(|cli| run(cli, &server.address(), line, ""));
    assert_eq!(
        (without_numbers(&ours.out), ours.code),
        (without_numbers(&theirs.out), Some(0))
    );
    assert!(ours.out.contains("Compacted with revision 10003\n"), "{ours:?}");

    // SIGINT ends the one-minute run early. The verdicts depend on the machine's load, so only their form is checked.
    let perf = RunningCliProcess::start(command(
        CliProgram::Ringctl,
        &server.address(),
        "check perf --prefix perf/",
    ));
    wait::until("the load starts", || {
        !prepare(&server, "get perf/ --prefix --limit 1").is_empty()
    });
    perf.signal("-INT");
    let output = perf.finish();
    let verdict = if output.code == Some(0) { "PASS" } else { "FAIL" };
    let lines: Vec<&str> = output.out.lines().collect();
    assert_eq!(lines.len(), 4, "{output:?}");
    for (line, expected) in lines
        .iter()
        .zip(["Throughput ", "Slowest request took ", "Stddev ", verdict])
    {
        assert!(line.contains(expected), "{output:?}");
    }
    wait_for_keys(&server, "''", 1);
}
