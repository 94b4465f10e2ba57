//! The next step of a candidate, or of a member without a leader. It is a pure function of the listed members'
//! responses (safety rules 60 to 64).

use super::presence::{Applicant, Candidate, MemberReport, Presence, Seat};
use super::volume::SetAside;
use crate::consensus::node::quorum;
use crate::consensus::replica::Identity;
use ringd_base::injected_bug::is_injected;
use ringd_state_machine::state::members::Member;
use std::collections::BTreeSet;

/// The response of each listed member, including this one, ordered by name. An error says why a member is silent.
pub struct Survey(pub Vec<(Seat, Result<Presence, String>)>);

/// What a candidate does next.
#[derive(Clone, Debug, PartialEq)]
pub enum CandidateStep {
    /// Create a cluster of these voters.
    Found(Vec<Member>),
    /// Start with an empty log: this cluster has the candidate's ID.
    Start(Identity),
    /// Ask the leader to be added.
    Apply {
        leader: Member,
        applicant: Applicant,
    },
    /// Draw another ID: this one was added and removed again.
    Redraw,
    Wait(Obstacle),
}

/// What a member without a leader does next.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberStep {
    /// Leave it to raft.
    Continue,
    /// Stop, set the data aside, and become a candidate.
    Leave(SetAside),
    /// Wait for the operator.
    Report(LostMajority),
}

/// Why a candidate waits.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Obstacle {
    #[error("waiting for {}: a cluster is founded only when all listed members report being empty", .0.join(", "))]
    Silent(Vec<String>),
    #[error(
        "waiting for {0}, which has another --initial-cluster, or differs in whether it has \
         --initial-root-password-file or --initial-snapshot; give all members the same flags"
    )]
    OtherFlags(String),
    #[error(
        "waiting for a member with data: {0} has been in a cluster, so none is founded; check --data-dir and \
         --wal-dir, or empty the directories of all members and start them again, with --initial-snapshot for a backup"
    )]
    OldData(String),
    #[error("waiting for {0}, whose data directory is a copy of another member's; empty it")]
    CopiedVolume(String),
    #[error("waiting for {0} to found the cluster")]
    Founder(String),
    #[error("waiting for the cluster of {} to elect a leader", .0.join(", "))]
    NoLeader(Vec<String>),
    #[error("waiting because {} belong to several clusters; correct --initial-cluster", .0.join(", "))]
    SeveralClusters(Vec<String>),
    #[error("{}", .0.advice("DATA-DIR"))]
    MajorityLost(LostMajority),
}

/// A cluster that can never have a quorum again.
#[derive(Clone, Debug, PartialEq)]
pub struct LostMajority {
    /// The names of the voters whose volumes are lost.
    pub lost: Vec<String>,
    /// The names of the voters that may have their volumes, but do not respond.
    pub silent: Vec<String>,
    /// The name of the voter with the newest log. `None` while one is silent: that may be recovering already.
    pub survivor: Option<String>,
}

impl LostMajority {
    /// The text for the log and for `/readyz`.
    pub fn advice(&self, data_directory: &str) -> String {
        let remedy = match &self.survivor {
            Some(survivor) => format!(
                "run `ringctl recover --data-dir {data_directory}` on {survivor}, which restarts it once with \
                 --force-new-cluster and loses the writes that it has not received"
            ),
            None if self.silent.is_empty() => "empty all members and start them with --initial-snapshot, since no \
                                               voter has a complete log"
                .to_string(),
            None => format!(
                "start {}, after which this text names the member for `ringctl recover`; if that is impossible, start \
                 one survivor once with --force-new-cluster",
                self.silent.join(", ")
            ),
        };
        let lost = self.lost.join(", ");
        format!("a majority of the volumes is lost ({lost}); bring them back, or {remedy}")
    }
}

impl Survey {
    /// The next step of the candidate `own` in `seat`.
    pub fn plan_candidate(&self, seat: &Seat, own: &Candidate) -> CandidateStep {
        if self.reports().any(|(_, report)| report.removed.contains(&own.id)) {
            return CandidateStep::Redraw;
        }
        if let Some(identity) = self.admission(seat, own.id) {
            return CandidateStep::Start(identity);
        }
        let is_outvoted = is_injected!(FoundsWithMajority) && self.reports().count() < quorum(self.0.len());
        let step = if self.reports().next().is_none() || is_outvoted {
            self.founding(seat, own)
        } else {
            self.application(seat, own.id)
        };
        step.unwrap_or_else(CandidateStep::Wait)
    }

    /// The next step of the member `own`, which has no leader.
    pub fn plan_member(&self, own: &MemberReport) -> MemberStep {
        let fellows = || self.reports_of(own.cluster_id).filter(|report| report.id != own.id);
        // A cluster without a leader may still need the vote of a member whose removal only some have applied.
        if fellows().any(|report| report.leader != 0 && report.removed.contains(&own.id)) {
            return MemberStep::Leave(SetAside::Removed);
        }
        // The founder has lost its volume before it could pass on the first state.
        let is_stillborn = self.silent().is_empty() && !fellows().any(|report| report.has_data);
        if is_stillborn && (!own.has_data || is_injected!(AbandonsData) && fellows().next().is_none()) {
            return MemberStep::Leave(SetAside::Unstarted);
        }
        (self.lost_majority(own.cluster_id)).map_or(MemberStep::Continue, MemberStep::Report)
    }

