//! One run: fresh members of one server get the writes at one speed, and must end with the captured data.

use super::cluster::{self, Cluster, Server, Settings};
use super::data::Fingerprint;
use super::limits::LATENCY_LIMIT;
use super::readers::{Model, Readers, Served};
use super::revisions::RevisionMap;
use super::saturation::{Evidence, Saturation, Syncs};
use super::scratch::Scratch;
use super::script::{ScriptReader, Summary};
use super::usage::Sampler;
use super::writer::Writer;
use futures_util::future::{join_all, try_join_all};
use ringctl_online::metrics::{Scrape, WAL_SYNCS};
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringctl_source::Keyspace;
use ringd_client::{Bytes, Client, ClientBuilder};
use serde::Serialize;
use std::error::Error;
use std::time::{Duration, Instant};
use tokio::sync::watch;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The script, in the scratch directory.
pub(super) const SCRIPT: &str = "script";
/// A server spreads connections over its threads, so one would understate it.
const CONNECTIONS_PER_MEMBER: usize = 4;

#[derive(Serialize)]
pub(super) struct Measurement {
    pub seconds: f64,
    pub writes_per_second: f64,
    pub p50_seconds: f64,
    pub p99_seconds: f64,
    /// In percent of one core, for the mean of the members.
    pub cpu_percent: f64,
    pub leader_cpu_percent: Option<f64>,
    /// The mean of the followers.
    pub follower_cpu_percent: Option<f64>,
    pub replay_cpu_percent: f64,
    /// The peak of the largest member.
    pub memory_bytes: u64,
    /// The largest data directory at the end.
    pub disk_bytes: u64,
    pub modelled: Served,
    /// `None` if the speed is sustained.
    pub saturation: Option<Saturation>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Measured(Measurement),
    /// The server has not done the captured work, for this reason.
    Void(String),
}

#[derive(Serialize)]
pub(super) struct Run {
    pub speed: u32,
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Run {
    pub(super) fn measurement(&self) -> Option<&Measurement> {
        match &self.outcome {
            Outcome::Measured(measurement) => Some(measurement),
            Outcome::Void(_) => None,
        }
    }

    pub(super) fn is_sustained(&self) -> bool {
        self.measurement().is_some_and(|measured| measured.saturation.is_none())
    }
}

/// Makes the runs of one replay.
pub(super) struct Runner<'a> {
    pub scratch: &'a Scratch,
    pub settings: &'a Settings,
    pub summary: &'a Summary,
    pub model: &'a Model,
    pub expected: &'a Fingerprint,
    pub cpus: usize,
}

