//! `trial`: checks that ringd's state machine computes what an etcd member did, from the same log entries.
//!
//! The inputs are two snapshots and the WAL between them. They are files, or come from a running `member`, whose
//! segments a `collector` copies into the `spool` before etcd purges them. `log` finds the entries that were committed
//! between the snapshots. `evaluation` imports the first snapshot into a `store`, applies those entries, and compares
//! the result with the second snapshot (`keys`, `metadata`). For a replay, the inputs can be kept as a `capture`, with
//! the entries' `arrivals` and the member's other `traffic`.
//!
//! The store has neither raft nor a transport, so it cannot reach the member's peers under the member's ID. It has no
//! clock either: a lease expires only by etcd's entry. The member is never asked for a hash, which stops its writes.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod arrivals;
pub mod capture;
mod collector;
mod difference;
mod directory;
mod etcd_faults;
mod evaluation;
#[cfg(feature = "testing")]
mod injected_bug;
mod keys;
pub mod log;
mod member;
mod metadata;
mod refusals;
mod report;
mod requests;
pub mod segment;
pub mod snapshot;
pub mod spool;
pub mod store;
pub mod traffic;

use arrivals::ArrivalRecorder;
use capture::{CaptureTarget, Contents, Description};
use collector::Collector;
use directory::MemberDirectory;
use etcd_faults::EtcdMember;
use evaluation::{Inputs, Verdict};
use log::{Gap, Terms};
use member::{Member, Usage};
use report::Report;
use ringctl_data_files::input;
use ringctl_data_files::member_settings::MemberSettings;
use ringctl_data_files::sizing::effective_quota;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::{go, terminal};
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringd_log_core::budget::compression_within;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use segment::Segment;
use snapshot::Snapshot;
use spool::{Spool, UnnamedFile};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use traffic::Traffic;

/// The exit codes of the verdicts. No failure has them, so a mistyped flag cannot pass for a verdict.
const DIFFERENT: u8 = 8;
pub const INCONCLUSIVE: u8 = 9;

const NO_TRAFFIC: &str = "the capture will lack its reads and watches";
const DEFAULT_DURATION: Duration = Duration::from_secs(600);
/// A follower may apply an entry before it has written it. So the WAL is read again this often, after this pause, while
/// it ends before the second snapshot.
const WAL_RETRIES: usize = 20;
const WAL_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The versions whose snapshot can record its last entry as applied, and lack that entry's effect.
const EARLY_INDEX_VERSIONS: [&str; 3] = ["3.5.0", "3.5.1", "3.5.2"];

#[derive(clap::Args)]
pub struct Trial {
    /// The member's data directory; --endpoints must include that member
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// The member's flag of this name, if it is set; with --before, any directory of its WAL segments
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// How long to collect the WAL; by default 10m. SIGUSR1 ends the wait early
    #[arg(long, value_parser = go::parse_duration)]
    duration: Option<Duration>,
    /// The earlier snapshot, for a trial from files
    #[arg(long)]
    before: Option<PathBuf>,
    /// The later snapshot, for a trial from files
    #[arg(long)]
    after: Option<PathBuf>,
    /// The member's config file, for its WAL directory, its quota and ringd's settings
    #[arg(long)]
    config_file: Option<PathBuf>,
    /// Directory for the temporary copies; by default TMPDIR, or the better one of /var/tmp and /tmp
    #[arg(long)]
    spool_dir: Option<PathBuf>,
    /// Keep the capture in this new directory, for `replay`; it holds all of the cluster's data, Secrets too
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
    /// The member's URLs for metrics, if its client port serves none
    #[arg(long, value_name = "URLS")]
    metrics_urls: Option<String>,
}

fn failed(error: Box<dyn Error>) -> Failure {
    Failure::error(error.to_string())
}

impl Trial {
    pub async fn run(&self, invocation: &Invocation) -> Result {
        invocation.operands.exactly::<0>("trial takes no arguments")?;
        let is_json = invocation.is_json()?;
        let settings = MemberSettings::read(self.config_file.as_deref()).map_err(failed)?;
        let (report, kept) = match (&self.before, &self.after) {
            (None, None) if self.data_dir.is_some() => self.beside_member(invocation, &settings).await?,
            (Some(_), Some(_)) if let Some(flag) = self.flag_for_running_member() => {
                let message = format!("{flag} does not apply to --before and --after");
                return Err(Failure::bad_arguments(message));
            }
            (Some(before), Some(after)) if self.wal_dir.is_some() || self.data_dir.is_some() => {
                input::check_distinct(before, after).map_err(Failure::bad_arguments)?;
                let timeout = invocation.globals.command_timeout;
                (
                    self.on_files([before, after], &settings, timeout).map_err(failed)?,
                    Ok(()),
                )
            }
            _ => {
                let message = "trial needs the --data-dir of a running etcd, or --before, --after and --wal-dir";
                return Err(Failure::bad_arguments(message));
            }
        };
        terminal::write_line(if is_json {
            report.json().to_string()
        } else {
            report.text()
        })?;
        // A capture that could not be kept must not cost the report.
        kept?;
        match report.evaluation.verdict() {
            Verdict::Equal => Ok(()),
            Verdict::Different(_) => Err(Failure::silent(DIFFERENT)),
            Verdict::Inconclusive(_) => Err(Failure::silent(INCONCLUSIVE)),
        }
    }

