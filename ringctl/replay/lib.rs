//! `replay`: measures ringd and etcd on a trial's capture, at rising speeds.
//!
//! The capture's log becomes a `script` of `step`s, each with its time, its outcome and the `order` that it must keep.
//! For each server and speed, a `run` restores a `cluster` in the `scratch` directory, and the `writer` sends the
//! script beside the modelled `readers`. The `report` has the latencies, the `usage` and the cause of `saturation`.
//!
//! A run counts only if the server did the captured work: every transaction takes its captured branch, for which
//! `revisions` are mapped, and every member ends with the `data` of the second snapshot. Memory does not grow with the
//! size of the values, because the script is a file and the writes in flight are bounded.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod advice;
mod cluster;
mod data;
mod interruption;
mod limits;
mod order;
mod page;
mod process;
mod readers;
mod report;
mod report_files;
mod resources;
mod revisions;
mod run;
mod saturation;
mod scratch;
mod script;
mod server;
mod step;
mod usage;
mod writer;

use advice::Sizes;
use cluster::{Kind, Server, Settings};
use data::Fingerprint;
use limits::{REQUEST_BYTES_MIN, RUN_TIME_MIN, SPEED_ALWAYS_TRIED};
use readers::Model;
use report::{CaptureFacts, Report, Series};
use report_files::ReportFiles;
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal;
use ringctl_output::stderr_line;
use ringctl_source::{Detail, Source};
use ringctl_trial::INCONCLUSIVE;
use ringctl_trial::capture::Capture;
use ringctl_trial::segment::{self, Segment};
use ringctl_trial::snapshot::Snapshot;
use ringctl_trial::spool::Spool;
use ringd_backup::restore::RestorePoint;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_log_core::budget::MemoryBudget;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use run::Runner;
use scratch::Scratch;
use script::Summary;
use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The space that a replay leaves free, because the disk may be a member's.
const RESERVE_BYTES: u64 = 1 << 30;
/// The bytes that mapped revisions and another header can add to a request.
const REQUEST_SLACK_BYTES: usize = 64 << 10;

#[derive(clap::Args)]
pub struct ReplayCommand {
    /// Also measure this etcd, of version 3.5 to 3.7
    #[arg(long, value_name = "PROGRAM")]
    etcd: Option<PathBuf>,
    /// ringd's program; by default the one beside ringctl, or else the one in PATH
    #[arg(long, value_name = "PROGRAM")]
    ringd: Option<PathBuf>,
    /// The number of scratch members: 1 or 3
    #[arg(long, default_value = "1", value_parser = parse_members)]
    members: usize,
    /// A directory on the disk to measure; by default the capture's
    #[arg(long, value_name = "DIRECTORY")]
    scratch_dir: Option<PathBuf>,
    /// The multiples of the captured pace; by default 1,2,5,10 and so on
    #[arg(long, value_name = "SPEEDS", value_parser = parse_speeds)]
    speeds: Option<Speeds>,
    /// The page with the plots; the JSON is written beside it
    #[arg(long, value_name = "FILE", default_value = "replay.html")]
    report: PathBuf,
    /// Run although a member runs on this machine, which the load will slow
    #[arg(long)]
    beside_member: bool,
}

fn parse_members(text: &str) -> Result<usize, &'static str> {
    let members = text.parse().ok().filter(|members| [1, 3].contains(members));
    members.ok_or("expected 1 or 3")
}

/// In ascending order.
#[derive(Clone)]
struct Speeds(Vec<u32>);

fn parse_speeds(text: &str) -> Result<Speeds, String> {
    let parse = |word: &String| {
        word.trim_end_matches(['x', 'X', '×'])
            .parse()
            .ok()
            .filter(|speed| *speed > 0)
    };
    let speeds: Option<Vec<u32>> = ringd_config::input::list(text).iter().map(parse).collect();
    let mut speeds = (speeds.filter(|speeds| !speeds.is_empty())).ok_or("expected whole numbers, as in 1,2,5")?;
    speeds.sort_unstable();
    speeds.dedup();
    Ok(Speeds(speeds))
}

/// The speeds for writes that took this long.
fn default_speeds(seconds: f64) -> Vec<u32> {
    let speeds = (0..6).flat_map(|power| [1, 2, 5].map(|digit| digit * 10u32.pow(power)));
    let lasts = |speed: &u32| seconds / f64::from(*speed) >= RUN_TIME_MIN.as_secs_f64();
    speeds
        .filter(|speed| *speed <= SPEED_ALWAYS_TRIED || lasts(speed))
        .collect()
}

