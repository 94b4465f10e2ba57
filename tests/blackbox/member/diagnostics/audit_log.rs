//! `--audit-log`: what is recorded, what never is, and what happens when the file cannot take more.

use super::{enable_auth, metric, printed, row, run};
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::{v3electionpb as election, v3lockpb as lock};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, process::Command};
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::users::AuthTokenClient;
use support::{etcd, http, wait};

pub(super) fn start(path: &Path, flags: &[&str]) -> Server {
    let log = format!("--audit-log={}", path.display());
    Server::start(
        Program::Ringd,
        &[&[&log, "--bcrypt-cost=4", "--cores=1"], flags].concat(),
    )
}

/// Stops the server, which must flush the log, and returns the lines without their time and address.
pub(super) fn final_lines(mut server: Server, path: &Path) -> Vec<Value> {
    assert!(server.stop().success());
    let text = fs::read_to_string(path).expect("the audit log");
    assert!(!text.contains("secret"), "{text}");
    let parse = |line| {
        let mut line: serde_json::Map<_, _> = serde_json::from_str(line).expect("a line of JSON");
        let mut take = |field| line.remove(field).and_then(|value| Some(value.as_str()?.to_string()));
        assert!(take("time").is_some_and(|time| time.ends_with('Z')));
        assert!(take("address").is_some_and(|address| address.starts_with("127.0.0.1:")));
        Value::Object(line)
    };
    text.lines().map(parse).collect()
}

pub(super) fn expect_lines(lines: &[Value], expected: Value) {
    for line in expected.as_array().expect("a list") {
        assert!(lines.contains(line), "{line} is missing from {:#}", json!(lines));
    }
}

fn post(server: &Server, path: &str, token: &str, body: &str) {
    let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: {token}");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    http::send_raw(&server.address(), "POST", request.as_bytes());
}

#[test]
fn writes_administration_and_refusals_are_recorded_with_their_user() {
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("audit.log");
    let server = start(&path, &[]);
    enable_auth(&server);
    for line in [
        "put /ann/a secret",
        "put /ann/\x1b\n secret",
        "get /ann/a",
        "del --prefix /ann/",
        "alarm list",
    ] {
        printed(&server, &format!("{line} --user=ann:ann-secret"));
    }
    for line in ["put /bob secret", "get --prefix /bob/", "compaction 2"] {
        run(&server, &format!("{line} --user=ann:ann-secret")).expect(1, &["permission denied"]);
    }
    run(&server, "put /ann/a secret --user=ann:wrong-secret").expect(2, &["authentication failed"]);
    printed(&server, "user delete ann --user=root:root");
    assert_eq!(
        fs::metadata(&path).expect("the file").permissions().mode() & 0o777,
        0o600
    );
    let lines = final_lines(server, &path);
    let (denied, error) = ("PermissionDenied", "etcdserver: permission denied");
    let expected = json!([
        {"user": "", "call": "UserAdd", "result": "OK", "name": "ann", "revision": 1},
        {"user": "", "call": "RoleGrantPermission", "result": "OK", "role": "apps", "permission": "READWRITE",
            "key": "/ann/", "range_end": "/ann0", "revision": 1},
        {"user": "ann", "call": "Put", "result": "OK", "key": "/ann/a", "revision": 2},
        {"user": "ann", "call": "Put", "result": "OK", "key": r"/ann/\x1b\x0a", "revision": 3},
        {"user": "ann", "call": "DeleteRange", "result": "OK", "key": "/ann/", "range_end": "/ann0", "revision": 4,
            "deleted": 2},
        {"user": "ann", "call": "Put", "result": denied, "key": "/bob", "error": error},
        {"user": "ann", "call": "Range", "result": denied, "key": "/bob/", "range_end": "/bob0", "error": error},
        {"user": "ann", "call": "Compact", "result": denied, "compact_revision": 2, "error": error},
        {"user": "", "call": "Authenticate", "result": "InvalidArgument", "name": "ann",
            "error": "etcdserver: authentication failed, invalid user ID or password"},
        {"user": "root", "call": "UserDelete", "result": "OK", "name": "ann", "revision": 4},
    ]);
    expect_lines(&lines, expected);
    let is_read = |line: &Value| (line["call"] == "Range" || line["call"] == "Alarm") && line["result"] == "OK";
    assert!(!lines.iter().any(is_read));
}

