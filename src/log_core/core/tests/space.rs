//! A full disk, quota or page file: writes are refused, requests that free space still work, and writes resume
//! automatically. Also covers unreadable pages.

use super::*;
use crate::checkpoint::schedule::CHECKPOINT_INTERVAL;
use crate::peer_protocol::messages::TransportEvent;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, AlarmType};
use rustix::io::Errno;
use std::path::Path;

const PAGE_FILE: &str = "/data/member/snap/db";
const VALUE_BYTES: usize = 4000;
/// More keys than fit in the disk space that the tests leave.
const KEYS: usize = 20_000;
/// Writes must resume within this time once there is space.
const SOON: Duration = Duration::from_secs(20);
const QUOTA_BYTES: u64 = 4 << 20;
/// Long enough for all periodic work to run.
const LONG: Duration = Duration::from_secs(100);

fn small() -> BootOptions {
    let mut boot = boot();
    (boot.options.memory.checkpoint_at, boot.options.memory.window) = (256 << 10, 256 << 10);
    boot.pages.reserve_pages = 160;
    boot.replica.wal.segment_bytes = 64 << 20;
    boot
}

impl LogCoreHarness<FaultyDisk> {
    pub(super) fn request(
        &mut self,
        request: InternalRaftRequest,
        quota_bytes: usize,
    ) -> Result<Outcome, RequestDropReason> {
        let wanted = self.propose(&request, quota_bytes);
        let replied = self.settle().into_iter().find_map(|reply| match reply {
            Reply::Applied { token, outcome, .. } if token == wanted => Some(Ok(outcome)),
            Reply::Dropped { token, reason } if token == wanted => Some(Err(reason)),
            _ => None,
        });
        replied.expect("a reply")
    }

    fn try_put(&mut self, key: usize) -> Result<Outcome, RequestDropReason> {
        self.try_put_value(key, vec![key as u8; VALUE_BYTES])
    }

    fn try_put_value(&mut self, key: usize, value: Vec<u8>) -> Result<Outcome, RequestDropReason> {
        let request = put_entry(put_request(format!("key {key:06}"), value));
        self.request(request, VALUE_BYTES)
    }

    /// Puts new keys until one is refused, and returns that key.
    fn fill(&mut self, from: usize) -> usize {
        let refused = (from..KEYS).find(|&key| {
            self.pass(Duration::from_millis(20));
            match self.try_put(key) {
                Ok(outcome) => outcome.result.is_err(),
                Err(reason) => reason == RequestDropReason::NoSpace,
            }
        });
        refused.expect("the disk gets full")
    }

    fn disarm(&mut self) {
        let alarm = Some(AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: 7,
            alarm: AlarmType::Nospace as i32,
        });
        let request = InternalRaftRequest {
            alarm,
            ..Default::default()
        };
        self.request(request, 0)
            .expect("an alarm can be disarmed")
            .result
            .expect("the request succeeds");
    }

    /// The number of checkpoints while `time` passes.
    fn checkpoints_in(&mut self, time: Duration) -> u64 {
        let before = self.core.pages().root().generation();
        let until = self.now + time;
        while self.now < until {
            self.pass(TICK);
        }
        self.core.pages().root().generation() - before
    }

    /// Advances time until a put is accepted.
    pub(super) fn await_space(&mut self, key: usize) {
        let until = self.now + SOON;
        while !self.try_put(key).is_ok_and(|outcome| outcome.result.is_ok()) {
            let store = self.core.pages();
            assert!(
                self.now < until,
                "writes are still refused: {} of {} bytes in use, has space: {}, WAL full: {}",
                store.size_in_use(),
                store.size(),
                store.has_space(),
                self.core.cx.replica.wal().no_space()
            );
            self.pass(Duration::from_millis(100));
        }
    }

    fn delete(&mut self, from: usize, to: usize) {
        let request = delete_entry(format!("key {from:06}"), format!("key {to:06}"));
        let outcome = self.request(request, 0).expect("deletes are accepted");
        assert!(
            matches!(outcome.result, Ok(ApplyResponse::Delete(ref delete)) if delete.deleted == (to - from) as i64)
        );
    }

    pub(super) fn compact(&mut self) -> Result<Outcome, RequestDropReason> {
        self.request(compaction_entry(self.core.state().readable().revision, false), 0)
    }

    fn renew(&mut self, id: i64) -> bool {
        self.core.handle(0, renewal_of(0, id), self.now);
        renewed_ttls(self.settle()) == [Some(100)]
    }

    pub(super) fn alarms(&self) -> Vec<i32> {
        let alarms = self.core.state().alarms().list(AlarmType::None as i32);
        alarms.iter().map(|alarm| alarm.alarm).collect()
    }
}

