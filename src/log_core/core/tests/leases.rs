//! Leases: their end through the log, and their time over a restart.

use super::*;

#[test]
fn leases_expire_through_the_log() {
    let mut bench = Bench::new(boot());
    let grant = LeaseGrantRequest { ttl: 5, id: 77 };
    bench.apply(InternalRaftRequest {
        lease_grant: Some(grant),
        ..Default::default()
    });
    let put = PutRequest {
        key: "leased".into(),
        lease: 77,
        ..Default::default()
    };
    bench.apply(InternalRaftRequest {
        put: Some(put),
        ..Default::default()
    });
    bench.now += Duration::from_secs(4);
    bench.core.handle(0, Request::Renew { token: 900, id: 77 }, bench.now);
    let replies = bench.settle();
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
    bench.now += Duration::from_secs(4);
    bench.settle();
    assert!(bench.revision_of("leased").is_some());
    bench.now += Duration::from_secs(2);
    bench.settle();
    assert_eq!(bench.revision_of("leased"), None);
    assert_eq!(bench.core.state().readable().revision, 3);
}

#[test]
fn what_is_left_of_a_lease_outlives_a_restart_and_a_renewal_gives_all_of_it() {
    let boot = || Boot {
        lessor: LessorConfig {
            checkpoint_interval: Some(Duration::from_secs(300)),
            ..LessorConfig::default()
        },
        ..boot()
    };
    let mut bench = Bench::new(boot());
    let grant = LeaseGrantRequest { id: 5, ttl: 1000 };
    bench.apply(InternalRaftRequest {
        lease_grant: Some(grant),
        ..Default::default()
    });
    bench.now = Duration::from_secs(301);
    bench.settle();
    let left = |bench: &Bench| {
        let lease = bench.core.state().lessor().time_to_live(5, false, bench.now);
        lease.expect("the lease").remaining_s.expect("a leader knows")
    };
    assert_eq!(left(&bench), 699);
    let mut bench = bench.restart(boot());
    assert_eq!(left(&bench), 699);
    bench.core.handle(0, Request::Renew { token: 9, id: 5 }, bench.now);
    let replies = bench.settle();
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
    assert_eq!(left(&bench), 1000);
    let bench = bench.restart(boot());
    assert_eq!(left(&bench), 1000);
}
