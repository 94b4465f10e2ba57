//! Repair: a member replaces its corrupt files from its own memory or from its peers, while the cluster serves on.
//!
//! # Problem
//!
//! A disk can return wrong bytes, fail a read, or lose writes. A member with such a disk must neither spread the damage
//! nor stop the cluster. Starting again with empty files is not safe: the member would forget its votes and the entries
//! that it has acknowledged, and a committed entry could be lost. Data can also differ between members although every
//! checksum is valid, so a peer is not a good source merely because it responds.
//!
//! # Invariants
//!
//! * A snapshot that repairs a member is newer than every state that the process has served, and the member keeps the
//!   log after that snapshot. A state is emptied only across a restart of the process (safety rule 39).
//! * A member that may have lost entries or votes of term *T* records *T* before it replaces its WAL. The member then
//!   ignores leaders up to *T*, and does not vote until it has a durable entry of a later term (rule 41).
//! * The scrubber reports only bytes that were in use during two failed reads (rule 42).
//! * A WAL segment is retired or recycled only when both meta pages contain its entries (rules 43 and 44).
//! * The source of a repair has the hash of a quorum. If no source is confirmed and no difference is known, any peer
//!   will do. A difference alone raises a warning and replaces no store (rule 53). Only the check at startup,
//!   `api::repair::initial_check`, reports different hashes as damage.
//! * A replaced file is set aside for the operator, and `--self-repair-limit` bounds the repairs in a day.
//!
//! # Phases
//!
//! The remedy depends on what is damaged, and on when the damage is found.
//!
//! **A running member finds a corrupt page.** The reports of apply, checkpoints, compactions, the scrubber and the
//! serve cores all end in [`Repairer::on_damage`]. The repair then advances once per raft tick:
//!
//! 1. *Handing over.* The member still serves, and waits for a leader other than itself. A corrupt leader that finds no
//!    successor goes on after two election timeouts.
//! 2. *Draining.* The member is not ready any more. Pending proposals get up to an election timeout to complete.
//! 3. *Waiting.* Apply has stopped, but raft still votes and stores entries. The members' hashes are compared.
//! 4. *Fetching.* The transport fetches a snapshot, whose installation (`snapshots`) ends the repair. A failed fetch
//!    returns to phase 3.
//! 5. *Silent.* If no peer has a native snapshot and the others can spare this member, the member responds to nothing
//!    and asks for a leader of a later term. Once that leader exists, the process restarts with empty files.
//!
//! The member *gives up* after three hopeless attempts. An attempt is hopeless if the peers that respond are all
//! corrupt, if phase 5 is needed but the others cannot spare this member, or if a sole voter's fetch fails. Other
//! failures are retried without end, as when all peers are down or no quorum confirms a source. A member that gives up
//! raises CORRUPT, resumes apply on the corrupt file, and begins no other repair of that file while its alarm is
//! raised. A member without a state never gives up.
//!
//! The only member of a cluster, or one whose repair is turned off, raises CORRUPT at once. A sector that was only
//! unreadable never raises the alarm. A corrupt page makes a running member exit only if an entry cannot be applied
//! without that page, and no repair is possible.
//!
//! **Startup fails on a corrupt file.** `boot::repair` chooses a plan from the error and changes the data directory,
//! and startup runs again. A member without a usable page file then begins at phase 3.
//!
//! **The leader's heartbeats show that the log has lost entries.** The process restarts, records the lost term, and
//! gets the entries again from a leader of a later term. A member that cannot recover in this way exits (rule 23).
//!
//! **A running member finds a corrupt WAL segment, meta page or free list.** The contents are still in memory, so
//! checkpoints replace the corrupt bytes without a peer and without a pause.
//!
//! **A delta entry does not fit this member's value.** Apply pauses, and continues with a peer's value. If a confirmed
//! peer has applied the entry and no longer has that value, the member is repaired as for a corrupt page.
//!
//! # When a repair is allowed
//!
//! Whenever a log core starts, `server::repairs` turns `--self-repair-limit` into a `RepairAllowance`, which has the
//! earliest time of the next repair. `SelfRepair::is_allowed` checks that time for a running member, and
//! `server::log_thread` checks it for a failed startup. Before that time:
//!
//! * A member with a corrupt page still hands over and drains, and then waits out of service in phase 3. A sole voter
//!   raises CORRUPT instead, and an unreadable sector begins no repair.
//! * A failed startup is final, unless its plan is `RepairPlan::SkipRetainedEntries`.
//! * A member whose log has lost entries exits.
//!
//! Scrubbing, rewrites from memory and the requests for a peer's value do not depend on the allowance.
//!
//! # Files
//!
//! * This file has [`Repairer`], which gives the parts their facts and carries out their actions. `health` owns it.
//! * `self_repair` decides when a repair begins, advances and ends. `phases` has the legal steps and their states.
//! * `corruption` proposes the CORRUPT alarm, and times the exit of a member whose apply is halted.
//! * `divergence` judges the members' hashes. `comparisons` requests those hashes and the values for delta entries.
//! * `boot::repair` has the plans of a failed startup, and `options` what the next startup must know of them.
//! * `log_loss` detects lost entries, `lost_term` records their term, and `new_term` asks for a new leader.
//! * `scrub` verifies the files step by step. `rewrite` replaces bytes from memory; `storage` owns it.
//!
//! The log core has no sockets and never blocks, so other layers do the I/O. `api::repair` schedules the scrubber's
//! passes, makes their reads and computes hashes, all on the serve cores. `peers::repair` fetches snapshots and values,
//! and classifies a failed fetch as a [`RepairFailure`]. `server::log_thread` repeats a startup, and `server::repairs`
//! counts the repairs. `consensus::node::lost_log` keeps raft out of elections.
//!
//! # Tests
//!
//! In `log_core`, `core/tests/scrub.rs` and `core/tests/cluster/{log_loss,rewrite}.rs` run log cores on simulated
//! disks. The simulation damages files in `tests/sim/src/cluster/world/{corruption,divergence,rewrites}.rs`, and
//! `tests/sim/scripted/cluster.rs` checks that the injected bugs are caught. `tests/blackbox/cluster/repair` and
//! `tests/blackbox/cluster/divergence.rs` repair real processes, and `tests/blackbox/member/scrub.rs` scrubs them. The
//! operator's page is docs/operating/repair.md.

