//! The next step of a joining member or a member, given its known peers (safety rules 60 to 64). Each step needs
//! its proof from the table of irreversible steps in `docs/internals/safety.md`.

pub mod known_peers;

use super::known_peers::{KnownPeers, Peer, Source};
use super::obstacle::{LostMajority, Obstacle};
use super::presence::{Applicant, JoiningMember, MemberReport, Presence, Seat};
use super::volume::SetAside;
use crate::consensus::node::quorum;
use crate::consensus::replica::Identity;
use crate::limits::assembly::SETTLED_PEER_PAUSE;
use ringd_injected_bugs::is_injected;
use ringd_state_machine::state::members::Member;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a process accepts calls before it may conclude that no cluster exists. The members of an existing cluster
/// would call within that time, because they redial ten times a second. The wait delays both a bootstrap
/// and the departure of a member whose cluster's first state was lost (`reason_to_leave`).
const BOOTSTRAP_LISTEN: Duration = Duration::from_secs(2);
/// How long a serving member tolerates a rival before it withdraws. In that time a smaller cluster can withdraw
/// instead, and a member of the same cluster can learn of a new leader.
const RIVAL_GRACE: Duration = Duration::from_secs(3);

/// What a joining member does next.
#[derive(Clone, Debug, PartialEq)]
pub enum JoiningStep {
    /// Create a cluster of these voters.
    Bootstrap(Vec<Member>),
    /// Start with an empty log: this cluster has added the ID, and no member has run under it.
    Start(Identity),
    /// Ask the leader to be added.
    Apply {
        leader: Member,
        applicant: Applicant,
        /// Whether a listed member names this leader. No other leader may be sent root's password.
        is_listed: bool,
    },
    /// Draw another ID: the current ID was removed, or another process has used it.
    Redraw,
    Wait(Obstacle),
}

/// What a member does until its next round.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberStep {
    /// Do nothing, because raft can handle the situation.
    Continue,
    /// Fail the readiness probe.
    Unready(Obstacle),
    /// Fail the readiness probe and serve no client, because a rival cluster serves them.
    Withdraw(Obstacle),
    /// Fail the probe, and accept `ringctl recover`.
    OfferRecovery(LostMajority),
    /// Stop, set the data aside, and become a joining member.
    Leave(SetAside),
}

impl KnownPeers {
    pub fn plan_joining(&mut self, own: &JoiningMember, now: Duration) -> JoiningStep {
        for peer in &mut self.peers {
            peer.is_remembered = peer.copy().is_some();
        }
        self.update(&Presence::Joining(own.clone()), now);
        let is_outvoted = is_injected!(BootstrapsWithMajority) && self.reports().count() < quorum(self.peers.len());
        let step = if self.is_spent(own.id) {
            Ok(JoiningStep::Redraw)
        } else if let Some(identity) = self.admission(own) {
            Ok(JoiningStep::Start(identity))
        } else if self.reports().next().is_none() || is_outvoted {
            self.bootstrap(own, now)
        } else {
            self.application(own.id)
        };
        if matches!(step, Ok(JoiningStep::Start(_) | JoiningStep::Bootstrap(_))) {
            self.stays_out = true;
            self.peers.iter_mut().for_each(|peer| peer.is_remembered = false);
        }
        step.unwrap_or_else(JoiningStep::Wait)
    }

    /// Fails if the volume belongs to a member in another seat, where that member may be voting too. Returns whether
    /// the member `id` is the only voter, and so must withdraw until its first round.
    pub fn check_volume(&self, id: u64, members: &[Member]) -> Result<bool, Obstacle> {
        let is_elsewhere = |own: &&Member| own.id == id && !self.seat.shares_url(&own.peer_urls);
        if let Some(own) = members.iter().find(is_elsewhere) {
            let has_url = |peer: &&Peer| peer.source == Source::Listed && peer.seat.shares_url(&own.peer_urls);
            let owner = self
                .peers
                .iter()
                .find(has_url)
                .map_or(&own.name, |peer| &peer.seat.name);
            if !owner.is_empty() && *owner != self.seat.name {
                return Err(Obstacle::ForeignVolume(owner.clone()));
            }
        }
        Ok(members
            .iter()
            .filter(|member| !member.is_learner)
            .map(|voter| voter.id)
            .eq([id]))
    }

