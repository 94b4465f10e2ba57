//! The capacity of segments follows the load, the disk's latency and its free space.

use super::*;
use crate::wal::CapacityBounds;

const STEP: u64 = 32 << 10;
const LENGTH: u64 = 8 * STEP;
const ENTRY_BYTES: usize = 4000;

fn growing() -> Options {
    Options {
        segment_bytes: LENGTH,
        capacity: CapacityBounds {
            step: STEP,
            idle: 0,
            max: u64::MAX,
        },
        entry_bytes_max: ENTRY_BYTES,
        max_wals: 1,
        reuses_preallocated: true,
        ..options()
    }
}

fn start(options: Options) -> WalWriterFixture {
    let mut wal = WalWriterFixture::new(FaultyDisk::new(1), options);
    wal.settle();
    wal
}

/// Writes and releases `count` entries. Returns the disk space that the WAL takes afterwards.
fn write(wal: &mut WalWriterFixture, count: u64) -> u64 {
    for _ in 0..count {
        let index = wal.writer.last_index() + 1;
        wal.flush_each(index..=index, ENTRY_BYTES);
        wal.writer.release_to(index, index);
    }
    wal.writer.free_space();
    wal.settle();
    wal.disk.volume().allocated()
}

fn restart(mut wal: WalWriterFixture, options: Options) -> WalWriterFixture {
    let last = wal.writer.last_index();
    wal.disk.power_cut(1);
    wal.writer = recover(&mut wal.disk, Path::new(DIRECTORY), options, last - 1, 0)
        .unwrap()
        .writer;
    assert_eq!(wal.writer.last_index(), last);
    wal.settle();
    wal
}

#[test]
fn capacity_grows_under_load_up_to_its_bound_and_shrinks_afterwards() {
    for max in [LENGTH, LENGTH / 2] {
        let mut options = growing();
        options.capacity.max = max;
        let mut wal = start(options);
        assert_eq!(write(&mut wal, 2), 2 * STEP);
        assert_eq!(write(&mut wal, 1000), 2 * max);
        wal.disk.set_now(wal.disk.now() + 100_000_000);
        wal.settle();
        assert_eq!(write(&mut wal, 2), 2 * STEP);
    }
}

#[test]
fn entries_are_read_back_to_the_end_of_small_segments() {
    let mut options = growing();
    options.capacity.max = STEP;
    let mut wal = start(options);
    wal.flush_each(1..=40, ENTRY_BYTES);
    assert!(wal.writer.segments().len() > 3);
    let entries = super::format::read_back(&mut wal, 1);
    assert!(entries.iter().map(|entry| entry.index).eq(1..=40));
}

#[test]
fn slow_disk_extends_its_segment_instead_of_rotating() {
    let mut wal = start(growing());
    wal.disk.set_delay_us(50_000..60_000);
    wal.flush_each(1..=50, ENTRY_BYTES);
    assert_eq!(wal.writer.segments().len(), 1);
}

#[test]
fn nearly_full_disk_gets_small_segments_instead_of_a_shortage() {
    let mut wal = start(growing());
    write(&mut wal, 1000);
    wal.disk.set_capacity(Some(2 * LENGTH + STEP));
    let mut index = wal.writer.last_index();
    while wal.writer.segments().len() == 1 {
        index += 1;
        wal.flush_each(index..=index, ENTRY_BYTES);
    }
    wal.settle();
    assert!(!wal.writer.no_space());
    assert_eq!(wal.disk.volume().allocated(), 2 * LENGTH + STEP);
}

#[test]
fn restart_on_a_full_disk_writes_into_no_hole() {
    let mut wal = start(growing());
    let allocated = write(&mut wal, 3);
    wal.disk.set_capacity(Some(allocated));
    let mut wal = restart(wal, growing());
    assert_eq!(write(&mut wal, 30), allocated);
}

/// Older releases preallocate every segment in full, and refuse a last one that is shorter.
#[test]
fn full_and_partial_preallocation_continue_each_other() {
    let mut wal = start(growing());
    write(&mut wal, 20);
    let full = Options {
        capacity: CapacityBounds::FULL,
        ..growing()
    };
    let mut wal = restart(wal, full);
    assert_eq!(write(&mut wal, 100), 2 * LENGTH);
    let mut wal = restart(wal, growing());
    assert_eq!(write(&mut wal, 10), 2 * STEP);
}