    fn flag_for_running_member(&self) -> Option<&'static str> {
        let flags = [
            ("--duration", self.duration.is_some()),
            ("--keep", self.keep.is_some()),
            ("--metrics-urls", self.metrics_urls.is_some()),
        ];
        flags.into_iter().find_map(|(flag, is_set)| is_set.then_some(flag))
    }

    fn directory(&self, settings: &MemberSettings) -> Result<MemberDirectory, Box<dyn Error>> {
        let wal = self.wal_dir.as_deref().or(settings.wal_dir.as_deref());
        MemberDirectory::open(self.data_dir.as_deref(), wal)
    }

    /// Returns the report, and whether a capture that was asked for has been kept.
    async fn beside_member(&self, invocation: &Invocation, settings: &MemberSettings) -> Result<(Report, Result)> {
        let (connector, _) = invocation.connector()?;
        connector.tls.load()?;
        let directory = self.directory(settings).map_err(failed)?;
        directory.check_running().map_err(failed)?;
        let metrics_urls = ringd_config::input::list(self.metrics_urls.as_deref().unwrap_or_default());
        let (member, status) = Member::find(&connector, &directory, &metrics_urls)
            .await
            .map_err(failed)?;
        let database_bytes = status.db_size.max(0) as u64;
        // Two snapshots and the page file, and one segment with the records that it adds.
        let needed = (database_bytes.saturating_mul(3)).saturating_add(2 * WAL_SEGMENT_BYTES);
        let spool = Spool::choose(self.spool_dir.as_deref(), &directory.paths(), needed).map_err(failed)?;
        spool.warning().iter().for_each(|text| stderr_line!("Warning: {text}"));
        // The capture may share its file system with the copies.
        let needed = needed.saturating_add(database_bytes.saturating_mul(2));
        let check = |keep| CaptureTarget::check(keep, &directory.paths(), needed);
        let target = self.keep.as_deref().map(check).transpose().map_err(failed)?;
        let observed = self.observe(&member, &directory, &spool, settings, target.as_ref());
        observed.await.map_err(failed)
    }

    async fn observe(
        &self,
        member: &Member,
        directory: &MemberDirectory,
        spool: &Spool,
        settings: &MemberSettings,
        target: Option<&CaptureTarget>,
    ) -> Result<(Report, Result), Box<dyn Error>> {
        let mut early_end = signal(SignalKind::user_defined1())?;
        let scrape = member.scrape().await;
        if scrape.is_none() && target.is_some() {
            stderr_line!("Warning: found no metrics of the member; {NO_TRAFFIC}. Name their URL with --metrics-urls");
        }
        let usage = member.usage(scrape.as_ref()).await?;
        let quota = effective_quota(usage.quota.unwrap_or(settings.quota_backend_bytes));
        // The dry run comes first, so that the trial's copies do not count against the space for an import.
        let dry_run = directory.dry_run(settings, quota);
        let (client, status) = member.connect().await?;
        let mut collector = Collector::new(&directory.wal, status.raft_applied_index, spool, usage.file_bytes)?;
        let record = |_| ArrivalRecorder::start(&directory.wal, spool.create()?);
        let recorder = target.map(record).transpose()?;
        let mut traffic = None;
        let save_both = async {
            stderr_line!("Saving the first snapshot of {}", member.endpoint);
            let first = member.save_snapshot(&client, spool).await?;
            // The scrapes lie between the snapshots, whose CPU time is not the traffic's.
            let earlier = member.scrape().await;
            let duration = self.duration.unwrap_or(DEFAULT_DURATION);
            let (time, process) = (go::format_duration(duration), std::process::id());
            stderr_line!("Collecting the WAL for {time}; `kill -USR1 {process}` ends that early");
            let activity = Activity::timed("collecting");
            let _ = tokio::time::timeout(duration, early_end.recv()).await;
            drop(activity);
            let scrapes = earlier.zip(member.scrape().await);
            traffic = scrapes.and_then(|(earlier, later)| Traffic::between(&earlier, &later));
            if traffic.is_none() && scrape.is_some() && target.is_some() {
                stderr_line!("Warning: the member has restarted, or its metrics have failed; {NO_TRAFFIC}");
            }
            stderr_line!("Saving the second snapshot");
            // The first login may have expired.
            let (client, _) = member.connect().await?;
            Ok::<_, Box<dyn Error>>([first, member.save_snapshot(&client, spool).await?])
        };
        let files = tokio::select! {
            biased;
            error = collector.run() => return Err(error),
            files = save_both => files?,
        };
        let [before, after] = open_saved(&files)?;
        snapshot::check_order(&before, &after)?;
        let (segments, log) = await_log(&mut collector, &before, &after).await?;
        let times = recorder.map(ArrivalRecorder::finish);
        let inputs = Inputs {
            before: &before,
            after: &after,
            segments: &segments,
            spool,
            compression: compression_within(settings.memory_budget, settings.value_compression),
            settings,
            member: EtcdMember::new(directory.owner.node_id, &status.version),
            may_have_early_index: EARLY_INDEX_VERSIONS.contains(&status.version.as_str()),
        };
        stderr_line!("Applying and comparing");
        let evaluation = inputs.evaluate(log)?;
        let kept = target.zip(times).map_or(Ok(()), |(target, times)| {
            let Ok(replay) = &evaluation.replay else {
                stderr_line!("Warning: the WAL has a gap, so no capture is kept");
                return Ok(());
            };
            target.fill(&Contents {
                snapshots: &files,
                segments: &segments,
                times: &times?,
                description: Description::new(status.version.clone(), replay.indexes, traffic),
            })?;
            stderr_line!(
                "Kept the capture in {}. It holds all of the cluster's data, Secrets too, so only you can read it; \
                 delete it after `ringctl replay`",
                target.path().display()
            );
            Ok(())
        });
        let report = Report {
            evaluation,
            owner: directory.owner,
            etcd_version: status.version,
            usage,
            dry_run,
        };
        Ok((report, kept.map_err(failed)))
    }

    fn on_files(
        &self,
        [before, after]: [&Path; 2],
        settings: &MemberSettings,
        timeout: Duration,
    ) -> Result<Report, Box<dyn Error>> {
        let directory = self.directory(settings)?;
        let before = Snapshot::open(before, timeout)?;
        let after = Snapshot::open(after, timeout)?;
        before.check_member(directory.owner)?;
        after.check_member(directory.owner)?;
        snapshot::check_order(&before, &after)?;
        let segments = segment::from_index(&directory.wal, before.position.index)?;
        let wal_bytes: u64 = segments.iter().map(|segment| segment.length).sum();
        let needed = before.bytes().saturating_add(wal_bytes);
        let spool = Spool::choose(self.spool_dir.as_deref(), &directory.paths(), needed)?;
        let dry_run = directory.dry_run(settings, effective_quota(settings.quota_backend_bytes));
        let version = after.version.map_or("3.5".to_string(), |version| version.short());
        let inputs = Inputs {
            before: &before,
            after: &after,
            segments: &segments,
            spool: &spool,
            compression: compression_within(settings.memory_budget, settings.value_compression),
            settings,
            member: EtcdMember::new(directory.owner.node_id, &version),
            // The files do not record the patch version.
            may_have_early_index: version == "3.5",
        };
        Ok(Report {
            evaluation: inputs.evaluate(log::find(&segments, before.position, after.position)?)?,
            owner: directory.owner,
            etcd_version: version,
            usage: Usage {
                file_bytes: before.bytes(),
                ..Usage::default()
            },
            dry_run,
        })
    }
}

/// The collected segments, once they reach the second snapshot.
async fn await_log(
    collector: &mut Collector<'_>,
    before: &Snapshot,
    after: &Snapshot,
) -> Result<(Vec<Segment>, Result<Terms, Gap>), Box<dyn Error>> {
    let mut retries = 0..WAL_RETRIES;
    loop {
        let segments = collector.segments()?;
        let log = log::find(&segments, before.position, after.position)?;
        if !matches!(log, Err(Gap::EndsEarly(_) | Gap::Corrupt { .. })) || retries.next().is_none() {
            return Ok((segments, log));
        }
        tokio::time::sleep(WAL_RETRY_PAUSE).await;
    }
}

fn open_saved([first, second]: &[UnnamedFile; 2]) -> Result<[Snapshot; 2], Box<dyn Error>> {
    let open = |file: &UnnamedFile, which: &str| {
        Snapshot::open(&file.path(), Duration::ZERO).map_err(|error| format!("the {which} snapshot: {error}"))
    };
    Ok([open(first, "first")?, open(second, "second")?])
}
