//! The command line of the `control-plane` scenario.

use super::resource::KubeResourceKind;
use crate::flags::{number, seconds, switch};
use crate::kubernetes::KubernetesVersion;
use crate::load::process::ServerProcessIds;
use std::net::SocketAddr;
use std::path::PathBuf;

pub const USAGE: &str = "usage: ringd-bench control-plane [FLAG [VALUE]]...
Creates the objects of a Kubernetes cluster that the store lacks, then behaves as its three apiservers: per node a Lease
renewal every 10 s and a Node update every 5 minutes, 4 pods per node with one pod write per 100 nodes and second,
Events on leases, consistent reads, watches with progress requests, and compactions.
flags:
  --address 127.0.0.1:2379   the server, or three, separated by commas, one for each apiserver (--endpoints)
  --process PID[,PID...]     the server's processes, for CPU time and memory
  --data-dir PATH            the server's data directory, for its size
  --nodes 5000               3 to 3000000
  --kubernetes 1.38          reads only probe the revision; with 1.37 they get the object, watches have prev_kv, and
                             each Txn has a get in its failure branch
  --heartbeats-only          only the Leases and their watches
  --relist                   after the warm-up, all apiservers drop their watches, list everything and watch again;
                             the measurement lasts at least until their watches have caught up
  --faulty                   adds clients that list everything every second, never read their watches, write at the
                             request size limit, and reconnect in a loop
  --warm-up 5                seconds of load before the measurement
  --seconds 30               measured; 0 only creates the objects
  --sample-interval 1        seconds between the points of the time series
  --compact-interval 120     seconds between compactions, each to the revision of the previous one; 0 for none
  --events-per-write 1       Events created per pod write
  --event-ttl 120            seconds until an Event expires
  --limit 10000              keys in a page of a list
  --abort-after 30           ends the run early when a request is this many seconds late
  --abort-p99 0              ends it once the p99 of heartbeats or of the event delay over all of --seconds is certain
                             to exceed this many seconds; 0 for never
  --max-request-bytes N      the server's limit, for --faulty (1572864)
  --incompressible           random bytes in every version, as with encryption at rest
  --seed 1                   of keys and values; a store can be reused only with the seed that loaded it
environment: RINGD_BENCH_TLS=1 for TLS; RINGD_BENCH_CERT and RINGD_BENCH_KEY name a client certificate.
Prints JSON on stdout and a summary on stderr. Exits with 1 when a connection failed, a read was stale, or an event was
lost, out of order or wrong. After a late or failed request it exits with 0, and \"aborted\" has the reason.";

const SWITCHES: [&str; 4] = ["--heartbeats-only", "--relist", "--faulty", "--incompressible"];
const NODES_MAX: u64 = 3_000_000;
pub const PODS_PER_NODE: u64 = 4;
const _: () = assert!(NODES_MAX * PODS_PER_NODE <= crate::objects::generator::PODS_MAX);

/// All durations are in seconds.
#[derive(Clone, Debug)]
pub struct Options {
    pub endpoints: Vec<SocketAddr>,
    pub process: Option<ServerProcessIds>,
    pub data_dir: Option<PathBuf>,
    pub nodes: u64,
    pub heartbeats_only: bool,
    pub relist: bool,
    pub faulty: bool,
    pub warm_up: f64,
    pub seconds: f64,
    pub sample_interval: f64,
    pub compact_interval: f64,
    pub events_per_write: f64,
    pub event_ttl: f64,
    pub limit: u64,
    pub abort_after: f64,
    pub abort_p99: f64,
    pub max_request_bytes: usize,
    pub incompressible: bool,
    pub seed: u64,
    pub kubernetes: KubernetesVersion,
}

