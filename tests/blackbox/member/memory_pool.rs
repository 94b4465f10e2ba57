//! The memory budget as one pool: it follows the container's limit, lends idle memory to the caches, has room to
//! delete what it has accepted, and shows in the metrics.

use ringd_proto::etcdserverpb as pb;
use std::path::Path;
use support::cgroup::MemoryCgroup;
use support::mount::MountedFileSystem;
use support::server::{Program, Server, bound_to_this_thread};
use support::{etcd, incompressible, wait};

const MIB: u64 = 1 << 20;
const LEASE: i64 = 7;

/// The usual temporary directory may be a tmpfs, whose files count as memory and are not read from a disk.
pub fn start(cgroup: Option<&MemoryCgroup>, flags: &[&str]) -> Server {
    let flags = [&["--cores=1", "--unsafe-no-fsync", "--scrub-interval=0"], flags].concat();
    let mut server = Server::prepare_in(Path::new(env!("CARGO_TARGET_TMPDIR")), Program::Ringd, &flags);
    let mut command = server.command(Program::Ringd);
    cgroup.inspect(|cgroup| cgroup.confine(&mut command));
    server.spawn_command(command).expect("a process");
    server.wait_until_healthy().expect("a healthy member");
    server
}

/// The sum of the series of `family` whose labels contain `label`.
fn sum(metrics: &str, family: &str, label: &str) -> u64 {
    let series = metrics
        .lines()
        .filter(|line| line.starts_with(family) && line.contains(label));
    series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum::<f64>() as u64
}

pub fn used(server: &Server, share: &str) -> u64 {
    sum(&server.metrics(), "ringd_memory_used_bytes", &format!("\"{share}\""))
}

fn limits(server: &Server) -> [u64; 7] {
    let metrics = server.metrics();
    let shares = [
        "index",
        "unstored",
        "proposals",
        "page-cache",
        "dictionaries",
        "reads",
        "window",
    ];
    shares.map(|share| sum(&metrics, "ringd_memory_limit_bytes", share))
}

/// Makes the puts until one gets NOSPACE, and returns how many were accepted.
fn put_all(server: &Server, mut puts: impl Iterator<Item = pb::PutRequest>) -> usize {
    server.with_channel(async |channel| {
        let mut accepted = 0;
        loop {
            let txn = etcd::txn(puts.by_ref().take(125).map(pb::request_op::Request::RequestPut));
            if txn.success.is_empty() {
                return accepted;
            }
            if let Err(status) = channel.call::<pb::TxnResponse>(etcd::TXN, &txn).await {
                assert!(status.message.contains("database space exceeded"), "{status:?}");
                return accepted;
            }
            accepted += txn.success.len();
        }
    })
}

/// A key for each number below a million, in no order.
fn scattered_key(number: usize, padding: usize) -> String {
    format!("k/{:07}{}", number * 618_041 % 1_000_003, "-".repeat(padding))
}

fn long_keys(numbers: std::ops::Range<usize>) -> impl Iterator<Item = pb::PutRequest> {
    numbers.map(|number| etcd::put(scattered_key(number, 4000), ""))
}

/// Lists `prefix`, and returns the bytes that the member has read from disk for it, and the response.
fn list(server: &Server, prefix: &str, revision: i64) -> (u64, pb::RangeResponse) {
    let read_bytes = || {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", server.process_id()));
        sum(&counters.expect("I/O counters"), "read_bytes", "")
    };
    let before = read_bytes();
    let response = server.call(etcd::RANGE, &etcd::get_prefix_at(prefix, revision));
    (read_bytes() - before, response)
}

fn await_checkpoint(server: &Server) {
    wait::until("a checkpoint", || used(server, "unstored") == 0);
}

/// Waits until a list must read pages. After fast writes, the event window would serve many of the values.
fn await_values_in_pages(server: &Server) {
    await_checkpoint(server);
    wait::until("the event window has shrunk", || used(server, "window") < 4 * MIB);
}

