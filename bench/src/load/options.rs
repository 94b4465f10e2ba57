//! The command line of the scenarios with small values.

use super::template::{KEYS_MAX, ListOptions};
use crate::flags::{ADDRESS, within};
use crate::process::ServerProcessIds;
use std::net::SocketAddr;
use std::time::Duration;

/// etcd's request size limit, minus the overhead around a value.
const VALUE_BYTES_MAX: usize = (3 << 19) - 256;
/// The minimum size of a key and its revisions in a response.
const KEY_BYTES: u64 = 24;

const ABOUT: &str = "\
Scenarios (random keys and unary calls unless stated otherwise):
  fill             puts every key once, in order
  put, get         single-key puts or gets
  mixed            half puts, half gets
  range            lists all keys, or --limit keys; with --paginate all keys in pages of --limit at one revision,
                   where a whole list counts as one call
  heartbeats       creates the objects of --keys nodes, then updates them round-robin with a Txn on mod_revision
  churn            pods: a create, three updates and a delete, each a Txn on mod_revision, with reads in between;
                   ten watches (--watchers) receive all events
  shape            see ringd-bench shape --help
  objects, objects-load, objects-list, objects-get   Kubernetes-sized pods; see ringd-bench objects --help
  control-plane    the apiservers of a Kubernetes cluster of --nodes nodes; see ringd-bench control-plane --help
  flow             one resource's calls, as a flood or as its quiet neighbour; see ringd-bench flow --help
Exits with 1 if a call failed or the revision did not increase by exactly the acknowledged writes.";

#[derive(Debug, clap::Parser)]
#[command(about = ABOUT)]
pub struct Options {
    #[arg(long, default_value = ADDRESS)]
    pub address: SocketAddr,
    /// The server's process IDs, separated by commas, for its CPU time and memory
    #[arg(long)]
    pub process: Option<ServerProcessIds>,
    #[arg(long, default_value = "16", value_parser = within(1..=usize::MAX))]
    pub connections: usize,
    /// Maximum calls in flight per connection
    #[arg(long, default_value = "32", value_parser = within(1..=usize::MAX))]
    pub streams: usize,
    /// Calls per second on a fixed schedule (open loop); the default is a closed loop
    #[arg(long, value_parser = within(0.1..=1e8))]
    pub rate: Option<f64>,
    /// Stop after so many calls instead of after --seconds, with no warm-up
    #[arg(long, value_parser = within(1..=u64::MAX))]
    pub total: Option<u64>,
    /// Length of the measurement, after a warm-up of a fifth of that
    #[arg(long, default_value = "10", value_parser = within(0.1..=1e5))]
    pub seconds: f64,
    /// Seed for the key order
    #[arg(long, default_value = "1")]
    pub seed: u64,
    #[arg(long, default_value = "1000000", value_parser = within(1..=KEYS_MAX / 4 - 1))]
    pub keys: u64,
    #[arg(long, default_value = "256", value_parser = within(8..=VALUE_BYTES_MAX))]
    pub value_bytes: usize,
    /// Keys in a list or a page; 0 for all
    #[arg(long, default_value = "0")]
    pub limit: u64,
    #[arg(long)]
    pub paginate: bool,
    /// List with RangeStream
    #[arg(long)]
    pub stream: bool,
    /// Background watches on all keys, each of which must receive every change
    #[arg(long, default_value = "0")]
    pub watchers: usize,
    /// Whether those watches get previous values
    #[arg(long)]
    pub prev_kv: bool,
}

impl Options {
    pub fn read(scenario: &str, arguments: &[String]) -> Result<Options, clap::Error> {
        let defaults: &[_] = if scenario == "churn" {
            &[("watchers", "10")]
        } else {
            &[]
        };
        let mut options: Options = crate::flags::parse(scenario, arguments, defaults)?;
        if scenario == "fill" {
            options.total = Some(options.keys);
        }
        Ok(options)
    }

    pub fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub fn list(&self) -> ListOptions {
        ListOptions {
            limit: self.limit,
            stream: self.stream,
            has_end: false,
            row_bytes: KEY_BYTES + self.value_bytes as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_flags_are_rejected() {
        for wrong in [
            "--keys 0",
            "--value-bytes 7",
            "--rate 0",
            "--stream maybe",
            "--seconds",
            "--what 1",
        ] {
            assert!(Options::read("put", &crate::flags::words(wrong)).is_err(), "{wrong}");
        }
    }
}
