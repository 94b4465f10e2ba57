//! A member gets out of a full disk after a mass deletion and a compaction, whatever the sizes of its values and the
//! timing of checkpoints and crashes. `RINGD_FULL_DISK_SEEDS` sets the number of random runs.

use super::*;
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::medium::SeededRng;

const MIB: usize = 1 << 20;
/// The bytes of keys and values in the store before the disk fills up.
const STORED_BYTES: usize = 16 * MIB;
const LARGE_VALUE_BYTES: usize = 300 << 10;
/// A put must be accepted within this much simulated time.
const RECOVERY: Duration = Duration::from_secs(60);

fn options() -> BootOptions {
    let mut boot = boot();
    let memory = &mut boot.options.memory;
    (memory.checkpoint_at, memory.unstored_max, memory.pending_max) = (512 << 10, 1536 << 10, 512 << 10);
    boot.pages.reserve_pages = 512;
    // Spare segments would be disk space that is freed without any deletion.
    boot.replica.wal.max_wals = 1;
    boot
}

/// The shape of a store. Runs of `run` keys that stay alternate with runs of `gap` keys that are deleted.
#[derive(Clone, Copy, Debug)]
struct KeyDeletionPattern {
    key_bytes: usize,
    value_bytes: usize,
    run: usize,
    gap: usize,
}

struct FullDiskMember {
    harness: LogCoreHarness<FaultyDisk>,
    /// The acknowledged keys that are never deleted.
    kept: Vec<String>,
    deleted: Vec<String>,
}

fn sized_put(key: &str, value_bytes: usize) -> PutRequest {
    put_request(key.to_string(), vec![b'v'; value_bytes])
}

impl FullDiskMember {
    /// A member whose disk has `free_bytes` left, beyond its reserve and its next WAL segment.
    fn new(layout: KeyDeletionPattern, free_bytes: usize) -> FullDiskMember {
        let mut harness = LogCoreHarness::start(FaultyDisk::new(1), options());
        let record_bytes = layout.key_bytes + layout.value_bytes;
        let key = |number: usize| {
            let is_kept = number % (layout.run + layout.gap) < layout.run;
            let prefix = if is_kept { "kept" } else { "gone" };
            format!("{prefix}/{number:0>width$}", width = layout.key_bytes - 5)
        };
        let keys: Vec<String> = (0..STORED_BYTES / record_bytes).map(key).collect();
        for keys in keys.chunks((128 << 10) / record_bytes) {
            harness.pass(TICK);
            harness.apply(txn_entry(
                Vec::new(),
                keys.iter().map(|key| sized_put(key, layout.value_bytes)),
            ));
        }
        (0..3).for_each(|_| harness.pass(Duration::from_secs(40)));
        let (kept, deleted) = keys.into_iter().partition(|key| key.starts_with("kept"));
        let mut member = FullDiskMember { harness, kept, deleted };
        member.leave_free(free_bytes);
        member
    }

    fn leave_free(&mut self, bytes: usize) {
        let disk = &mut self.harness.disk;
        disk.set_capacity(Some(disk.volume().allocated() + bytes as u64));
    }

    fn try_put(&mut self, value_bytes: usize) -> bool {
        let key = format!("new/{}", self.kept.len());
        let request = put_entry(sized_put(&key, value_bytes));
        let is_accepted = self.harness.request(request, value_bytes).is_ok();
        self.kept.extend(is_accepted.then_some(key));
        is_accepted
    }

    /// Puts until writes are refused.
    fn fill(&mut self, value_bytes: usize) {
        let accepted = (0..1000).take_while(|_| self.try_put(value_bytes)).count();
        assert!(accepted < 1000, "the disk never got full");
    }

    /// Puts until writes stay refused after the WAL and the page file have freed what they can.
    fn exhaust(&mut self) {
        let mut accepted = usize::MAX;
        while accepted != self.kept.len() {
            accepted = self.kept.len();
            self.pass_ticks(50);
            self.fill(LARGE_VALUE_BYTES);
        }
    }

    fn delete(&mut self) {
        let request = delete_entry("gone/", "gone0");
        self.harness.request(request, 0).unwrap().result.unwrap();
    }

    fn compact(&mut self) {
        self.harness.compact().unwrap().result.unwrap();
    }

    fn pass_ticks(&mut self, ticks: u64) {
        (0..ticks).for_each(|_| self.harness.pass(TICK));
    }

