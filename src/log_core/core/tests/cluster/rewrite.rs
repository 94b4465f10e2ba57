//! Members that replace WAL segments while they replicate: corrupt ones, and the only one on a full disk.

use super::*;
use crate::mailbox::scrub::RewritableCorruption;

impl Cluster {
    fn apply(&mut self, id: u64, request: InternalRaftRequest) {
        let harness = self.up.get_mut(&id).unwrap();
        harness.core.propose_internal(request, harness.now);
        self.tick();
    }

    fn put_large(&mut self, id: u64, key: String) {
        self.apply(id, put_entry(put_request(key, vec![b'v'; 256 << 10])));
    }

    fn compact(&mut self, id: u64) {
        self.apply(
            id,
            compaction_entry(self.up[&id].core.state().readable().revision, false),
        );
    }

    fn wait_for_equal_states(&mut self) {
        self.wait("all members have applied everything", |cluster| {
            let applied = cluster.up.values().map(|harness| harness.core.state().applied_index());
            applied.collect::<BTreeSet<_>>().len() == 1
        });
        self.assert_equal();
    }
}

#[test]
fn follower_without_space_for_a_segment_reaches_the_deletion_that_frees_space() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    (0..40).for_each(|number| cluster.put_large(leader, format!("old/{number}")));
    (0..700).for_each(|_| cluster.tick());
    // Another process takes every block that is free, or that the WAL frees.
    let fill_disk = |cluster: &mut Cluster| {
        let volume = cluster.up.get_mut(&follower).unwrap().disk.volume_mut();
        volume.capacity = Some(volume.allocated());
    };
    cluster.stop(follower);
    let disk = cluster.down.get_mut(&follower).unwrap();
    let mut names = disk.list("/data/member/wal".as_ref()).unwrap();
    let active = names.iter().filter(|name| name.ends_with(".wal")).max().cloned();
    names.retain(|name| Some(name) != active.as_ref());
    for name in names {
        let path = format!("/data/member/wal/{name}").into();
        disk.call(Operation::Remove { path }).unwrap();
    }
    cluster.start(follower);
    fill_disk(&mut cluster);
    for number in 0..40 {
        cluster.put_large(leader, format!("new/{number}"));
        fill_disk(&mut cluster);
    }
    cluster.wait_for_equal_states();
    assert!(cluster.up[&follower].core.cx.counters.segments_recycled >= 2);
    assert!(cluster.up[&follower].core.storage.space().shortage().is_some());
    cluster.stop(follower);
    cluster.start(follower);
    cluster.apply(leader, delete_entry("a", "z"));
    cluster.put(leader, "last");
    cluster.compact(leader);
    (0..400).for_each(|_| cluster.tick());
    assert_eq!(cluster.up[&follower].core.storage.space().shortage(), None);
    cluster.put(follower, "again");
    cluster.wait_for_equal_states();
    assert!(cluster.snapshots.is_empty());
}

#[test]
fn rule_43_segment_with_an_uncommitted_entry_stays_until_that_is_checkpointed() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "committed");
    cluster.lost.push(MessageType::MsgAppendResponse);
    cluster.begin_put(leader, "uncommitted");
    cluster.settle();
    let name = cluster.up[&leader].core.cx.replica.wal_ref().segments().last().unwrap();
    let description = String::new();
    cluster.request(leader, |_| {
        Request::Rewrite(RewritableCorruption::Segment { name, description })
    });
    (0..30).for_each(|_| cluster.tick());
    let wal = cluster.up[&leader].core.cx.replica.wal_ref();
    assert_eq!((wal.segments().len(), wal.segments().next()), (2, Some(name)));
    cluster.lost.clear();
    cluster.wait("the segment is retired", |cluster| {
        cluster.up[&leader].core.cx.counters.segments_retired == 1
    });
    let term = cluster.up[&leader].core.cx.replica.node_ref().term();
    cluster.stop(leader);
    cluster.start(leader);
    assert!(cluster.up[&leader].revision_of("uncommitted").is_some());
    assert_eq!(cluster.up[&leader].core.cx.replica.node_ref().term(), term);
    cluster.elect();
    cluster.wait_for_equal_states();
}

#[test]
fn leader_retires_a_segment_that_it_cannot_read_back_for_a_follower() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    (0..20).for_each(|number| cluster.put_large(leader, format!("key/{number}")));
    cluster.stop(follower);
    (20..42).for_each(|number| cluster.put_large(leader, format!("key/{number}")));
    (0..400).for_each(|_| cluster.tick());
    let harness = cluster.up.get_mut(&leader).unwrap();
    let wal = harness.core.cx.replica.wal_ref();
    let path = wal.directory().join(wal.segments().nth(1).unwrap().file_name());
    let volume = harness.disk.volume_mut();
    let inode = volume.resolve(&path).unwrap();
    volume.contents_mut(inode).unwrap().write(3_000_000, b"rot");
    cluster.start(follower);
    cluster.wait("the segment is retired", |cluster| {
        cluster.up[&leader].core.cx.counters.segments_retired == 1
    });
    assert!(cluster.up[&leader].disk.volume().resolve(&path).is_err());
    assert!(!cluster.snapshots.is_empty());
}
