//! The load generator's flags, including the aliases used by etcd's `benchmark` tool.

use super::template::{KEYS_MAX, KEYS_PER_CALL, ListOptions, ListedFields, NUMBERS_PER_CALL};
use crate::flags::{ADDRESS, or_zero, parse, require, seconds, within};
use crate::kubernetes::KubernetesVersion;
use crate::process::ServerProcessIds;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// etcd's request size limit, minus the overhead around a value.
const VALUE_BYTES_MAX: usize = (3 << 19) - 256;
/// The keys per page of etcd's `benchmark range --paginate`.
const PAGE_KEYS: u64 = 10_000;
/// The minimum size of a key and its revisions in a response.
const KEY_BYTES: u64 = 24;

const ABOUT: &str = "\
Scenarios (random keys and unary calls unless stated otherwise):
  fill             puts every key once, in order
  put, get         single-key puts or gets
  mixed            puts and gets
  txn-put          Txns that put --txn-ops keys
  txn-mixed        Txns that put --txn-ops keys, and Txns that get one key or --limit keys
  stm              software transactions as in etcd's client: read --keys-per-txn keys, put --txn-wr-percent of them
                   if none has changed, otherwise retry; each transaction counts as one call
  range            lists all keys, or --limit keys, or those that differ only in the last --prefix-digits digits;
                   with --paginate 1 page by page at one revision, where a whole list counts as one call
  lease-grant      grants new leases
  lease-keepalive  grants --keys leases, then renews them, with one renewal in flight per stream
  lease-churn      grants a lease, attaches a key, and revokes the lease
  lease-flood      grants --keys leases with a TTL of two seconds and attaches a key to each, which counts as one
                   call; then waits until all have expired
  heartbeats       creates the objects of --keys nodes, then updates them round-robin with a Txn on mod_revision;
                   with --every S each node does so every S seconds (open loop)
  churn            pods: a create, three updates and a delete, each a Txn on mod_revision, with reads in between;
                   ten watches (--watchers) receive all events
  list-storm       churn while four clients (--lists) repeatedly list all keys
  apiserver-restart  each connection is a restarted apiserver: it lists --streams resources (equal shares of the keys)
                   concurrently, in pages of 500 keys (--limit), then watches them; this counts as one call
  watch, watch-latency, watch-get   see ringd-bench watch --help
  shape                             see ringd-bench shape --help
  objects, objects-load, objects-list, objects-get   Kubernetes-sized pods; see ringd-bench objects --help
  control-plane    the apiservers of a Kubernetes cluster of --nodes nodes; see ringd-bench control-plane --help
  flow             one resource's calls, as a flood or as its quiet neighbour; see ringd-bench flow --help
Exits with 1 if a call failed or the revision did not increase by exactly the acknowledged writes.";

