//! The WAL's safety rules (`docs/internals/safety.md`), each tested by the failure that it prevents.

use super::*;
use crate::wal::frame::BatchMarkerSecret;
use crate::wal::record::Metadata;
use crate::wal::segment::{SegmentName, write_head};
use ringd_disk::disk::Operation;
use ringd_disk::faulty::{CompletedDiskOp, DiskFaultRule};
use ringd_disk::volume::SparseFileContents;
use rustix::io::Errno;

/// Writes three WAL batches of one entry each. Returns the offset where each begins, and where the last ends.
fn three_batches(length: usize) -> (WalWriterFixture, [u64; 4]) {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    let mut ends = [end(&harness); 4];
    for (place, index) in (1..=3).enumerate() {
        harness.put(1, index, length);
        harness.flush();
        ends[place + 1] = end(&harness);
    }
    (harness, ends)
}

/// The end offset of the last segment's records.
fn end(harness: &WalWriterFixture) -> u64 {
    let bytes = contents(&harness.disk, &last_path(harness)).to_vec();
    let last = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    last.next_multiple_of(8) as u64
}

fn last_path(harness: &WalWriterFixture) -> std::path::PathBuf {
    harness.segment_path(harness.writer.segments().len() - 1)
}

fn contents<'a>(disk: &'a FaultyDisk, path: &Path) -> &'a SparseFileContents {
    disk.volume().contents(disk.volume().resolve(path).unwrap()).unwrap()
}

fn flip(contents: &mut SparseFileContents, offset: u64) {
    let mut byte = [0];
    contents.read(offset, &mut byte);
    contents.write(offset, &[byte[0] ^ 1]);
}

fn refusal(disk: &mut FaultyDisk) -> (std::path::PathBuf, u64, String) {
    match reopen(disk, 0) {
        Err(Error::Corrupt { path, offset, reason }) => (path, offset, reason),
        Err(error) => panic!("{error}"),
        Ok(recovered) => panic!("{} entries were recovered", recovered.entries.len()),
    }
}

fn position(events: &[CompletedDiskOp], from: usize, wanted: impl Fn(&CompletedDiskOp) -> bool) -> usize {
    from + events[from..]
        .iter()
        .position(wanted)
        .unwrap_or_else(|| panic!("not in {:#?}", &events[from..]))
}

#[test]
fn rule_1_cached_data_is_synced_before_recovery_returns_it() {
    let lost = |sync: bool| {
        let options = Options {
            unsafe_no_fsync: !sync,
            ..options()
        };
        let mut lost = 0;
        for seed in 0..100 {
            let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), super::options());
            harness.put(1, 1, 3000);
            harness.submit();
            harness.disk.kill(seed);
            let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
            harness.disk.power_cut(seed);
            let again = reopen(&mut harness.disk, 0).unwrap();
            lost += usize::from(again.entries != recovered.entries);
        }
        lost
    };
    assert_eq!(lost(true), 0);
    assert!(lost(false) > 5, "without the sync, recovered entries are lost");
}

#[test]
fn rule_1_cached_segment_name_is_synced_before_writes_are_acknowledged() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    harness.disk.set_delay_us(1..50);
    let mut index = 0;
    while !harness
        .disk
        .events()
        .iter()
        .any(|event| event.operation == "rename" && event.path.ends_with("wal/0.tmp"))
    {
        index += 1;
        harness.put(1, index, 3000);
        harness.step().unwrap();
    }
    harness.disk.kill(1);
    harness.disk.clear_events();
    let recovered = reopen(&mut harness.disk, 0).unwrap();
    assert_eq!(recovered.writer.segments().len(), 2, "the name is there");
    let last = recovered.writer.last_index();
    let mut harness = WalWriterFixture {
        writer: recovered.writer,
        disk: harness.disk,
    };
    harness.put(1, last + 1, 100);
    harness.flush();
    for seed in 0..30 {
        let recovered = reopen(&mut harness.disk.after_power_cut(seed), 0).unwrap();
        assert_eq!(recovered.writer.last_index(), last + 1);
    }
}

#[test]
fn rule_2_corruption_before_a_mark_fails_startup_with_file_and_offset() {
    let (harness, starts) = three_batches(2000);
    for batch in 0..2 {
        // A flipped bit, and a sector of zeros as a torn write would leave it.
        let changes: [fn(&mut SparseFileContents, u64); 2] = [
            |contents, start| flip(contents, start + 1000),
            |contents, start| contents.write((start + 1000) / 512 * 512, &[0; 512]),
        ];
        for change in changes {
            let mut disk = harness.disk.clone();
            disk.tamper(&last_path(&harness), |contents| change(contents, starts[batch]));
            let (path, offset, reason) = refusal(&mut disk);
            assert_eq!(path, last_path(&harness));
            assert!(offset >= starts[batch] && offset < starts[batch + 1]);
            assert!(
                reason.contains(&format!("a later batch begins at offset {}", starts[batch + 1])),
                "{reason}"
            );
            assert_eq!(contents(&disk, &path).to_vec().len() as u64, SEGMENT, "untouched");
        }
    }
}

