//! A full disk on which more is waiting for a checkpoint than the reserve holds, as in a directory of a release that
//! reserved no space for tombstones.

use super::*;
use crate::io::faulty::{Fault, FaultyDisk};
use crate::limits::overload::APPLY_STALL;

const KEYS: usize = 4000;

fn tight() -> Boot {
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

fn delete(key: String, range_end: &str) -> InternalRaftRequest {
    let delete_range = Some(DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.to_string().into(),
        ..Default::default()
    });
    InternalRaftRequest {
        delete_range,
        ..Default::default()
    }
}

fn page_file_fault(errno: i32) -> Fault {
    Fault {
        operation: "write",
        path: "db.ringd".to_string(),
        skip: 0,
        times: u64::MAX,
        errno,
    }
}

fn stored() -> Bench<FaultyDisk> {
    let mut bench = Bench::start(FaultyDisk::new(1), tight());
    for number in 0..KEYS {
        bench.put(&key(number), b"value");
    }
    bench.put("last", b"value");
    bench.pass(Duration::from_secs(100));
    bench
}

#[test]
fn deletions_and_a_compaction_are_applied_while_checkpoints_lack_space() {
    let mut bench = stored();
    bench.disk.add_fault(page_file_fault(libc::ENOSPC));
    bench.ask(delete("key".into(), "kez"), 0).unwrap().answer.unwrap();
    assert!(bench.core.checkpoints.is_over_limit());
    // Each of these is an entry that stays in memory.
    let accepted = (0..KEYS).take_while(|number| bench.ask(delete(key(*number), ""), 0).is_ok());
    let accepted = accepted.count();
    assert!((200..500).contains(&accepted), "{accepted} deletions were accepted");
    assert_eq!(bench.ask(delete(key(0), ""), 0).err(), Some(Dropped::NoSpace));
    bench.compact().unwrap().answer.unwrap();
}

#[test]
fn tombstones_that_exceed_the_reserve_are_omitted_after_a_restart_and_a_compaction() {
    let mut bench = stored();
    // Without the part of the reserve that is for tombstones.
    let in_use = bench.core.pages().size_in_use();
    let mut boot = tight();
    boot.pages.limit_bytes = in_use + (1 << 20);
    bench.disk.tamper(bench.core.pages().path(), |contents| {
        assert!(contents.length() > in_use + (3 << 20), "tombstones have a reserve");
        contents.truncate(boot.pages.limit_bytes);
    });
    let mut bench = bench.restart(boot.clone());
    bench.ask(delete("key".into(), "kez"), 0).unwrap().answer.unwrap();
    bench.pass(Duration::from_secs(30));
    assert!(bench.core.checkpoints.is_out_of_space());
    let mut bench = bench.restart(boot.clone());
    assert_eq!(bench.revision_of(&key(0)), None, "the deletion was replayed");
    // A compaction keeps the tombstones of its own revision, so it needs a later one.
    bench.ask(delete("last".into(), ""), 0).unwrap().answer.unwrap();
    bench.compact().unwrap().answer.unwrap();
    bench.await_room(0);
    let bench = bench.restart(boot);
    assert!(bench.revision_of("key 000000").is_some());
    assert!((0..KEYS).all(|number| bench.revision_of(&key(number)).is_none()));
}

#[test]
fn a_checkpoint_that_keeps_failing_is_a_stall_once_writes_have_waited_a_minute() {
    let mut bench = stored().restart(tight());
    bench.disk.add_fault(Fault {
        operation: "read",
        ..page_file_fault(libc::EIO)
    });
    bench.ask(delete("key".into(), "kez"), 0).unwrap().answer.unwrap();
    (0..100).for_each(|_| bench.pass(Duration::from_secs(1)));
    assert_eq!(bench.core.stall.cause(), None, "no write is waiting");
    let (token, payload) = (1, delete(key(0), "").encode_to_vec().into());
    let propose = Request::Propose {
        token,
        id: token,
        payload,
        quota_bytes: 0,
    };
    bench.core.handle(0, propose, bench.now);
    (0..APPLY_STALL.as_secs()).for_each(|_| bench.pass(Duration::from_secs(1)));
    assert_eq!(bench.core.stall.cause(), None);
    (0..2).for_each(|_| bench.pass(Duration::from_secs(1)));
    let cause = bench.core.stall.cause().expect("a stall");
    assert!(
        cause.contains("the last attempt failed: page file /data/member/snap/db.ringd"),
        "{cause}"
    );
    bench.disk.clear_faults();
    (0..10).for_each(|_| bench.pass(Duration::from_secs(1)));
    assert_eq!((bench.core.stall.cause(), bench.core.pending()), (None, 0));
}

#[test]
fn a_store_of_nothing_but_tombstones_accepts_the_put_that_a_compaction_needs() {
    let small_put = |bench: &mut Bench<FaultyDisk>| {
        let put = Some(PutRequest {
            key: "small".into(),
            ..Default::default()
        });
        let request = InternalRaftRequest {
            put,
            ..Default::default()
        };
        let cost = crate::state::quota::entry_bytes(&request);
        bench.ask(request, cost).is_ok_and(|outcome| outcome.answer.is_ok())
    };
    for is_disk_full in [false, true] {
        let mut boot = tight();
        if !is_disk_full {
            boot.options.memory.index_max = 1 << 20;
        }
        let mut bench = stored().restart(boot);
        if is_disk_full {
            bench.disk.add_fault(page_file_fault(libc::ENOSPC));
        }
        bench.ask(delete("key".into(), "\0"), 0).unwrap().answer.unwrap();
        bench.compact().unwrap().answer.unwrap();
        assert_eq!(bench.core.state().keys().keys(), KEYS + 1);
        assert_eq!(bench.core.space.are_pages_full(), is_disk_full);
        assert!(small_put(&mut bench));
        assert!(!small_put(&mut bench), "one revision is enough");
        bench.compact().unwrap().answer.unwrap();
        assert_eq!(bench.core.state().keys().keys(), 1);
    }
}
