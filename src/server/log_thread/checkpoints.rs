//! The thread that compresses a checkpoint's values and builds their pages, so that the log core only writes the pages.

use crate::limits::{CHECKPOINT_PAUSE_MAX, CHECKPOINT_YIELD_TIME_MAX};
use ringd_log_core::core::{CheckpointJob, CheckpointJobResult, CheckpointPace, FatalError, LogCore};
use ringd_reactor::{Doorbell, roles, time_slice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// The checkpoint thread yields its CPU after this many bytes of values, which take about 0.1 ms.
const CHECKPOINT_YIELD_BYTES: usize = 128 << 10;
/// While the checkpoint thread spreads a checkpoint, it works for this long between two pauses.
const CHECKPOINT_SLICE: Duration = Duration::from_micros(500);

/// The value of `pause_percent` that stands for [`CheckpointPace::Urgent`].
const URGENT: u32 = u32::MAX;

/// A handle to the checkpoint thread of one log core. Dropping it stops the thread after its current job.
pub(crate) struct CheckpointThread {
    jobs: Sender<CheckpointJob>,
    results: Receiver<CheckpointJobResult>,
    result: Option<CheckpointJobResult>,
    is_running: bool,
    pause_percent: Arc<AtomicU32>,
}

impl CheckpointThread {
    /// Starts the thread on any of `cpus`. After each job it wakes the caller's thread through `doorbell`. If it cannot
    /// be spawned, `core` makes no jobs.
    pub(super) fn start(core: &mut LogCore, cpus: roles::CpuSet, doorbell: Doorbell) -> CheckpointThread {
        let (jobs, job_receiver) = channel();
        let (result_sender, results) = channel();
        let pause_percent = Arc::new(AtomicU32::new(0));
        let shared = pause_percent.clone();
        let spawned = thread::Builder::new().name("checkpoint".to_string()).spawn(move || {
            cpus.pin_this_thread();
            time_slice::set(time_slice::DEFAULT);
            for job in job_receiver {
                if result_sender.send(run_paced(job, &shared)).is_err() {
                    return;
                }
                doorbell.ring();
            }
        });
        match spawned {
            Ok(_) => core.offload_checkpoints(),
            Err(error) => tracing::warn!(%error, "failed to spawn the checkpoint thread; using the log core"),
        }
        CheckpointThread {
            jobs,
            results,
            result: None,
            is_running: false,
            pause_percent,
        }
    }

    /// Starts the log core's next job, and updates the pace of the running one.
    pub(super) fn submit(&mut self, core: &mut LogCore) {
        let job = core.take_checkpoint_job();
        self.is_running |= job.is_some();
        if self.is_running {
            let pause_percent = match core.checkpoint_pace() {
                CheckpointPace::Urgent => URGENT,
                CheckpointPace::Spread { pause_percent } => pause_percent,
            };
            self.pause_percent.store(pause_percent, Ordering::Relaxed);
        }
        if let Some(job) = job {
            assert!(self.jobs.send(job).is_ok(), "the checkpoint thread has panicked");
        }
    }

    /// Whether a job has finished.
    pub(super) fn has_result(&mut self) -> bool {
        if self.is_running {
            self.result = self.results.try_recv().ok();
            self.is_running = self.result.is_none();
        }
        self.result.is_some()
    }

    /// Passes a result to the log core. Returns whether there was one.
    pub(super) fn collect(&mut self, core: &mut LogCore) -> Result<bool, FatalError> {
        self.has_result();
        match self.result.take() {
            Some(result) => core.finish_checkpoint_job(result).map(|()| true),
            None => Ok(false),
        }
    }
}

/// Runs `job`. Until the job is urgent, it pauses and yields, so that it runs mostly while the other threads wait
/// for the disk. A lower thread priority would do that too, but an unprivileged process can't raise it again.
fn run_paced(job: CheckpointJob, pause_percent: &AtomicU32) -> CheckpointJobResult {
    let mut slice_began = Instant::now();
    let mut bytes = 0;
    let yields_until = slice_began + CHECKPOINT_YIELD_TIME_MAX;
    job.run(|length| {
        bytes += length;
        if bytes < CHECKPOINT_YIELD_BYTES {
            return;
        }
        bytes = 0;
        let now = Instant::now();
        match pause_percent.load(Ordering::Relaxed) {
            URGENT => {}
            percent @ 1.. if now >= slice_began + CHECKPOINT_SLICE => {
                thread::sleep(((now - slice_began) * percent / 100).min(CHECKPOINT_PAUSE_MAX));
                slice_began = Instant::now();
            }
            _ if now < yields_until => thread::yield_now(),
            _ => {}
        }
    })
}
