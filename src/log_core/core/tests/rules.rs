//! Safety rules 6 and 8: the WAL reaches back to the older meta page, and readers can't pin unlimited space.

use super::*;
use ringd_disk::faulty::FaultyDisk;
use ringd_storage::limits::pages::PAGE_BYTES;
use std::ops::Range;
use std::path::Path;

pub(super) const PAGE_FILE: &str = "/data/member/snap/db";
const FIRST_SEGMENT: &str = "/data/member/wal/0000000000000000-0000000000000000.wal";
const PUTS: i64 = 600;

/// Options for frequent checkpoints and minimal WAL retention.
pub(super) fn frugal() -> BootOptions {
    let mut boot = boot();
    (boot.options.memory.checkpoint_at, boot.options.memory.window) = (64 << 10, 64 << 10);
    (boot.options.catchup_entries, boot.replica.catchup_entries) = (0, 0);
    (boot.replica.wal.segment_bytes, boot.replica.wal.max_wals) = (256 << 10, 1);
    boot
}

/// Puts 4000-byte values one at a time, leaving time for checkpoints.
pub(super) fn put_all(harness: &mut LogCoreHarness<FaultyDisk>, numbers: Range<i64>) {
    for number in numbers {
        harness.pass(Duration::from_millis(20));
        harness.put(&format!("key {number}"), &[number as u8; 4000]);
    }
}

/// Tears a meta page, as if only the first half of its write became durable.
pub(super) fn tear_meta(disk: &mut FaultyDisk, slot: usize) {
    disk.tamper(Path::new(PAGE_FILE), |contents| {
        let half = PAGE_BYTES / 2;
        let mut earlier = vec![0; half];
        contents.read(((1 - slot) * PAGE_BYTES + half) as u64, &mut earlier);
        contents.write((slot * PAGE_BYTES + half) as u64, &earlier);
    });
}

/// Starts after a power loss that tore the newer meta page, and checks that no put is lost.
fn fall_back(harness: &LogCoreHarness<FaultyDisk>, puts: i64) {
    let newest = harness.core.pages().root().generation();
    let mut started = [0, 1].into_iter().filter_map(|slot| {
        let mut disk = harness.disk.after_power_cut(slot as u64);
        tear_meta(&mut disk, slot);
        // The older meta page was complete before the newer one was written, so a tear in it is refused as corruption.
        start(&mut disk, frugal(), || Duration::ZERO).ok()
    });
    let core = started.next().expect("startup falls back from a torn newer meta page");
    assert!(started.next().is_none());
    assert_eq!(core.pages().root().generation(), newest - 1);
    let index = core.state().index().clone();
    for number in 0..puts {
        let key = format!("key {number}");
        let found = index.pin().get(key.as_bytes(), i64::MAX).map(|meta| meta.revision.main);
        assert_eq!(found, Some(number + 2));
    }
}

#[test]
fn rule_6_wal_reaches_back_to_the_older_meta_page() {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(6), frugal());
    put_all(&mut harness, 0..PUTS);
    assert!(
        harness.disk.volume().resolve(Path::new(FIRST_SEGMENT)).is_err(),
        "the first segment is purged"
    );
    // Try many log lengths, since a WAL segment may end anywhere between two checkpoints.
    for more in 1..30 {
        let puts = PUTS + 5 * more;
        put_all(&mut harness, puts - 5..puts);
        fall_back(&harness, puts);
    }
}

#[test]
fn rule_8_reader_that_pins_too_much_space_is_expired() {
    for (pin_bytes_max, ended) in [(1 << 20, true), (u64::MAX, false)] {
        let mut harness = LogCoreHarness::start(FaultyDisk::new(8), frugal());
        harness.core.storage.checkpoints_mut().set_pin_bytes_max(pin_bytes_max);
        put_all(&mut harness, 0..PUTS);
        let held = harness.core.state().index().clone().pin().view().clone();
        for _ in 0..2 {
            put_all(&mut harness, 0..PUTS);
            harness.apply(compaction_entry(harness.core.state().readable().revision, true));
            harness.pass(Duration::from_secs(40));
        }
        assert_eq!(held.pages.is_expired(), ended);
    }
}
