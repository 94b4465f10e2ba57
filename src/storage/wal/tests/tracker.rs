//! Tests of the file that tracks the newest segment: startup refuses a WAL whose end is lost, but never after a crash.

use super::*;
use crate::wal::{IncompleteWalError, NewestSegmentFile, StoredTerm};
use ringd_disk::disk::Operation;
use ringd_disk::faulty::DiskFaultRule;
use rustix::io::Errno;

const SNAP: &str = "/snap";

fn check(disk: &mut FaultyDisk) -> Result<NewestSegmentFile, IncompleteWalError> {
    NewestSegmentFile::open(disk, Path::new(SNAP), Path::new(DIRECTORY))
}

fn untracked(seed: u64) -> WalWriterFixture {
    let mut disk = FaultyDisk::new(seed);
    disk.call(Operation::CreateDirectory { path: SNAP.into() }).unwrap();
    disk.set_delay_us(1..400);
    WalWriterFixture::new(disk, options())
}

fn tracked(seed: u64) -> WalWriterFixture {
    let mut harness = untracked(seed);
    harness.writer.track(check(&mut harness.disk).unwrap());
    harness
}

/// Restarts the WAL as the server does, with the check for lost segments.
fn restart(mut disk: FaultyDisk) -> WalWriterFixture {
    let tracker = check(&mut disk).unwrap();
    disk.call(Operation::SyncDirectory { path: SNAP.into() }).unwrap();
    let mut writer = reopen(&mut disk, 0).unwrap().writer;
    writer.track(tracker);
    WalWriterFixture { disk, writer }
}

fn fill(harness: &mut WalWriterFixture, segments: usize) {
    while harness.writer.segments().len() < segments {
        harness.put(1, harness.writer.last_index() + 1, 5000);
        harness.flush();
    }
}

/// The error of a startup after a power cut and the loss of the last `count` segments.
fn without_last(harness: &WalWriterFixture, count: usize) -> Option<IncompleteWalError> {
    let mut disk = harness.disk.after_power_cut(1);
    for position in (0..harness.writer.segments().len()).rev().take(count) {
        let path = harness.segment_path(position);
        disk.call(Operation::Remove { path }).unwrap();
    }
    check(&mut disk).err()
}

#[test]
fn crash_at_any_step_is_accepted_and_loss_of_an_acknowledged_batch_is_not() {
    for seed in 0..10 {
        let mut harness = tracked(seed);
        let mut random = SeededRng::new(seed);
        while harness.writer.segments().len() < 5 {
            if harness.writer.is_idle() {
                harness.put(1, harness.writer.last_index() + 1, 5000);
            }
            harness.submit();
            let mut killed = harness.disk.clone();
            killed.kill(random.bits());
            restart(harness.disk.after_power_cut(random.bits()));
            restart(killed.after_power_cut(random.bits()));
            if random.below(20) == 0 {
                harness = restart(killed);
            } else if !harness.step().unwrap().is_empty() {
                assert!(without_last(&harness, 1).is_some(), "seed {seed}");
            }
        }
    }
}

#[test]
fn any_number_of_lost_last_segments_is_refused() {
    let mut harness = tracked(1);
    fill(&mut harness, 3);
    assert!(without_last(&harness, 0).is_none());
    for count in [1, 2] {
        let error = without_last(&harness, count);
        assert!(
            matches!(error, Some(IncompleteWalError::SegmentMissing { .. })),
            "{error:?}"
        );
    }
    assert!(matches!(
        without_last(&harness, 3),
        Some(IncompleteWalError::NoWal { .. })
    ));
}

#[test]
fn last_segment_truncated_or_zeroed_within_its_head_is_refused() {
    let mut harness = tracked(1);
    fill(&mut harness, 2);
    for kept in 0..56 {
        for length in [kept, SEGMENT] {
            let mut disk = harness.disk.after_power_cut(1);
            disk.tamper(&harness.segment_path(1), |contents| {
                contents.truncate(kept);
                contents.truncate(length);
            });
            let error = check(&mut disk).unwrap_err();
            assert!(
                matches!(error, IncompleteWalError::HeadCorrupt { .. }),
                "{kept}: {error}"
            );
        }
    }
}

#[test]
fn untracked_last_segment_truncated_within_its_head_is_refused() {
    let mut harness = untracked(1);
    fill(&mut harness, 2);
    for length in 0..200 {
        let mut disk = harness.disk.after_power_cut(1);
        disk.tamper(&harness.segment_path(1), |contents| contents.truncate(length));
        assert!(matches!(reopen(&mut disk, 0), Err(Error::Corrupt { .. })), "{length}");
    }
}

#[test]
fn wal_written_without_the_tracker_opens_and_is_tracked_again() {
    for mut harness in [tracked(1), untracked(1)] {
        fill(&mut harness, 2);
        let mut disk = harness.disk.after_power_cut(1);
        let writer = reopen(&mut disk, 0).unwrap().writer;
        let mut old_release = WalWriterFixture { disk, writer };
        fill(&mut old_release, 4);
        let mut harness = restart(old_release.disk.after_power_cut(2));
        harness.settle();
        assert!(without_last(&harness, 1).is_some());
    }
}

#[test]
fn full_data_disk_or_removed_tracker_file_does_not_stop_the_wal() {
    let mut harness = tracked(1);
    fill(&mut harness, 2);
    harness.disk.add_fault(DiskFaultRule {
        operation: "rename",
        path: "last-wal".to_string(),
        skip: 0,
        times: 1,
        errno: Errno::NOSPC,
    });
    fill(&mut harness, 3);
    assert!(without_last(&harness, 1).is_none() && without_last(&harness, 2).is_some());
    harness.settle();
    let names = harness.disk.list(Path::new(SNAP)).unwrap();
    assert_eq!(names.len(), 1);
    let path = Path::new(SNAP).join(&names[0]);
    harness.disk.call(Operation::Remove { path }).unwrap();
    fill(&mut harness, 4);
    assert!(without_last(&harness, 1).is_some());
}

#[test]
fn rule_40_term_is_recorded_within_one_sync_and_not_reported_before() {
    const SYNC_US: u64 = 500_000;
    let mut harness = tracked(1);
    harness.settle();
    harness.disk.set_sync_delay_us(SYNC_US);
    let began_us = harness.disk.now();
    harness.writer.append([], Some(&state(2, 0)));
    while !harness.writer.is_idle() {
        assert!(!harness.writer.has_recorded_term(2) || harness.disk.now() >= began_us + SYNC_US);
        harness.step().unwrap();
    }
    assert!(harness.writer.has_recorded_term(2));
    assert!(harness.disk.now() < began_us + 2 * SYNC_US);
}

#[test]
fn rule_40_term_file_has_each_durable_term_after_any_power_cut() {
    let mut harness = tracked(1);
    for term in 2..5 {
        harness.writer.append([], Some(&state(term, 0)));
        harness.flush();
        for seed in 0..8 {
            let mut disk = harness.disk.after_power_cut(seed);
            let stored = StoredTerm::read(&mut disk, Path::new(DIRECTORY)).unwrap().unwrap();
            assert_eq!(stored.term, term);
            assert!(stored.file_name().ends_with(".tmp"));
        }
    }
}
