//! Scripts for clusters.

use ringd_config::membership::LearnerRole::{ReadOnly, Standby};
use ringd_injected_bugs::ServerBug::*;
use ringd_sim::cluster::Feature::{self, *};
use ringd_sim::cluster::InjectedBug::{self as Bug, Server};
use ringd_sim::cluster::PodStep::{Assemble, Duplicate, Fill, Halt, Lose, Mislist, Recover, Resize};
use ringd_sim::cluster::Step::*;
use ringd_sim::cluster::{Fault, Step, run_script};
use ringd_sim::driver::SimulationSuite;
use ringd_sim::load::SHORT_LEASES;
use ringd_sim::model::Op;

const SUITE: SimulationSuite =
    SimulationSuite { env_prefix: "RINGD_CLUSTER", target: "-p ringd-sim-scripted", script_seeds: 1 };

fn assert_passes(features: &[Feature], steps: &[Step]) {
    SUITE.assert_passes(|seed| run_script(seed, Bug::None, features, steps));
}

fn assert_detected(bug: Bug, expected: &str, features: &[Feature], steps: &[Step]) {
    SUITE.assert_detects(bug, expected, |seed, bug| run_script(seed, bug, features, steps));
}

#[test]
fn sending_before_persisting_is_detected() {
    assert_detected(Server(SendsBeforePersist), "a different one", &[], &[
        StallDisk(2, 2_000), StallDisk(3, 2_000), Load(1), Run(500),
        Crash(1), Crash(2), Crash(3),
        Start(2), Start(3), Write(2, 5),
    ]);
}

#[test]
fn appending_a_proposal_of_another_term_is_detected() {
    assert_detected(Server(IgnoresTerm), "applied twice", &[], &[Delay(2, 1, 500), Put(2, 1), Run(10), Lead(3)]);
}

#[test]
fn appending_a_repeated_proposal_is_detected() {
    assert_detected(Server(IgnoresSequence), "applied twice", &[], &[DuplicateMessages, Write(2, 5)]);
}

#[test]
fn proposals_that_a_timer_repeats_on_a_narrow_link_are_detected() {
    assert_detected(Server(ResendsByTimer), "makes no progress", &[], &[
        Narrow(2, 1, 200), Narrow(1, 2, 200), ExpectPuts(2, 15_000, 1_200),
    ]);
}

#[test]
fn entries_that_heartbeats_repeat_on_a_narrow_link_are_detected() {
    assert_detected(Server(ResendsOnHeartbeat), "makes no progress", &[], &[
        Crash(3), ExpectPuts(1, 5_000, 10), Narrow(1, 3, 200), Start(3), Run(4_000), Crash(2), ExpectPuts(1, 1, 100),
    ]);
}

#[test]
fn proposal_is_repeated_if_the_link_or_the_leader_has_dropped_it() {
    let acknowledged = Until(|stats| stats.acknowledged > 0);
    assert_passes(&[], &[Cut(2, 1), Put(2, 1), Run(700), Heal, acknowledged.clone()]);
    assert_passes(&[], &[Crash(3), BeginTransfer(3), Run(10), Put(2, 1), acknowledged]);
}

#[test]
fn proposal_of_a_cancelled_write_is_detected() {
    assert_detected(Server(IgnoresWithdrawals), "after it was cancelled", &[CancelledCalls], &[
        Crash(1), CancelledPut(2), Until(|stats| stats.cancelled > 0), Write(3, 5),
    ]);
}

#[test]
fn proposal_after_a_partition_is_detected() {
    for id in [1, 2] {
        assert_detected(Server(IgnoresLostContact), "after it had expired", &[CancelledCalls], &[
            Isolate(id), ForgottenPut(id), Run(2_000), Heal, Run(2_000),
        ]);
    }
}

#[test]
fn write_that_fails_although_its_member_is_in_contact_is_detected() {
    assert_detected(Server(DoubtsContact), "failed with LeaderFailed", &[], &[Isolate(1), Put(3, 1), Run(3_000)]);
}