mod comparisons;
mod corruption;
mod divergence;
pub(crate) mod log_loss;
pub mod lost_term;
mod new_term;
mod options;
pub(super) mod phases;
pub(super) mod rewrite;
pub mod scrub;
pub(super) mod self_repair;

pub use options::{LostState, RepairOptions};

use super::context::LogContext;
use super::fatal::FatalError;
use super::options::Options;
use crate::consensus::node::Node;
use crate::peer_protocol::messages::{RepairFailure, RepairRequest, TransportCommand, VersionQuery};
use bytes::Bytes;
use corruption::CorruptionAlarm;
use divergence::Divergence;
use ringd_disk::damage::Damage;
use ringd_disk::disk::DiskError;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state_table::{MemberState, MemberStates};
use self_repair::{RepairAction, RepairFacts, SelfRepair};
use std::time::Duration;

/// The running member's part in repair. It gives its parts their facts, and carries out their actions.
pub(super) struct Repairer {
    self_repair: SelfRepair,
    corruption: CorruptionAlarm,
    divergence: Divergence,
    /// The index of the delta entry for which apply needs a peer's value, and the request for that value.
    disputed: Option<(u64, VersionQuery)>,
}

/// A step of a repair to which the other groups must react.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairEvent {
    /// The member has begun to drain its calls, and is not ready any more.
    StoppedServing,
    /// Apply has stopped, so the requests that are still pending cannot complete here.
    StoppedApplying,
}

impl Repairer {
    pub(super) fn new(options: &Options, node: &Node) -> Repairer {
        Repairer {
            self_repair: SelfRepair::new(options.election_timeout, node.term()),
            corruption: CorruptionAlarm::new(options, node.id()),
            divergence: Divergence::new(node.id(), options.election_timeout),
            disputed: None,
        }
    }

    /// Takes over the knowledge that members differ, which a snapshot installation does not refute. The verdict on this
    /// member concerned the data that the snapshot has replaced.
    pub(super) fn inherit(&mut self, previous: Repairer) {
        self.divergence.is_raised |= previous.divergence.is_raised;
        self.divergence.recorded = previous.divergence.recorded;
        self.divergence.owes_comparison = previous.divergence.owes_comparison;
    }

    /// The states that damage, or its repair, puts the member in.
    pub(super) fn states(&self, cx: &LogContext) -> MemberStates {
        let is_halted = self.corruption.is_apply_halted() || self.disputed.is_some();
        (self.self_repair.states())
            .with_if(MemberState::Corrupt, self.corruption.is_corrupt(cx.state.alarms()))
            .with_if(MemberState::WithoutLog, cx.replica.node_ref().lost_term().is_some())
            .with_if(MemberState::Halted, is_halted)
            .with_if(MemberState::Diverged, self.divergence.is_outvoted())
    }

    /// Whether this member's page file is known to be corrupt.
    pub(super) fn is_corrupt(&self, cx: &LogContext) -> bool {
        self.states(cx).contains(MemberState::Corrupt)
    }