#[test]
fn gateway_locks_and_elections_are_recorded() {
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("audit.log");
    let server = start(&path, &[]);
    enable_auth(&server);
    server.with_channel(async |channel| {
        let (name, password) = ("ann".into(), "ann-secret".into());
        let login = channel
            .call(etcd::AUTHENTICATE, &pb::AuthenticateRequest { name, password })
            .await;
        let pb::AuthenticateResponse { token, .. } = login.expect("a login");
        // The key is "/ann/j".
        post(&server, "kv/put", &token, r#"{"key": "L2Fubi9q", "value": "c2VjcmV0"}"#);
        let (ann, lease) = (AuthTokenClient::with(&token), 0x1f);
        let grant = pb::LeaseGrantRequest { id: lease, ttl: 600 };
        let _: pb::LeaseGrantResponse = ann.call(&channel, etcd::LEASE_GRANT, &grant).await.expect("a lease");
        let request = etcd::lock("/ann/l", lease);
        let lock::LockResponse { key, .. } = ann.call(&channel, etcd::LOCK, &request).await.expect("the lock");
        let request = lock::UnlockRequest { key };
        let _: lock::UnlockResponse = ann.call(&channel, etcd::UNLOCK, &request).await.expect("an unlock");
        let (name, value) = ("/ann/e".into(), "secret".into());
        let request = election::CampaignRequest { name, lease, value };
        let _: election::CampaignResponse = ann.call(&channel, etcd::CAMPAIGN, &request).await.expect("a win");
        let revoke = pb::LeaseRevokeRequest { id: lease };
        let _: pb::LeaseRevokeResponse = ann.call(&channel, etcd::LEASE_REVOKE, &revoke).await.expect("a revoke");
    });
    let expected = json!([
        {"user": "ann", "call": "Put", "result": "OK", "key": "/ann/j", "revision": 2},
        {"user": "ann", "call": "LeaseGrant", "result": "OK", "ttl": 600, "lease": "1f", "revision": 2},
        {"user": "ann", "call": "Lock", "result": "OK", "key": "/ann/l/", "range_end": "/ann/l0", "lease": "1f"},
        {"user": "ann", "call": "Txn", "result": "OK", "revision": 3, "succeeded": true,
            "operations": [{"call": "Put", "key": "/ann/l/1f"}]},
        {"user": "ann", "call": "Unlock", "result": "OK", "key": "/ann/l/1f"},
        {"user": "ann", "call": "Campaign", "result": "OK", "key": "/ann/e/", "range_end": "/ann/e0", "lease": "1f"},
        {"user": "ann", "call": "LeaseRevoke", "result": "OK", "lease": "1f", "revision": 6, "deleted": 1},
    ]);
    expect_lines(&final_lines(server, &path), expected);
}

#[test]
fn filter_keeps_overlapping_ranges_and_the_executed_operations() {
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("audit.log");
    let server = start(&path, &["--audit-log-prefixes=/in/,/also/"]);
    printed(&server, "put /out/k v");
    printed(&server, "put /in/k v");
    server.with_channel(async |channel| {
        let put = |key: &str| Request::RequestPut(etcd::put(key, "secret"));
        let failing = pb::TxnRequest {
            compare: vec![etcd::mod_revision_is("none", 99)],
            failure: etcd::txn([Request::RequestDeleteRange(etcd::delete("/in/k"))]).success,
            ..etcd::txn([put("/in/not-executed")])
        };
        for request in [
            etcd::txn([put("/out/a"), Request::RequestTxn(failing)]),
            etcd::txn([put("/out/b")]),
        ] {
            channel.txn(&request).await;
        }
    });
    printed(&server, "del --prefix /");
    let expected = json!([
        {"user": "", "call": "Put", "result": "OK", "key": "/in/k", "revision": 3},
        {"user": "", "call": "Txn", "result": "OK", "revision": 4, "succeeded": true,
            "operations": [{"call": "DeleteRange", "key": "/in/k", "deleted": 1}]},
        {"user": "", "call": "DeleteRange", "result": "OK", "key": "/", "range_end": "0", "revision": 6, "deleted": 3},
    ]);
    assert_eq!(json!(final_lines(server, &path)), expected);
}

#[test]
fn write_is_recorded_with_its_revision_although_the_client_hung_up() {
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("audit.log");
    let server = start(&path, &[]);
    let stored = server.with_channel(async |channel| {
        for number in 0..40 {
            let mut call = channel.stream(etcd::PUT, &[]).await.expect("a call");
            call.send(&etcd::put(format!("k/{number}"), "v")).expect("a request");
            // The request must be sent before the reset, which would discard it.
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            // A write whose reset is read with it is never proposed. A round trip to the log core lets it get there.
            if number % 2 == 1 {
                let status = channel.call(etcd::STATUS, &pb::StatusRequest {}).await;
                let _: pb::StatusResponse = status.expect("a status");
            }
            call.cancel();
        }
        channel.put("last", "v").await;
        let stored = channel.range(&etcd::get_prefix("k/")).await;
        stored.kvs
    });
    let canceled = r#"grpc_code="Canceled",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    assert!(metric(&server, &format!("grpc_server_handled_total{{{canceled}}}")) > Some(0.0));
    let lines = json!(final_lines(server, &path));
    assert!(!stored.is_empty());
    for record in stored {
        let line = row(&lines, "key", std::str::from_utf8(&record.key).expect("a key"));
        assert_eq!(
            (&line["result"], &line["revision"]),
            (&json!("OK"), &json!(record.mod_revision))
        );
    }
}

/// Makes `count` transactions, each with an audit line of about 100 KB.
fn write_long_lines(server: &Server, count: usize) {
    server.with_channel(async |channel| {
        let request = etcd::txn((0..100).map(|number| Request::RequestPut(etcd::put(format!("{number:01000}"), ""))));
        for _ in 0..count {
            channel.txn(&request).await;
        }
    });
}

#[test]
fn full_file_is_rotated_without_losing_a_line() {
    let files = support::TestDirectory::create().expect("a directory");
    let mut server = start(
        &files.path().join("audit.log"),
        &[r#"--audit-log-rotation-config-json={"maxsize": 1}"#],
    );
    write_long_lines(&server, 25);
    assert!(server.stop().success());
    let read = |entry: std::io::Result<fs::DirEntry>| fs::read_to_string(entry.expect("a file").path());
    let texts: Result<Vec<String>, _> = fs::read_dir(files.path()).expect("the files").map(read).collect();
    let texts = texts.expect("their contents");
    assert!(texts.len() == 3 && texts.iter().all(|text| text.len() <= 1 << 20));
    assert_eq!(texts.concat().lines().count(), 25);
}

#[test]
fn moved_or_deleted_file_is_created_again() {
    let files = support::TestDirectory::create().expect("a directory");
    let (path, moved) = (files.path().join("audit.log"), files.path().join("moved"));
    for is_deleted in [false, true] {
        let server = start(&path, &[]);
        match is_deleted {
            true => fs::remove_file(&path).expect("the file is deleted"),
            false => fs::rename(&path, &moved).expect("the file is moved"),
        }
        write_long_lines(&server, 1);
        assert_eq!(final_lines(server, &path).len(), 1);
    }
    assert_eq!(fs::read_to_string(moved).expect("the moved file"), "");
}

#[test]
fn blocked_file_never_blocks_calls_and_dropped_lines_are_counted() {
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&path)
            .status()
            .expect("mkfifo runs")
            .success()
    );
    let pipe = fs::File::options()
        .read(true)
        .write(true)
        .open(&path)
        .expect("the pipe");
    let server = start(&path, &["--unsafe-no-fsync"]);
    write_long_lines(&server, 200);
    let dropped = metric(&server, "ringd_audit_dropped_lines_total").expect("the counter") as usize;
    assert!(dropped > 0);
    let (mut lines, mut reported) = (BufReader::new(pipe).lines(), 0);
    for _ in 0..=200 - dropped {
        let line = lines.next().expect("a line").expect("its text");
        if line.contains("\"dropped\"") {
            reported += serde_json::from_str::<Value>(&line).expect("JSON")["dropped"]
                .as_u64()
                .expect("a count");
        }
    }
    assert_eq!(reported, dropped as u64);
    let written = || metric(&server, "ringd_audit_lines_total").filter(|lines| *lines as usize == 200 - dropped);
    wait::until("the counter", written);
}

#[test]
fn failed_writes_are_counted_and_logged() {
    let server = start(Path::new("/dev/full"), &[]);
    printed(&server, "put k v");
    wait::until("the warning", || server.log().contains("No space left on device"));
    assert_eq!(metric(&server, "ringd_audit_dropped_lines_total"), Some(1.0));
}

#[test]
fn unusable_settings_fail_the_startup() {
    for (flag, code, message) in [
        (
            "--audit-log=/dev/null/audit.log",
            1,
            "--audit-log: failed to open /dev/null/audit.log",
        ),
        ("--audit-log-prefixes=/a/", 2, "needs --audit-log"),
        ("--metrics-prefixes=/a/*", 2, "a * must be followed by /"),
    ] {
        let command = Server::prepare(Program::Ringd, &[flag]);
        ProcessOutput::of(command.command(Program::Ringd)).expect(code, &[message]);
    }
}
