//! Runs the [scrubber](ringd_log_core::repair::scrub) as background work of one serve core.

use crate::core::reads::store::MvccStoreHandle;
use crate::core::{CoreHandle, query};
use crate::counters::ScrubMetrics;
use crate::limits::SCRUB_READ_COST_MIN;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::mailbox::rpc;
use ringd_log_core::mailbox::scrub::{RewritableCorruption, ScrubTargets};
use ringd_log_core::repair::scrub::{ScrubStep, Scrubber};
use ringd_reactor::serve::{self, PageFileReader};
use ringd_state_machine::state_table::Operation;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// The scrubber's first pass begins this long after startup, or after `--scrub-interval` if that is shorter.
const SCRUB_FIRST_DELAY: Duration = Duration::from_secs(60);
/// The pause before the scrubber repeats a pass that was interrupted, or that found the member not ready.
const SCRUB_RESTART_DELAY: Duration = Duration::from_secs(1);
/// The highest read rate. A page file of 8 GiB takes under five minutes.
const SCRUB_BYTES_PER_SECOND: u64 = 32 << 20;

/// Begins a pass every `interval`, until the serve core stops.
pub async fn run(core: CoreHandle, interval: Duration) {
    let first_delay = interval.min(SCRUB_FIRST_DELAY);
    let mut pause = first_delay;
    loop {
        serve::sleep(pause).await;
        if core.is_stopping() {
            return;
        }
        let store = core.with_reads(|reads| reads.store.clone());
        let metrics = core.settings(|settings| settings.metrics.scrub.clone());
        let pass = Pass {
            core: &core,
            store,
            metrics,
            began: Instant::now(),
        };
        pause = match pass.run().await {
            Some(Ok(())) => interval.saturating_sub(pass.began.elapsed()),
            Some(Err(error)) => {
                tracing::warn!(error, "failed to read a file for scrubbing; starting over later");
                first_delay
            }
            None => interval.min(SCRUB_RESTART_DELAY),
        };
    }
}

/// One pass over the files of one store.
struct Pass<'a> {
    core: &'a CoreHandle,
    store: Arc<MvccStoreHandle>,
    metrics: Arc<ScrubMetrics>,
    began: Instant,
}

impl Pass<'_> {
    /// `None` if the member is not ready, or its store has been replaced.
    async fn run(&self) -> Option<Result<(), String>> {
        let page_file = PageFileReader::new(self.store.file());
        let mut scrubber = Scrubber::new(&self.targets().await?);
        let mut is_complete = true;
        loop {
            let targets = self.targets().await?;
            match scrubber.step(&targets) {
                ScrubStep::Read { path, ranges } if path == targets.page_file => {
                    self.read(&mut scrubber, &page_file, ranges).await;
                }
                ScrubStep::Read { path, ranges } => self.read_segment(&mut scrubber, &path, ranges).await,
                ScrubStep::CorruptPage(corrupt) => {
                    self.metrics.page_file_findings.add(1);
                    serve::report_corruption(&page_file, &corrupt);
                    is_complete = false;
                }
                ScrubStep::Rewritable(corruption) => {
                    match corruption {
                        RewritableCorruption::Segment { .. } => self.metrics.wal_findings.add(1),
                        RewritableCorruption::PageFileMetadata { .. } => self.metrics.page_file_findings.add(1),
                    }
                    self.core.post(Request::Rewrite(corruption));
                }
                ScrubStep::Failed(error) => return Some(Err(error)),
                ScrubStep::Done => break,
            }
        }
        if is_complete {
            let took = self.began.elapsed();
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            self.metrics.duration_ms.set(took.as_millis() as u64);
            self.metrics.completed_at_ms.set(now.as_millis() as u64);
            tracing::info!(?took, "scrubbed the page file and the WAL");
        }
        Some(Ok(()))
    }

    /// A log core replaces the store before its first reply. So if the store is still current after a reply, the reply
    /// describes the file that this pass reads.
    async fn targets(&self) -> Option<ScrubTargets> {
        if self
            .core
            .with_env(|env| env.is_stopping() || !env.raft_status().states().allows(Operation::Scrub))
        {
            return None;
        }
        let targets = query(self.core, rpc::ScrubTargets {}).await.ok()??;
        self.store.successor().is_none().then_some(*targets)
    }

    /// A segment is open only for one step: while it is, removing it could not free its blocks gradually.
    async fn read_segment(&self, scrubber: &mut Scrubber, path: &Path, ranges: Vec<Range<u64>>) {
        match PageFileReader::open(path).await {
            Ok((file, _)) => self.read(scrubber, &file, ranges).await,
            Err(error) => ranges.iter().for_each(|_| scrubber.completed(Err(&error))),
        }
    }

    /// Reads one range at a time, and pauses as the rate limit and the budget for background work require.
    async fn read(&self, scrubber: &mut Scrubber, file: &PageFileReader, ranges: Vec<Range<u64>>) {
        for range in ranges {
            let length = range.end - range.start;
            let due = Duration::from_secs_f64(length.max(SCRUB_READ_COST_MIN) as f64 / SCRUB_BYTES_PER_SECOND as f64);
            let began = Instant::now();
            match file.read_unreported(range.start, length as usize).await {
                Ok((buffer, read)) => {
                    self.metrics.read_bytes.add(read as u64);
                    scrubber.completed(Ok(&buffer[..read]));
                }
                Err(error) => scrubber.completed(Err(&error)),
            }
            serve::pace().await;
            serve::sleep(due.saturating_sub(began.elapsed())).await;
        }
    }
}
