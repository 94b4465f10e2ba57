//! The phases in which a member replaces its corrupt page file by a peer's, and the legal steps between them.

use crate::fatal::FatalError;
use crate::limits::repair::RETRY_ELECTIONS_MAX;
use ringd_disk::damage::Damage;
use ringd_state_machine::state_table::{MemberState, MemberStates};
use std::time::Duration;

/// How often a member must find that it has no healthy peer before it raises CORRUPT.
const HOPELESS_ATTEMPTS: u32 = 3;

/// Why a member that has reached `--self-repair-limit` is not repaired.
pub(crate) const DISK_FAILING: &str = "this member has been repaired as often in a day as \
    --self-repair-limit allows, so its disk is probably failing; replace the disk or the member";

/// The repairs that a member has had, and when it may have another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairAllowance {
    /// The repairs of this data directory so far.
    pub count: u64,
    /// The earliest time for the next one, on the log core's clock.
    pub next_at: Duration,
}

/// A step of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepairPhase {
    /// The member still serves. It waits for a leader other than itself.
    HandingOver { since: Duration },
    /// New calls wait, and those in flight finish.
    Draining { since: Duration },
    /// Apply has stopped, here and in the phases below. The next fetch begins at this time.
    Waiting { until: Duration },
    /// The transport is fetching a snapshot from a peer.
    Fetching,
    /// No peer has a native snapshot, and a leader sends its own snapshot only to a member that lacks entries. The
    /// member responds to nothing, and waits for a leader of a later term before it discards its files.
    Silent { leader_heard_at: Duration },
}

/// A repair in progress.
pub(crate) struct Repair {
    /// The first corruption that was found.
    pub cause: String,
    pub damage: Damage,
    phase: RepairPhase,
    /// The entry that the snapshot must contain.
    pub index_min: u64,
    /// The voters of the last checkpoint, if the member has started without a state.
    pub lost_voters: Option<Vec<u64>>,
    /// Why apply cannot resume if the repair is abandoned.
    pub apply_error: Option<FatalError>,
    /// The failed attempts so far, which lengthen the pause before the next.
    failures: u32,
    /// Those of the failed attempts that found no peer able to help.
    hopeless: u32,
}

impl Repair {
    pub(super) fn new(damage: Damage, cause: String, phase: RepairPhase) -> Repair {
        Repair {
            cause,
            damage,
            phase,
            index_min: 0,
            lost_voters: None,
            apply_error: None,
            failures: 0,
            hopeless: 0,
        }
    }

    pub(super) fn phase(&self) -> RepairPhase {
        self.phase
    }

    /// Moves on to `next`. Once apply has stopped, no phase lets it resume (safety rule 39). Apply resumes on the old
    /// page file only if the repair is abandoned.
    pub(super) fn enter(&mut self, next: RepairPhase) {
        use RepairPhase::*;
        let is_legal = match self.phase {
            HandingOver { .. } => matches!(next, Draining { .. }),
            Draining { .. } => matches!(next, Waiting { .. }),
            Waiting { .. } => matches!(next, Waiting { .. } | Fetching),
            Fetching | Silent { .. } => matches!(next, Waiting { .. } | Silent { .. }),
        };
        assert!(
            is_legal,
            "safety rule 39: a repair went from {:?} to {next:?}",
            self.phase
        );
        self.phase = next;
    }

    /// The states that this repair puts the member in.
    pub(super) fn states(&self) -> MemberStates {
        use MemberState::*;
        let states = MemberStates::from(Corrupt)
            .with_if(Diverged, self.damage == Damage::Diverged)
            .with_if(WithoutPageFile, self.lost_voters.is_some())
            .with_if(Halted, self.apply_error.is_some());
        match self.phase {
            RepairPhase::HandingOver { .. } => states,
            RepairPhase::Draining { .. } => states.with(Draining),
            RepairPhase::Waiting { .. } | RepairPhase::Fetching => states.with(Repairing),
            RepairPhase::Silent { .. } => states.with(Repairing).with(Silent),
        }
    }

    /// Schedules the next fetch. Returns false if the repair is to be abandoned. A member that has started without
    /// a state never abandons its repair, since it has nothing to return to.
    pub(super) fn retry(&mut self, is_hopeless: bool, election_timeout: Duration, now: Duration) -> bool {
        let elections = 2u32.saturating_pow(self.failures).min(RETRY_ELECTIONS_MAX);
        self.failures += 1;
        self.hopeless += u32::from(is_hopeless);
        let until = now + elections * election_timeout;
        self.enter(RepairPhase::Waiting { until });
        self.hopeless < HOPELESS_ATTEMPTS || self.lost_voters.is_some()
    }
}