/// Fills the disk, checks that everything but writes still works, and frees space by deleting and compacting. Returns
/// the first refused key and the reported shortage.
fn fill_and_recover(harness: &mut LogCoreHarness<FaultyDisk>) -> (usize, String) {
    harness.apply(grant_entry(5, 100));
    let full_at = harness.fill(0);
    assert!(full_at > 300, "refused after {full_at}");
    for _ in 0..5 {
        harness.pass(Duration::from_secs(5));
        assert_eq!(
            harness.try_put(KEYS).err(),
            Some(RequestDropReason::NoSpace),
            "the disk is still full"
        );
        assert!(harness.renew(5), "leases are kept alive");
    }
    let shortage = harness
        .core
        .storage
        .space()
        .shortage()
        .cloned()
        .expect("the shortage is reported");
    assert!(harness.alarms().is_empty(), "a full disk raises no alarm");
    assert!(
        harness.revision_of(&format!("key {:06}", full_at - 1)).is_some(),
        "reads still work"
    );
    harness.delete(0, full_at - 10);
    harness.compact().unwrap().result.unwrap();
    harness.await_space(0);
    assert_eq!(harness.core.storage.space().shortage(), None);
    harness.delete(0, 1);
    (full_at, shortage)
}

#[test]
fn full_disk_refuses_writes_until_a_compaction_frees_space() {
    let mut disk = FaultyDisk::new(1);
    disk.set_capacity(None);
    let mut harness = LogCoreHarness::start(disk, small());
    // Let both WAL segments and the page file's reserve be allocated.
    harness.pass(Duration::from_secs(100));
    harness.pass(Duration::from_secs(100));
    let capacity = harness.disk.volume().allocated() + (8 << 20);
    harness.disk.set_capacity(Some(capacity));
    let (full_at, shortage) = fill_and_recover(&mut harness);
    assert!(shortage.starts_with("the file system of /data/member/"), "{shortage}");
    // Space freed by other processes is detected too.
    let again = harness.fill(KEYS / 2);
    harness.pass(Duration::from_secs(30));
    assert_eq!(harness.try_put(KEYS).err(), Some(RequestDropReason::NoSpace));
    harness.disk.set_capacity(None);
    harness.await_space(KEYS);
    let revision = harness.core.state().readable().revision;
    let harness = harness.restart(small());
    assert_eq!(harness.core.state().readable().revision, revision);
    for key in [full_at - 10, full_at - 1, KEYS / 2, again - 1, KEYS] {
        assert!(
            harness.revision_of(&format!("key {key:06}")).is_some(),
            "key {key} is lost"
        );
    }
    assert_eq!(harness.revision_of("key 000001"), None);
    assert!(harness.disk.violations().is_empty(), "no failed sync was retried");
}

#[test]
fn page_file_at_its_limit_refuses_writes_until_a_compaction_frees_space() {
    let mut boot = small();
    boot.pages.limit_bytes = 8 << 20;
    let mut harness = LogCoreHarness::start(FaultyDisk::new(2), boot);
    let (_, shortage) = fill_and_recover(&mut harness);
    assert!(shortage.contains("the page file has reached its limit"), "{shortage}");
    assert!(harness.core.pages().size() <= 8 << 20);
}

/// Exhausts the quota, which raises the alarm.
fn full_by_quota() -> (LogCoreHarness<FaultyDisk>, usize) {
    let mut boot = small();
    boot.options.quota_bytes = Some(QUOTA_BYTES);
    boot.options.protects_space = false;
    let mut harness = LogCoreHarness::start(FaultyDisk::new(4), boot);
    let full_at = harness.fill(0);
    let bytes = (full_at * VALUE_BYTES) as u64;
    assert!(
        bytes > QUOTA_BYTES / 2,
        "the reserve takes nothing from the quota: {bytes}"
    );
    assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
    (harness, full_at)
}

