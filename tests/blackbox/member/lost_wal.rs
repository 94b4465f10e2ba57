//! A member whose WAL, or the end of it, is missing refuses to start, and explains how to recover.

use crate::data_directory::contents;
use crate::ringctl::{command, text};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use support::conversion::ringctl;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::{etcd, wait};

/// With this memory budget the size of a few puts makes no checkpoint due.
const BUDGET: &str = "--memory-budget=2GiB";

fn segments(server: &Server) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.data_directory().join("member/wal")).expect("the WAL");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    paths.sort();
    paths
}

fn expect_refusal(server: &Server, expected: &[&str]) {
    let data = server.data_directory();
    let before = contents(&data.join("member/snap"));
    let exited = ProcessOutput::of(server.command(Program::Ringd));
    exited.expect(1, expected);
    let restore = format!(
        "ringctl snapshot restore {}/member/snap/db --without-wal",
        data.display()
    );
    exited.expect(1, &[&restore, "--wal-dir", "etcdctl member remove"]);
    assert_eq!(contents(&data.join("member/snap")), before);
}

#[test]
fn last_segment_deleted_or_truncated_after_kill_is_refused() {
    let mut server = Server::start(Program::Ringd, &[BUDGET]);
    while segments(&server).len() < 2 {
        server.put("key", vec![b'v'; 1_400_000]);
    }
    let revision = server.put("key", "v");
    server.kill();
    let last = segments(&server).pop().expect("a segment");
    let name = last.file_name().and_then(|name| name.to_str()).expect("a name");
    let moved = server.data_directory().with_file_name("moved");
    fs::rename(&last, &moved).expect("the segment is moved");
    expect_refusal(&server, &["the end of the WAL is missing", name]);
    let bytes = fs::read(&moved).expect("the segment");
    for length in [0, 16, 40] {
        fs::write(&last, &bytes[..length]).expect("a truncated segment");
        expect_refusal(&server, &["its head is incomplete", name]);
    }
    fs::rename(&moved, &last).expect("the segment is back");
    server.restart();
    assert_eq!(server.put("key", "v"), revision + 1);
}

/// A sole member that was killed after 20 puts, of which its page file has none.
struct KilledMember {
    server: Server,
    /// The start of the segment, which has all records.
    records: Vec<u8>,
    /// The record of the WAL's end before the last put.
    earlier_end: Vec<u8>,
}

impl KilledMember {
    fn new() -> KilledMember {
        let mut server = Server::start(Program::Ringd, &[BUDGET]);
        assert!(server.stop().success());
        server.hold_checkpoints(true);
        server.restart();
        let end_file = server.page_file().with_file_name("wal-end");
        let read_end = || fs::read(&end_file).unwrap_or_default();
        let mut earlier_end = Vec::new();
        for number in 0..20 {
            earlier_end = read_end();
            server.put(&format!("key/{number:02}"), [b'v'; 1500]);
            wait::until("the WAL's end is recorded", || read_end() != earlier_end);
        }
        server.kill();
        server.hold_checkpoints(false);
        let mut records = vec![0; 64 << 10];
        let segment = fs::File::open(&segments(&server)[0]).expect("the segment");
        segment.read_exact_at(&mut records, 0).expect("the records");
        KilledMember {
            server,
            records,
            earlier_end,
        }
    }

    fn offset_of(&self, number: usize) -> usize {
        let key = format!("key/{number:02}");
        let found = self
            .records
            .windows(key.len())
            .position(|bytes| bytes == key.as_bytes());
        found.expect("the key")
    }

    /// Restores the segment, with zeros from `offset` on.
    fn zero_from(&self, offset: usize) {
        let mut bytes = self.records.clone();
        bytes[offset..].fill(0);
        let segment = fs::File::options().write(true).open(&segments(&self.server)[0]);
        segment.expect("the segment").write_all_at(&bytes, 0).expect("a write");
    }

    fn count_after_restart(&mut self) -> i64 {
        self.server.restart();
        (self.server).with_channel(async |channel| channel.range(&etcd::count_prefix("key/")).await.count)
    }
}