impl Runner<'_> {
    pub(super) async fn run(&self, server: &Server, speed: u32) -> Result<Run> {
        let label = format!("{} at {speed}×", server.kind.name());
        let starting = Activity::timed(&format!("{label}: starting"));
        let cluster = Cluster::start(server, self.settings, self.scratch).await?;
        self.scratch.sync().await?;
        drop(starting);
        let measured = tokio::select! {
            measured = self.measure(&cluster, speed, &label) => measured,
            () = cluster.ended() => Err("a scratch member has ended".into()),
        };
        let outcome = match measured {
            Ok(measurement) => Outcome::Measured(measurement),
            Err(error) => {
                // A member's log can name keys, so it goes to the terminal and not into the report.
                if let Err(ending) = cluster.check_running() {
                    stderr_line!("Warning: {ending}");
                }
                Outcome::Void(error.to_string())
            }
        };
        Ok(Run { speed, outcome })
    }

    async fn measure(&self, cluster: &Cluster<'_>, speed: u32, label: &str) -> Result<Measurement> {
        let members = 0..self.settings.members;
        let options = (members.clone().map(|member| cluster.client(member))).collect::<Result<Vec<_>>>()?;
        let connections = options.iter().cycle().take(options.len() * CONNECTIONS_PER_MEMBER);
        let clients = try_join_all(connections.cloned().map(ClientBuilder::connect)).await?;
        let scrape = || join_all(members.clone().map(|member| cluster.scrape(member)));
        let earlier = scrape().await;
        let script = ScriptReader::open(&self.scratch.path(SCRIPT))?;
        let (recent_key, read_key) = watch::channel(Bytes::from_static(b"health"));
        let readers = Readers::start(options, self.model, self.summary, speed, read_key).await?;

        let progress = Activity::fraction(label);
        let writer = Writer {
            clients: &clients,
            revisions: RevisionMap::new(self.summary.first_revision),
            recent_key,
            progress: &progress,
            writes: self.summary.writes,
        };
        let sampler = Sampler::start(cluster.process_ids())?;
        let start = Instant::now();
        let latencies = writer.run(script, speed).await?;
        let seconds = start.elapsed().as_secs_f64();
        let usage = sampler.finish();
        let modelled = readers.finish();
        drop(progress);

        let disk_bytes = cluster.disk_bytes();
        let syncs = syncs(&earlier, &scrape().await, seconds);
        let clients = &clients[members];
        let leaders = join_all(clients.iter().map(cluster::is_leader)).await;
        let _checking = Activity::timed(&format!("{label}: comparing"));
        self.check_data(clients).await?;
        let quantile = |quantile| Duration::from_micros(latencies.histogram.value_at_quantile(quantile));
        let cpu_percent = |is_counted: fn(bool) -> bool| {
            let counted = (usage.cpu_seconds.iter().zip(&leaders)).filter(|(_, is_leader)| is_counted(**is_leader));
            let times = Vec::from_iter(counted.map(|(time, _)| *time));
            (!times.is_empty()).then(|| 100.0 * times.iter().sum::<f64>() / times.len() as f64 / seconds)
        };
        let is_saturated = quantile(0.99) > LATENCY_LIMIT;
        Ok(Measurement {
            seconds,
            writes_per_second: self.summary.writes as f64 / seconds,
            p50_seconds: quantile(0.5).as_secs_f64(),
            p99_seconds: quantile(0.99).as_secs_f64(),
            cpu_percent: cpu_percent(|_| true).unwrap_or(0.0),
            leader_cpu_percent: cpu_percent(|is_leader| is_leader),
            follower_cpu_percent: cpu_percent(|is_leader| !is_leader),
            replay_cpu_percent: 100.0 * usage.replay_cpu_seconds / seconds,
            memory_bytes: usage.memory_bytes,
            disk_bytes,
            modelled,
            saturation: is_saturated.then(|| Evidence::of(&latencies, &usage.samples, syncs, self.cpus).saturation()),
        })
    }

    /// `clients` has one for each member.
    async fn check_data(&self, clients: &[Client]) -> Result<()> {
        for client in clients {
            let found = Fingerprint::of(&Keyspace::latest(client)).await;
            let found =
                found.map_err(|failure| format!("failed to read the keys after the run: {}", failure.message))?;
            if found != *self.expected {
                return Err(format!(
                    "its {} keys and their values differ from the {} of the second snapshot",
                    found.keys, self.expected.keys
                )
                .into());
            }
        }
        Ok(())
    }
}

fn syncs(earlier: &[Option<Scrape>], later: &[Option<Scrape>], seconds: f64) -> Syncs {
    let mut syncs = Syncs::default();
    for (earlier, later) in earlier.iter().zip(later) {
        let (Some(_), Some(later)) = (earlier, later) else {
            continue;
        };
        let busy_seconds = later.increase(&format!("{WAL_SYNCS}_sum"), earlier.as_ref());
        syncs.busy_share = syncs.busy_share.max(busy_seconds / seconds);
        let slowest = (later.histogram(WAL_SYNCS, earlier.as_ref())).map_or(0.0, |histogram| histogram.quantile(1.0).0);
        syncs.slowest = syncs
            .slowest
            .max(Duration::try_from_secs_f64(slowest).unwrap_or_default());
    }
    syncs
}
