//! The scrubber on a running member, and the rewrites that follow its findings.

use super::*;
use crate::mailbox::scrub::RewritableCorruption;
use crate::repair::scrub::{ScrubStep, Scrubber};
use ringd_disk::disk::DiskError;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use ringd_disk::medium::SeededRng;
use ringd_disk::volume::InMemoryFileSystem;
use ringd_storage::limits::pages::PAGE_BYTES;
use rustix::io::Errno;
use std::ops::Range;
use std::path::{Path, PathBuf};

const PAGE_FILE: &str = "/data/member/snap/db";

type Harness = LogCoreHarness<FaultyDisk>;

fn options() -> BootOptions {
    let mut boot = boot();
    boot.replica.wal.segment_bytes = 1 << 20;
    boot.replica.wal.max_wals = 0;
    boot.pages.reserve_pages = 16;
    boot
}

fn read(volume: &InMemoryFileSystem, path: &Path, range: &Range<u64>) -> Result<Vec<u8>, DiskError> {
    let contents = volume.resolve(path).and_then(|inode| volume.contents(inode));
    let contents = contents.map_err(|source| failed_read(path, source))?;
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let length = contents.read(range.start, &mut bytes);
    bytes.truncate(length);
    Ok(bytes)
}

fn failed_read(path: &Path, source: std::io::Error) -> DiskError {
    DiskError {
        operation: "read",
        path: path.to_path_buf(),
        source,
    }
}

/// Runs a pass and returns its findings. `before_read` may run the member, and return an errno for the read.
fn scrub_with(
    harness: &mut Harness,
    mut before_read: impl FnMut(&mut Harness, &Path, &Range<u64>) -> Option<Errno>,
) -> Vec<ScrubStep> {
    let mut scrubber = Scrubber::new(&harness.core.scrub_targets().unwrap());
    let mut findings = Vec::new();
    loop {
        match scrubber.step(&harness.core.scrub_targets().unwrap()) {
            ScrubStep::Read { path, ranges } => {
                for range in ranges {
                    let result = match before_read(harness, &path, &range) {
                        Some(errno) => Err(failed_read(&path, errno.into())),
                        None => read(harness.disk.volume(), &path, &range),
                    };
                    scrubber.completed(result.as_deref());
                }
            }
            ScrubStep::Done => return findings,
            failed @ ScrubStep::Failed(_) => return vec![failed],
            finding => findings.push(finding),
        }
    }
}

fn scrub(harness: &mut Harness) -> Vec<ScrubStep> {
    scrub_with(harness, |_, _, _| None)
}

fn flip(harness: &mut Harness, path: &Path, offset: u64) {
    harness.disk.tamper(path, |contents| {
        let mut byte = [0];
        contents.read(offset, &mut byte);
        contents.write(offset, &[byte[0] ^ 1]);
    });
}

fn checkpoint(harness: &mut Harness) {
    harness.core.handle(0, Request::Checkpoint { token: 0 }, harness.now);
    harness.settle();
}

fn segments(harness: &Harness) -> Vec<PathBuf> {
    let wal = harness.core.cx.replica.wal_ref();
    (wal.segments().map(|name| wal.directory().join(name.file_name()))).collect()
}

/// A member with several WAL segments, whose last writes are in no checkpoint.
fn filled(boot: BootOptions) -> Harness {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
    for number in 0..100 {
        harness.put(&format!("key {number}"), &vec![number; 600 * usize::from(number)]);
        if number % 30 == 0 {
            checkpoint(&mut harness);
        }
    }
    assert!(segments(&harness).len() >= 3);
    harness
}

/// Sends the only finding of a pass to the log core, and waits for the rewrite.
fn rewrite(harness: &mut Harness) -> RewritableCorruption {
    let [ScrubStep::Rewritable(corruption)] = &scrub(harness)[..] else {
        panic!("{:?}", scrub(harness));
    };
    (harness.core).handle(0, Request::Rewrite(corruption.clone()), harness.now);
    (0..20).for_each(|_| harness.pass(TICK));
    corruption.clone()
}

fn assert_survives_a_power_cut(mut harness: Harness, boot: BootOptions) {
    assert_eq!(scrub(&mut harness), []);
    let revision = harness.core.state().readable().revision;
    harness.disk.power_cut(1);
    let mut harness = harness.restart(boot);
    assert_eq!(harness.put("after", b"the restart"), revision + 1);
    assert_eq!(scrub(&mut harness), []);
}

