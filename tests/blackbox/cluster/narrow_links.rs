//! A payload crosses a narrow link once, however long that takes.

use crate::cluster_features::await_failover;
use crate::native_snapshots::received_from;
use futures::future::join_all;
use std::time::Duration;
use support::cluster::Cluster;
use support::proxy::PeerTrafficProxies;
use support::server::Program;
use support::{block_on, incompressible, wait};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
/// A proxy waits this long for each 64 KiB, which makes 20 Mbit/s.
const PIECE_TIME: Duration = Duration::from_millis(26);
const PUTS: usize = 4;
const VALUE_BYTES: usize = 1_300_000;

/// RINGD_LEADER_BINARY replaces the leader's program.
fn start(follower: Program) -> (Cluster, PeerTrafficProxies) {
    let mut cluster = Cluster::unstarted(&[Program::Ringd, follower, Program::Ringd], &[]);
    if let Some(binary) = std::env::var_os("RINGD_LEADER_BINARY") {
        cluster.members[LEADER].set_ringd_binary(binary.as_ref());
    }
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(LEADER));
    await_failover(&cluster, &[LEADER], follower == Program::Ringd);
    cluster.members[FOLLOWER].put("first", "");
    (cluster, proxies)
}

async fn put_large_values(cluster: &Cluster, member: usize) {
    let channel = cluster.members[member].channel().await;
    join_all((0..PUTS).map(|key| channel.put(key.to_string(), incompressible(key, VALUE_BYTES)))).await;
}

/// How many values' worth of bytes `member` has received from `source` once their streams are empty.
fn values_received(cluster: &Cluster, proxies: &PeerTrafficProxies, member: usize, source: usize) -> usize {
    proxies.delay(Duration::ZERO);
    cluster.members[FOLLOWER].put("last", "");
    received_from(cluster, member, source) as usize / VALUE_BYTES
}

#[test]
fn follower_forwards_large_puts_once() {
    let (cluster, proxies) = start(Program::Ringd);
    proxies.delay(PIECE_TIME);
    block_on(put_large_values(&cluster, FOLLOWER));
    assert_eq!(values_received(&cluster, &proxies, LEADER, FOLLOWER), PUTS);
}

#[test]
fn follower_forwards_puts_again_that_a_broken_connection_has_lost() {
    let (cluster, proxies) = start(Program::Ringd);
    proxies.delay(PIECE_TIME);
    std::thread::scope(|scope| {
        scope.spawn(|| block_on(put_large_values(&cluster, FOLLOWER)));
        wait::until("the puts are on their way", || {
            received_from(&cluster, LEADER, FOLLOWER) > VALUE_BYTES as u64 / 4
        });
        proxies.sever();
        proxies.delay(Duration::ZERO);
    });
    assert_eq!(cluster.members[FOLLOWER].put("last", ""), 3 + PUTS as i64);
}

#[test]
fn heartbeats_do_not_repeat_the_entries_that_a_follower_has_missed() {
    for follower in [Program::Ringd, Program::Reference] {
        let (mut cluster, proxies) = start(follower);
        cluster.members[FOLLOWER].kill();
        block_on(put_large_values(&cluster, LEADER));
        proxies.delay(2 * PIECE_TIME);
        cluster.members[FOLLOWER].spawn().expect("the member starts");
        proxies.register_processes(&cluster);
        cluster.wait();
        // The first may be overtaken, and sent again, while the streams are being opened.
        let received = values_received(&cluster, &proxies, FOLLOWER, LEADER);
        assert!((PUTS..2 * PUTS).contains(&received), "{received} values");
    }
}
