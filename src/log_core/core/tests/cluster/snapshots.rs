//! Raft snapshots between members, including crashes at each step of the installation.

use super::*;
use crate::boot::directory::{INSTALLING_FILE, RECEIVED_FILE, SNAPSHOT_FILE};
use crate::consensus::position::EntryIndexAndTerm;
use crate::core::FatalError;
use crate::limits::SNAPSHOT_CATCHUP_TIME;
use crate::peer_protocol::messages::{ReceivedSnapshot, SnapshotInstallDecision, SnapshotStagingResult};
use ringd_disk::disk::OpenMode;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{
    EtcdDbExportError, EtcdDbExportProgress, EtcdDbExporter, EtcdDbImportProgress, EtcdDbImporter,
};
use ringd_storage::pages::{PageCache, ReadFailure, Root};
use std::path::{Path, PathBuf};

fn snap(name: &str) -> PathBuf {
    Path::new("/data/member/snap").join(name)
}

/// Exports the checkpoint `root` as an etcd database.
fn export(leader: &mut LogCoreHarness, root: Root) -> Vec<u8> {
    let file = leader.core.pages().file();
    let mut export = EtcdDbExporter::new(root, Default::default());
    let mut cache = PageCache::new(1 << 20);
    let mut bytes = Vec::new();
    loop {
        match export.step(&mut cache, 100) {
            Ok(EtcdDbExportProgress::Chunk(chunk)) => bytes.extend(chunk),
            Ok(EtcdDbExportProgress::End) => return bytes,
            Ok(_) => {}
            Err(EtcdDbExportError::Page(ReadFailure::Missing(address))) => {
                let (buffer, length) = leader.disk.read(file, address.offset(), address.length()).unwrap();
                export.root().insert(&mut cache, &address, &buffer[..length]).unwrap();
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Converts a database into a page file on a follower's disk, as its transport does.
fn import(disk: &mut MemoryDisk, bytes: &[u8]) -> EntryIndexAndTerm {
    let (file, _) = disk.open(&snap(SNAPSHOT_FILE), OpenMode::CreateNew).unwrap();
    overwrite(disk, file, bytes);
    let options = pages::Options::new(0..ringd_storage::limits::pages::OPERATIONS as u64, SKIP_SECRETS);
    let mut import = EtcdDbImporter::new(disk, &snap(SNAPSHOT_FILE), &snap(RECEIVED_FILE), options).unwrap();
    loop {
        if let EtcdDbImportProgress::Done(imported) = import.step(disk).unwrap() {
            return EntryIndexAndTerm {
                index: imported.fields.applied_index,
                term: imported.fields.term,
            };
        }
    }
}

/// A cluster in which member 3 lags further behind than the others' logs reach back.
fn lagging() -> (Cluster, u64) {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect();
    cluster.stop(3);
    let leader = cluster.elect();
    for number in 0..30 {
        cluster.put(leader, &format!("key {number}"));
    }
    // Two checkpoints, so that the WAL can be released; ten entries are retained.
    for round in 0..2 {
        cluster.put(leader, &format!("round {round}"));
        for harness in cluster.up.values_mut() {
            harness.now += Duration::from_secs(31);
        }
        cluster.settle();
        cluster.elect();
    }
    let leader = cluster.elect();
    cluster.start(3);
    (cluster, leader)
}

/// Ticks until the leader sends member 3 a snapshot.
fn snapshot_of(cluster: &mut Cluster) -> (RaftMessage, Root) {
    cluster.wait("a snapshot is sent", |cluster| !cluster.snapshots.is_empty());
    cluster.snapshots.remove(0)
}

/// Whether the leader still has the entry at `index` after more writes and checkpoints.
fn is_kept(cluster: &mut Cluster, leader: u64, index: u64) -> bool {
    for round in 0..3 {
        for number in 0..20 {
            cluster.put(leader, &format!("meanwhile {round} {number}"));
        }
        for id in [1, 2] {
            cluster.up.get_mut(&id).unwrap().now += SNAPSHOT_CATCHUP_TIME / 2;
        }
        cluster.settle();
    }
    cluster.up.get_mut(&leader).unwrap().core.node().first_index() <= index
}

/// The leader retains the entries after a snapshot in flight; otherwise a member that is slow to receive it would
/// immediately need the next one.
#[test]
fn entries_after_a_snapshot_are_retained_while_it_is_in_flight() {
    let (mut cluster, leader) = lagging();
    let (message, _root) = snapshot_of(&mut cluster);
    let next = message.get_snapshot().get_metadata().index + 1;
    cluster.stop(3);
    assert!(
        is_kept(&mut cluster, leader, next),
        "the log keeps ten entries otherwise"
    );
    let harness = cluster.up.get_mut(&leader).unwrap();
    let event = TransportEvent::SnapshotSent { id: 3, received: true };
    harness.core.handle_peer(event, harness.now);
    assert!(
        !is_kept(&mut cluster, leader, next),
        "retention ends if the member stays silent"
    );
}

/// However slowly a member catches up, the leader releases the entries that it has and retains the rest.
#[test]
fn entries_after_a_snapshot_are_retained_while_the_member_catches_up() {
    let (mut cluster, leader) = lagging();
    let (message, _root) = snapshot_of(&mut cluster);
    let snapshot = message.get_snapshot().get_metadata().index;
    cluster.stop(3);
    // Write more entries than the default retention.
    for number in 0..30 {
        cluster.put(leader, &format!("on its way {number}"));
    }
    let harness = cluster.up.get_mut(&leader).unwrap();
    let event = TransportEvent::SnapshotSent { id: 3, received: true };
    harness.core.handle_peer(event, harness.now);
    let mut reached = snapshot;
    let mut catch_up = |makes_progress: bool| {
        for round in 0..16 {
            for number in 0..5 {
                cluster.put(leader, &format!("meanwhile {round} {number}"));
            }
            for id in [1, 2] {
                cluster.up.get_mut(&id).unwrap().now += SNAPSHOT_CATCHUP_TIME / 4;
            }
            cluster.settle();
            let harness = cluster.up.get_mut(&leader).unwrap();
            if makes_progress {
                reached += 1;
                let mut answer = RaftMessage {
                    from: 3,
                    to: leader,
                    term: harness.core.node().term(),
                    index: reached,
                    ..RaftMessage::default()
                };
                answer.set_msg_type(MessageType::MsgAppendResponse);
                harness
                    .core
                    .handle_peer(TransportEvent::Message(Box::new(answer)), harness.now);
                harness.settle();
            }
        }
        let first = cluster.up.get_mut(&leader).unwrap().core.node().first_index();
        (first, reached)
    };
    let (first, reached) = catch_up(true);
    assert!(first <= reached + 1, "{first} is the first, {reached} was reached");
    assert!(first > snapshot + 1, "entries that the member has are released");
    let (first, reached) = catch_up(false);
    assert!(first > reached + 1, "retention ends without progress");
}

/// Member 3 receives the leader's snapshot, up to the point where its log core must restart.
pub(super) fn install_snapshot(cluster: &mut Cluster, leader: u64) {
    let (message, root) = snapshot_of(cluster);
    assert_eq!((message.to, message.from), (3, leader));
    let bytes = export(cluster.up.get_mut(&leader).unwrap(), root);
    let follower = cluster.up.get_mut(&3).unwrap();
    let position = import(&mut follower.disk.clone(), &bytes);
    assert_eq!(position.index, message.get_snapshot().get_metadata().index);
    let position = import(&mut follower.disk, &bytes);
    let received = ReceivedSnapshot {
        message: Box::new(message),
        position,
    };
    follower
        .core
        .handle_peer(TransportEvent::Snapshot(received), follower.now);
    let taken: Vec<_> = follower.core.take_to_peers().collect();
    let installs = |order: &TransportCommand| {
        matches!(
            order,
            TransportCommand::SnapshotDecided(Ok(SnapshotInstallDecision::Install))
        )
    };
    assert!(taken.iter().any(installs), "{taken:?}");
    // While it installs a snapshot, the member ignores all raft messages, even evidence of a lost log.
    let forged = log_loss::forged(cluster, leader);
    log_loss::deliver_streak(cluster, &forged).unwrap();
    let follower = cluster.up.get_mut(&3).unwrap();
    let before = follower.core.state().applied_index();
    follower.now += 30 * TICK;
    follower.settle();
    assert_eq!(follower.core.state().applied_index(), before);
    let renamed = Operation::Rename {
        from: snap(RECEIVED_FILE),
        to: snap(INSTALLING_FILE),
    };
    follower.disk.call(renamed).unwrap();
    follower.core.handle_peer(
        TransportEvent::SnapshotStaged(SnapshotStagingResult::Staged),
        follower.now,
    );
    let end = follower.core.iterate(&mut follower.disk, follower.now);
    assert!(matches!(end, Err(FatalError::Installed)), "{end:?}");
}

/// Requests pending during a snapshot installation are served from the new state, and the member keeps its leader.
#[test]
fn pending_requests_complete_after_a_snapshot_is_installed() {
    let (mut cluster, leader) = lagging();
    cluster.wait("it has a leader", |cluster| {
        cluster.up.get_mut(&3).unwrap().core.leader() == leader
    });
    let put = cluster.begin_put(3, "asked before");
    let read = cluster.request(3, |token| Request::ReadIndex { token });
    install_snapshot(&mut cluster, leader);
    let late = cluster.begin_put(3, "asked meanwhile");
    let checkpoint = cluster.request(3, |token| Request::Checkpoint { token });
    cluster.restart_after_install(3);
    let follower = cluster.up.get_mut(&3).unwrap();
    assert_eq!(follower.core.leader(), leader);
    assert!(follower.revision_of("key 29").is_some());
    let sent = TransportEvent::SnapshotSent { id: 3, received: true };
    let harness = cluster.up.get_mut(&leader).unwrap();
    harness.core.handle_peer(sent, harness.now);
    for (wanted, is_write) in [(put, true), (read, false), (late, true)] {
        let mut reply = None;
        cluster.wait("a reply arrives", |cluster| {
            reply = cluster.take_reply(wanted);
            reply.is_some()
        });
        let is_expected = match reply {
            Some(Reply::Applied { .. }) => is_write,
            Some(Reply::ReadIndexConfirmed { .. }) => !is_write,
            _ => false,
        };
        assert!(is_expected, "{reply:?}");
    }
    // The snapshot replaced the page file, so the pending checkpoint request is dropped.
    let reply = cluster.take_reply(checkpoint);
    assert!(matches!(reply, Some(Reply::Dropped { .. })), "{reply:?}");
    cluster.tick();
    cluster.assert_equal();
}

#[test]
fn member_that_lags_too_far_gets_a_snapshot() {
    let (mut cluster, leader) = lagging();
    install_snapshot(&mut cluster, leader);
    cluster.stop(3);
    cluster.start(3);
    cluster.settle();
    let names = cluster
        .up
        .get_mut(&3)
        .unwrap()
        .disk
        .list(Path::new("/data/member/snap"));
    let names = names.unwrap();
    let is_permanent = |name: &String| name == "db" || name == "lineage" || name.starts_with("last-wal-");
    assert!(names.iter().all(is_permanent), "{names:?}");
    let sent = TransportEvent::SnapshotSent { id: 3, received: true };
    let harness = cluster.up.get_mut(&leader).unwrap();
    harness.core.handle_peer(sent, harness.now);
    cluster.wait("it has caught up", |cluster| {
        cluster.up[&3].revision_of("key 29").is_some()
    });
    cluster.elect();
    cluster.put(3, "from there");
    cluster.tick();
    cluster.assert_equal();
    // The installed state survives another restart.
    cluster.stop(3);
    cluster.start(3);
    cluster.put(leader, "after");
    cluster.wait("it replicates", |cluster| cluster.up[&3].revision_of("after").is_some());
    cluster.tick();
    cluster.assert_equal();
}

/// Startup uses the old state before the snapshot's page file is renamed and the new state afterwards, however often it
/// crashes.
#[test]
fn rule_9_snapshot_install_is_atomic_and_startup_finishes_it() {
    let (mut cluster, leader) = lagging();
    let (_, root) = snapshot_of(&mut cluster);
    let bytes = export(cluster.up.get_mut(&leader).unwrap(), root);
    cluster.stop(3);
    let old = cluster.down[&3].clone();
    let position = import(cluster.down.get_mut(&3).unwrap(), &bytes);
    let applied = |cluster: &Cluster| cluster.up[&3].core.state().applied_index();
    cluster.start(3);
    assert!(
        applied(&cluster) < position.index,
        "a snapshot that was only received is discarded"
    );
    cluster.stop(3);
    cluster.down.insert(3, old);
    let disk = cluster.down.get_mut(&3).unwrap();
    import(disk, &bytes);
    let renamed = Operation::Rename {
        from: snap(RECEIVED_FILE),
        to: snap(INSTALLING_FILE),
    };
    disk.call(renamed).unwrap();
    // Simulate a startup that crashes after restarting the WAL, before it moves the page file into place.
    let boot = boot_of(3, &[1, 2, 3]);
    let conf_state = raft::eraftpb::ConfState::from((vec![1, 2, 3], vec![]));
    let state = crate::consensus::replica::AppliedState {
        position,
        conf_state,
        owner: None,
    };
    crate::consensus::bootstrap::restart_from_snapshot(disk, &boot.wal_directory, &boot.replica, &state).unwrap();
    cluster.start(3);
    assert_eq!(applied(&cluster), position.index);
    let lost = TransportEvent::SnapshotSent { id: 3, received: false };
    let harness = cluster.up.get_mut(&leader).unwrap();
    harness.core.handle_peer(lost, harness.now);
    let last = harness.core.state().applied_index();
    // The leader retries; by now the snapshot is stale.
    let (message, _) = snapshot_of(&mut cluster);
    let harness = cluster.up.get_mut(&3).unwrap();
    let received = ReceivedSnapshot {
        message: Box::new(message),
        position,
    };
    harness
        .core
        .handle_peer(TransportEvent::Snapshot(received), harness.now);
    cluster.wait("it has caught up", |cluster| applied(cluster) >= last);
    cluster.tick();
    cluster.assert_equal();
}

#[test]
fn stale_snapshot_is_discarded() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    cluster.tick();
    let follower = if leader == 1 { 2 } else { 1 };
    let harness = cluster.up.get_mut(&follower).unwrap();
    let index = harness.core.state().applied_index();
    let mut message = RaftMessage {
        from: leader,
        to: follower,
        term: harness.core.state().applied_term(),
        ..Default::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let received = ReceivedSnapshot {
        message: Box::new(message),
        position: EntryIndexAndTerm { index, term: 2 },
    };
    harness
        .core
        .handle_peer(TransportEvent::Snapshot(received), harness.now);
    let taken: Vec<_> = harness.core.take_to_peers().collect();
    let known = |order: &TransportCommand| {
        matches!(
            order,
            TransportCommand::SnapshotDecided(Ok(SnapshotInstallDecision::AlreadyApplied))
        )
    };
    assert!(taken.iter().any(known), "{taken:?}");
    cluster.put(leader, "b");
    cluster.tick();
    cluster.assert_equal();
}

/// Without new writes there may be no checkpoint for a long time.
#[test]
fn restarted_leader_sends_its_page_file_as_a_snapshot() {
    let (mut cluster, _) = lagging();
    cluster.settle();
    for id in 1..=3 {
        cluster.stop(id);
    }
    (1..=3).for_each(|id| cluster.start(id));
    let leader = cluster.elect();
    let (message, _) = snapshot_of(&mut cluster);
    assert_eq!((message.to, message.from), (3, leader));
}

/// A disk that records its operations.
struct RecordingDisk {
    disk: MemoryDisk,
    done: Vec<(&'static str, Option<PathBuf>)>,
}

impl Disk for RecordingDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        let path = operation.path().map(Path::to_path_buf);
        self.done.push((operation.name(), path));
        self.disk.submit(token, operation);
    }

    fn poll(&mut self, completions: &mut Vec<ringd_disk::disk::DiskCompletion>) {
        self.disk.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<ringd_disk::disk::DiskCompletion>) {
        self.disk.wait(completions);
    }
}

/// The process that renamed the file may have crashed before the rename was durable. If power loss undid it after the
/// WAL restarted, the old page file would be left with a WAL that does not continue it.
#[test]
fn rule_9_rename_is_durable_before_the_wal_restarts() {
    let (mut cluster, leader) = lagging();
    let (_, root) = snapshot_of(&mut cluster);
    let bytes = export(cluster.up.get_mut(&leader).unwrap(), root);
    cluster.stop(3);
    let mut disk = cluster.down.remove(&3).unwrap();
    import(&mut disk, &bytes);
    let from = snap(RECEIVED_FILE);
    let to = snap(INSTALLING_FILE);
    disk.call(Operation::Rename { from, to }).unwrap();
    let mut recorded = RecordingDisk { disk, done: Vec::new() };
    crate::boot::installation::finish(&mut recorded, &boot_of(3, &[1, 2, 3])).unwrap();
    let first = |name: &str| recorded.done.iter().position(|(operation, _)| *operation == name);
    let synced = recorded.done.iter().position(|(operation, path)| {
        *operation == "sync directory" && path.as_deref() == Some(Path::new("/data/member/snap"))
    });
    assert!(first("write").is_some());
    assert!(synced < first("write"), "{:?}", recorded.done);
}

#[test]
fn failed_snapshot_rename_keeps_the_old_state_and_an_uncertain_one_is_fatal() {
    let (mut cluster, leader) = lagging();
    let (message, root) = snapshot_of(&mut cluster);
    let bytes = export(cluster.up.get_mut(&leader).unwrap(), root);
    let follower = cluster.up.get_mut(&3).unwrap();
    let position = import(&mut follower.disk, &bytes);
    let installs = |order: &TransportCommand| {
        matches!(
            order,
            TransportCommand::SnapshotDecided(Ok(SnapshotInstallDecision::Install))
        )
    };
    for _ in 0..2 {
        let received = ReceivedSnapshot {
            message: Box::new(message.clone()),
            position,
        };
        follower
            .core
            .handle_peer(TransportEvent::Snapshot(received), follower.now);
        let taken: Vec<_> = follower.core.take_to_peers().collect();
        assert!(taken.iter().any(installs), "{taken:?}");
        let no = SnapshotStagingResult::Failed("the disk is full".to_string());
        follower
            .core
            .handle_peer(TransportEvent::SnapshotStaged(no), follower.now);
        follower.core.iterate(&mut follower.disk, follower.now).unwrap();
        follower.now += TICK;
    }
    let unknown = SnapshotStagingResult::Uncertain("the sync failed".to_string());
    follower
        .core
        .handle_peer(TransportEvent::SnapshotStaged(unknown), follower.now);
    let end = follower.core.iterate(&mut follower.disk, follower.now);
    assert!(matches!(end, Err(FatalError::HalfInstalled(_))), "{end:?}");
}

/// Writes and checkpoints more entries than memory retains for lagging followers.
fn write_past_memory_retention(cluster: &mut Cluster, leader: u64) {
    for round in 0..3 {
        for number in 0..20 {
            cluster.put(leader, &format!("behind it {round} {number}"));
        }
        for id in [1, 2] {
            cluster.up.get_mut(&id).unwrap().now += Duration::from_secs(10);
        }
        cluster.settle();
    }
}

/// Member 3 has installed a snapshot, and the entries after it have left the leader's memory.
fn installed_late() -> (Cluster, u64) {
    let (mut cluster, leader) = lagging();
    install_snapshot(&mut cluster, leader);
    cluster.stop(3);
    write_past_memory_retention(&mut cluster, leader);
    let node = cluster.up.get_mut(&leader).unwrap().core.node();
    let next = node.first_index();
    assert!(node.entry(next).is_none(), "entry {next} is in memory still");
    (cluster, leader)
}

fn resume_after_snapshot(cluster: &mut Cluster, leader: u64) {
    cluster.start(3);
    let sent = TransportEvent::SnapshotSent { id: 3, received: true };
    let harness = cluster.up.get_mut(&leader).unwrap();
    harness.core.handle_peer(sent, harness.now);
}

#[test]
fn entries_after_a_snapshot_are_read_back_from_the_wal() {
    let (mut cluster, leader) = installed_late();
    resume_after_snapshot(&mut cluster, leader);
    cluster.wait("it has caught up", |cluster| {
        cluster.up[&3].revision_of("behind it 2 19").is_some()
    });
    assert!(cluster.snapshots.is_empty(), "it needed another snapshot");
    assert!(cluster.up[&leader].core.entries_read_back() >= 40);
    cluster.tick();
    cluster.assert_equal();
}

/// A follower whose entries can't be read from the WAL gets a snapshot instead, and the leader keeps running.
#[test]
fn failed_wal_read_back_falls_back_to_a_snapshot() {
    let (mut cluster, leader) = installed_late();
    let disk = &mut cluster.up.get_mut(&leader).unwrap().disk;
    let directory = Path::new("/data/member/wal");
    let names = disk.list(directory).unwrap();
    let segment = names.iter().find(|name| name.ends_with(".wal")).unwrap();
    let (file, _) = disk.open(&directory.join(segment), OpenMode::Existing).unwrap();
    let (mut buffer, _) = disk.read(file, 0, 64 << 10).unwrap();
    buffer[4096..].iter_mut().for_each(|byte| *byte ^= 0x55);
    overwrite(disk, file, &buffer);
    resume_after_snapshot(&mut cluster, leader);
    let (message, _) = snapshot_of(&mut cluster);
    assert_eq!((message.to, message.from), (3, leader));
    cluster.put(leader, "it goes on");
}

/// A follower as the source of a native snapshot must reach the index from which the leader retains its log.
#[test]
fn follower_checkpoints_an_applied_entry_that_a_snapshot_needs() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "key");
    let follower = cluster.up.get_mut(&(leader % 3 + 1)).unwrap();
    let applied = follower.core.state().applied_index();
    let mut stored_index = |index| {
        follower.settle();
        (follower.core).handle_peer(TransportEvent::CheckpointWanted { index }, follower.now);
        let report = follower.core.take_to_peers().find_map(|command| match command {
            TransportCommand::Checkpoint(report) => report.checkpoint,
            _ => None,
        });
        report.unwrap().root.fields().applied_index
    };
    let before = stored_index(applied + 1);
    assert!(before < applied);
    assert_eq!(stored_index(applied), before, "a checkpoint would not have helped");
    assert_eq!(stored_index(applied), applied);
}

#[test]
fn entries_that_were_retained_for_a_follower_are_released_without_further_writes() {
    let (mut cluster, leader) = installed_late();
    let harness = cluster.up.get_mut(&leader).unwrap();
    let retained = harness.core.node().first_index();
    let sent = TransportEvent::SnapshotSent { id: 3, received: true };
    harness.core.handle_peer(sent, harness.now);
    (0..SNAPSHOT_CATCHUP_TIME.as_secs() * 12).for_each(|_| cluster.tick());
    assert!(cluster.member(leader).node().first_index() > retained);
}
