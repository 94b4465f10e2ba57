//! `check perf` and `check datascale`: etcdctl's write loads and pass criteria.

mod load;
mod memory;

use super::kv::prefix_range;
use load::{WriteLoad, WriteLoadLimit, WriteLoadStats};
use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, Result, describe, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::program::Program;
use ringctl_online::terminal::{StopSignals, write_line};
use ringctl_online::{go, shell};
use ringd_client::Client;
use ringd_client::proto::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, RangeRequest};
use std::time::Duration;

const PERF_DURATION: Duration = Duration::from_secs(60);
/// `check perf` passes with more than this fraction of the offered write rate, if the slowest latency and the standard
/// deviation are within `SLOWEST_MAX` and `DEVIATION_MAX` (seconds).
const THROUGHPUT_SHARE_MIN: f64 = 0.9;
const SLOWEST_MAX: f64 = 0.5;
const DEVIATION_MAX: f64 = 0.1;
/// The timeout of each cleanup step after the write load.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A workload size that `check perf` and `check datascale` accept as `--load`.
struct WorkloadSize {
    names: [&'static str; 2],
    clients: usize,
    /// Writes per second of `check perf`.
    rate: u32,
    /// The number of keys that `check datascale` writes.
    keys: u64,
}

const WORKLOADS: [WorkloadSize; 4] = [
    WorkloadSize::new(["s", "small"], 50, 150, 10_000),
    WorkloadSize::new(["m", "medium"], 200, 1000, 100_000),
    WorkloadSize::new(["l", "large"], 500, 8000, 1_000_000),
    WorkloadSize::new(["xl", "xLarge"], 1000, 15_000, 3_000_000),
];

#[derive(clap::Subcommand)]
pub(crate) enum Check {
    /// Writes at a fixed rate for a minute, and checks throughput and latency
    Perf {
        /// The prefix of the test's keys
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: String,
        #[command(flatten)]
        flags: CheckFlags,
    },
    /// Writes many keys, and prints how much the first endpoint's memory grew
    Datascale {
        /// The prefix of the test's keys
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: String,
        #[command(flatten)]
        flags: CheckFlags,
    },
}

#[derive(clap::Args)]
pub(crate) struct CheckFlags {
    /// The workload: s (small), m (medium), l (large) or xl (xLarge)
    #[arg(long, default_value = "s")]
    load: String,
    /// Compact the key history after the check
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the endpoints after the check
    #[arg(long)]
    auto_defrag: bool,
}

/// A `check perf` or `check datascale` command whose clients are connected.
struct PerfCheckRunner<'a> {
    connector: Connector,
    clients: Vec<Client>,
    workload: &'static WorkloadSize,
    prefix: &'a str,
    flags: &'a CheckFlags,
}

impl WorkloadSize {
    const fn new(names: [&'static str; 2], clients: usize, rate: u32, keys: u64) -> WorkloadSize {
        WorkloadSize {
            names,
            clients,
            rate,
            keys,
        }
    }
}

impl Check {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let (Check::Perf { prefix, flags } | Check::Datascale { prefix, flags }) = self;
        let workload = WORKLOADS.iter().find(|workload| workload.names.contains(&&*flags.load));
        let workload = workload.ok_or_else(|| Failure::bad_feature(format!("unknown load option {}", flags.load)))?;
        let (connector, _) = invocation.connector()?;
        let mut clients = Vec::new();
        for _ in 0..workload.clients {
            clients.push(connector.connect().await?.with_timeout(PERF_DURATION));
        }
        // The check deletes all keys under its prefix at the end, so refuse a prefix that already has keys.
        let (key, range_end) = prefix_range(&prefix.clone().into());
        let first = RangeRequest {
            limit: 1,
            ..RangeRequest::range(key, range_end)
        };
        if !clients[0].call(first).await?.kvs.is_empty() {
            let mark = if matches!(self, Check::Perf { .. }) { "'" } else { "" };
            let command = if invocation.program == Program::Etcdctl {
                format!("etcdctl del --prefix {prefix}")
            } else {
                let target = invocation.target(&clients[0]).await?;
                // A prefix may start with a dash, so it follows all flags.
                format!(
                    "{} -- {}",
                    target.command("del --prefix"),
                    shell::quote(prefix.as_bytes())
                )
            };
            let remedy = format!("Delete with {mark}{command}{mark} first");
            return Err(Failure::invalid_input(format!(
                "prefix {} has keys. {remedy}",
                go::quote(prefix)
            )));
        }
        let run = PerfCheckRunner {
            connector,
            clients,
            workload,
            prefix,
            flags,
        };
        match self {
            Check::Perf { .. } => run.perf().await,
            Check::Datascale { .. } => run.datascale().await,
        }
    }
}