#[test]
fn message_of_the_leaders_earlier_term_fails_no_write() {
    assert_passes(&[], &[
        Delay(1, 3, 3_000), Run(150), Heal, Lead(2), Lead(1), Run(2_200),
        Crash(1), Put(3, 1), Run(3_000),
    ]);
}

#[test]
fn election_on_one_members_word_is_detected() {
    assert_detected(Server(SkipsPreVote), "caused an election", &[], &[Failover(Fault::FalseReports)]);
}

#[test]
fn counting_receipts_toward_a_quorum_is_detected() {
    assert_detected(Server(CountsReceipts), "not durable on a quorum", &[], &[Failover(Fault::QuorumDisksStalled)]);
}

#[test]
fn election_that_slow_syncs_prevent_is_detected() {
    let steps = [SlowSyncs(1_500), Crash(1), ExpectProgress];
    assert_detected(Server(SlowVotes), "a leader is elected with the sync times", &[], &steps);
}

#[test]
fn needless_handover_of_a_slow_leader_is_detected() {
    let steps = [Write(1, 5), ExpectLeaderStays(600)];
    assert_detected(Server(HandsOverEarly), "a working leader was replaced", &[], &steps);
}

#[test]
fn lying_syncs_are_detected() {
    let round = [Write(1, 20), Crash(1), Crash(2), Crash(3), Start(1), Start(2), Start(3)];
    assert_detected(Bug::SyncsLie, "", &[], &vec![round; 4].concat());
}

#[test]
fn stale_read_is_detected() {
    assert_detected(Bug::StaleRead, "not linearizable", &[], &[Cut(1, 3), Write(1, 20), StopLoad, Read(3)]);
}

#[test]
fn serving_before_catching_up_is_detected() {
    assert_detected(Bug::EarlyReadiness, "before it has caught up", &[], &[Crash(3), Write(1, 20), Start(3)]);
}

#[test]
fn dropped_event_is_detected() {
    assert_detected(Bug::DroppedEvent, "watch client", &[], &[Write(1, 100)]);
}

#[test]
fn response_before_commit_is_detected() {
    assert_detected(Bug::AnswerBeforeCommit, "not linearizable", &[], &[Put(1, 1), Crash(1), Write(2, 5)]);
}

#[test]
fn expiry_without_confirmed_leadership_is_detected() {
    assert_detected(Bug::UnconfirmedExpiry, "a member revoked lease", &[], &[
        Request(1, Op::Grant { id: SHORT_LEASES.start, ttl_s: 5 }), Quiesce,
        Lead(2), Run(3_000), Renew, Run(4_000),
    ]);
}

#[test]
fn sole_voter_renews_leases_without_its_log_core() {
    assert_passes(&[SoleInitialMember], &[Load(1), Until(|stats| stats.renewed_locally > 0)]);
}

/// The deposed leader's requests lie beyond the end of its successor's log, and no later write resolves them.
#[test]
fn requests_of_a_deposed_leader_do_not_stay_pending() {
    assert_passes(&[OlderInitialMember], &[Isolate(1), Put(1, 1), Put(1, 1), Put(1, 1), Run(3_000), Heal, Quiesce]);
}

#[test]
fn entry_that_startup_releases_from_memory_is_checked() {
    assert_passes(&[SoleInitialMember, ShortLogs], &[
        vec![Put(1, 3_000); 20],
        vec![CrashAfterWrite(1), Start(1), Until(|stats| stats.entries_only_in_wal > 0)],
    ].concat());
}

#[test]
fn members_join_and_leave_despite_a_disk_error_and_a_clock_jump() {
    assert_passes(&[], &[
        Write(1, 5), BreakDisk(1), Until(|stats| stats.disk_errors > 0), Settle,
        JumpClock(2, 3_000), Run(1_000), Add(4), StopLoad, Settle,
        Promote(4), Until(|stats| stats.promoted > 0), Settle, Lead(4), Settle,
        Remove(2), Until(|stats| stats.removed > 0),
    ]);
}

