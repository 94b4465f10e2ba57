//! Tests of a full disk whose reserved space is too small for the uncheckpointed changes, as in a data directory from a
//! release that reserved no space for tombstones.

use super::*;
use crate::apply::stall::APPLY_STALL;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use rustix::io::Errno;

const KEYS: usize = 4000;

fn tight() -> BootOptions {
    let mut boot = boot();
    let memory = &mut boot.options.memory;
    (memory.checkpoint_at, memory.unstored_max, memory.pending_max) = (64 << 10, 192 << 10, 64 << 10);
    boot.pages.reserve_pages = 32;
    boot.replica.wal.segment_bytes = 16 << 20;
    boot
}

fn key(number: usize) -> String {
    format!("key {number:0>900}")
}

fn page_file_fault(errno: Errno) -> DiskFaultRule {
    DiskFaultRule {
        operation: "write",
        path: "snap/db".to_string(),
        skip: 0,
        times: u64::MAX,
        errno,
    }
}

fn stored() -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), tight());
    for number in 0..KEYS {
        harness.put(&key(number), b"value");
    }
    harness.put("last", b"value");
    harness.pass(Duration::from_secs(100));
    harness
}

#[test]
fn deletions_and_a_compaction_are_applied_while_checkpoints_lack_space() {
    let mut harness = stored();
    harness.disk.add_fault(page_file_fault(Errno::NOSPC));
    harness.request(delete_entry("key", "kez"), 0).unwrap().result.unwrap();
    assert!(harness.core.storage.checkpoints().is_over_limit());
    // Each accepted delete is an entry that stays in memory.
    let accepted = (0..KEYS).take_while(|number| harness.request(delete_entry(key(*number), ""), 0).is_ok());
    let accepted = accepted.count();
    assert!((200..500).contains(&accepted), "{accepted} deletions were accepted");
    assert_eq!(
        harness.request(delete_entry(key(0), ""), 0).err(),
        Some(RequestDropReason::NoSpace)
    );
    harness.compact().unwrap().result.unwrap();
}

#[test]
fn tombstones_that_exceed_the_reserve_are_omitted_after_a_restart_and_a_compaction() {
    let mut harness = stored();
    // Truncate the page file to remove the disk space that it reserves for tombstones.
    let in_use = harness.core.pages().size_in_use();
    let mut boot = tight();
    boot.pages.limit_bytes = in_use + (1 << 20);
    harness.disk.tamper(harness.core.pages().path(), |contents| {
        assert!(contents.length() > in_use + (3 << 20), "tombstones have a reserve");
        contents.truncate(boot.pages.limit_bytes);
    });
    let mut harness = harness.restart(boot.clone());
    harness.request(delete_entry("key", "kez"), 0).unwrap().result.unwrap();
    harness.pass(Duration::from_secs(30));
    assert!(harness.core.storage.checkpoints().is_out_of_space());
    let mut harness = harness.restart(boot.clone());
    assert_eq!(harness.revision_of(&key(0)), None, "the deletion was replayed");
    // A compaction keeps the tombstones at its own revision, so create a later revision to compact to.
    harness.request(delete_entry("last", ""), 0).unwrap().result.unwrap();
    harness.compact().unwrap().result.unwrap();
    harness.await_space(0);
    let harness = harness.restart(boot);
    assert!(harness.revision_of("key 000000").is_some());
    assert!((0..KEYS).all(|number| harness.revision_of(&key(number)).is_none()));
}

#[test]
fn a_checkpoint_that_keeps_failing_is_a_stall_once_writes_have_waited_a_minute() {
    let mut harness = stored().restart(tight());
    harness.disk.add_fault(DiskFaultRule {
        operation: "read",
        ..page_file_fault(Errno::IO)
    });
    harness.request(delete_entry("key", "kez"), 0).unwrap().result.unwrap();
    (0..100).for_each(|_| harness.pass(Duration::from_secs(1)));
    assert_eq!(harness.core.storage.stall().cause(), None, "no write is waiting");
    harness.propose(&delete_entry(key(0), ""), 0);
    (0..APPLY_STALL.as_secs()).for_each(|_| harness.pass(Duration::from_secs(1)));
    assert_eq!(harness.core.storage.stall().cause(), None);
    (0..2).for_each(|_| harness.pass(Duration::from_secs(1)));
    let cause = harness.core.storage.stall().cause().expect("a stall");
    assert!(
        cause.contains("the last attempt failed: page file /data/member/snap/db"),
        "{cause}"
    );
    harness.disk.clear_faults();
    (0..10).for_each(|_| harness.pass(Duration::from_secs(1)));
    assert_eq!(
        (harness.core.storage.stall().cause(), harness.core.pending()),
        (None, 0)
    );
}

#[test]
fn a_store_of_nothing_but_tombstones_accepts_the_put_that_a_compaction_needs() {
    let small_put = |harness: &mut LogCoreHarness<FaultyDisk>| {
        let request = put_entry(put_request("small", ""));
        let cost = ringd_state_machine::state::quota::entry_bytes(&request);
        harness
            .request(request, cost)
            .is_ok_and(|outcome| outcome.result.is_ok())
    };
    for is_disk_full in [false, true] {
        let mut boot = tight();
        if !is_disk_full {
            boot.options.memory.index_max = 1 << 20;
        }
        let mut harness = stored().restart(boot);
        if is_disk_full {
            harness.disk.add_fault(page_file_fault(Errno::NOSPC));
        }
        harness.request(delete_entry("key", "\0"), 0).unwrap().result.unwrap();
        harness.compact().unwrap().result.unwrap();
        assert_eq!(harness.core.state().keys().keys(), KEYS + 1);
        assert_eq!(harness.core.storage.space().are_pages_full(), is_disk_full);
        assert!(small_put(&mut harness));
        // The tombstones never take the index's whole share, but on a full disk one revision must be enough.
        assert_eq!(small_put(&mut harness), !is_disk_full);
        harness.compact().unwrap().result.unwrap();
        harness.pass(ringd_flow::limits::LOAD_INTERVAL);
        assert_eq!(harness.core.state().keys().keys(), 1);
    }
}
