//! The parts of a checkpoint that another thread does, and their pace.

use super::*;
use crate::checkpoint::schedule::CHECKPOINT_INTERVAL;
use crate::core::{CheckpointJob, CheckpointPace};
use ringd_flow::limits::LOAD_INTERVAL;
use ringd_state_machine::state::delta::fixtures::letters;

fn compressing() -> BootOptions {
    let mut boot = boot();
    boot.pages.compression = pages::CompressionOptions::enabled(true);
    boot
}

impl LogCoreHarness {
    /// Puts `count` values of 100 kB, a millisecond apart.
    fn put_large(&mut self, count: u64) {
        for key in 0..count {
            self.put(&format!("large{key}"), &letters(key, 100_000));
            self.pass(Duration::from_millis(1));
        }
    }

    /// Runs the checkpoint's jobs, with a put during each. Returns how many of them built pages.
    fn run_jobs(&mut self) -> u32 {
        let mut builds = 0;
        self.settle();
        while let Some(job) = self.core.take_checkpoint_job() {
            builds += u32::from(matches!(job, CheckpointJob::Build(_)));
            self.put("meanwhile", b"value");
            self.core.finish_checkpoint_job(job.run(drop)).unwrap();
            self.settle();
        }
        builds
    }
}

#[test]
fn pages_that_jobs_build_hold_the_same_as_the_log_cores_own() {
    let [own, built] = [false, true].map(|is_offloaded| {
        let mut harness = LogCoreHarness::new(compressing());
        if is_offloaded {
            harness.core.offload_checkpoints();
        }
        harness.put_large(60);
        (0..2000).for_each(|key| _ = harness.put(&format!("small{key}"), b"value"));
        harness.core.request_checkpoint();
        let builds = harness.run_jobs();
        assert!(if is_offloaded { builds >= 3 } else { builds == 0 }, "{builds}");
        let stored = harness.core.pages().root().fields().revision;
        let size = harness.core.pages().size_in_use();
        let harness = harness.restart(compressing());
        (
            stored,
            size,
            ["large0", "small1999"].map(|key| harness.revision_of(key)),
        )
    });
    assert_eq!((own.0, own.2), (2061, [Some(2), Some(2061)]));
    assert_eq!(built, own);
}

#[test]
fn restart_during_a_job_loses_nothing() {
    let mut harness = LogCoreHarness::new(boot());
    harness.core.offload_checkpoints();
    harness.put_large(60);
    harness.core.request_checkpoint();
    for _ in 0..2 {
        harness.settle();
        let job = harness.core.take_checkpoint_job().unwrap();
        harness.core.finish_checkpoint_job(job.run(drop)).unwrap();
    }
    harness.settle();
    assert!(matches!(
        harness.core.take_checkpoint_job(),
        Some(CheckpointJob::Build(_))
    ));
    assert_eq!(harness.restart(boot()).revision_of("large59"), Some(61));
}

#[test]
fn busy_member_spreads_a_checkpoint_until_it_is_awaited_or_the_next_is_near() {
    let mut harness = LogCoreHarness::new(boot());
    harness.core.offload_checkpoints();
    harness.put_large(1);
    harness.pass(CHECKPOINT_INTERVAL);
    harness.put_large(150);
    assert!(harness.core.take_checkpoint_job().is_some());
    let pace = harness.core.checkpoint_pace();
    assert!(
        matches!(pace, CheckpointPace::Spread { pause_percent: 1.. }),
        "{pace:?}"
    );
    harness.core.request_checkpoint();
    assert_eq!(
        harness.core.checkpoint_pace(),
        CheckpointPace::Spread { pause_percent: 0 }
    );
    harness.put_large(200);
    assert_eq!(harness.core.checkpoint_pace(), CheckpointPace::Urgent);
}

#[test]
fn final_checkpoint_of_a_busy_member_has_no_pauses() {
    let mut harness = LogCoreHarness::new(boot());
    harness.core.offload_checkpoints();
    // The first measurement of the load is only its baseline.
    harness.pass(LOAD_INTERVAL);
    harness.put_large(150);
    assert!(harness.core.background().load_percent() > 0);
    assert!(harness.core.take_checkpoint_job().is_none());
    assert!(!harness.core.finish_shutdown());
    assert_eq!(
        harness.core.checkpoint_pace(),
        CheckpointPace::Spread { pause_percent: 0 }
    );
}
