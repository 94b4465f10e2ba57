//! Simulates clusters with faulty disks, clocks and networks, and checks them against a naive model and for
//! linearizability. Each seed is one exactly reproducible run.
//!
//! By default this runs as many seeds as fit into a short time. `RINGD_CLUSTER_SEEDS` selects a number of seeds or a
//! range `from..to`, `RINGD_CLUSTER_SEED` selects one, and `RINGD_CLUSTER_ALL` continues after a failure.

use ringd::injected_bug::ServerBug;
use ringd_sim::cluster::{
    ClusterRunStats, InjectedClusterBug, SimulationFailure, run, run_failovers, run_swarm, run_with_autopilot,
    run_with_corruption, run_with_deltas, run_with_everything, run_with_fences, run_with_native_snapshots,
    run_with_quotas, run_with_rewrites, run_with_small_index,
};
use ringd_sim::driver::{self, DefaultSeeds, SimulationSuite};
use std::time::Duration;

const SUITE: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation -- --exact cluster_invariants_hold",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(15),
        seeds_min: 81,
        seeds_max: 300,
        // These seeds cover rare cases: an aborted snapshot transfer, and a request rejected on a full disk.
        first: &[137, 709],
    },
};
const EVERYTHING: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_everything",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(15),
        seeds_min: 60,
        seeds_max: 60,
        first: &[],
    },
};
const SWARM: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation in_any_configuration",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(10),
        seeds_min: 12,
        seeds_max: 100,
        // In these seeds, entries are read back from the WAL.
        first: &[13, 20],
    },
};
const SMALL_INDEX: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_a_full_index",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(5),
        seeds_min: 3,
        seeds_max: 100,
        // With these seeds, a member kept its alarm after another member had disarmed its own.
        first: &[4, 8, 12],
    },
};
const AUTOPILOT: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation with_the_autopilot",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(4),
        seeds_min: 8,
        seeds_max: 100,
        first: &[],
    },
};
const NATIVE_SNAPSHOTS: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_native_snapshots",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(4),
        seeds_min: 14,
        seeds_max: 100,
        first: &[],
    },
};
const CORRUPTION: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_corruption",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(5),
        seeds_min: 25,
        seeds_max: 100,
        // It restarts a member for a repair, which few seeds do.
        first: &[40],
    },
};
const REWRITES: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_rewrites",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(4),
        seeds_min: 6,
        seeds_max: 100,
        first: &[],
    },
};
const FAILOVERS: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hardly_notice",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(5),
        seeds_min: 4,
        seeds_max: 100,
        first: &[],
    },
};
const QUOTAS: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_quotas",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(4),
        seeds_min: 8,
        seeds_max: 100,
        // In these seeds, a member that cannot enforce quotas catches up after their deletion.
        first: &[11, 23],
    },
};
const FENCES: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_fences",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(5),
        seeds_min: 8,
        seeds_max: 100,
        first: &[],
    },
};
const DELTAS: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    test: "--test cluster_simulation hold_with_delta_entries",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(4),
        seeds_min: 14,
        seeds_max: 100,
        // In these a leader expands entries for an older member.
        first: &[19, 56],
    },
};
/// Every injected bug must be detected within this many seeds. Each canary starts at a seed that has detected it. When
/// a change shifts the runs and a canary becomes slow, `--show-output` prints its new seed.
const CANARY_SEEDS: u64 = 60;

fn run_caught(seed: u64, canary: InjectedClusterBug) -> Result<ClusterRunStats, SimulationFailure> {
    driver::run_caught(seed, |seed| run(seed, canary))
}