/// The results of reading the capture, which all runs share.
struct Prepared {
    summary: Summary,
    expected: Fingerprint,
    sizes: Sizes,
}

impl ReplayCommand {
    pub async fn run(&self, invocation: &Invocation) -> Result {
        let [directory] = invocation
            .operands
            .exactly("replay needs the directory of `trial --keep`")?;
        let is_json = invocation.is_json()?;
        let failed = |error: Box<dyn Error>| Failure::error(error.to_string());
        let capture = Capture::open(Path::new(&directory)).map_err(failed)?;
        let files = ReportFiles::check(&self.report).map_err(failed)?;
        if !self.beside_member
            && let Some((name, id)) = process::find_live_member()
        {
            return Err(Failure::error(format!(
                "a member runs on this machine ({name}, process {id}), and the replay would take its CPUs and disk; \
                 copy the capture to another machine, or pass --beside-member"
            )));
        }
        let interruption = interruption::listen().map_err(|error| failed(error.into()))?;
        // Dropping the replay stops its members and removes their files.
        let report = tokio::select! {
            biased;
            () = interruption => None,
            report = self.replay(&capture) => Some(report.map_err(failed)?),
        };
        let interrupted = || Failure::new(exit::INTERRUPTED, "interrupted; the scratch members are removed");
        let report = report.ok_or_else(interrupted)?;
        // Neither output may cost the other, since the runs are long.
        let written = files.write(&report);
        let json = serde_json::to_string(&report).map_err(|error| failed(error.into()))?;
        terminal::write_line(if is_json { json } else { report.text() })?;
        written.map_err(failed)?;
        if report.has_void_run() {
            return Err(Failure::silent(INCONCLUSIVE));
        }
        Ok(())
    }

    async fn replay(&self, capture: &Capture) -> Result<Report, Box<dyn Error>> {
        let members = self.members;
        let parent = self.scratch_dir.as_deref().unwrap_or(&capture.directory);
        let segments = segment::from_index(&capture.wal(), 0)?;
        let spool = Spool::examine(parent, "--scratch-dir", &[], 0)?;
        let unusable = |error: &dyn Error| {
            format!(
                "failed to use {}: {error}; name another directory with --scratch-dir",
                parent.display()
            )
        };
        scratch::remove_abandoned(parent).map_err(|error| unusable(&error))?;
        let needed = needed_bytes(capture, &segments, members as u64)?;
        spool.require(needed.saturating_add(RESERVE_BYTES))?;
        let is_in_memory = spool.is_in_memory();
        if is_in_memory {
            stderr_line!(
                "Warning: {} is in memory, so no disk is measured; --scratch-dir names one",
                parent.display()
            );
        }
        let scratch = Scratch::create(parent).map_err(|error| unusable(&*error))?;
        let servers = self.servers(&scratch).await?;

        stderr_line!("Reading the capture");
        let outputs = [
            File::create(scratch.path(run::SCRIPT))?,
            File::create(scratch.path(cluster::START))?,
        ];
        let owned = capture.clone();
        // The thread gets its files open, so an interruption can remove them without waiting for it.
        let preparing = tokio::task::spawn_blocking(move || {
            let prepared = prepare(&owned, &segments, &spool, outputs);
            prepared.map_err(|error| format!("failed to read the capture {}: {error}", owned.directory.display()))
        });
        let Prepared {
            summary,
            expected,
            sizes,
        } = preparing.await??;
        let advice = sizes.advice(1);
        let machine_budget = MemoryBudget::on_this_machine(0, 0).total / members as u64;
        let settings = Settings {
            members,
            is_restored: true,
            memory_budget: advice.memory_budget_bytes.min(machine_budget.max(MEMORY_BUDGET_MIN)),
            // A faster run compacts as often, but frees its space later.
            quota_bytes: advice.quota_bytes.saturating_add(needed),
            request_bytes: REQUEST_BYTES_MIN.max(summary.largest_bytes + REQUEST_SLACK_BYTES),
        };
        let traffic = capture.description.traffic;
        let model = Model::new(traffic.unwrap_or_default(), summary.prefixes.len(), members);
        let cpus = std::thread::available_parallelism()?.get();
        let runner = Runner {
            cpus,
            scratch: &scratch,
            settings: &settings,
            summary: &summary,
            model: &model,
            expected: &expected,
        };
        let speeds = (self.speeds.clone()).map_or_else(|| default_speeds(summary.seconds), |speeds| speeds.0);
        let series = run_all(&runner, &servers, &speeds).await?;
        let facts = CaptureFacts {
            etcd_version: capture.description.etcd_version.clone(),
            keys: expected.keys,
            script: summary,
            traffic,
        };
        Ok(Report {
            not_measured: report::not_measured(&facts, members, is_in_memory),
            capture: facts,
            members,
            cpus,
            memory_budget_bytes: settings.memory_budget,
            modelled: model,
            servers: series,
            advice_for_today: advice,
            advice_for_twice_the_size: sizes.advice(2),
        })
    }

