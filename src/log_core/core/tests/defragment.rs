//! A defragmentation beside the log core's other work: writes, compactions, a full disk and a shutdown.

use super::*;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use ringd_storage::pages::DefragmentationError;
use rustix::io::Errno;

pub(super) const SECRET: &[u8] = b"correct horse battery staple";
const TOKEN: u64 = u64::MAX;

fn small() -> BootOptions {
    let mut boot = boot();
    (boot.options.memory.checkpoint_at, boot.options.memory.window) = (64 << 10, 256 << 10);
    boot.pages.reserve_pages = 512;
    boot
}

/// A member whose page file has short holes with compacted secrets in them, and large values at its end.
fn fragmented() -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), small());
    for number in 0..100 {
        harness.put(&format!("kept/{number}"), &vec![1; [1000, 40_000][number % 2]]);
        harness.put(&format!("gone/{number}"), &SECRET.repeat([30, 1400][number % 2]));
    }
    for number in 0..8 {
        harness.put(&format!("large/{number}"), &vec![2; 500_000]);
    }
    let (outcome, _) = harness.apply(delete_entry("gone/", "gone0"));
    harness.apply(compaction_entry(outcome.revision, false));
    while harness.core.state().compaction_target().is_some() {
        harness.pass(TICK);
    }
    assert!(has_secret(&mut harness));
    harness
        .core
        .handle(0, Request::Defragment { token: TOKEN }, harness.now);
    harness
}

pub(super) fn has_secret(harness: &mut LogCoreHarness<FaultyDisk>) -> bool {
    let mut bytes = vec![0; 64 << 20];
    let contents = harness.disk.durable_contents(harness.core.pages().path()).unwrap();
    let length = contents.read(0, &mut bytes);
    memchr::memmem::find(&bytes[..length], SECRET).is_some()
}

/// Runs one loop iteration. Returns true if it finished the defragmentation.
fn iterate(harness: &mut LogCoreHarness<FaultyDisk>) -> bool {
    harness.now += Duration::from_millis(1);
    harness.core.iterate(&mut harness.disk, harness.now).unwrap();
    harness.core.state().index().wait_for_guards();
    harness.complete_io();
    let replies: Vec<_> = harness.core.take_replies().collect();
    replies.into_iter().any(|(_, reply)| match reply {
        Reply::Defragmented { token: TOKEN, result } => result.map(|()| true).unwrap(),
        Reply::Dropped { reason, .. } => panic!("{reason:?}"),
        _ => false,
    })
}

#[test]
fn defragmentation_and_checkpoints_take_turns_under_constant_writes() {
    let mut harness = fragmented();
    let stored = harness.core.pages().root().fields().revision;
    let is_finished = (1000..20_000).any(|token: u64| {
        let request = put_entry(put_request("busy", vec![3; 8000]));
        harness.core.handle(0, proposal(token, &request, 1), harness.now);
        iterate(&mut harness)
    });
    assert!(is_finished && !has_secret(&mut harness));
    assert!(harness.core.pages().root().fields().revision > stored + 100);
}

#[test]
fn defragmentation_works_on_a_full_disk() {
    let mut harness = fragmented();
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
    assert!((0..100_000).any(|_| iterate(&mut harness)) && !has_secret(&mut harness));
    let size = harness.core.pages().size();
    let in_use = harness.core.pages().size_in_use();
    assert!(size <= in_use + in_use / 10, "{size} bytes for {in_use}");
}

#[test]
fn defragmentation_fails_while_checkpoints_keep_failing_and_can_be_repeated() {
    let mut harness = fragmented();
    harness.disk.add_fault(DiskFaultRule {
        operation: "write",
        path: harness.core.pages().path().display().to_string(),
        skip: 0,
        times: 1_000_000,
        errno: Errno::NOSPC,
    });
    let result = (0..600).find_map(|_| {
        harness.now += TICK;
        harness.settle().into_iter().find_map(|reply| match reply {
            Reply::Defragmented { result, .. } => Some(result),
            _ => None,
        })
    });
    assert!(
        matches!(result, Some(Err(DefragmentationError::NoSpace(_)))),
        "{result:?}"
    );
    harness.disk.clear_faults();
    harness
        .core
        .handle(0, Request::Defragment { token: TOKEN }, harness.now);
    assert!((0..100_000).any(|_| iterate(&mut harness)) && !has_secret(&mut harness));
}

#[test]
fn shutdown_does_not_wait_for_a_defragmentation() {
    let mut harness = fragmented();
    let generation = harness.core.pages().root().generation();
    while harness.core.pages().root().generation() < generation + 4 {
        assert!(!iterate(&mut harness));
    }
    while !harness.core.finish_shutdown() {
        assert!(!iterate(&mut harness));
    }
}