impl Options {
    pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Options, String> {
        let mut options = Options {
            endpoints: vec![([127, 0, 0, 1], 2379).into()],
            process: None,
            data_dir: None,
            nodes: 5000,
            heartbeats_only: false,
            relist: false,
            faulty: false,
            warm_up: 5.0,
            seconds: 30.0,
            sample_interval: 1.0,
            compact_interval: 120.0,
            events_per_write: 1.0,
            event_ttl: 120.0,
            limit: 10_000,
            abort_after: 30.0,
            abort_p99: 0.0,
            max_request_bytes: 1_572_864,
            incompressible: false,
            seed: 1,
            kubernetes: KubernetesVersion::default(),
        };
        let mut arguments = arguments.peekable();
        while let Some(flag) = arguments.next() {
            let value = match arguments.next_if(|next| !next.starts_with("--")) {
                Some(value) => value,
                None if SWITCHES.contains(&flag.as_str()) => "1".into(),
                None => return Err(format!("{flag} needs a value")),
            };
            options.set(&flag, &value)?;
        }
        options.validate()?;
        Ok(options)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<(), String> {
        match flag {
            "--address" | "--endpoints" => {
                let endpoints = value.split(',').map(|address| number(flag, address));
                self.endpoints = endpoints.collect::<Result<_, _>>()?;
            }
            "--process" => self.process = Some(number(flag, value)?),
            "--data-dir" => self.data_dir = Some(value.into()),
            "--nodes" => self.nodes = number(flag, value)?,
            "--heartbeats-only" => self.heartbeats_only = switch(flag, value)?,
            "--relist" => self.relist = switch(flag, value)?,
            "--faulty" => self.faulty = switch(flag, value)?,
            "--warm-up" => self.warm_up = seconds(flag, value)?,
            "--seconds" => self.seconds = seconds(flag, value)?,
            "--sample-interval" => self.sample_interval = seconds(flag, value)?,
            "--compact-interval" => self.compact_interval = seconds(flag, value)?,
            "--events-per-write" => self.events_per_write = number(flag, value)?,
            "--event-ttl" => self.event_ttl = seconds(flag, value)?,
            "--limit" => self.limit = number(flag, value)?,
            "--abort-after" => self.abort_after = seconds(flag, value)?,
            "--abort-p99" => self.abort_p99 = seconds(flag, value)?,
            "--max-request-bytes" => self.max_request_bytes = number(flag, value)?,
            "--incompressible" => self.incompressible = switch(flag, value)?,
            "--kubernetes" => self.kubernetes = KubernetesVersion::parse(value)?,
            "--seed" => self.seed = number(flag, value)?,
            _ => return Err(format!("unknown flag {flag}")),
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        let in_range = |value: f64| (0.1..=1e6).contains(&value);
        let zero_or_in_range = |value: f64| value == 0.0 || in_range(value);
        let rules = [
            (matches!(self.endpoints.len(), 1 | 3), "--endpoints: one or three"),
            ((3..=NODES_MAX).contains(&self.nodes), "--nodes: 3 to 3000000"),
            ((0.0..=1e6).contains(&self.warm_up), "--warm-up: 0 to 1000000"),
            (zero_or_in_range(self.seconds), "--seconds: 0, or 0.1 to 1000000"),
            (in_range(self.sample_interval), "--sample-interval: 0.1 to 1000000"),
            (
                zero_or_in_range(self.compact_interval),
                "--compact-interval: 0, or 0.1 to 1000000",
            ),
            (
                (0.0..=100.0).contains(&self.events_per_write),
                "--events-per-write: 0 to 100",
            ),
            (in_range(self.event_ttl), "--event-ttl: 0.1 to 1000000"),
            (self.limit > 0, "--limit: at least 1"),
            (in_range(self.abort_after), "--abort-after: 0.1 to 1000000"),
            ((0.0..=1e6).contains(&self.abort_p99), "--abort-p99: 0 to 1000000"),
            (
                (4096..=1 << 30).contains(&self.max_request_bytes),
                "--max-request-bytes: 4096 to 1073741824",
            ),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(message.into()),
            None => Ok(()),
        }
    }

    /// The resources that are written and watched: a prefix of [`KubeResourceKind::ALL`].
    pub fn resources(&self) -> &'static [KubeResourceKind] {
        if self.heartbeats_only {
            &KubeResourceKind::ALL[..1]
        } else {
            &KubeResourceKind::ALL
        }
    }

    /// The objects of a resource that exist throughout a run.
    pub fn objects(&self, resource: KubeResourceKind) -> u64 {
        match resource {
            KubeResourceKind::Leases => self.nodes,
            _ if self.heartbeats_only => 0,
            KubeResourceKind::Nodes => self.nodes,
            KubeResourceKind::Pods => self.nodes * PODS_PER_NODE,
            KubeResourceKind::Events => 0,
        }
    }

    /// Writes per second.
    pub fn write_rate(&self, resource: KubeResourceKind) -> f64 {
        let per_node = match resource {
            KubeResourceKind::Leases => 1.0 / 10.0,
            _ if self.heartbeats_only => 0.0,
            KubeResourceKind::Nodes => 1.0 / 300.0,
            KubeResourceKind::Pods => 1.0 / 100.0,
            KubeResourceKind::Events => self.events_per_write / 100.0,
        };
        self.nodes as f64 * per_node
    }

    /// Gets per second: one for three writes, so that they are a quarter of all calls. Events are never read, and their
    /// share goes to the pods.
    pub fn get_rate(&self, resource: KubeResourceKind) -> f64 {
        match resource {
            _ if self.heartbeats_only => 0.0,
            KubeResourceKind::Leases | KubeResourceKind::Nodes => self.write_rate(resource) / 3.0,
            KubeResourceKind::Pods => (self.write_rate(resource) + self.write_rate(KubeResourceKind::Events)) / 3.0,
            KubeResourceKind::Events => 0.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, String> {
        Options::parse(text.split_whitespace().map(str::to_string))
    }

    #[test]
    fn switches_take_an_optional_value() {
        let options = parse("--relist --faulty 0 --nodes 9 --heartbeats-only").unwrap();
        assert!(options.relist && !options.faulty && options.heartbeats_only && options.nodes == 9);
    }

    #[test]
    fn a_quarter_of_all_calls_are_gets() {
        let options = parse("--nodes 3000").unwrap();
        let writes: f64 = KubeResourceKind::ALL
            .map(|resource| options.write_rate(resource))
            .iter()
            .sum();
        let gets: f64 = KubeResourceKind::ALL
            .map(|resource| options.get_rate(resource))
            .iter()
            .sum();
        assert!((writes - 370.0).abs() < 1e-9 && (gets / (gets + writes) - 0.25).abs() < 1e-9);
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for flags in [
            "--nodes 0",
            "--nodes",
            "--nodes --relist",
            "--seconds nan",
            "--relist maybe",
            "--x 1",
        ] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