#[test]
fn pass_finds_a_flipped_bit_in_exactly_the_live_pages() {
    let mut boot = options();
    boot.pages.compression = pages::CompressionOptions::enabled(true);
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
    let mut random = SeededRng::new(1);
    let shared = Vec::from_iter((0..1500).map(|_| random.bits() as u8)).repeat(2);
    for number in 0..150 {
        let own = (0..number * number).map(|_| random.bits() as u8);
        let value: Vec<u8> = shared.iter().copied().chain(own.filter(|_| number % 8 == 0)).collect();
        harness.put(&format!("/registry/pods/shop/web-{number:0>200}"), &value);
        if number % 50 == 49 {
            checkpoint(&mut harness);
        }
    }
    harness.pass(Duration::from_secs(1));
    assert!(harness.core.pages().dictionary_usage().bytes > 0);
    let mut trees = 0;
    let mut metadata = 0;
    for page in 0..harness.core.pages().size() / PAGE_BYTES as u64 + 20 {
        let offset = page * PAGE_BYTES as u64 + random.below(PAGE_BYTES as u64);
        flip(&mut harness, PAGE_FILE.as_ref(), offset);
        let is_live = harness.core.pages().check(&mut harness.disk).is_err();
        match &scrub(&mut harness)[..] {
            [ScrubStep::CorruptPage(_)] if is_live => trees += 1,
            [ScrubStep::Rewritable(RewritableCorruption::PageFileMetadata { .. })] if !is_live => metadata += 1,
            [] if !is_live => {}
            other => panic!("page {page}: {other:?}"),
        }
        flip(&mut harness, PAGE_FILE.as_ref(), offset);
    }
    assert!(trees > 10, "{trees}");
    assert_eq!(metadata, 4, "two meta pages and two free lists");
}

#[test]
fn rule_42_reused_pages_and_released_segments_are_no_findings() {
    let mut boot = options();
    boot.replica.wal.max_wals = 1;
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
    let mut random = SeededRng::new(1);
    let mut changed_pages = 0;
    let mut removed_segments = 0;
    for _ in 0..40 {
        let findings = scrub_with(&mut harness, |harness, path, range| {
            if random.below(4) > 0 {
                return None;
            }
            let before = read(harness.disk.volume(), path, range).ok();
            for _ in 0..4 {
                let value = vec![random.bits() as u8; random.below(200_000) as usize];
                harness.put(&format!("key {}", random.below(3)), &value);
                harness.compact().unwrap().result.unwrap();
                harness.pass(TICK);
                checkpoint(harness);
            }
            let after = read(harness.disk.volume(), path, range).ok();
            changed_pages += u32::from(path == Path::new(PAGE_FILE) && range.start > 0 && after != before);
            removed_segments += u32::from(after.is_none());
            None
        });
        assert_eq!(findings, []);
    }
    assert!(
        changed_pages > 5 && removed_segments > 0,
        "{changed_pages} {removed_segments}"
    );
}

#[test]
fn read_error_is_a_finding_only_if_it_persists_and_concerns_the_data() {
    let mut harness = filled(options());
    let mut reads = Vec::new();
    scrub_with(&mut harness, |_, path, range| {
        reads.push((path.to_path_buf(), range.start));
        None
    });
    for (bad_path, offset) in reads {
        let mut fail = |errno: Errno, mut times: u32| {
            scrub_with(&mut harness, |_, path, range| {
                let fails = path == bad_path && range.contains(&offset) && times > 0;
                times -= u32::from(fails);
                fails.then_some(errno)
            })
        };
        assert_eq!(fail(Errno::IO, 1), []);
        let findings = fail(Errno::IO, u32::MAX);
        assert!(format!("{findings:?}").contains("Input/output error"), "{findings:?}");
        assert!(matches!(
            findings[..],
            [ScrubStep::CorruptPage(_) | ScrubStep::Rewritable(_)]
        ));
        assert!(matches!(fail(Errno::MFILE, u32::MAX)[..], [ScrubStep::Failed(_)]));
    }
}

#[test]
fn rule_43_corrupt_segment_is_retired_with_all_older_ones() {
    for position in 0..3 {
        for is_checkpointed in [false, true] {
            let mut harness = filled(options());
            (0..2)
                .filter(|_| is_checkpointed)
                .for_each(|_| checkpoint(&mut harness));
            let before = segments(&harness);
            let position = [0, 1, before.len() - 1][position];
            flip(&mut harness, &before[position], 5000);
            rewrite(&mut harness);
            let exists = |path: &PathBuf| harness.disk.volume().resolve(path).is_ok();
            assert!(!before[..=position].iter().any(exists) && before[position + 1..].iter().all(exists));
            assert_eq!(harness.core.cx.counters.segments_retired, 1);
            assert_survives_a_power_cut(harness, options());
        }
    }
}

