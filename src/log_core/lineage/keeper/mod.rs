//! The log core's part: it founds or adopts the lineage, stores it, and publishes this member's standing.

mod meetings;

use super::file::{LineageWriter, Move, StoredLineage};
use super::standing::{Claim, Lineage, Origin, SharedStanding, Standing};
use crate::consensus::node::Node;
use crate::options::Options;
use crate::peer_protocol::messages::TransportCommand;
use crate::replication::outgoing::PeerTransportCommands;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome};
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::{InternalLineageRequest, InternalRaftRequest};
use ringd_state_machine::state::features::ClusterFeature;
use ringd_state_machine::state::members::{Member, Members};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// How long a refused peer counts after the last meeting. A peer that runs is met ten times a second.
const RIVAL_MEMORY: Duration = Duration::from_secs(3);
/// The pause after a failed write of the lineage file.
const WRITE_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long a member keeps calling its former peer URLs.
const FORMER_URL_MEMORY: Duration = Duration::from_hours(30 * 24);
/// The most former peer URLs that it calls.
const FORMER_URLS_MAX: usize = 8;

/// The last peer that was refused, and that may have a better claim than this member.
struct Rival {
    reason: String,
    /// Whether this member yields although it has a leader.
    is_decisive: bool,
    met_at: Duration,
}

/// This member's lineage.
pub(crate) struct LineageKeeper {
    stored: StoredLineage,
    writer: LineageWriter,
    /// When to begin the write of `stored`; `None` if that has not changed since the last one began.
    write_at: Option<Duration>,
    /// Whether the last write has failed. The member then goes on without waiting for the file.
    has_write_failed: bool,
    standing: Standing,
    shared: SharedStanding,
    /// The former peer URLs that the transport calls.
    called_urls: Vec<String>,
    /// Until this member has a lineage: the last standing of each admitted peer.
    admitted: BTreeMap<u64, Standing>,
    /// The peers that the transport admitted before it knew this member's lineage, and must not admit again.
    excluded: BTreeSet<u64>,
    rival: Option<Rival>,
    /// Why this process is a copy of a member that still runs. Unlike `stored.outdated`, this ends with the process.
    original: Option<String>,
    /// The Unix time in milliseconds at which this process last saw the members or their URLs change.
    members_changed_at: u64,
    /// Whether this startup has made the member the only voter, and its lineage is still to be founded.
    recovers: bool,
    is_supported: bool,
    proposal_timeout: Duration,
    propose_at: Duration,
}

fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

fn ids(members: &Members, is_wanted: impl Fn(&Member) -> bool) -> Vec<u64> {
    let wanted = members.iter().filter(|member| is_wanted(member));
    wanted.map(|member| member.id).collect()
}

fn shares_url(member: &Member, process: &Standing) -> bool {
    member.peer_urls.iter().any(|url| process.peer_urls.contains(url))
}

impl LineageKeeper {
    /// `own` is this member as its flags describe it.
    pub(crate) fn new(
        mut stored: StoredLineage,
        snap: PathBuf,
        own: Member,
        recovers: bool,
        options: &Options,
    ) -> Self {
        stored.outdated.take_if(|_| recovers);
        if let Some(reason) = &stored.outdated {
            tracing::error!("{reason}");
        }
        LineageKeeper {
            stored,
            writer: LineageWriter::new(snap),
            write_at: None,
            has_write_failed: false,
            standing: Standing {
                member_id: own.id,
                process: options.first_id,
                peer_urls: own.peer_urls,
                started_at: options.started_at.as_millis() as u64,
                ..Standing::default()
            },
            shared: SharedStanding::default(),
            called_urls: Vec::new(),
            admitted: BTreeMap::new(),
            excluded: BTreeSet::new(),
            rival: None,
            original: None,
            members_changed_at: 0,
            recovers,
            is_supported: options.features.contains(ClusterFeature::Lineage),
            proposal_timeout: options.proposal_timeout(),
            propose_at: Duration::ZERO,
        }
    }

    /// Takes over from the log core before a snapshot installation, whose last write may not have completed.
    pub(crate) fn inherit(&mut self, previous: LineageKeeper) {
        let fresh = std::mem::replace(self, previous);
        self.writer = fresh.writer;
        if self.stored.claim.lineage().is_none() {
            self.stored.claim = fresh.stored.claim;
            self.stored.awaited.clone_from(&fresh.stored.awaited);
        }
        if self.stored != fresh.stored || fresh.write_at.is_some() {
            self.write_at = Some(Duration::ZERO);
        }
    }

