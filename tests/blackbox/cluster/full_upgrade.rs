//! What fitted an earlier release still fits. That release fills a store to 90% of a limit, and the current one must
//! then take further writes with the same flags. `RINGD_LAST_RELEASE` names the earlier ringd.

use futures::future::join_all;
use ringd_proto::etcdserverpb as pb;
use std::ops::Range;
use std::path::Path;
use support::exited::ProcessOutput;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{etcd, incompressible, wait};

const FILLED_SHARE: f64 = 0.9;
const LEASE: i64 = 1;
const LEASE_SECONDS: i64 = 86_400;

struct Limit {
    flags: &'static [&'static str],
    /// The ringctl command that sets the limit, if no flag does.
    command: Option<&'static str>,
    /// The starts of the series of its use and of its size.
    series: [&'static str; 2],
    /// The number of writes between two measurements.
    step: i64,
}

const INDEX: Limit = Limit {
    flags: &["--memory-budget=64MiB"],
    command: None,
    series: [
        r#"ringd_memory_used_bytes{core="log",share="index"}"#,
        r#"ringd_memory_limit_bytes{core="log",share="index"}"#,
    ],
    step: 500,
};
const BACKEND_QUOTA: Limit = Limit {
    flags: &["--memory-budget=64MiB", "--quota-backend-bytes=67108864"],
    command: None,
    series: ["etcd_mvcc_db_total_size_in_bytes ", "etcd_server_quota_backend_bytes "],
    step: 50,
};
const PREFIX_BYTES: Limit = Limit {
    flags: &[],
    command: Some("quota set /fill/ --bytes=1MiB"),
    series: ["ringd_quota_used_bytes{", "ringd_quota_limit_bytes{"],
    step: 20,
};
const PREFIX_KEYS: Limit = Limit {
    command: Some("quota set /fill/ --keys=2000"),
    series: ["ringd_quota_used_keys{", "ringd_quota_limit_keys{"],
    ..PREFIX_BYTES
};

impl Limit {
    fn used_share(&self, server: &Server) -> f64 {
        let [used, size] = wait::until("the limit is exported", || {
            let metrics = server.metrics();
            let [used, size] = self.series.map(|series| {
                let line = metrics.lines().find(|line| line.starts_with(series))?;
                line.rsplit(' ').next()?.parse::<f64>().ok()
            });
            Some([used?, size.filter(|size| *size > 0.0)?])
        });
        used / size
    }
}

fn key(number: i64, length: usize) -> String {
    format!("{:x<length$}", format!("/fill/{number:08}/"))
}

/// The hash of the history, and the number of leases.
fn contents(server: &Server) -> (u32, usize) {
    let leases: pb::LeaseLeasesResponse = server.call(etcd::LEASE_LEASES, &());
    (server.hash(0).0, leases.leases.len())
}

/// `write` adds the item with the given number, and panics if that is refused.
fn fill_and_upgrade(limit: &Limit, write: impl AsyncFn(&Channel, i64)) {
    let old = std::env::var("RINGD_LAST_RELEASE").expect("RINGD_LAST_RELEASE is set");
    let mut server = Server::prepare(Program::Ringd, limit.flags);
    server.set_ringd_binary(Path::new(&old));
    server.restart();
    if let Some(line) = limit.command {
        ProcessOutput::of(server.ringctl(line)).expect(0, &[]);
    }
    server.with_channel(async |channel| channel.grant_lease(LEASE, LEASE_SECONDS).await);
    let write_all = |server: &Server, numbers: Range<i64>| {
        server.with_channel(async |channel| join_all(numbers.map(|number| write(&channel, number))).await);
    };
    let mut count = 0;
    while limit.used_share(&server) < FILLED_SHARE {
        write_all(&server, count..count + limit.step);
        count += limit.step;
    }
    let before = limit.used_share(&server);
    let expected = contents(&server);
    assert!(server.stop().success());

    server.set_ringd_binary(&Program::Ringd.path());
    server.restart();
    assert_eq!(contents(&server), expected);
    println!(
        "{count} items took {before:.3} of the limit, and take {:.3}",
        limit.used_share(&server)
    );
    write_all(&server, count..count + count / 100);
    // The files that the current release has written must fit too.
    server.restart_cleanly();
    write_all(&server, count + count / 100..count + count / 50);
    assert_eq!(server.with_channel(async |channel| channel.alarms().await).alarms, []);
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn keys_still_fit_the_index() {
    fill_and_upgrade(&INDEX, async |channel, number| {
        channel.put(key(number, 100), "").await;
    });
}

/// The allocator rounds these keys up by a fifth, which 0.3.0 did not count.
#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn long_keys_still_fit_the_index() {
    fill_and_upgrade(&Limit { step: 200, ..INDEX }, async |channel, number| {
        channel.put(key(number, 1020), "").await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn short_keys_of_one_lease_still_fit_the_index() {
    fill_and_upgrade(&Limit { step: 20, ..INDEX }, async |channel, number| {
        let puts = (0..100).map(|offset| etcd::leased_put(key(number * 100 + offset, 20), "", LEASE));
        channel
            .txn(&etcd::txn(puts.map(pb::request_op::Request::RequestPut)))
            .await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn keys_of_one_lease_still_fit_the_index() {
    fill_and_upgrade(&INDEX, async |channel, number| {
        channel.put_with(&etcd::leased_put(key(number, 400), "", LEASE)).await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn keys_with_a_lease_each_still_fit_the_index() {
    fill_and_upgrade(&INDEX, async |channel, number| {
        let lease = LEASE + 1 + number;
        channel.grant_lease(lease, LEASE_SECONDS).await;
        channel.put_with(&etcd::leased_put(key(number, 20), "", lease)).await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn versions_still_fit_the_index() {
    fill_and_upgrade(&Limit { step: 50, ..INDEX }, async |channel, number| {
        let puts = (0..100).map(|offset| etcd::put(key(number / 20 * 100 + offset, 20), ""));
        channel
            .txn(&etcd::txn(puts.map(pb::request_op::Request::RequestPut)))
            .await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn values_still_fit_the_backend_quota() {
    fill_and_upgrade(&BACKEND_QUOTA, async |channel, number| {
        channel.put(key(number, 50), incompressible(number, 3000)).await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn values_still_fit_the_quota_of_their_prefix() {
    fill_and_upgrade(&PREFIX_BYTES, async |channel, number| {
        channel.put(key(number, 50), [0; 200]).await;
    });
}

#[test]
#[ignore = "needs an earlier release, which `scripts/soak upgrade` builds"]
fn keys_still_fit_the_quota_of_their_prefix() {
    fill_and_upgrade(&PREFIX_KEYS, async |channel, number| {
        channel.put(key(number, 50), "").await;
    });
}
