//! Audit lines are bounded, and refused calls cannot push other records out of the audit log.

use super::audit_log::{final_lines, start};
use super::metric;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::etcdserverpb::request_op::Request;
use serde_json::Value;
use std::fs;
use std::path::Path;
use support::server::Server;
use support::users::{self, AuthTokenClient};
use support::{etcd, wait};

/// A transaction whose keys are long and grow fivefold when they are escaped.
fn unprintable_deletes(count: usize) -> pb::TxnRequest {
    let delete = etcd::delete_range([1; 1100], vec![0xff; 1100]);
    etcd::txn(vec![Request::RequestDeleteRange(delete); count])
}

/// Enables authentication, makes `count` transactions that are refused, and then writes a key.
fn refuse(server: &Server, count: usize) {
    server.with_channel(async |channel| {
        let root = users::enable(&channel).await;
        let (anonymous, request) = (AuthTokenClient::with("junk"), unprintable_deletes(8));
        for _ in 0..count {
            let refused = anonymous.call::<pb::TxnResponse>(&channel, etcd::TXN, &request).await;
            refused.expect_err("a refusal");
        }
        let written = root
            .call::<pb::PutResponse>(&channel, etcd::PUT, &etcd::put("last", ""))
            .await;
        written.expect("a put");
    });
}

#[test]
fn lines_are_bounded_and_count_what_they_omit() {
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("audit.log");
    let server = start(&path, &["--max-txn-ops=300"]);
    server.with_channel(async |channel| {
        let request = unprintable_deletes(300);
        channel.txn(&request).await;
        users::enable(&channel).await;
        channel
            .call::<pb::TxnResponse>(etcd::TXN, &request)
            .await
            .expect_err("a refusal");
    });
    final_lines(server, &path);
    let text = fs::read_to_string(&path).expect("the audit log");
    let lines: Vec<&str> = text.lines().filter(|line| line.contains(r#""call":"Txn""#)).collect();
    assert_eq!(lines.len(), 2);
    for (line, (bytes_max, listed)) in lines.into_iter().zip([(128 << 10, 256), (4 << 10, 8)]) {
        assert!(line.len() < bytes_max, "a line of {} bytes", line.len());
        let line: Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(line["operations_omitted"], 300 - listed);
        let last = &line["operations"][listed - 1];
        assert!(
            last["key"]
                .as_str()
                .is_some_and(|key| key.starts_with(&r"\x01".repeat(16))),
            "{last}"
        );
        assert_eq!(last["key_length"], 1100);
    }
}

#[test]
fn refusals_overflow_into_their_own_file_and_rotate_no_record_away() {
    const REFUSALS: usize = 700;
    let files = support::TestDirectory::create().expect("a directory");
    let path = files.path().join("audit.log");
    let server = start(
        &path,
        &[r#"--audit-log-rotation-config-json={"maxsize": 1, "maxbackups": 1}"#],
    );
    refuse(&server, REFUSALS);
    let written = || metric(&server, "ringd_audit_lines_total").filter(|lines| *lines as usize == REFUSALS + 5);
    wait::until("all lines are written", written);
    let mut calls: Vec<Value> = final_lines(server, &path)
        .iter()
        .map(|line| line["call"].clone())
        .collect();
    calls.dedup();
    assert_eq!(
        calls,
        ["UserAdd", "UserGrantRole", "AuthEnable", "Authenticate", "Txn", "Put"]
    );
    assert!(fs::metadata(&path).expect("the audit log").len() < 140 << 10);
    let overflow = fs::read_to_string(files.path().join("audit-refused.log")).expect("the overflow file");
    assert!(!overflow.is_empty() && overflow.len() <= 128 << 10);
    assert!(
        overflow
            .lines()
            .all(|line| line.contains(r#""result":"Unauthenticated""#))
    );
}

#[test]
fn excess_refusals_are_dropped_and_counted_if_the_log_is_no_regular_file() {
    let flags = [r#"--audit-log-rotation-config-json={"maxsize": 1}"#];
    let server = start(Path::new("/dev/stdout"), &flags);
    refuse(&server, 100);
    let log = wait::until("the last line", || {
        Some(server.log()).filter(|log| log.contains(r#""key":"last""#))
    });
    let lines: Vec<Value> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let refusals = lines.iter().filter(|line| line["call"] == "Txn").count() as u64;
    let counts = lines.iter().filter(|line| line["time"].is_string());
    let dropped: u64 = counts.filter_map(|line| line["dropped"].as_u64()).sum();
    assert!(
        refusals > 0 && dropped > 0 && refusals + dropped == 100,
        "{refusals} and {dropped}"
    );
    assert_eq!(metric(&server, "ringd_audit_dropped_lines_total"), Some(dropped as f64));
}