    /// The Unix time in milliseconds.
    fn unix_time(&self, now: Duration) -> u64 {
        self.standing.started_at + now.as_millis() as u64
    }

    pub(crate) fn shared(&self) -> &SharedStanding {
        &self.shared
    }

    /// Whether this member takes no part in its cluster any more.
    pub(crate) fn is_outdated(&self) -> bool {
        self.stored.outdated.is_some() || self.original.is_some()
    }

    /// Why this member must not serve. Beside a rival, that lasts only until a quorum has elected a leader. But
    /// no lineage is founded, and no member serves alone, beside a rival that has a leader.
    pub(crate) fn obstacle(&self, node: &Node) -> Option<&str> {
        let yields = |rival: &&Rival| node.leader() == 0 || rival.is_decisive;
        let rival = self.rival.as_ref().filter(yields).map(|rival| &rival.reason);
        let reason = self.stored.outdated.as_ref().or(self.original.as_ref()).or(rival);
        reason.map(String::as_str)
    }

    /// Whether raft messages to and from a peer are dropped, although the transport may still have its streams.
    pub(crate) fn excludes(&self, id: u64) -> bool {
        self.is_outdated() || self.excluded.contains(&id)
    }

    /// Drops raft's messages to the peers that this member excludes.
    pub(crate) fn withhold_messages(&self, node: &mut Node) {
        if !self.is_outdated() && self.excluded.is_empty() {
            return;
        }
        for message in node.take_messages() {
            if !self.excludes(message.to) {
                node.send(message);
            } else if message.get_msg_type() == raft::eraftpb::MessageType::MsgSnapshot {
                node.snapshot_sent(message.to, false);
            }
        }
    }

    /// The origin of the lineage that must be founded before any member serves, if there is one.
    fn urgent_origin(&self, members: &Members) -> Option<Origin> {
        match self.stored.claim {
            _ if !self.is_supported || self.is_outdated() => None,
            claim if self.recovers => Some(Origin::Recovery {
                parent: claim.lineage().map_or(0, |lineage| lineage.id),
            }),
            Claim::Founded(_) => None,
            _ if members.iter().any(has_run) => (members.iter().count() == 1).then_some(Origin::Upgrade),
            Claim::Founding(origin) => Some(origin),
            Claim::None => Some(Origin::Upgrade),
        }
    }

    /// Whether the member waits for its lineage to be founded and stored. `leader_founds` is false if the leader is
    /// known to lack the cluster feature.
    pub(crate) fn is_awaited(&self, members: &Members, leader_founds: bool) -> bool {
        // No peer refuses a member that has joined, or that has run before, for lack of a lineage.
        let is_needed = |origin: Origin| origin != Origin::Upgrade || members.iter().count() == 1;
        self.is_storing() || leader_founds && self.urgent_origin(members).is_some_and(is_needed)
    }

    pub(crate) fn is_storing(&self) -> bool {
        (self.write_at.is_some() || !self.writer.is_idle()) && !self.has_write_failed
    }

    /// On an established leader: the founding entry, if one is due. In a cluster that has run, a member may hold a
    /// lineage whose entry this leader has missed, so all members must have been heard (`uses_feature`).
    pub(crate) fn founding_entry(
        &mut self,
        members: &Members,
        uses_feature: impl FnOnce() -> bool,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let previous = self.stored.claim.lineage();
        if previous.is_some() && !self.recovers || now < self.propose_at {
            return None;
        }
        let origin = (self.urgent_origin(members))
            .or_else(|| (uses_feature() && !is_injected!(StaysWithoutLineage)).then_some(Origin::Upgrade))?;
        let time = self.unix_time(now);
        let lineage = Lineage {
            id: self.standing.process,
            origin,
            founded_at: match origin {
                Origin::Upgrade => 0,
                _ => time.max(previous.map_or(0, |previous| previous.founded_at).saturating_add(1)),
            },
            index: 0,
        };
        self.propose_at = now + self.proposal_timeout;
        let json = serde_json::to_string(&lineage).expect("numbers have a JSON form");
        Some(InternalRaftRequest {
            lineage: Some(Box::new(InternalLineageRequest { json })),
            lease_checkpoint: Some(Default::default()),
            ..Default::default()
        })
    }

