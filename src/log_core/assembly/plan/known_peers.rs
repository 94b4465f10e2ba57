//! The peers that a process knows: the listed seats, its cluster's members, whoever calls its peer port, and the
//! seats that those name.
//!
//! In each round the caller asks the [`KnownPeers::targets`], records their responses, and takes the step from `plan`.
//! A call only adds an address to ask, and only a response that names the right seat and token is evidence.

use crate::assembly::obstacle::DataCopy;
use crate::assembly::presence::{BootstrapFlags, MemberReport, Presence, PresenceResponse, Seat};
use crate::limits::assembly::{CALLERS_MAX, PEERS_MAX, ROUND_PAUSE_MIN, SETTLED_PEER_PAUSE};
use ringd_injected_bugs::is_injected;
use std::fmt::Display;
use std::time::Duration;

/// The pause between two rounds of probes, once the member has had a leader and its peers have reached it.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// How long a peer that is known only from its calls stays among the known peers after its last call.
const CALLER_MEMORY: Duration = Duration::from_secs(10);

/// How a peer became known, from the most to the least trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// The peer is in `--initial-cluster`.
    Listed,
    /// The peer is a member of this process's cluster.
    Member,
    /// A listed peer or a member names the peer, in its list or in its membership.
    Reported,
    /// A caller names both the peer and this process's seat.
    Claimed,
    /// The peer has only called the peer port. Such a peer is an *unknown peer*.
    Caller,
}

/// Why nothing is known about a peer's present state.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum ProbeFailure {
    #[error("not asked yet")]
    Unasked,
    #[error("HTTP status 404, as without --initial-cluster-state=auto")]
    NotFound,
    #[error("it has another --initial-cluster-token")]
    OtherToken,
    #[error("{0}")]
    Failed(String),
}

#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// The seat of a mere caller has no name.
    pub seat: Seat,
    pub source: Source,
    /// The peer's last valid response. It is outdated while `failure` is set.
    pub last: Option<PresenceResponse>,
    /// Why the last probe gave no valid response, if it did not.
    pub failure: Option<ProbeFailure>,
    /// Whether `last` keeps this process from serving or bootstrapping, so that a failed probe must not erase it.
    pub is_remembered: bool,
    /// The member ID that the peer's last call claimed, and the time of that call.
    pub call: Option<(u64, Duration)>,
    asked_at: Duration,
}

impl Peer {
    fn new(seat: Seat, source: Source) -> Peer {
        Peer {
            seat,
            source,
            last: None,
            failure: Some(ProbeFailure::Unasked),
            is_remembered: false,
            call: None,
            asked_at: Duration::ZERO,
        }
    }

    pub(super) fn name(&self) -> String {
        let seat = self.last.as_ref().map_or(&self.seat, |last| &last.seat);
        seat.label()
    }

    pub(super) fn is_calling(&self, now: Duration) -> bool {
        self.call.is_some_and(|(_, at)| now < at + CALLER_MEMORY)
    }

    pub(super) fn presence(&self) -> Option<&Presence> {
        Some(&self.last.as_ref().filter(|_| self.failure.is_none())?.presence)
    }

    pub(super) fn report(&self) -> Option<&MemberReport> {
        self.presence()?.report()
    }

    pub(super) fn copy(&self) -> Option<DataCopy> {
        let (cluster_id, leader, last_index) = match &self.last.as_ref()?.presence {
            Presence::Member(report) if !report.has_data => return None,
            Presence::Joining(joining) if !joining.has_old_data => return None,
            Presence::Member(report) => (Some(report.cluster_id), report.leader, report.last_index),
            Presence::Joining(_) | Presence::Removed => (None, 0, 0),
        };
        Some(DataCopy {
            name: self.name(),
            cluster_id,
            leader,
            last_index,
        })
    }

    /// Whether the peer's `--initial-cluster` has `seat`.
    pub(super) fn lists(&self, seat: &Seat) -> bool {
        let mut listed = self.last.iter().flat_map(|last| &last.listed);
        listed.any(|listed| listed.shares_url(&seat.peer_urls))
    }

    /// The seats in the peer's list and in its membership.
    pub(super) fn named(&self) -> Vec<Seat> {
        let Some(last) = self
            .last
            .as_ref()
            .filter(|_| self.failure.is_none() || self.is_remembered)
        else {
            return Vec::new();
        };
        let members = last.presence.members().iter().map(Seat::of);
        members.chain(last.listed.iter().cloned()).collect()
    }
}

