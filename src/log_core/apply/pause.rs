//! Decides whether the next committed entry waits for memory (safety rule 19).
//!
//! Apply can refuse nothing, and a member of another kind may have proposed the entry. So a member that cannot hold an
//! entry pauses before it. That keeps the member alive and voting, whereas a kill would recur at each restart. An entry
//! that adds no data waits only for a checkpoint that can succeed, since it may be what frees the disk or the index.

use crate::checkpoint::CheckpointScheduler;
use crate::consensus::node::Node;
use crate::space::{self, LimitScope};
use raft::eraftpb::{Entry, EntryType};
use ringd_flow::WriteCost;
use ringd_proto::delta::is_delta_entry;
use ringd_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::{State, cost};
use std::time::Duration;

/// A member whose peers have more memory applies no more puts once its index exceeds its share by 1/N.
const INDEX_PAUSE_MARGIN: usize = 8;
/// For how long the quorum must have needed a member before it applies beyond its memory. Just after startup it seems
/// to be needed, because no peer has connected yet.
const NEEDED_STABLE_TIME: Duration = Duration::from_secs(3);

/// The reason for which the next entry waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApplyPause {
    /// Too much awaits a checkpoint.
    Checkpoint,
    /// The entry would add data, and the changes that checkpoints fail to store have taken all the spare memory.
    Overrun,
    /// The entry would add to an index that is far beyond its share, and the other members can do without this one.
    Index,
    /// The entry's deletions would take more memory than the machine or the container has.
    Deletion,
}

impl ApplyPause {
    /// The cause and the remedy, for logs and probes.
    pub(crate) fn describe(self, checkpoints: &CheckpointScheduler) -> String {
        let pages = checkpoints.store().path().display();
        match (self, checkpoints.last_failure()) {
            (Self::Checkpoint | Self::Overrun, Some(failure)) => {
                format!("writes wait for a checkpoint, and the last attempt failed: {failure}")
            }
            (Self::Checkpoint | Self::Overrun, None) => {
                format!("writes wait for a checkpoint of {pages} that does not complete")
            }
            (Self::Index, _) => "writes wait because the key index exceeds its share of --memory-budget; give the \
                member more memory, or delete keys and compact"
                .to_string(),
            (Self::Deletion, _) => {
                "writes wait behind a deletion that exceeds the member's memory limit; raise that limit".to_string()
            }
        }
    }
}

/// The effect that an entry would have on the present state.
#[derive(Clone, Copy, Default)]
struct EntryEffect {
    index: u64,
    adds_data: bool,
    cost: WriteCost,
}

/// Pauses apply before an entry that the member cannot hold.
#[derive(Default)]
pub(crate) struct ApplyGate {
    pause: Option<ApplyPause>,
    /// The last entry that was examined. Entries are examined only near a limit, and only once.
    examined: EntryEffect,
    /// Since when the quorum has needed this member, although only its own index is full.
    needed_since: Option<Duration>,
    /// Whether the index may grow beyond its share, because the cluster would otherwise stop. NOSPACE bounds it then,
    /// unless only this member is full.
    may_index_grow: bool,
}

impl ApplyGate {
    /// The result of the last [`Self::check`].
    pub(crate) fn pause(&self) -> Option<ApplyPause> {
        self.pause
    }

    /// Records whom the index's limit concerns.
    pub(crate) fn set_index_scope(&mut self, scope: LimitScope, now: Duration) {
        self.needed_since = (scope == LimitScope::NeededMember).then(|| self.needed_since.unwrap_or(now));
        self.may_index_grow =
            scope == LimitScope::Cluster || self.needed_since.is_some_and(|since| now >= since + NEEDED_STABLE_TIME);
    }

    /// Decides whether the next committed entry must wait. No entry may be partly applied.
    pub(crate) fn check(
        &mut self,
        node: &Node,
        state: &State,
        checkpoints: &CheckpointScheduler,
    ) -> Option<ApplyPause> {
        let next = node.committed().next();
        let pause = next.and_then(|next| self.pause_before(next, node, state, checkpoints));
        let is_new = std::mem::replace(&mut self.pause, pause) != pause;
        if let Some(pause) = pause.filter(|pause| is_new && *pause != ApplyPause::Checkpoint) {
            tracing::warn!(cause = pause.describe(checkpoints), "pausing apply for lack of memory");
        }
        pause
    }

    fn pause_before(
        &mut self,
        next: &Entry,
        node: &Node,
        state: &State,
        checkpoints: &CheckpointScheduler,
    ) -> Option<ApplyPause> {
        if checkpoints.is_saturated() {
            return Some(ApplyPause::Checkpoint);
        }
        let memory = checkpoints.memory();
        let is_overrun = checkpoints.is_over_limit() && is_overrun(node, state, checkpoints);
        let index_max = memory.index_max.saturating_add(memory.index_max / INDEX_PAUSE_MARGIN);
        let is_index_full =
            !self.may_index_grow && !node.is_sole_voter() && space::charged_index_bytes(state, &memory) >= index_max;
        if !is_overrun && !is_index_full && state.keys().live_keys() <= space::deletable_keys(state, &memory) {
            return None;
        }
        if self.examined.index != next.index {
            self.examined = effect_of(next, state);
        }
        if self.examined.adds_data && is_index_full {
            Some(ApplyPause::Index)
        } else if self.examined.adds_data && is_overrun {
            Some(ApplyPause::Overrun)
        } else {
            space::deletes_too_much(self.examined.cost, state, &memory).then_some(ApplyPause::Deletion)
        }
    }
}

/// Whether the puts that await a failing checkpoint have used up the memory. The size of their entries is bounded
/// already, but `ignore_value` and deltas make records far larger than entries. That excess may take half of the pool
/// beside the index, since the more is applied, the likelier apply reaches a deletion that frees the disk.
fn is_overrun(node: &Node, state: &State, checkpoints: &CheckpointScheduler) -> bool {
    let memory = checkpoints.memory();
    let entry_bytes = node.entry_bytes() - node.unapplied_bytes();
    let spare = memory.pool.total.saturating_sub(space::index_bytes(state)) / 2;
    checkpoints.unstored_put_bytes().saturating_sub(entry_bytes as u64)
        > spare.max(memory.full_disk_admission_max()) as u64
}

fn effect_of(entry: &Entry, state: &State) -> EntryEffect {
    let mut request = InternalRaftRequest::default();
    let is_delta = is_delta_entry(entry);
    // Apply reports an entry that cannot be decoded.
    let is_request = !is_delta
        && entry.get_entry_type() == EntryType::EntryNormal
        && decode_entry(&entry.data, &mut request).is_ok();
    let cost = if is_request {
        cost::of_entry(&request, state.keys())
    } else {
        WriteCost::default()
    };
    EntryEffect {
        index: entry.index,
        adds_data: (is_delta || cost.stored_bytes > 0) && !state.alarms().is_raised(AlarmType::Nospace),
        cost,
    }
}
