//! The scrubber finds corruption that no request reads, and the member rewrites what it has in memory.

use std::fs;
use support::corruption::{alarmed, flip_bit, flip_bit_at};
use support::server::{Program, Server};
use support::{block_on, incompressible, wait};

const OFTEN: &str = "--scrub-interval=100ms";
const LAST_PASS: &str = "ringd_scrub_last_pass_timestamp_seconds";

fn metric(server: &Server, series: &str) -> f64 {
    let metrics = server.metrics();
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.expect(series)
}

async fn put(server: &Server, key: usize, bytes: usize) -> i64 {
    let channel = server.channel().await;
    channel.put(key.to_string(), incompressible(key, bytes)).await
}

/// Waits for a pass that began after this call.
async fn whole_pass(server: &Server) {
    for _ in 0..2 {
        let before = metric(server, LAST_PASS);
        wait::until_async("a pass completes", async || metric(server, LAST_PASS) > before).await;
    }
}

#[test]
fn corrupt_resident_page_is_found_without_a_request() {
    let server = Server::start(Program::Ringd, &[OFTEN]);
    block_on(async {
        put(&server, 1, 100_000).await;
        server.channel().await.defragment().await;
        whole_pass(&server).await;
        flip_bit(&server, 1).await;
        let is_alarmed = async || alarmed(&server).await.is_some_and(|members| !members.is_empty());
        wait::until_async("the alarm is raised", is_alarmed).await;
        assert!(metric(&server, r#"ringd_scrub_findings_total{file="pages"}"#) >= 1.0);
        assert!(server.log().contains("snap/db: page "), "{}", server.log());
    });
}

#[test]
fn idle_member_rewrites_its_active_segment_and_meta_pages_and_survives_a_kill() {
    let mut server = Server::start(Program::Ringd, &[OFTEN]);
    let member = server.data_directory().join("member");
    for (file, offset) in [("wal", 5000), ("pages", 100), ("pages", 8192 + 100)] {
        let revision = block_on(async {
            put(&server, 1, 10_000).await;
            let revision = put(&server, 2, 10_000).await;
            // Otherwise the checkpoint of these puts could replace the meta page before the scrubber reads it.
            server.channel().await.defragment().await;
            let segments = fs::read_dir(member.join("wal")).expect("a directory");
            let segments = segments.map(|entry| entry.expect("an entry").path());
            let path = match file {
                "wal" => segments.filter(|path| path.extension() == Some("wal".as_ref())).max(),
                _ => Some(member.join("snap/db")),
            };
            whole_pass(&server).await;
            flip_bit_at(&path.expect("a segment"), offset);
            let rewrites = format!(r#"ringd_corruption_rewrites_total{{file="{file}"}}"#);
            wait::until_async("the file is rewritten", async || metric(&server, &rewrites) >= 1.0).await;
            assert!(metric(&server, &format!(r#"ringd_scrub_findings_total{{file="{file}"}}"#)) >= 1.0);
            assert_eq!(alarmed(&server).await, Some(Vec::new()));
            revision
        });
        server.kill_and_restart();
        assert_eq!(block_on(put(&server, 3, 1)), revision + 1);
    }
    assert!(
        server.log().contains("retired the corrupt WAL segment"),
        "{}",
        server.log()
    );
}

#[test]
fn writes_compactions_and_defragmentations_cause_no_finding() {
    let flags = [
        OFTEN,
        "--memory-budget=64MiB",
        "--max-wals=1",
        "--snapshot-catchup-entries=1",
    ];
    let server = Server::start(Program::Ringd, &flags);
    server.with_channel(async |channel| {
        for number in 1..=300 {
            let revision = put(&server, number % 7, 300_000).await;
            if number % 20 == 0 {
                channel.compact(revision, true).await;
                server.channel().await.defragment().await;
            }
        }
        whole_pass(&server).await;
    });
    for file in ["pages", "wal"] {
        let findings = metric(&server, &format!(r#"ringd_scrub_findings_total{{file="{file}"}}"#));
        assert_eq!(findings, 0.0, "{}", server.log());
    }
}

#[test]
fn interval_of_zero_turns_the_scrubber_off() {
    let off = Server::start(Program::Ringd, &["--scrub-interval=0"]);
    let on = Server::start(Program::Ringd, &[OFTEN]);
    block_on(whole_pass(&on));
    assert!(metric(&on, "ringd_scrub_read_bytes_total") > 0.0);
    assert_eq!(metric(&off, "ringd_scrub_read_bytes_total"), 0.0);
}