#[derive(Debug, clap::Parser)]
#[command(about = ABOUT)]
pub struct Options {
    #[arg(long, visible_alias = "endpoints", default_value = ADDRESS)]
    pub address: SocketAddr,
    /// The auth token of all calls
    #[arg(long)]
    pub token: Option<String>,
    /// The server's process IDs, separated by commas, for its CPU time and memory
    #[arg(long)]
    pub process: Option<ServerProcessIds>,
    #[arg(long, visible_alias = "conns", default_value = "16", value_parser = within(1..=usize::MAX))]
    pub connections: usize,
    /// Maximum calls in flight per connection; apiserver-restart has 20, on one connection
    #[arg(long, default_value = "32", value_parser = within(1..=usize::MAX))]
    pub streams: usize,
    /// Like --streams, but in total
    #[arg(long, value_parser = within(1..=usize::MAX))]
    pub clients: Option<usize>,
    /// Load threads for put, get, mixed and txn-*; connections are divided evenly
    #[arg(long, default_value = "1")]
    pub threads: usize,
    /// Calls per second on a fixed schedule (open loop); the default is a closed loop
    #[arg(long, value_parser = within(0.1..=1e8))]
    pub rate: Option<f64>,
    /// Stop after so many calls instead of after --seconds, with no warm-up
    #[arg(long, value_parser = within(1..=u64::MAX))]
    pub total: Option<u64>,
    /// Count 'too many requests' errors separately instead of as failures; for put, get, mixed, txn-* and range
    #[arg(long)]
    pub refusals: bool,
    /// Cancel calls after so many seconds, and skip calls while all streams are busy; neither counts as a failure
    #[arg(long, value_parser = seconds(0.001..=1e6), requires = "rate")]
    pub deadline: Option<f64>,
    /// Length of the measurement, after a warm-up of a fifth of that
    #[arg(long, default_value = "10", value_parser = within(0.1..=1e5))]
    pub seconds: f64,
    /// Seed for the key order
    #[arg(long, default_value = "1")]
    pub seed: u64,
    /// Write the latencies in ns to this file, in HdrHistogram V2 format
    #[arg(long)]
    pub histogram: Option<PathBuf>,
    #[arg(long, visible_aliases = ["key-space-size", "nodes", "leases"])]
    #[arg(default_value = "1000000", value_parser = within(1..=KEYS_MAX / 4 - 1))]
    pub keys: u64,
    /// Use the keys in order
    #[arg(long)]
    pub sequential_keys: bool,
    #[arg(long, visible_alias = "val-size", default_value = "256", value_parser = within(8..=VALUE_BYTES_MAX))]
    pub value_bytes: usize,
    /// For gets and lists: linearizable or serializable
    #[arg(long, default_value = "l", value_parser = ["l", "s"])]
    pub consistency: String,
    /// Percentage of reads in mixed and txn-mixed
    #[arg(long, default_value = "50", value_parser = within(0..=100_u64))]
    pub read_share: u64,
    /// Like --read-share, but in reads per write
    #[arg(long, value_parser = within(0.0..=1e18), overrides_with = "read_share")]
    pub rw_ratio: Option<f64>,
    /// Keys in a list or a page; 0 for all
    #[arg(long, default_value = "0")]
    pub limit: u64,
    #[arg(long)]
    pub paginate: bool,
    #[arg(long, default_value = "0", value_parser = within(0..=6_u32))]
    pub prefix_digits: u32,
    /// List with RangeStream
    #[arg(long)]
    pub stream: bool,
    #[arg(long)]
    pub keys_only: bool,
    #[arg(long)]
    pub count_only: bool,
    #[arg(long, default_value = "1", value_parser = within(1..=KEYS_PER_CALL))]
    pub txn_ops: usize,
    #[arg(long, default_value = "2", value_parser = within(1..=NUMBERS_PER_CALL))]
    pub keys_per_txn: usize,
    #[arg(long, default_value = "50", value_parser = within(0..=100_usize))]
    pub txn_wr_percent: usize,
    #[arg(long, default_value = "0", value_parser = within(0.0..=1e6))]
    pub every: f64,
    /// 1.38 for heartbeats, churn, list-storm and apiserver-restart. With 1.37, reads get the object instead of the
    /// revision, watches have prev_kv, and Txns a get in their failure branch
    #[arg(long, default_value = "1.37", value_parser = KubernetesVersion::parse)]
    pub kubernetes: KubernetesVersion,
    /// Background watches on all keys, each of which must receive every change
    #[arg(long, default_value = "0")]
    pub watchers: usize,
    /// Background clients that repeatedly list all keys, using the list flags above
    #[arg(long, default_value = "0")]
    pub lists: usize,
    /// Background puts of random keys per second
    #[arg(long, default_value = "0", value_parser = or_zero(within(0.1..=1e8)))]
    pub put_rate: f64,
    /// Background renewals per second among 1000 leases, on a separate connection
    #[arg(long, default_value = "0", value_parser = or_zero(within(0.1..=1e8)))]
    pub renewal_rate: f64,
    /// Seconds between compactions, or a duration such as 5m
    #[arg(long, value_parser = seconds(0.01..=1e6))]
    pub compact_interval: Option<f64>,
    /// Revisions that each compaction retains
    #[arg(long, default_value = "1000", value_parser = within(0..=i64::MAX))]
    pub compact_index_delta: i64,
}