    /// Applies the founding entry at `index`. A member that has joined since then takes the lineage from its peers,
    /// because a recovery may have replaced this one.
    pub(crate) fn on_founding_entry(&mut self, entry: &InternalLineageRequest, index: u64, members: &Members) {
        let Ok(lineage) = serde_json::from_str::<Lineage>(&entry.json) else {
            return;
        };
        let is_recovery = matches!(lineage.origin, Origin::Recovery { .. });
        let is_next = (self.stored.claim.lineage()).is_none_or(|own| is_recovery && index > own.index);
        if !self.is_supported || !is_next || members.get(self.standing.member_id).is_none() {
            return;
        }
        self.recovers &= !(is_recovery && lineage.id == self.standing.process);
        self.adopt(Lineage { index, ..lineage }, ids(members, |member| !has_run(member)));
        // The admitted peers have taken part in this log.
        self.admitted.clear();
    }

    fn adopt(&mut self, lineage: Lineage, awaited: Vec<u64>) {
        tracing::info!(
            lineage = format_args!("{:x}", lineage.id),
            origin = ?lineage.origin,
            "this member has joined a lineage"
        );
        self.stored.claim = Claim::Founded(lineage);
        self.stored.awaited = awaited;
        self.write_at = Some(Duration::ZERO);
    }

    /// Records that an entry has changed the members or their URLs while this process runs.
    pub(crate) fn on_members_changed(&mut self, now: Duration) {
        self.members_changed_at = self.unix_time(now);
    }

    /// Records that the entry at `index` has replaced this member's peer URLs.
    pub(crate) fn on_moved(&mut self, mut former_urls: Vec<String>, urls: &[String], index: u64, now: Duration) {
        if former_urls == urls || index <= self.stored.last_move.index {
            return;
        }
        if self.has_moved_recently(now) {
            former_urls.append(&mut self.stored.last_move.former_urls);
        }
        former_urls.retain(|url| !urls.contains(url));
        former_urls.truncate(FORMER_URLS_MAX);
        let time = self.unix_time(now);
        self.stored.last_move = Move {
            index,
            time,
            former_urls,
        };
        self.write_at = Some(Duration::ZERO);
    }

    fn has_moved_recently(&self, now: Duration) -> bool {
        Duration::from_millis(self.unix_time(now).saturating_sub(self.stored.last_move.time)) < FORMER_URL_MEMORY
    }

    /// Publishes the standing, which must not lag behind the lineage or the leader.
    pub(crate) fn publish(&mut self, node: &Node, members: &Members) {
        let own = members.get(self.standing.member_id);
        let is_awaited = |id: &u64| !members.is_removed(*id) && !members.get(*id).is_some_and(has_run);
        self.stored.awaited.retain(is_awaited);
        let claim = match self.stored.claim {
            // The member has run under a leader that founds no lineage.
            Claim::Founding(_) if own.is_some_and(has_run) => Claim::None,
            claim => claim,
        };
        let standing = Standing {
            claim,
            awaited: self.stored.awaited.clone(),
            started: ids(members, has_run),
            peer_urls: self.standing.peer_urls.clone(),
            has_leader: node.leader() != 0 && self.obstacle(node).is_none(),
            is_outdated: self.is_outdated(),
            moved_in: self.stored.last_move.index,
            moved_at: self.stored.last_move.time,
            is_at_own_url: own.is_some_and(|own| shares_url(own, &self.standing)),
            ..self.standing
        };
        if standing != self.standing {
            self.shared.set(standing.clone());
            self.standing = standing;
        }
    }

    /// Call it every tick.
    pub(crate) fn tick(&mut self, outgoing: &mut PeerTransportCommands, now: Duration) {
        self.rival.take_if(|rival| now >= rival.met_at + RIVAL_MEMORY);
        let former_urls = &self.stored.last_move.former_urls;
        let calls = self.has_moved_recently(now) && !self.is_outdated() && !is_injected!(ForgetsFormerUrls);
        let urls = if calls { &former_urls[..] } else { &[] };
        if self.called_urls != urls {
            self.called_urls = urls.to_vec();
            outgoing.push(TransportCommand::FormerUrls(self.called_urls.clone()));
        }
    }

    /// Advances the write of the lineage file.
    pub(crate) fn store(&mut self, disk: &mut impl Disk, now: Duration) {
        if self.writer.is_idle() && self.write_at.take_if(|at| now >= *at).is_some() {
            self.writer.begin(&self.stored);
        }
        self.writer.submit(disk);
    }

    pub(crate) fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>, next_tick: Duration) {
        match self.writer.completed(result) {
            Ok(()) => self.has_write_failed &= !self.writer.is_idle() || self.write_at.is_some(),
            Err(error) => {
                if !std::mem::replace(&mut self.has_write_failed, true) {
                    tracing::warn!(%error, "failed to store the lineage; retrying");
                }
                self.write_at = Some(next_tick + WRITE_RETRY_PAUSE);
            }
        }
    }
}
