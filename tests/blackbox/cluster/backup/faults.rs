//! Restores equal the cluster's history, although the backup process and the leader were killed under load.

use super::harness::{BackupFixture, assert_fails, assert_same_history, assert_succeeds, put};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_client::Client;
use ringd_client::proto::{DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use support::cluster::Cluster;
use support::server::Program;
use support::{block_on, incompressible, number_from_environment};

/// Many slow writers, so that the load does not depend on the latency of the disk.
const WRITERS: u64 = 32;

/// One random write. Transactions, range deletes and revocations have several sub revisions.
async fn write(client: &Client, random: &mut ChaCha8Rng) -> ringd_client::Result<()> {
    let folder = format!("/{}/", random.random_range(0..8));
    let key = format!("{folder}{}", random.random_range(0..20));
    let value = incompressible(random.random::<u64>(), random.random_range(0..300));
    let id = random.random_range(1..6);
    let put = PutRequest::new(&key, &value);
    match random.random_range(0..20) {
        0 => client.delete(DeleteRangeRequest::prefix(folder)).await.map(drop),
        1 | 2 => client.delete(DeleteRangeRequest::key(key)).await.map(drop),
        3 => client.call(LeaseGrantRequest { id, ttl: 3600 }).await.map(drop),
        4 => client.call(LeaseRevokeRequest { id }).await.map(drop),
        5..10 => client.call(PutRequest { lease: id, ..put }).await.map(drop),
        10..13 => {
            let request = TxnRequest::new().then(put).then(DeleteRangeRequest::prefix("/0/1"));
            client.txn(request.then(PutRequest::new("/last", key))).await.map(drop)
        }
        _ => client.call(put).await.map(drop),
    }
}

async fn load(endpoints: Vec<String>, seed: u64, is_stopped: Arc<AtomicBool>) {
    let client = Client::builder(endpoints)
        .timeout(Duration::from_secs(2))
        .connect_lazy()
        .unwrap();
    let writer = async |index| {
        let mut random = ChaCha8Rng::seed_from_u64(seed ^ index);
        while !is_stopped.load(Relaxed) {
            // Writes may fail: when their lease is missing, and while there is no leader.
            let _ = write(&client, &mut random).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    futures::future::join_all((1..=WRITERS).map(writer)).await;
}

#[test]
fn restores_equal_the_cluster_after_kills_of_the_backup_and_the_leader() {
    let kills = number_from_environment("RINGD_BACKUP_KILLS", 4);
    let seed = support::seed(1);
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut cluster = Cluster::of_three(Program::subject());
    let (endpoints, flags) = (
        cluster.addresses().join(","),
        ["--full-interval=10s", "--flush-interval=300ms"],
    );
    let mut backup = BackupFixture::new();
    backup.start(&endpoints, &flags);
    backup.wait_for_revision(1);
    let is_stopped = Arc::new(AtomicBool::new(false));
    let writer = load(cluster.addresses(), seed, is_stopped.clone());
    let writer = std::thread::spawn(move || block_on(writer));

    for round in 0..kills {
        if round % 4 == 1 {
            let leader = block_on(cluster.leader());
            cluster.members[leader].kill();
            backup.wait_for_now();
            cluster.members[leader].restart();
        } else if random.random() {
            backup.wait_for_now();
        }
        std::thread::sleep(Duration::from_millis(random.random_range(0..1000)));
        backup.kill();
        backup.start(&endpoints, &flags);
    }
    is_stopped.store(true, Relaxed);
    writer.join().unwrap();
    let last = put(&cluster.members[0], "end", "");
    backup.wait_for_revision(last);
    backup.stop();

    assert_eq!(backup.ranges(), [(1, last)]);
    assert_succeeds(backup.run("verify", &[]));
    for _ in 0..kills {
        let revision = random.random_range(2..=last);
        // A member that has restarted lacks the changes of leases for a backup that was down meanwhile.
        let is_in_gap = backup
            .gaps()
            .iter()
            .any(|(after, until, lack)| lack == "metadata" && (after + 1..*until).contains(&revision));
        let mut flags = vec![format!("--to-revision={revision}")];
        if is_in_gap {
            assert_fails(backup.restore(&[&flags[0]]), &["lacks the changes of leases"]);
            flags.push("--allow-stale-users".to_string());
        }
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        for program in [Program::Ringd, Program::Reference] {
            let restored = backup.serve(program, &flags);
            assert_same_history(&cluster.members[0], &restored, revision);
        }
    }
    let (fulls, segments) = (backup.objects("full").len(), backup.objects("segment").len());
    eprintln!("{kills} kills and restores; {last} revisions in {fulls} full backups and {segments} segments");
}