#[test]
fn lost_parts_of_the_wal_are_findings() {
    let changes: [fn(&mut Harness, &[PathBuf]); 4] = [
        |harness, paths| harness.disk.tamper(&paths[0], |file| file.truncate(8192)),
        |harness, paths| {
            harness
                .disk
                .tamper(&paths[0], |file| file.write(file.length() - 1, &[1]))
        },
        |harness, paths| {
            harness
                .disk
                .tamper(paths.last().unwrap(), |file| file.punch(0, 1 << 20))
        },
        |harness, paths| drop(harness.disk.call(Operation::Remove { path: paths[1].clone() })),
    ];
    for change in changes {
        let mut harness = filled(options());
        harness.pass(Duration::from_secs(1));
        let paths = segments(&harness);
        change(&mut harness, &paths);
        rewrite(&mut harness);
        assert_survives_a_power_cut(harness, options());
    }
}

#[test]
fn rule_43_segment_stays_until_both_meta_pages_have_its_entries() {
    let mut harness = filled(options());
    let active = segments(&harness).pop().unwrap();
    flip(&mut harness, &active, 5000);
    let generation = harness.core.pages().root().generation();
    let [ScrubStep::Rewritable(corruption)] = &scrub(&mut harness)[..] else {
        panic!("no finding");
    };
    (harness.core).handle(0, Request::Rewrite(corruption.clone()), harness.now);
    let mut completions = Vec::new();
    while harness.core.pages().root().generation() == generation {
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        harness.disk.poll(&mut completions);
        (completions.drain(..)).for_each(|completion| harness.core.completed(completion).unwrap());
    }
    harness.disk.add_fault(DiskFaultRule {
        operation: "write",
        path: "snap/db".to_string(),
        skip: 0,
        times: u64::MAX,
        errno: Errno::NOSPC,
    });
    (0..50).for_each(|_| harness.pass(TICK));
    assert!(harness.core.storage.checkpoints().covers(harness.core.state()));
    assert!(segments(&harness).contains(&active));
    harness.disk.clear_faults();
    (0..200).for_each(|_| harness.pass(TICK));
    assert!(!segments(&harness).contains(&active));
    assert_survives_a_power_cut(harness, options());
}

#[test]
fn corrupt_meta_pages_and_free_lists_are_rewritten() {
    let mut harness = filled(options());
    let mut offsets = vec![0, PAGE_BYTES as u64];
    let mut reads = 0..;
    scrub_with(&mut harness, |_, _, range| {
        offsets.extend(matches!(reads.next(), Some(1 | 2)).then_some(range.start));
        None
    });
    for offset in offsets {
        let mut harness = filled(options());
        flip(&mut harness, PAGE_FILE.as_ref(), offset + 100);
        let corruption = rewrite(&mut harness);
        assert!(matches!(corruption, RewritableCorruption::PageFileMetadata { .. }));
        assert_eq!(harness.core.cx.counters.metadata_rewrites, 1);
        assert_survives_a_power_cut(harness, options());
    }
}

#[test]
fn rule_42_recycled_segment_is_no_finding() {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), options());
    checkpoint(&mut harness);
    harness.disk.add_fault(DiskFaultRule {
        operation: "allocate",
        path: ".tmp".to_string(),
        skip: 0,
        times: u64::MAX,
        errno: Errno::NOSPC,
    });
    let write = |harness: &mut Harness| {
        let request = delete_entry(vec![b'k'; 300_000], "");
        harness.core.propose_internal(request, harness.now);
        (0..5).for_each(|_| harness.pass(TICK));
    };
    (0..8).for_each(|_| write(&mut harness));
    let recycled = harness.core.cx.counters.segments_recycled;
    for _ in 0..10 {
        let findings = scrub_with(&mut harness, |harness, path, _| {
            if path != Path::new(PAGE_FILE) {
                (0..2).for_each(|_| write(harness));
            }
            None
        });
        assert_eq!(findings, []);
    }
    assert!(harness.core.cx.counters.segments_recycled > recycled);
    harness.disk.clear_faults();
    assert_survives_a_power_cut(harness, options());
}
