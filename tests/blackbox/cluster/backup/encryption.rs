//! Encrypted backups, and the checked-in sample of the backup format.

use super::harness::*;
use ringd_client::proto::{HashKvRequest, LeaseTimeToLiveRequest};
use std::fs;
use support::incompressible;
use support::server::{Program, Server};

pub const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/backup-v1");
/// The public key of the sample backup's `identity.txt`.
pub const RECIPIENT: &str = "age1mfv97djaj0cjxdwh5adjwn6m5e07pfqs2xrh8z8mmhgfrpw5jvmqv47zun";
pub const OTHER_IDENTITY: &str = "AGE-SECRET-KEY-19N2E8TV2S6R56G66ERA0KJNJ7HJF39UGV5RAXSNPQ5AHCKC2D8DQ5W08SV";

#[test]
fn encrypted_backup_resumes_without_the_private_key_and_restores_only_with_it() {
    let server = Server::subject(&[]);
    // The value is incompressible, so without encryption it would appear literally in the backup.
    let secret = incompressible(0, 64);
    put(&server, "in the full backup", &secret);
    let mut backup = BackupFixture::of(&server, &["--recipient", RECIPIENT]);
    backup.kill();
    let last = put(&server, "in a segment", &secret);
    let keys = backup.path("keys");
    fs::write(&keys, format!("\u{feff}# from Windows\r\n{RECIPIENT}\r\n")).unwrap();
    backup.start(&server.address(), &["--recipients-file", keys.to_str().unwrap()]);
    backup.wait_for_revision(last);
    backup.stop();

    assert_eq!(backup.ranges(), [(2, last)]);
    for object in [backup.objects("full"), backup.objects("segment")].concat() {
        assert!(
            !fs::read(object)
                .unwrap()
                .windows(16)
                .any(|bytes| bytes == &secret[..16])
        );
    }
    assert!(
        assert_succeeds(backup.run("verify", &[]))
            .error
            .contains("only checksums")
    );
    assert_fails(backup.restore(&[]), &["pass its private key with --identity"]);
    fs::write(&keys, OTHER_IDENTITY).unwrap();
    assert_fails(
        backup.restore(&["--identity", keys.to_str().unwrap()]),
        &["not encrypted to any key"],
    );
    let identity = format!("--identity={SAMPLE}/identity.txt");
    assert_eq!(assert_succeeds(backup.run("verify", &[&identity])).error, "");
    assert_same_history(&server, &backup.serve(Program::Ringd, &[&identity]), last);
}

#[test]
fn encrypted_backup_never_goes_on_in_plain_text() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &["--recipient", RECIPIENT]);
    let mut plain = BackupFixture::new();
    plain.url = backup.url.clone();
    let mut assert_refused = |flags: &[&str]| {
        fs::write(plain.path("log"), "").unwrap();
        plain.start(&server.address(), flags);
        plain.wait_for_log("holds an encrypted backup");
        assert_eq!(plain.wait_for_exit().code(), Some(1));
    };
    // The running process is not displaced.
    assert_refused(&[&super::second_cluster::replaces(&server)]);
    backup.wait_for_revision(put(&server, "key", "value"));
    backup.stop();
    assert_refused(&[]);
    fs::remove_dir_all(backup.objects("full")[0].with_file_name("heads")).unwrap();
    assert_refused(&[]);
    assert_eq!(backup.timelines().len(), 1);

    let last = put(&server, "key", "later");
    backup.start(&server.address(), &["--recipient", RECIPIENT]);
    backup.wait_for_revision(last);
}

/// The sample backup was written by the first release, and is never regenerated. Its second timeline (unbroken history
/// of revisions) is encrypted. The hashes are those that the cluster, an etcd 3.7.4, reported.
#[test]
fn stored_sample_of_version_1_restores() {
    let mut backup = BackupFixture::new();
    backup.url = format!("{SAMPLE}/target");
    let identity = format!("--identity={SAMPLE}/identity.txt");
    assert_succeeds(backup.run("verify", &[&identity]));
    assert_eq!(backup.ranges(), [(3, 6), (7, 8)]);

    let plain = backup.serve(Program::Ringd, &["--to-time=2026-12-26T11:07:31Z"]);
    assert_eq!(contents(&plain), ["a=2", "c=3", "leased=4"]);
    assert_eq!(
        call(&plain, LeaseTimeToLiveRequest { id: 7, keys: false }).granted_ttl,
        700
    );
    assert_eq!(call(&plain, HashKvRequest { revision: 0 }).hash, 2079913352);
    let encrypted = backup.serve(Program::Ringd, &[&identity]);
    assert_eq!(contents(&encrypted), ["a=6", "leased=4"]);
    assert_eq!(call(&encrypted, HashKvRequest { revision: 0 }).hash, 2206379333);
}
