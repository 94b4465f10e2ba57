//! Freeing the blocks of purged segments in steps.

use super::*;
use crate::wal::housekeeping::{WAL_SHRINK_BYTES, WAL_SHRINK_INTERVAL};
use ringd_disk::faulty::DiskFaultRule;
use rustix::io::Errno;

const STEPS: u64 = 4;
const ENTRY_BYTES: usize = 1 << 20;
const ENTRIES: u64 = 10;

/// A WAL of two large segments, of which the first can be released.
fn two_segments() -> WalWriterFixture {
    let options = Options {
        segment_bytes: STEPS * WAL_SHRINK_BYTES,
        max_wals: 1,
        ..options()
    };
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options);
    harness.put_all(1..=ENTRIES, ENTRY_BYTES);
    harness.settle();
    assert_eq!(harness.writer.segments().len(), 2);
    harness.disk.clear_events();
    harness
}

/// Runs the writer until it has nothing to do. Returns its operations with their lengths, and the time they took.
fn purge(harness: &mut WalWriterFixture) -> (Vec<(&'static str, u64)>, Duration) {
    let began = harness.disk.now();
    harness.submit();
    while harness.writer.in_flight() > 0 || harness.writer.deadline().is_some() {
        harness.step().unwrap();
        harness.submit();
    }
    let events = harness.disk.events().iter();
    let operations = events.map(|event| (event.operation, event.length)).collect();
    (operations, Duration::from_micros(harness.disk.now() - began))
}

#[test]
fn a_segment_shrinks_in_paced_steps_after_its_removal_is_durable() {
    let mut harness = two_segments();
    harness.writer.release_to(ENTRIES, u64::MAX);
    let (operations, took) = purge(&mut harness);
    let mut expected = vec![("open", 0), ("remove", 0), ("sync directory", 0)];
    expected.extend((0..STEPS).rev().map(|steps| ("shrink", steps * WAL_SHRINK_BYTES)));
    expected.push(("close", 0));
    assert_eq!(operations, expected);
    assert!(took >= WAL_SHRINK_INTERVAL * (STEPS as u32 - 1), "{took:?}");
}

#[test]
fn a_full_disk_frees_a_segment_at_once() {
    let mut harness = two_segments();
    harness.writer.release_to(ENTRIES, u64::MAX);
    harness.writer.free_space();
    let (operations, took) = purge(&mut harness);
    assert_eq!(operations, [("remove", 0), ("sync directory", 0)]);
    assert!(took < WAL_SHRINK_INTERVAL, "{took:?}");
}

#[test]
fn a_full_disk_ends_the_pacing_of_a_purge_in_progress() {
    let mut harness = two_segments();
    harness.writer.release_to(ENTRIES, u64::MAX);
    harness.step().unwrap();
    harness.writer.free_space();
    let (operations, took) = purge(&mut harness);
    assert_eq!(operations[3..], [("shrink", 0), ("close", 0)]);
    assert!(took < WAL_SHRINK_INTERVAL, "{took:?}");
}

#[test]
fn a_segment_that_cannot_be_opened_or_shrunk_is_still_purged() {
    for (operation, errno) in [("open", Errno::MFILE), ("shrink", Errno::NOSPC)] {
        let mut harness = two_segments();
        let before = harness.disk.volume().allocated();
        harness.disk.add_fault(DiskFaultRule {
            operation,
            path: ".wal".into(),
            skip: 0,
            times: 100,
            errno,
        });
        harness.writer.release_to(ENTRIES, u64::MAX);
        purge(&mut harness);
        assert!(harness.disk.events().iter().any(|event| event.error.is_some()));
        assert_eq!(before - harness.disk.volume().allocated(), STEPS * WAL_SHRINK_BYTES);
    }
}

#[test]
fn purging_keeps_up_with_a_wal_that_grows_faster_than_the_pace() {
    let mut harness = two_segments();
    for index in ENTRIES + 1..=ENTRIES + 70 {
        harness.put(1, index, ENTRY_BYTES);
        harness.flush();
        harness.writer.release_to(index, u64::MAX);
        let segments = harness.disk.volume().allocated() / (STEPS * WAL_SHRINK_BYTES);
        assert!(segments <= 5, "{segments} segments");
    }
}
