//! After a failed sync, reads may still return the dropped bytes. No later startup may treat them as durable.

use super::*;
use crate::wal::frame::{BatchMarkerSecret, FRAME_HEADER, FrameWriter};
use crate::wal::record::RecordKind;
use crate::wal::segment::{SegmentName, write_head};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{OpenMode, Operation};
use ringd_disk::faulty::DiskFaultRule;
use rustix::io::Errno;

/// Fails a recovery at the segment sync after `skip` successful ones. Only the process dies, so the dropped bytes stay
/// readable in the page cache.
fn fail_recovery_sync(disk: &mut FaultyDisk, options: &Options, skip: u64, seed: u64) {
    disk.add_fault(DiskFaultRule {
        operation: "sync",
        path: ".wal".into(),
        skip,
        times: 1,
        errno: Errno::IO,
    });
    let died = recover(disk, Path::new(DIRECTORY), options.clone(), 0, 0);
    assert!(matches!(died, Err(Error::Disk(_))));
    disk.clear_faults();
    disk.kill(seed);
}

/// Appends one entry to a recovered WAL, cuts the power and recovers again. Returns the acknowledged entries and the
/// recovery's result.
fn append_and_recover(
    disk: FaultyDisk,
    recovered: RecoveredWal,
    options: &Options,
    seed: u64,
) -> (Vec<Entry>, Result<RecoveredWal, Error>) {
    let mut expected = recovered.entries;
    let next = expected.len() as u64 + 1;
    let mut harness = WalWriterFixture {
        writer: recovered.writer,
        disk,
    };
    harness.put(2, next, 100);
    harness.flush();
    expected.push(entry(2, next, 100));
    harness.disk.power_cut(seed);
    let again = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0);
    (expected, again)
}

#[test]
fn rule_1_bytes_dropped_by_a_failed_sync_are_rewritten_before_the_next_append() {
    for pad_batches in [false, true] {
        let options = Options {
            pad_batches,
            ..options()
        };
        let mut survived = 0;
        for seed in 0..60 {
            let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options.clone());
            harness.put(1, 1, 3000);
            harness.flush();
            harness.put(1, 2, 6000);
            harness.submit();
            harness.disk.kill(seed);
            fail_recovery_sync(&mut harness.disk, &options, 0, seed);
            let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
            survived += usize::from(recovered.entries.len() == 2);
            let (expected, again) = append_and_recover(harness.disk, recovered, &options, seed);
            let again = again.unwrap_or_else(|error| panic!("padded {pad_batches}, seed {seed}: {error}"));
            assert_eq!(again.entries, expected);
        }
        assert!(survived > 10, "{survived}");
    }
}

/// A torn tail whose truncation failed to sync must not reappear after the next power loss, however long it was.
#[test]
fn rule_1_unsynced_truncation_is_repeated() {
    const LARGE: usize = 6 << 20;
    let options = Options {
        segment_bytes: 16 << 20,
        entry_bytes_max: LARGE,
        ..options()
    };
    let mut cuts = 0;
    for seed in 0..12 {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options.clone());
        harness.put(1, 1, 3000);
        harness.flush();
        harness.put(1, 2, LARGE);
        harness.submit();
        harness.disk.power_cut(seed);
        // Recovery's first sync precedes reading the segment; its second follows the tail repair.
        fail_recovery_sync(&mut harness.disk, &options, 1, seed);
        let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
        if recovered.entries.len() > 1 {
            continue;
        }
        cuts += 1;
        harness.disk.power_cut(seed);
        let inode = harness.disk.volume().resolve(&harness.segment_path(0)).unwrap();
        let mut tail = vec![0; options.segment_bytes as usize];
        harness.disk.volume().contents(inode).unwrap().read(8192, &mut tail);
        assert!(
            tail.iter().all(|&byte| byte == 0),
            "seed {seed}: part of the torn tail reappeared"
        );
    }
    assert!(cuts > 5, "{cuts}");
}