impl Options {
    pub fn read(scenario: &str, arguments: &[String]) -> Result<Options, clap::Error> {
        let kubernetes = ("kubernetes", "1.38");
        let defaults: &[_] = match scenario {
            "heartbeats" => &[kubernetes],
            "churn" => &[kubernetes, ("watchers", "10")],
            "list-storm" => &[kubernetes, ("watchers", "10"), ("lists", "4")],
            "apiserver-restart" => &[kubernetes, ("connections", "1"), ("streams", "20"), ("limit", "500")],
            _ => &[],
        };
        let mut flags: Options = parse(scenario, arguments, defaults)?;
        if let Some(clients) = flags.clients {
            let is_even = clients.is_multiple_of(flags.connections);
            require(is_even, "--clients must be a multiple of --connections")?;
            flags.streams = clients / flags.connections;
        }
        if let Some(ratio) = flags.rw_ratio {
            flags.read_share = (100.0 * ratio / (1.0 + ratio)).round() as u64;
        }
        if flags.paginate && flags.limit == 0 {
            flags.limit = PAGE_KEYS;
        }
        flags.sequential_keys |= scenario == "fill";
        match scenario {
            "fill" | "lease-flood" => flags.total = Some(flags.keys),
            "heartbeats" if flags.every > 0.0 => flags.rate = Some(flags.keys as f64 / flags.every),
            _ => {}
        }
        flags.check(scenario)?;
        Ok(flags)
    }

    fn check(&self, scenario: &str) -> Result<(), clap::Error> {
        let is_point = ["put", "get", "mixed", "txn-put", "txn-mixed"].contains(&scenario);
        let has_independent_calls = is_point || scenario == "range" && !self.paginate;
        require(self.txn_ops as u64 <= self.keys, "--txn-ops must be at most --keys")?;
        require(
            self.connections.is_multiple_of(self.threads),
            "--threads must divide --connections",
        )?;
        require(
            self.threads == 1 || is_point && self.total.is_none() && self.watchers == 0,
            "--threads is only supported for put, get, mixed, txn-put, txn-mixed, without --total or --watchers",
        )?;
        require(
            has_independent_calls || !self.refusals && self.deadline.is_none(),
            format!("{scenario} does not support --refusals or --deadline: its calls depend on earlier responses"),
        )?;
        require(
            scenario != "lease-flood" || self.watchers == 0,
            "lease-flood does not support --watchers: its expiry events arrive after the run",
        )
    }

    pub fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub fn list(&self) -> ListOptions {
        let (projection, row_bytes) = match (self.count_only, self.keys_only) {
            (true, _) => (ListedFields::Count, 0),
            (_, true) => (ListedFields::Keys, KEY_BYTES),
            _ => (ListedFields::All, KEY_BYTES + self.value_bytes as u64),
        };
        ListOptions {
            serializable: self.consistency == "s",
            limit: self.limit,
            stream: self.stream,
            has_end: false,
            projection,
            row_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Options, clap::Error> {
        Options::read("put", &crate::flags::words(text))
    }

    #[test]
    fn etcd_flag_aliases_are_accepted() {
        let flags = read("--conns 10 --clients 100 --val-size 64 --key-space-size 5 --rw-ratio 3 --total 7").unwrap();
        assert_eq!((flags.connections, flags.streams, flags.value_bytes), (10, 10, 64));
        assert_eq!((flags.keys, flags.read_share, flags.total), (5, 75, Some(7)));
        let flags = read("--compact-interval 5m --compact-index-delta 10 --paginate true --count-only 1").unwrap();
        assert_eq!((flags.compact_interval, flags.compact_index_delta), (Some(300.0), 10));
        assert_eq!(
            (flags.list().limit, flags.list().projection),
            (10_000, ListedFields::Count)
        );
        let rows = |text| read(text).unwrap().list().row_bytes;
        assert_eq!((rows("--val-size 100"), rows("--keys-only 1")), (124, 24));
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for wrong in [
            "--keys 0",
            "--clients 17",
            "--threads 3",
            "--value-bytes 7",
            "--rate 0",
            "--txn-ops 129",
            "--keys-per-txn 5",
            "--consistency x",
            "--stream maybe",
            "--seconds",
            "--what 1",
            "--read-share 101",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
