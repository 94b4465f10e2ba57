//! Disk space: running out of it, preallocation, and purging segments.

use super::*;
use crate::wal::segment::SegmentName;
use ringd_disk::faulty::{CompletedDiskOp, DiskFaultRule};
use rustix::io::Errno;

/// A WAL that keeps `max_wals` segments.
fn keeping(max_wals: usize) -> WalWriterFixture {
    WalWriterFixture::new(FaultyDisk::new(1), Options { max_wals, ..options() })
}

#[test]
fn failed_preallocation_is_reported_and_retried_until_space_returns() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    harness.disk.set_capacity(Some(SEGMENT + 8192));
    harness.step().unwrap();
    while !harness.writer.no_space() {
        harness.step().unwrap();
    }
    harness.put(1, 1, 3000);
    harness.flush();
    assert!(harness.writer.no_space(), "the current segment still accepts writes");

    harness.put_all(2..=20, 3000);
    for _ in 0..100 {
        harness.step().unwrap();
    }
    assert!(!harness.writer.is_idle(), "the rest waits for space");
    assert!(
        harness.disk.now() >= 5_000_000,
        "preallocation is retried after a pause"
    );
    let last_written = harness.writer.durable();
    harness.disk.set_capacity(None);
    assert!(harness.flush() > last_written);
    assert!(!harness.writer.no_space());
    harness.disk.power_cut(1);
    assert_eq!(reopen(&mut harness.disk, 0).unwrap().entries.len(), 20);
}

#[test]
fn full_disk_during_zeroing_is_not_fatal() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    harness.disk.clear_events();
    harness.disk.add_fault(DiskFaultRule {
        operation: "write",
        path: "0.tmp".into(),
        skip: 0,
        times: 2,
        errno: Errno::NOSPC,
    });
    harness.disk.add_fault(DiskFaultRule {
        operation: "open",
        path: "0.tmp".into(),
        skip: 0,
        times: 2,
        errno: Errno::DQUOT,
    });
    harness.flush_each(1..=20, 3000);
    assert!(!harness.writer.no_space());
    let errors: Vec<&CompletedDiskOp> = harness
        .disk
        .events()
        .iter()
        .filter(|event| event.error.is_some())
        .collect();
    assert_eq!(errors.len(), 4, "{errors:#?}");
    assert_eq!(reopen(&mut harness.disk, 0).unwrap().entries.len(), 20);
}

#[test]
fn rule_5_only_released_segments_beyond_max_wals_are_purged() {
    let mut harness = keeping(2);
    harness.flush_each(1..=80, 3000);
    harness.settle();
    assert!(harness.writer.segments().len() > 6, "nothing was released");
    let third = harness.writer.segments().nth(2).unwrap();
    harness.writer.release_to(third.first_index, u64::MAX);
    harness.settle();
    assert_eq!(
        harness.writer.segments().next().unwrap().sequence,
        1,
        "the segment before the released index is kept"
    );
    harness.writer.release_to(third.first_index + 1, u64::MAX);
    harness.settle();
    assert_eq!(harness.writer.segments().next(), Some(third));
    assert!(reopen(&mut harness.disk.clone(), third.first_index).is_ok());
    assert!(reopen(&mut harness.disk.clone(), third.first_index - 2).is_err());
    harness.writer.release_to(80, u64::MAX);
    harness.settle();
    assert_eq!(harness.writer.segments().len(), 2);
    let names = harness.disk.list(Path::new(DIRECTORY)).unwrap();
    assert_eq!(names.iter().filter(|name| name.ends_with(".wal")).count(), 2);
}

#[test]
fn segments_are_removed_one_by_one_so_that_no_gap_can_arise() {
    let mut harness = keeping(1);
    harness.flush_each(1..=80, 3000);
    harness.settle();
    harness.disk.set_delay_us(10..200);
    harness.writer.release_to(80, u64::MAX);
    let mut cuts = 0;
    while harness.writer.in_flight() > 0 || cuts < 30 {
        for seed in 0..5 {
            let mut disk = harness.disk.after_power_cut(seed);
            let names: Vec<SegmentName> = disk
                .list(Path::new(DIRECTORY))
                .unwrap()
                .iter()
                .filter_map(|name| SegmentName::parse(name))
                .collect();
            assert!(
                names.windows(2).all(|pair| pair[0].sequence + 1 == pair[1].sequence),
                "{names:?}"
            );
            cuts += 1;
        }
        harness.step().unwrap();
    }
}

#[test]
fn full_disk_purges_released_segments_despite_max_wals() {
    let mut harness = keeping(0);
    harness.flush_each(1..=40, 3000);
    harness.settle();
    harness.writer.release_to(40, u64::MAX);
    harness.settle();
    assert!(harness.writer.segments().len() > 3);
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
    harness.flush_each(41..=80, 3000);
    assert!(harness.writer.segments().next().unwrap().sequence > 0);
}