/// Everything that one process knows about its peers, as the input of its plans.
#[derive(Clone, Debug)]
pub struct KnownPeers {
    pub(super) seat: Seat,
    cluster_token: String,
    flags: BootstrapFlags,
    /// The listed seats come first, ordered by name, and include this process's own.
    pub(super) peers: Vec<Peer>,
    pub(super) started_at: Duration,
    /// Whether the member has had a leader, and calls from all voters that respond.
    pub(super) is_reached: bool,
    /// Since when a rival cluster has been reported without interruption.
    pub(super) rival_since: Option<Duration>,
    /// Whether this member has found its cluster deadlocked since it last had a leader.
    pub(super) has_lost_majority: bool,
    /// Whether this process must stay out of the cluster once it is removed (safety rule 63). It may join again if the
    /// removal happened before its startup, or was part of a recovery from a lost majority.
    pub stays_out: bool,
}

impl KnownPeers {
    /// `now` is when the process begins to accept calls.
    pub fn new(seat: Seat, cluster_token: String, flags: BootstrapFlags, now: Duration) -> KnownPeers {
        KnownPeers {
            seat,
            cluster_token,
            peers: flags.seats().map(|seat| Peer::new(seat, Source::Listed)).collect(),
            flags,
            started_at: now,
            is_reached: false,
            rival_since: None,
            has_lost_majority: false,
            stays_out: false,
        }
    }

    /// The body of this process's response to a peer.
    pub fn respond(&self, presence: Presence) -> String {
        // Serializing strings and numbers cannot fail.
        serde_json::to_string(&self.own_response(presence)).unwrap_or_default()
    }

    fn own_response(&self, presence: Presence) -> PresenceResponse {
        PresenceResponse {
            seat: self.seat.clone(),
            cluster_token: self.cluster_token.clone(),
            presence,
            listed: self.flags.seats().collect(),
        }
    }

    /// Notes a request on the peer port, whose sender claims the member ID `from` (0 for none) and `peer_urls`.
    pub fn note_call(&mut self, from: u64, peer_urls: &[String], now: Duration) {
        if !is_injected!(IgnoresCallers) {
            let seat = Seat {
                name: String::new(),
                peer_urls: peer_urls.to_vec(),
            };
            self.include(seat, Source::Caller);
        }
        for peer in self.peers.iter_mut().filter(|peer| peer.seat.shares_url(peer_urls)) {
            peer.call = Some((from, now));
        }
    }

    /// The time to wait before the next round.
    pub fn pause(&self) -> Duration {
        if self.is_reached { ROUND_PAUSE } else { ROUND_PAUSE_MIN }
    }

    /// The peers to ask in this round. Under a leader, the round skips the peers that agreed a moment ago, and those
    /// whose responses could change nothing.
    pub fn targets(&mut self, own: &Presence, now: Duration) -> Vec<Seat> {
        self.update(own, now);
        let led = own.report().filter(|own| own.leader != 0 && self.is_reached);
        let mut targets = Vec::new();
        for peer in self.peers.iter_mut().filter(|peer| peer.seat != self.seat) {
            let agrees = |own: &MemberReport| peer.report().is_some_and(|report| report.leader == own.leader);
            let is_settled = led.is_some_and(|own| agrees(own) || peer.failure == Some(ProbeFailure::NotFound));
            let is_heard = peer.source <= Source::Member || peer.is_remembered || is_injected!(TrustsUnknownPeers);
            if !is_heard && led.is_some_and(|own| own.voters().count() > 1) {
                peer.failure = Some(ProbeFailure::Unasked);
            } else if !is_settled || now >= peer.asked_at + SETTLED_PEER_PAUSE {
                targets.push(peer.seat.clone());
            }
        }
        targets
    }

