//! The command line of the `objects` scenarios.

use super::generator::MEAN_BYTES;
use crate::flags::{number, seconds, switch};
use crate::kubernetes::KubernetesVersion;
use crate::load::process::ServerProcessIds;
use std::net::SocketAddr;
use std::path::PathBuf;

pub const USAGE: &str = "usage: ringd-bench objects|objects-load|objects-list|objects-get [FLAG VALUE]...
  objects        creates the pods that are missing, then updates random ones, each by a Txn on its mod_revision, with
                 watches of all pods, node heartbeats and compactions running concurrently
  objects-load   only creates the pods
  objects-list   lists all pods once, in pages at one revision; stops early after --seconds
  objects-get    linearizable gets of random pods, for --seconds or until --total, without a warm-up
flags:
  --address 127.0.0.1:2379   the server, or several, separated by commas and used in turn (--endpoints)
  --process PID[,PID...]     the server's processes, for CPU time, disk bytes and memory
  --device-of PATH           also reports the bytes that the whole machine writes to the device under PATH
  --keys 30000               pods
  --value-bytes 10000        their mean size, 5000 to 1000000
  --incompressible 0         1 for random bytes in every version, as with encryption at rest
  --seed 1                   of keys and values; reads need the seed that loaded the pods
  --connections 3            that write or get
  --streams 64               requests in flight on each, and at most on the heartbeats' connection
  --rate R                   updates due per second (an open loop); without it, full load
  --watchers 3               watches of all pods, each on its own connection
  --kubernetes 1.38          the watches' connections probe the revision once per three updates, and request progress;
                             1.37 has no probes, but watches with prev_kv and a get in each Txn's failure branch
  --heartbeat-rate 200       updates of Lease objects per second, on their own connection; 0 for none
  --compact-interval 8       seconds between compactions, each to the revision of one interval ago; 0 for none
  --warm-up 18               seconds of updates before the measurement
  --seconds 16               measured
  --limit 500                keys in a page
  --total N                  gets
environment: RINGD_BENCH_TLS=1 for TLS; RINGD_BENCH_CERT and RINGD_BENCH_KEY name a client certificate.
Prints JSON on stdout and a summary on stderr. Exits with 1 when a request failed or an event was lost, out of order
or wrong. A watch that the server cancels is counted and created again; a request that it refuses with
\"too many requests\" is counted and sent again.";

#[derive(Clone, Debug)]
pub struct Options {
    pub endpoints: Vec<SocketAddr>,
    pub process: Option<ServerProcessIds>,
    pub device_of: Option<PathBuf>,
    pub keys: u64,
    pub value_bytes: usize,
    pub incompressible: bool,
    pub seed: u64,
    pub kubernetes: KubernetesVersion,
    pub connections: usize,
    pub streams: usize,
    pub rate: Option<f64>,
    pub watchers: usize,
    pub heartbeat_rate: f64,
    /// Seconds between compactions. `warm_up` is in seconds too.
    pub compact_interval: f64,
    pub warm_up: f64,
    pub seconds: f64,
    pub limit: u64,
    pub total: u64,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
        let mut options = Options {
            endpoints: vec![([127, 0, 0, 1], 2379).into()],
            process: None,
            device_of: None,
            keys: 30_000,
            value_bytes: 10_000,
            incompressible: false,
            seed: 1,
            kubernetes: KubernetesVersion::default(),
            connections: 3,
            streams: 64,
            rate: None,
            watchers: 3,
            heartbeat_rate: 200.0,
            compact_interval: 8.0,
            warm_up: 18.0,
            seconds: 16.0,
            limit: 500,
            total: u64::MAX,
        };
        while let Some(flag) = arguments.next() {
            let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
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
            "--device-of" => self.device_of = Some(value.into()),
            "--keys" => self.keys = number(flag, value)?,
            "--value-bytes" => self.value_bytes = number(flag, value)?,
            "--incompressible" => self.incompressible = switch(flag, value)?,
            "--kubernetes" => self.kubernetes = KubernetesVersion::parse(value)?,
            "--seed" => self.seed = number(flag, value)?,
            "--connections" => self.connections = number(flag, value)?,
            "--streams" => self.streams = number(flag, value)?,
            "--rate" => self.rate = Some(number(flag, value)?),
            "--watchers" => self.watchers = number(flag, value)?,
            "--heartbeat-rate" => self.heartbeat_rate = number(flag, value)?,
            "--compact-interval" => self.compact_interval = seconds(flag, value)?,
            "--warm-up" => self.warm_up = seconds(flag, value)?,
            "--seconds" => self.seconds = seconds(flag, value)?,
            "--limit" => self.limit = number(flag, value)?,
            "--total" => self.total = number(flag, value)?,
            _ => return Err(format!("unknown flag {flag}")),
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        let in_range = |value: f64| (0.1..=1e6).contains(&value);
        let off_or_in_range = |value: f64| value == 0.0 || in_range(value);
        let rules = [
            ((1..=10_000_000).contains(&self.keys), "--keys: 1 to 10000000"),
            (MEAN_BYTES.contains(&self.value_bytes), "--value-bytes: 5000 to 1000000"),
            ((1..=1000).contains(&self.connections), "--connections: 1 to 1000"),
            ((1..=1000).contains(&self.streams), "--streams: 1 to 1000"),
            (self.watchers <= 1000, "--watchers: at most 1000"),
            (self.rate.is_none_or(in_range), "--rate: 0.1 to 1000000"),
            (
                off_or_in_range(self.heartbeat_rate),
                "--heartbeat-rate: 0, or 0.1 to 1000000",
            ),
            (
                off_or_in_range(self.compact_interval),
                "--compact-interval: 0, or 0.1 to 1000000",
            ),
            ((0.0..=1e6).contains(&self.warm_up), "--warm-up: 0 to 1000000"),
            (in_range(self.seconds), "--seconds: 0.1 to 1000000"),
            (self.limit > 0 && self.total > 0, "--limit, --total: at least 1"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(message.into()),
            None => Ok(()),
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
    fn endpoints_are_a_list() {
        assert_eq!(parse("--endpoints 127.0.0.1:1,127.0.0.1:2").unwrap().endpoints.len(), 2);
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for flags in [
            "--keys 0",
            "--value-bytes 256",
            "--rate 0",
            "--seconds nan",
            "--address ,",
            "--x 1",
            "--seed",
        ] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