#[test]
fn raised_limit_ends_nospace_without_a_restart() {
    let Some(cgroup) = MemoryCgroup::create(128 * MIB) else {
        return;
    };
    let server = start(Some(&cgroup), &[]);
    let accepted = put_all(&server, long_keys(0..30_000));
    assert!(accepted < 12_000, "{accepted}");
    cgroup.resize(2048 * MIB);
    let expected = start(None, &["--memory-budget=1GiB"]);
    wait::until("the shares have grown", || limits(&server) == limits(&expected));
    wait::until("NOSPACE has ended", || put_all(&server, long_keys(0..1)) == 1);
    assert_eq!(put_all(&server, long_keys(30_000..50_000)), 20_000);
}

/// The container sees its own cgroup as the root, as a task's container does on ECS.
#[test]
fn limit_of_a_hidden_parent_cgroup_sets_the_budget() {
    let (Some(parent), Some(_may_mount)) = (MemoryCgroup::create(256 * MIB), MountedFileSystem::tmpfs(MIB)) else {
        return;
    };
    let Some((cgroup, directory)) = parent.unlimited_child() else {
        return;
    };
    let mut server = Server::prepare(Program::Ringd, &["--cores=1"]);
    let ringd = server.command(Program::Ringd);
    let mut command = bound_to_this_thread("unshare".into());
    let script = r#"mount --bind "$0" /sys/fs/cgroup/memory && exec "$@""#;
    command.args(["--mount", "sh", "-c", script]).arg(directory);
    command.arg(ringd.get_program()).args(ringd.get_args());
    cgroup.confine(&mut command);
    server.spawn_command(command).expect("a process");
    server.wait_until_healthy().expect("a healthy member");
    let index_share = || limits(&server)[0] / MIB;
    assert_eq!(index_share(), 88);
    parent.resize(512 * MIB);
    wait::until("the budget follows", || index_share() == 176);
}

#[test]
fn lowered_limit_shrinks_the_caches_of_a_default_budget_only() {
    let Some(cgroup) = MemoryCgroup::create(2048 * MIB) else {
        return;
    };
    let explicit = start(Some(&cgroup), &["--memory-budget=512MiB"]);
    let server = start(Some(&cgroup), &[]);
    let value = incompressible(0, 8000);
    put_all(
        &server,
        (0..14_000).map(|number| etcd::put(format!("/registry/secrets/{number}"), &value)),
    );
    await_values_in_pages(&server);
    list(&server, "/", 0);
    assert!(used(&server, "resident-pages") > 100 * MIB);
    let given = limits(&explicit);
    wait::until("free memory is returned", || server.usage().resident_bytes < 210 * MIB);
    cgroup.resize(256 * MIB);
    wait::until("the member is within its budget", || {
        server.usage().resident_bytes < 128 * MIB
    });
    assert_eq!(list(&server, "/", 0).1.kvs.len(), 14_000);
    assert!(used(&server, "resident-pages") < 80 * MIB);
    assert_eq!(limits(&explicit), given);
}

#[test]
fn caches_use_idle_memory_for_a_scattered_list_and_give_it_back() {
    let server = start(None, &["--memory-budget=128MiB"]);
    put_all(
        &server,
        (0..100_000).map(|number| etcd::put(scattered_key(number, 14), [7; 300])),
    );
    await_values_in_pages(&server);
    let [first, second] = [(); 2].map(|()| list(&server, "k/", 0).0 / MIB);
    assert!(first < 45 && second < 5, "read {first} and {second} MiB");
    put_all(&server, long_keys(0..30_000));
    assert!(used(&server, "resident-pages") < 4 * MIB);
    let peak = server.usage().peak_resident_bytes / MIB;
    assert!(peak < 160, "{peak} MiB");
}