impl PerfCheckRunner<'_> {
    async fn perf(&self) -> Result {
        let (rate, duration) = (self.workload.rate, PERF_DURATION);
        let load = WriteLoad::new(self.prefix, (256, 1024), WriteLoadLimit::Timed { rate, duration });
        let statistics = load.run(&self.clients, &mut StopSignals::install()?).await;
        let deleted = self.delete_keys().await.map_err(describe);
        if let Err(error) = &deleted {
            write_line(format!("FAIL: Cleanup failed during key deletion: ERROR({error})"))?;
        }
        self.reclaim_space(deleted.ok()).await?;
        let has_errors = print_errors(&statistics)?;
        let (throughput, slowest, deviation) = (statistics.throughput(), statistics.slowest, statistics.deviation());
        let writes = format!("{} writes/s", throughput as u64 + 1);
        let verdicts = [
            match throughput > THROUGHPUT_SHARE_MIN * f64::from(rate) {
                true => Ok(format!("PASS: Throughput is {writes}")),
                false => Err(format!("FAIL: Throughput too low: {writes}")),
            },
            match slowest <= SLOWEST_MAX {
                true => Ok(format!("PASS: Slowest request took {slowest:.6}s")),
                false => Err(format!("Slowest request took too long: {slowest:.6}s")),
            },
            match deviation <= DEVIATION_MAX {
                true => Ok(format!("PASS: Stddev is {deviation:.6}s")),
                false => Err(format!("Stddev too high: {deviation:.6}s")),
            },
        ];
        for Ok(line) | Err(line) in &verdicts {
            write_line(line)?;
        }
        match has_errors || verdicts.iter().any(Result::is_err) {
            true => write_line("FAIL").and(Err(Failure::silent(exit::ERROR))),
            false => write_line("PASS"),
        }
    }

    async fn datascale(&self) -> Result {
        let before = self.resident_bytes("before").await?;
        let WorkloadSize { keys, clients, .. } = *self.workload;
        write_line(format!(
            "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, {clients} \
             concurrent clients]."
        ))?;
        let load = WriteLoad::new(self.prefix, (512, 512), WriteLoadLimit::Counted(keys));
        let statistics = load.run(&self.clients, &mut StopSignals::install()?).await;
        let after = self.resident_bytes("after").await;
        self.reclaim_space(Some(self.delete_keys().await?)).await?;
        let mebibytes = (after? - before) / f64::from(1 << 20);
        if statistics.is_interrupted {
            return Err(Failure::new(exit::INTERRUPTED, "context canceled"));
        }
        match print_errors(&statistics)? {
            true => Err(Failure::silent(exit::ERROR)),
            false => write_line(format!("PASS: Approximate system memory used : {mebibytes:.2} MB.")),
        }
    }

    async fn resident_bytes(&self, moment: &str) -> Result<f64> {
        let problem = match memory::resident_bytes(&self.connector).await {
            Ok(bytes) => return Ok(bytes),
            Err(problem) => problem,
        };
        let metric = memory::METRIC;
        write_line(format!(
            "{problem}\nFAIL: Could not read {metric} {moment} the put operations."
        ))?;
        Err(Failure::silent(exit::ERROR))
    }

    /// Deletes the keys that the check wrote, and returns the revision of the deletion.
    async fn delete_keys(&self) -> ringd_client::Result<i64> {
        let (key, range_end) = prefix_range(&self.prefix.to_string().into());
        let response = self.clients[0].call(DeleteRangeRequest::range(key, range_end)).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    async fn reclaim_space(&self, deleted_at: Option<i64>) -> Result {
        let client = self.clients[0].with_timeout(CLEANUP_TIMEOUT);
        if let Some(revision) = deleted_at.filter(|_| self.flags.auto_compact) {
            write_line(format!("Compacting with revision {revision}"))?;
            let physical = true;
            client.call(CompactionRequest { revision, physical }).await?;
            write_line(format!("Compacted with revision {revision}"))?;
        }
        for endpoint in self.connector.endpoints.iter().filter(|_| self.flags.auto_defrag) {
            write_line(format!("Defragmenting {}", go::quote(endpoint)))?;
            client.with_endpoint(endpoint)?.call(DefragmentRequest {}).await?;
            write_line(format!("Defragmented {}", go::quote(endpoint)))?;
        }
        Ok(())
    }
}

/// Prints the errors of the write load, and returns whether there were any.
fn print_errors(statistics: &WriteLoadStats) -> Result<bool> {
    if !statistics.errors.is_empty() {
        write_line("FAIL: too many errors")?;
    }
    for (error, count) in &statistics.errors {
        write_line(format!("FAIL: ERROR({error}) -> {count}"))?;
    }
    Ok(!statistics.errors.is_empty())
}
