//! Tests of the log core on an in-memory disk: proposals, restarts, checkpoints, compactions and leases.

mod backlog;
mod checkpoint_jobs;
mod cluster;
mod compaction;
mod defragment;
mod entries;
mod full_disk;
mod full_disk_recovery;
mod headroom;
mod history;
mod idle;
mod leases;
mod logged;
mod memory;
mod readers;
mod rules;
mod scrub;
mod space;

use super::{LogCore, Options};
use crate::boot::{BootOptions, start};
use crate::consensus::replica::{Identity, ReplicaOptions};
use crate::mailbox::leases::{LeaseAnswer, LeaseOperation};
use crate::mailbox::messages::{Reply, Request, RequestDropReason};
use crate::memory::MemoryLimits;
use entries::*;
use prost::Message;
use ringd_config::values::AutoCompaction;
use ringd_disk::disk::{Disk, Operation};
use ringd_disk::memory::MemoryDisk;
use ringd_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, RequestOp,
    TxnRequest, compare, request_op,
};
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome};
use ringd_storage::{pages, wal};
use std::time::Duration;

/// How many steps the checkpoint runs before `checkpoint_commits_during_a_large_entry` proposes its entry.
const CHECKPOINT_STEPS_AHEAD: u32 = 40;
const TICK: Duration = Duration::from_millis(100);

fn boot() -> BootOptions {
    let identity = Identity {
        cluster_id: 0xc,
        member_id: 0x7,
    };
    let wal = wal::Options {
        segment_bytes: 4 << 20,
        ..wal::Options::new(1, 0..wal::TOKENS)
    };
    let replica = ReplicaOptions {
        identity: Some(identity),
        election_ticks: 10,
        heartbeat_ticks: 1,
        pre_vote: true,
        catchup_entries: 10,
        force_new_cluster: false,
        wal,
        read_token: wal::TOKENS,
    };
    BootOptions {
        data_directory: "/data".into(),
        wal_directory: "/data/member/wal".into(),
        replica,
        pages: pages::Options {
            // The tests fill disks and quotas with repetitive values.
            compression: pages::CompressionOptions::enabled(false),
            ..pages::Options::new(100..100 + ringd_storage::limits::pages::OPERATIONS as u64, SKIP_SECRETS)
        },
        decoders: 2,
        loader_tokens: 10_000..10_000 + crate::limits::LOADER_READS,
        options: Options {
            features: FeatureSet::ALL,
            value_deltas: ringd_config::value_deltas::ValueDeltas::Auto,
            tick: TICK,
            election_timeout: 10 * TICK,
            first_id: 7 << 48,
            started_at: Duration::ZERO,
            learners_max: 1,
            membership: Default::default(),
            strict_reconfiguration: true,
            catchup_entries: 10,
            quota_bytes: None,
            takes_large_writes: false,
            memory: MemoryLimits {
                window: 1 << 20,
                ..MemoryLimits::default()
            },
            simple_token_ttl: Duration::from_secs(300),
            auto_compaction: Default::default(),
            protects_space: true,
            compaction_pace: Default::default(),
            disk: None,
        },
        lessor: LessorConfig::default(),
        initial_members: vec![member(7)],
        member: member(7),
        initial_tick_advance: 0,
        cluster_version: "3.7.0".into(),
        root_password_hash: None,
        enforces_root_password: false,
        readers: ActiveReadRevisions::new(1),
        repair: Default::default(),
    }
}

fn member(id: u64) -> Member {
    Member {
        id,
        name: "m".into(),
        peer_urls: vec![format!("http://p{id}")],
        ..Default::default()
    }
}

/// One member's log core, with its disk and its clock.
struct LogCoreHarness<D = MemoryDisk> {
    core: LogCore,
    disk: D,
    now: Duration,
    next_token: u64,
    /// Whether disk operations never complete.
    is_stalled: bool,
}

impl LogCoreHarness {
    fn new(boot: BootOptions) -> LogCoreHarness {
        LogCoreHarness::start(MemoryDisk::new(), boot)
    }
}

impl<D: Disk> LogCoreHarness<D> {
    fn start(mut disk: D, boot: BootOptions) -> LogCoreHarness<D> {
        let core = start(&mut disk, boot, || Duration::ZERO).unwrap();
        LogCoreHarness {
            core,
            disk,
            now: Duration::ZERO,
            next_token: 0,
            is_stalled: false,
        }
    }

