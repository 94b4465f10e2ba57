//! Scrubs files while they are written, makes members retire and recycle WAL segments, and crashes them then (safety
//! rules 42 to 44).

use super::corruption::scrub_step;
use crate::cluster::{InjectedBug, SimulatedCluster};
use ringd_disk::faulty::DiskFaultRule;
use ringd_log_core::mailbox::scrub::ScrubTargets;
use ringd_log_core::repair::scrub::{ScrubStep, Scrubber};
use rustix::io::Errno;

/// The least time between two steps of a member's scrubber, in which its log core runs on.
const SCRUB_STEP_US: u64 = 100_000;
/// A recycling takes fewer loop iterations than this.
const RECYCLING_ITERATIONS: u64 = 8;

/// The progress of one log core's scrubs and rewrites.
#[derive(Default)]
pub(super) struct RewriteObserver {
    lifetime: u64,
    /// The scrubber's pass, and the targets that it began with.
    pass: Option<(Scrubber, ScrubTargets)>,
    step_at_us: u64,
    retired: u64,
    recycled: u64,
    /// The loop iterations until a crash.
    crash_in: Option<u64>,
}

impl SimulatedCluster {
    /// Corrupts the WAL of a running member, or leaves it no space for another segment.
    pub(super) fn provoke_rewrite(&mut self) -> Result<(), String> {
        let Some(id) = self.pick_member() else { return Ok(()) };
        if self.random.coin() && self.may_corrupt(id) {
            self.corrupt_newest_segment(id);
            return self.scrub();
        }
        let until_us = self.now_us + 2_000_000 + self.random.below(8_000_000);
        self.deny_segments(id, until_us);
        Ok(())
    }

    /// Unlike a capacity, this also takes the space of the segments that the member removes.
    pub(super) fn deny_segments(&mut self, id: u64, until_us: u64) {
        self.member(id).disk.add_fault(DiskFaultRule {
            operation: "allocate",
            path: "wal".to_string(),
            skip: 0,
            times: u64::MAX,
            errno: Errno::NOSPC,
        });
        self.nemesis.full.insert(id, until_us);
        self.report.full_disks += 1;
    }

    /// Call this after each loop iteration of a member that is still up.
    pub(super) fn observe_rewrites(&mut self, id: u64) -> Result<(), String> {
        let Some(mut all) = self.rewrites.take() else {
            return Ok(());
        };
        let (observer, lifetime) = (all.entry(id).or_default(), self.members[&id].lifetimes);
        if observer.lifetime != lifetime {
            *observer = RewriteObserver {
                lifetime,
                ..RewriteObserver::default()
            };
        }
        self.scrub_concurrently(id, observer)?;
        self.crash_in_rewrite(id, observer)?;
        self.rewrites = Some(all);
        Ok(())
    }

    /// Takes a step of a pass over intact files, which must find nothing.
    fn scrub_concurrently(&mut self, id: u64, observer: &mut RewriteObserver) -> Result<(), String> {
        let member = &self.members[&id];
        observer.pass.take_if(|_| member.is_tainted);
        if member.is_tainted || self.now_us < observer.step_at_us {
            return Ok(());
        }
        observer.step_at_us = self.now_us + SCRUB_STEP_US;
        let Some(targets) = member.core.as_ref().expect("the member is up").scrub_targets() else {
            return Ok(());
        };
        let (scrubber, first) = (observer.pass).get_or_insert_with(|| (Scrubber::new(&targets), targets.clone()));
        let is_stale = self.canary == InjectedBug::StaleScrubTargets;
        match scrub_step(scrubber, &member.disk, if is_stale { first } else { &targets }) {
            ScrubStep::Read { .. } => {}
            ScrubStep::Done => {
                observer.pass = None;
                self.report.concurrent_scrubs += 1;
            }
            finding => return Err(format!("the scrubber of member {id} reports intact files: {finding:?}")),
        }
        Ok(())
    }

    /// Often crashes a member that has just retired a segment, or is recycling one. Its files are intact then, so it
    /// must start without a repair.
    fn crash_in_rewrite(&mut self, id: u64, observer: &mut RewriteObserver) -> Result<(), String> {
        let core = self.members[&id].core.as_ref().expect("the member is up");
        let (retired, recycled) = core.segments_retired_and_recycled();
        if retired > observer.retired {
            self.scrub()?;
            observer.crash_in = self.random.coin().then_some(0);
        } else if recycled > observer.recycled && self.one_in(3) {
            observer.crash_in = Some(self.random.below(RECYCLING_ITERATIONS));
        }
        self.report.retired_segments += retired - std::mem::replace(&mut observer.retired, retired);
        self.report.recycled_segments += recycled - std::mem::replace(&mut observer.recycled, recycled);
        if observer.crash_in == Some(0) && self.has_random_faults() {
            self.report.crashes_in_rewrites += 1;
            self.crash(id);
        }
        observer.crash_in = observer.crash_in.and_then(|iterations| iterations.checked_sub(1));
        Ok(())
    }
}