    pub fn plan_member(&mut self, own: &MemberReport, now: Duration) -> MemberStep {
        self.update(&Presence::Member(own.clone()), now);
        if let Some(reason) = self.reason_to_leave(own, now) {
            return MemberStep::Leave(reason);
        }
        if self.yields_to_rival(own, now) && !is_injected!(IgnoresRivals) && !is_injected!(RecoversBesideCluster) {
            return MemberStep::Withdraw(Obstacle::SeveralClusters(self.copies()));
        }
        if own.leader != 0 {
            self.stays_out |= std::mem::take(&mut self.has_lost_majority);
        } else if let Some(obstacle) = self.deadlock(own.cluster_id) {
            (self.has_lost_majority, self.stays_out) = (true, false);
            return match obstacle {
                Obstacle::MajorityLost(lost) if lost.survivor.as_ref() == Some(&self.seat.name) => {
                    MemberStep::OfferRecovery(lost)
                }
                obstacle => MemberStep::Unready(obstacle),
            };
        } else if let Some(obstacle) = self.unpruned(own) {
            return MemberStep::Unready(obstacle);
        }
        let unreached = self.unreached_by(own);
        self.is_reached |= own.is_led() && unreached.is_empty();
        if self.is_reached || unreached.is_empty() {
            return MemberStep::Continue;
        }
        MemberStep::Unready(Obstacle::Unreached(unreached))
    }

    fn reports_of(&self, cluster_id: u64) -> impl Iterator<Item = &MemberReport> {
        let reports = self.reports().map(|(_, report)| report);
        reports.filter(move |report| report.cluster_id == cluster_id)
    }

    fn reason_to_leave(&self, own: &MemberReport, now: Duration) -> Option<SetAside> {
        let fellows = || self.reports_of(own.cluster_id).filter(|report| report.id != own.id);
        // A cluster without a leader may still need the vote of a member whose removal only some have applied.
        if !own.is_led() && fellows().any(|report| report.leader != 0 && report.removed.contains(&own.id)) {
            return Some(SetAside::Removed);
        }
        // The bootstrapping member has lost its volume before it could pass on the first state.
        let has_state = |report: &MemberReport| report.cluster_id == own.cluster_id && report.has_data;
        let is_stillborn = !self.related().filter_map(Peer::report).any(has_state)
            || is_injected!(AbandonsData) && own.leader == 0 && fellows().next().is_none();
        let has_heard_all = self.silent().is_empty() && now >= self.started_at + BOOTSTRAP_LISTEN;
        (is_stillborn && has_heard_all).then_some(SetAside::Unstarted)
    }

    /// Whether this member must withdraw for a *rival*: another cluster with a leader that is meant to be the same
    /// cluster. The cluster with the lower rank (`MemberReport::outranks`) withdraws. The other withdraws only if the
    /// first has not done so, which keeps them from both serving even if only one of them knows of the other.
    fn yields_to_rival(&mut self, own: &MemberReport, now: Duration) -> bool {
        let mut has_rival = false;
        let mut is_urgent = !self.is_reached;
        let is_starting = now < self.started_at + SETTLED_PEER_PAUSE;
        for peer in &mut self.peers {
            let Some(other) = peer.report() else {
                peer.is_remembered &= peer.failure.is_some() && (peer.source <= Source::Member || peer.is_calling(now));
                continue;
            };
            let is_in_known_seat = peer.source <= Source::Member && peer.name() == peer.seat.name;
            // A peer's list alone claims this seat only if it did so when this process started. That is the case when
            // a retired machine is started again.
            let was_listed = (is_starting || peer.is_remembered) && peer.named().iter().any(|seat| self.seat.is(seat));
            let is_member = other.members.iter().any(|one| self.seat.is(&Seat::of(one)));
            let claims_seat = own.voters().count() == 1 && (is_member || was_listed);
            let is_foreign = other.cluster_id != own.cluster_id;
            let is_rival = (is_in_known_seat || claims_seat && other.outranks(own) || is_injected!(TrustsUnknownPeers))
                && (is_foreign && other.is_led() || own.has_forked_from(other) || own.predates(other))
                && !(own.outranks(other) && other.is_contested);
            has_rival |= is_rival;
            is_urgent |= is_rival && is_foreign && !own.outranks(other);
            let is_lesser =
                is_foreign && own.is_led() && other.outranks(own) || own.is_contested && own.predates(other);
            peer.is_remembered = (is_rival || peer.is_remembered) && is_lesser;
        }
        self.rival_since = has_rival.then(|| self.rival_since.unwrap_or(now));
        let is_due = self
            .rival_since
            .is_some_and(|since| is_urgent || now >= since + RIVAL_GRACE);
        is_due || self.peers.iter().any(|peer| peer.is_remembered)
    }

    /// The voters that respond and know this member, but have not called it. Their DNS caches may have its old address.
    fn unreached_by(&self, own: &MemberReport) -> Vec<String> {
        let has_called = |id| {
            self.peers
                .iter()
                .any(|peer| peer.call.is_some_and(|(from, _)| from == id))
        };
        let is_up = |id| {
            self.reports_of(own.cluster_id)
                .any(|other| other.id == id && other.has_member(own.id))
        };
        sorted_names(
            own.voters()
                .filter(|voter| voter.id != own.id && is_up(voter.id) && !has_called(voter.id)),
        )
    }

