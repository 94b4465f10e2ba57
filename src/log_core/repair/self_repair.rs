//! Decides on the repair of a corrupt page file, and the recovery of lost entries. See `docs/operating/repair.md`.

use super::new_term::NewTermRequests;
use crate::consensus::node::{Node, has_quorum_without};
use crate::fatal::{FatalError, RaftLogLossError, RepairRestart};
use crate::limits::repair::{LEADERLESS_ELECTIONS, LOST_ENTRIES_REPORT_INTERVAL};
use crate::peer_protocol::messages::RepairFailure;
use crate::repair::phases::{DISK_FAILING, Repair, RepairAllowance, RepairPhase};
use crate::replication::connectivity::ConnectedPeers;
use raft::eraftpb::{Message, MessageType};
use ringd_disk::damage::Damage;
use ringd_disk::disk::DiskError;
use ringd_injected_bugs::is_injected;
use ringd_state_machine::state::members::Members;
use ringd_state_machine::state_table::{MemberState, MemberStates, Operation};
use std::time::Duration;

/// How long a corrupt leader tries to hand over before it fetches a snapshot anyway.
const HANDOVER_ELECTIONS: u32 = 2;
/// Two failed reads of the log core within this time begin a repair. The pauses between its retries are shorter.
const READ_ERROR_PERIOD: Duration = Duration::from_secs(60);

/// What a repair needs to know about its member to advance.
#[derive(Clone, Copy, Default)]
pub(crate) struct RepairFacts {
    pub has_leader: bool,
    pub is_leader: bool,
    pub is_sole_voter: bool,
    /// Whether proposals are pending that can still complete.
    pub has_pending_proposals: bool,
    /// Whether the members' hashes are current, by which the source is chosen.
    pub has_hashes: bool,
    pub last_index: u64,
    pub applied_index: u64,
}

/// What the log core must do for a repair.
#[derive(Debug)]
pub(crate) enum RepairAction {
    /// Stop being ready, so that new calls wait.
    StopServing,
    /// Fetch a snapshot that contains this entry.
    Fetch { index_min: u64 },
    /// No peer can repair the member: raise CORRUPT with the description `alarm`, and halt apply if it has failed.
    Abandon {
        alarm: Option<String>,
        apply_error: Option<FatalError>,
    },
}

/// Decides when a repair begins, advances and ends.
pub(crate) struct SelfRepair {
    /// `None` if repair is turned off.
    pub allowance: Option<RepairAllowance>,
    election_timeout: Duration,
    /// The member's term at startup.
    startup_term: u64,
    running: Option<Repair>,
    new_term: NewTermRequests,
    /// Set once the repair must continue in a new process.
    restart: Option<RepairRestart>,
    /// When to log next that a member with lost entries has no leader.
    report_at: Duration,
    /// When a read of a checkpoint or a compaction last failed with an error of the medium.
    read_failed_at: Option<Duration>,
}

impl SelfRepair {
    pub(super) fn new(election_timeout: Duration, startup_term: u64) -> SelfRepair {
        SelfRepair {
            allowance: None,
            election_timeout,
            startup_term,
            running: None,
            new_term: NewTermRequests::new(election_timeout),
            restart: None,
            report_at: LOST_ENTRIES_REPORT_INTERVAL,
            read_failed_at: None,
        }
    }

    /// The repairs of this data directory so far.
    pub(crate) fn count(&self) -> u64 {
        self.allowance.map_or(0, |allowance| allowance.count)
    }

    fn is_allowed(&self, now: Duration) -> bool {
        self.allowance.is_some_and(|allowance| allowance.next_at <= now)
    }

    pub(crate) fn states(&self) -> MemberStates {
        self.running.as_ref().map_or(MemberStates::NONE, Repair::states)
    }