#[test]
fn cluster_invariants_hold() {
    SUITE.run(|seed| run(seed, InjectedClusterBug::None)).summarize(&[
        ("entries", |report| report.entries),
        ("writes acknowledged", |report| report.acknowledged),
        ("requests dropped", |report| report.dropped),
        ("writes that survived a change of term", |report| report.survived),
        ("leaders reported gone", |report| report.leaders_gone),
        ("requests timed out", |report| report.unknown),
        ("linearizable reads", |report| report.reads),
        ("serializable reads", |report| report.local_reads),
        ("crashes", |report| report.crashes),
        ("startups", |report| report.starts),
        ("pauses", |report| report.pauses),
        ("partitions", |report| report.partitions),
        ("clock jumps", |report| report.jumps),
        ("terms with a leader", |report| report.leaders),
        ("transfers", |report| report.transfers),
        ("members joined", |report| report.joined),
        ("leases renewed", |report| report.renewed),
        ("leases renewed without a log core", |report| report.renewed_locally),
        ("leases expired", |report| report.expired),
        ("watch messages", |report| report.watch_messages),
        ("messages arrived", |report| report.messages),
        ("messages lost", |report| report.lost),
        ("checkpoints", |report| report.checkpoints),
        ("snapshots", |report| report.snapshots),
        ("snapshots aborted", |report| report.broken_snapshots),
        ("snapshots duplicated", |report| report.repeated_snapshots),
        ("snapshots already applied", |report| report.known_snapshots),
        ("native snapshots", |report| report.native_snapshots),
        ("snapshots installed", |report| report.installed),
        ("snapshots installed without a restart", |report| {
            report.installed_in_process
        }),
        ("entries read back from the WAL", |report| report.read_back),
        ("members promoted", |report| report.promoted),
        ("members removed", |report| report.removed),
        ("interrupted startups", |report| report.interrupted_starts),
        ("lifetimes ended by disk errors", |report| report.disk_errors),
        ("full disks", |report| report.full_disks),
        ("requests rejected for lack of space", |report| report.refused),
    ]);
}

#[test]
fn cluster_invariants_hold_with_everything() {
    EVERYTHING
        .run(|seed| run_with_everything(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("writes cancelled", |report| report.cancelled),
            ("delta entries with a base", |report| report.delta_entries),
            ("writes refused by a quota", |report| report.quota_refusals),
            ("writes refused by a fence", |report| report.fence_refusals),
            ("native snapshots", |report| report.native_snapshots),
            ("corruptions", |report| report.corruptions),
            ("page files repaired from a peer", |report| report.repairs_from_peers),
            ("members joined", |report| report.joined),
            ("learners promoted automatically", |report| report.automatic_promotions),
            ("exports", |report| report.exports),
            ("exports refused", |report| report.refused_exports),
            ("exports during an installation", |report| report.exports_in_installs),
            ("backups", |report| report.backups),
            ("backups refused", |report| report.refused_backups),
            ("elections on slow disks", |report| report.slow_elections),
            ("slow leaders that stayed", |report| report.slow_leaders),
            ("diverged members repaired", |report| report.divergences),
        ]);
}

/// As `assert_detected_as`, in simulations with every feature.
fn assert_detected_with_everything(canary: InjectedClusterBug, from: u64, expected: &str) {
    let run = |seed| run_with_everything(seed, canary);
    driver::assert_detected(&format!("{canary:?}"), from..from + CANARY_SEEDS, &[expected], run);
}

#[test]
fn export_that_drops_acknowledged_entries_is_detected() {
    let canary = InjectedClusterBug::Server(ServerBug::ExportDropsLog);
    assert_detected_with_everything(canary, 1, "drops acknowledged entries");
}

#[test]
fn backup_from_a_member_without_its_log_is_detected() {
    assert_detected_with_everything(InjectedClusterBug::BackupInAnyState, 1, "is stale");
}

#[test]
fn proposal_of_a_cancelled_write_is_detected() {
    let canary = InjectedClusterBug::Server(ServerBug::IgnoresWithdrawals);
    assert_detected_with_everything(canary, 1, "after it was cancelled");
}

#[test]
fn election_that_slow_syncs_prevent_is_detected() {
    let canary = InjectedClusterBug::Server(ServerBug::SlowVotes);
    assert_detected_with_everything(canary, 9, "until writes resume with the sync times");
}

#[test]
fn needless_handover_of_a_slow_leader_is_detected() {
    let canary = InjectedClusterBug::Server(ServerBug::HandsOverEarly);
    assert_detected_with_everything(canary, 1, "a working leader was replaced");
}

#[test]
fn diverged_member_that_is_not_repaired_is_detected() {
    let canary = InjectedClusterBug::UnreportedDifference;
    assert_detected_with_everything(canary, 1, "until the diverged member is repaired");
}

