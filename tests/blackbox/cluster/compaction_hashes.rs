//! HashKV at compacted revisions is the same on all members of a cluster, whether they run ringd or etcd.

use std::time::Duration;

use ringd_proto::etcdserverpb as pb;

use support::{
    block_on,
    cluster::Cluster,
    etcd::{COMPACT, DELETE_RANGE, PUT, delete, hash_at, put},
    failover::FailoverClient,
    grpc::Channel,
    server::Program,
    wait,
};

const RINGD: Program = Program::Ringd;
const ETCD: Program = Program::Reference;
/// Longer than the timeout after which silent peer streams are closed.
const SILENCE: Duration = Duration::from_secs(7);

async fn write(client: &mut FailoverClient, key: &str, value: &[u8]) -> i64 {
    let written: pb::PutResponse = client.call(PUT, &put(key, value)).await;
    written.header.expect("a header").revision
}

/// Overwrites a few keys many times, so that the log is much larger than the state. Returns the latest revision.
async fn overwrite(client: &mut FailoverClient) -> i64 {
    let mut newest = 0;
    for number in 0..150 {
        newest = write(client, &format!("{}", number % 5), &[b'v'; 100_000]).await;
    }
    newest
}

/// Compacts, and waits until `members` have stored the compaction's hash.
async fn compact(cluster: &Cluster, client: &mut FailoverClient, revision: i64, members: &[usize]) {
    let physical = false;
    let request = pb::CompactionRequest { revision, physical };
    client.call::<pb::CompactionResponse>(COMPACT, &request).await;
    for member in members {
        wait::until_async(&format!("member {member} has hashed the compaction"), async || {
            let hash = member_hash(cluster, *member, revision).await;
            hash.is_some_and(|(_, compacted)| compacted != revision)
        })
        .await;
    }
}

/// A member's hash at `revision`, and the compact revision reported with it.
async fn member_hash(cluster: &Cluster, member: usize, revision: i64) -> Option<(u32, i64)> {
    let channel = Channel::connect(&cluster.members[member].address()).await.ok()?;
    let hash = hash_at(&channel, revision).await.ok()?;
    Some((hash.hash, hash.compact_revision))
}

/// The output of `etcdctl endpoint hashkv` for each member, with addresses removed.
fn printed(cluster: &Cluster, revision: i64) -> Vec<String> {
    let printed = cluster.etcdctl(&[], &["endpoint", "hashkv", &format!("--rev={revision}")]);
    let lines = printed.out.lines().chain(printed.error.lines());
    // etcdctl repeats the last error as the error of the command.
    let members = lines.filter(|line| !line.starts_with("Error: "));
    let addresses = cluster.addresses();
    let nameless = |line: &str| {
        let line = line.to_string();
        addresses.iter().fold(line, |line, address| line.replace(address, ""))
    };
    members.map(nameless).collect()
}

#[test]
fn compaction_hashes_are_equal_on_all_members() {
    let mut cluster = Cluster::start(&[RINGD, ETCD, RINGD]);
    block_on(async {
        let mut client = FailoverClient::new(cluster.addresses(), 0);
        let mut newest = 1;
        for round in 0..4 {
            cluster.transfer_leadership(round % 2).await;
            for key in ["a", "b", "c", "d"] {
                newest = write(&mut client, key, format!("{round}").as_bytes()).await;
            }
            let deleted: pb::DeleteRangeResponse = client.call(DELETE_RANGE, &delete(["a", "b"][round % 2])).await;
            newest = newest.max(deleted.header.expect("a header").revision);
            // Compact both at a deletion and between deletions.
            compact(&cluster, &mut client, newest - round as i64 % 3, &[0, 1, 2]).await;
        }
        cluster.settle().await;
        for revision in 0..=newest {
            let all = printed(&cluster, revision);
            assert!(
                all.len() == 3 && all.iter().all(|line| *line == all[0]),
                "at {revision}: {all:#?}"
            );
        }
    });
}

/// The hashes of a member that missed a compaction and caught up by snapshot: at the earlier compaction, the missed
/// one, and the next one.
fn hashes_after_catch_up(programs: [Program; 3]) -> [Option<(u32, i64)>; 3] {
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=10"];
    let mut cluster = Cluster::start_with(&programs, &flags);
    block_on(async {
        cluster.transfer_leadership(0).await;
        let mut client = FailoverClient::new(cluster.addresses()[..2].to_vec(), 0);
        for key in ["a", "b", "a", "c"] {
            write(&mut client, key, b"first").await;
        }
        compact(&cluster, &mut client, 4, &[0, 1, 2]).await;
        cluster.members[2].signal("STOP");
        let missed = overwrite(&mut client).await;
        compact(&cluster, &mut client, missed, &[0, 1]).await;
        let newest = overwrite(&mut client).await;
        // Messages in flight are lost when the streams time out.
        tokio::time::sleep(SILENCE).await;
        cluster.members[2].signal("CONT");
        cluster.settle().await;
        cluster.await_count(&[2], "etcd_network_snapshot_receive_success{", 1);
        let missed = member_hash(&cluster, 2, missed).await;
        let kept = member_hash(&cluster, 2, 4).await;
        // The next compaction has the same hash as on the leader.
        compact(&cluster, &mut client, newest, &[0, 1, 2]).await;
        let next = member_hash(&cluster, 2, newest).await;
        assert_eq!(next, member_hash(&cluster, 0, newest).await);
        [kept, missed, next]
    })
}

#[test]
fn hashes_after_snapshot_catch_up_match_etcd() {
    let theirs = std::thread::spawn(|| hashes_after_catch_up([ETCD; 3]));
    let ours = hashes_after_catch_up([RINGD; 3]);
    assert_eq!(ours, theirs.join().expect("etcd responses"));
    assert!(ours[0].is_some_and(|(_, compacted)| compacted == -1), "{ours:?}");
}