/// As in etcd after compact, defragment and disarm: the alarm need not be disarmed twice, and no write is refused for
/// the records that are being deleted.
#[test]
fn writes_resume_at_once_after_compacting_a_full_quota() {
    let (mut harness, full_at) = full_by_quota();
    // The surviving keys are at the end of the file.
    harness.delete(0, full_at * 3 / 4);
    harness.compact().unwrap().result.unwrap();
    harness.disarm();
    harness.try_put(KEYS).unwrap().result.unwrap();
    assert!(harness.alarms().is_empty());
    // The file soon shrinks well below the quota, and then checkpoints stop.
    harness.checkpoints_in(LONG);
    assert!(harness.core.pages().size() < QUOTA_BYTES * 7 / 8);
    assert_eq!(harness.checkpoints_in(LONG), 0);
}

/// No time passes, so only the quota makes checkpoints due.
#[test]
fn writes_wait_for_the_checkpoint_that_deletes_what_was_compacted() {
    let mut boot = boot();
    boot.options.quota_bytes = Some(1 << 20);
    let mut harness = LogCoreHarness::start(FaultyDisk::new(4), boot);
    for _ in 0..40 {
        let put = put_entry(put_request("key", vec![1; 300_000]));
        harness.request(put, 300_000).unwrap().result.unwrap();
        harness.compact().unwrap().result.unwrap();
    }
    assert!(harness.alarms().is_empty());
}

/// Kubernetes' churn on values that are encrypted: a random quarter is rewritten in each interval, and the history of
/// the interval before is compacted.
#[test]
fn steady_churn_fits_the_quota_and_the_file_stays_within_one_and_a_half_times_the_data() {
    use rand::SeedableRng;
    use rand::seq::SliceRandom;
    const DATA_BYTES: u64 = 60 << 20;
    const LENGTH: usize = 6000;
    let mut boot = boot();
    boot.options.quota_bytes = Some(DATA_BYTES * 21 / 20);
    boot.options.protects_space = false;
    let mut harness = LogCoreHarness::start(FaultyDisk::new(4), boot);
    let mut keys = Vec::from_iter(0..DATA_BYTES as usize / 3 * 2 / LENGTH);
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    let mut previous = None;
    for interval in 0..13 {
        keys.shuffle(&mut random);
        for batch in keys[..if interval == 0 { keys.len() } else { keys.len() / 4 }].chunks(20) {
            let puts = batch
                .iter()
                .map(|key| put_request(format!("/registry/pods/{key}"), vec![1; LENGTH]));
            harness
                .request(txn_entry(Vec::new(), puts), 20 * LENGTH)
                .unwrap()
                .result
                .unwrap();
            harness.pass(Duration::from_millis(30));
            let size = harness.core.pages().size();
            assert!(size <= DATA_BYTES / 2 * 3, "{} MiB in interval {interval}", size >> 20);
        }
        if let Some(revision) = previous.replace(harness.core.state().readable().revision) {
            harness
                .request(compaction_entry(revision, false), 0)
                .unwrap()
                .result
                .unwrap();
        }
    }
}

/// An alarm that was raised automatically is also disarmed automatically. One raised manually stays.
#[test]
fn nospace_is_disarmed_when_space_is_available_again() {
    let (mut harness, mut end) = full_by_quota();
    let mut start = 0;
    for _ in 0..3 {
        harness.delete(start, end);
        harness.compact().unwrap().result.unwrap();
        harness.await_space(end);
        assert!(harness.alarms().is_empty());
        start = end;
        end = harness.fill(start + 1);
        assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
    }
    let mut boot = small();
    boot.options.quota_bytes = Some(QUOTA_BYTES);
    let mut harness = LogCoreHarness::start(FaultyDisk::new(4), boot);
    let by_hand = crate::space::alarm(AlarmType::Nospace, 7);
    harness
        .request(by_hand, 0)
        .expect("a reply")
        .result
        .expect("the request succeeds");
    harness.pass(LONG);
    assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
}