    fn restart(self, boot: BootOptions) -> LogCoreHarness<D> {
        LogCoreHarness::start(self.disk, boot)
    }

    /// Runs the loop until it is idle, without advancing time. Returns the replies.
    fn settle(&mut self) -> Vec<Reply> {
        let mut generation = self.core.pages().root().generation();
        let mut replies = Vec::new();
        let mut completions = Vec::new();
        loop {
            let busy = self.core.iterate(&mut self.disk, self.now).unwrap();
            // Wait for the key index's epoch guards: one held by another test's thread could keep the previous
            // checkpoint's pages from being reused for any length of this test's simulated time.
            let newest = self.core.pages().root().generation();
            if std::mem::replace(&mut generation, newest) != newest {
                self.core.state().index().wait_for_guards();
            }
            replies.extend(self.core.take_replies().map(|(_, reply)| reply));
            if !self.is_stalled {
                self.disk.poll(&mut completions);
            }
            if completions.is_empty() && !busy {
                return replies;
            }
            for completion in completions.drain(..) {
                self.core.completed(completion).unwrap();
            }
        }
    }

    /// Advances time, and runs the loop until it is idle.
    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.settle();
    }

    /// Hands the finished disk operations to the log core.
    fn complete_io(&mut self) {
        let mut completions = Vec::new();
        self.disk.poll(&mut completions);
        (completions.into_iter()).for_each(|completion| self.core.completed(completion).unwrap());
    }

    /// Proposes a request without waiting for the reply. Returns its token.
    fn propose(&mut self, request: &InternalRaftRequest, quota_bytes: usize) -> u64 {
        self.next_token += 1;
        self.core
            .handle(0, proposal(self.next_token, request, quota_bytes), self.now);
        self.next_token
    }

    fn apply(&mut self, request: InternalRaftRequest) -> (Outcome, std::sync::Arc<View>) {
        let token = self.propose(&request, 1);
        let replied = self.settle().into_iter().find_map(|reply| match reply {
            Reply::Applied {
                token: of,
                outcome,
                view,
                ..
            } if of == token => Some((outcome, view)),
            _ => None,
        });
        replied.expect("a reply")
    }

    fn put(&mut self, key: &str, value: &[u8]) -> i64 {
        let (outcome, view) = self.apply(put_entry(put_request(key.to_string(), value.to_vec())));
        assert!(outcome.result.is_ok(), "{outcome:?}");
        assert!(view.revision >= outcome.revision);
        outcome.revision
    }

    fn revision_of(&self, key: &str) -> Option<i64> {
        let index = self.core.state().index().clone();
        let pinned = index.pin();
        pinned.get(key.as_bytes(), i64::MAX).map(|meta| meta.revision.main)
    }
}

#[test]
fn puts_are_applied_published_and_survive_a_restart() {
    let mut harness = LogCoreHarness::new(boot());
    assert_eq!(harness.put("a", b"1"), 2);
    assert_eq!(harness.put("b", b"2"), 3);
    assert_eq!(harness.put("a", b"3"), 4);
    let mut harness = harness.restart(boot());
    assert_eq!(harness.revision_of("a"), Some(4));
    assert_eq!(harness.revision_of("b"), Some(3));
    assert_eq!(harness.put("c", b"4"), 5);
    assert_eq!(harness.core.state().members().get(7).unwrap().name, "m");
    assert_eq!(harness.core.state().members().version(), Some("3.7.0"));
}

/// A checkpoint stores the event window's records, so the WAL before it is not needed. A compare still works on a
/// value that is only in the page store.
#[test]
fn checkpointed_state_survives_a_restart() {
    let mut harness = LogCoreHarness::new(boot());
    let value = vec![b'v'; 100_000];
    for round in 0..600 {
        harness.put(&format!("key{}", round % 50), &value);
    }
    harness.put("small", b"decides");
    harness.pass(Duration::from_secs(40));
    let held = harness.core.pages().root().fields().clone();
    assert_eq!(held.revision, 602, "everything is in the page store");
    for round in 0..30 {
        harness.put(&format!("later{round}"), &value);
    }
    let mut harness = harness.restart(boot());
    assert!(harness.core.pages().root().fields().applied_index >= held.applied_index);
    assert_eq!(harness.core.state().readable().revision, 632);
    assert_eq!(harness.revision_of("small"), Some(602));
    let compare = Compare {
        key: "small".into(),
        target: compare::CompareTarget::Value as i32,
        target_union: Some(compare::TargetUnion::Value("decides".into())),
        ..Default::default()
    };
    let (outcome, _) = harness.apply(txn_entry(vec![compare], [put_request("decided", "")]));
    assert!(
        matches!(outcome.result, Ok(ApplyResponse::Txn(ref txn)) if txn.succeeded),
        "{outcome:?}"
    );
    assert_eq!(harness.revision_of("decided"), Some(633));
}

