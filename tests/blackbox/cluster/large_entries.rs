//! An entry that the leader has accepted reaches every follower, however large it is. One that the disks cannot hold is
//! refused, or waits at the member that lacks space.

use crate::full_disk::fill;
use ringd_proto::etcdserverpb as pb;
use std::fs::File;
use std::time::Duration;
use support::{
    block_on,
    cluster::Cluster,
    etcd::{PUT, get, put},
    http, incompressible,
    mount::MountedFileSystem,
    server::{Program, Server},
    wait,
};

/// More than a pipeline request and a WAL segment hold.
const VALUE_BYTES: usize = 65 << 20;
const FLAGS: [&str; 2] = ["--max-request-bytes=100000000", "--election-timeout=5000"];

#[test]
fn put_above_64_mib_reaches_the_followers_and_writes_go_on() {
    block_on(async {
        let cluster = Cluster::start_with(&[Program::Ringd; 3], &FLAGS);
        cluster.transfer_leadership(0).await;
        let value = incompressible(0, VALUE_BYTES);
        cluster.members[0].channel().await.put("large", &value).await;
        for member in &cluster.members {
            let channel = member.channel().await;
            let write = async || channel.call::<pb::PutResponse>(PUT, &put("small", "")).await;
            wait::until_async("a put succeeds", write).await;
            assert!(channel.range(&get("large")).await.kvs[0].value == value);
        }
    });
}

#[test]
fn pipeline_reads_a_message_as_large_as_the_largest_request() {
    let server = Server::start(Program::Ringd, &FLAGS);
    let members = http::request(&server.peer_address(), "GET", "/members");
    let cluster = members.field("x-etcd-cluster-id").expect("an ID");
    let rest = format!("Content-Length: {VALUE_BYTES}\r\n\r\n");
    let head = http::peer_request("POST /raft", "1", cluster, "3.7.0", &rest);
    // These zeros are no message, which the member can tell only once it has read them.
    let response = http::send_raw(&server.peer_address(), "POST", &[head, vec![0; VALUE_BYTES]].concat());
    assert_eq!(response.body.trim(), "error unmarshalling raft message");
}

/// Starts a cluster in which each of the last `short` members has a volume of its own with 10 MiB free. Returns those
/// volumes, and the files that fill them.
fn cluster_short_of_space(members: usize, short: usize) -> Option<(Vec<MountedFileSystem>, Vec<File>, Cluster)> {
    let mounts = Option::<Vec<_>>::from_iter((0..short).map(|_| MountedFileSystem::tmpfs(600 << 20)))?;
    let mut cluster = Cluster::unstarted(&vec![Program::Ringd; members], &FLAGS);
    for (member, mount) in cluster.members.iter_mut().rev().zip(&mounts) {
        let mut overrides = vec![format!("--data-dir={}", mount.path().join("data").display())];
        // A follower must report its space even if its own clients may send no large write.
        overrides.extend((short == 2).then(|| "--max-request-bytes=2000000".to_string()));
        member.set_overrides(&overrides);
    }
    cluster.bootstrap();
    cluster.wait();
    let ballast = Vec::from_iter(mounts.iter().map(|mount| {
        let next_segment = |name| mount.path().join("data/member/wal").join(name).metadata();
        let is_preallocated = |name| next_segment(name).is_ok_and(|status| status.len() > 0);
        wait::until("the next segment exists", || {
            ["0.tmp", "1.tmp"].into_iter().any(is_preallocated)
        });
        let mut file = File::create(mount.path().join("ballast")).expect("a file");
        fill(&mut file);
        let length = file.metadata().expect("a length").len();
        file.set_len(length - (10 << 20)).expect("space is freed");
        file
    }));
    for member in cluster.members.iter().rev().take(short) {
        wait::until("the member reports its free space", || {
            let response = http::request(&member.peer_address(), "GET", "/version?ringd=profile");
            let profile: serde_json::Value = serde_json::from_str(response.field("x-ringd-profile")?).ok()?;
            profile["space"]["writeBytesMax"]
                .as_u64()
                .filter(|&bytes| bytes < 32 << 20)
        });
    }
    // Nothing shows when a peer has polled that, which it does twice a second.
    std::thread::sleep(Duration::from_secs(3));
    Some((mounts, ballast, cluster))
}

#[test]
fn put_that_exceeds_the_free_space_of_a_quorum_is_refused_and_writes_go_on() {
    for (members, short) in [(1, 1), (3, 2)] {
        let Some((_mounts, ballast, cluster)) = cluster_short_of_space(members, short) else {
            return;
        };
        block_on(async {
            let channel = cluster.members[0].channel().await;
            let large = put("large", incompressible(0, VALUE_BYTES));
            let status = channel
                .call::<pb::PutResponse>(PUT, &large)
                .await
                .expect_err("a refusal");
            assert_eq!(status.message, "etcdserver: mvcc: database space exceeded");
            for member in &cluster.members {
                member.channel().await.put("small", "").await;
            }
            ballast.iter().for_each(|file| file.set_len(0).expect("space is freed"));
            let write = async || channel.call::<pb::PutResponse>(PUT, &large).await;
            wait::until_async("the put succeeds", write).await;
        });
    }
}

#[test]
fn follower_without_space_for_an_entry_waits_for_it() {
    let Some((_mounts, ballast, mut cluster)) = cluster_short_of_space(3, 1) else {
        return;
    };
    block_on(async {
        cluster.transfer_leadership(0).await;
        let (channel, value) = (cluster.members[0].channel().await, incompressible(0, 90 << 20));
        channel.put("large", &value).await;
        cluster.await_count(&[2], "ringd_disk_full", 1);
        channel.put("small", "").await;
        ballast[0].set_len(0).expect("space is freed");
        cluster.wait();
        cluster.settle().await;
        let follower = cluster.members[2].channel().await;
        assert!(follower.range(&get("large")).await.kvs[0].value == value);
    });
}
