//! A moment that the backup does not have whole is refused by every reader.

use super::harness::*;
use ringd_client::proto::{LeaseRevokeRequest, LeaseTimeToLiveRequest};
use support::server::{Program, Server};
use support::wait;

#[test]
fn latest_moment_after_the_loss_of_the_member_is_whole() {
    for program in [Program::Ringd, Program::Reference] {
        let mut server = Server::start(program, &["--bcrypt-cost=4"]);
        control(&server, "user add ann:secret");
        put(&server, "key", "with ann");
        let mut backup = BackupFixture::new();
        backup.flush_interval = "5s";
        backup.start(&server.address(), &[]);
        backup.wait_for_revision(2);
        control(&server, "user delete ann");
        put(&server, "key", "without ann");
        server.kill();
        wait::until("the loss", || backup.metric("cluster_up") == 0.0);
        backup.stop();

        let result = assert_succeeds(backup.restore(&[]));
        let restored = backup.serve(Program::Ringd, &[]);
        let has_later_key = contents(&restored) == ["key=without ann"];
        // A poll can have come between any two of the steps above.
        assert!(
            !has_later_key || control(&restored, "user list").is_empty(),
            "{result:?}"
        );
        let with_stale_users = assert_succeeds(backup.restore(&["--allow-stale-users"])).out;
        if !has_later_key && with_stale_users.starts_with("Restored revision 3 ") {
            assert!(
                result.error.contains("the latest whole moment, revision 2 at"),
                "{result:?}"
            );
            assert_fails(
                backup.restore(&["--to-revision=3"]),
                &["restored whole is revision 2 at"],
            );
        }
    }
}

#[test]
fn stopped_backup_has_the_last_write_whole() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::new();
    backup.flush_interval = "5s";
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(1);
    let last = put(&server, "key", "value");
    backup.stop();
    assert_eq!(backup.ranges(), [(1, last)]);
}

#[test]
fn time_at_which_the_backup_was_down_is_refused_by_every_reader() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        put(&server, "/a", "old");
        let mut backup = BackupFixture::of(&server, &[]);
        let before = backup.wait_for_now();
        backup.stop();
        put(&server, "/a", "good");
        put(&server, "/b", "good");
        let time = now();
        put(&server, "/a", "mistake");
        backup.start(&server.address(), &[]);
        backup.wait_for_revision(5);
        let after = backup.wait_for_now();

        let texts = [
            "not following the cluster from revision 2 at",
            "to revision 5 at",
            "--to-revision",
        ];
        assert_fails(backup.restore(&["--to-time", &time]), &texts);
        assert_fails(backup.restore(&["--to-time", &time, "--allow-stale-users"]), &texts);
        let endpoints = format!("--endpoints={}", server.address());
        for words in [
            &["revert", "--prefix=/", "--yes"][..],
            &["get", "/a"],
            &["history", "/a"],
            &["ls", "/"],
        ] {
            let flags = [&endpoints, "--from", &backup.url, "--to-time", &time];
            assert_fails(output(ringctl(words).args(flags)), &texts);
        }
        assert_fails(
            output(&mut ringctl(&["diff", &format!("{}@{time}", backup.url), &backup.url])),
            &texts,
        );
        assert_eq!(contents(&server), ["/a=mistake", "/b=good"]);

        assert!(
            backup.gaps().contains(&(2, 5, "times".to_string())),
            "{:?}",
            backup.gaps()
        );
        assert!(assert_succeeds(backup.run("list", &[])).out.contains("2 and 5"));
        for (flag, revision) in [
            (format!("--to-time={before}"), 2),
            ("--to-revision=4".into(), 4),
            (format!("--to-time={after}"), 5),
        ] {
            let restored = assert_succeeds(backup.restore(&[&flag])).out;
            assert!(
                restored.starts_with(&format!("Restored revision {revision} ")),
                "{restored}"
            );
        }
    }
}

#[test]
fn revision_whose_lease_the_backup_has_missed_is_refused() {
    for program in [Program::Ringd, Program::Reference] {
        let mut server = Server::start(program, &[]);
        grant(&server, 5, 1000);
        let mut backup = BackupFixture::of(&server, &[]);
        backup.stop();
        let regrant = |ttl| {
            call(&server, LeaseRevokeRequest { id: 5 });
            grant(&server, 5, ttl);
            put_leased(&server, "key", "", 5)
        };
        let (missed, last) = (regrant(2000), regrant(3000));
        server.restart_cleanly();
        backup.start(&server.address(), &[]);
        backup.wait_for_revision(last);

        let flag = format!("--to-revision={missed}");
        assert_fails(
            backup.restore(&[&flag]),
            &["lacks the changes of leases", "--allow-stale-users"],
        );
        assert_succeeds(output(&mut ringctl(&["get", "key", "--from", &backup.url, &flag])));
        assert!(
            backup.gaps().contains(&(1, last, "metadata".to_string())),
            "{:?}",
            backup.gaps()
        );
        let restored = backup.serve(Program::Ringd, &[]);
        assert_eq!(
            call(&restored, LeaseTimeToLiveRequest { id: 5, keys: false }).granted_ttl,
            3000
        );
        assert_eq!(backup.objects("full").len(), 1);
        assert!(backup.prove());
    }
}

#[test]
fn lease_of_etcd_that_was_granted_again_has_its_new_ttl() {
    let server = Server::reference(&[]);
    grant(&server, 5, 1000);
    let mut backup = BackupFixture::new();
    backup.flush_interval = "1s";
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(1);
    call(&server, LeaseRevokeRequest { id: 5 });
    backup.wait_for_now();
    grant(&server, 5, 2000);
    let leased = put_leased(&server, "key", "", 5);
    // The lookup of the lease is then recorded with a later revision.
    backup.wait_for_revision(put(&server, "other", ""));
    let restored = backup.serve(Program::Ringd, &["--to-revision", &leased.to_string()]);
    assert_eq!(
        call(&restored, LeaseTimeToLiveRequest { id: 5, keys: false }).granted_ttl,
        2000
    );
}
