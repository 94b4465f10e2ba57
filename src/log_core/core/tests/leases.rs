//! Lease expiry through raft, and remaining TTLs across restarts.

use super::*;

#[test]
fn leases_expire_through_the_log() {
    let mut harness = LogCoreHarness::new(boot());
    harness.apply(grant_entry(77, 5));
    let put = PutRequest {
        key: "leased".into(),
        lease: 77,
        ..Default::default()
    };
    harness.apply(put_entry(put));
    harness.now += Duration::from_secs(4);
    harness.core.handle(0, renewal_of(900, 77), harness.now);
    assert_eq!(renewed_ttls(harness.settle()), [Some(5)]);
    harness.pass(Duration::from_secs(4));
    assert!(harness.revision_of("leased").is_some());
    harness.pass(Duration::from_secs(2));
    assert_eq!(harness.revision_of("leased"), None);
    assert_eq!(harness.core.state().readable().revision, 3);
}

#[test]
fn remaining_ttl_survives_a_restart_and_a_renewal_resets_it() {
    let boot = || BootOptions {
        lessor: LessorConfig {
            checkpoint_interval: Some(Duration::from_secs(300)),
            ..LessorConfig::default()
        },
        ..boot()
    };
    let mut harness = LogCoreHarness::new(boot());
    harness.apply(grant_entry(5, 1000));
    harness.now = Duration::from_secs(301);
    harness.settle();
    let left = |harness: &LogCoreHarness| {
        let lease = harness.core.state().lessor().time_to_live(5, false, harness.now);
        lease.expect("the lease").remaining_s.expect("a leader knows")
    };
    assert_eq!(left(&harness), 699);
    let mut harness = harness.restart(boot());
    assert_eq!(left(&harness), 699);
    let last_index = harness.core.last_index();
    for expected in [None, Some(1000)] {
        harness.core.handle(0, renewal_of(8, 5), harness.now);
        harness.core.handle(0, renewal_of(9, 5), harness.now);
        assert_eq!(renewed_ttls(harness.settle()), [expected; 2]);
    }
    assert_eq!(harness.core.last_index(), last_index + 1);
    assert_eq!(left(&harness), 1000);
    let harness = harness.restart(boot());
    assert_eq!(left(&harness), 1000);
}

#[test]
fn rule_20_lease_outlives_the_wait_for_the_entry_that_clears_its_checkpoint() {
    let mut boot = boot();
    boot.lessor.checkpoint_interval = Some(Duration::from_secs(5));
    let mut harness = LogCoreHarness::new(boot);
    harness.apply(grant_entry(5, 8));
    harness.pass(Duration::from_secs(6));
    harness.is_stalled = true;
    harness.core.handle(0, renewal_of(8, 5), harness.now);
    assert_eq!(renewed_ttls(harness.settle()), [None]);
    harness.pass(Duration::from_secs(3));
    harness.is_stalled = false;
    harness.settle();
    assert!(harness.core.state().lessor().contains(5));
}

#[test]
fn rule_20_pause_revives_no_lease_whose_revocation_is_proposed() {
    let mut harness = LogCoreHarness::new(boot());
    harness.apply(grant_entry(5, 2));
    harness.is_stalled = true;
    harness.pass(Duration::from_millis(1_950));
    harness.pass(Duration::from_millis(50));
    harness.now += Duration::from_secs(1);
    harness.core.detect_pause(harness.now);
    harness.settle();
    harness.core.handle(0, renewal_of(8, 5), harness.now);
    assert_eq!(renewed_ttls(harness.settle()), [None]);
}

#[test]
fn mass_expiry_on_a_stalled_disk_fills_no_queue_and_holds_no_renewal() {
    let mut harness = LogCoreHarness::new(boot());
    harness.apply(grant_entry(1, 1000));
    for id in 2..=25_000 {
        harness.propose(&grant_entry(id, 5), 1);
        if id % 100 == 0 {
            harness.settle();
        }
    }
    assert_eq!(harness.core.state().lessor().len(), 25_000);
    harness.is_stalled = true;
    harness.now += Duration::from_secs(6);
    (0..100).for_each(|_| harness.pass(Duration::from_millis(1)));
    let pending = harness.core.pending();
    assert!((1000..6000).contains(&pending), "{pending} proposals");
    assert!(harness.core.deadline() > harness.now, "the log core spins");

    let batch = Request::LeaseBatch {
        token: 0,
        operation: LeaseOperation::Renew,
        ids: vec![2, 1, -1],
    };
    harness.core.handle(0, batch, harness.now);
    assert_eq!(renewed_ttls(harness.settle()), [None, Some(1000), Some(0)]);
    harness.is_stalled = false;
    (0..100).for_each(|_| harness.pass(Duration::from_millis(1)));
    assert_eq!(harness.core.state().lessor().len(), 1);
}

#[test]
fn lease_whose_keys_exceed_the_memory_neither_is_revoked_nor_expires_until_some_are_deleted() {
    let mut boot = boot();
    (boot.options.memory.entry_peak_max, boot.options.memory.unstored_max) = (0, 64 << 10);
    boot.options.memory.checkpoint_at = 16 << 10;
    let mut harness = LogCoreHarness::start(ringd_disk::faulty::FaultyDisk::new(1), boot);
    harness.apply(grant_entry(5, 10));
    for key in 0..2000 {
        harness.apply(put_entry(PutRequest {
            lease: 5,
            ..put_request(format!("{key:04}"), "")
        }));
    }
    let revoke = InternalRaftRequest {
        lease_revoke: Some(ringd_proto::etcdserverpb::LeaseRevokeRequest { id: 5 }),
        ..Default::default()
    };
    assert_eq!(
        harness.request(revoke, 0).err(),
        Some(RequestDropReason::DeletesTooMuch)
    );
    (0..30).for_each(|_| harness.pass(Duration::from_secs(1)));
    for hundred in 0..19 {
        harness.apply(delete_entry(format!("{hundred:02}"), format!("{:02}", hundred + 1)));
    }
    assert!(harness.revision_of("1999").is_some());
    (0..30).for_each(|_| harness.pass(Duration::from_secs(1)));
    assert_eq!(harness.revision_of("1999"), None);
}
