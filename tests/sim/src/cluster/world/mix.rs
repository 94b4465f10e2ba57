//! The features of a run. A script lists them. A random run draws each independently, so that every combination occurs.

use super::backups::BackupProbes;
use super::cancellations::Cancellations;
use super::divergence::VersionExchanges;
use super::exports::ExportProbes;
use super::slow_disks::SyncTimes;
use crate::cluster::member::ClusterConfig;
use crate::cluster::roles::RolePlan;
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::driver::stream;
use crate::load::WorkloadProfile;
use crate::swarm::SeedDerivedConfig;
use Feature::*;
use ringd_config::membership::LearnerRole;
use ringd_disk::medium::SeededRng;
use std::collections::BTreeMap;

/// The most bytes that large requests write in a swarm run of several members.
const SWARM_BYTES_MAX: u64 = 16 << 20;

/// A way in which a run differs from three members with the server's defaults, small values and small files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    FiveMembers,
    /// One member stays alone, under a dense load and with the faults and checks of `standalone`.
    Standalone,
    /// The run starts as a single-node cluster.
    SoleInitialMember,
    /// The operator adds, promotes and removes members.
    Membership,
    NoPreVote,
    /// Member 2 supports no cluster feature, like etcd.
    OlderInitialMember,
    /// Neither does member 4, which is an initial member of five, or the first to join three.
    OlderFourth,
    /// WAL segments are so small that a member retains some for lagging members.
    SmallSegments,
    /// Logs are so short that a member needs a snapshot after any absence.
    ShortLogs,
    NativeSnapshots,
    /// Clients make guarded puts, which become delta entries.
    Deltas,
    /// Each startup draws the member's `--value-deltas`.
    DeltaFlags,
    /// The operator sets and deletes quotas by prefix.
    Quotas,
    /// The operator sets and removes the fence of a switchover.
    Fences,
    /// Files of a minority are corrupted, and members repair them.
    Corruption,
    /// Members scrub files while they write them, retire corrupt WAL segments and recycle the only one.
    Rewrites,
    /// Members have the flags for automatic membership changes.
    Autopilot,
    /// In a script with the autopilot, the role of the members that join.
    Role(LearnerRole),
    /// Members have `--initial-cluster-state=auto`. The operator changes their list, and volumes are lost.
    Assembly,
    /// They also have `--initial-root-password-file`, so there are no clients.
    RootPassword,
    SlowDisks,
    /// Links become narrow instead of being cut.
    NarrowLinks,
    /// Clients cancel writes, or give them a deadline.
    CancelledCalls,
    /// A member gets another value for a key.
    Divergence,
    /// Backups and exports are taken.
    Copies,
    /// The seed also selects the memory budget and request sizes.
    Swarm,
    /// The key index keeps filling its share of the memory budget.
    SmallIndex,
    /// Large values, with the smallest memory budget and page cache.
    SmallBudget,
    /// The standalone member has a small quota, and large values.
    SmallQuota,
    /// The standalone member retains three WAL segments.
    RetainedSegments,
    /// No watch or slow read runs beside the writes, so no reader pins a page.
    NoReaders,
    /// In a script, clients also compact.
    Compactions,
}

/// The percentage of random runs that have each feature, unless their suite gives another.
const PERCENTAGES: [(Feature, u64); 8] = [
    (FiveMembers, 33),
    (SoleInitialMember, 12),
    (Membership, 50),
    (NoPreVote, 20),
    (OlderInitialMember, 14),
    (OlderFourth, 17),
    (SmallSegments, 33),
    (NativeSnapshots, 50),
];