#[test]
fn rule_69_refusal_for_one_members_full_disk_is_detected() {
    // The first puts exceed what the member has preallocated, and no checkpoint makes room while they may wait.
    assert_detected(Server(ImposesOwnLimit), "makes no progress", &[ShortLogs], &[
        FillDisk(1), StallCheckpoints(1, 800), ExpectPuts(1, 1_000_000, 200), ExpectPuts(2, 15_000, 200),
    ]);
}

#[test]
fn too_many_requests_without_a_load_are_detected() {
    assert_detected(Server(RefusesConcurrentWrites), "TooManyRequests without", &[], &[Latency(100), Write(1, 10)]);
}

#[test]
fn quorum_with_full_disks_rejects_writes() {
    // The load first has to use up what the members have preallocated.
    assert_passes(&[ShortLogs, Deltas], &[
        FillDisk(1), FillDisk(2), Load(1), Run(60_000), Until(|stats| stats.refused > 0),
    ]);
}

#[test]
fn member_catches_up_from_the_leaders_wal_after_a_slow_snapshot() {
    assert_passes(&[ShortLogs], &[
        Crash(3), Write(1, 100), Start(3), Until(|stats| stats.snapshots > 0),
        Isolate(3), Write(1, 50), Heal, Until(|stats| stats.read_back > 0),
    ]);
}

/// With short logs, member 3 needs a snapshot.
const SNAPSHOT: &[Step] = &[Crash(3), Write(1, 100), Start(3), Until(|stats| stats.installed > 0)];

#[test]
fn corrupted_snapshot_value_is_detected() {
    assert_detected(Bug::AlteredSnapshot, "HashKV", &[ShortLogs], SNAPSHOT);
}

#[test]
fn snapshot_is_installed_once_although_aborted_and_duplicated() {
    assert_passes(&[ShortLogs], &[
        Crash(3), Write(1, 100), Start(3), Until(|stats| stats.snapshots > 0),
        LoseMessages, Until(|stats| stats.broken_snapshots > 0),
        Heal, Until(|stats| stats.installed_in_process > 0 && stats.known_snapshots > 0),
    ]);
}

#[test]
fn native_snapshot_resumes_after_a_broken_connection_and_a_crash() {
    assert_passes(&[ShortLogs, NativeSnapshots], &[
        Crash(3), Write(1, 100), Start(3), Until(|stats| stats.snapshots > 0),
        LoseMessages, Until(|stats| stats.resumed_snapshots > 0),
        Heal, Kill(3), Start(3), Until(|stats| stats.partial_snapshots_found > 0 && stats.installed > 0),
    ]);
}

#[test]
fn unverified_pages_of_a_native_snapshot_are_detected() {
    assert_detected(Bug::UnverifiedPages, "is corrupt", &[ShortLogs, NativeSnapshots], SNAPSHOT);
}

#[test]
fn unsynced_native_snapshot_is_detected() {
    // A power cut may keep all unsynced writes, so there are many.
    let steps = vec![[Crash(3), Write(1, 40), Start(3), Settle]; 10].concat();
    assert_detected(Bug::UnsyncedSnapshot, "snap/db", &[ShortLogs, NativeSnapshots], &steps);
}

#[test]
fn sources_identity_in_a_native_snapshot_is_detected() {
    assert_detected(Bug::SourcesIdentity, "the WAL belongs to", &[ShortLogs, NativeSnapshots], SNAPSHOT);
}

#[test]
fn native_snapshot_older_than_requested_is_detected() {
    assert_detected(Bug::StaleSnapshotSource, "retained log", &[Corruption, NativeSnapshots], REPAIR);
}

/// Member 3 acknowledges entries while it fetches the snapshot that repairs it. Its source's checkpoint is old.
const REPAIR: &[Step] = &[
    Write(1, 10), Checkpoint(2), Write(1, 20),
    Latency(100), CorruptPage(3), Until(|stats| stats.repairs_from_peers > 0),
];

