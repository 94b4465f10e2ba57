//! The tracker file: a lost end of the WAL is refused, and a crash never is.

use super::*;
use crate::io::disk::Operation;
use crate::io::faulty::Fault;
use crate::wal::{Tracker, TrackerError};

const SNAP: &str = "/snap";

fn check(disk: &mut FaultyDisk) -> Result<Tracker, TrackerError> {
    Tracker::open(disk, Path::new(SNAP), Path::new(DIRECTORY))
}

fn untracked(seed: u64) -> Bench {
    let mut disk = FaultyDisk::new(seed);
    disk.call(Operation::CreateDirectory { path: SNAP.into() }).unwrap();
    disk.set_delay_us(1..400);
    Bench::new(disk, options())
}

fn tracked(seed: u64) -> Bench {
    let mut bench = untracked(seed);
    bench.writer.track(check(&mut bench.disk).unwrap());
    bench
}

/// Restarts as the server does.
fn restart(mut disk: FaultyDisk) -> Bench {
    let tracker = check(&mut disk).unwrap();
    disk.call(Operation::SyncDirectory { path: SNAP.into() }).unwrap();
    let mut writer = reopen(&mut disk, 0).unwrap().writer;
    writer.track(tracker);
    Bench { disk, writer }
}

fn fill(bench: &mut Bench, segments: usize) {
    while bench.writer.segments().len() < segments {
        bench.put(1, bench.writer.last_index() + 1, 5000);
        bench.flush();
    }
}

/// The error of a startup after a power cut and the loss of the last `count` segments.
fn without_last(bench: &Bench, count: usize) -> Option<TrackerError> {
    let mut disk = bench.disk.after_power_cut(1);
    for position in (0..bench.writer.segments().len()).rev().take(count) {
        let path = bench.segment_path(position);
        disk.call(Operation::Remove { path }).unwrap();
    }
    check(&mut disk).err()
}

#[test]
fn crash_at_any_step_is_accepted_and_loss_of_an_acknowledged_batch_is_not() {
    for seed in 0..10 {
        let (mut bench, mut random) = (tracked(seed), Random::new(seed));
        while bench.writer.segments().len() < 5 {
            if bench.writer.is_idle() {
                bench.put(1, bench.writer.last_index() + 1, 5000);
            }
            bench.submit();
            let mut killed = bench.disk.clone();
            killed.kill(random.bits());
            restart(bench.disk.after_power_cut(random.bits()));
            restart(killed.after_power_cut(random.bits()));
            if random.below(20) == 0 {
                bench = restart(killed);
            } else if !bench.step().unwrap().is_empty() {
                assert!(without_last(&bench, 1).is_some(), "seed {seed}");
            }
        }
    }
}

#[test]
fn any_number_of_lost_last_segments_is_refused() {
    let mut bench = tracked(1);
    fill(&mut bench, 3);
    assert!(without_last(&bench, 0).is_none());
    for count in [1, 2] {
        let error = without_last(&bench, count);
        assert!(matches!(error, Some(TrackerError::SegmentMissing { .. })), "{error:?}");
    }
    assert!(matches!(without_last(&bench, 3), Some(TrackerError::NoWal { .. })));
}

#[test]
fn last_segment_truncated_or_zeroed_within_its_head_is_refused() {
    let mut bench = tracked(1);
    fill(&mut bench, 2);
    for kept in 0..56 {
        for length in [kept, SEGMENT] {
            let mut disk = bench.disk.after_power_cut(1);
            disk.tamper(&bench.segment_path(1), |contents| {
                contents.truncate(kept);
                contents.truncate(length);
            });
            let error = check(&mut disk).unwrap_err();
            assert!(matches!(error, TrackerError::HeadDamaged { .. }), "{kept}: {error}");
        }
    }
}

#[test]
fn untracked_last_segment_truncated_within_its_head_is_refused() {
    let mut bench = untracked(1);
    fill(&mut bench, 2);
    for length in 0..200 {
        let mut disk = bench.disk.after_power_cut(1);
        disk.tamper(&bench.segment_path(1), |contents| contents.truncate(length));
        assert!(matches!(reopen(&mut disk, 0), Err(Error::Corrupt { .. })), "{length}");
    }
}

#[test]
fn wal_written_without_the_tracker_opens_and_is_tracked_again() {
    for mut bench in [tracked(1), untracked(1)] {
        fill(&mut bench, 2);
        let mut disk = bench.disk.after_power_cut(1);
        let writer = reopen(&mut disk, 0).unwrap().writer;
        let mut old_release = Bench { disk, writer };
        fill(&mut old_release, 4);
        let mut bench = restart(old_release.disk.after_power_cut(2));
        bench.settle();
        assert!(without_last(&bench, 1).is_some());
    }
}

#[test]
fn full_data_disk_or_removed_tracker_file_does_not_stop_the_wal() {
    let mut bench = tracked(1);
    fill(&mut bench, 2);
    bench.disk.add_fault(Fault {
        operation: "rename",
        path: "last-wal".to_string(),
        skip: 0,
        times: 1,
        errno: libc::ENOSPC,
    });
    fill(&mut bench, 3);
    assert!(without_last(&bench, 1).is_none() && without_last(&bench, 2).is_some());
    bench.settle();
    let names = bench.disk.list(Path::new(SNAP)).unwrap();
    assert_eq!(names.len(), 1);
    let path = Path::new(SNAP).join(&names[0]);
    bench.disk.call(Operation::Remove { path }).unwrap();
    fill(&mut bench, 4);
    assert!(without_last(&bench, 1).is_some());
}
