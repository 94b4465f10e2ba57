//! The state of all members at one moment, and what follows from it for the cluster.

use super::clusters::reject_impostors;
use super::discovery::{Listing, discover};
use super::limits::MARGIN_VOTERS_MAX;
use super::probe::{Access, Fact, Probe, Unknown};
use futures_util::future::join_all;
use ringctl_online::failure::Result;
use ringd_backup::server_errors::StatusError;
use ringd_state_machine::state_table::MemberState;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct ClusterProbe {
    pub members: Vec<Member>,
    /// Why the member list is incomplete, and which given endpoints lead to no member.
    pub problems: Vec<String>,
    /// The URLs at which another cluster serves, each with the evidence.
    pub other_clusters: Vec<String>,
    /// The reasons of the members that have stopped serving for another cluster or lineage.
    pub contested: Vec<String>,
    /// Whether no member was found because TLS keeps this client out.
    pub is_blocked_by_tls: bool,
}

pub(crate) struct Member {
    pub listing: Listing,
    pub probe: Fact<Probe>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Healthy,
    /// Only its ID is known.
    Unknown,
    Unstarted,
    Unreachable,
    /// Its URL leads to another cluster.
    Split,
    Repairing,
    Leaderless,
    /// A quorum has other data, so it serves no reads.
    Diverged,
    /// It knows a leader, but serves no linearizable read.
    Stalled,
}

impl State {
    pub(super) fn name(self) -> &'static str {
        match self {
            State::Healthy => "healthy",
            State::Unknown => "unknown",
            State::Unstarted => "unstarted",
            State::Unreachable => "unreachable",
            State::Split => "split",
            State::Repairing => "repairing",
            State::Leaderless => "no leader",
            State::Diverged => "diverged",
            State::Stalled => "stalled",
        }
    }
}

impl Member {
    pub(super) fn name(&self) -> String {
        match self.listing.name.as_str() {
            "" => format!("{:x}", self.listing.id),
            name => name.to_string(),
        }
    }

    pub(super) fn is_voter(&self) -> bool {
        !self.listing.is_learner && !self.probe.as_ref().is_ok_and(Probe::is_learner)
    }

    pub(super) fn state(&self) -> State {
        match &self.probe {
            Err(cause) if cause.is_other_cluster || cause.is_contested => State::Split,
            Err(_) if self.listing.peer_urls.is_empty() => State::Unknown,
            Err(_) if self.listing.client_urls.is_empty() => State::Unstarted,
            Err(_) => State::Unreachable,
            Ok(probe) if probe.metric("ringd_repair_in_progress") == Some(1.0) => State::Repairing,
            Ok(probe) => match &probe.confirmation {
                Ok(()) => State::Healthy,
                Err(_) if !probe.has_leader() => State::Leaderless,
                Err(cause) if cause.is_denied() || !self.is_voter() => State::Healthy,
                Err(_) if probe.is_in(MemberState::Diverged) => State::Diverged,
                Err(_) => State::Stalled,
            },
        }
    }

    /// Why the member is not healthy.
    pub(super) fn problem(&self) -> Option<String> {
        let is_out_of_service = |probe: &Probe| probe.metric("ringd_out_of_service") == Some(1.0);
        match &self.probe {
            _ if self.state() == State::Healthy => None,
            // The read of a member that is out of service has only timed out.
            Ok(probe) if is_out_of_service(probe) && matches!(self.state(), State::Diverged | State::Stalled) => {
                Some(probe.complaints().join("; "))
            }
            Ok(probe) => probe.confirmation.as_ref().err().map(Unknown::to_string),
            Err(cause) => Some(cause.to_string()),
        }
    }
}

