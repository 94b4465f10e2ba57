//! A log core whose disk is full, or whose page file may not grow: writes are refused, what makes room goes on, and
//! writes are taken again by themselves. And one whose pages can't be read.

use super::*;
use crate::io::faulty::{Fault, FaultyDisk};
use crate::limits::CHECKPOINT_INTERVAL;
use crate::peers::messages::FromPeers;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmRequest, AlarmType};
use std::path::Path;

const PAGE_FILE: &str = "/data/member/snap/db.ringd";
const VALUE_BYTES: usize = 4000;
/// More keys than fit into what the tests leave of the disk.
const KEYS: usize = 20_000;
/// Within this time writes are taken again once there is room.
const SOON: Duration = Duration::from_secs(20);
const QUOTA_BYTES: u64 = 4 << 20;
/// Long enough for everything that is done from time to time.
const LONG: Duration = Duration::from_secs(100);

fn small() -> Boot {
    let mut boot = boot();
    (boot.options.memory.checkpoint_at, boot.options.memory.window) = (256 << 10, 256 << 10);
    boot.pages.reserve_pages = 160;
    boot.replica.wal.segment_bytes = 64 << 20;
    boot
}

impl Harness<FaultyDisk> {
    pub(super) fn request(&mut self, request: InternalRaftRequest, quota_bytes: usize) -> Result<Outcome, Dropped> {
        self.next_token += 1;
        let (wanted, payload) = (self.next_token, request.encode_to_vec().into());
        let propose = Request::Propose {
            token: wanted,
            id: wanted,
            payload,
            quota_bytes,
        };
        self.core.handle(0, propose, self.now);
        let answered = self.settle().into_iter().find_map(|reply| match reply {
            Reply::Applied { token, outcome, .. } if token == wanted => Some(Ok(outcome)),
            Reply::Dropped { token, reason } if token == wanted => Some(Err(reason)),
            _ => None,
        });
        answered.expect("an answer")
    }

    fn try_put(&mut self, key: usize) -> Result<Outcome, Dropped> {
        let put = PutRequest {
            key: format!("key {key:06}").into(),
            value: vec![key as u8; VALUE_BYTES].into(),
            ..Default::default()
        };
        let request = InternalRaftRequest {
            put: Some(put),
            ..Default::default()
        };
        self.request(request, VALUE_BYTES)
    }

