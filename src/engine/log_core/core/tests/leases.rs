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
    harness
        .core
        .handle(0, Request::Renew { token: 900, id: 77 }, harness.now);
    let replies = harness.settle();
    assert!(
        replies.iter().any(|reply| matches!(
            reply,
            Reply::Renewed {
                token: 900,
                ttl_s: Some(5),
                ..
            }
        )),
        "{replies:?}"
    );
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
    harness.core.handle(0, Request::Renew { token: 9, id: 5 }, harness.now);
    let replies = harness.settle();
    let renewed = |reply: &Reply| {
        matches!(
            reply,
            Reply::Renewed {
                token: 9,
                ttl_s: Some(1000),
                ..
            }
        )
    };
    assert!(replies.iter().any(renewed), "{replies:?}");
    assert_eq!(left(&harness), 1000);
    let harness = harness.restart(boot());
    assert_eq!(left(&harness), 1000);
}
