//! Parses the command line into a scenario.

use crate::flags::Flags;
use crate::kubernetes::KubernetesVersion;
use crate::load::group::ConnectionGroupConfig;
use crate::load::template::{ListOptions, RequestTemplate};
use crate::load::workload::{
    CompactionWorkload, FillWorkload, GrantRevokeWorkload, LeaseFlood, LeaseWorkload, ListWorkload,
    NodeHeartbeatWorkload, PodChurn, RelistWorkload, SingleKeyWorkload, StmWorkload, Workload,
};
use crate::load::{Options, StopCondition};
use std::path::PathBuf;
use std::time::Duration;

pub const USAGE: &str = "usage: ringd-bench SCENARIO [FLAG VALUE]...
scenarios (random keys and unary calls unless stated otherwise):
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
  objects, objects-load, objects-list, objects-get   Kubernetes-sized pods; see ringd-bench objects --help
  control-plane    the apiservers of a Kubernetes cluster of --nodes nodes; see ringd-bench control-plane --help
  flow             one resource's calls, as a flood or as its quiet neighbour; see ringd-bench flow --help
flags, with their defaults and (aliases, such as those of etcd's benchmark tool):
  --address 127.0.0.1:2379   the server (--endpoints)
  --process PID[,PID...]     the server processes whose CPU time and memory are reported
  --connections 16           (--conns)
  --streams 32               maximum calls in flight per connection (--clients: in total)
  --threads 1                load threads for put, get, mixed and txn-*; connections are divided evenly
  --rate R                   calls per second on a fixed schedule (open loop); the default is a closed loop
  --total N                  stop after N calls instead of after --seconds, with no warm-up
  --refusals 0               1 to count 'too many requests' errors separately instead of as failures; for put, get,
                             mixed, txn-* and range
  --deadline S               with --rate: cancel calls after S seconds, and skip calls while all streams are busy;
                             both are counted separately from failures
  --seconds 10               length of the measurement, after a warm-up of a fifth of that
  --seed 1                   seed for the key order
  --histogram FILE           write the latencies in ns to FILE, in HdrHistogram V2 format
  --keys 1000000             (--key-space-size, --nodes, --leases)
  --sequential-keys 0        1 to use the keys in order
  --value-bytes 256          (--val-size)
  --consistency l            for gets and lists: l linearizable, s serializable
  --read-share 50            percentage of reads in mixed and txn-mixed (--rw-ratio: reads per write)
  --limit 0, --paginate 0, --prefix-digits 0, --stream 0 (1: RangeStream), --keys-only 0, --count-only 0    for lists
  --txn-ops 1, --keys-per-txn 2, --txn-wr-percent 50
  --kubernetes 1.38          for heartbeats, churn, list-storm and apiserver-restart; with 1.37, reads get the object
                             instead of the revision, watches have prev_kv, and Txns a get in their failure branch
background load for any scenario:
  --watchers N               watches on all keys, each of which must receive every change; they have prev_kv
                             unless --kubernetes is 1.38
  --lists N                  clients that repeatedly list all keys, using the list flags above
  --put-rate R               puts of random keys per second
  --renewal-rate R           renewals per second among 1000 leases, on a separate connection
  --compact-interval S       compact every S seconds; also accepts a duration such as 5m
  --compact-index-delta 1000 revisions that each compaction retains
Exits with 1 if a call failed or the revision did not increase by exactly the acknowledged writes.";

/// The number of leases that background renewals use.
const RENEWED_LEASES: u64 = 1000;
/// The page size of an apiserver's lists.
const APISERVER_PAGE: u64 = 500;

pub struct Scenario {
    pub options: Options,
    /// The connection groups of each load thread. A thread's first group is measured; the first thread's further groups
    /// are background load.
    pub threads: Vec<Vec<ConnectionGroupConfig>>,
    pub histogram: Option<PathBuf>,
}

pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Scenario, String> {
    let name = arguments.next().ok_or("missing scenario")?;
    let mut flags = defaults(&name).read(arguments)?;
    let measured = Duration::from_secs_f64(flags.seconds);
    let until = match name.as_str() {
        "fill" | "lease-flood" => {
            flags.total = Some(flags.keys);
            StopCondition::Exhausted
        }
        _ if flags.total.is_some() => StopCondition::Exhausted,
        _ => StopCondition::Elapsed {
            warm_up: measured / 5,
            measured,
        },
    };
    if name == "lease-flood" && flags.watchers > 0 {
        return Err("lease-flood does not support --watchers: its expiry events arrive after the run".into());
    }
    let points = ["put", "get", "mixed", "txn-put", "txn-mixed"];
    let has_independent_calls = points.contains(&name.as_str()) || name == "range" && !flags.paginate;
    if (flags.refusals || flags.deadline.is_some()) && !has_independent_calls {
        return Err(format!(
            "{name} does not support --refusals or --deadline: its calls depend on earlier responses"
        ));
    }
    if flags.deadline.is_some() && flags.rate.is_none() {
        return Err("--deadline requires --rate".into());
    }
    if flags.threads > 1 && (!points.contains(&name.as_str()) || flags.total.is_some() || flags.watchers > 0) {
        let named = points.join(", ");
        return Err(format!(
            "--threads is only supported for {named}, without --total or --watchers"
        ));
    }
    if name == "heartbeats" && flags.every > 0.0 {
        flags.rate = Some(flags.keys as f64 / flags.every);
    }
    let part = |_| {
        Ok(vec![ConnectionGroupConfig {
            name: "",
            workload: workload(&name, &flags)?,
            connections: flags.connections / flags.threads,
            streams: flags.streams,
            rate: flags.rate.map(|rate| rate / flags.threads as f64),
            total: flags.total,
            tolerates_refusals: flags.refusals,
            deadline: flags.deadline.map(Duration::from_secs_f64),
        }])
    };
    let mut threads = (0..flags.threads).map(part).collect::<Result<Vec<_>, String>>()?;
    threads[0].extend(background(&flags));
    Ok(Scenario {
        options: Options {
            address: flags.address,
            until,
            seed: flags.seed,
            process: flags.process,
            watchers: flags.watchers,
            prev_kv: !flags.kubernetes.reads_from_cache(),
        },
        threads,
        histogram: flags.histogram,
    })
}

/// A benchmark scenario's default flags.
fn defaults(name: &str) -> Flags {
    let mut flags = Flags::default();
    if ["heartbeats", "churn", "list-storm", "apiserver-restart"].contains(&name) {
        flags.kubernetes = KubernetesVersion::default();
    }
    match name {
        "churn" => flags.watchers = 10,
        "list-storm" => (flags.watchers, flags.lists) = (10, 4),
        "apiserver-restart" => {
            (flags.connections, flags.streams) = (1, 20);
            flags.list.limit = APISERVER_PAGE;
        }
        _ => {}
    }
    flags
}

fn workload(name: &str, flags: &Flags) -> Result<Box<dyn Workload>, String> {
    let (keys, value_bytes) = (flags.keys, flags.value_bytes);
    let slots = flags.connections * flags.streams;
    let mix = |templates: Vec<RequestTemplate>, operations: usize| -> Box<dyn Workload> {
        Box::new(SingleKeyWorkload {
            second_share: if templates.len() > 1 { flags.read_share } else { 0 },
            templates,
            keys: keys - (operations as u64 - 1),
            next: flags.sequential.then_some(0),
        })
    };
    let get = || RequestTemplate::get(flags.list.serializable, value_bytes);
    let txn_put = || RequestTemplate::txn_put(flags.txn_ops, value_bytes);
    Ok(match name {
        "fill" => Box::new(FillWorkload {
            templates: vec![RequestTemplate::put(value_bytes)],
            keys,
            next: 0,
        }),
        "put" => mix(vec![RequestTemplate::put(value_bytes)], 1),
        "get" => mix(vec![get()], 1),
        "mixed" => mix(vec![RequestTemplate::put(value_bytes), get()], 1),
        "txn-put" => mix(vec![txn_put()], flags.txn_ops),
        "txn-mixed" => mix(
            vec![txn_put(), RequestTemplate::txn_get(flags.list.limit)],
            flags.txn_ops,
        ),
        "stm" => {
            flags.check_stm()?;
            let (per_txn, write_percent) = (flags.keys_per_txn, flags.write_percent);
            Box::new(StmWorkload::new(slots, keys, per_txn, write_percent, value_bytes))
        }
        "range" if flags.paginate => Box::new(RelistWorkload::new(slots, 1, keys, flags.list, None)),
        "range" => Box::new(lists(flags)?),
        "lease-grant" => Box::new(LeaseWorkload::granted()),
        "lease-keepalive" => Box::new(LeaseWorkload::renewed(keys)),
        "lease-churn" => Box::new(GrantRevokeWorkload::new(slots, value_bytes)),
        "lease-flood" => Box::new(LeaseFlood::new(slots, keys, value_bytes)),
        "heartbeats" => Box::new(NodeHeartbeatWorkload::new(keys, value_bytes, flags.kubernetes)),
        "churn" | "list-storm" => Box::new(PodChurn::new(slots, value_bytes, flags.kubernetes)),
        "apiserver-restart" => {
            let resources = flags.streams as u64;
            if !keys.is_multiple_of(resources) {
                return Err(format!(
                    "apiserver-restart: {keys} keys can't be divided evenly among {resources} resources"
                ));
            }
            Box::new(RelistWorkload::new(
                flags.connections,
                flags.streams,
                keys,
                flags.list,
                Some(flags.kubernetes),
            ))
        }
        _ => return Err(format!("unknown scenario {name:?}")),
    })
}

/// The workload of unpaginated lists.
fn lists(flags: &Flags) -> Result<ListWorkload, String> {
    let part = match flags.prefix_digits {
        0 => flags.list.limit,
        digits => 10_u64.pow(digits),
    };
    if part > flags.keys {
        return Err(format!("a list of {part} keys exceeds --keys {}", flags.keys));
    }
    let rows = if part == 0 { flags.keys } else { part };
    let list = ListOptions {
        has_end: flags.prefix_digits > 0,
        ..flags.list
    };
    Ok(ListWorkload {
        templates: vec![RequestTemplate::list(list, rows)],
        keys: flags.keys,
        part,
    })
}

/// The connection groups that generate background load.
fn background(flags: &Flags) -> Vec<ConnectionGroupConfig> {
    let mut parts = Vec::new();
    let mut add = |name, workload: Box<dyn Workload>, connections, streams, rate| {
        parts.push(ConnectionGroupConfig {
            name,
            workload,
            connections,
            streams,
            rate,
            total: None,
            tolerates_refusals: false,
            deadline: None,
        });
    };
    if flags.lists > 0 {
        let lists = RelistWorkload::new(flags.lists, 1, flags.keys, flags.list, None);
        add("lists", Box::new(lists), flags.lists, 1, None);
    }
    if flags.put_rate > 0.0 {
        let puts = SingleKeyWorkload {
            templates: vec![RequestTemplate::put(flags.value_bytes)],
            keys: flags.keys,
            second_share: 0,
            next: None,
        };
        add("puts", Box::new(puts), 1, 64, Some(flags.put_rate));
    }
    if flags.renewal_rate > 0.0 {
        let renewals = LeaseWorkload::renewed(RENEWED_LEASES);
        add("renewals", Box::new(renewals), 1, 64, Some(flags.renewal_rate));
    }
    if let Some(seconds) = flags.compact_interval {
        let compactions = CompactionWorkload::new(flags.compact_index_delta);
        add("compactions", Box::new(compactions), 1, 1, Some(1.0 / seconds));
    }
    parts
}