const UNCOMPRESSED_KEYS: usize = 6000;

/// Restarts a member with compression on a page file of format 1. `quota` computes the quota from the file's size.
fn upgraded(value: fn(usize) -> Vec<u8>, quota: fn(u64) -> Option<u64>) -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(4), small());
    for key in 0..UNCOMPRESSED_KEYS {
        harness.try_put_value(key, value(key)).expect("no quota");
    }
    harness.pass(LONG);
    assert_eq!(harness.core.pages().format(), 1);
    let mut boot = small();
    boot.pages.compression.is_enabled = true;
    boot.options.quota_bytes = quota(harness.core.pages().size());
    harness.restart(boot)
}

/// A value that begins with `random_bytes` which differ for each key, and ends in zeros.
fn random_value(key: usize, random_bytes: usize) -> Vec<u8> {
    use rand::{Rng, SeedableRng};
    let mut value = vec![0; VALUE_BYTES];
    rand::rngs::StdRng::seed_from_u64(key as u64).fill_bytes(&mut value[..random_bytes]);
    value
}

#[test]
fn migration_of_incompressible_values_stays_within_the_quota() {
    let mut harness = upgraded(|key| random_value(key, VALUE_BYTES), |size| Some(size * 13 / 10));
    for key in 0..100 {
        harness.pass(TICK);
        let outcome = harness.try_put_value(UNCOMPRESSED_KEYS + key, vec![]);
        assert!(outcome.is_ok_and(|outcome| outcome.result.is_ok()), "put {key}");
    }
    assert!(!harness.core.storage.checkpoints().is_migrating());
    assert_eq!(harness.core.pages().format(), 2);
}

#[test]
fn idle_member_shrinks_its_file_after_the_migration() {
    let mut harness = upgraded(|key| random_value(key, 1500), |_| None);
    harness.checkpoints_in(CHECKPOINT_INTERVAL / 2);
    let size = harness.core.pages().size();
    let in_use = harness.core.pages().size_in_use();
    assert!(in_use < (UNCOMPRESSED_KEYS * VALUE_BYTES * 2 / 3) as u64, "{in_use}");
    assert!(size < in_use * 13 / 10, "{in_use} of {size} bytes are in use");
    harness.checkpoints_in(LONG);
    assert_eq!(harness.checkpoints_in(LONG), 0);
}

/// If no space can be reclaimed, no checkpoints are written in an attempt to reclaim it.
#[test]
fn quota_full_of_live_data_causes_no_checkpoints() {
    let (mut harness, _) = full_by_quota();
    harness.pass(LONG);
    harness.pass(LONG);
    assert_eq!(harness.checkpoints_in(LONG), 0);
}

#[test]
fn rule_8_reader_takes_nothing_from_the_quota() {
    let (mut harness, full_at) = full_by_quota();
    harness.pass(LONG);
    let held = harness.core.state().index().clone().pin().view().clone();
    harness.delete(0, 10);
    harness.compact().unwrap().result.unwrap();
    let made = harness.checkpoints_in(LONG);
    assert!(made <= 20, "{made} checkpoints");
    harness.delete(10, full_at);
    harness.compact().unwrap().result.unwrap();
    let made = harness.checkpoints_in(LONG);
    assert!(made <= 20, "{made} checkpoints");
    assert!(harness.alarms().is_empty());
    assert!(harness.fill(0) > full_at * 3 / 4 && !held.pages.is_expired());
}

/// Each of the readers pins little, and no measurement of the free space warns of the file's limit.
#[test]
fn rule_8_readers_are_ended_before_a_write_is_refused() {
    const STORED_KEYS: usize = 1000;
    for (quota_bytes, limit_bytes) in [(Some(7 << 20), u64::MAX), (None, 9 << 20)] {
        let mut boot = small();
        (boot.options.quota_bytes, boot.pages.limit_bytes) = (quota_bytes, limit_bytes);
        let mut harness = LogCoreHarness::start(FaultyDisk::new(4), boot);
        let mut readers = Vec::new();
        for number in 0..4 * STORED_KEYS {
            harness.pass(Duration::from_millis(20));
            let outcome = harness.try_put(number % STORED_KEYS).expect("there is space");
            assert!(outcome.result.is_ok() && harness.alarms().is_empty());
            if number % 100 == 99 {
                harness.compact().unwrap().result.unwrap();
                readers.push(harness.core.pages().root().clone());
            }
        }
        assert_eq!(readers.iter().any(|root| root.is_expired()), limit_bytes < u64::MAX);
    }
}