    /// Puts new keys until one is refused; the first key that is not there.
    fn fill(&mut self, from: usize) -> usize {
        let refused = (from..KEYS).find(|&key| {
            self.pass(Duration::from_millis(20));
            match self.try_put(key) {
                Ok(outcome) => outcome.result.is_err(),
                Err(reason) => reason == Dropped::NoSpace,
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
            .expect("as usual");
    }

    /// Checkpoints made while so much time passes.
    fn checkpoints_in(&mut self, time: Duration) -> u64 {
        let (before, until) = (self.core.pages().root().generation(), self.now + time);
        while self.now < until {
            self.pass(TICK);
        }
        self.core.pages().root().generation() - before
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now += time;
        self.settle();
    }

    /// Lets time pass until a put is taken.
    pub(super) fn await_space(&mut self, key: usize) {
        let until = self.now + SOON;
        while !self.try_put(key).is_ok_and(|outcome| outcome.result.is_ok()) {
            let store = self.core.pages();
            assert!(
                self.now < until,
                "writes are still refused: {} of {} bytes in use, room: {}, log full: {}",
                store.size_in_use(),
                store.size(),
                store.has_room(),
                self.core.replica.wal().no_space()
            );
            self.pass(Duration::from_millis(100));
        }
    }

    fn delete(&mut self, from: usize, to: usize) {
        let delete_range = Some(DeleteRangeRequest {
            key: format!("key {from:06}").into(),
            range_end: format!("key {to:06}").into(),
            ..Default::default()
        });
        let request = InternalRaftRequest {
            delete_range,
            ..Default::default()
        };
        let outcome = self.request(request, 0).expect("deletes go on");
        assert!(
            matches!(outcome.result, Ok(ApplyResponse::Delete(ref delete)) if delete.deleted == (to - from) as i64)
        );
    }

    pub(super) fn compact(&mut self) -> Result<Outcome, Dropped> {
        let compaction = Some(CompactionRequest {
            revision: self.core.state().readable().revision,
            physical: false,
        });
        let request = InternalRaftRequest {
            compaction,
            ..Default::default()
        };
        self.request(request, 0)
    }

    fn renew(&mut self, id: i64) -> bool {
        self.core.handle(0, Request::Renew { token: 0, id }, self.now);
        let renewed = |reply: &Reply| matches!(reply, Reply::Renewed { ttl_s: Some(100), .. });
        self.settle().iter().any(renewed)
    }

    fn alarms(&self) -> Vec<i32> {
        let alarms = self.core.state().alarms().list(AlarmType::None as i32);
        alarms.iter().map(|alarm| alarm.alarm).collect()
    }
}

/// Everything but writes goes on without room; deletes and a compaction make some, and it is used. Gives what was said
/// of it.
fn fill_and_recover(harness: &mut Harness<FaultyDisk>) -> (usize, String) {
    let grant = LeaseGrantRequest { ttl: 100, id: 5 };
    harness.apply(InternalRaftRequest {
        lease_grant: Some(grant),
        ..Default::default()
    });
    let full_at = harness.fill(0);
    assert!(full_at > 300, "refused after {full_at}");
    for _ in 0..5 {
        harness.pass(Duration::from_secs(5));
        assert_eq!(
            harness.try_put(KEYS).err(),
            Some(Dropped::NoSpace),
            "there is no room yet"
        );
        assert!(harness.renew(5), "leases are kept alive");
    }
    let shortage = harness
        .core
        .space
        .shortage()
        .cloned()
        .expect("it is said why writes are refused");
    assert!(harness.alarms().is_empty(), "a full disk passes; the alarm would stay");
    assert!(
        harness.revision_of(&format!("key {:06}", full_at - 1)).is_some(),
        "reads go on"
    );
    harness.delete(0, full_at - 10);
    harness.compact().expect("compactions go on").result.expect("as usual");
    harness.await_space(0);
    assert_eq!(harness.core.space.shortage(), None);
    harness.delete(0, 1);
    (full_at, shortage)
}

#[test]
fn a_full_disk_refuses_writes_until_a_compaction_makes_room() {
    let mut disk = FaultyDisk::new(1);
    disk.set_capacity(None);
    let mut harness = Harness::start(disk, small());
    // So that both segments of the log are there, and the page file's reserve.
    harness.pass(Duration::from_secs(100));
    harness.pass(Duration::from_secs(100));
    let capacity = harness.disk.volume().allocated() + (8 << 20);
    harness.disk.set_capacity(Some(capacity));
    let (full_at, shortage) = fill_and_recover(&mut harness);
    assert!(shortage.starts_with("the file system of /data/member/"), "{shortage}");
    // Room that others leave is found, too.
    let again = harness.fill(KEYS / 2);
    harness.pass(Duration::from_secs(30));
    assert_eq!(harness.try_put(KEYS).err(), Some(Dropped::NoSpace));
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
    assert!(harness.disk.violations().is_empty(), "nothing failed was tried again");
}

#[test]
fn a_page_file_at_its_limit_refuses_writes_until_a_compaction_makes_room() {
    let mut boot = small();
    boot.pages.limit_bytes = 8 << 20;
    let mut harness = Harness::start(FaultyDisk::new(2), boot);
    let (_, shortage) = fill_and_recover(&mut harness);
    assert!(shortage.contains("the page file has reached its limit"), "{shortage}");
    assert!(harness.core.pages().size() <= 8 << 20);
}

/// A quota that is used up: the alarm is raised.
fn full_by_quota() -> (Harness<FaultyDisk>, usize) {
    let mut boot = small();
    boot.options.quota_bytes = Some(QUOTA_BYTES);
    let mut harness = Harness::start(FaultyDisk::new(4), boot);
    let full_at = harness.fill(0);
    let bytes = (full_at * VALUE_BYTES) as u64;
    assert!(
        bytes > QUOTA_BYTES / 2,
        "the reserve takes nothing from the quota: {bytes}"
    );
    assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
    (harness, full_at)
}

/// As with etcd after compacting, defragmenting and disarming: nothing has to be disarmed again, and nobody waits for
/// the next checkpoint by the clock.
#[test]
fn a_full_quota_is_left_soon_after_a_compaction() {
    let (mut harness, full_at) = full_by_quota();
    // What stays lies at the file's end.
    harness.delete(0, full_at / 2);
    harness.compact().expect("compactions go on").result.expect("as usual");
    harness.disarm();
    let freed_at = harness.now;
    while harness.try_put(KEYS).is_err() {
        assert!(harness.alarms().is_empty(), "room is on its way");
        assert!(
            harness.now < freed_at + CHECKPOINT_INTERVAL / 10,
            "{} bytes",
            harness.core.pages().size()
        );
        harness.pass(TICK);
    }
    assert!(harness.alarms().is_empty());
    // It is well below the quota before long, and then the page store is left alone.
    harness.checkpoints_in(LONG);
    assert!(harness.core.pages().size() < QUOTA_BYTES * 7 / 8);
    assert_eq!(harness.checkpoints_in(LONG), 0);
}

/// Nobody has to be there when a quota was full and is not any more: the alarm goes as it came. By hand it stays.
#[test]
fn an_alarm_goes_when_there_is_room_again() {
    let (mut harness, mut end) = full_by_quota();
    let mut start = 0;
    for _ in 0..3 {
        harness.delete(start, end);
        harness.compact().expect("compactions go on").result.expect("as usual");
        harness.await_space(end);
        assert!(harness.alarms().is_empty());
        start = end;
        end = harness.fill(start + 1);
        assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
    }
    let mut boot = small();
    boot.options.quota_bytes = Some(QUOTA_BYTES);
    let mut harness = Harness::start(FaultyDisk::new(4), boot);
    let by_hand = crate::log_core::storage::space::alarm(AlarmType::Nospace, 7);
    harness
        .request(by_hand, 0)
        .expect("an answer")
        .result
        .expect("as usual");
    harness.pass(LONG);
    assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
}

/// Where nothing can come back nothing is written for it.
#[test]
fn a_quota_full_of_what_is_needed_costs_no_checkpoints() {
    let (mut harness, _) = full_by_quota();
    harness.pass(LONG);
    harness.pass(LONG);
    assert_eq!(harness.checkpoints_in(LONG), 0);
}

/// What can go and is held by a reader is tried for less and less often, and the alarm is raised all the same.
#[test]
fn a_quota_full_of_what_readers_hold_costs_few_checkpoints() {
    let (mut harness, full_at) = full_by_quota();
    let held = harness.core.state().index().clone().pin().view().clone();
    harness.delete(0, full_at);
    harness.compact().expect("compactions go on").result.expect("as usual");
    harness.disarm();
    let made = harness.checkpoints_in(LONG);
    assert!((1..=20).contains(&made), "{made} checkpoints");
    assert_eq!(harness.try_put(KEYS).err(), Some(Dropped::NoSpace));
    assert_eq!(harness.alarms(), [AlarmType::Nospace as i32]);
    drop(held);
    harness.pass(LONG);
    harness.disarm();
    harness.await_space(KEYS);
}

/// Keys that only the page store has any more, with history to be compacted.
fn stored() -> Harness<FaultyDisk> {
    let mut harness = Harness::start(FaultyDisk::new(3), small());
    for key in 0..400 {
        harness.try_put(key % 100).expect("room");
    }
    harness.pass(Duration::from_secs(40));
    let mut harness = harness.restart(small());
    harness.pass(Duration::from_secs(40));
    harness
}

#[test]
fn a_compaction_that_cannot_read_a_page_is_tried_again_and_raises_no_alarm() {
    let mut harness = stored();
    harness.disk.add_fault(Fault {
        operation: "read",
        path: PAGE_FILE.to_string(),
        skip: 0,
        times: 1,
        errno: libc::EIO,
    });
    harness.compact().unwrap().result.unwrap();
    assert_eq!(harness.core.state().keys().revisions(), 400, "nothing could be read");
    harness.pass(Duration::from_secs(5));
    assert_eq!(harness.core.state().keys().revisions(), 400);
    harness.pass(Duration::from_secs(10));
    assert_eq!(harness.core.state().keys().revisions(), 100);
    assert!(harness.alarms().is_empty());
}

#[test]
fn a_compaction_that_meets_a_damaged_page_raises_the_alarm_and_goes_on() {
    let mut harness = stored();
    harness.disk.tamper(Path::new(PAGE_FILE), |contents| {
        let first_data = 2 * crate::limits::pages::PAGE_BYTES as u64;
        contents.write_zeros(first_data, contents.length() - first_data);
    });
    harness.compact().unwrap().result.unwrap();
    harness.pass(Duration::from_secs(20));
    assert_eq!(harness.alarms(), [AlarmType::Corrupt as i32]);
    assert_eq!(harness.core.state().keys().revisions(), 400);
}

/// A member whose log keeps some segments for others who might lag.
fn with_spare_segments() -> Harness<FaultyDisk> {
    const KEPT: usize = 4;
    let mut boot = small();
    (boot.replica.wal.segment_bytes, boot.replica.wal.max_wals) = (256 << 10, KEPT);
    boot.options.memory.checkpoint_at = 64 << 20;
    let mut harness = Harness::start(FaultyDisk::new(1), boot);
    for key in 0..800 {
        harness.pass(Duration::from_millis(20));
        harness.try_put(key).unwrap();
    }
    // The log reaches back to the older of two checkpoints.
    for key in 0..2 {
        harness.try_put(key).unwrap();
        harness.pass(LONG);
    }
    assert_eq!(harness.core.replica.wal().segments().len(), KEPT);
    let offered = harness.core.last_index() - harness.core.node().first_index();
    assert!(
        offered > 100,
        "{offered} entries are there for who lags, ten without a reason"
    );
    harness
}

/// What the log holds for others who might lag is no reason to refuse writes.
#[test]
fn a_full_disk_gets_back_what_the_log_keeps_for_others() {
    let mut harness = with_spare_segments();
    let generation = harness.core.pages().root().generation();
    let oldest = harness.core.replica.wal().segments().next().unwrap();
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
    // More than the segments hold that are there.
    for key in 0..200 {
        harness.try_put(key).unwrap();
    }
    assert!(harness.core.replica.wal().segments().next().unwrap() > oldest);
    assert_eq!(
        harness.core.pages().root().generation(),
        generation,
        "no checkpoint was needed"
    );
}

/// Nor a reason not to take the snapshot that its member needs.
#[test]
fn a_snapshot_that_comes_finds_the_room_that_the_log_can_spare() {
    let mut harness = with_spare_segments();
    let before = harness.disk.volume().allocated();
    harness.core.handle_peer(FromPeers::SnapshotStarted, harness.now);
    harness.settle();
    assert!(harness.core.replica.wal().segments().len() <= 2);
    assert!(harness.disk.volume().allocated() + (400 << 10) < before);
}