#[test]
fn compaction_removes_history_from_window_and_page_store() {
    let mut harness = LogCoreHarness::new(boot());
    for round in 0..200 {
        harness.put(&format!("key{}", round % 10), b"value");
    }
    harness.pass(Duration::from_secs(40));
    for round in 0..200 {
        harness.put(&format!("key{}", round % 10), b"value");
    }
    let request = compaction_entry(350, true);
    let (outcome, view) = harness.apply(request.clone());
    assert_eq!(outcome.result, Ok(ApplyResponse::Compaction));
    assert_eq!(view.compact_revision, 350);
    assert_eq!(harness.core.state().keys().revisions(), 10 + 401 - 350);
    let (outcome, _) = harness.apply(request);
    assert_eq!(outcome.result, Err(StateError::Compacted));
    harness.pass(Duration::from_secs(40));
    let before = harness.core.state().keys().revisions();
    let harness = harness.restart(boot());
    assert_eq!(harness.core.state().keys().revisions(), before);
    assert_eq!(harness.core.state().readable().compact_revision, 350);
}

/// A checkpoint that becomes durable while an entry is partly applied must not publish half of that entry.
#[test]
fn checkpoint_commits_during_a_large_entry() {
    let mut harness = LogCoreHarness::new(boot());
    for transaction in 0..100 {
        let puts = (0..100).map(|key| put_request(format!("{transaction:03}/{key:03}"), ""));
        harness.apply(txn_entry(Vec::new(), puts));
    }
    // The deletion starts when the checkpoint has only a few steps left.
    harness.now += Duration::from_secs(40);
    let mut steps = 0;
    while harness.core.pages().root().generation() == 1 {
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        if steps == CHECKPOINT_STEPS_AHEAD {
            harness
                .core
                .handle(0, proposal(5, &delete_entry("0", "9"), 0), harness.now);
        }
        steps += 1;
        harness.complete_io();
    }
    assert!(
        !harness.core.storage.is_apply_idle(),
        "after {steps} steps the entry is not partly applied"
    );
    let replies = harness.settle();
    let replied = replies.iter().find_map(|reply| match reply {
        Reply::Applied {
            token: 5,
            outcome,
            view,
            ..
        } => Some((outcome, view)),
        _ => None,
    });
    let (outcome, view) = replied.expect("the deletion is answered");
    assert!(
        matches!(outcome.result, Ok(ApplyResponse::Delete(ref delete)) if delete.deleted == 10_000),
        "{outcome:?}"
    );
    assert_eq!(view.pages.fields().revision, 101);
}

#[test]
fn a_full_quota_raises_nospace_and_refuses_writes() {
    let mut boot = boot();
    boot.options.quota_bytes = Some(1);
    let mut harness = LogCoreHarness::new(boot);
    harness
        .core
        .handle(0, proposal(1, &put_entry(put_request("k", "")), 300), harness.now);
    let replies = harness.settle();
    let dropped = |reply: &Reply| {
        matches!(
            reply,
            Reply::Dropped {
                token: 1,
                reason: RequestDropReason::NoSpace
            }
        )
    };
    assert!(replies.iter().any(dropped), "{replies:?}");
    assert_eq!(harness.core.state().alarms().list(0).len(), 1);
}

#[test]
fn foreign_data_is_refused_untouched() {
    let mut disk = MemoryDisk::new();
    for path in ["/data", "/data/member", "/data/member/snap"] {
        disk.call(Operation::CreateDirectory { path: path.into() }).unwrap();
    }
    let path = std::path::Path::new("/data/member/snap/db");
    disk.open(path, ringd_disk::disk::OpenMode::CreateNew).unwrap();
    let error = start(&mut disk, boot(), || Duration::ZERO)
        .err()
        .expect("refused")
        .to_string();
    assert!(error.contains("etcd's own data"), "{error}");
    assert_eq!(disk.list(path.parent().unwrap()).unwrap(), ["db"]);
}