#[test]
fn zeroed_end_is_refused_by_startup_and_by_the_offline_commands() {
    let mut member = KilledMember::new();
    let data = member.server.data_directory();
    let [snapshot, backup] = ["converted.db", "salvaged.db"].map(|name| data.with_file_name(name));
    let value_end = member.offset_of(9) + 1500;
    let offsets = [
        member.offset_of(10) + 100,
        member.offset_of(10).next_multiple_of(4096),
        member.offset_of(0),
        member.offset_of(19).next_multiple_of(512),
    ];
    // One of the frames after a value ends a batch, and zeros from there on leave no invalid record.
    let frame_ends = (value_end.next_multiple_of(8)..member.offset_of(10)).step_by(8);
    for offset in offsets.into_iter().chain(frame_ends) {
        member.zero_from(offset);
        ProcessOutput::of(ringctl(&member.server, &["verify"])).expect(1, &["is corrupt"]);
        let exited = ProcessOutput::of(member.server.command(Program::Ringd));
        exited.expect(1, &["is corrupt", "ringctl salvage"]);
        let salvaged = ProcessOutput::of(command(&["salvage", text(&data), text(&backup)]));
        assert!(salvaged.output.contains("entries may be lost"), "{}", salvaged.output);
        fs::remove_file(&backup).expect("a backup");
    }
    member.zero_from(offsets[0]);
    let missing = ["the end of the WAL is missing"];
    ProcessOutput::of(ringctl(&member.server, &["export", "--etcd-version=3.7"])).expect(1, &missing);
    let page_file = member.server.page_file();
    ProcessOutput::of(command(&["snapshot", "convert", text(&page_file), text(&snapshot)])).expect(1, &missing);
    member.zero_from(member.records.len());
    assert_eq!(member.count_after_restart(), 20);
}

#[test]
fn truncated_segment_is_refused_even_after_its_length_is_restored() {
    let member = KilledMember::new();
    let segment = fs::File::options().write(true).open(&segments(&member.server)[0]);
    let segment = segment.expect("the segment");
    for length in [member.offset_of(10) as u64, 64_000_000] {
        segment.set_len(length).expect("a new length");
        ProcessOutput::of(ringctl(&member.server, &["verify"])).expect(1, &["is corrupt"]);
        let exited = ProcessOutput::of(member.server.command(Program::Ringd));
        exited.expect(1, &["is corrupt", "ringctl salvage"]);
    }
}

/// A power failure in the last batch leaves the record of an earlier one, or an invalid record.
#[test]
fn torn_write_is_discarded_without_help() {
    for is_record_valid in [true, false] {
        let mut member = KilledMember::new();
        member.zero_from(member.offset_of(19).next_multiple_of(512));
        member
            .earlier_end
            .iter_mut()
            .for_each(|byte| *byte *= u8::from(is_record_valid));
        let end_file = member.server.page_file().with_file_name("wal-end");
        fs::write(end_file, &member.earlier_end).expect("the earlier record");
        assert_eq!(member.count_after_restart(), 19);
    }
}

#[test]
fn missing_wal_does_not_hide_a_corrupt_page_file() {
    let mut server = Server::start(Program::Ringd, &[BUDGET]);
    server.kill();
    // As after a first start on a disk that lost the new page file's contents.
    let member = server.data_directory().join("member");
    fs::remove_dir_all(member.join("wal")).expect("the WAL is removed");
    for entry in fs::read_dir(member.join("snap")).expect("the directory") {
        let path = entry.expect("an entry").path();
        if !path.ends_with("db") {
            fs::remove_file(path).expect("the file is removed");
        }
    }
    let mut pages = fs::read(server.page_file()).expect("the page file");
    pages[32..].fill(0);
    fs::write(server.page_file(), pages).expect("a page file of which only the start is left");
    ProcessOutput::of(server.command(Program::Ringd)).expect(1, &["snap/db", "meta page"]);
}

#[test]
fn missing_empty_or_foreign_wal_directory_is_refused_before_and_after_the_first_checkpoint() {
    // The same flags give the other server the same member and cluster IDs.
    let mut other = Server::start(Program::Ringd, &[BUDGET]);
    other.kill();
    let foreign = format!("--wal-dir={}/member/wal", other.data_directory().display());
    let mut server = Server::start(Program::Ringd, &[BUDGET]);
    for has_checkpoint in [false, true] {
        let revision = server.put("key", "v");
        match has_checkpoint {
            false => server.kill(),
            true => assert!(server.stop().success()),
        }
        let data = server.data_directory();
        let (wal, moved) = (data.join("member/wal"), data.with_file_name("moved"));
        fs::rename(&wal, &moved).expect("the WAL is moved");
        expect_refusal(&server, &["the WAL is missing", "member/wal"]);
        fs::rename(&moved, &wal).expect("the WAL is back");

        server.set_arguments(&[&format!("--wal-dir={}", data.with_file_name("empty").display())]);
        expect_refusal(&server, &["the WAL is missing", "/empty"]);
        server.set_arguments(&[&foreign]);
        expect_refusal(&server, &["belongs to another data directory"]);
        server.set_arguments(&[BUDGET]);
        server.restart();
        assert_eq!(server.put("key", "v"), revision + 1);
    }
}
