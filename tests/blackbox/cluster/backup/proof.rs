//! `backup run` restores its latest moment, and compares it with the cluster.

use super::encryption::{OTHER_IDENTITY, RECIPIENT, SAMPLE};
use super::harness::*;
use std::fs;
use support::server::{Program, Server};

fn corrupt_segment_with(backup: &BackupFixture, revision: i64) {
    backup.wait_for_revision(revision);
    let segment = backup.segment_with(revision);
    let mut bytes = fs::read(&segment).unwrap();
    let offset = bytes.len() - 20;
    bytes[offset] ^= 1;
    fs::write(segment, bytes).unwrap();
}

#[test]
fn proof_finds_corruption_with_and_without_the_private_key() {
    let identity = format!("--identity={SAMPLE}/identity.txt");
    for (program, flags, is_partial) in [
        (Program::Ringd, &[][..], false),
        (Program::Reference, &["--recipient", RECIPIENT, &identity], false),
        (Program::Ringd, &["--recipient", RECIPIENT], true),
    ] {
        let server = Server::start(program, &["--bcrypt-cost=4"]);
        control(&server, "user add ann:secret");
        let mut backup = BackupFixture::of(&server, flags);
        control(&server, "role add reader");
        put(&server, "key", "value");
        assert_eq!(backup.metric("last_proof_timestamp_seconds"), 0.0);
        assert!(backup.prove());
        let passed = backup.metric("last_proof_timestamp_seconds");
        assert!(passed > 1e9);
        assert_eq!(backup.metric("proof_partial") == 1.0, is_partial);
        assert_eq!(backup.log().contains("pass --identity"), is_partial);

        // On etcd, the new role has taken a full backup, which needs no earlier segment.
        let full_backups = backup.metric("full_backups_total");
        corrupt_segment_with(&backup, put(&server, "key", "later"));
        assert!(!backup.prove());
        backup.wait_for_log("is corrupt");
        backup.wait_for_metric("full_backups_total", full_backups + 1.0);
        // The result outlives the process.
        backup.wait_for_now();
        backup.stop();
        backup.start(&server.address(), flags);
        backup.wait_for_metric("proof_failed", 1.0);
        assert_eq!(backup.metric("last_proof_timestamp_seconds"), passed);
        assert!(backup.prove());
    }
}

#[test]
fn proof_runs_by_itself_and_fails_with_the_wrong_private_key() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::new();
    let keys = backup.path("keys");
    fs::write(&keys, OTHER_IDENTITY).unwrap();
    let identity = format!("--identity={}", keys.display());
    backup.start(
        &server.address(),
        &["--recipient", RECIPIENT, &identity, "--proof-interval=200ms"],
    );
    backup.wait_for_metric("proofs_total", 2.0);
    assert_eq!((backup.metric("proof_failed"), backup.objects("full").len()), (1.0, 1));
    assert!(backup.log().contains("not encrypted to any key"));
}
