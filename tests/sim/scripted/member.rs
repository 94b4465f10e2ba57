//! Scripts for a single member.

use ringd_injected_bugs::ServerBug::*;
use ringd_sim::cluster::Feature::{self, *};
use ringd_sim::cluster::InjectedBug::{self, *};
use ringd_sim::cluster::Step::{self, *};
use ringd_sim::cluster::run_script;
use ringd_sim::driver::SimulationSuite;
use ringd_sim::load::{SHORT_LEASES, SHORT_TTL_S};
use ringd_sim::model::Op;
use ringd_sim::overload::{self, OverloadBug};

const SUITE: SimulationSuite =
    SimulationSuite { env_prefix: "RINGD_SIM", target: "-p ringd-sim-scripted", script_seeds: 2 };

fn assert_passes(feature: Feature, steps: &[Step]) {
    SUITE.assert_passes(|seed| run_script(seed, None, &[Standalone, feature], steps));
}

fn assert_detected(bug: InjectedBug, expected: &str, feature: Feature, steps: &[Step]) {
    SUITE.assert_detects(bug, expected, |seed, bug| run_script(seed, bug, &[Standalone, feature], steps));
}

/// For a member with a small quota, on which no reader pins pages or delays compactions.
fn assert_detected_without_readers(bug: InjectedBug, expected: &str, steps: &[Step]) {
    SUITE.assert_detects(bug, expected, |seed, bug| run_script(seed, bug, &[Standalone, SmallQuota, NoReaders], steps));
}

/// A power cut may keep all unsynced writes, so there are many.
fn power_cuts() -> Vec<Step> {
    vec![[Burst(30), Checkpoint(1), Crash(1), Start(1)]; 12].concat()
}

#[test]
fn lying_syncs_are_detected() {
    assert_detected(SyncsLie, "", Compactions, &power_cuts());
}

#[test]
fn response_before_persistence_is_detected() {
    assert_detected(AnswerBeforeCommit, "a read sees revision", Compactions, &[Put(1, 1), Crash(1), Start(1)]);
}

#[test]
fn meta_page_before_its_data_is_detected() {
    assert_detected(MetaBeforeData, "page file", Compactions, &power_cuts());
}

#[test]
fn dropped_record_is_detected() {
    assert_detected(DroppedRecord, "after startup", Compactions, &[Burst(50), Quiesce, Crash(1), Start(1)]);
}

#[test]
fn stale_read_is_detected() {
    assert_detected(StaleRead, "a read sees revision", Compactions, &[Burst(500)]);
}

#[test]
fn dropped_event_is_detected() {
    assert_detected(DroppedEvent, "watch client", Compactions, &[Burst(500)]);
}

#[test]
fn repeated_event_is_detected() {
    assert_detected(RepeatedEvent, "watch client", Compactions, &[Burst(500)]);
}

#[test]
fn progress_ahead_of_events_is_detected() {
    assert_detected(EarlyProgress, "watch client", Compactions, &[ProbeIdleWatches]);
}

#[test]
fn a_missing_eager_progress_notification_is_detected() {
    assert_detected(LostProgressHint, "still waits for revision", Compactions, &[ProbeIdleWatches]);
}

#[test]
fn an_unwanted_progress_notification_is_detected() {
    assert_detected(UnwantedProgress, "unwanted progress notification", Compactions, &[ProbeIdleWatches]);
}

#[test]
fn response_without_a_compaction_hold_is_detected() {
    assert_detected(DroppedHold, "a slow read", Compactions, &[Burst(1_000)]);
}

#[test]
fn unregistered_read_is_detected() {
    assert_detected(UnregisteredRead, "a slow read", Compactions, &[Burst(3_000)]);
}

const EXPIRY: &[Step] =
    &[Request(1, Op::Grant { id: SHORT_LEASES.start, ttl_s: SHORT_TTL_S }), Quiesce, ExpireLeases];

#[test]
fn early_lease_expiry_is_detected() {
    assert_detected(EarlyExpiry, "before its TTL", Compactions, EXPIRY);
}

#[test]
fn missing_lease_expiry_is_detected() {
    assert_detected(LateExpiry, "outlived its TTL", Compactions, EXPIRY);
}

#[test]
fn write_above_the_quota_is_detected() {
    let steps = [Load(1), Until(|stats| stats.alarms_raised > 0)];
    assert_detected(QuotaIgnored, "the quota was exhausted", SmallQuota, &steps);
}