#[test]
fn repair_that_drops_the_log_is_detected() {
    assert_detected(Bug::RepairDropsLog, "has lost entries", &[Corruption, NativeSnapshots], REPAIR);
}

#[test]
fn repair_from_an_older_snapshot_is_detected() {
    assert_detected(Server(TakesOlderSnapshot), "went back", &[Corruption, NativeSnapshots], REPAIR);
}

#[test]
fn export_that_drops_acknowledged_entries_is_detected() {
    let features = [Corruption, NativeSnapshots, Copies];
    assert_detected(Server(ExportDropsLog), "drops acknowledged entries", &features, REPAIR);
}

#[test]
fn member_restarts_for_a_repair_without_native_snapshots() {
    assert_passes(&[Corruption], &[Write(1, 20), CorruptPage(3), Until(|stats| stats.repairs_by_restart > 0)]);
}

#[test]
fn member_starts_without_its_page_file_and_is_repaired() {
    assert_passes(&[Corruption, NativeSnapshots, ShortLogs, SmallSegments], &[
        Write(1, 200), Crash(3), CorruptMetaPages(3),
        Start(3), Until(|stats| stats.starts_without_state > 0 && stats.repairs_from_peers > 0),
    ]);
}

#[test]
fn backup_from_a_member_without_its_log_is_detected() {
    assert_detected(Bug::BackupInAnyState, "is stale", &[Corruption, Copies], &[
        Write(1, 30), Crash(3), CorruptWal(3), Isolate(3), Start(3), Run(3_000),
    ]);
}

#[test]
fn vote_with_a_lost_log_is_detected() {
    assert_detected(Server(VotesWithLostLog), "a different one", &[Corruption], &[
        // The writes that member 3 misses follow a checkpoint closely, so that only the WAL of member 2 has them.
        Write(1, 50), StopLoad, Quiesce, Checkpoint(2),
        Cut(1, 3), Write(1, 5),
        Crash(1), Crash(2), CorruptWal(2), Start(2), Run(8_000),
    ]);
}

/// The leader stays, and remembers the entries that member 2 has acknowledged and lost.
const LOST_LOG: &[Step] = &[
    Write(1, 30), StopLoad, Quiesce,
    Crash(2), CorruptWal(2), Start(2), Until(|stats| stats.replaced_wals > 0), Run(2_000),
];

#[test]
fn following_the_old_leader_with_a_lost_log_is_detected() {
    assert_detected(Server(FollowsOldLeader), "has lost entries", &[Corruption], LOST_LOG);
}

#[test]
fn forgotten_term_is_detected() {
    assert_detected(Bug::ForgottenTerm, "has lost entries", &[Corruption], LOST_LOG);
}

#[test]
fn difference_without_a_warning_is_detected() {
    let (features, steps) = ([Divergence, NativeSnapshots], [Diverge(2, 1), Until(|stats| stats.divergences > 0)]);
    assert_detected(Bug::UnreportedDifference, "until the difference is reported", &features, &steps);
}

#[test]
fn rule_53_delta_against_a_value_of_the_odd_member_is_detected() {
    assert_detected(Server(TrustsLocalBases), "Settle", &[Divergence, NativeSnapshots], &[
        Alter(3), Crash(2), UpdateAltered(3), UpdateAltered(3),
        Request(1, Op::Compact { revision: 5, physical: true }), Run(2_000),
        Crash(3), Start(3), Start(2), Settle, UpdateAltered(1), Mend(3),
    ]);
}

#[test]
fn rule_53_repair_from_the_odd_member_is_detected() {
    let features = [Corruption, Divergence, NativeSnapshots, FiveMembers];
    assert_detected(Server(IgnoresHashes), "member 3 after startup: HashKV", &features, &[
        Alter(2), CorruptPage(3), Until(|stats| stats.repairs_from_peers > 0), Mend(2),
    ]);
}

