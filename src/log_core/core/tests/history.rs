//! Disposable history is compacted before it exhausts a limit, and keys are created only while there is room to spare.

use super::*;
use crate::counters::Refusal;
use ringd_disk::faulty::FaultyDisk;

const QUOTA_BYTES: u64 = 4 << 20;
const VALUE_BYTES: usize = 20_000;
const MINUTE: Duration = Duration::from_mins(1);

fn options() -> BootOptions {
    let mut boot = boot();
    boot.options.quota_bytes = Some(QUOTA_BYTES);
    boot
}

impl LogCoreHarness<FaultyDisk> {
    fn is_disposable(&self) -> bool {
        self.core.storage.space().history.is_disposable()
    }

    fn write_for(&mut self, minutes: u32) {
        for _ in 0..minutes {
            self.pass(MINUTE);
            self.put("heartbeat", b"");
        }
    }

    /// Compacts as an apiserver does: after each interval, up to the revision of the interval before.
    fn compact_every(&mut self, minutes: u32, count: u32) {
        self.write_for(2);
        for _ in 0..count {
            let revision = self.revision();
            self.write_for(minutes);
            self.request(compaction_entry(revision, false), 0).unwrap();
        }
    }

    /// Puts a value, and lets time pass until the reply. Returns whether the put has succeeded.
    fn put_waiting(&mut self, key: &str, length: usize) -> bool {
        let wanted = self.propose(&put_entry(put_request(key.to_string(), vec![1; length])), length + 256);
        loop {
            self.now += Duration::from_millis(2);
            for reply in self.settle() {
                match reply {
                    Reply::Applied { token, outcome, .. } if token == wanted => return outcome.result.is_ok(),
                    Reply::Dropped { token, reason } if token == wanted => {
                        assert_eq!(reason, RequestDropReason::NoSpace);
                        return false;
                    }
                    _ => {}
                }
            }
        }
    }

    /// Rewrites one key with five times the quota, at 10 MB a second. Returns whether no put was refused.
    fn survives_runaway_writer(&mut self) -> bool {
        (0..5 * QUOTA_BYTES as usize / VALUE_BYTES).all(|_| self.put_waiting("runaway", VALUE_BYTES))
    }
}

fn compacted_like_kubernetes(boot: BootOptions) -> LogCoreHarness<FaultyDisk> {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
    harness.compact_every(5, 3);
    harness
}

#[test]
fn runaway_writer_is_never_refused_even_after_a_restart_and_recent_revisions_are_spared() {
    let mut harness = compacted_like_kubernetes(options());
    harness.pass(MINUTE);
    let mut harness = harness.restart(options());
    let mut written_at = std::collections::BTreeMap::new();
    for _ in 0..1000 {
        assert!(harness.put_waiting("runaway", VALUE_BYTES));
        written_at.insert(harness.revision(), harness.now);
        let compacted_at = written_at.get(&harness.core.state().readable().compact_revision);
        assert!(compacted_at.is_none_or(|at| *at + Duration::from_millis(1990) <= harness.now));
    }
    assert!(harness.alarms().is_empty() && harness.core.cx.counters.early_compactions > 0);
}

#[test]
fn early_compaction_discards_only_as_much_as_is_needed() {
    let mut harness = compacted_like_kubernetes(options());
    for number in 0..1000 {
        assert!(harness.put_waiting("runaway", VALUE_BYTES));
        harness.pass(TICK);
        let kept = harness.revision() - harness.core.state().readable().compact_revision;
        assert!(
            number < 200 || kept as u64 * VALUE_BYTES as u64 > QUOTA_BYTES / 2,
            "{kept} revisions"
        );
    }
}

