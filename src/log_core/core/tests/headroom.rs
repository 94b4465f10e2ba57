//! Disk use follows the load, and every accepted write can be stored whenever the disk fills up.

use super::*;
use crate::space::disk_limits::DiskLimits;
use ringd_disk::faulty::FaultyDisk;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 200 << 10;

fn options(headroom_max: u64) -> BootOptions {
    let mut boot = boot();
    let segments = wal::CapacityBounds {
        step: MIB,
        idle: 0,
        max: u64::MAX,
    };
    boot.replica.wal.capacity = segments;
    boot.replica.wal.max_wals = 1;
    boot.pages.reserve_pages = 256;
    boot.options.catchup_entries = 5000;
    boot.options.disk = Some(DiskLimits {
        segments,
        reserve_min: 2 * MIB,
        reserve_max: 80 * MIB,
        headroom_max,
        checkpoint_at: u64::MAX,
        catchup_max: Some(u64::MAX),
        spare_max: u64::MAX,
    });
    boot
}

fn start_member(headroom_max: u64) -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), options(headroom_max));
    harness.pass(Duration::from_secs(40));
    harness
}

/// Puts until `count` values are accepted or one is refused. Returns how many were accepted.
fn put_values(harness: &mut LogCoreHarness<FaultyDisk>, count: usize) -> usize {
    let put = || put_entry(put_request("key", vec![b'v'; VALUE_BYTES]));
    (0..count)
        .take_while(|_| harness.request(put(), VALUE_BYTES).is_ok())
        .count()
}

#[test]
fn single_member_gives_back_headroom_and_wal_after_a_burst() {
    let mut harness = start_member(u64::MAX);
    assert_eq!(put_values(&mut harness, 75), 75);
    assert!(harness.core.pages().headroom_bytes() > Some(30 * MIB));
    (0..40).for_each(|_| harness.pass(TICK));
    assert!(harness.core.pages().headroom_bytes() < Some(4 * MIB));
    assert_eq!(harness.core.cx.replica.wal().segments().len(), 1);
}

#[test]
fn disk_that_fills_during_a_burst_stores_every_accepted_write_and_recovers() {
    for (headroom_max, before) in [(u64::MAX, 30), (u64::MAX, 70), (2 * MIB, 70), (0, 40)] {
        let mut harness = start_member(headroom_max);
        assert_eq!(put_values(&mut harness, before), before);
        for _ in 0..3 {
            let allocated = harness.disk.volume().allocated();
            harness.disk.set_capacity(Some(allocated));
            assert!(put_values(&mut harness, 1000) < 1000);
            (0..50).for_each(|_| harness.pass(TICK));
            assert!(
                harness.core.storage.checkpoints().covers(harness.core.state()),
                "{headroom_max}, {before}"
            );
        }
        harness.compact().unwrap().result.unwrap();
        (0..60).for_each(|_| harness.pass(Duration::from_secs(1)));
        assert_eq!(put_values(&mut harness, 1), 1, "{headroom_max}, {before}");
    }
}

fn fill_disk(harness: &mut LogCoreHarness<FaultyDisk>) {
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
}

fn put_small(harness: &mut LogCoreHarness<FaultyDisk>) -> bool {
    harness
        .request(put_entry(put_request("key", vec![b'v'; 2000])), 2000)
        .is_ok()
}

/// A member on a full disk that has just begun its last preallocated segment, with space left in its page file.
fn member_without_a_next_segment() -> LogCoreHarness<FaultyDisk> {
    let mut harness = start_member(u64::MAX);
    harness.pass(Duration::from_secs(40));
    fill_disk(&mut harness);
    for _ in 0..1000 {
        harness.request(delete_entry("x".repeat(20_000), ""), 0).unwrap();
        if harness.core.cx.replica.wal().no_space() {
            return harness;
        }
    }
    panic!("the WAL never ran out of space");
}

#[test]
fn light_writes_continue_on_a_full_disk_while_checkpoints_free_the_previous_segment() {
    let mut harness = member_without_a_next_segment();
    for number in 0..100 {
        assert!(put_small(&mut harness), "put {number} was refused");
        assert_eq!(harness.core.storage.space().shortage(), None);
        harness.pass(TICK);
    }
    assert!(!harness.core.cx.replica.wal().no_space());
}

#[test]
fn heavy_writes_without_a_next_segment_leave_space_for_a_deletion_a_compaction_and_a_restart() {
    let mut harness = member_without_a_next_segment();
    let accepted = put_values(&mut harness, 100);
    assert!((1..=4).contains(&accepted), "{accepted} values in 2 MiB of headroom");
    assert!(harness.core.storage.space().shortage().is_some());
    assert!(!put_small(&mut harness), "the refusal lasts until there is a segment");
    harness.request(delete_entry("key", ""), 0).unwrap().result.unwrap();
    harness.compact().unwrap().result.unwrap();
    fill_disk(&mut harness);
    harness.disk.kill(1);
    let mut harness = harness.restart(options(u64::MAX));
    assert_eq!(harness.core.state().readable().compact_revision, accepted as i64 + 2);
    harness.await_space(0);
}

#[test]
fn idle_member_reports_a_full_disk_if_the_previous_segment_is_not_freed_in_time() {
    let mut harness = member_without_a_next_segment();
    harness.is_stalled = true;
    harness.pass(TICK);
    assert_eq!(harness.core.storage.space().shortage(), None);
    harness.pass(Duration::from_secs(5));
    assert!(harness.core.storage.space().shortage().is_some());
}