    /// Halts apply until the repair has ended. Returns the error if there is no repair.
    pub(super) fn on_apply_failed(&mut self, error: FatalError) -> Option<FatalError> {
        let Some(repair) = &mut self.running else {
            return Some(error);
        };
        repair.apply_error = Some(error);
        None
    }

    /// Begins the repair of a member that has started without a state. Its WAL has the entries after `index`.
    pub(crate) fn begin_without_state(&mut self, cause: String, index: u64, voters: Vec<u64>) {
        assert!(self.running.is_none(), "only startup can lack a state");
        let mut repair = Repair::new(Damage::Corrupt, cause, RepairPhase::Waiting { until: Duration::MAX });
        (repair.index_min, repair.lost_voters) = (index, Some(voters));
        self.running = Some(repair);
    }

    /// Whether this member's page file is corrupt, and is to be replaced by a peer's.
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Begins a repair of the damage if that is possible. Returns whether CORRUPT must be raised instead.
    pub(super) fn on_damage(
        &mut self,
        damage: Damage,
        description: &str,
        node: &Node,
        has_alarm: bool,
        now: Duration,
    ) -> bool {
        if let Some(repair) = &mut self.running {
            // Keep the gravest kind of damage: divergence, then corruption, then an unreadable sector.
            if repair.damage == Damage::Unreadable || damage == Damage::Diverged {
                repair.damage = damage;
            }
            return false;
        }
        let is_allowed = self.is_allowed(now);
        // Other voters carry on while this one waits for its next repair; a sole voter would stop the cluster.
        let may_wait = self.allowance.is_some() && !node.is_sole_voter() && damage != Damage::Unreadable;
        if node.is_only_member() || !is_allowed && !may_wait || has_alarm {
            return damage != Damage::Unreadable;
        }
        if is_allowed {
            tracing::error!("{description}; repairing this member from a peer");
        } else {
            tracing::error!("{description}; {DISK_FAILING}");
        }
        let phase = RepairPhase::HandingOver { since: now };
        self.running = Some(Repair::new(damage, description.to_string(), phase));
        false
    }

    /// Records a failed read by a checkpoint or a compaction. They retry, so only a second failure counts as damage.
    pub(super) fn is_read_failure_damage(&mut self, error: &DiskError, now: Duration) -> bool {
        let is_recent = |earlier: Duration| now < earlier + READ_ERROR_PERIOD;
        error.is_medium_error() && self.read_failed_at.replace(now).is_some_and(is_recent)
    }

    /// The reason why a repair keeps this member from being ready.
    pub(crate) fn status(&self, node: &Node, now: Duration) -> Option<String> {
        match &self.running {
            Some(repair) if self.is_allowed(now) => Some(format!("repairing from a peer: {}", repair.cause)),
            Some(repair) => Some(format!("{DISK_FAILING}: {}", repair.cause)),
            None => node
                .lost_term()
                .map(|_| "recovering lost WAL entries from a leader".into()),
        }
    }

    /// Fails if the process must restart for a repair, or has lost entries and cannot recover them.
    pub(crate) fn check(
        &self,
        log: Result<(), RaftLogLossError>,
        node: &Node,
        now: Duration,
    ) -> Result<(), FatalError> {
        if let Some(restart) = self.restart {
            return Err(FatalError::Restart(restart));
        }
        let Err(loss) = log else {
            return Ok(());
        };
        // A member that has lost its term too cannot know in which terms it has voted.
        if !self.is_allowed(now) || loss.term > self.startup_term || !self.can_be_spared(node) {
            return Err(loss.into());
        }
        tracing::error!(
            "last-index" = loss.last,
            "acknowledged-index" = loss.index,
            "this member's log has lost entries that it had acknowledged; recovering them from a new leader"
        );
        Err(FatalError::Restart(RepairRestart::LostEntries { term: node.term() }))
    }

    /// The voters, as far as this member knows.
    pub(super) fn known_voters<'a>(&'a self, node: &'a Node) -> &'a [u64] {
        let lost = self.running.as_ref().and_then(|repair| repair.lost_voters.as_ref());
        lost.unwrap_or(&node.conf_state().voters)
    }

