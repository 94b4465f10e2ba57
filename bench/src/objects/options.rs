//! The command line of the `objects` scenarios.

use super::generator::VALUE_BYTES;
use crate::flags::{ADDRESS, or_zero, seconds, within};
use crate::process::ServerProcessIds;
use crate::usage::ResourceUsageSample;
use std::net::SocketAddr;

const ABOUT: &str = "\
Scenarios:
  objects        creates the pods that are missing, then updates random ones, each by a Txn on its mod_revision, with
                 watches of all pods, node heartbeats and compactions running concurrently
  objects-load   only creates the pods
  objects-list   lists all pods in pages at one revision, once or with --repeat; stops after --seconds
  objects-get    linearizable gets of random pods, for --seconds or until --total, without a warm-up
Prints JSON on stdout and a summary on stderr. Exits with 1 when a request failed or an event was lost, out of order
or wrong. A watch that the server cancels is counted and created again; a request that it refuses with
\"too many requests\" is counted and sent again.";

#[derive(Debug, clap::Parser)]
#[command(about = ABOUT)]
pub struct Options {
    /// The server, or several, separated by commas and used in turn
    #[arg(long, visible_alias = "address", default_value = ADDRESS, value_delimiter = ',')]
    pub endpoints: Vec<SocketAddr>,
    /// The server's process IDs, separated by commas, for its CPU time and memory
    #[arg(long)]
    pub process: Option<ServerProcessIds>,
    /// Pods
    #[arg(long, default_value = "30000", value_parser = within(1..=10_000_000_u64))]
    pub keys: u64,
    /// Their mean size, up to 1000000; below 5000, each value is that many random bytes
    #[arg(long, default_value = "10000", value_parser = within(VALUE_BYTES))]
    pub value_bytes: usize,
    /// Random bytes in every version, as with encryption at rest
    #[arg(long)]
    pub incompressible: bool,
    /// Of keys and values; reads need the seed that loaded the pods
    #[arg(long, default_value = "1")]
    pub seed: u64,
    /// That write or get
    #[arg(long, default_value = "3", value_parser = within(1..=1000_usize))]
    pub connections: usize,
    /// Requests in flight on each, and at most on the heartbeats' connection
    #[arg(long, default_value = "64", value_parser = within(1..=1000_usize))]
    pub streams: usize,
    /// Updates due per second (an open loop); without it, full load
    #[arg(long, value_parser = within(0.1..=1e6))]
    pub rate: Option<f64>,
    /// Linearizable gets of random pods for each update, which share the updates' connections and streams
    #[arg(long, default_value = "0", value_parser = within(0..=1000_u64))]
    pub gets_per_update: u64,
    /// Watches of all pods, each on its own connection, which also probes the revision and requests progress
    #[arg(long, default_value = "3", value_parser = within(0..=1000_usize))]
    pub watchers: usize,
    /// The watches get previous values
    #[arg(long)]
    pub prev_kv: bool,
    /// A cancelled watch resumes after its last event, instead of at the newest revision, so no event may be skipped
    #[arg(long)]
    pub resume_watches: bool,
    /// The watches' connections do not probe the revision
    #[arg(long)]
    pub no_probes: bool,
    /// Each update gets its object if the compare fails, without which kine refuses it
    #[arg(long)]
    pub get_on_failure: bool,
    /// Events may have any version, for a server that does not count versions, such as kine on SQLite
    #[arg(long)]
    pub ignore_versions: bool,
    /// Updates of Lease objects per second, on their own connection; 0 for none
    #[arg(long, default_value = "200", value_parser = or_zero(within(0.1..=1e6)))]
    pub heartbeat_rate: f64,
    /// Seconds between compactions, each to the revision of one interval ago; 0 for none
    #[arg(long, default_value = "8", value_parser = or_zero(seconds(0.1..=1e6)))]
    pub compact_interval: f64,
    /// Seconds of updates before the measurement
    #[arg(long, default_value = "18", value_parser = seconds(0.0..=1e6))]
    pub warm_up: f64,
    /// Measured
    #[arg(long, default_value = "16", value_parser = seconds(0.1..=1e6))]
    pub seconds: f64,
    /// Keys in a page
    #[arg(long, default_value = "500", value_parser = within(1..=u64::MAX))]
    pub limit: u64,
    /// Starts the list again until --seconds have passed
    #[arg(long)]
    pub repeat: bool,
    /// Gets
    #[arg(long, value_parser = within(1..=u64::MAX), default_value_t = u64::MAX, hide_default_value = true)]
    pub total: u64,
}

impl Options {
    pub fn sample_usage(&self) -> std::io::Result<ResourceUsageSample> {
        ResourceUsageSample::now(self.process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, clap::Error> {
        crate::flags::parse("", &crate::flags::words(text), &[])
    }

    #[test]
    fn endpoints_are_a_list() {
        assert_eq!(parse("--endpoints 127.0.0.1:1,127.0.0.1:2").unwrap().endpoints.len(), 2);
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for flags in [
            "--keys 0",
            "--value-bytes 7",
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