#[test]
fn standby_learner_that_ignores_a_failed_succession_is_detected() {
    assert_detected(Server(ForgetsVacancy), "until the voter is replaced", &[Autopilot, Role(Standby)], &[
        Add(4), Settle, Add(5), Settle, Add(6), Settle, Run(2_000), Crash(3), Claim(3),
    ]);
}

#[test]
fn scrubber_that_confirms_against_old_targets_is_detected() {
    assert_detected(Bug::StaleScrubTargets, "reports intact files", &[Rewrites, ShortLogs], &[Write(1, 200)]);
}

#[test]
fn segment_retired_before_its_checkpoint_is_detected() {
    assert_detected(Server(RetiresEarly), "a segment is missing", &[Rewrites], &[
        Write(1, 30), CorruptWal(2), Until(|stats| stats.retired_segments > 0), Crash(2), Start(2),
    ]);
}

/// The first recycling may follow a checkpoint that has let the member remove its other segments.
#[test]
fn segment_recycled_before_its_checkpoint_is_detected() {
    assert_detected(Server(RecyclesEarly), "older than the WAL", &[Rewrites, SmallSegments], &[
        DenySegments(2), Load(1), Until(|stats| stats.recycled_segments > 1), Run(5), Crash(2), Start(2),
    ]);
}

#[test]
fn delta_against_another_base_is_detected() {
    let steps = [Load(1), Until(|stats| stats.delta_entries > stats.failed_deltas)];
    assert_detected(Bug::OtherDeltaBase, "cannot expand an entry", &[Deltas], &steps);
}

/// An older member joins a cluster whose log has delta entries.
const OLDER_JOINS: &[Step] = &[
    Load(1), Until(|stats| stats.delta_entries > 10), StopLoad,
    Add(4), Settle, Until(|stats| stats.dropped_deltas > 0 && stats.expanded_deltas > 0),
];

#[test]
fn sending_a_delta_entry_to_an_older_member_is_detected() {
    assert_detected(Bug::DeltasToAnyMember, "cannot read", &[Deltas, OlderFourth], OLDER_JOINS);
}

#[test]
fn older_member_that_gets_no_substitute_for_a_delta_entry_is_detected() {
    assert_detected(Bug::NoDeltaSubstitutes, "until all members follow", &[Deltas, OlderFourth], OLDER_JOINS);
}

#[test]
fn sending_quotas_to_an_older_member_is_detected() {
    assert_detected(Server(IgnoresMissingFeature), "cannot enforce", &[Quotas, OlderFourth], &[
        Quota(1_000), Load(1), Until(|stats| stats.quota_refusals > 0),
        Add(4), Run(3_000),
        Quota(0), Until(|stats| stats.checks_after_quotas > 0),
    ]);
}

#[test]
fn member_that_ignores_a_fence_is_detected() {
    let steps = [Fence, Run(100), Put(1, 1), Until(|stats| stats.fence_refusals > 0)];
    assert_detected(Server(IgnoresFences), "passed the fence", &[Fences], &steps);
}

/// Every member raises its own alarm, and must disarm it whether or not another has done so first.
const FULL_INDEX: &[Step] =
    &[Load(1), Until(|stats| stats.alarms_raised >= 3), StopLoad, Quiesce, RecoverFromNospace];

#[test]
fn alarm_before_the_index_is_full_is_detected() {
    assert_detected(Bug::EarlyAlarm, "raised NOSPACE although", &[SmallIndex], FULL_INDEX);
}

#[test]
fn disarming_with_a_full_index_is_detected() {
    assert_detected(Bug::EarlyDisarm, "disarmed NOSPACE although", &[SmallIndex], FULL_INDEX);
}

#[test]
fn member_added_as_a_voter_is_detected() {
    assert_detected(Bug::VoterFirst, "added as a voter", &[Autopilot], &[Add(4)]);
}

/// The voter that is down postpones the promotion until the learner lags.
#[test]
fn promotion_of_a_lagging_learner_is_detected() {
    assert_detected(Server(IgnoresLag), "the learner lags", &[Autopilot], &[
        Load(1), Crash(3), Add(4), Run(2_000), StallDisk(4, 8_000), Run(3_000), Start(3), Run(3_000),
    ]);
}

