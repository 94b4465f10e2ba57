//! A failed `kubeadm upgrade` copies an older copy of the data directory over the current one. Each test runs against
//! etcd too, because ringd must recover wherever etcd does.

use std::{path::Path, process::Command};

use crate::versions::{expect_keys, write};
use support::{block_on, cluster::Cluster, server::Program};

/// Overwrites the files of the same names, and leaves the others.
fn copy_over(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").arg(from.join(".")).arg(to).status();
    assert!(copied.expect("cp runs").success());
}

/// Copies the first member's directory, restarts the member, writes `key/1`, stops the member and puts the copy back.
fn fail_upgrade(cluster: &mut Cluster) {
    write(cluster, 0, "key/0");
    let (copy, data) = (
        support::TestDirectory::create().expect("a directory"),
        cluster.members[0].data_directory(),
    );
    // Pause the member so that the copy is consistent. The test `live_copy` covers torn copies.
    cluster.members[0].signal("STOP");
    copy_over(&data, copy.path());
    cluster.members[0].signal("CONT");
    cluster.members[0].stop();
    cluster.members[0].restart();
    write(cluster, 0, "key/1");
    cluster.members[0].stop();
    copy_over(copy.path(), &data);
}

#[test]
fn single_member_starts_with_the_data_of_the_copy() {
    for program in [Program::Reference, Program::Ringd] {
        let mut cluster = Cluster::start(&[program]);
        fail_upgrade(&mut cluster);
        cluster.members[0].restart();
        write(&cluster, 0, "key/2");
        expect_keys(&cluster, &["key/0", "key/2"].map(String::from));
    }
}

#[test]
fn cluster_member_catches_up_under_a_new_leader() {
    for program in [Program::Reference, Program::Ringd] {
        let mut cluster = Cluster::of_three(program);
        fail_upgrade(&mut cluster);
        // Change the leader: only the one that saw the member acknowledge entries can tell that it has lost them.
        let leader = block_on(cluster.leader());
        block_on(cluster.transfer_leadership(3 - leader));
        cluster.members[0].restart();
        write(&cluster, 0, "key/2");
        expect_keys(&cluster, &["key/0", "key/1", "key/2"].map(String::from));
    }
}
