//! A follower whose disk has no space for another WAL segment keeps up, and recovers without an operator.

use std::fs::File;
use std::io::Write;
use support::cluster::Cluster;
use support::mount::MountedFileSystem;
use support::server::Program;
use support::{block_on, etcd, incompressible, wait};

const FOLLOWER: usize = 2;
const VALUE_BYTES: usize = 1 << 20;

/// Takes every free block of the file system.
pub fn fill(ballast: &mut File) {
    for length in [1 << 20, 4096] {
        while ballast.write_all(&vec![1; length]).is_ok() {}
    }
}

#[test]
fn follower_on_a_full_disk_recycles_its_segment_until_a_deletion_frees_space() {
    let Some(mount) = MountedFileSystem::tmpfs(400 << 20) else {
        return;
    };
    let flags = ["--election-timeout=5000", "--scrub-interval=100ms"];
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &flags);
    cluster.members[FOLLOWER].set_overrides(&[format!("--data-dir={}", mount.path().join("data").display())]);
    cluster.bootstrap();
    cluster.wait();
    let mut ballast = File::create(mount.path().join("ballast")).expect("a file");
    block_on(async {
        cluster.transfer_leadership(0).await;
        let channel = cluster.members[0].channel().await;
        for key in 0..90 {
            channel
                .put(format!("old/{key}"), incompressible(key, VALUE_BYTES))
                .await;
        }
        cluster.settle().await;
        // These entries fill the WAL but not the page file, while another process takes all space that gets free.
        let mut entries = 0..1000;
        loop {
            assert!(entries.next().is_some(), "{}", cluster.members[FOLLOWER].log());
            fill(&mut ballast);
            let delete = etcd::delete(vec![b'k'; VALUE_BYTES]);
            channel.delete(&delete).await;
            // Settling after every entry would give the follower the time to free a segment whenever it needs one.
            let has_recycled = cluster.sum_series(FOLLOWER, "ringd_wal_segments_recycled_total") > 0;
            if has_recycled && cluster.sum_series(FOLLOWER, "ringd_disk_full") == 1 {
                cluster.settle().await;
                // The headroom that the follower gives back meanwhile can be enough for another segment.
                if cluster.sum_series(FOLLOWER, "ringd_disk_full") == 1 {
                    break;
                }
            }
        }
        assert_eq!(cluster.sum_series(FOLLOWER, "ringd_scrub_findings_total"), 0);
        cluster.members[FOLLOWER].kill();
        cluster.members[FOLLOWER].spawn().expect("it starts");
        wait::until_async("the follower runs", async || cluster.status(FOLLOWER).await).await;
        cluster.settle().await;

        channel.delete(&etcd::delete_prefix("old/")).await;
        channel.compact(channel.put("last", "").await, true).await;
        let has_space = async || cluster.sum_series(FOLLOWER, "ringd_disk_full") == 0;
        wait::until_async("the follower has space", has_space).await;
        cluster.wait();
        cluster.members[FOLLOWER].channel().await.put("again", "").await;
        cluster.settle().await;
    });
}