#[test]
fn rule_1_etcd_segment_is_rewritten_entirely() {
    for seed in 0..20 {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options());
        let name = SegmentName::default();
        let path = harness.segment_path(0);
        let mut bytes = vec![0; SEGMENT as usize];
        let (head, crc) = write_head(
            &mut bytes,
            name,
            0,
            &METADATA,
            &HardState::default(),
            BatchMarkerSecret(1),
        );
        // The segment header without the format record, followed by unsynced entries.
        let format = head - FRAME_HEADER - 24;
        bytes[format..].fill(0);
        let mut writer = FrameWriter::new(&mut bytes, format, crc);
        let mut scratch = Vec::new();
        for index in 1..=8 {
            let entry = entry(1, index, 2000);
            scratch.clear();
            entry.encode_head(&mut scratch);
            writer.put(RecordKind::Entry, &scratch, &entry.data);
        }
        harness.disk.kill(seed);
        let (file, _) = harness.disk.open(&path, OpenMode::Existing).unwrap();
        let mut buffer = AlignedBuffer::zeroed(bytes.len());
        buffer.copy_from_slice(&bytes);
        let offset = 0;
        let durable = false;
        let write = Operation::Write {
            file,
            offset,
            buffer,
            durable,
        };
        harness.disk.call(write).unwrap();
        harness.disk.kill(seed);
        fail_recovery_sync(&mut harness.disk, &options(), 0, seed);
        let recovered = reopen(&mut harness.disk, 0).unwrap();
        assert_eq!((recovered.entries.len(), recovered.repair), (8, None));
        let mut harness = WalWriterFixture {
            writer: recovered.writer,
            disk: harness.disk,
        };
        harness.put(2, 9, 100);
        harness.flush();
        assert_eq!(harness.writer.segments().len(), 2);
        harness.disk.power_cut(seed);
        assert_eq!(reopen(&mut harness.disk, 0).unwrap().entries.len(), 9);
    }
}

#[test]
fn rule_2_torn_tail_is_zeroed_again_after_a_failed_sync() {
    let mut cut = 0;
    for seed in 0..60 {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options());
        harness.put(1, 1, 3000);
        harness.flush();
        harness.put(1, 2, 9000);
        harness.submit();
        harness.disk.power_cut(seed);
        let probe = reopen(&mut harness.disk.clone(), 0).unwrap();
        if probe.repair.is_none() {
            continue;
        }
        cut += 1;
        fail_recovery_sync(&mut harness.disk, &options(), 1, seed);
        let recovered = reopen(&mut harness.disk, 0).unwrap();
        assert_eq!(recovered.entries, [entry(1, 1, 3000)]);
        let path = harness.segment_path(0);
        let durable = harness.disk.durable_contents(&path).unwrap().to_vec();
        let bytes = harness
            .disk
            .volume()
            .contents(harness.disk.volume().resolve(&path).unwrap())
            .unwrap()
            .to_vec();
        assert!(durable == bytes, "seed {seed}: readable bytes are not durable");
    }
    assert!(cut >= 10, "{cut}");
}

#[test]
fn padded_wal_recovers_on_a_full_disk_without_a_copy() {
    let options = Options {
        pad_batches: true,
        ..options()
    };
    let mut torn = 0;
    for seed in 0..20 {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options.clone());
        harness.put(1, 1, 3000);
        harness.flush();
        harness.put(1, 2, 9000);
        harness.submit();
        harness.disk.power_cut(seed);
        let capacity = harness.disk.volume().allocated() + SEGMENT / 2;
        harness.disk.set_capacity(Some(capacity));
        let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
        torn += usize::from(recovered.repair.is_some());
        assert_eq!(harness.disk.list(Path::new(DIRECTORY)).unwrap().len(), 1);
        let (expected, again) = append_and_recover(harness.disk, recovered, &options, seed);
        let again = again.unwrap();
        assert_eq!((again.entries, again.repair), (expected, None));
    }
    assert!(torn > 2, "{torn}");
}

/// A writer whose batch of 12 MiB is in flight, after a slow one with entry 1.
fn writing_slow_batch(seed: u64, options: &Options) -> WalWriterFixture {
    let options = Options {
        slow_batch_bytes: usize::MAX,
        ..options.clone()
    };
    let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options);
    harness.disk.set_delay_us(500_000..500_001);
    let first = harness.put(1, 1, 3000);
    harness.submit();
    harness.disk.set_now(harness.disk.now() + 200_000);
    harness.put_all(2..=49, 256 << 10);
    while harness.writer.durable() < first {
        harness.step().unwrap();
    }
    harness.submit();
    assert_eq!(harness.writer.queued_bytes(), 0, "one batch takes all that waits");
    harness
}

/// Recovery does not know the budget with which the batch was written.
#[test]
fn rule_1_torn_slow_batch_is_erased_whichever_sync_fails() {
    let options = Options {
        segment_bytes: 16 << 20,
        ..options()
    };
    let mut tears = 0;
    for seed in 0..12 {
        let mut harness = writing_slow_batch(seed, &options);
        harness.disk.power_cut(seed);
        harness.disk.add_fault(DiskFaultRule {
            operation: "sync",
            path: ".wal".into(),
            skip: 1 + seed % 2,
            times: 1,
            errno: Errno::IO,
        });
        let _ = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0);
        harness.disk.clear_faults();
        harness.disk.kill(seed);
        let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
        tears += usize::from(recovered.entries.len() < 49);
        let (expected, again) = append_and_recover(harness.disk, recovered, &options, seed);
        let again = again.unwrap();
        assert!(!expected.is_empty() && again.entries == expected, "seed {seed}");
        assert_eq!(again.repair, None, "seed {seed}: part of the torn batch reappeared");
    }
    assert!(tears > 5, "{tears}");
}