/// Member 3 is due for replacement when member 2 has stopped responding, but its old responses still arrive.
#[test]
fn automatic_change_without_a_quorum_is_detected() {
    assert_detected(Server(IgnoresQuorum), "there is no quorum", &[Autopilot, Role(Standby)], &[
        Add(4), Delay(2, 1, 800), Run(3_000), Crash(3), Run(1_600), Cut(1, 2), Run(3_000),
    ]);
}

#[test]
fn promotion_of_a_learner_with_a_role_is_detected() {
    assert_detected(Server(IgnoresRole), "the learner has a role", &[Autopilot, Role(ReadOnly)], &[
        Add(4), Run(4_000), Promote(4), Until(|stats| stats.replica_promotions_refused > 0),
    ]);
}

/// A standby replaces member 3, and the leader changes between the removal and the promotion.
const REPLACEMENT: &[Step] = &[
    Add(4), Run(3_000), Crash(3), Until(|stats| stats.automatic_removals > 0),
    Isolate(4), Run(50), Lead(2), Heal, Until(|stats| stats.inherited_replacements > 0),
];

#[test]
fn replacement_before_the_delay_is_detected() {
    assert_detected(Server(IgnoresDelay), "within the standby's delay", &[Autopilot, Role(Standby)], REPLACEMENT);
}

#[test]
fn promotion_before_removal_is_detected() {
    assert_detected(Server(IgnoresOrder), "lowers the fault tolerance", &[Autopilot, Role(Standby)], REPLACEMENT);
}

#[test]
fn action_before_the_stable_time_is_detected() {
    assert_detected(Server(IgnoresStability), "for the stable time", &[Autopilot], &[
        Add(4), Run(500), Lead(2), Until(|stats| stats.automatic_promotions > 0),
    ]);
}

#[test]
fn choice_of_a_member_with_an_alarm_is_detected() {
    let steps = [Add(4), Request(1, Op::Alarm { member: 4 }), Run(4_000)];
    assert_detected(Server(IgnoresFitness), "an alarm names the member", &[Autopilot], &steps);
}

#[test]
fn stale_read_on_a_replica_is_detected() {
    assert_detected(Bug::StaleReplicaRead, "not linearizable", &[Autopilot, Role(ReadOnly)], &[
        Add(4), Settle, Cut(1, 4), Write(1, 20), StopLoad, Read(4),
    ]);
}

#[test]
fn bootstrap_despite_a_silent_member_is_detected() {
    assert_detected(Server(BootstrapsDespiteProbeFailure), "second cluster", &[Assembly], &[
        Pods(Assemble), Pods(Fill), Pods(Halt(3)), Pods(Lose(1)), Pods(Lose(2)), Run(5_000),
    ]);
}

#[test]
fn bootstrap_by_a_majority_of_a_longer_list_is_detected() {
    assert_detected(Server(BootstrapsWithMajority), "second cluster", &[Assembly, SoleInitialMember], &[
        Pods(Assemble), Pods(Fill), Pods(Resize(3)),
    ]);
}

#[test]
fn bootstrap_despite_differing_lists_is_detected() {
    assert_detected(Server(BootstrapsDespiteOtherList), "second cluster", &[Assembly], &[
        Pods(Assemble), Pods(Mislist(1, 2)), Pods(Lose(1)), Pods(Lose(2)), Run(5_000),
    ]);
}

#[test]
fn member_id_that_outlives_its_volume_is_detected() {
    assert_detected(Server(DerivesIdentity), "promises it has forgotten", &[Assembly], &[
        Pods(Assemble), Pods(Fill), Pods(Lose(1)),
    ]);
}

#[test]
fn resuming_as_the_former_self_is_detected() {
    assert_detected(Server(ResumesFormerSelf), "promises it has forgotten", &[Assembly], &[
        Pods(Assemble), Pods(Fill), Pods(Lose(2)),
    ]);
}

