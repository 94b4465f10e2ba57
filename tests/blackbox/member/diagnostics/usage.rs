//! `ringctl usage` on a running member, a data directory and a backup.

use super::{enable_auth, json, printed, row, run};
use ringd_proto::etcdserverpb as pb;
use serde_json::{Value, json};
use std::process::Command;
use support::bump::LARGE_BUMP;
use support::cli::ringctl_path;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{etcd, incompressible};

fn put_all(server: &Server, pairs: impl IntoIterator<Item = (String, Vec<u8>)>) {
    server.with_channel(async |channel| {
        let put = |(key, value)| etcd::operation(pb::request_op::Request::RequestPut(etcd::put(key, value)));
        let operations: Vec<_> = pairs.into_iter().map(put).collect();
        for chunk in operations.chunks(100) {
            channel.txn(&etcd::txn_of(chunk.to_vec())).await;
        }
    });
}

/// The key count, live bytes, and number and bytes of stored versions of each prefix in a `ringctl usage` report.
fn figures(report: &Value) -> Value {
    let prefixes = report["prefixes"].as_array().expect("prefixes").iter();
    let of = |row: &Value| ["prefix", "keys", "live_bytes", "history_records", "history_bytes"].map(|f| row[f].clone());
    json!(Vec::from_iter(prefixes.map(of)))
}

/// Writes a known history. The defragmentation moves its first part from memory into the file.
fn fill(server: &Server) {
    put_all(
        server,
        (0..2500).map(|number| (format!("/r/pods/{number:04}"), vec![b'p'; 88])),
    );
    put_all(server, [("/r/big/one".to_string(), incompressible(1, 99_990))]);
    printed(server, "put /r/leases/a 1");
    printed(server, "defrag");
    for line in [
        "put /r/leases/a 22",
        "put /r/leases/a 333",
        "del /r/pods/0000",
        "put top v",
    ] {
        printed(server, line);
    }
}

fn expected_figures() -> Value {
    json!([
        ["", 2502, 349_918, 4, 137],
        ["/r/", 2501, 349_914, 4, 137],
        ["/r/big/", 1, 100_000, 0, 0],
        ["/r/leases/", 1, 14, 2, 25],
        ["/r/pods/", 2499, 249_900, 2, 112],
    ])
}

#[test]
fn member_directory_and_backup_report_the_same_exact_figures() {
    let mut server = Server::start(Program::Ringd, &["--quota-backend-bytes=10000000"]);
    fill(&server);
    let data_before = server.metric("ringd_data_bytes");
    let online = json(&server, "usage --limit 2");
    assert_eq!(figures(&online), expected_figures());
    let largest = [0, 1].map(|rank| online["largest_keys"][rank]["key"].clone());
    assert_eq!(largest, ["/r/big/one", "/r/pods/0001"]);
    let rewritten = json!([{"key": "/r/leases/a", "size": 14, "version": 3, "truncated": false}]);
    assert_eq!(online["most_rewritten_keys"], rewritten);
    let share = online["prefixes"][0]["quota_share"].as_f64().expect("a share");
    // A checkpoint between the measurements lowers the figure.
    let range = server.metric("ringd_data_bytes")..=data_before;
    assert!(range.contains(&(share * 1e7).round()), "{share} and {range:?}");
    let below = json!([["/r/l", 1, 14, 2, 25], ["/r/leases/", 1, 14, 2, 25]]);
    assert_eq!(figures(&json(&server, "usage /r/l --depth 1")), below);
    run(&server, "usage --limit 1").expect(0, &["quota 10 MB", "\n    /r/pods/  2499", "\n    (other)"]);

    let files = support::TestDirectory::create().expect("a directory");
    let (backup, directory) = (files.path().join("backup.db"), server.data_directory());
    printed(&server, &format!("snapshot save {}", backup.display()));
    assert!(server.stop().success());
    for source in [
        format!("--from={}", backup.display()),
        format!("--from={}", directory.display()),
    ] {
        let offline = json(&server, &format!("usage --limit 2 {source}"));
        assert_eq!(figures(&offline), expected_figures(), "{source}");
        for field in ["revision", "largest_keys", "most_rewritten_keys"] {
            assert_eq!(offline[field], online[field], "{source}");
        }
    }
    let bumped = files.path().join("bumped").display().to_string();
    let flags = format!("--data-dir={bumped} --bump-revision={LARGE_BUMP} --mark-compacted");
    let mut restore = std::process::Command::new(ringctl_path());
    restore
        .args(["snapshot", "restore"])
        .arg(&backup)
        .args(flags.split(' '));
    assert!(restore.output().expect("ringctl starts").status.success());
    let revision = json(&server, &format!("usage --from={bumped}"))["revision"].as_i64();
    assert_eq!(
        revision,
        online["revision"].as_i64().map(|revision| revision + LARGE_BUMP)
    );
    std::fs::create_dir(files.path().join("member")).expect("a directory");
    let elsewhere = format!("usage --from={}", files.path().display());
    run(&server, &elsewhere).expect(1, &["not a data directory"]);
}

