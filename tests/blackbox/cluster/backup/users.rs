//! Changes of users, roles, quotas and leases, which ringd reports and etcd partly withholds.

use super::harness::*;
use ringd_client::proto::{LeaseRevokeRequest, LeaseTimeToLiveRequest, StatusRequest};
use std::fs;
use support::server::{Program, Server};
use support::{incompressible, wait};

fn unix_seconds(time: &str) -> i64 {
    let mut date = std::process::Command::new("date");
    output(date.args(["+%s", "-d", time])).out.trim().parse().unwrap()
}

#[test]
fn withheld_password_stops_the_age_and_no_deleted_user_returns_unasked() {
    let server = Server::reference(&["--bcrypt-cost=4"]);
    control(&server, "user add ann:secret");
    let mut backup = BackupFixture::new();
    let spool = backup.path("spool");
    fs::create_dir(&spool).unwrap();
    backup.start(&server.address(), &["--spool-dir", spool.to_str().unwrap()]);
    backup.wait_for_revision(put(&server, "key", "2"));
    fs::remove_dir(&spool).unwrap();
    // The new password is what only a full backup can have.
    control(&server, "user add bob:secret");
    control(&server, "user delete ann");
    backup.wait_for_metric("full_backup_errors_total", 1.0);
    let last = put(&server, "key", "3");
    wait::until("the segment", || backup.ranges()[0].1 == last);

    // A backup that ends within a few seconds of its latest whole moment would restore that.
    let seconds = |time: &serde_json::Value| unix_seconds(time.as_str().unwrap());
    wait::until("later polls", || {
        let timeline = backup.timelines().remove(0);
        seconds(&timeline["ranges"][0]["last"]["time"]) > seconds(&timeline["gaps"][0]["after"]["time"]) + 4
    });
    assert_eq!(backup.metric("revision"), 2.0);
    for flags in [&[][..], &["--to-revision=3"]] {
        let texts = ["users or roles changed", "revision 2 at", "--allow-stale-users"];
        assert_fails(backup.restore(flags), &texts);
    }
    for command in ["list", "verify"] {
        let warning = assert_succeeds(backup.run(command, &[])).error;
        assert!(warning.contains("restored whole is revision 2 at"), "{warning}");
    }
    let whole = backup.serve(Program::Ringd, &["--to-revision=2"]);
    assert_eq!(control(&whole, "user list"), "ann\n");
    let warning = assert_succeeds(backup.restore(&["--allow-stale-users"])).error;
    assert!(warning.contains("later changes to them are missing"), "{warning}");

    fs::create_dir(&spool).unwrap();
    backup.wait_for_now();
    assert_eq!(control(&backup.serve(Program::Ringd, &[]), "user list"), "bob\n");
}

#[test]
fn polls_of_users_write_nothing_to_an_idle_cluster_and_miss_no_change() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let server = Server::start(program, &[]);
        let backup = BackupFixture::of(&server, &[]);
        let raft_index = || call(&server, StatusRequest {}).raft_index;
        wait::until("polls that write nothing", || {
            let before = raft_index();
            (0..3).for_each(|_| drop(backup.wait_for_now()));
            raft_index() == before
        });
        control(&server, "role add reader");
        backup.wait_for_now();
        assert_eq!(control(&backup.serve(Program::Ringd, &[]), "role list"), "reader\n");
    }
}

#[test]
fn backup_with_a_password_continues_after_its_token_is_forgotten() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let mut server = Server::start(program, &["--bcrypt-cost=4"]);
        control(&server, "user add root:secret");
        control(&server, "auth enable");
        let backup = BackupFixture::of(&server, &["--user=root:secret"]);
        server.stop();
        server.restart();
        control(&server, "put key value --user=root:secret");
        backup.wait_for_revision(2);
    }
}

fn add_tenant(server: &Server, name: &str) -> i64 {
    control(server, &format!("user add {name}:secret-{name}"));
    control(server, &format!("role add {name}"));
    control(
        server,
        &format!("role grant-permission {name} --prefix readwrite /{name}/"),
    );
    control(server, &format!("user grant-role {name} {name}"));
    put(server, &format!("/{name}/key"), "")
}

#[test]
fn tenants_cost_no_full_backup_and_every_revision_restores() {
    let server = Server::subject(&["--bcrypt-cost=4"]);
    put(&server, "large", incompressible(1, 1 << 20));
    // With the default interval, several tenants and revisions fall between two polls.
    let mut backup = BackupFixture::new();
    backup.flush_interval = "1s";
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(2);
    let written = backup.metric("written_bytes_total");
    let mut revisions = Vec::new();
    for tenant in 0..10 {
        revisions.push(add_tenant(&server, &format!("t{tenant}")));
        put(&server, "next", "");
    }
    control(&server, "user delete t9");
    backup.wait_for_now();
    assert!(backup.metric("written_bytes_total") - written < 30_000.0);
    assert_eq!(backup.objects("full").len(), 1);

    for revision in &revisions {
        assert_succeeds(backup.restore(&["--to-revision", &revision.to_string()]));
    }
    for program in [Program::Ringd, Program::Reference] {
        let restored = backup.serve(program, &["--to-revision", &revisions[2].to_string()]);
        assert_eq!(control(&restored, "user list"), "t0\nt1\nt2\n");
        control(&restored, "user add root:root");
        control(&restored, "user grant-role root root");
        control(&restored, "auth enable");
        control(&restored, "put /t2/later value --user=t2:secret-t2");
    }
    assert!(!control(&backup.serve(Program::Ringd, &[]), "user list").contains("t9"));
}