#[test]
fn list_that_exceeds_the_caches_reads_each_page_once() {
    let server = start(None, &["--memory-budget=64MiB"]);
    server.with_channel(async |channel| channel.grant_lease(LEASE, 9000).await);
    let key = |number: usize| format!("k/{number:06}");
    let value = |number: usize| vec![7; 280 + number % 100];
    let lease = |number: usize| LEASE * i64::from(number.is_multiple_of(9));
    put_all(
        &server,
        (0..150_000).map(|number| etcd::leased_put(key(number), value(number), lease(number))),
    );
    // The index has only the new lengths of these keys.
    let revision = server.put(&key(100_000), "short") - 1;
    let _: pb::DeleteRangeResponse = server.call(etcd::DELETE_RANGE, &etcd::delete_prefix("k/1200"));
    await_values_in_pages(&server);
    let size = server.with_channel(async |channel| channel.status().await.db_size_in_use) as u64;
    let (read, response) = list(&server, "k/", revision);
    assert!(
        response
            .kvs
            .iter()
            .map(|found| found.value.to_vec())
            .eq((0..150_000).map(value))
    );
    assert!(read < size / 4 * 5, "read {read} bytes of {size}");
}

/// Fills the default budget of a 128 MiB container, and then deletes, restarts and compacts within that container.
fn empty_a_full_member(padding: usize, lease: i64, delete: impl Fn(&Server)) {
    let mut server = start(None, &["--memory-budget=64MiB"]);
    let check = |server: &Server, step: &str, limit: u64| {
        // The kernel can drop the program's pages, and a debug build has many.
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.process_id())).expect("a status");
        let program = sum(&status.replace(" kB", ""), "RssFile", "") << 10;
        let peak = (server.usage().peak_resident_bytes - program) / MIB;
        println!("{step}: {peak} MiB");
        assert!(peak < limit, "{step} took {peak} MiB");
    };
    server.with_channel(async |channel| channel.grant_lease(LEASE, 9000).await);
    let keys = put_all(
        &server,
        (0..).map(|number| etcd::leased_put(scattered_key(number, padding), "", lease)),
    );
    check(&server, &format!("storing {keys} keys"), 72);
    delete(&server);
    check(&server, "deleting", 112);
    server.kill();
    server.spawn().expect("a process");
    let count = || server.try_call::<pb::RangeResponse>(etcd::RANGE, &etcd::count_prefix("k/"));
    wait::until("it is live", || server.http_body("/livez").is_ok());
    let left = wait::until("it serves", count);
    assert_eq!(left.count, 0);
    server.with_channel(async |channel| channel.compact(left.header.expect("a header").revision, true).await);
    await_checkpoint(&server);
    check(&server, "restarting and compacting", 112);
}

#[test]
fn range_delete_of_a_full_index_fits_the_container() {
    for (padding, lease) in [(0, 0), (30, LEASE), (1010, 0)] {
        empty_a_full_member(padding, lease, |server| {
            let _: pb::DeleteRangeResponse = server.call(etcd::DELETE_RANGE, &etcd::delete_prefix("k/"));
        });
    }
}

#[test]
fn deletion_of_most_long_keys_fits_a_halved_container_and_so_does_its_replay() {
    for lease in [0, LEASE] {
        let Some(cgroup) = MemoryCgroup::create(384 * MIB) else {
            return;
        };
        let mut server = start(Some(&cgroup), &[]);
        server.with_channel(async |channel| channel.grant_lease(LEASE, 9000).await);
        let puts = (0..25_000).map(|number| etcd::leased_put(scattered_key(number, 4000), "", lease));
        assert_eq!(put_all(&server, puts), 25_000);
        await_values_in_pages(&server);
        let before = limits(&server);
        wait::until("the limit can be halved", || server.usage().resident_bytes < 190 * MIB);
        cgroup.resize(192 * MIB);
        wait::until("the budget shrinks", || limits(&server) != before);
        match lease {
            0 => server.call::<()>(etcd::DELETE_RANGE, &etcd::delete_prefix("k/")),
            id => server.call::<()>(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id }),
        }
        server.kill();
        let mut command = server.command(Program::Ringd);
        cgroup.confine(&mut command);
        server.spawn_command(command).expect("a process");
        server.wait_until_healthy().expect("a healthy member");
        let left: pb::RangeResponse = server.call(etcd::RANGE, &etcd::count_prefix("k/"));
        assert_eq!(left.count, 0);
        server.with_channel(async |channel| channel.compact(left.header.expect("a header").revision, true).await);
    }
}