impl ClusterProbe {
    pub(super) async fn take(access: &Access, timeout: Duration) -> Result<ClusterProbe> {
        let deadline = Instant::now() + timeout;
        let (mut listings, causes) = discover(access, timeout * 3 / 4).await?;
        let mut problems = Vec::from_iter(causes.iter().map(Unknown::to_string));
        if listings.is_empty() {
            return Ok(ClusterProbe {
                members: Vec::new(),
                problems,
                other_clusters: Vec::new(),
                contested: Vec::from_iter(causes.iter().filter(|cause| cause.is_contested).map(Unknown::to_string)),
                is_blocked_by_tls: causes.iter().any(|cause| cause.is_tls),
            });
        }
        listings.sort_by_key(|listing| (listing.name.is_empty(), listing.name.clone(), listing.id));
        let ids = Vec::from_iter(listings.iter().map(|listing| listing.id));
        let urls = urls_to_probe(access, &listings);
        let mut probes = join_all(urls.iter().map(|url| Probe::take(access, url, &ids, deadline))).await;
        // A frozen member takes all the time until the deadline.
        reject_impostors(access, &listings, &mut probes, deadline + timeout / 8).await;
        let probes = urls.iter().zip(probes);
        let probes = Vec::from_iter(probes.map(|(url, probe)| (url, probe.map_err(|cause| cause.at(url)))));
        let causes = probes.iter().filter_map(|(_, probe)| probe.as_ref().err());
        let contested = Vec::from_iter(
            causes
                .clone()
                .filter(|cause| cause.is_contested)
                .map(Unknown::to_string),
        );
        let other_clusters = Vec::from_iter(causes.filter(|cause| cause.is_other_cluster).map(Unknown::to_string));
        let unprobed = |listing: Listing| {
            let cause = match listing.client_urls.first() {
                Some(url) => format!("{url} leads to another member; add its own address to --endpoints"),
                None if listing.peer_urls.is_empty() => "its address is not known; add it to --endpoints".to_string(),
                None => "it was added, but has never started".to_string(),
            };
            Member {
                listing,
                probe: Err(Unknown::new(cause)),
            }
        };
        let mut members = Vec::from_iter(listings.into_iter().map(unprobed));
        // In reverse, so that the preferred URLs overwrite the others.
        for (url, probe) in probes.into_iter().rev() {
            let owner = members.iter_mut().find(|member| match &probe {
                Ok(probe) => probe.id == member.listing.id,
                Err(_) => member.listing.client_urls.contains(url),
            });
            match (owner, probe) {
                (Some(member), probe) if probe.is_ok() || member.probe.is_err() => member.probe = probe,
                (None, Err(cause)) if !cause.is_other_cluster && !cause.is_contested => {
                    problems.push(cause.to_string())
                }
                _ => {}
            }
        }
        Ok(ClusterProbe {
            members,
            problems,
            other_clusters,
            contested,
            is_blocked_by_tls: false,
        })
    }

    pub(super) fn probes(&self) -> impl Iterator<Item = &Probe> {
        self.members.iter().filter_map(|member| member.probe.as_ref().ok())
    }

    /// The member whose view of the cluster is the most recent: normally the leader.
    pub(super) fn best(&self) -> Option<&Probe> {
        self.probes().max_by_key(|probe| {
            (
                probe.confirmation.is_ok(),
                probe.status.is_ok(),
                probe.is_leader(),
                probe.applied(),
            )
        })
    }

