//! Drives the repair of a corrupt page file, and the recovery of lost entries. See `docs/repair.md`.

use super::{FatalError, LogCore, Readiness};
use crate::limits::repair::{
    HANDOVER_ELECTIONS, LEADERLESS_ELECTIONS, LOST_ENTRIES_REPORT_INTERVAL, READ_ERROR_PERIOD,
};
use crate::log_core::fatal::RepairRestart;
use crate::log_core::options::Options;
use crate::log_core::replication::new_term::NewTermRequests;
use crate::log_core::storage::repair::{DISK_FAILING, Repair, RepairAllowance, RepairPhase};
use crate::peer_protocol::messages::{RepairFailure, SnapshotInstallDecision};
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use ringd_base::injected_bug::is_injected;
use ringd_base::io::corruption::Damage;
use ringd_base::io::disk::DiskError;
use ringd_state_machine::state_table::{MemberState, MemberStates, Operation};
use std::time::Duration;

/// This member's means of repair.
pub(super) struct SelfRepair {
    /// `None` if repair is turned off.
    allowance: Option<RepairAllowance>,
    election_timeout: Duration,
    /// The member's term at startup.
    startup_term: u64,
    running: Option<Repair>,
    new_term: NewTermRequests,
    restart: Option<RepairRestart>,
    /// When to log next that a member with lost entries has no leader.
    report_at: Duration,
    read_failed_at: Option<Duration>,
}

impl SelfRepair {
    pub fn new(options: &Options, startup_term: u64) -> SelfRepair {
        SelfRepair {
            allowance: None,
            election_timeout: options.election_timeout,
            startup_term,
            running: None,
            new_term: NewTermRequests::new(options.election_timeout),
            restart: None,
            report_at: LOST_ENTRIES_REPORT_INTERVAL,
            read_failed_at: None,
        }
    }

    pub fn count(&self) -> u64 {
        self.allowance.map_or(0, |allowance| allowance.count)
    }

    fn is_allowed(&self, now: Duration) -> bool {
        self.allowance.is_some_and(|allowance| allowance.next_at <= now)
    }

    pub fn states(&self) -> MemberStates {
        self.running.as_ref().map_or(MemberStates::NONE, Repair::states)
    }

    /// Halts apply until the repair has ended. Returns the error if there is no repair.
    pub fn on_apply_failed(&mut self, error: FatalError) -> Option<FatalError> {
        let Some(repair) = &mut self.running else {
            return Some(error);
        };
        repair.apply_error = Some(error);
        None
    }
}

impl LogCore {
    /// Turns repair on.
    pub(in crate::log_core) fn allow_repair(&mut self, allowance: Option<RepairAllowance>) {
        self.repair.allowance = allowance;
    }

    /// Begins the repair of a member that has started without a state. Its WAL has the entries after `index`.
    pub(in crate::log_core) fn repair_lost_state(&mut self, cause: String, index: u64, voters: Vec<u64>) {
        let mut repair = Repair::new(Damage::Corrupt, cause, RepairPhase::Waiting { until: Duration::MAX });
        (repair.index_min, repair.lost_voters) = (index, Some(voters));
        self.repair.running = Some(repair);
    }

    /// Whether this member's page file is corrupt, and is to be replaced by a peer's.
    pub fn is_repairing(&self) -> bool {
        self.repair.running.is_some()
    }

    /// Handles damage to the page file. The reports of all readers, on every core, end here.
    pub(super) fn on_damage(&mut self, damage: Damage, description: &str, now: Duration) {
        if let Some(repair) = &mut self.repair.running {
            // A later finding may be graver.
            if repair.damage == Damage::Unreadable || damage == Damage::Diverged {
                repair.damage = damage;
            }
            return;
        }
        let (node, alarms) = (self.replica.node_ref(), self.state.alarms());
        let is_allowed = self.repair.is_allowed(now);
        // Other voters carry on while this one waits for its next repair; a sole voter would stop the cluster.
        let may_wait = self.repair.allowance.is_some() && !node.is_sole_voter() && damage != Damage::Unreadable;
        if node.is_only_member() || !is_allowed && !may_wait || self.corruption.is_corrupt(alarms) {
            if damage != Damage::Unreadable {
                self.corruption.report(description, alarms, now);
            }
            return;
        }
        match is_allowed {
            true => tracing::error!("{description}; repairing this member from a peer"),
            false => tracing::error!("{description}; {DISK_FAILING}"),
        }
        let phase = RepairPhase::HandingOver { since: now };
        self.repair.running = Some(Repair::new(damage, description.to_string(), phase));
    }