#[test]
fn etcd_reports_its_history_only_from_its_directory() {
    let mut server = Server::reference(&[]);
    fill(&server);
    run(&server, "usage /r/").expect(0, &["/r/pods/", "2499", "did not report its history"]);
    run(&server, "top --once").expect(1, &["the server is etcd"]);
    server.stop();
    let report = json(&server, &format!("usage --from={}", server.data_directory().display()));
    assert_eq!(figures(&report), expected_figures());
}

#[test]
fn compacted_history_is_left_out_and_the_share_follows_compression() {
    let server = Server::start(Program::Ringd, &[]);
    for round in 0..2 {
        let random = (0..20).map(|number| (format!("random/{number}"), incompressible((round, number), 20_000)));
        put_all(
            &server,
            random.chain((0..20).map(|number| (format!("zeros/{number}"), vec![0; 20_000]))),
        );
    }
    printed(&server, "defrag");
    let report = json(&server, "usage");
    let [random, zeros] = ["random/", "zeros/"].map(|prefix| row(&report["prefixes"], "prefix", prefix));
    assert_eq!([&random["history_records"], &zeros["history_records"]], [20, 20]);
    assert!(zeros["quota_share"].as_f64().map(|share| 10.0 * share) < random["quota_share"].as_f64());
    run(&server, "compaction latest").expect(0, &["compacted revision 3"]);
    let all = &json(&server, "usage")["prefixes"][0];
    assert_eq!([&all["keys"], &all["history_records"]], [40, 0]);
}

#[test]
fn keys_are_escaped_and_arguments_validated() {
    let server = Server::start(Program::Ringd, &[]);
    put_all(
        &server,
        [("\x1b[2J\n/k".to_string(), vec![1]), ("user:1".to_string(), vec![1])],
    );
    let text = printed(&server, "usage");
    assert!(text.contains(r"\x1b[2J\x0a/k") && !text.contains('\x1b'), "{text}");
    assert_eq!(json(&server, "usage --separator :")["prefixes"][1]["prefix"], "user:");
    run(&server, "usage --depth 17").expect(128, &["at most 16"]);
    run(&server, "usage --separator ab").expect(128, &["single byte"]);
    run(&server, "usage -w fields").expect(4, &["not supported"]);
}

#[test]
fn top_and_the_usage_of_others_keys_need_the_root_role() {
    let server = Server::start(Program::Ringd, &["--bcrypt-cost=4"]);
    enable_auth(&server);
    run(&server, "usage /ann/ --user=ann:ann-secret").expect(0, &["/ann/", "did not report its history"]);
    for line in ["usage /", "top --once --interval=100ms"] {
        run(&server, line).expect(1, &["user name is empty"]);
        run(&server, &format!("{line} --user=ann:ann-secret")).expect(1, &["permission denied"]);
        run(&server, &format!("{line} --user=root:root")).expect(0, &["PREFIX"]);
    }
}

#[test]
fn links_lack_the_commands_and_abbreviations_keep_their_meaning() {
    let links = support::TestDirectory::create().expect("a directory");
    let run = |name: &str, line: &str| {
        let link = links.path().join(name);
        if !link.exists() {
            std::os::unix::fs::symlink(ringctl_path(), &link).expect("a link");
        }
        let mut command = Command::new(link);
        command.args(line.split(' '));
        ProcessOutput::of(command)
    };
    for name in ["etcdctl", "etcdutl"] {
        run(name, "usage").expect(1, &["usage"]);
        run(name, "top").expect(1, &["top"]);
        assert!(!run(name, "--help").output.contains("by key prefix"));
    }
    run("etcdctl", "compaction latest").expect(1, &["invalid syntax"]);
    run("ringctl", "--help").expect(0, &["Diagnostic commands", "by key prefix"]);
    run("ringctl", "us --help").expect(0, &["Manages users"]);
    for name in ["ringctl", "etcdctl"] {
        run(name, "member p --help").expect(0, &["member promote <"]);
    }
    run("ringctl", "t --help").expect(0, &["Runs a transaction"]);
}