#[test]
fn segments_for_followers_are_kept_until_the_disk_is_full() {
    let mut harness = keeping(1);
    harness.flush_each(1..=40, 3000);
    harness.settle();
    let wanted = harness.writer.segments().nth(1).unwrap().first_index + 1;
    harness.writer.release_to(40, wanted);
    harness.settle();
    assert_eq!(harness.writer.segments().next().unwrap().sequence, 1);
    assert!(harness.writer.segments().len() > 2);
    assert!(harness.writer.read_back(wanted, u64::MAX).is_some());
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
    harness.flush_each(41..=50, 3000);
    assert!(harness.writer.segments().next().unwrap().first_index > wanted);
}

#[test]
fn a_fast_log_is_trimmed_as_fast_as_it_grows() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    for index in 1..=400 {
        harness.put(1, index, 3000);
        harness.flush();
        harness.writer.release_to(index, u64::MAX);
    }
    assert!(harness.writer.segments().next().unwrap().sequence > 30);
    let taken = harness.disk.volume().allocated() / SEGMENT;
    assert!(taken <= 8, "{taken} segments");
}

/// Fills three segments with batches of `length` bytes, checking recovery from power loss on the way. Returns the bytes
/// zeroed by preallocation per byte of WAL.
fn preallocation_zeros_ratio(length: usize, fault: Option<DiskFaultRule>) -> f64 {
    let options = Options {
        segment_bytes: 4 << 20,
        ..options()
    };
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options.clone());
    fault.into_iter().for_each(|fault| harness.disk.add_fault(fault));
    harness.disk.clear_events();
    let count = 3 * options.segment_bytes / length as u64;
    for index in 1..=count {
        harness.put(1, index, length);
        harness.flush();
        if index % (count / 5) == 0 {
            let mut disk = harness.disk.after_power_cut(index);
            let recovered = recover(&mut disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
            assert_eq!(recovered.entries.last(), Some(&entry(1, index, length)));
        }
    }
    let events = harness.disk.events().iter();
    let zeros = events.filter(|event| event.operation == "write" && !event.durable);
    zeros.map(|event| event.length).sum::<u64>() as f64 / harness.writer.written_bytes() as f64
}

#[test]
fn rule_4_large_batches_skip_zeroing_if_fallocate_is_supported() {
    let unsupported = DiskFaultRule {
        operation: "allocate",
        path: ".tmp".into(),
        skip: 0,
        times: 100,
        errno: Errno::OPNOTSUPP,
    };
    assert!(preallocation_zeros_ratio(300_000, None) < 0.3);
    assert!(preallocation_zeros_ratio(300_000, Some(unsupported)) > 0.9);
    assert!(preallocation_zeros_ratio(10_000, None) < 0.3);
    assert!(preallocation_zeros_ratio(1_500, None) > 0.9);
}

/// A WAL with one entry, whose second entry of `length` bytes exceeds a segment and the free space.
fn blocked_by_large_entry(seed: u64, options: &Options, length: usize) -> WalWriterFixture {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options.clone());
    harness.flush_each(1..=1, 100);
    harness.settle();
    let allocated = harness.disk.volume().allocated();
    harness.disk.set_capacity(Some(allocated + length as u64 / 2));
    harness.put(1, 2, length);
    harness.put(1, 3, 100);
    for _ in 0..200 + seed {
        assert!(harness.step().unwrap().is_empty());
    }
    assert!(harness.writer.no_space());
    harness
}

#[test]
fn rule_8_batch_that_exceeds_a_segment_waits_for_space() {
    // The second segment size is for a follower whose --max-request-bytes is below the leader's.
    for segment_bytes in [SEGMENT, 8 << 20] {
        let step = SEGMENT;
        let length = 4 << 20;
        let options = Options {
            segment_bytes,
            capacity: crate::wal::CapacityBounds {
                step,
                idle: 0,
                max: step,
            },
            entry_bytes_max: 100,
            ..options()
        };
        for seed in 0..10 {
            let recovered = |harness: &mut WalWriterFixture| {
                harness.disk.power_cut(seed);
                let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0);
                recovered.unwrap().entries
            };
            let mut harness = blocked_by_large_entry(seed, &options, length);
            assert_eq!(recovered(&mut harness), [entry(1, 1, 100)]);

            let mut harness = blocked_by_large_entry(seed, &options, length);
            let is_blocked = |_: &u32| harness.step().is_ok() && harness.writer.is_blocked();
            assert!((0..10).filter(is_blocked).count() > 0);
            harness.disk.set_capacity(None);
            harness.flush();
            harness.settle();
            assert!(!harness.writer.no_space());
            assert!(recovered(&mut harness) == [entry(1, 1, 100), entry(1, 2, length), entry(1, 3, 100)]);
        }
    }
}
