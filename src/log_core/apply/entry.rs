//! Applying one entry at a time: fetch what decides, then run it on the state.
//!
//! In slices: an entry may stop on its budget and go on in the next turn, and an entry whose deciding records are not
//! in memory waits for them, while everything else goes on (rule 18).

use super::loader::{Fetch, Loader};
use crate::consensus::position::Position;
use crate::consensus::replica::Replica;
use crate::io::disk::Disk;
use crate::limits::APPLY_SLICE_RECORDS;
use crate::log_core::fatal::Fatal;
use crate::log_core::mailbox::replies::Waiter;
use crate::log_core::storage::checkpoint::Checkpoints;
use crate::pages::prefetch::TOGETHER;
use crate::proto::etcdserverpb::InternalRaftRequest;
use crate::state::outcome::Outcome;
use crate::state::prefetch::likely_key;
use crate::state::{self, Progress, State};
use crate::wal::Ticket;
use prost::Message;
use raft::eraftpb::EntryType;
use std::time::Duration;

/// Where apply is.
#[derive(Default)]
pub struct Applier {
    /// The entry under way: waiting for records or stopped on its budget.
    current: Option<Current>,
    /// When the commit index is durable for which the next entry waits.
    commit_ticket: Option<Ticket>,
    /// An empty request. For each piece as long as this the allocator would tidy up all of its small ones.
    spare: Option<Box<InternalRaftRequest>>,
}

/// A request of the log, decoded.
pub struct Decoded {
    /// Where it stands.
    pub position: Position,
    /// In a place of its own, for it is long and this is moved.
    pub request: Box<InternalRaftRequest>,
    /// How long its entry is.
    pub length: usize,
    /// Who waits for it.
    pub waiter: Option<Waiter>,
}

struct Current {
    entry: Decoded,
    /// Bytes of the records that it has made.
    record_bytes: u64,
    /// What of it was counted for the next checkpoint.
    counted_bytes: u64,
    stage: Stage,
}

enum Stage {
    /// Records are being fetched.
    Loading,
    /// Begun, and stopped on its budget.
    Begun,
}

impl Applier {
    /// Whether no entry is half applied.
    pub fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    /// Who waits for what is half applied.
    pub fn take_waiter(&mut self) -> Option<Waiter> {
        self.current.take()?.entry.waiter
    }

    /// Whether the next entry may be applied: a change of the membership once it is durable here that it is committed.
    /// A member that forgot that would need the votes of those that are gone since.
    pub fn may_begin_next(&mut self, replica: &mut Replica) -> bool {
        let next = replica.node_ref().committed().next();
        if next.is_none_or(|next| next.get_entry_type() == EntryType::EntryNormal) {
            return true;
        }
        let ticket = match self.commit_ticket {
            Some(ticket) => ticket,
            None => *self.commit_ticket.insert(replica.save_commit()),
        };
        replica.wal().durable() >= ticket
    }

    /// A change of the membership is applied: the next one has a commit index of its own.
    pub fn reset_commit_ticket(&mut self) {
        self.commit_ticket = None;
    }

    /// A request to decode into.
    pub fn empty_request(&mut self) -> Box<InternalRaftRequest> {
        self.spare.take().unwrap_or_default()
    }

    /// Takes back a request that was applied.
    pub fn reuse(&mut self, mut request: Box<InternalRaftRequest>) {
        request.clear();
        self.spare = Some(request);
    }

    /// Begins with a request.
    pub fn begin(&mut self, entry: Decoded, state: &State, checkpoints: &Checkpoints, loader: &mut Loader) {
        let needed = state.required_records(&entry.request);
        if !needed.is_empty() {
            let root = checkpoints.store().root().clone();
            loader.start(root, needed, state.placeholders(&entry.request));
        }
        self.current = Some(Current {
            entry,
            record_bytes: 0,
            counted_bytes: 0,
            stage: Stage::Loading,
        });
    }

    /// Goes on with the entry under way. `None` when it has to wait or its budget is used up.
    pub fn step<D: Disk>(
        &mut self,
        disk: &mut D,
        state: &mut State,
        checkpoints: &mut Checkpoints,
        loader: &mut Loader,
        now: Duration,
    ) -> Result<Option<(Decoded, Outcome)>, Fatal> {
        let current = self.current.as_mut().expect("an entry is under way");
        let written = state.window().appended_bytes();
        let progress = match current.stage {
            Stage::Loading => {
                if loader.step(disk)? != Fetch::Done {
                    return Ok(None);
                }
                let entry = state::Entry {
                    index: current.entry.position.index,
                    term: current.entry.position.term,
                    request: &current.entry.request,
                    wants_response: current.entry.waiter.is_some(),
                    now,
                };
                state.apply(&entry, loader.found(), APPLY_SLICE_RECORDS)
            }
            Stage::Begun => state.resume(APPLY_SLICE_RECORDS),
        };
        // An entry may be longer than the records that it makes, or far shorter, as of a put that keeps a value.
        current.record_bytes += state.window().appended_bytes() - written;
        let unstored = current.record_bytes.max(current.entry.length as u64);
        checkpoints.count_applied(unstored - std::mem::replace(&mut current.counted_bytes, unstored));
        match progress {
            Progress::More => {
                current.stage = Stage::Begun;
                Ok(None)
            }
            Progress::NeedsRecords(revisions) => {
                let root = checkpoints.store().root().clone();
                loader.start(root, revisions, state.placeholders(&current.entry.request));
                current.stage = Stage::Loading;
                Ok(None)
            }
            Progress::Done(outcome) => {
                let current = self.current.take().expect("an entry is under way");
                Ok(Some((current.entry, outcome)))
            }
        }
    }

    /// Whether more could be applied at once.
    pub fn has_more(&mut self, replica: &mut Replica, checkpoints: &Checkpoints, loader: &Loader) -> bool {
        match &self.current {
            Some(current) => matches!(current.stage, Stage::Begun) || !loader.is_reading(),
            None => {
                let has_next = replica.node().has_committed() && self.may_begin_next(replica);
                has_next && !checkpoints.is_saturated() && !loader.is_reading()
            }
        }
    }
}

/// Looks up the keys of the entries that come next.
pub fn prefetch_committed_keys(replica: &Replica, state: &mut State) {
    let mut keys: [&[u8]; TOGETHER] = [&[]; TOGETHER];
    let mut count = 0;
    let entries = replica.node_ref().committed().take(TOGETHER);
    for key in entries.filter_map(|entry| likely_key(&entry.data)) {
        keys[count] = key;
        count += 1;
    }
    if count > 1 {
        state.prefetch(&keys[..count]);
    }
}
