//! A promoted standby has the leases, fences and quotas of its source. `tests/k8s/standby` has the clients' side.

use super::harness::*;
use crate::autopilot;
use prost::Message;
use ringd_client::Reason;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::{LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest};
use ringd_proto::leasepb::Lease;
use support::server::{Program, Server};
use support::{bump, wait};

#[test]
fn reused_lease_ids_have_their_new_ttls() {
    let (mut source, standby) = pair(Program::Ringd);
    let _replicator = Replicator::synced(&source, &standby, "");
    grant(&source, 7, 1000);
    grant(&source, 8, 1000);
    // A poll between a revocation and its grant would hide the reuse, but not every time.
    for ttl in [2000, 3000] {
        assert_converges(&source, &standby);
        for id in [7, 8] {
            call(&source, LeaseRevokeRequest { id });
            grant(&source, id, ttl);
        }
        put_leased(&source, "lock", "", 7);
    }
    assert_converges(&source, &standby);
    source.kill();
    control(&standby, "promote --yes");
    assert_eq!(leases(&standby), [(7, 3000, 1), (8, 3000, 0)]);
}

/// A member whose lease 7 of 9000 s was checkpointed with 900 s left. A real checkpoint would take five minutes.
fn with_checkpointed_lease(original: &Server) -> Server {
    let row = |ttl, remaining_ttl| {
        Lease {
            id: 7,
            ttl,
            remaining_ttl,
        }
        .encode_to_vec()
    };
    let (granted, checkpointed) = (row(1 << 30, 0), row(9000, 900));
    grant(original, 7, 1 << 30);
    let directory = support::TestDirectory::create().unwrap();
    let file = directory.path().join("db");
    bump::save(original, &file);
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(granted.len()).position(|row| row == granted).unwrap();
    bytes[at..at + granted.len()].copy_from_slice(&checkpointed);
    std::fs::write(&file, bytes).unwrap();
    let mut server = prepare(Program::Ringd, "restored", &["--feature-gates=LeaseCheckpoint=true"]);
    bump::restore(&server, &file, None, &["--skip-hash-check"]);
    server.restart();
    server
}

#[test]
fn rule_49_checkpointed_lease_gets_its_full_ttl_also_from_the_next_leader() {
    let source = start(Program::Ringd, "source", &[]);
    let mut standby = with_checkpointed_lease(&source);
    let left = |server: &Server| call(server, LeaseTimeToLiveRequest { id: 7, keys: false }).ttl;
    change(&standby, Action::Fence, &source);
    change(&standby, Action::Follow, &source);
    assert!(left(&standby) < 1000);
    control(&standby, "promote --yes");
    assert!(left(&standby) > 8000);
    put(&standby, "after the cleared checkpoint", "");
    standby.kill();
    standby.restart();
    assert!(left(&standby) > 8000);
}

#[test]
fn rule_49_every_member_keeps_the_fences_of_the_sources_prefixes() {
    let mut source = start(Program::Ringd, "source", &[]);
    let split = |name: &str| {
        let part = start(Program::Ringd, name, &[]);
        put(&source, &format!("/{name}/1"), "");
        drop(Replicator::synced(&source, &part, &format!("--prefix=/{name}/")));
        assert_succeeds(switchover(&source, &part, "--yes"));
        assert_eq!(state(&part).fences, []);
    };
    split("events");
    let mut standby = autopilot::start(&[Program::Ringd; 3], |_| vec![]);
    let mut replicator = Replicator::between(&source.address(), &standby.addresses().join(","), "");
    replicator.wait_for_present();
    let has_fences = || state(&standby.members[0]).fences == state(&source).fences;
    wait::until("the first fence", has_fences);
    split("pods");
    control(&source, "promote --yes --prefix=/events/");
    wait::until("only the second fence", has_fences);
    source.kill();

    let report = control(&standby.members[0], "promote --yes");
    assert!(
        report.contains(r#"refuses writes to the keys under "/pods/""#),
        "{report}"
    );
    replicator.assert_exits(0, "has been opened");
    standby.members[1].restart_cleanly();
    for member in &standby.members {
        assert_eq!(refusal(member, "/pods/2"), Some(Reason::Fenced));
        assert_eq!(refusal(member, "/events/2"), None);
    }
    control(&standby.members[0], "promote --yes --prefix=/pods/");
    assert_eq!(refusal(&standby.members[1], "/pods/2"), None);
}

#[test]
fn quotas_are_the_sources_and_lower_limits_are_named() {
    let mut source = start(Program::Ringd, "source", &[]);
    let lower = [
        "--max-txn-ops=5",
        "--max-request-bytes=20000",
        "--quota-backend-bytes=100000000",
        "--memory-budget=64MiB",
    ];
    let standby = start(Program::Ringd, "standby", &lower);
    control(&standby, "quota set /own/ --keys 1");
    control(&source, "quota set /raised/ --keys 1");
    control(&source, "quota set /tenants/*/ --keys 1");
    let replicator = Replicator::synced(&source, &standby, "");
    for flag in lower {
        assert!(replicator.log().contains(flag.split_once('=').unwrap().0), "{flag}");
    }
    control(&source, "quota set /raised/ --keys 2");
    put(&source, "/tenants/ann/0", "");
    wait::until("equal quotas", || {
        control(&source, "quota list") == control(&standby, "quota list")
    });
    source.kill();
    control(&standby, "promote --yes");
    let accepted = ["/own/", "/raised/", "/tenants/ann/"].map(|prefix| {
        let puts = (1..=3).map(|key| try_call(&standby, PutRequest::new(format!("{prefix}{key}"), "")));
        puts.filter(Result::is_ok).count()
    });
    assert_eq!(accepted, [3, 2, 0]);
}

#[test]
fn objects_over_a_quota_can_be_marked_for_deletion_as_on_the_source() {
    for is_switchover in [false, true] {
        let (mut source, standby) = pair(Program::Ringd);
        let keys = Vec::from_iter((0..20).map(|number| format!("/pods/{number}")));
        for key in &keys {
            put(&source, key, "v".repeat(1000));
        }
        control(&source, "quota set /pods/ --bytes 9500");
        // So the quota is certain to precede the copy.
        control(&standby, "quota set /pods/ --bytes 9500");
        let _replicator = Replicator::synced(&source, &standby, "");
        if is_switchover {
            assert_succeeds(switchover(&source, &standby, "--yes"));
        } else {
            source.kill();
            control(&standby, "promote --yes");
        }
        let marked = format!("{:1080}", r#"{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#);
        let accepts = |key: &str, value: &str| try_call(&standby, PutRequest::new(key, value)).is_ok();
        assert_eq!(keys.iter().filter(|key| accepts(key, &marked)).count(), keys.len());
        assert!(!accepts("/pods/new", "") && !accepts(&keys[0], &"v".repeat(4000)));
    }
}