    /// Whether the other members can elect a leader without this one.
    fn can_be_spared(&self, node: &Node) -> bool {
        has_quorum_without(self.known_voters(node), node.id())
    }

    /// Whether the repair waits only for the members' hashes.
    pub(super) fn is_fetch_due(&self, now: Duration) -> bool {
        let phase = self.running.as_ref().map(Repair::phase);
        matches!(phase, Some(RepairPhase::Waiting { until }) if now >= until) && self.is_allowed(now)
    }

    /// Advances the repair. Called once per tick.
    pub(super) fn poll(&mut self, facts: RepairFacts, now: Duration) -> Option<RepairAction> {
        let may_fetch = self.is_fetch_due(now) && facts.has_hashes;
        let repair = self.running.as_mut()?;
        let timeout = self.election_timeout;
        match repair.phase() {
            RepairPhase::HandingOver { since } => {
                let has_waited = now >= since + HANDOVER_ELECTIONS * timeout || facts.is_sole_voter;
                if facts.has_leader && (!facts.is_leader || has_waited) {
                    repair.enter(RepairPhase::Draining { since: now });
                    return Some(RepairAction::StopServing);
                }
            }
            RepairPhase::Draining { since } if !facts.has_pending_proposals || now >= since + timeout => {
                // Serve cores tell the views of two stores apart by their applied index (safety rule 39).
                let is_any = is_injected!(TakesOlderSnapshot);
                repair.index_min = match repair.damage {
                    _ if is_any => 0,
                    // Only this member has the bases of its delta entries, until the source has applied them (rule 53).
                    Damage::Diverged => facts.last_index + 1,
                    Damage::Corrupt | Damage::Unreadable => facts.applied_index + 1,
                };
                repair.enter(RepairPhase::Waiting { until: now });
            }
            // A member that has started without a state knows no peer until one contacts it, so it waits for that.
            RepairPhase::Waiting { until: Duration::MAX } => {
                let until = if facts.has_leader { now } else { now + timeout };
                repair.enter(RepairPhase::Waiting { until });
            }
            RepairPhase::Waiting { .. } if may_fetch => {
                repair.enter(RepairPhase::Fetching);
                let index_min = repair.index_min;
                assert!(
                    index_min > facts.applied_index || is_injected!(TakesOlderSnapshot),
                    "safety rule 39: the snapshot must be newer than every state that this process has served"
                );
                return Some(RepairAction::Fetch { index_min });
            }
            RepairPhase::Silent { leader_heard_at } if now >= leader_heard_at + LEADERLESS_ELECTIONS * timeout => {
                return self.retry("the other members have no quorum without this one", true, now);
            }
            _ => {}
        }
        None
    }

    /// Logs periodically that a member with lost entries has no leader.
    pub(super) fn report_lost_entries(&mut self, node: &Node, now: Duration) {
        if node.lost_term().is_some() && node.leader() == 0 && now >= self.report_at {
            self.report_at = now + LOST_ENTRIES_REPORT_INTERVAL;
            tracing::error!(
                "this member has lost WAL entries, and needs a quorum of the others to elect a leader; start them, \
                 or see docs/runbooks/salvage.md"
            );
        }
    }

    /// Handles the transport's report that it has fetched no snapshot.
    pub(super) fn on_fetch_failed(
        &mut self,
        failure: &RepairFailure,
        node: &Node,
        now: Duration,
    ) -> Option<RepairAction> {
        let can_be_spared = self.can_be_spared(node);
        let repair = (self.running.as_mut()).filter(|repair| repair.phase() == RepairPhase::Fetching)?;
        match failure {
            RepairFailure::NeedsBbolt(reason) if can_be_spared => {
                tracing::warn!(
                    reason,
                    "no peer has a native snapshot; preparing to catch up like a new member"
                );
                repair.enter(RepairPhase::Silent { leader_heard_at: now });
                None
            }
            RepairFailure::NeedsBbolt(reason) | RepairFailure::NoHealthyPeer(reason) => self.retry(reason, true, now),
            RepairFailure::Other(reason) => self.retry(reason, node.is_sole_voter(), now),
        }
    }