#[test]
fn deleted_long_keys_reach_watchers_and_hashes_alike_from_memory_and_from_pages() {
    const KEYS: usize = 600;
    let mut server = start(None, &[]);
    server.with_channel(async |channel| channel.grant_lease(LEASE, 9000).await);
    let leased = || long_keys(0..KEYS).map(|put| pb::PutRequest { lease: LEASE, ..put });
    assert_eq!(put_all(&server, leased()), KEYS);
    let deleted: pb::DeleteRangeResponse = server.call(etcd::DELETE_RANGE, &etcd::delete_prefix("k/"));
    let revision = deleted.header.expect("a header").revision;
    let observe = |server: &Server| {
        server.with_channel(async |channel| {
            let hash = etcd::hash_at(&channel, revision).await.expect("a hash").hash;
            let request = pb::WatchCreateRequest {
                start_revision: revision,
                prev_kv: true,
                ..etcd::watch_range("k/", "k/01")
            };
            let mut watch = channel.watch(request).await;
            assert!(watch.watch_response().await.created);
            let mut events = watch.watch_response().await.events;
            events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision == revision));
            (hash, events)
        })
    };
    let recent = observe(&server);
    assert!(recent.1.len() > KEYS / 20 && recent.1.iter().all(|event| event.prev_kv.is_some()));
    // The index, an event and the lease now own each key.
    assert_eq!(put_all(&server, leased()), KEYS);
    server.restart_cleanly();
    assert!(observe(&server) == recent);
}

#[test]
fn range_delete_of_long_keys_does_not_copy_them() {
    const KEYS: usize = 1000;
    const KEY_BYTES: usize = 65_000;
    let server = start(None, &["--memory-budget=128MiB"]);
    for first in (0..KEYS).step_by(10) {
        let puts = (first..first + 10).map(|number| etcd::put(scattered_key(number, KEY_BYTES), ""));
        assert_eq!(put_all(&server, puts), 10);
    }
    let before = server.usage().peak_resident_bytes;
    let response: pb::DeleteRangeResponse = server.call(etcd::DELETE_RANGE, &etcd::delete_prefix("k/"));
    assert_eq!(response.deleted, KEYS as i64);
    let grown = server.usage().peak_resident_bytes.saturating_sub(before);
    assert!(grown < (KEYS * KEY_BYTES / 3) as u64, "grew by {} MiB", grown / MIB);
}

/// 0.3.0 held these keys in 61 % of the index's share.
#[test]
fn lease_does_not_hold_its_keys_a_second_time() {
    const KEYS: usize = 55_000;
    let mut server = start(None, &["--memory-budget=64MiB"]);
    server.with_channel(async |channel| channel.grant_lease(LEASE, 9000).await);
    let puts = (0..KEYS).map(|number| etcd::leased_put(format!("{number:0400}"), "", LEASE));
    assert_eq!(put_all(&server, puts), KEYS);
    server.restart_cleanly();
    server.put("key", "value");
    let percent = 100 * used(&server, "index") / limits(&server)[0];
    assert!(percent < 70, "{percent} %");
}

/// 0.3.0 held 39 000 of these keys in 95 % of the index's share, since it did not count the allocator's rounding.
fn rounded_keys(numbers: std::ops::Range<usize>) -> impl Iterator<Item = pb::PutRequest> {
    numbers.map(|number| etcd::put(scattered_key(number, 1010), ""))
}

