//! The contents of a point-in-time restore: compactions, large revisions, leases, users and times.

use super::harness::*;
use ringd_client::proto::{
    DeleteRangeRequest, HashKvRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
    TxnRequest,
};
use support::incompressible;
use support::server::{Program, Server};

#[test]
fn backups_of_ringd_and_each_etcd_restore_compactions_and_hashes() {
    for source in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let server = Server::start(source, &[]);
        for key in ["a", "a", "b", "gone/1", "gone/2"] {
            put(&server, key, "before the full backup");
        }
        server.compact(3);
        let backup = BackupFixture::of(&server, &[]);
        put(&server, "a", "");
        call(&server, DeleteRangeRequest::key("b"));
        let tombstones = call(&server, DeleteRangeRequest::prefix("gone/")).revision();
        backup.wait_for_revision(tombstones);
        // Compact at a revision that has only tombstones, which HashKV treats specially.
        server.compact(tombstones);
        let hash_at_compaction = call(&server, HashKvRequest { revision: 0 }).hash;
        let request = TxnRequest::new()
            .then(PutRequest::new("z", "1"))
            .then(DeleteRangeRequest::key("a"));
        let last = call(&server, request.then(PutRequest::new("b", "2"))).revision();
        backup.wait_for_now();

        let restored = backup.serve(Program::Ringd, &[]);
        assert_eq!(listing(&restored, 0), listing(&server, last));
        let at_compaction = backup.serve(Program::Reference, &["--to-revision", &tombstones.to_string()]);
        assert_eq!(listing(&at_compaction, 0), listing(&server, tombstones));
        // etcd 3.5.1 computes HashKV by an older algorithm.
        if source != Program::Etcd351 {
            assert_same_history(&server, &restored, last);
            assert_eq!(
                call(&at_compaction, HashKvRequest { revision: 0 }).hash,
                hash_at_compaction
            );
        }
        let before = backup.serve(Program::Ringd, &["--to-revision=7"]);
        assert_eq!(listing(&before, 3).len(), 1);
        assert_eq!(listing(&before, 0).len(), 4);
    }
}

#[test]
fn revision_larger_than_a_watch_response_is_stored_whole() {
    for source in [Program::Ringd, Program::Reference] {
        let server = Server::start(source, &["--max-request-bytes=16384"]);
        let backup = BackupFixture::of(&server, &[]);
        for index in 0..80 {
            put(
                &server,
                &format!("{index}{}", "k".repeat(10_000)),
                incompressible(index, 100),
            );
        }
        call(&server, DeleteRangeRequest::prefix(""));
        let last = put(&server, "last", "");
        backup.wait_for_revision(last);
        assert_same_history(&server, &backup.serve(Program::Ringd, &[]), last);
    }
}

/// The ID and granted TTL of each of the server's leases.
fn leases(server: &Server) -> Vec<(i64, i64)> {
    let ttl = |id| call(server, LeaseTimeToLiveRequest { id, keys: false }).granted_ttl;
    let listed = call(server, LeaseLeasesRequest {}).leases;
    let mut leases: Vec<_> = listed.iter().map(|lease| (lease.id, ttl(lease.id))).collect();
    leases.sort_unstable();
    leases
}

#[test]
fn leases_are_restored_as_they_were_at_the_moment() {
    [Program::Ringd, Program::Reference]
        .into_iter()
        .for_each(restore_leases_of);
}

fn restore_leases_of(program: Program) {
    let server = Server::start(program, &[]);
    grant(&server, 1, 1001);
    grant(&server, 2, 1002);
    let mut backup = BackupFixture::of(&server, &[]);
    grant(&server, 3, 1003);
    grant(&server, 4, 1004);
    let attached = put_leased(&server, "leased", "", 3);
    call(&server, LeaseRevokeRequest { id: 1 });
    backup.wait_for_now();
    backup.wait_for_now();
    call(&server, LeaseRevokeRequest { id: 3 });
    backup.stop();
    call(&server, LeaseRevokeRequest { id: 2 });
    grant(&server, 5, 1005);
    let unrecorded = put_leased(&server, "brief", "", 5);
    call(&server, LeaseRevokeRequest { id: 5 });
    backup.start(&server.address(), &[]);
    backup.wait_for_now();

    let restored = backup.serve(Program::Reference, &["--to-revision", &attached.to_string()]);
    assert_eq!(leases(&restored), [(2, 1002), (3, 1003), (4, 1004)]);
    call(&restored, LeaseRevokeRequest { id: 3 });
    assert_eq!(contents(&restored), [""; 0]);
    assert_eq!(leases(&backup.serve(Program::Ringd, &[])), [(4, 1004)]);
    // Only ringd has kept the changes for the backup.
    let unrecorded = format!("--to-revision={unrecorded}");
    assert_eq!(
        backup.restore(&[&unrecorded]).code == Some(0),
        program == Program::Ringd
    );
    let warned = assert_succeeds(backup.restore(&[&unrecorded, "--allow-stale-users"]));
    let is_guessed = warned.error.contains("the TTL of 1 leases was not recorded");
    assert_eq!(is_guessed, program == Program::Reference, "{warned:?}");
}

#[test]
fn change_of_users_is_restored_only_from_its_time_on() {
    let mut server = Server::subject(&["--bcrypt-cost=4"]);
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        control(&server, line);
    }
    let mut backup = BackupFixture::new();
    server.stop();
    backup.start(&server.address(), &["--user=root:wrong"]);
    // Logging the connection failure must not suppress the later authentication failure, which needs the operator.
    backup.wait_for_log("failed to follow");
    server.restart();
    backup.wait_for_log("authentication failed");
    backup.stop();
    backup.start(&server.address(), &["--user=root:secret"]);
    backup.wait_for_revision(1);
    let before = backup.wait_for_now();
    control(&server, "user add ann:secret --user=root:secret --dial-timeout=60s");
    backup.wait_for_now();

    let list = "user list --user=root:secret --dial-timeout=60s";
    assert_eq!(control(&backup.serve(Program::Ringd, &[]), list), "ann\nroot\n");
    assert_eq!(
        control(&backup.serve(Program::Ringd, &["--to-time", &before]), list),
        "root\n"
    );
}

#[test]
fn restore_by_time_never_includes_a_later_write() {
    let server = Server::subject(&[]);
    let too_early = now();
    let mut backup = BackupFixture::of(&server, &[]);
    backup.wait_for_revision(put(&server, "key", "good"));
    let idle = backup.wait_for_now();
    backup.wait_for_revision(put(&server, "key", "bad"));
    backup.stop();
    put(&server, "key", "while the backup was down");
    let down = now();
    assert_fails(
        backup.restore(&["--to-time", &down]),
        &["the last restorable moment before it is revision 3 at"],
    );
    backup.start(&server.address(), &[]);
    backup.wait_for_now();

    assert_eq!(
        contents(&backup.serve(Program::Ringd, &["--to-time", &idle])),
        ["key=good"]
    );
    assert_fails(
        backup.restore(&["--to-time", &down]),
        &["was not following the cluster from revision 3 at"],
    );
    assert_fails(
        backup.restore(&["--to-time", &too_early]),
        &["the first restorable moment is revision 1 at"],
    );
    assert_fails(
        backup.restore(&["--to-time", "10m ago"]),
        &["the first restorable moment"],
    );
    assert_fails(backup.restore(&["--to-time", "yesterday"]), &["invalid --to-time"]);
    assert_fails(backup.restore(&["--to-revision=5"]), &["revision 4 at"]);
}
