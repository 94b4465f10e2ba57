//! Whether the servers at the probed URLs form one cluster.
//!
//! IDs do not prove that. `--force-new-cluster` keeps both IDs, a member that starts empty can get its old member ID,
//! and all restores with the default flags get the same two.

use super::discovery::Listing;
use super::probe::{Access, Fact, Probe, Unknown};
use ringctl_online::metrics::{ACTIVE_PEERS, KNOWN_PEERS};
use tokio::time::Instant;

/// A process's start time follows from the boot time, which the kernel rounds to a second and moves with the clock.
const START_TIME_JITTER_SECONDS: f64 = 1.5;

/// Replaces the probes of servers that have a member's ID, but serve another cluster.
pub(super) async fn reject_impostors(
    access: &Access,
    listings: &[Listing],
    probes: &mut [Fact<Probe>],
    deadline: Instant,
) {
    for position in 0..probes.len() {
        let Ok(probe) = &probes[position] else { continue };
        let mut cause = other_membership(probe, listings);
        let first = probes[..position].iter().flatten().find(|first| first.id == probe.id);
        if cause.is_none()
            && let Some(first) = first
            && are_two_processes(access, first, probe, deadline).await == Some(true)
        {
            let url = &first.contact.url;
            cause = Some(format!(
                "it is another server than {url}, with the same ID {:x}",
                probe.id
            ));
        }
        if let Some(cause) = cause {
            probes[position] = Err(Unknown::other_cluster(cause));
        }
    }
}

fn other_membership(probe: &Probe, listings: &[Listing]) -> Option<String> {
    let own = probe.status.as_ref().ok().and_then(|status| status.header);
    if let Some((own, listed)) = own.zip(listings.first().and_then(|listing| listing.cluster_id))
        && own.cluster_id != listed
        && probe.has_leader()
    {
        return Some(format!("it serves cluster {:x}, not {listed:x}", own.cluster_id));
    }
    let metrics = probe.metrics().ok()?;
    let known = metrics.ids(KNOWN_PEERS, "Remote");
    let active = metrics.ids(ACTIVE_PEERS, "Remote");
    // A member that catches up has an old list. etcd 3.5 shows only its connections, which a dying leader lacks too.
    let is_current = if known.is_empty() {
        probe.is_leader() && probe.confirmation.is_ok()
    } else {
        probe.is_leader() || probe.confirmation.is_ok()
    };
    let voters = Vec::from_iter(listings.iter().filter(|listing| !listing.is_learner));
    let is_shared = |id: u64| id == probe.id || known.contains(&id) || active.contains(&id);
    let shared = voters.iter().filter(|voter| is_shared(voter.id)).count();
    (is_current && shared <= voters.len() / 2).then(|| {
        format!(
            "it serves a cluster that has only {shared} of the {} voters",
            voters.len()
        )
    })
}

/// Two processes can start at the same time, but they do not count each other's scrapes.
async fn are_two_processes(access: &Access, first: &Probe, second: &Probe, deadline: Instant) -> Option<bool> {
    if first.contact.origin == second.contact.origin {
        return Some(false);
    }
    let started = |probe: &Probe| probe.metric("process_start_time_seconds");
    if (started(first)? - started(second)?).abs() > START_TIME_JITTER_SECONDS {
        return Some(true);
    }
    let mut counts = Vec::new();
    for probe in [first, second, second, first] {
        let scrape = access.scrape(&probe.contact.origin, deadline).await.ok();
        // A load balancer may have chosen another member this time.
        let scrape = scrape.filter(|scrape| scrape.member_id() == Some(probe.id))?;
        counts.push(scrape.value("promhttp_metric_handler_requests_total")?);
    }
    Some(!counts.is_sorted() || counts[3] - counts[0] < 2.0)
}