/// 0.5.0 marked a directory of 0.3.0 with an empty file. The index gets its limit with or without that.
#[test]
fn inherited_index_that_fitted_0_3_0_takes_writes() {
    let mut server = start(None, &["--memory-budget=128MiB"]);
    assert_eq!(put_all(&server, rounded_keys(0..38_000)), 38_000);
    server.set_overrides(&["--memory-budget=64MiB".to_string()]);
    server.restart_cleanly();
    assert_eq!(put_all(&server, rounded_keys(38_000..39_000)), 1000);
    let marker = server.data_directory().join("member/snap/former-index-limit");
    std::fs::write(&marker, []).expect("a marker");
    server.restart_cleanly();
    let keys = 39_000 + put_all(&server, rounded_keys(39_000..50_000));
    assert!((41_000..45_000).contains(&keys), "{keys}");
    assert_eq!(limits(&server)[0], 56 * MIB);
    assert!(marker.exists(), "a rollback to 0.5.0 needs it");
}

#[test]
fn index_of_0_3_0_for_which_0_4_0_raised_nospace_takes_writes_once_that_is_disarmed() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    let set_alarm = |server: &Server, action| {
        let request = etcd::alarm(action, 1, pb::AlarmType::Nospace);
        server.with_channel(async |channel| channel.alarm(&request).await);
    };
    let mut server = start(None, &["--memory-budget=128MiB"]);
    assert_eq!(put_all(&server, rounded_keys(0..38_000)), 38_000);
    set_alarm(&server, Activate);
    server.set_overrides(&["--memory-budget=64MiB".to_string()]);
    assert!(server.stop().success());
    server.spawn().expect("a process");
    wait::until("it serves", || server.http_body("/readyz").is_ok());
    set_alarm(&server, Deactivate);
    assert_eq!(put_all(&server, rounded_keys(38_000..38_500)), 500);
    assert!(!server.log().contains("the key index takes"));
}

/// An expiry proposes the same entry.
#[test]
fn revocation_of_a_full_index_fits_the_container() {
    for padding in [0, 1010] {
        empty_a_full_member(padding, LEASE, |server| {
            let _: pb::LeaseRevokeResponse = server.call(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id: LEASE });
        });
    }
}

#[test]
fn metrics_attribute_nine_tenths_of_the_resident_memory() {
    let server = start(None, &["--memory-budget=1GiB"]);
    let check = |step: &str| {
        let metrics = server.metrics();
        let percent = 100 * sum(&metrics, "ringd_memory_used_bytes", "") / sum(&metrics, "process_resident_memory", "");
        let shares: Vec<_> = metrics.lines().filter(|line| line.contains("memory_used")).collect();
        assert!((90..=115).contains(&percent), "{percent}% {step}: {shares:#?}");
    };
    server.with_channel(async |channel| channel.grant_lease(LEASE, 9000).await);
    put_all(
        &server,
        (0..100_000).map(|number| etcd::leased_put(scattered_key(number, 200), [7; 300], LEASE)),
    );
    check("after writes");
    list(&server, "k/", 0);
    check("after a list");
    server.with_channel(async |channel| {
        let mut stream = channel.watch(etcd::watch("w")).await;
        for round in 0..100 {
            (0..500).for_each(|key| stream.create_watch(etcd::watch(format!("w/{round}/{key}"))));
            for _ in 0..500 {
                stream.watch_response().await;
            }
        }
        check("with watches");
    });
}

#[test]
fn transaction_that_would_copy_too_many_stored_values_is_refused() {
    let Some(cgroup) = MemoryCgroup::create(256 * MIB) else {
        return;
    };
    let server = start(Some(&cgroup), &[]);
    server.with_channel(async |channel| {
        let value = incompressible(0, MIB as usize);
        for number in 0..128 {
            channel.put(format!("key{number}"), &value).await;
        }
        let keep = |number| pb::PutRequest {
            ignore_value: true,
            ..etcd::put(format!("key{number}"), "")
        };
        let request = |count| etcd::txn((0..count).map(keep).map(pb::request_op::Request::RequestPut));
        let refused = channel.call::<pb::TxnResponse>(etcd::TXN, &request(128)).await;
        assert!(
            refused
                .as_ref()
                .is_err_and(|status| status.message.contains("ignore_value")),
            "{refused:?}"
        );
        assert_eq!(channel.txn(&request(32)).await.responses.len(), 32);
    });
}