#[test]
fn rule_2_lost_mark_followed_by_marks_fails_startup() {
    let (mut harness, starts) = three_batches(2000);
    harness.disk.tamper(&last_path(&harness), |contents| {
        contents.write(starts[1] / 8 * 8, &[0; 1024])
    });
    let (_, offset, reason) = refusal(&mut harness.disk);
    assert_eq!(offset, starts[1]);
    assert!(
        reason.starts_with("the start of a record is missing; a later batch begins"),
        "{reason}"
    );
}

#[test]
fn rule_2_torn_tail_is_truncated_and_bit_rot_is_refused() {
    let (harness, starts) = three_batches(2000);
    let mut torn = harness.disk.clone();
    torn.tamper(&last_path(&harness), |contents| {
        contents.write((starts[2] + 1000) / 512 * 512, &[0; 512])
    });
    let recovered = reopen(&mut torn, 0).unwrap();
    assert_eq!(recovered.entries.len(), 2);
    let repair = recovered.repair.unwrap();
    assert!(repair.offset > starts[2] && repair.offset < starts[3]);
    assert_eq!(repair.path, last_path(&harness));

    let mut rotten = harness.disk.clone();
    rotten.tamper(&last_path(&harness), |contents| flip(contents, starts[2] + 1000));
    assert!(refusal(&mut rotten).2.starts_with("crc mismatch"));
}

#[test]
fn rule_2_torn_tail_is_zeroed_and_synced_before_the_first_append() {
    let (mut harness, starts) = three_batches(9_000);
    harness.disk.tamper(&last_path(&harness), |contents| {
        contents.write((starts[1] + 600) / 512 * 512, &[0; 512])
    });
    harness.disk.tamper(&last_path(&harness), |contents| {
        // Erase the third batch, as if it was never written. The torn part of the second spans many blocks.
        contents.write(starts[2], &vec![0; (starts[3] - starts[2]) as usize]);
    });
    let recovered = reopen(&mut harness.disk, 0).unwrap();
    let cut = recovered.repair.as_ref().unwrap().offset;
    let durable = harness.disk.durable_contents(&last_path(&harness)).unwrap().to_vec();
    assert!(
        durable[cut as usize..].iter().all(|&byte| byte == 0),
        "zeros, and durable"
    );

    let mut harness = WalWriterFixture {
        writer: recovered.writer,
        disk: harness.disk,
    };
    harness.put(2, 2, 100);
    harness.flush();
    harness.disk.power_cut(1);
    let recovered = reopen(&mut harness.disk, 0).unwrap();
    assert_eq!(recovered.repair, None);
    assert_eq!(recovered.entries[1..], [entry(2, 2, 100)]);
}

#[test]
fn rule_2_client_data_never_looks_like_a_mark() {
    let (mut harness, starts) = three_batches(100);
    // A client writes a value that contains a copy of the WAL, with its batch markers, at every alignment.
    let log = contents(&harness.disk, &last_path(&harness)).to_vec();
    let mut data = Vec::new();
    for shift in 0..8 {
        data.extend_from_slice(&log[..starts[3] as usize]);
        data.resize(data.len() + shift, 7);
    }
    harness.writer.append(
        [Entry {
            kind: 0,
            term: 1,
            index: 4,
            data: data.into(),
        }],
        None,
    );
    harness.flush();
    harness.disk.tamper(&last_path(&harness), |contents| {
        contents.write((starts[3] / 512 + 1) * 512, &[0; 512])
    });
    let recovered = reopen(&mut harness.disk, 0).unwrap();
    assert_eq!(
        recovered.entries.len(),
        3,
        "torn, and nothing after it is mistaken for a batch"
    );
}

#[test]
fn rule_3_the_tail_block_is_rewritten_with_an_identical_prefix() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    let mut before = contents(&harness.disk, &last_path(&harness)).to_vec();
    for index in 1..40 {
        let end = end(&harness) as usize;
        harness.put(1, index, index as usize * 5);
        harness.flush();
        let after = contents(&harness.disk, &last_path(&harness)).to_vec();
        assert_eq!(after[..end], before[..end]);
        before = after;
    }
}