    fn reports(&self) -> impl Iterator<Item = (&Seat, &MemberReport)> {
        self.0.iter().filter_map(|(seat, response)| match response {
            Ok(Presence::Member(report)) => Some((seat, report)),
            _ => None,
        })
    }

    fn reports_of(&self, cluster_id: u64) -> impl Iterator<Item = &MemberReport> {
        let reports = self.reports().map(|(_, report)| report);
        reports.filter(move |report| report.cluster_id == cluster_id)
    }

    /// The silent members' names, each with the cause.
    fn silent(&self) -> Vec<String> {
        let responses = self.0.iter();
        let silent = responses.filter_map(|(seat, response)| Some((&seat.name, response.as_ref().err()?)));
        silent.map(|(name, cause)| format!("{name} ({cause})")).collect()
    }

    fn admission(&self, seat: &Seat, id: u64) -> Option<Identity> {
        let is_own = |member: &&Member| seat.is_held_by(member) && (member.id == id || is_injected!(ResumesFormerSelf));
        self.reports().find_map(|(_, report)| {
            Some(Identity {
                cluster_id: report.cluster_id,
                member_id: report.members.iter().find(is_own)?.id,
            })
        })
    }

    fn founding(&self, own_seat: &Seat, own: &Candidate) -> Result<CandidateStep, Obstacle> {
        let silent = self.silent();
        if !silent.is_empty() && !is_injected!(FoundsDespiteSilence) {
            return Err(Obstacle::Silent(silent));
        }
        let mut voters: Vec<Member> = Vec::new();
        for (seat, response) in &self.0 {
            let name = seat.name.clone();
            let candidate = match response {
                Ok(Presence::Candidate(candidate)) if !candidate.has_old_data => candidate,
                _ if is_injected!(FoundsDespiteSilence) || is_injected!(FoundsWithMajority) => continue,
                _ => return Err(Obstacle::OldData(name)),
            };
            if candidate.flags != own.flags && !is_injected!(FoundsDespiteOtherList) {
                return Err(Obstacle::OtherFlags(name));
            }
            if voters.iter().any(|voter| voter.id == candidate.id) {
                return Err(Obstacle::CopiedVolume(name));
            }
            voters.push(seat.voter(candidate.id));
        }
        match voters.first() {
            Some(founder) if founder.name != own_seat.name => Err(Obstacle::Founder(founder.name.clone())),
            _ => Ok(CandidateStep::Found(voters)),
        }
    }

    fn application(&self, seat: &Seat, id: u64) -> Result<CandidateStep, Obstacle> {
        let names = || self.reports().map(|(seat, _)| seat.name.clone()).collect();
        let led = || {
            self.reports().filter_map(|(_, report)| {
                let leader = report.members.iter().find(|member| member.id == report.leader)?;
                Some((report, leader))
            })
        };
        if BTreeSet::from_iter(led().map(|(report, _)| report.cluster_id)).len() > 1 {
            return Err(Obstacle::SeveralClusters(names()));
        }
        let Some((report, leader)) = led().max_by_key(|(report, _)| report.last_term) else {
            let lost = self
                .reports()
                .find_map(|(_, report)| self.lost_majority(report.cluster_id));
            return Err(lost.map_or_else(|| Obstacle::NoLeader(names()), Obstacle::MajorityLost));
        };
        Ok(CandidateStep::Apply {
            leader: leader.clone(),
            applicant: Applicant {
                cluster_id: report.cluster_id,
                id,
                seat: seat.clone(),
            },
        })
    }

    fn lost_majority(&self, cluster_id: u64) -> Option<LostMajority> {
        if self.reports_of(cluster_id).any(|report| report.leader != 0) {
            return None;
        }
        let newest = self.reports_of(cluster_id).max_by_key(|report| report.applied_index)?;
        let voters = newest.members.iter().filter(|member| !member.is_learner);
        let (lost, kept): (Vec<&Member>, Vec<&Member>) = voters.partition(|voter| self.is_lost(cluster_id, voter));
        if lost.is_empty() || kept.len() >= quorum(lost.len() + kept.len()) {
            return None;
        }
        let is_kept = |report: &MemberReport| kept.iter().any(|voter| voter.id == report.id);
        let survivors = self
            .reports()
            .filter(|(_, report)| report.has_data && !report.has_lost_log && is_kept(report));
        let best = survivors.max_by_key(|(_, report)| (report.last_term, report.last_index));
        let responds = |voter: &Member| {
            self.0
                .iter()
                .any(|(seat, response)| response.is_ok() && seat.shares_url(&voter.peer_urls))
        };
        let silent = sorted_names(kept.iter().copied().filter(|voter| !responds(voter)));
        Some(LostMajority {
            lost: sorted_names(lost.into_iter()),
            survivor: best.filter(|_| silent.is_empty()).map(|(seat, _)| seat.name.clone()),
            silent,
        })
    }

    /// Whether another process responds in the seat of `voter`.
    fn is_lost(&self, cluster_id: u64, voter: &Member) -> bool {
        let mut in_seat = self.0.iter().filter(|(seat, _)| seat.shares_url(&voter.peer_urls));
        in_seat.any(|(_, response)| match response {
            Ok(Presence::Candidate(candidate)) => candidate.id != voter.id,
            Ok(Presence::Member(report)) => (report.cluster_id, report.id) != (cluster_id, voter.id),
            Ok(Presence::Removed) => true,
            Err(_) => is_injected!(CountsSilentAsLost),
        })
    }
}

fn sorted_names<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<String> {
    let mut names = Vec::from_iter(members.map(|member| member.name.clone()));
    names.sort();
    names
}