#[test]
fn etcd_takes_full_backups_for_changes_of_users_at_a_bounded_rate() {
    let server = Server::reference(&["--bcrypt-cost=4"]);
    add_tenant(&server, "ann");
    add_tenant(&server, "bob");
    let mut backup = BackupFixture::of(&server, &[]);
    backup.stop();
    for line in ["role add new", "user grant-role ann new", "user delete bob"] {
        control(&server, line);
    }
    let started = std::time::Instant::now();
    backup.start(&server.address(), &[]);
    backup.wait_for_now();
    assert_eq!(backup.objects("full").len(), 2);
    let restored = backup.serve(Program::Reference, &[]);
    assert_eq!(control(&restored, "user list"), "ann\n");
    assert_eq!(control(&restored, "user get ann"), control(&server, "user get ann"));
    control(&restored, "user add root:root");
    control(&restored, "user grant-role root root");
    control(&restored, "auth enable");
    control(&restored, "put /ann/later value --user=ann:secret-ann");

    for tenant in 0..10 {
        let revision = add_tenant(&server, &format!("t{tenant}"));
        wait::until("the segment", || backup.ranges()[0].1 == revision);
    }
    let allowed = 2 + started.elapsed().as_secs() as usize / 30;
    assert!(backup.objects("full").len() <= allowed);
}

#[test]
fn restore_has_the_quotas_and_leases_of_its_moment() {
    let server = Server::subject(&[]);
    control(&server, "quota set /old/ --keys 5");
    let mut backup = BackupFixture::of(&server, &[]);
    let before = backup.wait_for_now();
    // The process is down, and the member keeps the changes for it.
    backup.stop();
    control(&server, "quota delete /old/");
    control(&server, "quota set /new/ --keys 7");
    grant(&server, 5, 1234);
    let leased = put_leased(&server, "leased", "", 5);
    call(&server, LeaseRevokeRequest { id: 5 });
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(leased + 1);

    let quotas = |flags: &[&str]| control(&backup.serve(Program::Ringd, flags), "quota list");
    let latest = quotas(&[]);
    assert!(latest.contains("/new/") && !latest.contains("/old/"), "{latest}");
    let earlier = quotas(&["--to-time", &before]);
    assert!(earlier.contains("/old/") && !earlier.contains("/new/"), "{earlier}");
    let restored = backup.serve(Program::Ringd, &["--to-revision", &leased.to_string()]);
    assert_eq!(
        call(&restored, LeaseTimeToLiveRequest { id: 5, keys: false }).granted_ttl,
        1234
    );
    assert_eq!(backup.objects("full").len(), 1);
}

#[test]
fn first_quota_after_the_full_backup_is_enforced_by_a_restored_cluster() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &[]);
    control(&server, "quota set /q/ --keys 1");
    backup.wait_for_revision(put(&server, "/q/1", ""));
    let restored = backup.serve(Program::Ringd, &[]);
    assert_fails(
        output(&mut ringctl(&["put", "/q/2", "x", "--endpoints", &restored.address()])),
        &["quota"],
    );
    control(&server, "quota delete /q/");
    backup.wait_for_now();
    control(&backup.serve(Program::Ringd, &[]), "put /q/2 x");
}

/// The calls of a method that a server has handled since it started.
fn calls(server: &Server, method: &str) -> f64 {
    let metrics = server.http_body("/metrics").unwrap();
    let is_counter =
        |line: &&str| line.starts_with("grpc_server_started_total") && line.contains(&format!("\"{method}\""));
    let counts = metrics.lines().filter(is_counter);
    counts
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[test]
fn idle_leases_are_not_listed_again() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        grant(&server, 5, 1000);
        let backup = BackupFixture::of(&server, &[]);
        wait::until("polls without a list", || {
            let before = calls(&server, "LeaseLeases");
            (0..3).for_each(|_| drop(backup.wait_for_now()));
            calls(&server, "LeaseLeases") == before
        });
        assert_eq!(calls(&server, "LeaseLeases") > 0.0, program == Program::Reference);
    }
}

#[test]
fn reconnection_to_ringd_reads_neither_the_keys_nor_a_snapshot() {
    let mut server = Server::subject(&["--bcrypt-cost=4"]);
    add_tenant(&server, "ann");
    put(&server, "large", incompressible(1, 1 << 20));
    let backup = BackupFixture::of(&server, &[]);
    for restart in [Server::restart_cleanly, Server::kill_and_restart] {
        backup.wait_for_revision(put(&server, "key", "before"));
        backup.wait_for_now();
        restart(&mut server);
        backup.wait_for_revision(put(&server, "key", "after"));
        let metrics = server.http_body("/metrics").unwrap();
        let sent = metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_network_client_grpc_sent_bytes_total "));
        assert!(sent.unwrap().parse::<f64>().unwrap() < 500_000.0, "{sent:?}");
    }
    assert_eq!((backup.ranges().len(), backup.objects("full").len()), (1, 1));
}