    async fn servers(&self, scratch: &Scratch) -> Result<Vec<Server>, Box<dyn Error>> {
        let beside = Some(std::env::current_exe()?.with_file_name("ringd")).filter(|path| path.is_file());
        let ringd = self.ringd.clone().or(beside).unwrap_or("ringd".into());
        let mut servers = vec![server::identify(Kind::Ringd, &ringd, scratch).await?];
        if let Some(etcd) = &self.etcd {
            servers.push(server::identify(Kind::Etcd, etcd, scratch).await?);
        }
        Ok(servers)
    }
}

/// The space for the script, the first snapshot and the members.
fn needed_bytes(capture: &Capture, segments: &[Segment], members: u64) -> Result<u64, Box<dyn Error>> {
    let [before, _] = capture.snapshots();
    let database = fs::metadata(&before)
        .map_err(|error| format!("{}: {error}", before.display()))?
        .len();
    let writes: u64 = segments.iter().map(|segment| segment.length).sum();
    // A member's database exists twice during its export. The writes go to the WAL and, with padding, to the database.
    let member = 2 * database + 3 * writes + 4 * WAL_SEGMENT_BYTES;
    Ok(database + writes + members * member)
}

fn prepare(
    capture: &Capture,
    segments: &[Segment],
    spool: &Spool,
    [script, start]: [File; 2],
) -> Result<Prepared, Box<dyn Error>> {
    let [before, after] = capture
        .snapshots()
        .map(|path| Snapshot::open(&path, Duration::from_secs(5)));
    let (before, after) = (before?, after?);
    let summary = script::build(capture, [&before, &after], segments, spool, script)?;
    if summary.writes == 0 {
        return Err("it has no writes; capture while the cluster is in use".into());
    }
    data::write_start(&before.file, start)?;
    let database_bytes = before.bytes().max(after.bytes());
    let fingerprint = async {
        let detail = Detail::Digests { with_values: false };
        let keyspace = Source::File(after.file).keyspace_of(RestorePoint::Latest, &|_| true, detail);
        Fingerprint::of(&keyspace.await?).await
    };
    let expected = (tokio::runtime::Handle::current().block_on(fingerprint)).map_err(|failure| failure.message)?;
    Ok(Prepared {
        sizes: Sizes {
            index_bytes: summary.index_bytes,
            live_bytes: expected.bytes,
            database_bytes,
        },
        summary,
        expected,
    })
}

/// The servers take turns at each speed, so that a change of the machine's own speed affects both.
async fn run_all(runner: &Runner<'_>, servers: &[Server], speeds: &[u32]) -> Result<Vec<Series>, Box<dyn Error>> {
    let mut all = Vec::from_iter(servers.iter().map(|server| Series {
        server: server.kind,
        version: server.version.clone(),
        highest_sustained_speed: None,
        runs: Vec::new(),
    }));
    for &speed in speeds {
        for (server, series) in servers.iter().zip(&mut all) {
            if series.runs.last().is_some_and(|run| !run.is_sustained()) {
                continue;
            }
            let name = server.kind.name();
            let time = report::seconds(runner.summary.seconds / f64::from(speed));
            stderr_line!("Replaying on {name} at {speed}×, for {time}");
            let run = runner.run(server, speed).await?;
            match &run.outcome {
                run::Outcome::Measured(measured) => stderr_line!("  p99 {}", report::seconds(measured.p99_seconds)),
                run::Outcome::Void(reason) => stderr_line!("  void: {reason}"),
            }
            if run.is_sustained() {
                series.highest_sustained_speed = Some(speed);
            }
            series.runs.push(run);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_speeds_end_where_a_run_gets_too_short() {
        assert_eq!(default_speeds(0.0), [1, 2, 5]);
        assert_eq!(default_speeds(30.0), [1, 2, 5, 10, 20, 50]);
        assert_eq!(default_speeds(600.0).last(), Some(&1000));
    }

    #[test]
    fn speeds_are_read_as_people_type_them() {
        assert_eq!(parse_speeds("10x, 2×,1,2").unwrap().0, [1, 2, 10]);
        for text in ["", "0", "1.5", "-1", "fast"] {
            assert!(parse_speeds(text).is_err(), "{text}");
        }
    }
}