/// Draws the features of a random run, and resolves their conflicts.
pub(super) fn draw_features(seed: u64, percentages: &[(Feature, u64)]) -> Vec<Feature> {
    let is_default = |(feature, _): &&(Feature, u64)| percentages.iter().all(|(given, _)| given != feature);
    let defaults = PERCENTAGES.iter().filter(|_| !percentages.contains(&(Standalone, 100)));
    let all = defaults.filter(is_default).chain(percentages);
    let drawn = all.filter(|(feature, percent)| stream(seed, &format!("{feature:?}")).below(100) < *percent);
    let mut features: Vec<Feature> = drawn.map(|(feature, _)| *feature).collect();
    for (feature, excluded) in [
        (Corruption, SoleInitialMember),
        (Rewrites, SoleInitialMember),
        (ShortLogs, SmallSegments),
    ] {
        if features.contains(&feature) {
            features.retain(|other| *other != excluded);
        }
    }
    features.extend(features.contains(&Rewrites).then_some(SmallSegments));
    if features.contains(&SoleInitialMember) {
        features.push(Membership);
        // A sole voter uses delta entries only if its flag demands them.
        features.extend(features.contains(&Deltas).then_some(DeltaFlags));
    }
    features
}

/// The clients' requests, and the configuration of a swarm run.
fn draw_workload(
    seed: u64,
    features: &[Feature],
    is_scripted: bool,
    random: &mut SeededRng,
) -> (WorkloadProfile, Option<SeedDerivedConfig>) {
    let has = |feature| features.contains(&feature);
    let bytes_max = match (has(Standalone), has(Deltas)) {
        (true, true) => SWARM_BYTES_MAX / 2,
        (true, false) => 4 * SWARM_BYTES_MAX,
        (false, _) => SWARM_BYTES_MAX,
    };
    let swarm = has(Swarm).then(|| SeedDerivedConfig::draw(seed, bytes_max));
    let swarm = swarm.or_else(|| has(SmallIndex).then(|| SeedDerivedConfig::with_small_index(seed)));
    let swarm = swarm.or_else(|| has(SmallBudget).then(SeedDerivedConfig::with_small_budget));
    let mut profile = WorkloadProfile::draw(random);
    if let Some(swarm) = swarm {
        profile = swarm.profile;
    } else if is_scripted {
        profile = WorkloadProfile::scripted(if has(Compactions) { 5 } else { 0 });
    } else if has(Standalone) {
        profile = WorkloadProfile::draw(&mut stream(seed, "profile"));
    } else {
        profile.keys = profile.keys.min(30);
        profile.value_bytes_max = profile.value_bytes_max.min(3_000);
    }
    if has(SmallQuota) {
        profile.value_bytes_max = 20_000;
    }
    if has(Deltas) {
        profile = profile.with_guarded_puts();
    }
    (profile, swarm)
}

/// The members' configuration. A script's sizes are fixed, so that its steps have the same effect with any seed.
pub fn configure(seed: u64, features: &[Feature], canary: InjectedBug, is_scripted: bool) -> ClusterConfig {
    let has = |feature| features.contains(&feature);
    let random = &mut stream(seed, "configuration");
    let (profile, swarm) = draw_workload(seed, features, is_scripted, random);
    let mut catchup_entries = [5, 5, 50, 1_000_000][random.below(4) as usize];
    let mut checkpoint_at: u64 = [2 << 10, 16 << 10, 256 << 10, 32 << 20][random.below(4) as usize];
    if is_scripted {
        (catchup_entries, checkpoint_at) = (5_000, 32 << 20);
    } else if has(Corruption) {
        checkpoint_at = checkpoint_at.min(16 << 10);
    }
    if has(ShortLogs) {
        (catchup_entries, checkpoint_at) = (5, 2 << 10);
    }
    let first_of = |choices: &[(Feature, u64)]| choices.iter().copied().find(|(feature, _)| has(*feature));
    let initial_members =
        first_of(&[(Standalone, 1), (SoleInitialMember, 1), (FiveMembers, 5)]).map_or(3, |(_, count)| count);
    let mut roles = [LearnerRole::Standby, LearnerRole::ReadOnly].into_iter();
    ClusterConfig {
        initial_members,
        is_standalone: has(Standalone),
        profile,
        catchup_entries,
        checkpoint_at,
        // A padded batch fills a segment of 8 KiB, so each write would take a rotation's five syncs, as on no server.
        segment_bytes: has(SmallSegments).then_some(if has(SlowDisks) { 32 << 10 } else { 8 << 10 }),
        may_pad_batches: !(is_scripted && has(Rewrites)),
        strict_reconfiguration: !is_scripted && random.coin(),
        pre_vote: !has(NoPreVote),
        has_readers: !has(NoReaders),
        older_member: first_of(&[(OlderInitialMember, 2), (OlderFourth, 4)]).map_or(0, |(_, id)| id),
        switches_deltas: has(DeltaFlags),
        has_native_snapshots: has(NativeSnapshots),
        has_corruption: has(Corruption) || has(Rewrites),
        has_divergence: has(Divergence),
        canary,
        swarm,
        roles: has(Autopilot).then_some(RolePlan {
            seed: (!is_scripted).then_some(seed),
            scripted_role: roles.find(|role| has(Role(*role))),
            initial_members,
            drops_learner_first: canary == InjectedBug::VoterFirst,
        }),
    }
}

