//! Committed entries that cost far more than their size, as another member can propose them (safety rules 18 and 19).

use super::*;
use crate::apply::pause::ApplyPause;
use crate::budget::MemoryBudget;
use ringd_disk::faulty::FaultyDisk;
use ringd_memory::pool::Pool;

const MIB: usize = 1 << 20;

fn budget() -> MemoryBudget {
    MemoryBudget::new(64 << 20, MIB)
}

fn small() -> BootOptions {
    let mut boot = boot();
    boot.options.memory = budget().log_core;
    boot
}

/// A transaction that compares the value of every key, and then puts `key`.
pub(super) fn slow_entry(key: &'static str) -> InternalRaftRequest {
    let compare = Compare {
        key: "\0".into(),
        range_end: "\0".into(),
        target: compare::CompareTarget::Value as i32,
        target_union: Some(compare::TargetUnion::Value("".into())),
        ..Default::default()
    };
    txn_entry(vec![compare], [put_request(key, "")])
}

/// A transaction that puts `count` keys without values, whose names begin with `prefix`.
pub(super) fn keys_entry(prefix: &str, count: usize) -> InternalRaftRequest {
    txn_entry(
        Vec::new(),
        (0..count).map(|key| put_request(format!("{prefix}{key:05}"), "")),
    )
}

impl<D: Disk> LogCoreHarness<D> {
    /// Runs one loop iteration, and returns the tokens of the writes that it has answered.
    fn answered_in_one_iteration(&mut self) -> Vec<u64> {
        self.core.iterate(&mut self.disk, self.now).unwrap();
        self.complete_io();
        let tokens = self.core.take_replies().filter_map(|(_, reply)| match reply {
            Reply::Applied { token, .. } => Some(token),
            _ => None,
        });
        tokens.collect()
    }

    pub(super) fn revision(&self) -> i64 {
        self.core.state().readable().revision
    }
}

#[test]
fn rule_18_slow_transactions_are_answered_and_stored_before_the_last_is_applied() {
    const SLOW: usize = 200;
    let mut harness = LogCoreHarness::new(boot());
    harness.apply(keys_entry("key", 5000));
    let before = harness.revision();
    for _ in 0..SLOW {
        harness.propose(&slow_entry("slow"), 0);
    }
    let mut answered = 0;
    while answered < SLOW {
        harness.now += TICK / 50;
        answered += harness.answered_in_one_iteration().len();
        assert_eq!(answered as i64, harness.revision() - before, "a result is held back");
    }
    let stored = harness.core.pages().root().fields().revision;
    assert!(stored > before, "no checkpoint ran meanwhile");
}

#[test]
fn rule_18_write_is_answered_while_the_long_entry_behind_it_is_applied() {
    for long in [slow_entry("slow"), delete_entry("key", "kez")] {
        let mut harness = LogCoreHarness::new(boot());
        harness.apply(keys_entry("key", 5000));
        let put = harness.propose(&put_entry(put_request("first", "")), 0);
        harness.propose(&long, 0);
        let mut answers = std::iter::repeat_with(|| harness.answered_in_one_iteration());
        assert_eq!(answers.find(|tokens| !tokens.is_empty()), Some(vec![put]));
        assert!(!harness.core.storage.is_apply_idle());
    }
}

/// A member whose disk is full, and that has one key of a MiB.
fn on_a_full_disk() -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), small());
    harness.put("key", &vec![b'v'; MIB]);
    harness.pass(Duration::from_secs(1));
    let allocated = harness.disk.volume().allocated();
    harness.disk.set_capacity(Some(allocated));
    harness
}

/// Proposes a put that copies the value of that key, past all admission.
fn copy_value(harness: &mut LogCoreHarness<FaultyDisk>) {
    let put = PutRequest {
        ignore_value: true,
        ..put_request("key", "")
    };
    harness.core.propose_internal(put_entry(put), harness.now);
}

#[test]
fn rule_19_apply_and_replay_on_a_full_disk_stay_within_the_budget_and_resume() {
    const COPIES: i64 = 100;
    let mut harness = on_a_full_disk();
    (0..COPIES).for_each(|_| copy_value(&mut harness));
    for _ in 0..2 {
        (0..20).for_each(|_| harness.pass(Duration::from_secs(1)));
        let used = harness.core.memory().total().max(harness.core.startup_bytes());
        assert!(used < 32 * MIB, "{} MiB", used / MIB);
        harness = harness.restart(small());
    }
    harness.disk.set_capacity(None);
    (0..20).for_each(|_| harness.pass(Duration::from_secs(1)));
    assert_eq!(harness.revision_of("key"), Some(2 + COPIES));
    assert!(harness.core.is_ready());
}

#[test]
fn rule_19_deletion_and_compaction_pass_where_a_put_would_wait() {
    let copy_and_wait = |harness: &mut LogCoreHarness<FaultyDisk>| {
        copy_value(harness);
        (0..2).for_each(|_| harness.pass(Duration::from_secs(1)));
    };
    let mut harness = on_a_full_disk();
    let fitting = (0..100).find(|_| {
        copy_and_wait(&mut harness);
        harness.core.storage.pause().is_some()
    });
    let mut harness = on_a_full_disk();
    (0..fitting.expect("a pause")).for_each(|_| copy_and_wait(&mut harness));
    harness.request(delete_entry("key", ""), 0).unwrap().result.unwrap();
    harness.compact().unwrap().result.unwrap();
}

#[test]
fn rule_19_deletion_that_exceeds_the_container_waits_for_a_higher_limit_even_at_startup() {
    let mut boot = small();
    (boot.options.memory.unstored_max, boot.options.memory.checkpoint_at) = (MIB as u64, 1 << 18);
    boot.options.memory.entry_peak_max = 4 * MIB;
    let mut harness = LogCoreHarness::new(boot.clone());
    harness.apply(keys_entry("few", 100));
    harness.apply(keys_entry("many", 30_000));
    harness.apply(delete_entry("few", "fex"));
    harness.core.propose_internal(delete_entry("many", "manz"), harness.now);
    harness.pass(Duration::from_secs(1));
    assert_eq!(harness.core.storage.pause(), Some(ApplyPause::Deletion));
    let mut harness = harness.restart(boot);
    harness.pass(Duration::from_secs(1));
    assert_eq!(harness.core.state().keys().live_keys(), 30_000);
    harness.core.share_memory(&Pool::new(budget().log_core.pool), &budget());
    (0..5).for_each(|_| harness.pass(Duration::from_secs(1)));
    assert_eq!(harness.core.state().keys().live_keys(), 0);
    assert!(harness.core.is_ready());
}

#[test]
fn rule_71_deletion_that_would_pause_apply_is_refused() {
    let mut boot = small();
    (boot.options.memory.unstored_max, boot.options.memory.checkpoint_at) = (MIB as u64, 1 << 18);
    boot.options.memory.entry_peak_max = 4 * MIB;
    let mut harness = LogCoreHarness::new(boot);
    harness.apply(keys_entry("many", 30_000));
    let delete = delete_entry("many", "manz");
    let mut request = proposal(1000, &delete, 0);
    if let Request::Propose { cost, .. } = &mut request {
        *cost = ringd_state_machine::state::cost::of_entry(&delete, harness.core.state().keys());
    }
    harness.core.handle(0, request, harness.now);
    let reason = RequestDropReason::DeletesTooMuch;
    assert!(matches!(harness.settle()[..], [Reply::Dropped { reason: given, .. }] if given == reason));
    assert_eq!(harness.core.storage.pause(), None);
}
