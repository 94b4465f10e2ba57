//! The space by prefix, and with it which parts of keys a bundle may name.

use crate::cluster_probe::ClusterProbe;
use crate::examination::Examination;
use crate::limits::{NAMED_PREFIX_BYTES_MIN, NAMED_PREFIX_KEYS_MIN, PREFIX_DEPTH, SPACE_READ_BYTES_MAX};
use crate::probe::{Fact, Probe, Unknown, by};
use crate::text::clean;
use futures_util::TryFutureExt;
use ringctl_source::USAGE;
use ringctl_source::{Keyspace, Scan};
use ringd_client::{Bytes, Client};
use ringd_keys::printable;
use ringd_proto::ringdpb::{PrefixUsage, UsageRequest, UsageResponse};
use ringd_state_machine::mvcc::usage::KeyspaceUsageTotals;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct Space {
    /// In key order, from the empty prefix on. A key counts only for the longest one that it has.
    pub prefixes: Vec<PrefixUsage>,
    /// What the figures cover, or why there are none.
    pub note: String,
}

impl Space {
    /// Whether measuring would read all values of an etcd.
    pub(crate) fn needs_scan(cluster_probe: &ClusterProbe) -> bool {
        measured_member(cluster_probe).is_some_and(|probe| !probe.is_ringd())
    }

    /// Names only the prefixes that a bundle may name.
    pub(crate) async fn fetch(cluster_probe: &ClusterProbe, timeout: Duration) -> Space {
        let (mut prefixes, note) = measure(cluster_probe, timeout).await;
        prefixes.retain(|usage| {
            let is_large = usage.live_bytes + usage.history_bytes >= NAMED_PREFIX_BYTES_MIN;
            usage.prefix.is_empty() || usage.keys >= NAMED_PREFIX_KEYS_MIN || is_large
        });
        Space::new(prefixes, note)
    }

    pub(super) async fn fetch_all(cluster_probe: &ClusterProbe, timeout: Duration) -> Space {
        let (prefixes, note) = measure(cluster_probe, timeout).await;
        Space::new(prefixes, note)
    }

    /// Takes totals in which a key counts for each of its prefixes.
    pub(crate) fn new(mut prefixes: Vec<PrefixUsage>, note: String) -> Space {
        for position in 1..prefixes.len() {
            let child = prefixes[position].clone();
            if let Some(parent) = prefixes[..position]
                .iter_mut()
                .rfind(|usage| child.prefix.starts_with(&usage.prefix))
            {
                parent.keys = parent.keys.saturating_sub(child.keys);
                parent.live_bytes = parent.live_bytes.saturating_sub(child.live_bytes);
                parent.history_bytes = parent.history_bytes.saturating_sub(child.history_bytes);
            }
        }
        Space { prefixes, note }
    }

    /// Shortens each key and prefix in the measured load to a prefix that is named here.
    pub(crate) fn conceal_other_names(&self, exam: &mut Examination) {
        for load in exam.members.iter_mut().filter_map(|seen| seen.load.as_mut().ok()) {
            let watched = load.lagging_watches.iter_mut().map(|watch| &mut watch.key);
            for name in load.prefixes.iter_mut().map(|row| &mut row.name).chain(watched) {
                let named = self.prefixes.iter().rfind(|usage| name.starts_with(&usage.prefix));
                *name = named.map(|usage| usage.prefix.clone()).unwrap_or_default();
            }
        }
    }

    pub(super) fn json(&self) -> Value {
        let prefixes = self.prefixes.iter().map(|usage| {
            json!({
                "prefix": printable(&usage.prefix),
                "keys": usage.keys,
                "live_bytes": usage.live_bytes,
                "history_bytes": usage.history_bytes,
            })
        });
        json!({"note": self.note, "prefixes": Vec::from_iter(prefixes)})
    }
}

async fn measure(cluster_probe: &ClusterProbe, timeout: Duration) -> (Vec<PrefixUsage>, String) {
    match totals(cluster_probe, Instant::now() + timeout).await {
        Ok((usage, note)) if measured_member(cluster_probe).is_some_and(|probe| probe.confirmation.is_err()) => {
            (usage.prefixes, format!("Possibly outdated, without a quorum. {note}"))
        }
        Ok((usage, note)) => (usage.prefixes, note),
        Err(cause) => (Vec::new(), format!("Not measured: {cause}")),
    }
}

fn measured_member(cluster_probe: &ClusterProbe) -> Option<&Probe> {
    let probes = cluster_probe.probes();
    probes.max_by_key(|probe| (probe.confirmation.is_ok(), probe.is_ringd(), !probe.is_leader()))
}

async fn totals(cluster_probe: &ClusterProbe, deadline: Instant) -> Fact<(UsageResponse, String)> {
    let probe = measured_member(cluster_probe).ok_or(Unknown::new("no member responds"))?;
    probe.status.clone()?;
    let request = UsageRequest {
        depth: PREFIX_DEPTH,
        ..UsageRequest::default()
    };
    if probe.is_ringd() {
        let usage = by(
            deadline,
            probe.contact.client.unary::<_, UsageResponse>(USAGE, &request),
        )
        .await?;
        return Ok((
            usage,
            "Keys and values with their history, before compression".to_string(),
        ));
    }
    let mut tally = KeyspaceUsageTotals::new(&request).map_err(|error| Unknown::new(error.to_string()))?;
    let note = match read_keys(&probe.contact.client, &mut tally, deadline).await {
        Ok(()) => "Live keys and values; etcd does not report its history".to_string(),
        Err(cause) => format!("Incomplete, only the first live keys: {cause}"),
    };
    Ok((tally.finish(), note))
}

/// etcd reports no sizes, so its values are read, measured and dropped.
async fn read_keys(client: &Client, tally: &mut KeyspaceUsageTotals, deadline: Instant) -> Fact<()> {
    let keyspace = Keyspace::serializable(client);
    let mut scan = Scan::new(&keyspace, Bytes::new(), None);
    let mut read = 0;
    while scan.position.is_some() {
        if read >= SPACE_READ_BYTES_MAX {
            return Err(Unknown::new("there are too many to read"));
        }
        let measured = scan
            .measure(tally)
            .map_err(|failure| Unknown::new(clean(failure.message)));
        read += by(deadline, measured).await?.1;
    }
    Ok(())
}