    /// Kills the member `iterations` loop iterations into whatever is due next, and restarts it.
    fn crash_after(mut self, iterations: u64) -> FullDiskMember {
        let harness = &mut self.harness;
        let mut completions = Vec::new();
        for _ in 0..iterations {
            harness.disk.poll(&mut completions);
            let is_idle = completions.is_empty();
            for completion in completions.drain(..) {
                harness.core.completed(completion).unwrap();
            }
            if !harness.core.iterate(&mut harness.disk, harness.now).unwrap() && is_idle {
                harness.now += TICK;
            }
        }
        harness.disk.kill(iterations);
        self.harness = self.harness.restart(options());
        self
    }

    /// Writes enough to need several checkpoints, waits until all of it is stored, and checks that nothing is lost.
    fn assert_recovers(mut self, value_bytes: usize, case: &str) {
        for _ in 0..3 * MIB / value_bytes {
            let until = self.harness.now + RECOVERY;
            while !self.try_put(value_bytes) {
                let cause = self.harness.core.storage.checkpoints().last_failure();
                assert!(self.harness.now < until, "{case}: writes are still refused: {cause:?}");
                self.harness.pass(TICK);
            }
        }
        (0..RECOVERY.as_secs()).for_each(|_| self.harness.pass(Duration::from_secs(1)));
        let core = &self.harness.core;
        assert!(
            core.storage.checkpoints().covers(core.state()),
            "{case}: checkpoints still fail"
        );
        assert_eq!(core.storage.space().shortage(), None, "{case}");
        let member = self.crash_after(0);
        let exists = |key: &String| member.harness.revision_of(key).is_some();
        assert!(member.kept.iter().all(exists), "{case}: a key is lost");
        assert!(!member.deleted.iter().any(exists), "{case}: a deleted key is back");
        assert!(member.harness.disk.violations().is_empty(), "{case}");
    }
}

/// A key layout whose deletion frees only a few adjacent pages: too few for a large value or a usual hole punch.
const SCATTERED: KeyDeletionPattern = KeyDeletionPattern {
    key_bytes: 20,
    value_bytes: 8000,
    run: 1,
    gap: 4,
};

/// A key layout whose deletion frees long ranges of adjacent pages, in which holes are punched.
const CLUSTERED: KeyDeletionPattern = KeyDeletionPattern {
    key_bytes: 500,
    value_bytes: 700,
    run: 300,
    gap: 3000,
};

#[test]
fn large_values_are_stored_after_a_deletion_that_frees_only_scattered_pages() {
    let mut member = FullDiskMember::new(SCATTERED, 0);
    member.exhaust();
    member.delete();
    member.compact();
    member.assert_recovers(LARGE_VALUE_BYTES, "scattered");
}

#[test]
fn a_checkpoint_uses_the_reserve_instead_of_holes_when_little_disk_space_is_left() {
    let mut member = FullDiskMember::new(CLUSTERED, 0);
    member.exhaust();
    member.delete();
    member.compact();
    member.pass_ticks(100);
    // Another process takes most of the space that hole punching freed. The rest still passes the free space check.
    member.leave_free(200 << 10);
    member.fill(LARGE_VALUE_BYTES);
    member.pass_ticks(20);
    let core = &member.harness.core;
    assert!(
        core.storage.checkpoints().covers(core.state()),
        "the first retry did not succeed"
    );
}

#[test]
fn restarts_on_a_full_disk_admit_no_writes_into_the_reserve() {
    let mut member = FullDiskMember::new(CLUSTERED, 0);
    member.exhaust();
    for _ in 0..3 {
        member.pass_ticks(30);
        member = member.crash_after(0);
        assert!(!member.try_put(LARGE_VALUE_BYTES));
    }
    member.delete();
    member.compact();
    member.assert_recovers(LARGE_VALUE_BYTES, "restarts");
}

#[test]
fn a_restart_does_not_give_up_the_space_of_the_next_wal_segment() {
    let mut member = FullDiskMember::new(SCATTERED, 0);
    member.harness.disk.clear_events();
    let mut member = member.crash_after(0);
    member.pass_ticks(100);
    let mut events = member.harness.disk.events().iter();
    assert!(!events.any(|event| event.operation == "remove" && event.path.extension() == Some("tmp".as_ref())));
    assert!(member.try_put(1));
}

