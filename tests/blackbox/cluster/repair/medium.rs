//! Damage that is not a wrong checksum found by a client's read: errors of the medium, and kubeadm's initial check.

use super::{RINGD, expect_repaired, start, wal_files};
use support::cluster::Cluster;
use support::corruption::{KEY_ON_DISK, SMALL_BUDGET, VALUE_BYTES, compare_value, fill, flip_bit, part_of_value};
use support::pass_through::{BadSector, PassThroughFuseMount};
use support::{block_on, etcd, incompressible, wait};

#[test]
fn damaged_value_is_repaired_despite_the_initial_check() {
    block_on(async {
        let mut cluster = start(&[RINGD; 3], &["--feature-gates=InitialCorruptCheck=true"]).await;
        cluster.settle().await;
        cluster.members[1].stop();
        flip_bit(&cluster.members[1], KEY_ON_DISK).await;
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 1).await;
    });
}

/// Hashes the values of member 1 until that fails, or another reader has met the error first. A checkpoint that moves a
/// value leaves it in memory, so other values are written to displace it.
async fn read_until_it_fails(cluster: &Cluster) {
    let channels = cluster.channels().await;
    let mut keys = 0..;
    wait::until_async("the value is unreadable", async || {
        if etcd::hash_at(&channels[1], 0).await.is_err() || cluster.sum_series(1, "ringd_repairs_total") > 0 {
            return true;
        }
        for key in keys.by_ref().take(20).map(|number| format!("other/{number}")) {
            channels[0].put(&key, incompressible(&key, VALUE_BYTES)).await;
        }
        false
    })
    .await;
}

/// Each error is met by another reader: a client's, apply, and startup in each file.
#[test]
fn every_error_of_the_medium_begins_a_repair() {
    let Some(mount) = PassThroughFuseMount::mount() else {
        return;
    };
    let mut cluster = Cluster::unstarted(&[RINGD; 3], &[]);
    for member in &mut cluster.members {
        member.set_arguments(&["--cores=1", SMALL_BUDGET, "--self-repair-limit=4"]);
    }
    std::os::unix::fs::symlink(mount.path(), cluster.members[1].data_directory()).expect("a link");
    cluster.bootstrap();
    cluster.wait();
    block_on(async {
        cluster.transfer_leadership(0).await;
        fill(&cluster.members[0]).await;
        let file = cluster.members[1].page_file();

        let value = part_of_value(&cluster.members[1], KEY_ON_DISK).await;
        mount.fail_reads(&file, BadSector::Holding(value.clone()), libc::ENODATA);
        read_until_it_fails(&cluster).await;
        expect_repaired(&mut cluster, 1, 1).await;

        cluster.members[1].stop();
        mount.fail_reads(&file, BadSector::Holding(value), libc::EBADMSG);
        let compare = compare_value(KEY_ON_DISK);
        (cluster.members[0].channel().await.call::<()>(etcd::TXN, &compare).await).expect("a txn");
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 2).await;

        cluster.members[1].stop();
        mount.fail_reads(&file, BadSector::At(0), libc::EILSEQ);
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 3).await;

        cluster.members[1].kill();
        let segment = wal_files(&cluster.members[1], ".wal").pop().expect("a segment");
        mount.fail_reads(&segment, BadSector::At(0), libc::ENODATA);
        cluster.members[1].restart();
        expect_repaired(&mut cluster, 1, 4).await;

        // The guard file of an earlier release holds no data.
        cluster.members[1].stop();
        support::conversion::write_layout_1(&cluster.members[1]);
        mount.fail_reads(&file, BadSector::At(0), libc::ENODATA);
        cluster.members[1].restart();
    });
}