#[test]
fn history_is_compacted_before_it_fills_the_index_or_the_disk() {
    let mut small_index = boot();
    small_index.options.memory.index_max = 1 << 20;
    let mut harness = compacted_like_kubernetes(small_index);
    for number in 0..3000 {
        let key = format!("{number:01000}");
        assert!(harness.put_waiting(&key, 0), "put {number}");
        harness.request(delete_entry(key, ""), 0).unwrap();
    }

    let mut harness = compacted_like_kubernetes(boot());
    assert!(harness.survives_runaway_writer());
    harness.pass(MINUTE);
    assert_eq!(harness.core.cx.counters.early_compactions, 0);
    let write_bytes = Some(1 << 20);
    harness.core.handle(0, Request::FreeSpace { write_bytes }, harness.now);
    harness.pass(TICK);
    assert!(harness.core.cx.counters.early_compactions > 0);
}

#[test]
fn cluster_that_has_not_shown_its_history_to_be_disposable_loses_no_revision() {
    type Case = (fn(&mut Options), fn(&mut LogCoreHarness<FaultyDisk>));
    let cases: [Case; 7] = [
        (|_| {}, |_| {}),
        (|_| {}, |harness| harness.compact_every(5, 2)),
        (|_| {}, |harness| harness.compact_every(20, 4)),
        (
            |_| {},
            |harness| {
                [(5, 3), (20, 1)]
                    .into_iter()
                    .for_each(|(minutes, count)| harness.compact_every(minutes, count))
            },
        ),
        (
            |_| {},
            |harness| {
                harness.compact_every(5, 3);
                harness.write_for(31);
            },
        ),
        (
            |options| options.protects_space = false,
            |harness| harness.compact_every(5, 3),
        ),
        (
            |options| options.auto_compaction = AutoCompaction::Periodic(60 * MINUTE),
            |harness| harness.compact_every(5, 3),
        ),
    ];
    for (number, (configure, compact)) in cases.into_iter().enumerate() {
        let mut boot = options();
        configure(&mut boot.options);
        let mut harness = LogCoreHarness::start(FaultyDisk::new(1), boot);
        compact(&mut harness);
        let compacted = harness.core.state().readable().compact_revision;
        assert!(!harness.survives_runaway_writer(), "case {number}");
        harness.pass(MINUTE);
        assert_eq!(harness.core.state().readable().compact_revision, compacted);
        assert_eq!(harness.alarms().len(), 1);
    }
}

#[test]
fn only_the_compactions_of_clients_keep_the_history_disposable_even_if_they_fail() {
    for client_compacts in [true, false] {
        let mut harness = compacted_like_kubernetes(options());
        for _ in 0..5 {
            let revision = harness.revision();
            harness.write_for(5);
            (0..200).for_each(|_| _ = harness.put_waiting("runaway", VALUE_BYTES));
            if client_compacts {
                let outcome = harness.request(compaction_entry(revision, false), 0).unwrap();
                assert_eq!(outcome.result, Err(StateError::Compacted));
            }
        }
        harness.write_for(6);
        assert_eq!(harness.is_disposable(), client_compacts);
    }
}

#[test]
fn store_that_is_filled_with_keys_takes_updates_and_leases_and_is_cured_by_deletions() {
    let mut harness = compacted_like_kubernetes(options());
    let created = (0..).take_while(|number| harness.put_waiting(&format!("new/{number:03}"), VALUE_BYTES));
    let bytes = (created.count() * VALUE_BYTES) as u64;
    assert!(
        (QUOTA_BYTES * 85 / 100..QUOTA_BYTES * 88 / 100).contains(&bytes),
        "{bytes}"
    );
    assert_eq!(harness.core.cx.counters.refusals[Refusal::Creation as usize], 1);
    assert!((0..200).all(|_| harness.put_waiting("new/000", VALUE_BYTES)));
    harness.pass(MINUTE);
    harness.request(grant_entry(5, 100), 64).unwrap().result.unwrap();
    assert!(!harness.put_waiting("another", VALUE_BYTES) && harness.alarms().is_empty());
    harness.request(delete_entry("new/000", "new/010"), 0).unwrap();
    assert!(harness.put_waiting("another", VALUE_BYTES));
}