#[test]
fn cluster_invariants_hold_in_any_configuration() {
    SWARM.run(run_swarm).summarize(&[
        ("writes acknowledged", |report| report.acknowledged),
        ("crashes", |report| report.crashes),
        ("checkpoints", |report| report.checkpoints),
        ("entries read back from the WAL", |report| report.read_back),
    ]);
}

#[test]
fn cluster_invariants_hold_with_a_full_index() {
    SMALL_INDEX
        .run(|seed| run_with_small_index(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("requests rejected for lack of space", |report| report.refused),
            ("alarms raised", |report| report.alarms_raised),
            ("alarms disarmed by their member", |report| report.alarms_disarmed),
        ]);
}

#[test]
fn cluster_invariants_hold_with_the_autopilot() {
    AUTOPILOT
        .run(|seed| run_with_autopilot(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("crashes", |report| report.crashes),
            ("pauses", |report| report.pauses),
            ("partitions", |report| report.partitions),
            ("learners promoted automatically", |report| report.automatic_promotions),
            ("voters removed automatically", |report| report.automatic_removals),
            ("standbys promoted", |report| report.standby_promotions),
            ("replacements finished by a later leader", |report| {
                report.inherited_replacements
            }),
            ("automatic transfers", |report| report.automatic_transfers),
            ("linearizable reads on replicas", |report| report.replica_reads),
            ("refused promotions of replicas", |report| {
                report.replica_promotions_refused
            }),
        ]);
}

#[test]
fn cluster_invariants_hold_with_quotas() {
    QUOTAS
        .run(|seed| run_with_quotas(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("writes refused by a quota", |report| report.quota_refusals),
            ("crashes", |report| report.crashes),
            ("members joined", |report| report.joined),
            ("snapshots installed", |report| report.installed),
            ("checks of an older member after quotas", |report| {
                report.checks_after_quotas
            }),
        ]);
}

#[test]
fn cluster_invariants_hold_with_fences() {
    FENCES
        .run(|seed| run_with_fences(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("writes refused by a fence", |report| report.fence_refusals),
            ("crashes", |report| report.crashes),
            ("leases expired", |report| report.expired),
            ("snapshots installed", |report| report.installed),
        ]);
}

#[test]
fn member_that_ignores_a_fence_is_detected() {
    let run = |seed| run_with_fences(seed, InjectedClusterBug::Server(ServerBug::IgnoresFences));
    driver::assert_detected("IgnoresFences", 0..CANARY_SEEDS, &["passed the fence"], run);
}

#[test]
fn cluster_invariants_hold_with_native_snapshots() {
    NATIVE_SNAPSHOTS
        .run(|seed| run_with_native_snapshots(seed, InjectedClusterBug::None))
        .summarize(&[
            ("snapshots", |report| report.snapshots),
            ("native snapshots", |report| report.native_snapshots),
            ("native snapshots from followers", |report| {
                report.snapshots_from_followers
            }),
            ("native snapshots resumed", |report| report.resumed_snapshots),
            ("partial snapshots found on disk", |report| {
                report.partial_snapshots_found
            }),
            ("snapshots installed", |report| report.installed),
        ]);
}

#[test]
fn cluster_invariants_hold_with_delta_entries() {
    DELTAS
        .run(|seed| run_with_deltas(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("delta entries with a base", |report| report.delta_entries),
            ("delta entries whose compare failed", |report| report.failed_deltas),
            ("delta entries expanded by a leader", |report| report.expanded_deltas),
            ("messages dropped for delta entries", |report| report.dropped_deltas),
            ("crashes", |report| report.crashes),
            ("members joined", |report| report.joined),
            ("snapshots installed", |report| report.installed),
        ]);
}

/// As `assert_detected_as`, in simulations with delta entries.
fn assert_detected_with_deltas(canary: InjectedClusterBug, from: u64, expected: &[&str]) {
    let run = |seed| run_with_deltas(seed, canary);
    driver::assert_detected(&format!("{canary:?}"), from..from + CANARY_SEEDS, expected, run);
}

#[test]
fn delta_against_another_base_is_detected() {
    assert_detected_with_deltas(InjectedClusterBug::OtherDeltaBase, 13, &["differs from that of"]);
}

