//! `--prefix`: some keys move to a cluster of their own.

use super::harness::*;
use super::switchover::watched;
use ringd_client::Reason;
use ringd_client::proto::{PutRequest, TxnRequest};
use support::bump;
use support::server::Program;

#[test]
fn prefixes_move_while_the_source_serves_the_rest_and_no_revision_falls() {
    let (source, mut destination) = pair(Program::Ringd);
    let write = |value: &str| {
        let puts = ["a", "events/1", "m", "pods/1", "z"].map(|key| PutRequest::new(key, value));
        call(&source, puts.into_iter().fold(TxnRequest::new(), TxnRequest::then)).revision()
    };
    source.compact(write("0").max(write("1")));
    grant(&source, 1, 1000);
    grant(&source, 2, 2000);
    put_leased(&source, "other", "", 1);
    put_leased(&source, "events/2", "", 2);
    let flags = "--prefix=pods/ --prefix=events/";
    let replicator = Replicator::synced(&source, &destination, flags);
    let seen = write("2");
    let missed = write("3");
    put(&source, "other", "");
    Replicator::start(&source, &destination, "--prefix=pods/").assert_exits(1, "has other prefixes");
    assert_fails(
        switchover(&source, &destination, "--yes --prefix=pods/"),
        &["--prefix must be omitted"],
    );
    put_leased(&source, "shared", "", 2);
    assert_fails(
        switchover(&source, &destination, "--yes"),
        &["lease 2 has keys both", "was undone"],
    );
    put(&source, "shared", "");
    assert_succeeds(switchover(&source, &destination, &format!("--yes {flags}")));
    replicator.assert_exits(0, "has been opened");

    assert_eq!(
        (refusal(&source, "pods/2"), refusal(&source, "other")),
        (Some(Reason::Fenced), None)
    );
    assert_eq!(contents(&destination), ["events/1=3", "events/2=", "pods/1=3"]);
    assert_eq!(leases(&destination), [(2, 2000, 1)]);
    let opened = revision(&destination);
    let directory = support::TestDirectory::create().unwrap();
    bump::save(&destination, &directory.path().join("db"));
    let mut etcd = prepare(Program::Reference, "etcd", &[]);
    bump::restore(&etcd, &directory.path().join("db"), None, &[]);
    etcd.restart();
    assert_eq!(etcd.hash(0), destination.hash(0));
    destination.restart_cleanly();
    let later = put(&destination, "pods/1", "4");
    assert!(later == opened + 1 && opened > revision(&source) + 999_000_000);
    assert_eq!(watched(&destination, "pods/", seen + 1, 2), [missed, later]);
    assert_eq!(watched(&destination, "pods/", revision(&source) + 1, 1), [later]);

    assert_fails(run(&source, "promote --yes --prefix=pods/"), &["no fence has exactly"]);
    assert_succeeds(run(&source, &format!("promote --yes {flags}")));
    assert_eq!(control(&source, "del --prefix pods/"), "1\n");
}

#[test]
fn prefix_of_etcd_moves_only_if_the_operator_has_stopped_its_writers() {
    let (source, destination) = pair(Program::Reference);
    put(&source, "pods/1", "a");
    let _replicator = Replicator::synced(&source, &destination, "--prefix=pods/");
    put(&source, "pods/2", "b");
    assert_fails(switchover(&source, &destination, "--yes"), &["pass --writers-stopped"]);
    assert_succeeds(switchover(&source, &destination, "--yes --writers-stopped"));
    assert_eq!(contents(&destination), ["pods/1=a", "pods/2=b"]);
    assert_eq!(
        (refusal(&source, "other"), refusal(&destination, "pods/3")),
        (None, None)
    );
}

#[test]
fn prefixes_as_people_write_them_move_or_are_refused() {
    let ((source, first), twin) = (pair(Program::Ringd), start(Program::Ringd, "destination", &[]));
    for key in ["/a,*/1", "/events/1", "/other", "/pods/1"] {
        put(&source, key, "");
    }
    let flags = "--prefix=/pods/*,/events/";
    drop(Replicator::synced(&source, &first, flags));
    assert_succeeds(switchover(&source, &first, &format!("--yes {flags}")));
    assert_eq!(contents(&first), ["/events/1=", "/pods/1="]);

    Replicator::start(&source, &twin, "--prefix=/*/1").assert_exits(128, "* in the middle");
    Replicator::start(&source, &twin, "--prefix=,").assert_exits(128, "1 to 512 bytes");
    Replicator::start(&source, &twin, "--prefix=other").assert_exits(1, r#"has some under "/other""#);
    let replicator = Replicator::synced(&source, &twin, r"--prefix=/a\,\*/ --prefix=/typo/");
    assert!(replicator.log().contains("no key under a prefix"));
    assert_fails(switchover(&source, &twin, "--yes"), &[r#"no key under "/typo/""#]);
    assert_succeeds(switchover(&source, &twin, "--yes --allow-empty"));
    assert_eq!(contents(&twin), ["/a,*/1="]);
    // The second fence must not replace the first, although their destinations have one cluster ID.
    for key in ["/a,*/1", "/events/1", "/pods/1", "/typo/1"] {
        assert_eq!(refusal(&source, key), Some(Reason::Fenced), "{key}");
    }
}
