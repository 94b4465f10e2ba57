//! A member whose index is full pauses apply while the others can do without it, and returns (safety rule 19).

use super::snapshots::install_snapshot;
use super::*;
use crate::budget::MemoryBudget;
use crate::core::tests::backlog::{keys_entry, slow_entry};
use ringd_memory::pool::Pool;

const INDEX_MAX: usize = 1 << 20;

impl Cluster {
    fn set_index_max(&mut self, id: u64, bytes: usize) {
        let mut budget = MemoryBudget::new(1 << 30, 1 << 20);
        budget.log_core.index_max = bytes;
        self.member(id).share_memory(&Pool::new(budget.log_core.pool), &budget);
    }

    fn commit(&mut self, request: InternalRaftRequest) {
        let leader = self.up.get_mut(&1).unwrap();
        leader.core.propose_internal(request, leader.now);
        self.settle();
    }
}

/// A cluster whose index is three times as large as member 3 can hold.
fn outgrown() -> Cluster {
    let mut cluster = Cluster::acquainted();
    cluster.set_index_max(3, INDEX_MAX);
    for round in 0..90 {
        cluster.commit(keys_entry(&format!("key{round:02}"), 500));
        cluster.poll_for(1);
    }
    assert!(cluster.member(1).memory().index > 3 * INDEX_MAX);
    let index = cluster.member(3).memory().index;
    assert!(index < INDEX_MAX / 4 * 5, "{index}");
    assert!(cluster.snapshots.is_empty(), "a snapshot that cannot fit was sent");
    cluster
}

fn catch_up_by_snapshot(cluster: &mut Cluster) {
    cluster.poll_for(3);
    install_snapshot(cluster, 1);
    cluster.restart_after_install(3);
    let leader = cluster.up.get_mut(&1).unwrap();
    let sent = TransportEvent::SnapshotSent { id: 3, received: true };
    leader.core.handle_peer(sent, leader.now);
    cluster.poll_for(10);
    cluster.assert_equal();
    assert!(cluster.member(3).is_ready() && cluster.snapshots.is_empty());
}

#[test]
fn rule_19_paused_member_returns_after_the_others_have_deleted_and_compacted() {
    let mut cluster = outgrown();
    cluster.commit(delete_entry("key", "kez"));
    let revision = cluster.put(1, "last");
    cluster.commit(compaction_entry(revision, false));
    catch_up_by_snapshot(&mut cluster);
}

#[test]
fn rule_19_paused_member_applies_again_once_the_quorum_needs_it() {
    let mut cluster = Cluster::acquainted();
    cluster.set_index_max(3, INDEX_MAX);
    cluster.commit(keys_entry("key", 20_000));
    cluster.poll_for(2);
    cluster.put(1, "b");
    cluster.poll_for(1);
    assert_eq!(cluster.up[&3].revision_of("b"), None);
    cluster.shut_down(2);
    cluster.poll_for(6);
    assert_eq!(cluster.elect(), 1);
    let revision = cluster.put(1, "c");
    cluster.tick();
    assert_eq!(cluster.up[&3].revision_of("c"), Some(revision));
}

#[test]
fn startup_leaves_a_costly_backlog_to_a_member_that_votes_meanwhile() {
    const SLOW: i64 = 100;
    let mut cluster = Cluster::acquainted();
    cluster.commit(delete_entry("a", ""));
    cluster.commit(keys_entry("key", 10_000));
    let before = cluster.member(3).state().readable().revision;
    (0..SLOW).for_each(|_| cluster.commit(slow_entry("slow")));
    cluster.put(1, "last");
    cluster.stop(3);
    cluster.start(3);
    let replayed = cluster.member(3).state().readable().revision - before;
    assert!((1..SLOW / 4 * 3).contains(&replayed), "{replayed}");
    assert!(!cluster.member(3).is_ready());
    cluster.wait("it is ready", |cluster| cluster.member(3).is_ready());
    cluster.assert_equal();
}