/// Recovers after power loss on a device that corrupts the whole block being written. Without padding, that block holds
/// acknowledged bytes.
fn after_a_shorn_block(pad_batches: bool) -> Result<RecoveredWal, Error> {
    let options = Options {
        pad_batches,
        ..options()
    };
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options.clone());
    harness.put(1, 1, 100);
    harness.flush();
    let path = last_path(&harness);
    harness.disk.clear_events();
    harness.put(1, 2, 100);
    let mut in_flight = harness.disk.clone();
    harness.flush();
    let write = harness
        .disk
        .events()
        .iter()
        .find(|event| event.durable)
        .unwrap()
        .clone();
    in_flight.tamper(&path, |contents| {
        contents.write(write.offset, &vec![0xa5; write.length as usize])
    });
    in_flight.power_cut(1);
    recover(&mut in_flight, Path::new(DIRECTORY), options, 0, 0)
}

#[test]
fn rule_3_a_medium_that_shears_blocks_needs_padded_batches() {
    assert!(after_a_shorn_block(false).is_err(), "corruption must be refused");
    let recovered = after_a_shorn_block(true).unwrap();
    assert_eq!(recovered.entries, [entry(1, 1, 100)]);
    assert!(recovered.repair.is_some());
}

#[test]
fn rule_4_segment_is_preallocated_and_durably_renamed_before_its_first_batch() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    harness.disk.clear_events();
    harness.flush_each(1..=12, 3000);
    assert_eq!(harness.writer.segments().len(), 2);
    let events: Vec<CompletedDiskOp> = harness.disk.events().iter().cloned().collect();
    let temporary = Path::new(DIRECTORY).join("0.tmp");
    let old = harness.segment_path(0);
    let new = harness.segment_path(1);
    let on = |path: &Path, operation: &'static str| {
        let path = path.to_path_buf();
        move |event: &CompletedDiskOp| event.path == path && event.operation == operation
    };
    let opened = position(&events, 0, on(&temporary, "open"));
    let allocated = position(&events, opened, on(&temporary, "allocate"));
    let zeroed = position(&events, allocated, on(&temporary, "write"));
    assert_eq!((events[zeroed].offset, events[zeroed].length), (0, SEGMENT));
    let synced = position(&events, zeroed, on(&temporary, "sync"));
    let headed = position(&events, synced, on(&temporary, "write"));
    assert!(events[headed].durable);
    let named = position(&events, headed, on(&temporary, "rename"));
    let settled = position(&events, named, on(Path::new(DIRECTORY), "sync directory"));
    let first = position(&events, settled, on(&new, "write"));
    assert!(events[first].durable);
    assert!(
        events[..settled].iter().all(|event| event.path != new),
        "nothing is written under the new name before"
    );
    let last_of_old = events.iter().rposition(on(&old, "write")).unwrap();
    assert!(
        last_of_old < headed,
        "all of the old segment is durable before the new one is"
    );
    assert_eq!(events[first].offset, 0);
}

#[test]
fn rule_4_batch_that_is_longer_than_a_segment_may_be_torn_at_any_step() {
    let length = 3 * SEGMENT as usize;
    for seed in 0..20 {
        for steps in 0.. {
            let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options());
            harness.put(1, 1, length);
            for _ in 0..steps {
                harness.step().unwrap();
            }
            let is_acknowledged = harness.writer.is_idle();
            harness.submit();
            harness.disk.power_cut(seed);
            let recovered = reopen(&mut harness.disk, 0).unwrap();
            let is_kept = recovered.entries == [entry(1, 1, length)];
            assert!(is_kept || !is_acknowledged && recovered.entries.is_empty());

            harness.writer = recovered.writer;
            harness.put(2, 1, length);
            harness.flush();
            harness.disk.power_cut(seed);
            assert_eq!(reopen(&mut harness.disk, 0).unwrap().entries, [entry(2, 1, length)]);
            if is_acknowledged {
                break;
            }
        }
    }
}

#[test]
fn rule_4_lengthened_segment_needs_little_space_at_a_restart() {
    let options = Options {
        entry_bytes_max: 8 << 20,
        ..options()
    };
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options.clone());
    harness.flush_each(1..=1, 4 << 20);
    harness.disk.power_cut(1);
    let allocated = harness.disk.volume().allocated();
    harness.disk.set_capacity(Some(allocated + (1 << 20)));
    let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options, 0, 0).unwrap();
    assert_eq!(recovered.entries.len(), 1);
}

