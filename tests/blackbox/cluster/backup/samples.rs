//! Stored samples of the backup format restore, and `backup run` continues their timelines.
//!
//! The samples are never regenerated. Two have the same history, with a user, a lease, a compaction and a restart of
//! the backup: `early` was written by commit 0d3650a, and has no digests; in `periods`, the clock was a day ahead at
//! revision 4. `frozen` is from 0d3650a too, and its clock was a day ahead for one second before revision 3.
//! `digests` has that same history, from commit 54ea0ee1, and a file of its `snapshot save`.
//! `dfadc4b7`, `340c4f4c` and `2e59308d` are from those commits, and end in the same state. `backup-v2` has users, a
//! quota and a lease that only its segments hold. In `backup-v3` the backup was down for the revisions 3 and 4, and for
//! 5 to 7 while the member restarted.

use super::harness::*;
use ringd_client::proto::LeaseTimeToLiveRequest;
use std::fs;
use std::process::Command;
use support::server::{Program, Server};

fn copy_of(sample: &str) -> BackupFixture {
    copy_of_folder(&format!("backup-v1-{sample}"))
}

fn copy_of_folder(folder: &str) -> BackupFixture {
    let backup = BackupFixture::new();
    let path = format!("{}/fixtures/{folder}", env!("CARGO_MANIFEST_DIR"));
    assert_succeeds(output(Command::new("cp").args(["-r", &path, &backup.url])));
    assert_succeeds(backup.run("verify", &[]));
    backup
}

/// Runs a backup of `server` until it has a new write, and returns the restorable revisions.
fn continue_with(backup: &mut BackupFixture, server: &Server) -> Vec<(i64, i64)> {
    let revision = put(server, "later", "");
    backup.start(&server.address(), &["--retention=0"]);
    backup.wait_for_revision(revision);
    backup.ranges()
}

#[test]
fn samples_restore_and_are_continued() {
    for (sample, time) in [
        ("early", "2026-12-29T22:57:12.960Z"),
        ("periods", "2026-12-29T22:57:26.919Z"),
    ] {
        let mut backup = copy_of(sample);
        let restored = backup.serve(Program::Ringd, &["--to-time", time]);
        assert_eq!(contents(&restored), ["a=4", "leased=3", "z=5"], "{sample}");
        let server = backup.serve(Program::Ringd, &[]);
        assert_eq!(contents(&server), ["a=4", "leased=3"]);
        assert_eq!(control(&server, "user list"), "ann\n");
        assert_eq!(continue_with(&mut backup, &server), [(2, 7)], "{sample}");
        assert_same_history(&server, &backup.serve(Program::Ringd, &[]), 7);
    }
}

#[test]
fn sample_of_format_2_restores_its_metadata_and_is_continued() {
    let mut backup = copy_of_folder("backup-v2");
    let earlier = backup.serve(Program::Ringd, &["--to-revision=3"]);
    assert!(control(&earlier, "quota list").contains("/t/"));
    assert_eq!(control(&earlier, "user list"), "ann\nbob\n");
    let server = backup.serve(Program::Ringd, &[]);
    assert_eq!(contents(&server), ["a=4", "leased=3"]);
    assert_eq!(control(&server, "user list"), "ann\n");
    assert!(!control(&server, "quota list").contains("/t/"));
    let id = listing(&server, 0)[1].lease;
    assert_eq!(
        call(&server, LeaseTimeToLiveRequest { id, keys: false }).granted_ttl,
        700
    );
    assert_eq!(continue_with(&mut backup, &server), [(2, 6)]);
}

#[test]
fn sample_of_format_3_has_its_gaps_and_restores() {
    let mut backup = copy_of_folder("backup-v3");
    assert_eq!(
        backup.gaps(),
        [(2, 4, "times".to_string()), (4, 7, "metadata".to_string())]
    );
    assert!(control(&backup.serve(Program::Ringd, &["--to-revision=3"]), "quota list").contains("/t/"));
    assert_fails(backup.restore(&["--to-revision=6"]), &["lacks the changes of leases"]);
    let server = backup.serve(Program::Ringd, &[]);
    assert_eq!(contents(&server), ["a=7", "leased=4"]);
    assert_eq!(control(&server, "user list"), "ann\n");
    // The sample's member has restarted, so the restored one has a lower raft term, and gets a new timeline.
    assert_eq!(continue_with(&mut backup, &server), [(2, 7), (8, 8)]);
}

/// The current version is exempt, because the other tests restore what it writes.
#[test]
fn backups_of_every_released_version_restore_to_ringd_and_etcd() {
    let samples = [
        ("0.1.0", "early"),
        ("0.2.0", "digests"),
        ("0.3.0", "dfadc4b7"),
        ("0.4.0", "340c4f4c"),
        ("0.5.0", "2e59308d"),
    ];
    let changelog = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../CHANGELOG.md")).unwrap();
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    for version in headings.filter(|heading| heading.starts_with(char::is_numeric)) {
        let has_sample = samples.iter().any(|(sampled, _)| *sampled == version);
        assert!(
            has_sample || version == env!("CARGO_PKG_VERSION"),
            "{version} has no sample"
        );
    }
    for program in [Program::Ringd, Program::Reference] {
        let check = |server: &Server| {
            assert_eq!(contents(server), ["a=4", "leased=3"]);
            assert_eq!(control(server, "user list"), "ann\n");
            assert!(control(server, "lease list").starts_with("found 1 leases"));
        };
        for (_, sample) in samples {
            check(&copy_of(sample).serve(program, &[]));
        }
        let backup = copy_of("digests");
        fs::copy(backup.path("target/snapshot.db"), backup.path("restored.db")).unwrap();
        let mut server = Server::prepare(program, &[]);
        backup.restore_into(&mut server);
        check(&server);
    }
}

#[test]
fn early_sample_is_not_continued_by_another_history() {
    let mut backup = copy_of("early");
    let server = backup.serve(Program::Ringd, &["--to-revision=5"]);
    put(&server, "z", "not deleted");
    assert_eq!(continue_with(&mut backup, &server), [(2, 6), (7, 7)]);
}

#[test]
fn restore_warns_of_the_frozen_times_of_an_early_backup() {
    let backup = copy_of("frozen");
    // The cluster was at revision 3 then.
    let warning = assert_succeeds(backup.restore(&["--to-time=2026-12-29T23:29:17.238Z"])).error;
    assert!(
        warning.contains("stood still") && warning.contains("revisions after 2"),
        "{warning}"
    );
    // The earlier result is newer, and would be kept with a warning.
    fs::remove_file(backup.path("restored.db")).unwrap();
    assert_eq!(
        assert_succeeds(backup.restore(&["--to-time=2026-12-29T23:29:12.5Z"])).error,
        ""
    );
}