    pub(super) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.listing.id == id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter())
    }

    pub(super) fn healthy_voters(&self) -> usize {
        self.voters().filter(|member| member.state() == State::Healthy).count()
    }

    pub(super) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// One healthy voter proves a quorum, even if the others cannot be reached from here.
    pub(super) fn has_quorum(&self) -> Option<bool> {
        self.voters()
            .any(|member| member.probe.is_ok())
            .then(|| self.healthy_voters() > 0)
    }

    /// How many more voters may fail; `None` without a quorum, or without the member list.
    pub(super) fn margin(&self) -> Option<usize> {
        let is_known = self.members.iter().all(|member| member.state() != State::Unknown);
        if !is_known || !self.has_quorum()? {
            return None;
        }
        let healthy = Vec::from_iter(self.voters().filter(|member| member.state() == State::Healthy));
        if healthy.len() > MARGIN_VOTERS_MAX {
            return Some(healthy.len().saturating_sub(self.quorum()));
        }
        let neighbours = |member: &&Member| {
            let linked = healthy.iter().enumerate().filter(|(_, other)| !is_cut(member, other));
            linked.map(|(position, _)| 1 << position).sum()
        };
        Some(failures_survived(
            &Vec::from_iter(healthy.iter().map(neighbours)),
            self.quorum(),
        ))
    }

    /// The pairs of responding members that are not connected, in words.
    pub(super) fn broken_links(&self) -> Vec<String> {
        let mut links = Vec::new();
        for (position, member) in self.members.iter().enumerate() {
            let cut = self.members[position..].iter().filter(|other| is_cut(member, other));
            links.extend(cut.map(|other| format!("{} and {} are not connected", member.name(), other.name())));
        }
        links
    }

    /// Without a quorum, the responding voter to continue from, and how far each of them is, in words.
    pub(super) fn survivor(&self) -> Option<(&Member, String)> {
        let voters = self.voters().filter(|member| member.state() != State::Repairing);
        let mut voters = Vec::from_iter(voters.filter_map(|member| Some((member, member.probe.as_ref().ok()?))));
        voters.sort_by_key(|(_, probe)| std::cmp::Reverse((probe.committed(), probe.applied())));
        let (best, probe) = voters.first().filter(|_| self.has_quorum() == Some(false))?;
        let indexes = voters
            .iter()
            .map(|(member, probe)| format!("{} {}", member.name(), probe.committed()));
        let indexes = Vec::from_iter(indexes).join(", ");
        let url = &probe.contact.url;
        Some((
            best,
            format!("{} at {url} has the highest commit index ({indexes})", best.name()),
        ))
    }

    pub(super) fn committed(&self) -> u64 {
        self.probes().map(Probe::committed).max().unwrap_or(0)
    }

    /// The alarms, each with the ID that it names. Unlike `alarm list`, a status needs no quorum.
    pub(super) fn alarms(&self) -> BTreeSet<(u64, String)> {
        let mut alarms = BTreeSet::new();
        let best = self.best().map(|best| best.id);
        for probe in self.probes() {
            for error in probe.errors() {
                // A member reports its own corruption before a quorum has committed the alarm.
                if let StatusError::Alarm { member_id, kind } = StatusError::parse(&error)
                    && (best == Some(probe.id) || member_id == probe.id)
                {
                    alarms.insert((member_id, kind.to_string()));
                }
            }
        }
        alarms
    }

    /// Whether an alarm has the form in which a switchover fences etcd.
    pub(super) fn is_fence(&self, (id, kind): &(u64, String)) -> bool {
        kind == "CORRUPT" && *id != 0 && self.member(*id).is_none()
    }
}

fn is_cut(member: &Member, other: &Member) -> bool {
    match (&member.probe, &other.probe) {
        (Ok(one), Ok(other)) => one.id != other.id && (one.lacks_peer(other.id) || other.lacks_peer(one.id)),
        _ => false,
    }
}

/// How many voters may fail, whichever they are, so that one of the rest still reaches a quorum. Each voter's
/// `neighbours` are a bit set that includes itself.
fn failures_survived(neighbours: &[u32], quorum: usize) -> usize {
    let is_fatal = |failed: &u32| {
        let mut voters = neighbours.iter().enumerate();
        !voters.any(|(own, reached)| failed & (1 << own) == 0 && (reached & !failed).count_ones() as usize >= quorum)
    };
    let fewest = (0..1 << neighbours.len()).filter(is_fatal).map(u32::count_ones).min();
    (fewest.unwrap_or(0) as usize).saturating_sub(1)
}

/// The URLs that only one member advertises, and then the given ones, which may be load balancers. A sole member is
/// reached as given, because it often advertises the default URL.
fn urls_to_probe(access: &Access, listings: &[Listing]) -> Vec<String> {
    let usable = |listing: &Listing| access.connector.usable_urls(&listing.client_urls);
    let advertised = Vec::from_iter(listings.iter().flat_map(usable));
    let advertised = || advertised.iter();
    let own = advertised().filter(|url| listings.len() > 1 && advertised().filter(|other| other == url).count() == 1);
    let mut urls: Vec<String> = own.cloned().collect();
    for given in &access.connector.endpoints {
        let origin = access.origin(given);
        if !urls.iter().any(|url| access.origin(url) == origin) {
            urls.push(given.clone());
        }
    }
    urls
}
