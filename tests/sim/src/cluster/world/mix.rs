//! Draws the features and faults of a run independently of each other, so that every combination occurs.
//!
//! Each concern has its own random stream, so that a change to one does not alter what the others draw.

use super::backups::BackupProbes;
use super::cancellations::Cancellations;
use super::divergence::VersionExchanges;
use super::exports::ExportProbes;
use super::slow_disks::SyncTimes;
use crate::cluster::member::ClusterConfig;
use crate::cluster::{InjectedClusterBug, SimulatedCluster};
use ringd::injected_bug::ServerBug;
use ringd::io::medium::SeededRng;
use std::collections::BTreeMap;

/// The random stream of one concern in the run with this seed.
fn stream(seed: u64, concern: &str) -> SeededRng {
    SeededRng::new(SeededRng::new(seed).bits() ^ u64::from(crc32c::crc32c(concern.as_bytes())))
}

/// The features and faults that a seed has drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FeatureMix {
    has_deltas: bool,
    switches_deltas: bool,
    has_quotas: bool,
    has_fences: bool,
    has_native_snapshots: bool,
    has_short_logs: bool,
    pub has_corruption: bool,
    has_rewrites: bool,
    changes_members: bool,
    older_member: u64,
    pub has_autopilot: bool,
    has_slow_disks: bool,
    has_cancellations: bool,
    has_divergence: bool,
}

impl FeatureMix {
    pub fn draw(seed: u64) -> FeatureMix {
        let has = |concern, percent| stream(seed, concern).below(100) < percent;
        let has_rewrites = has("rewrites", 20);
        FeatureMix {
            has_deltas: has("deltas", 60),
            switches_deltas: has("delta flags", 20),
            has_quotas: has("quotas", 30),
            has_fences: has("fences", 25),
            has_native_snapshots: has("native snapshots", 75),
            has_short_logs: has("short logs", 30),
            has_corruption: has("corruption", 50) || has_rewrites,
            has_rewrites,
            changes_members: has("members", 50),
            older_member: [0, 0, 0, 0, 0, 0, 2, 4][stream(seed, "older member").below(8) as usize],
            has_autopilot: has("autopilot", 20),
            has_slow_disks: has("slow disks", 60),
            has_cancellations: has("cancellations", 60),
            has_divergence: has("divergence", 50),
        }
    }

    /// Turns on what an injected bug needs, and off what hides it, so that a canary takes few seeds.
    pub fn aimed_at(mut self, canary: InjectedClusterBug) -> FeatureMix {
        use {InjectedClusterBug::*, ServerBug::*};
        match canary {
            None => return self,
            Server(ExportDropsLog) | BackupInAnyState => {
                (self.has_corruption, self.has_native_snapshots, self.has_rewrites) = (true, true, false);
                (self.has_quotas, self.has_fences, self.has_slow_disks) = (false, false, false);
            }
            Server(SlowVotes | HandsOverEarly) => self.has_slow_disks = true,
            UnreportedDifference => (self.has_divergence, self.switches_deltas) = (true, false),
            _ => {}
        }
        (self.has_autopilot, self.older_member) = (false, 0);
        self
    }

    pub fn adjust(self, plan: &mut ClusterConfig) {
        if self.has_deltas {
            plan.profile = plan.profile.with_guarded_puts();
        }
        if self.has_short_logs {
            plan.provoke_native_snapshots();
        }
        if self.has_corruption {
            plan.checkpoint_at = plan.checkpoint_at.min(16 << 10);
        }
        // A padded batch fills a segment of 8 KiB, so each write would take a rotation's five syncs, as on no server.
        plan.small_segment_bytes = 32 << 10;
        plan.has_divergence = self.has_divergence;
        plan.has_small_segments |= self.has_rewrites;
        (plan.has_corruption, plan.has_native_snapshots) = (self.has_corruption, self.has_native_snapshots);
        (plan.switches_deltas, plan.older_member) = (self.switches_deltas, self.older_member);
    }
}

/// The faults and probes of the runs with everything. In the other runs they are `None`.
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
    /// Turns on the parts of `mix` that are not the members' configuration.
    pub(super) fn mix_in(&mut self, mix: FeatureMix, seed: u64) {
        self.nemesis.membership = mix.changes_members || self.members.len() == 1;
        self.next_quota_change_us = mix.has_quotas.then_some(0);
        self.next_fence_change_us = mix.has_fences.then_some(0);
        self.rewrites = mix.has_rewrites.then(BTreeMap::new);
        if mix.has_autopilot {
            self.nemesis.make_time_for_the_autopilot();
            self.pause_us = self.pause_us.max(400_000);
        }
        // These runs are longer than the others, and their histories must remain quick to check.
        self.pause_us = self.pause_us.max(100_000);
        self.mixed = MixedFaults {
            sync_times: (mix.has_slow_disks).then(|| SyncTimes::new(stream(seed, "sync times"))),
            cancellations: (mix.has_cancellations).then(|| Cancellations::new(stream(seed, "cancelled calls"))),
            exports: Some(ExportProbes::new(stream(seed, "exports"))),
            backups: Some(BackupProbes::new(stream(seed, "backups"))),
            divergence: (mix.has_divergence).then(|| stream(seed, "diverged member")),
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