#[test]
fn sending_a_delta_entry_to_an_older_member_is_detected() {
    assert_detected_with_deltas(InjectedClusterBug::DeltasToAnyMember, 56, &["cannot read"]);
}

#[test]
fn older_member_that_gets_no_substitute_for_a_delta_entry_is_detected() {
    assert_detected_with_deltas(InjectedClusterBug::NoDeltaSubstitutes, 62, &["timed out"]);
}

#[test]
fn sending_quotas_to_an_older_member_is_detected() {
    let run = |seed| run_with_quotas(seed, InjectedClusterBug::Server(ServerBug::IgnoresMissingFeature));
    driver::assert_detected("IgnoresMissingFeature", 9..9 + CANARY_SEEDS, &["cannot enforce"], run);
}

#[test]
fn cluster_invariants_hold_with_corruption() {
    CORRUPTION
        .run(|seed| run_with_corruption(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("crashes", |report| report.crashes),
            ("partitions", |report| report.partitions),
            ("corruptions", |report| report.corruptions),
            ("findings of the scrubber", |report| report.scrubber_findings),
            ("page files repaired from a peer", |report| report.repairs_from_peers),
            ("startups without a page file", |report| report.starts_without_state),
            ("WALs replaced", |report| report.replaced_wals),
            ("restarts for a repair", |report| report.repairs_by_restart),
        ]);
}

fn assert_repair_bug_is_detected(bug: InjectedClusterBug, first_seed: u64, expected: &[&str]) {
    let seeds = first_seed..first_seed + CANARY_SEEDS;
    driver::assert_detected(&format!("{bug:?}"), seeds, expected, |seed| {
        run_with_corruption(seed, bug)
    });
}

#[test]
fn vote_with_a_lost_log_is_detected() {
    let expected = ["a different one", "both lead", "no member applied"];
    assert_repair_bug_is_detected(InjectedClusterBug::Server(ServerBug::VotesWithLostLog), 0, &expected);
}

#[test]
fn following_the_old_leader_with_a_lost_log_is_detected() {
    let expected = ["has lost entries", "until all members are repaired"];
    assert_repair_bug_is_detected(InjectedClusterBug::Server(ServerBug::FollowsOldLeader), 34, &expected);
}

#[test]
fn repair_that_drops_the_log_is_detected() {
    assert_repair_bug_is_detected(InjectedClusterBug::RepairDropsLog, 10, &["has lost entries"]);
}

#[test]
fn forgotten_term_is_detected() {
    assert_repair_bug_is_detected(
        InjectedClusterBug::ForgottenTerm,
        4,
        &["has lost entries", "a different one", "both lead"],
    );
}

#[test]
fn repair_from_an_older_snapshot_is_detected() {
    assert_repair_bug_is_detected(
        InjectedClusterBug::Server(ServerBug::TakesOlderSnapshot),
        57,
        &["went back"],
    );
}

#[test]
fn cluster_invariants_hold_with_rewrites() {
    REWRITES
        .run(|seed| run_with_rewrites(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("scrubs of files being written", |report| report.concurrent_scrubs),
            ("segments retired", |report| report.retired_segments),
            ("segments recycled", |report| report.recycled_segments),
            ("crashes in rewrites", |report| report.crashes_in_rewrites),
        ]);
}

fn assert_detected_with_rewrites(bug: InjectedClusterBug, expected: &str) {
    let run = |seed| run_with_rewrites(seed, bug);
    driver::assert_detected(&format!("{bug:?}"), 0..CANARY_SEEDS, &[expected], run);
}

#[test]
fn scrubber_that_confirms_against_old_targets_is_detected() {
    assert_detected_with_rewrites(InjectedClusterBug::StaleScrubTargets, "reports intact files");
}

#[test]
fn segment_retired_before_its_checkpoint_is_detected() {
    assert_detected_with_rewrites(
        InjectedClusterBug::Server(ServerBug::RetiresEarly),
        "a segment is missing",
    );
}

#[test]
fn segment_recycled_before_its_checkpoint_is_detected() {
    assert_detected_with_rewrites(
        InjectedClusterBug::Server(ServerBug::RecyclesEarly),
        "older than the WAL",
    );
}

