//! ringctl's commands on ringd's data directories.

use super::{expect_same, fill, large_value_offset, refuses, ringctl, text};
use crate::data_directory::contents;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible};

fn flip(file: &Path, offset: u64) {
    let file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(file)
        .expect("the file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a byte");
    file.write_all_at(&[byte[0] ^ 4], offset).expect("another byte");
}

#[test]
fn inspection_commands_leave_a_directory_unchanged() {
    let mut server = Server::start(Program::Ringd, &[]);
    let revision = fill(&server);
    let data = server.data_directory();
    let page_file = data.join("member/snap/db");
    let of_directory = |verb| [verb, "--data-dir", text(&data), "--timeout=100ms"];
    for verb in ["verify", "dump-logs", "defrag"] {
        refuses(&of_directory(verb), 1, &["locked by another process", "--timeout"]);
    }
    refuses(
        &["dump-db", text(&page_file), "--timeout=100ms"],
        1,
        &["locked by another process"],
    );
    server.kill();
    let before = contents(&data);
    assert!(ringctl(&of_directory("verify")).contains("sound; entries 1 to "));
    assert!(ringctl(&of_directory("dump-logs")).contains("lease_grant"));
    assert_eq!(contents(&data), before, "something has changed");
    server.restart();
    let hash = server.with_channel(async |channel| etcd::hash_at(&channel, 0).await.expect("a hash"));
    assert!(server.stop().success());
    let before = contents(&data);
    assert!(ringctl(&of_directory("verify")).contains(&format!("sound; revision {revision}, compacted at 200,")));
    let output = ringctl(&["hashkv", text(&page_file)]);
    assert_eq!(output, format!("{}, {revision}, 200\n", hash.hash));
    let dumped = ringctl(&["dump-db", text(&page_file), "--bucket=lease"]);
    assert_eq!(dumped.lines().count(), 1, "{dumped}");
    assert_eq!(contents(&data), before, "something has changed");
}

#[test]
fn dump_db_prints_the_same_records_as_json() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = super::backup(Program::Ringd, directory.path());
    let lines = ringctl(&["dump-db", text(&backup)]);
    let json = ringctl(&["dump-db", text(&backup), "-w", "json"]);
    let objects: Vec<serde_json::Value> = serde_json::from_str(&json).expect("a JSON array");
    assert_eq!(objects.len(), lines.lines().count());
    let mut records = 0;
    for (object, line) in objects.iter().zip(lines.lines()) {
        let fields: Vec<&str> = line.split('\t').collect();
        assert_eq!(object["bucket"], fields[0]);
        if let ["key", revision, kind, key, ..] = fields[..] {
            assert_eq!(
                format!("{}.{}", object["mod_revision"], object["sub_revision"]),
                revision
            );
            assert_eq!(object["type"], kind.to_uppercase());
            let decoded = BASE64_STANDARD.decode(object["key"].as_str().expect("a string"));
            assert_eq!(decoded.expect("base64").escape_ascii().to_string(), key);
            records += 1;
        }
    }
    assert!(records > 0, "{lines}");
}

#[test]
fn verify_names_the_corrupt_file() {
    let mut server = Server::start(Program::Ringd, &[]);
    fill(&server);
    assert!(server.stop().success());
    let data = server.data_directory();
    let verify = ["verify", "--data-dir", text(&data)];
    ringctl(&verify);
    let segment = data.join("member/wal/0000000000000000-0000000000000000.wal");
    flip(&segment, 30_000);
    refuses(&verify, 1, &[text(&segment), "is corrupt at offset"]);
    flip(&segment, 30_000);
    // Corrupt the large value, whose pages are certain to be in use.
    let page_file = data.join("member/snap/db");
    let bytes = fs::read(&page_file).expect("the page file");
    flip(&page_file, large_value_offset(&bytes) as u64);
    refuses(&verify, 1, &[text(&page_file), "checksum"]);
}

#[test]
fn defrag_shrinks_the_page_file_and_keeps_its_data() {
    const VALUES: usize = 20;
    let mut server = Server::start(Program::Ringd, &[]);
    server.with_channel(async |channel| {
        for key in 0..VALUES {
            channel.put(format!("large/{key}"), incompressible(key, 1 << 20)).await;
        }
    });
    server.restart_cleanly();
    // Delete too little for the server to shrink the page file by itself.
    server.with_channel(async |channel| {
        let deleted = channel.delete(&etcd::delete_range("large/10", "large/12")).await;
        channel.compact(deleted.header.expect("a header").revision, true).await;
    });
    let wanted = block_on(etcd::all_at(&server, &[0]));
    assert!(server.stop().success());
    let data = server.data_directory();
    let length = || {
        let page_file = fs::metadata(data.join("member/snap/db"));
        page_file.expect("the page file").len()
    };
    let (before, held) = (length(), (VALUES as u64 - 2) << 20);
    ringctl(&["defrag", "--data-dir", text(&data)]);
    let after = length();
    assert!(
        after < before && after < held + (1 << 20),
        "{after} bytes, {before} before"
    );
    ringctl(&["verify", "--data-dir", text(&data)]);
    server.restart();
    expect_same(&block_on(etcd::all_at(&server, &[0])), &wanted);
}

#[test]
fn version_and_completions_are_printed() {
    let version = ringctl(&["version"]);
    assert!(
        version.starts_with("ringctl version: ") && version.ends_with("\nAPI version: 3.7\n"),
        "{version}"
    );
    for shell in ["bash", "zsh", "fish", "powershell"] {
        assert!(ringctl(&["completion", shell]).contains("restore"), "{shell}");
    }
}