#[test]
fn member_restarts_after_a_batch_that_is_longer_than_a_segment_has_filled_the_disk() {
    let length = 4 << 20;
    let options = Options {
        entry_bytes_max: length,
        ..options()
    };
    for seed in 0..20 {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(seed), options.clone());
        harness.flush_each(1..=1, 100);
        let allocated = harness.disk.volume().allocated();
        harness.disk.set_capacity(Some(allocated + (1 << 20)));
        // With `fallocate`, the batch would wait for space instead of being written in part.
        harness.disk.add_fault(DiskFaultRule {
            operation: "allocate",
            path: ".wal".into(),
            skip: 0,
            times: 100,
            errno: Errno::OPNOTSUPP,
        });
        harness.put(2, 1, length);
        while harness.step().is_ok() {
            assert!(!harness.writer.is_idle(), "the batch does not fit");
        }
        harness.disk.kill(seed);
        let recovered = recover(&mut harness.disk, Path::new(DIRECTORY), options.clone(), 0, 0).unwrap();
        assert_eq!(recovered.entries, [entry(1, 1, 100)]);
    }
}

#[test]
fn rule_4_an_empty_segment_after_the_last_is_dropped_and_its_number_used_again() {
    for length in [0, SEGMENT] {
        let (mut harness, _) = three_batches(100);
        let name = SegmentName {
            sequence: 1,
            first_index: 4,
        };
        let path = Path::new(DIRECTORY).join(name.file_name());
        let mode = ringd_disk::disk::OpenMode::CreateNew;
        let (file, _) = harness.disk.open(&path, mode).unwrap();
        harness.disk.call(Operation::Truncate { file, length }).unwrap();
        if length == 0 {
            // A crash never leaves an empty segment, but copying the WAL to a full disk can. Startup must refuse it.
            assert_eq!(refusal(&mut harness.disk).0, path);
            continue;
        }
        let recovered = reopen(&mut harness.disk, 0).unwrap();
        assert_eq!(recovered.entries.len(), 3);
        assert!(
            harness
                .disk
                .open(&path, ringd_disk::disk::OpenMode::Existing)
                .unwrap_err()
                .is_not_found()
        );
        let mut harness = WalWriterFixture {
            writer: recovered.writer,
            disk: harness.disk,
        };
        harness.put_all(4..=20, 3000);
        harness.flush();
        assert_eq!(reopen(&mut harness.disk, 0).unwrap().entries.len(), 20);
    }
}

#[test]
fn missing_foreign_or_unchained_segment_fails_startup() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    harness.flush_each(1..=60, 2000);
    assert!(harness.writer.segments().len() >= 4);
    let first = harness.segment_path(0);
    let second = harness.segment_path(1);
    let names: Vec<SegmentName> = harness.writer.segments().collect();

    let mut missing = harness.disk.clone();
    missing.call(Operation::Remove { path: second.clone() }).unwrap();
    let error = reopen(&mut missing, 0).err().unwrap();
    let expected = format!(
        "entries after 0 are needed, but /wal begins at {}",
        names[2].first_index
    );
    assert!(error.to_string().contains(&expected), "{error}");
    assert!(
        reopen(&mut missing, names[2].first_index).is_ok(),
        "entries before the gap are not needed"
    );

    let mut cut_short = harness.disk.clone();
    cut_short.tamper(&first, |contents| contents.write(SEGMENT - 8192, &[0; 8192]));
    let (path, offset, reason) = refusal(&mut cut_short);
    assert!(path == first || (path == second && offset == 0), "{reason}");

    let mut foreign = harness.disk.clone();
    let mut head = vec![0; 4096];
    let other = Metadata { node_id: 1, ..METADATA };
    let crc = {
        let bytes = contents(&foreign, &first).to_vec();
        let scanned = crate::wal::segment::scan(&bytes, 0, None, |_, _, _| Ok::<_, Error>(()));
        scanned.unwrap().crc
    };
    write_head(
        &mut head,
        names[1],
        crc,
        &other,
        &HardState::default(),
        BatchMarkerSecret(1),
    );
    foreign.tamper(&second, |contents| contents.write(0, &head));
    let (path, _, reason) = refusal(&mut foreign);
    assert_eq!(path, second);
    assert_eq!(
        reason,
        "the WAL belongs to member abc of cluster def, this segment to member 1 of cluster def"
    );

    let mut unchained = harness.disk.clone();
    write_head(
        &mut head,
        names[1],
        crc ^ 1,
        &METADATA,
        &HardState::default(),
        BatchMarkerSecret(1),
    );
    unchained.tamper(&second, |contents| contents.write(0, &head));
    let reason = refusal(&mut unchained).2;
    assert!(
        reason.contains("it does not continue 0000000000000000-0000000000000000.wal"),
        "{reason}"
    );
}