/// A test member whose keys are only in the page store and have old revisions to compact. These are so few that a
/// compaction reads their records instead of walking the index.
fn stored() -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(3), small());
    for key in 0..12 {
        harness.try_put(key % 3).expect("there is space");
    }
    harness.pass(Duration::from_secs(40));
    let mut harness = harness.restart(small());
    harness.pass(Duration::from_secs(40));
    harness
}

#[test]
fn compaction_retries_a_failed_read_without_an_alarm() {
    let mut harness = stored();
    harness.disk.add_fault(DiskFaultRule {
        operation: "read",
        path: PAGE_FILE.to_string(),
        skip: 0,
        times: 1,
        errno: Errno::IO,
    });
    harness.compact().unwrap().result.unwrap();
    assert_eq!(harness.core.state().keys().revisions(), 12, "nothing could be read");
    harness.pass(Duration::from_secs(5));
    assert_eq!(harness.core.state().keys().revisions(), 12);
    harness.pass(Duration::from_secs(10));
    assert_eq!(harness.core.state().keys().revisions(), 3);
    assert!(harness.alarms().is_empty());
}

#[test]
fn compaction_of_a_corrupt_page_raises_the_alarm_and_is_not_fatal() {
    let mut harness = stored();
    harness.disk.tamper(Path::new(PAGE_FILE), |contents| {
        let first_data = 2 * ringd_storage::limits::pages::PAGE_BYTES as u64;
        contents.write_zeros(first_data, contents.length() - first_data);
    });
    harness.compact().unwrap().result.unwrap();
    harness.pass(Duration::from_secs(20));
    assert_eq!(harness.alarms(), [AlarmType::Corrupt as i32]);
    assert_eq!(harness.core.state().keys().revisions(), 12);
}

/// A member whose WAL keeps some segments for lagging followers.
fn with_spare_segments() -> LogCoreHarness<FaultyDisk> {
    const KEPT: usize = 4;
    let mut boot = small();
    (boot.replica.wal.segment_bytes, boot.replica.wal.max_wals) = (256 << 10, KEPT);
    boot.options.memory.checkpoint_at = 64 << 20;
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
    for key in 0..800 {
        harness.pass(Duration::from_millis(20));
        harness.try_put(key).unwrap();
    }
    // The WAL reaches back to the older of two checkpoints.
    for key in 0..2 {
        harness.try_put(key).unwrap();
        harness.pass(LONG);
    }
    assert_eq!(harness.core.cx.replica.wal().segments().len(), KEPT);
    let offered = harness.core.last_index() - harness.core.node().first_index();
    assert!(offered > 100, "{offered} entries are retained; the default is ten");
    harness
}

/// Segments kept for lagging followers are purged before any write is refused.
#[test]
fn full_disk_purges_segments_retained_for_followers() {
    let mut harness = with_spare_segments();
    let generation = harness.core.pages().root().generation();
    let oldest = harness.core.cx.replica.wal().segments().next().unwrap();
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
    // Write more than the existing WAL segments hold.
    for key in 0..200 {
        harness.try_put(key).unwrap();
    }
    assert!(harness.core.cx.replica.wal().segments().next().unwrap() > oldest);
    assert_eq!(
        harness.core.pages().root().generation(),
        generation,
        "no checkpoint was needed"
    );
}

/// WAL segments kept for lagging followers are also purged to make space for an incoming snapshot.
#[test]
fn incoming_snapshot_purges_spare_wal_segments() {
    let mut harness = with_spare_segments();
    let before = harness.disk.volume().allocated();
    harness.core.handle_peer(TransportEvent::SnapshotStarted, harness.now);
    harness.settle();
    assert!(harness.core.cx.replica.wal().segments().len() <= 2);
    assert!(harness.disk.volume().allocated() + (400 << 10) < before);
}