    /// Handles a failed read by a checkpoint or a compaction. They retry, so only a second failure begins a repair.
    pub(super) fn on_read_failed(&mut self, error: &DiskError, now: Duration) {
        let is_recent = |earlier: Duration| now < earlier + READ_ERROR_PERIOD;
        if error.is_medium_error() && self.repair.read_failed_at.replace(now).is_some_and(is_recent) {
            self.on_damage(Damage::Unreadable, &error.to_string(), now);
        }
    }

    /// Whether this member's page file is known to be corrupt.
    pub(super) fn is_corrupt(&self) -> bool {
        self.states().contains(MemberState::Corrupt)
    }

    /// The reason why a repair keeps this member from being ready.
    pub(super) fn repair_status(&self, now: Duration) -> Option<String> {
        match &self.repair.running {
            Some(repair) if self.repair.is_allowed(now) => Some(format!("repairing from a peer: {}", repair.cause)),
            Some(repair) => Some(format!("{DISK_FAILING}: {}", repair.cause)),
            None => (self.replica.node_ref().lost_term()).map(|_| "recovering lost WAL entries from a leader".into()),
        }
    }

    /// Fails if the process must restart for a repair, or has lost entries and cannot recover them.
    pub(super) fn check_repair(&mut self, now: Duration) -> Result<(), FatalError> {
        if let Some(restart) = self.repair.restart {
            return Err(FatalError::Restart(restart));
        }
        let Err(loss) = self.incoming.check() else {
            return Ok(());
        };
        // A member that has lost its term too cannot know in which terms it has voted.
        let node = self.replica.node_ref();
        if !self.repair.is_allowed(now) || loss.term > self.repair.startup_term || !self.can_be_spared() {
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
    fn known_voters(&self) -> &[u64] {
        let lost = self
            .repair
            .running
            .as_ref()
            .and_then(|repair| repair.lost_voters.as_ref());
        lost.unwrap_or(&self.replica.node_ref().conf_state().voters)
    }

    /// Whether the other members can elect a leader without this one.
    fn can_be_spared(&self) -> bool {
        crate::consensus::node::has_quorum_without(self.known_voters(), self.member_id())
    }

    /// Advances the repair. Called once per tick.
    pub(super) fn poll_repair(&mut self, now: Duration) {
        self.report_lost_entries(now);
        let (timeout, pending) = (self.repair.election_timeout, self.pending());
        let allowed_at = self
            .repair
            .allowance
            .map_or(Duration::MAX, |allowance| allowance.next_at);
        let Some(repair) = self.repair.running.as_mut().filter(|_| !self.checkpoints.is_replaying) else {
            return;
        };
        let node = self.replica.node();
        match repair.phase {
            RepairPhase::HandingOver { since } => {
                let has_waited = now >= since + HANDOVER_ELECTIONS * timeout || node.is_sole_voter();
                if node.leader() != 0 && (!node.is_leader() || has_waited) {
                    repair.phase = RepairPhase::Draining { since: now };
                    if self.readiness == Readiness::Serving {
                        self.readiness = Readiness::CatchingUp;
                    }
                }
            }
            RepairPhase::Draining { since } if pending == 0 || now >= since + timeout => {
                // Serve cores tell the views of two stores apart by their applied index (safety rule 39).
                let is_any = is_injected!(TakesOlderSnapshot);
                repair.index_min = match repair.damage {
                    _ if is_any => 0,
                    // Only this member has the bases of its delta entries, until the source has applied them (rule 53).
                    Damage::Diverged => node.last_index() + 1,
                    Damage::Corrupt | Damage::Unreadable => self.state.applied_index() + 1,
                };
                repair.phase = RepairPhase::Waiting { until: now };
            }
            // Without a state the member knows no peer until one has contacted it.
            RepairPhase::Waiting { until: Duration::MAX } => {
                let until = if node.leader() == 0 { now + timeout } else { now };
                repair.phase = RepairPhase::Waiting { until };
            }
            RepairPhase::Waiting { until } if now >= until.max(allowed_at) => {
                if node.last_index() < repair.index_min {
                    node.propose([Bytes::new()]);
                }
                repair.phase = RepairPhase::Fetching;
                self.outgoing
                    .fetch_for_repair(node.id(), node.leader(), repair.index_min);
            }
            RepairPhase::Silent { leader_heard_at } if now >= leader_heard_at + LEADERLESS_ELECTIONS * timeout => {
                self.retry_repair("the other members have no quorum without this one", true, now);
            }
            _ => {}
        }
    }

    fn report_lost_entries(&mut self, now: Duration) {
        let node = self.replica.node_ref();
        if node.lost_term().is_some() && node.leader() == 0 && now >= self.repair.report_at {
            self.repair.report_at = now + LOST_ENTRIES_REPORT_INTERVAL;
            tracing::error!(
                "this member has lost WAL entries, and needs a quorum of the others to elect a leader; start them, \
                 or see \"A majority is corrupt\" in docs/repair.md"
            );
        }
    }

    /// Handles the transport's report that it has fetched no snapshot.
    pub(super) fn on_repair_failed(&mut self, failure: &RepairFailure, now: Duration) {
        let (is_sole_voter, can_be_spared) = (self.replica.node_ref().is_sole_voter(), self.can_be_spared());
        let Some(repair) = (self.repair.running.as_mut()).filter(|repair| repair.phase == RepairPhase::Fetching) else {
            return;
        };
        match failure {
            RepairFailure::NeedsBbolt(reason) if can_be_spared => {
                tracing::warn!(
                    reason,
                    "no peer has a native snapshot; preparing to catch up like a new member"
                );
                repair.phase = RepairPhase::Silent { leader_heard_at: now };
            }
            RepairFailure::NeedsBbolt(reason) | RepairFailure::NoHealthyPeer(reason) => {
                self.retry_repair(reason, true, now)
            }
            RepairFailure::Other(reason) => self.retry_repair(reason, is_sole_voter, now),
        }
    }

    fn retry_repair(&mut self, reason: &str, is_hopeless: bool, now: Duration) {
        let timeout = self.repair.election_timeout;
        tracing::warn!(error = reason, "failed to repair this member from a peer");
        let abandoned = (self.repair.running).take_if(|repair| !repair.retry(is_hopeless, timeout, now));
        if let Some(repair) = abandoned {
            let description = format!("{}; no peer can repair it", repair.cause);
            match repair.damage {
                Damage::Unreadable => tracing::error!("{description}"),
                Damage::Corrupt | Damage::Diverged => self.corruption.report(&description, self.state.alarms(), now),
            }
            if let Some(error) = repair.apply_error {
                self.corruption.halt_apply(error, now);
            }
        }
    }

    /// Whether a snapshot that contains the entries up to `index` repairs this member.
    pub(super) fn is_repaired_by(&self, index: u64) -> bool {
        let is_awaited =
            |repair: &Repair| repair.states().contains(MemberState::Repairing) && index >= repair.index_min;
        self.repair.running.as_ref().is_some_and(is_awaited)
    }

    /// Decides on the snapshot that the transport has fetched for the repair. Any member's checkpoint is committed.
    pub(super) fn on_repair_fetched(&mut self, index: u64) {
        if self.snapshot_install.is_in_progress() || !self.is_repaired_by(index) {
            return (self.outgoing).reply_to_snapshot(Err("the repair does not need this snapshot".to_string()));
        }
        self.snapshot_install.begin(index);
        self.outgoing.reply_to_snapshot(Ok(SnapshotInstallDecision::Install));
    }

    /// Whether raft must not see a message, because this member has lost entries or is about to give them up (safety
    /// rule 41).
    pub(super) fn withholds(&mut self, message: &Message, now: Duration) -> bool {
        use MessageType::*;
        let states = self.states();
        if states.allows(Operation::Vote) {
            return false;
        }
        let (node, is_silent) = (self.replica.node_ref(), states.contains(MemberState::Silent));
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
        if message.msg_type() != MsgHeartbeat || self.state.members().is_removed(message.from) {
            return true;
        }
        if let Some(repair) = self.repair.running.as_mut().filter(|_| is_silent) {
            repair.phase = RepairPhase::Silent { leader_heard_at: now };
        }
        if is_later {
            self.repair.restart = Some(RepairRestart::DiscardsEverything { term });
        } else {
            let (voters, node) = (self.known_voters().to_vec(), self.replica.node());
            (self.repair.new_term).on_message(message, &voters, &self.connected, node, now);
        }
        true
    }
}