/// The name and contents of every file below the data directory.
fn files(disk: &MemoryDisk) -> Vec<(String, Vec<u8>)> {
    let volume = disk.volume();
    let mut found = Vec::new();
    for directory in ["/data", "/data/member", "/data/member/snap", "/data/member/wal"] {
        let Ok(inode) = volume.resolve(std::path::Path::new(directory)) else {
            continue;
        };
        for (name, inode) in volume.directory(inode).unwrap() {
            let contents = volume.contents(*inode).map_or(Vec::new(), |contents| contents.to_vec());
            found.push((format!("{directory}/{name}"), contents));
        }
    }
    found
}

fn replace(disk: &mut MemoryDisk, path: &str, text: &[u8]) {
    let _ = disk.call(Operation::Remove { path: path.into() });
    let (file, _) = disk.open(path.as_ref(), ringd_disk::disk::OpenMode::CreateNew).unwrap();
    overwrite(disk, file, text);
}

/// Writes a file from offset 0 and closes it.
fn overwrite(disk: &mut impl Disk, file: ringd_disk::disk::FileId, bytes: &[u8]) {
    let length = bytes.len().next_multiple_of(ringd_disk::buffer::ALIGNMENT);
    let mut buffer = ringd_disk::buffer::AlignedBuffer::zeroed(length);
    buffer[..bytes.len()].copy_from_slice(bytes);
    disk.call(Operation::Write {
        file,
        offset: 0,
        buffer,
        durable: true,
    })
    .unwrap();
    disk.call(Operation::Close { file }).unwrap();
}

#[test]
fn directory_without_its_page_file_or_with_etcds_database_is_untouched() {
    let path = "/data/member/snap/db";
    let mut harness = LogCoreHarness::new(boot());
    harness.put("a", b"1");
    harness.settle();
    let LogCoreHarness { core, mut disk, .. } = harness;
    drop(core);
    let bbolt = [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat();
    for (contents, expected) in [
        (Some(&bbolt[..]), "etcd's own data"),
        (Some(&b"ringd data directory\n"[..]), "snap/db is missing"),
        (Some(&b"anything else"[..]), "meta page"),
        (None, "snap/db is missing"),
    ] {
        match contents {
            Some(contents) => replace(&mut disk, path, contents),
            None => drop(disk.call(Operation::Remove { path: path.into() }).unwrap()),
        }
        let before = files(&disk);
        let error = start(&mut disk, boot(), || Duration::ZERO)
            .err()
            .expect("it is refused");
        assert!(error.to_string().contains(expected), "{error}");
        assert!(files(&disk) == before, "{expected}");
    }
}

#[test]
fn leader_runs_auto_compaction() {
    let mut options = boot();
    options.options.auto_compaction = AutoCompaction::Revision(2);
    let mut harness = LogCoreHarness::new(options);
    harness.settle();
    for value in 0..10u8 {
        harness.put("a", &[value]);
    }
    let compacted = |harness: &LogCoreHarness| harness.core.state().readable().compact_revision;
    assert_eq!(compacted(&harness), -1);
    harness.now = Duration::from_secs(301);
    harness.settle();
    assert_eq!(harness.core.state().readable().revision, 11);
    assert_eq!(compacted(&harness), 9);
    // No further compaction until there is a new revision.
    harness.now = Duration::from_secs(602);
    let applied = harness.core.state().applied_index();
    harness.settle();
    assert_eq!(harness.core.state().applied_index(), applied);
    harness.put("a", b"new");
    harness.now = Duration::from_secs(903);
    harness.settle();
    assert_eq!(compacted(&harness), 10);
}

fn renewal_of(token: u64, id: i64) -> Request {
    Request::LeaseBatch {
        token,
        operation: LeaseOperation::Renew,
        ids: vec![id],
    }
}

/// The TTL in each answer to a batch of renewals: 0 if the lease is gone, and `None` for a retry.
fn renewed_ttls(replies: impl IntoIterator<Item = Reply>) -> Vec<Option<i64>> {
    let answers = replies.into_iter().flat_map(|reply| match reply {
        Reply::LeaseAnswers { answers, .. } => answers,
        _ => Vec::new(),
    });
    let ttls = answers.map(|answer| match answer {
        LeaseAnswer::Renewed { ttl_s, .. } => Some(ttl_s),
        LeaseAnswer::NotFound => Some(0),
        LeaseAnswer::Retry | LeaseAnswer::Remaining(_) => None,
    });
    ttls.collect()
}