    /// Fails once a member whose apply is halted for good must exit.
    pub(super) fn check_halt(&mut self, now: Duration) -> Result<(), FatalError> {
        self.corruption.check(now)
    }

    pub(super) fn self_repair(&self) -> &SelfRepair {
        &self.self_repair
    }

    pub(super) fn self_repair_mut(&mut self) -> &mut SelfRepair {
        &mut self.self_repair
    }

    pub(super) fn corruption(&self) -> &CorruptionAlarm {
        &self.corruption
    }

    /// The request that raises CORRUPT, if it is due.
    pub(super) fn poll_alarm(&mut self, cx: &LogContext, now: Duration) -> Option<InternalRaftRequest> {
        let has_leader = cx.replica.node_ref().leader() != 0;
        self.corruption.poll(cx.state.alarms(), has_leader, now)
    }

    /// Handles damage to the page file. The reports of all readers, on every core, end here.
    pub(super) fn on_damage(&mut self, cx: &LogContext, damage: Damage, description: &str, now: Duration) {
        let node = cx.replica.node_ref();
        let alarms = cx.state.alarms();
        let has_alarm = self.corruption.is_corrupt(alarms);
        if self.self_repair.on_damage(damage, description, node, has_alarm, now) {
            self.corruption.report(description, alarms, now);
        }
    }

    /// Handles a failed read by a checkpoint or a compaction.
    pub(super) fn on_read_failed(&mut self, cx: &LogContext, error: &DiskError, now: Duration) {
        if self.self_repair.is_read_failure_damage(error, now) {
            self.on_damage(cx, Damage::Unreadable, &error.to_string(), now);
        }
    }

    /// Stops apply until a repair has ended. Without a repair the member exits, once it has had time to send its alarm
    /// to the other voters. The member cannot apply that alarm itself, because its entry follows the failed one.
    pub(super) fn halt_apply(&mut self, cx: &LogContext, error: FatalError, now: Duration) -> Result<(), FatalError> {
        let Some(error) = self.self_repair.on_apply_failed(error) else {
            return Ok(());
        };
        if cx.replica.node_ref().is_sole_voter() {
            return Err(error);
        }
        self.corruption.halt_apply(error, now);
        Ok(())
    }

    /// Advances the repair by one raft tick. `has_pending_proposals` is whether any can still complete.
    pub(super) fn poll(
        &mut self,
        cx: &mut LogContext,
        has_pending_proposals: bool,
        now: Duration,
    ) -> Option<RepairEvent> {
        let node = cx.replica.node_ref();
        self.self_repair.report_lost_entries(node, now);
        if !self.self_repair.is_running() || cx.is_replaying {
            return None;
        }
        let facts = RepairFacts {
            has_leader: node.leader() != 0,
            is_leader: node.is_leader(),
            is_sole_voter: node.is_sole_voter(),
            has_pending_proposals,
            has_hashes: self.divergence.is_current(now),
            last_index: node.last_index(),
            applied_index: cx.state.applied_index(),
        };
        let was_draining = self.states(cx).contains(MemberState::Draining);
        match self.self_repair.poll(facts, now) {
            Some(RepairAction::StopServing) => return Some(RepairEvent::StoppedServing),
            Some(action) => self.carry_out(cx, action, now),
            None => {}
        }
        (was_draining && self.states(cx).contains(MemberState::Repairing)).then_some(RepairEvent::StoppedApplying)
    }

    fn carry_out(&mut self, cx: &mut LogContext, action: RepairAction, now: Duration) {
        match action {
            // The member's readiness belongs to `Health`, which gets a `RepairEvent`.
            RepairAction::StopServing => {}
            RepairAction::Fetch { index_min } => {
                let node = cx.replica.node();
                if node.last_index() < index_min {
                    node.propose([Bytes::new()]);
                }
                self.divergence.record_transfer();
                cx.outgoing.push(TransportCommand::Repair(RepairRequest {
                    member_id: node.id(),
                    leader: node.leader(),
                    index_min,
                    sources: self.divergence.sources(),
                }));
            }
            RepairAction::Abandon { alarm, apply_error } => {
                if let Some(description) = alarm {
                    self.corruption.report(&description, cx.state.alarms(), now);
                }
                if let Some(error) = apply_error {
                    self.corruption.halt_apply(error, now);
                }
            }
        }
    }

    pub(super) fn on_fetch_failed(&mut self, cx: &mut LogContext, failure: &RepairFailure, now: Duration) {
        if let Some(action) = self.self_repair.on_fetch_failed(failure, cx.replica.node(), now) {
            self.carry_out(cx, action, now);
        }
    }
}