    /// Records a target's HTTP status and body, or why it has not responded.
    pub fn record(&mut self, seat: &Seat, response: Result<(u16, Vec<u8>), impl Display>, now: Duration) {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.seat == *seat) else {
            return;
        };
        let response = match response {
            Ok((200, body)) => serde_json::from_slice::<PresenceResponse>(&body)
                .map_err(|error| ProbeFailure::Failed(format!("invalid response: {error}"))),
            Ok((404, _)) => Err(ProbeFailure::NotFound),
            Ok((status, _)) => Err(ProbeFailure::Failed(format!("HTTP status {status}"))),
            Err(problem) => Err(ProbeFailure::Failed(problem.to_string())),
        };
        let is_listed = peer.source == Source::Listed;
        let is_other = |found: &Seat| !seat.shares_url(&found.peer_urls) || is_listed && found.name != seat.name;
        peer.asked_at = now;
        peer.failure = match response {
            Ok(PresenceResponse { seat, .. }) if is_other(&seat) => {
                let urls = seat.peer_urls.join(",");
                Some(ProbeFailure::Failed(format!(
                    "{}={urls} responds at its address",
                    seat.name
                )))
            }
            Ok(response) if response.cluster_token != self.cluster_token && !is_injected!(TrustsUnknownPeers) => {
                Some(ProbeFailure::OtherToken)
            }
            Ok(response) => {
                peer.last = Some(response);
                None
            }
            Err(failure) => Some(failure),
        };
    }

    /// Records this process's own presence, and derives the peers and their sources anew.
    pub(super) fn update(&mut self, own: &Presence, now: Duration) {
        let mut response = Some(self.own_response(own.clone()));
        for peer in &mut self.peers {
            if peer.seat == self.seat {
                (peer.last, peer.failure) = (response.take(), None);
            } else if peer.source != Source::Listed {
                peer.source = Source::Caller;
            }
        }
        for member in own.members() {
            self.include(Seat::of(member), Source::Member);
        }
        let mut named = Vec::new();
        for peer in self.peers.iter().filter(|_| !is_injected!(BootstrapsDespiteOtherList)) {
            let seats = peer.named();
            if peer.source <= Source::Member {
                named.extend(seats.into_iter().map(|seat| (seat, Source::Reported)));
            } else if seats.iter().any(|seat| self.seat.is(seat)) {
                named.extend(seats.into_iter().map(|seat| (seat, Source::Claimed)));
            }
        }
        named.into_iter().for_each(|(seat, source)| self.include(seat, source));
        self.peers
            .retain(|peer| peer.source != Source::Caller || peer.is_calling(now));
    }

    fn include(&mut self, seat: Seat, source: Source) {
        let has_room = match source {
            Source::Listed | Source::Member => true,
            Source::Reported | Source::Claimed => self.peers.len() < PEERS_MAX,
            Source::Caller => self.peers.iter().filter(|peer| peer.source >= Source::Claimed).count() < CALLERS_MAX,
        };
        match self.peers.iter_mut().find(|peer| peer.seat.shares_url(&seat.peer_urls)) {
            Some(peer) if source < peer.source => (peer.seat, peer.source) = (seat, source),
            None if has_room && !seat.peer_urls.is_empty() => self.peers.push(Peer::new(seat, source)),
            _ => {}
        }
    }

    /// All peers except mere callers. Any of these peers can hold a step back.
    pub(super) fn related(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.source <= Source::Claimed)
    }

    /// The reports that can justify a step. The reports of peers that only callers name count only if no better known
    /// peer has reported.
    pub(super) fn reports(&self) -> impl Iterator<Item = (&Peer, &MemberReport)> {
        let all = || self.related().filter_map(|peer| Some((peer, peer.report()?)));
        let has_known = all().any(|(peer, _)| peer.source < Source::Claimed);
        all().filter(move |(peer, _)| peer.source < Source::Claimed || !has_known)
    }

    /// The names of the peers whose probes fail, each with the cause. A mere caller is among them, unless it has
    /// responded with another cluster's token.
    pub(super) fn silent(&self) -> Vec<String> {
        let is_unknown = |peer: &Peer| peer.source == Source::Caller && peer.failure == Some(ProbeFailure::OtherToken);
        let peers = self.peers.iter().filter(|peer| !is_unknown(peer));
        Vec::from_iter(peers.filter_map(|peer| Some(format!("{} ({})", peer.name(), peer.failure.as_ref()?))))
    }

    pub(super) fn copies(&self) -> Vec<DataCopy> {
        self.related().filter_map(Peer::copy).collect()
    }

    /// Whether the list has one other member, which seems to run without `auto`.
    pub fn has_one_static_peer(&self) -> bool {
        let is_static = |peer: &Peer| peer.source == Source::Listed && peer.failure == Some(ProbeFailure::NotFound);
        self.flags.members.len() == 2 && self.peers.iter().any(is_static)
    }
}