/// No more than two values are uncompacted at any time.
#[test]
fn alarm_for_writes_that_outrun_a_checkpoint_is_detected() {
    let mut steps = vec![StallCheckpoints(1, 12_000), Run(1_000)];
    steps.extend(vec![[Store { key: 0, bytes: 100_000 }, Compact]; 44].concat());
    assert_detected_without_readers(Server(OutrunsCheckpoint), "did not fill the quota", &steps);
}

/// Each put begins a segment. The last one needs a segment for which the removal of a retained one makes room.
#[test]
fn refusal_just_before_a_segment_is_removed_is_detected() {
    let put = Store { key: 0, bytes: 600_000 };
    assert_detected(Server(RefusesBeforeSegment), "lacked space for a WAL segment for only", RetainedSegments, &[
        put.clone(), put.clone(), Compact, Checkpoint(1), Run(2_000),
        FillDisk(1), StallDisk(1, 5), put.clone(), put, Run(500),
    ]);
}

/// The last put waits for the checkpoint, because it does not fit beside the earlier ones.
#[test]
fn write_behind_a_stalled_checkpoint_is_refused_with_too_many_requests() {
    assert_passes(SmallQuota, &[
        StallDisk(1, 100), StallCheckpoints(1, 10_000), Run(1_000),
        Put(1, 1_100_000), Quiesce, Put(1, 1_100_000), Quiesce, Put(1, 1_100_000), Quiesce,
        Put(1, 1_100_000), Until(|stats| stats.overload_refusals > 0),
    ]);
}

#[test]
fn refusal_after_the_disk_has_space_again_is_detected() {
    let steps = [FillDisk(1), Load(1), Until(|stats| stats.refused > 0)];
    assert_detected(Server(StaysFull), "NoSpace although it has space", SmallBudget, &steps);
}

#[test]
fn delta_against_another_base_is_detected() {
    let steps = [Load(1), Until(|stats| stats.delta_entries > 100)];
    assert_detected(OtherDeltaBase, "differs from that of", Deltas, &steps);
}

#[test]
fn a_checkpoint_that_hangs_fails_the_liveness_check() {
    let steps = [Request(1, Op::put("key", vec![1])), Quiesce, Checkpoint(1)];
    assert_detected(CheckpointHangs, "liveness: ", Compactions, &steps);
}

/// Without the bug, this also has watches that could evict the pages that they are waiting for.
#[test]
fn an_ignored_budget_fails_the_memory_check() {
    let steps = [Load(1), Until(|stats| stats.saturated_iterations > 0), Burst(200)];
    assert_detected(BudgetIgnored, "memory: ", SmallBudget, &steps);
}

#[test]
fn deleting_and_compacting_frees_a_disk_that_stays_full() {
    assert_passes(SmallBudget, &[
        RecoverFromFullDisk, Until(|stats| stats.full_disks == 1 && stats.full_disk_recoveries == 1),
    ]);
}

/// A checkpoint must cope with a removed tombstone that was never stored, keep the deletions of an aborted one, and
/// be tried at shutdown although space was short earlier.
#[test]
fn checkpoints_after_compactions_and_a_full_disk_recover_the_same_state() {
    let steps = [
        Request(1, Op::put("key", vec![1])), Request(1, Op::Delete { key: "key".into(), end: Option::None }),
        Request(1, Op::put("key", vec![2])), Quiesce, Compact, Checkpoint(1), Crash(1), Start(1),
        Burst(100), Checkpoint(1), FillDisk(1), Compact, Load(1), Until(|stats| stats.refused > 0),
        Shutdown, Crash(1), Start(1),
    ];
    assert_passes(SmallBudget, &steps);
}

/// With this seed, all incomplete writes of the single connection fit into the write window's headroom.
#[test]
fn flow_that_never_queues_gets_only_its_share() {
    overload::run(751_776_272, OverloadBug::None).unwrap_or_else(|failure| panic!("{}", failure.reason));
}

#[test]
fn each_overload_checker_detects_its_bug() {
    for (bug, expected) in [
        (OverloadBug::FlowPerConnection, "fairness: weights"),
        (OverloadBug::OneFlow, "fairness: the light flow"),
        (OverloadBug::NeverResumed, "liveness: "),
        (OverloadBug::BackpressureIgnored, "memory: "),
    ] {
        SUITE.assert_fails(expected, |seed| overload::run(seed, bug));
    }
}