    /// Whether a joining member's ID was removed, or was used by another process, as after a volume was copied.
    fn is_spent(&self, id: u64) -> bool {
        let has_used = |one: &Member| one.id == id && !(self.seat.is_held_by(one) && one.client_urls.is_empty());
        self.reports()
            .any(|(_, report)| report.removed.contains(&id) || report.members.iter().any(has_used))
    }

    /// Whether a member names a leader, and that leader does not itself report having none. The second test is needed
    /// because a learner never forgets its last leader.
    fn has_leader(&self, report: &MemberReport) -> bool {
        let denies = |other: &MemberReport| other.id == report.leader && other.leader == 0;
        report.leader != 0 && !self.reports_of(report.cluster_id).any(denies)
    }

    /// Names the silent voters that are not listed, if there is no quorum without them. The operator would not think of
    /// starting voters that the list lacks.
    fn unpruned(&self, report: &MemberReport) -> Option<Obstacle> {
        let runs = |voter: &&Member| {
            self.reports_of(report.cluster_id)
                .any(|other| other.id == voter.id && !other.has_lost_log)
        };
        let is_unpruned = |peer: &Peer| peer.source != Source::Listed && peer.failure.is_some();
        let names = sorted_names(report.voters().filter(|voter| self.in_seat_of(voter).any(is_unpruned)));
        let lacks_quorum = report.voters().filter(runs).count() < quorum(report.voters().count());
        (report.leader == 0 && lacks_quorum && !names.is_empty()).then_some(Obstacle::Unpruned(names))
    }

    /// The identity with which a joining member can start, if a cluster has added it.
    fn admission(&self, own: &JoiningMember) -> Option<Identity> {
        self.reports().find_map(|(_, report)| {
            let is_own = |member: &&Member| {
                let is_for_it = member.id == own.id || self.awaits_second_voter(report.cluster_id, member);
                self.seat.is_held_by(member) && (is_for_it || is_injected!(ResumesFormerSelf))
            };
            Some(Identity {
                cluster_id: report.cluster_id,
                member_id: report.members.iter().find(is_own)?.id,
            })
        })
    }

    /// Whether `member add` has made `added` the second voter, which has not started. No quorum can replace it, but a
    /// joining member may take its ID: the first voter has every committed entry, and a part in every election.
    fn awaits_second_voter(&self, cluster_id: u64, added: &Member) -> bool {
        let newest = self.reports_of(cluster_id).max_by_key(|report| report.applied_index);
        let is_pair = |report: &MemberReport| report.voters().count() == 2 && report.voters().any(|one| one == added);
        added.name.is_empty() && added.client_urls.is_empty() && newest.is_some_and(is_pair)
    }

    /// Bootstraps a cluster if that is proven safe (safety rule 60), and this member is the first in the list.
    fn bootstrap(&self, own: &JoiningMember, now: Duration) -> Result<JoiningStep, Obstacle> {
        let silent = self.silent();
        if !silent.is_empty() && !is_injected!(BootstrapsDespiteProbeFailure) {
            return Err(Obstacle::Silent(silent));
        }
        if !self.copies().is_empty()
            && !is_injected!(BootstrapsDespiteProbeFailure)
            && !is_injected!(BootstrapsWithMajority)
        {
            return Err(Obstacle::OldData(self.copies()));
        }
        let mut voters: Vec<Member> = Vec::new();
        for peer in self.peers.iter().filter(|peer| peer.source == Source::Listed) {
            let Some(Presence::Joining(joining)) = peer.presence() else {
                continue;
            };
            if joining.flags != own.flags && !is_injected!(BootstrapsDespiteOtherList) {
                return Err(Obstacle::OtherFlags(peer.name()));
            }
            if voters.iter().any(|voter| voter.id == joining.id) {
                return Err(Obstacle::CopiedVolume(peer.name()));
            }
            voters.push(peer.seat.voter(joining.id));
        }
        match voters.first() {
            Some(first) if first.name != self.seat.name => Err(Obstacle::AwaitsBootstrap(first.name.clone())),
            _ if now < self.started_at + BOOTSTRAP_LISTEN => Err(Obstacle::Listening),
            _ => Ok(JoiningStep::Bootstrap(voters)),
        }
    }