#[test]
fn corruption_in_an_earlier_segment_fails_startup() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    harness.flush_each(1..=20, 2500);
    let path = harness.segment_path(0);
    let length = contents(&harness.disk, &path).length();
    let bytes = contents(&harness.disk, &path).to_vec();
    let end = bytes.iter().rposition(|&byte| byte != 0).unwrap() as u64;
    harness
        .disk
        .tamper(&path, |contents| contents.write(end / 512 * 512, &[0; 512]));
    assert_eq!(contents(&harness.disk, &path).length(), length);
    assert_eq!(refusal(&mut harness.disk).0, path);
}

#[test]
fn failed_operation_is_fatal_and_never_retried() {
    let cases = [
        ("write", "0000000000000000-0000000000000000.wal", Errno::IO),
        ("write", "0000000000000000-0000000000000000.wal", Errno::NOSPC),
        ("write", "0.tmp", Errno::IO),
        ("sync", "0.tmp", Errno::IO),
        ("rename", "0.tmp", Errno::IO),
        ("sync directory", "wal", Errno::IO),
        ("write", "0000000000000001", Errno::IO),
    ];
    for (operation, path, errno) in cases {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
        harness.disk.set_delay_us(1..50);
        harness.disk.add_fault(DiskFaultRule {
            operation,
            path: path.into(),
            skip: 0,
            times: 1,
            errno,
        });
        let mut index = 0;
        let error = loop {
            index += 1;
            harness.put(1, index, 3000);
            match harness.step() {
                Ok(_) => assert!(index < 1000, "{operation} {path} was never tried"),
                Err(error) => break error,
            }
        };
        let text = error.to_string();
        assert!(
            text.starts_with(&format!("WAL: {operation} ")) && text.contains(path),
            "{text}"
        );
        assert!(text.contains(&format!("os error {}", errno.raw_os_error())), "{text}");
        assert!(harness.writer.has_failed());
        while harness.disk.in_flight() > 0 {
            let _ = harness.step();
        }
        harness.put(1, index + 1, 10);
        harness.submit();
        assert_eq!(harness.disk.in_flight(), 0);
        assert!(harness.disk.violations().is_empty());
        assert_eq!(harness.writer.deadline(), None);
    }
}

#[test]
fn temporary_files_are_removed_at_recovery() {
    let (mut harness, _) = three_batches(100);
    while harness.disk.list(Path::new(DIRECTORY)).unwrap().len() < 2 {
        harness.step().unwrap();
    }
    harness.disk.kill(1);
    let recovered = reopen(&mut harness.disk, 0).unwrap();
    assert_eq!(harness.disk.list(Path::new(DIRECTORY)).unwrap().len(), 1);
    let mut harness = WalWriterFixture {
        writer: recovered.writer,
        disk: harness.disk,
    };
    harness.settle();
}

#[test]
fn batches_ignore_the_batch_buffers_contents_and_may_exceed_it() {
    let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
    let mut buffer = ringd_disk::buffer::AlignedBuffer::zeroed(SEGMENT as usize / 2);
    buffer.fill(0xff);
    harness.writer.set_batch_buffer(buffer);
    let lengths = [100, 3 << 20, 5000, 1, SEGMENT as usize, 100];
    let entries = Vec::from_iter((1..).zip(lengths).map(|(index, length)| entry(1, index, length)));
    for entry in &entries {
        harness.writer.append([entry.clone()], None);
        harness.flush();
    }
    harness.settle();
    assert!(reopen(&mut harness.disk, 0).unwrap().entries == entries);
}

#[test]
fn flipped_bit_between_an_entry_and_a_hard_state_fails_startup() {
    for kind in [2, 3] {
        let mut harness = WalWriterFixture::new(FaultyDisk::new(1), options());
        for commit in 0..3 {
            harness.writer.append([], Some(&state(5, commit)));
            harness.flush();
            if commit < 2 {
                harness.put(5, commit + 1, 0);
                harness.flush();
            }
        }
        harness.settle();
        let path = harness.segment_path(0);
        harness.disk.tamper(&path, |contents| {
            let bytes = contents.to_vec();
            let is_record = |at: &usize| bytes[at + 1..at + 7] == [0; 6] && bytes[at + 8..at + 10] == [8, kind];
            let at = (0..1024).step_by(8).filter(is_record).nth(1).unwrap();
            contents.write(at as u64 + 9, &[kind ^ 1]);
        });
        let error = reopen(&mut harness.disk.after_power_cut(1), 0).err().unwrap();
        assert!(error.to_string().contains("is marked as"), "{error}");
    }
}