#[test]
fn clients_hardly_notice_a_single_fault() {
    FAILOVERS
        .run(|seed| run_failovers(seed, InjectedClusterBug::None))
        .summarize(&[
            ("writes acknowledged", |report| report.acknowledged),
            ("writes that survived a change of term", |report| report.survived),
            ("linearizable reads", |report| report.reads),
        ]);
}

/// Guards against a past bug: requests that a deposed leader had appended beyond the end of its successor's log stayed
/// pending until the next write.
#[test]
fn regression_seeds_pass() {
    for seed in [12472] {
        if let Err(failure) = run_caught(seed, InjectedClusterBug::None) {
            panic!("seed {seed} failed: {}", failure.reason);
        }
    }
}

/// Long keys fill the index's share of the memory budget, and members raise NOSPACE.
#[test]
fn swarm_seeds_with_long_keys_raise_nospace_and_pass() {
    let mut alarms = 0;
    for seed in [880016, 880026, 880029, 880033] {
        let report = driver::run_caught(seed, run_swarm);
        let report = report.unwrap_or_else(|failure| panic!("seed {seed}: {}", failure.reason));
        alarms += report.alarms_raised;
    }
    assert!(alarms > 0, "these seeds no longer raise NOSPACE");
}

/// A sole voter's startup applies an entry that no member had applied, and keeps it only in the WAL.
#[test]
fn entry_that_startup_releases_from_memory_is_checked() {
    if let Err(failure) = driver::run_caught(910373, run_swarm) {
        panic!("seed {} failed: {}", failure.seed, failure.reason);
    }
}

#[test]
fn seed_is_deterministic() {
    for seed in [3, 8] {
        let first = run_caught(seed, InjectedClusterBug::None)
            .unwrap_or_else(|failure| panic!("seed {seed}: {}", failure.reason));
        let again = run_caught(seed, InjectedClusterBug::None).expect("it succeeded before");
        assert_eq!(again, first, "seed {seed}");
    }
}

/// Runs seeds until the injected bug causes a failure whose reason contains any of `expected`. `from` is a seed that
/// detected it before.
fn assert_detected_as(canary: InjectedClusterBug, from: u64, expected: &[&str]) {
    let seeds = from..from + CANARY_SEEDS;
    driver::assert_detected(&format!("{canary:?}"), seeds, expected, |seed| run(seed, canary));
}

#[test]
fn sending_before_persisting_is_detected() {
    assert_detected_as(
        InjectedClusterBug::Server(ServerBug::SendsBeforePersist),
        1,
        &["not linearizable", "both lead", "was applied"],
    );
}

#[test]
fn appending_a_proposal_of_another_term_is_detected() {
    let canary = InjectedClusterBug::Server(ServerBug::IgnoresTerm);
    assert_detected_as(canary, 1, &["applied twice"]);
}

#[test]
fn appending_a_repeated_proposal_is_detected() {
    let canary = InjectedClusterBug::Server(ServerBug::IgnoresSequence);
    assert_detected_as(canary, 1, &["applied twice"]);
}

#[test]
fn election_on_one_members_word_is_detected() {
    let run = |seed| run_failovers(seed, InjectedClusterBug::Server(ServerBug::SkipsPreVote));
    // The first fault of this seed is the false report.
    driver::assert_detected("SkipsPreVote", 6..6 + CANARY_SEEDS, &["caused an election"], run);
}

#[test]
fn counting_receipts_toward_a_quorum_is_detected() {
    let run = |seed| run_failovers(seed, InjectedClusterBug::Server(ServerBug::CountsReceipts));
    driver::assert_detected("CountsReceipts", 5..5 + CANARY_SEEDS, &["not durable on a quorum"], run);
}

#[test]
fn lying_syncs_are_detected() {
    assert_detected_as(InjectedClusterBug::SyncsLie, 1, &[""]);
}

#[test]
fn stale_read_is_detected() {
    assert_detected_as(InjectedClusterBug::StaleRead, 1, &["not linearizable"]);
}

#[test]
fn serving_before_catching_up_is_detected() {
    assert_detected_as(InjectedClusterBug::EarlyReadiness, 1, &["before it has caught up"]);
}