#[test]
fn bootstrap_that_a_crash_breaks_is_detected() {
    assert_detected(Server(ForgetsJoiningId), "until the pods have assembled", &[Assembly], &[
        Until(|stats| stats.bootstraps > 0), Pods(Halt(1)), Pods(Halt(2)), Pods(Halt(3)),
    ]);
}

#[test]
fn applicant_that_votes_at_once_is_detected() {
    assert_detected(Server(AdmitsAsVoter), "without having been a learner", &[Assembly], &[
        Pods(Assemble), Pods(Lose(3)),
    ]);
}

#[test]
fn admission_of_two_applicants_at_once_is_detected() {
    assert_detected(Server(AdmitsConcurrently), "join at the same time", &[Assembly], &[
        Pods(Assemble), Pods(Mislist(1, 3)), Pods(Resize(5)), Run(3_000),
    ]);
}

#[test]
fn replacement_of_a_responding_member_is_detected() {
    assert_detected(Server(ReplacesLiveMember), "although it has its volume", &[Assembly], &[
        Pods(Assemble), Pods(Duplicate(2)), Run(6_000),
    ]);
}

#[test]
fn removal_of_a_stopped_member_is_detected() {
    assert_detected(Server(ReplacesStoppedMember), "although it has its volume", &[Assembly], &[
        Pods(Assemble), Pods(Halt(3)), Pods(Resize(5)), Run(8_000),
    ]);
}

#[test]
fn survivor_that_gives_up_its_data_is_detected() {
    assert_detected(Server(AbandonsData), "gives up its data", &[Assembly], &[
        Pods(Assemble), Pods(Fill), Pods(Lose(1)), Pods(Lose(2)), Run(8_000),
    ]);
}

#[test]
fn removed_member_that_cannot_return_is_detected() {
    assert_detected(Server(KeepsRemovedData), "until the pods have assembled", &[Assembly], &[
        Pods(Assemble), Pods(Resize(2)), Pods(Assemble), Pods(Resize(3)),
    ]);
}

#[test]
fn recovery_that_is_offered_for_silence_is_detected() {
    assert_detected(Server(CountsSilentAsLost), "a quorum has its volumes", &[Assembly], &[
        Pods(Assemble), Pods(Halt(1)), Pods(Halt(2)), Run(6_000),
    ]);
}

#[test]
fn serving_before_the_root_password_is_detected() {
    assert_detected(Server(ServesBeforeRootPassword), "without authentication", &[Assembly, RootPassword], &[
        Pods(Assemble), Pods(Lose(1)),
    ]);
}

#[test]
fn pods_grow_shrink_and_return() {
    assert_passes(&[Assembly, SoleInitialMember], &[
        Pods(Assemble), Pods(Fill), Pods(Resize(3)), Pods(Assemble), Pods(Resize(5)), Pods(Assemble),
        Pods(Resize(3)), Pods(Assemble), Pods(Fill), Pods(Resize(5)), Pods(Assemble),
    ]);
}

#[test]
fn pods_bootstrap_again_if_the_first_member_loses_the_first_state() {
    assert_passes(&[Assembly], &[
        Until(|stats| stats.bootstraps > 0), Until(|stats| stats.starts == 3), Pods(Lose(1)),
        Until(|stats| stats.abandoned_bootstraps > 0), Pods(Assemble),
    ]);
}

#[test]
fn pods_offer_no_recovery_while_a_survivor_is_silent() {
    assert_passes(&[Assembly, FiveMembers], &[
        Pods(Assemble), Pods(Fill), Pods(Halt(5)), Pods(Lose(1)), Pods(Lose(2)), Pods(Lose(3)), Run(8_000),
    ]);
}

#[test]
fn pods_rejoin_a_recovered_survivor() {
    assert_passes(&[Assembly, FiveMembers], &[
        Pods(Assemble), Pods(Fill), Pods(Lose(1)), Pods(Lose(2)), Pods(Lose(3)), Pods(Recover(5)),
        Pods(Assemble),
    ]);
}