/// The faults and probes that only some runs have.
#[derive(Default)]
pub(super) struct MixedFaults {
    pub sync_times: Option<SyncTimes>,
    pub cancellations: Option<Cancellations>,
    pub exports: Option<ExportProbes>,
    pub backups: Option<BackupProbes>,
    pub divergence: Option<SeededRng>,
    pub versions: VersionExchanges,
}

impl SimulatedCluster {
    /// Turns on the features that are not the members' configuration.
    pub(super) fn mix_in(&mut self, features: &[Feature], seed: u64) {
        let has = |feature| features.contains(&feature);
        self.nemesis.membership = has(Membership) && !has(Assembly);
        self.nemesis.narrows_links = has(NarrowLinks);
        self.next_quota_change_us = has(Quotas).then_some(0);
        self.next_fence_change_us = has(Fences).then_some(0);
        self.rewrites = has(Rewrites).then(BTreeMap::new);
        if has(Standalone) {
            self.configure_standalone(features);
        }
        if has(Assembly) {
            self.create_pods(has(RootPassword));
        }
        if self.is_scripted {
            self.pause_us = 100_000;
        } else if has(Rewrites) && !has(Copies) {
            self.pause_us = self.pause_us.min(100_000);
        } else if has(Autopilot) || has(Assembly) {
            self.nemesis.make_time_for_the_autopilot();
            self.pause_us = 400_000;
        } else if has(Copies) {
            // These runs are longer than the others, and their histories must remain quick to check.
            self.pause_us = self.pause_us.max(100_000);
        }
        self.mixed = MixedFaults {
            sync_times: has(SlowDisks).then(|| SyncTimes::new(stream(seed, "sync times"))),
            cancellations: has(CancelledCalls).then(|| Cancellations::new(stream(seed, "cancelled calls"))),
            exports: has(Copies).then(|| ExportProbes::new(stream(seed, "exports"))),
            backups: has(Copies).then(|| BackupProbes::new(stream(seed, "backups"))),
            divergence: (has(Divergence) && !self.is_scripted).then(|| stream(seed, "diverged member")),
            versions: VersionExchanges::new(stream(seed, "version exchanges")),
        };
    }

    /// Whether the operator lifts the quotas and fences that keep members or writes out, and sets no more. A member
    /// that they keep out may have a repair to finish, so with other faults that begins when those stop.
    pub(super) fn is_winding_down(&self) -> bool {
        !self.is_load_running || self.mixed.exports.is_some() && self.now_us >= self.nemesis.ends_us
    }

    /// Injects the faults and takes the copies that are due.
    pub(super) fn inject_mixed_faults(&mut self) -> Result<(), String> {
        self.cancel_due_calls();
        self.deliver_versions();
        if self.now_us >= self.nemesis.ends_us {
            return Ok(());
        }
        self.change_sync_times();
        self.begin_due_backups()?;
        self.export_if_due()
    }
}