#[test]
fn dropped_event_is_detected() {
    assert_detected_as(InjectedClusterBug::DroppedEvent, 1, &["watch client"]);
}

#[test]
fn response_before_commit_is_detected() {
    assert_detected_as(InjectedClusterBug::AnswerBeforeCommit, 1, &["not linearizable"]);
}

#[test]
fn expiry_without_confirmed_leadership_is_detected() {
    assert_detected_as(
        InjectedClusterBug::UnconfirmedExpiry,
        26,
        &["a member revoked lease", "was renewed but expired"],
    );
}

#[test]
fn corrupted_snapshot_value_is_detected() {
    assert_detected_as(InjectedClusterBug::AlteredSnapshot, 4, &["HashKV", "not linearizable"]);
}

/// As `assert_detected_as`, in simulations with many native snapshots.
fn assert_detected_with_native_snapshots(canary: InjectedClusterBug, from: u64, expected: &[&str]) {
    let run = |seed| run_with_native_snapshots(seed, canary);
    driver::assert_detected(&format!("{canary:?}"), from..from + CANARY_SEEDS, expected, run);
}

#[test]
fn unverified_pages_of_a_native_snapshot_are_detected() {
    assert_detected_with_native_snapshots(InjectedClusterBug::UnverifiedPages, 1, &["is corrupt"]);
}

#[test]
fn unsynced_native_snapshot_is_detected() {
    assert_detected_with_native_snapshots(InjectedClusterBug::UnsyncedSnapshot, 1, &["db.ringd"]);
}

#[test]
fn sources_identity_in_a_native_snapshot_is_detected() {
    assert_detected_with_native_snapshots(InjectedClusterBug::SourcesIdentity, 1, &["the WAL belongs to"]);
}

#[test]
fn native_snapshot_older_than_its_offer_is_detected() {
    assert_detected_with_native_snapshots(InjectedClusterBug::StaleSnapshotSource, 79, &["retained log"]);
}

#[test]
fn alarm_before_the_index_is_full_is_detected() {
    let run = |seed| run_with_small_index(seed, InjectedClusterBug::EarlyAlarm);
    driver::assert_detected("EarlyAlarm", 1..1 + CANARY_SEEDS, &["raised NOSPACE although"], run);
}

#[test]
fn disarming_with_a_full_index_is_detected() {
    let run = |seed| run_with_small_index(seed, InjectedClusterBug::EarlyDisarm);
    driver::assert_detected("EarlyDisarm", 1..1 + CANARY_SEEDS, &["disarmed NOSPACE although"], run);
}

/// As `assert_detected_as`, in simulations with automatic membership changes.
fn assert_detected_with_autopilot(canary: InjectedClusterBug, from: u64, expected: &[&str]) {
    let run = |seed| run_with_autopilot(seed, canary);
    driver::assert_detected(&format!("{canary:?}"), from..from + CANARY_SEEDS, expected, run);
}

#[test]
fn promotion_of_a_lagging_learner_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresLag),
        73,
        &["the learner lags", "PromoteStandby"],
    );
}

#[test]
fn automatic_change_without_a_quorum_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresQuorum),
        3,
        &["there is no quorum"],
    );
}

#[test]
fn promotion_of_a_learner_with_a_role_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresRole),
        1,
        &["the learner has a role"],
    );
}

#[test]
fn replacement_before_the_delay_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresDelay),
        1,
        &["within the standby's delay"],
    );
}

#[test]
fn promotion_before_removal_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresOrder),
        1,
        &["lowers the fault tolerance"],
    );
}

#[test]
fn action_before_the_stable_time_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresStability),
        2,
        &["for the stable time"],
    );
}

#[test]
fn choice_of_a_member_with_an_alarm_is_detected() {
    assert_detected_with_autopilot(
        InjectedClusterBug::Server(ServerBug::IgnoresFitness),
        1,
        &["an alarm names the member"],
    );
}

#[test]
fn stale_read_on_a_replica_is_detected() {
    assert_detected_with_autopilot(InjectedClusterBug::StaleReplicaRead, 1, &["not linearizable"]);
}

#[test]
fn member_added_as_a_voter_is_detected() {
    assert_detected_with_autopilot(InjectedClusterBug::VoterFirst, 1, &["added as a voter"]);
}