#[test]
fn rule_8_write_waits_while_a_retained_segment_makes_room_for_the_next() {
    let mut boot = options();
    boot.replica.wal.max_wals = 0;
    boot.replica.wal.segment_bytes = 2 * MIB as u64;
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
    let put = || put_entry(sized_put("key", LARGE_VALUE_BYTES));
    for _ in 0..40 {
        harness.apply(put());
        harness.compact().unwrap().result.unwrap();
        harness.pass(Duration::from_secs(40));
    }
    // The retained segments are all the space that is left, so one of the next puts causes a failed preallocation.
    harness.disk.set_capacity(Some(harness.disk.volume().allocated()));
    let mut completions = Vec::new();
    while !harness.core.cx.replica.wal_ref().no_space() {
        harness.disk.poll(&mut completions);
        let is_idle = completions.is_empty();
        for completion in completions.drain(..) {
            harness.core.completed(completion).unwrap();
        }
        if !harness.core.iterate(&mut harness.disk, harness.now).unwrap() && is_idle {
            assert!(
                harness.propose(&put(), LARGE_VALUE_BYTES) < 200,
                "the WAL never lacked space"
            );
        }
    }
    let token = u64::MAX;
    let mut large = proposal(token, &put_entry(sized_put("key", MIB)), MIB);
    if let Request::Propose { flow, .. } = &mut large {
        *flow = Some(ringd_flow::Flow { id: 1, weight: 1 });
    }
    harness.core.handle(0, large, harness.now);
    let replies = harness.settle();
    let is_applied = |reply: &Reply| matches!(reply, Reply::Applied { token: own, .. } if *own == token);
    assert!(replies.iter().any(is_applied), "{replies:?}");
}

#[test]
fn deleting_keys_without_values_frees_the_reserve_for_their_tombstones() {
    let layout = KeyDeletionPattern {
        key_bytes: 900,
        value_bytes: 0,
        ..CLUSTERED
    };
    let mut member = FullDiskMember::new(layout, 0);
    member.exhaust();
    member.delete();
    member.compact();
    member.assert_recovers(LARGE_VALUE_BYTES, "no values");
}

#[test]
fn compacted_records_are_deleted_while_newer_changes_do_not_fit() {
    let layout = KeyDeletionPattern {
        key_bytes: 20,
        value_bytes: 500,
        run: 1,
        gap: 3,
    };
    let mut member = FullDiskMember::new(layout, 0);
    member.exhaust();
    member.delete();
    member.compact();
    while !member
        .harness
        .core
        .storage
        .checkpoints()
        .covers(member.harness.core.state())
    {
        member.harness.pass(TICK);
    }
    assert!(member.harness.core.has_removed());
    // Like a follower's entries, these puts bypass the space check. They exceed the disk space reserve.
    for _ in 0..20 {
        let key = format!("new/{}", member.kept.len());
        let request = put_entry(sized_put(&key, LARGE_VALUE_BYTES));
        member.harness.core.propose_internal(request, member.harness.now);
        member.kept.push(key);
    }
    member.harness.settle();
    member.assert_recovers(LARGE_VALUE_BYTES, "beyond the reserve");
}

#[test]
fn a_member_recovers_with_any_layout_and_any_timing_of_crashes() {
    let seeds = std::env::var("RINGD_FULL_DISK_SEEDS").map_or(12, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let mut random = SeededRng::new(seed);
        let mut pick = |choices: &[usize]| choices[random.below(choices.len() as u64) as usize];
        let run = pick(&[1, 3, 20, 100]);
        let layout = KeyDeletionPattern {
            key_bytes: pick(&[400, 900]),
            value_bytes: pick(&[100, 700, 5000, 40_000]),
            run,
            gap: run * pick(&[4, 9]),
        };
        let sizes = [20_000, 70_000, LARGE_VALUE_BYTES];
        let before = pick(&sizes);
        let after = pick(&sizes);
        let mut member = FullDiskMember::new(layout, pick(&[0, 100 << 10, MIB, 3 * MIB]));
        // Each stage of the scenario is followed by a pause, crashes, or neither.
        for stage in 0..6 {
            match stage {
                0..3 if random.coin() => member.fill(before),
                3 => member.delete(),
                4 => member.compact(),
                5 => drop(member.try_put(after)),
                _ => {}
            }
            if random.coin() {
                member.pass_ticks(random.below(40));
            }
            while random.below(5) < 2 {
                member = member.crash_after(random.below(400));
            }
        }
        member.assert_recovers(after, &format!("seed {seed}, {layout:?}"));
    }
}