    /// Chooses the leader to which a joining member applies.
    fn application(&self, id: u64) -> Result<JoiningStep, Obstacle> {
        let led = || {
            self.reports().filter_map(|(peer, report)| {
                let leader = report.members.iter().find(|member| member.id == report.leader)?;
                (!report.is_contested && self.has_leader(report)).then_some((
                    peer.source == Source::Listed,
                    report,
                    leader,
                ))
            })
        };
        let Some((is_listed, report, leader)) = led().max_by_key(|(listed, report, _)| (*listed, report.last_term))
        else {
            let deadlock = self.reports().find_map(|(_, report)| self.deadlock(report.cluster_id));
            let deadlock = deadlock.or_else(|| self.reports().find_map(|(_, report)| self.unpruned(report)));
            let names = self.reports().map(|(peer, _)| peer.name());
            return Err(deadlock.unwrap_or_else(|| Obstacle::NoLeader(names.collect())));
        };
        if led().any(|(_, other, _)| other.cluster_id != report.cluster_id || other.has_forked_from(report)) {
            return Err(Obstacle::SeveralClusters(self.copies()));
        }
        Ok(JoiningStep::Apply {
            leader: leader.clone(),
            applicant: Applicant {
                cluster_id: report.cluster_id,
                id,
                seat: self.seat.clone(),
            },
            is_listed,
        })
    }

    /// Why a cluster without a leader needs the operator, if it does.
    fn deadlock(&self, cluster_id: u64) -> Option<Obstacle> {
        let running = || self.related().filter_map(Peer::report).filter(|report| report.has_data);
        let is_injected = is_injected!(RecoversBesideCluster);
        // A leader that has never heard of a voter descends from an older volume.
        let is_orphan = |one: &MemberReport| {
            let is_unaware = |other: &MemberReport| !other.has_member(one.id) && !other.removed.contains(&one.id);
            one.voters().any(|voter| voter.id == one.id)
                && running().any(|other| other.leader == other.id && is_unaware(other))
        };
        if running().any(|report| report.cluster_id != cluster_id || is_orphan(report)) && !is_injected {
            return Some(Obstacle::SeveralClusters(self.copies()));
        }
        let has_leader = running().any(|report| report.cluster_id == cluster_id && self.has_leader(report));
        self.lost_majority(cluster_id)
            .filter(|_| !has_leader)
            .map(Obstacle::MajorityLost)
    }

    /// Describes the loss if other processes hold so many voters' seats that the rest are no quorum.
    fn lost_majority(&self, cluster_id: u64) -> Option<LostMajority> {
        let newest = self.reports_of(cluster_id).max_by_key(|report| report.applied_index)?;
        let (lost, kept): (Vec<_>, Vec<_>) = newest.voters().partition(|voter| self.is_lost(cluster_id, voter));
        if lost.is_empty() || kept.len() >= quorum(lost.len() + kept.len()) {
            return None;
        }
        let is_kept = |report: &MemberReport| kept.iter().any(|voter| voter.id == report.id);
        let survivors = self
            .reports()
            .filter(|(_, report)| report.has_data && !report.has_lost_log && is_kept(report));
        let best = survivors
            .max_by_key(|(peer, report)| (report.last_term, report.last_index, peer.name()))
            .map(|(peer, _)| peer);
        let is_silent = |voter: &&Member| self.in_seat_of(voter).all(|peer| peer.failure.is_some());
        let mut silent = BTreeSet::from_iter(sorted_names(kept.iter().copied().filter(is_silent)));
        // The membership may be outdated, and the cluster may go on among the other listed members, so those must
        // respond too. The survivor also waits for the members in its own list, which may be longer than this one.
        let is_listed = |peer: &&Peer| peer.source == Source::Listed || best.is_some_and(|best| best.lists(&peer.seat));
        let listed = self.peers.iter().filter(is_listed);
        silent.extend(listed.filter(|peer| peer.failure.is_some()).map(Peer::name));
        Some(LostMajority {
            lost: sorted_names(lost.into_iter()),
            survivor: best.filter(|_| silent.is_empty()).map(Peer::name),
            silent: silent.into_iter().collect(),
            copies: self.copies(),
        })
    }

    fn in_seat_of(&self, member: &Member) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.seat.shares_url(&member.peer_urls))
    }

    /// Whether another process responds in the seat of `voter`.
    fn is_lost(&self, cluster_id: u64, voter: &Member) -> bool {
        self.in_seat_of(voter).any(|peer| match peer.presence() {
            Some(Presence::Joining(other)) => other.id != voter.id && !self.awaits_second_voter(cluster_id, voter),
            Some(Presence::Member(report)) => (report.cluster_id, report.id) != (cluster_id, voter.id),
            Some(Presence::Removed) => true,
            None => is_injected!(CountsSilentAsLost),
        })
    }
}

fn sorted_names<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<String> {
    let mut names = Vec::from_iter(members.map(|member| Seat::of(member).label()));
    names.sort();
    names
}