    fn retry(&mut self, reason: &str, is_hopeless: bool, now: Duration) -> Option<RepairAction> {
        tracing::warn!(error = reason, "failed to repair this member from a peer");
        let repair = (self.running).take_if(|repair| !repair.retry(is_hopeless, self.election_timeout, now))?;
        assert!(
            repair.lost_voters.is_none(),
            "safety rule 39: a member must not serve its empty state"
        );
        let description = format!("{}; no peer can repair it", repair.cause);
        if repair.damage == Damage::Unreadable {
            tracing::error!("{description}");
        }
        Some(RepairAction::Abandon {
            alarm: (repair.damage != Damage::Unreadable).then_some(description),
            apply_error: repair.apply_error,
        })
    }

    /// Whether a snapshot that contains the entries up to `index` repairs this member.
    pub(crate) fn is_repaired_by(&self, index: u64) -> bool {
        let is_awaited =
            |repair: &Repair| repair.states().contains(MemberState::Repairing) && index >= repair.index_min;
        self.running.as_ref().is_some_and(is_awaited)
    }

    /// Whether raft must not see a message, because this member has lost entries or is about to give them up (safety
    /// rule 41).
    pub(crate) fn withholds(
        &mut self,
        message: &Message,
        states: MemberStates,
        node: &mut Node,
        members: &Members,
        connected: &ConnectedPeers,
        now: Duration,
    ) -> bool {
        use MessageType::*;
        if states.allows(Operation::Vote) {
            return false;
        }
        let is_silent = states.contains(MemberState::Silent);
        let own_term = is_silent.then(|| node.term());
        let Some(term) = own_term.max(node.lost_term()) else {
            return false;
        };
        if matches!(message.msg_type(), MsgRequestVote | MsgRequestPreVote) {
            return is_silent || !is_injected!(VotesWithLostLog);
        }
        let is_later = message.term > term || !is_silent && is_injected!(FollowsOldLeader);
        if is_later && !is_silent {
            return false;
        }
        if message.msg_type() != MsgHeartbeat || members.is_removed(message.from) {
            return true;
        }
        if let Some(repair) = self.running.as_mut().filter(|_| is_silent) {
            repair.enter(RepairPhase::Silent { leader_heard_at: now });
        }
        if is_later {
            assert!(
                is_silent,
                "safety rule 39: only a member that the others have done without is emptied"
            );
            self.restart = Some(RepairRestart::DiscardsEverything { term });
        } else {
            let voters = self.known_voters(node).to_vec();
            self.new_term.on_message(message, &voters, connected, node, now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_that_cannot_hand_over_or_drain_fetches_after_both_timeouts() {
        let mut repair = SelfRepair::new(Duration::from_secs(1), 1);
        let phase = RepairPhase::HandingOver { since: Duration::ZERO };
        repair.allowance = Some(RepairAllowance::default());
        repair.running = Some(Repair::new(Damage::Diverged, String::new(), phase));
        let facts = RepairFacts {
            has_leader: true,
            is_leader: true,
            has_pending_proposals: true,
            has_hashes: true,
            last_index: 9,
            ..RepairFacts::default()
        };
        let actions = [1, 2, 2, 3, 3].map(|seconds| repair.poll(facts, Duration::from_secs(seconds)));
        use RepairAction::{Fetch, StopServing};
        let is_expected = matches!(
            actions,
            [None, Some(StopServing), None, None, Some(Fetch { index_min: 10 })]
        );
        assert!(is_expected, "{actions:?}");
    }
}
