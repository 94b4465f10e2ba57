//! Applies what is left of the WAL to what is left of a checkpoint, with the server's own state machine.

use super::access::{AccessDoubts, has_root};
use super::checkpoint::{Checkpoint, Rows};
use super::doubts::{Doubts, KeyDoubt};
use super::log::{self, Log};
use super::writes::PossibleWrites;
use ringd_log_core::limits::RESTORE_SLICE;
use ringd_proto::delta::DeltaEntry;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::limits::APPLY_SLICE_RECORDS;
use ringd_state_machine::mvcc::index::{IndexRebuildBatch, NEWEST};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state::delta::find_base;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::read::for_each;
use ringd_state_machine::state::{ApplyProgress, CommittedEntry, State, StateRestorer};
use ringd_storage::pages::{Root, TreeId};
use ringd_storage::wal::Entry;
use std::collections::HashMap;
use std::error::Error;
use std::ops::{ControlFlow, RangeInclusive};
use std::time::Duration;

/// The time to live of a lease whose own is lost: long enough for its holder to come back and renew it.
pub(super) const REGRANTED_TTL_S: i64 = 3600;

pub(crate) struct Replay<'f> {
    pub checkpoint: Checkpoint<'f>,
    pub state: State,
    pub doubts: Doubts,
    pub access: AccessDoubts,
    /// The indexes of the entries that are needed and lost.
    pub missing: Vec<RangeInclusive<u64>>,
}

impl<'f> Replay<'f> {
    /// Restores the state of a checkpoint. With `trusts_users`, authentication is not taken to be on without root.
    pub(super) fn new(mut checkpoint: Checkpoint<'f>, trusts_users: bool) -> Result<Replay<'f>, Box<dyn Error>> {
        let lacks = |trees: &[TreeId]| trees.iter().any(|tree| checkpoint.incomplete.contains(tree));
        let mut access = AccessDoubts::default();
        access.lacks_users = lacks(&[TreeId::Users]);
        access.is_incomplete = lacks(&[TreeId::Users, TreeId::Roles, TreeId::Meta]);
        access.is_outdated = checkpoint.is_guessed;
        let mut doubts = Doubts::default();
        doubts.leases = lacks(&[TreeId::Leases]);
        doubts.admission = lacks(&[TreeId::Alarms, TreeId::Meta]);
        let lacks_accounts = lacks(&[TreeId::Users, TreeId::Roles]);
        if lacks(&[TreeId::Meta]) {
            let may_be_enabled = has_root(&checkpoint.rows) || access.lacks_users && !trusts_users;
            let meta = checkpoint.rows.entry(TreeId::Meta).or_default();
            (meta.entry(names::AUTH_ENABLED.to_vec())).or_insert(vec![u8::from(may_be_enabled)]);
        }
        let state = restore(&checkpoint)?;
        doubts.admission |= lacks_accounts && state.accounts().permissions().is_some();
        if let Some(gap) = checkpoint.gaps.last() {
            doubts.miss_writes(*gap.end(), state.readable().revision);
        }
        for (revision, lost) in checkpoint.lost.iter().filter(|(_, lost)| lost.probable.is_some()) {
            if is_visible(&state, &lost.key, *revision, NEWEST) {
                doubts.keys.insert(lost.key.clone(), KeyDoubt::Corrected);
            }
        }
        let mut replay = Replay {
            checkpoint,
            state,
            doubts,
            access,
            missing: Vec::new(),
        };
        if replay.doubts.leases || !replay.checkpoint.gaps.is_empty() {
            replay.regrant_leases_of_keys();
        }
        Ok(replay)
    }

    /// A key without its lease would never expire.
    fn regrant_leases_of_keys(&mut self) {
        let mut orphans = Vec::new();
        for_each(self.state.keys(), b"", b"\0", NEWEST, |key, meta| {
            if meta.lease != 0 && !self.state.lessor().contains(meta.lease) {
                orphans.push((meta.lease, key.to_vec()));
            }
            ControlFlow::Continue(())
        });
        for (lease, key) in orphans {
            self.regrant(lease);
            self.state.attach_key(lease, &key);
        }
    }

    fn regrant(&mut self, lease: i64) {
        if (self.state.lessor_mut().grant(lease, REGRANTED_TTL_S, Duration::ZERO)).is_ok() {
            self.doubts.regranted.insert(lease);
        }
    }

    /// Applies the entries up to index `last`, committed or not, as `--force-new-cluster` does.
    pub(super) fn apply_through(&mut self, log: &Log, last: u64) -> Result<(), Box<dyn Error>> {
        let Some(first) = self.state.applied_index().checked_add(1).filter(|first| *first <= last) else {
            return Ok(());
        };
        for (index, entry) in log.entries.range(first..=last) {
            if let Some(request) = log::request(entry).filter(|_| entry.term >= self.state.applied_term()) {
                self.miss_through(index - 1);
                match self.base_of(entry) {
                    Some(base) => self.apply_delta(entry, &request, base)?,
                    None => self.apply(entry, &request)?,
                }
            }
        }
        self.miss_through(last);
        Ok(())
    }

    /// Skips the entries up to index `last`, which could have changed anything.
    fn miss_through(&mut self, last: u64) {
        let (applied, revision) = (self.state.applied_index(), self.state.readable().revision);
        if applied < last {
            self.missing.push(applied + 1..=last);
            self.state.skip(last, self.state.applied_term());
            self.doubts.miss_writes(revision, revision);
            self.doubts.admission = true;
            self.doubts.leases = true;
            self.access.is_outdated = true;
        }
    }

    /// The base of a delta entry, if that is its key's live version. Otherwise its compare fails, and needs no value.
    fn base_of(&self, entry: &Entry) -> Option<Revision> {
        let delta = DeltaEntry::parse(&entry.data).filter(|_| entry.is_delta())?;
        find_base(self.state.keys(), delta.key(), delta.base_revision, NEWEST)
    }

    /// Applies a delta entry, or skips it if its base is lost or is not the member's. `zeroed` is its request without
    /// the value.
    fn apply_delta(
        &mut self,
        entry: &Entry,
        zeroed: &InternalRaftRequest,
        base: Revision,
    ) -> Result<(), Box<dyn Error>> {
        let recent = self
            .state
            .window()
            .view()
            .get(base)
            .map(|record| record.fields().value.to_vec());
        let value = if recent.is_some() {
            recent
        } else {
            self.checkpoint.value_at(base)?
        };
        if let Some(request) = value.and_then(|value| log::request_with_base(entry, Some(&value))) {
            return self.apply(entry, &request);
        }
        let writes = PossibleWrites::of(zeroed);
        (self.doubts).spread(&self.state, zeroed, &writes, KeyDoubt::Skipped(entry.index));
        self.state.skip(entry.index, entry.term);
        Ok(())
    }

    fn apply(&mut self, entry: &Entry, request: &InternalRaftRequest) -> Result<(), Box<dyn Error>> {
        let writes = PossibleWrites::of(request);
        if self.doubts.leases {
            writes.puts.iter().for_each(|put| self.regrant(put.lease));
        }
        let is_doubtful = self.doubts.affect(&self.state, request, &writes);
        if is_doubtful {
            (self.doubts).spread(&self.state, request, &writes, KeyDoubt::Applied(entry.index));
        }
        let before = self.state.readable().revision;
        let Some(has_failed) = self.execute(entry, request)? else {
            (self.doubts).spread(&self.state, request, &writes, KeyDoubt::Skipped(entry.index));
            self.state.skip(entry.index, entry.term);
            return Ok(());
        };
        self.access.observe(request, has_failed);
        self.doubts.admission |= self.access.is_incomplete && request.auth_enable.is_some();
        if has_failed && self.doubts.admission && request.prefix_quota.is_some() {
            self.checkpoint.incomplete.insert(TreeId::Meta);
        }
        // A certain put or delete settles its key. A revocation does not: the key's lease may be what is in doubt.
        if !is_doubtful && !writes.is_empty() && !self.doubts.keys.is_empty() {
            for record in self.state.window().view().scan(Revision::new(before + 1, 0)) {
                self.doubts.keys.remove(record.key());
            }
        }
        Ok(())
    }

    /// Applies a request and returns whether it has failed. `None` if it needs a lost value, and nothing has changed.
    fn execute(&mut self, entry: &Entry, request: &InternalRaftRequest) -> Result<Option<bool>, Box<dyn Error>> {
        let (required, mut fetched) = (self.state.required_records(request), HashMap::new());
        if !required.is_empty() {
            let placeholders = self.state.placeholders(request);
            for revision in required {
                if let Some(value) = self.checkpoint.value_at(revision)? {
                    let stored = placeholders.of(revision, &value).unwrap_or_else(|| only_value(&value));
                    fetched.insert(revision, stored);
                }
            }
        }
        let committed = CommittedEntry {
            index: entry.index,
            term: entry.term,
            request,
            wants_response: false,
            now: Duration::ZERO,
        };
        let mut progress = self.state.apply(&committed, &fetched, APPLY_SLICE_RECORDS);
        loop {
            progress = match progress {
                ApplyProgress::Done(outcome) => return Ok(Some(outcome.result.is_err())),
                ApplyProgress::More => self.state.resume(APPLY_SLICE_RECORDS),
                ApplyProgress::NeedsRecords(_) => return Ok(None),
            }
        }
    }

    /// The small trees after the replay. Call it once.
    pub(super) fn take_rows(&mut self) -> Rows {
        let mut rows = std::mem::take(&mut self.checkpoint.rows);
        for update in self.state.take_changes().updates {
            let tree = rows.entry(update.tree).or_default();
            match update.value {
                Some(value) => tree.insert(update.key, value),
                None => tree.remove(&update.key),
            };
        }
        rows
    }
}

/// Whether a read of `key` at revision `at_main` returns the record at `revision`.
pub(super) fn is_visible(state: &State, key: &[u8], revision: Revision, at_main: i64) -> bool {
    (state.keys().get(key, at_main)).is_some_and(|meta| meta.revision == revision)
}

/// An encoded key-value with the only field that apply reads from a fetched one.
fn only_value(value: &[u8]) -> bytes::Bytes {
    let (mut stored, mut record) = (Vec::new(), KeyValueView::default());
    record.value = value;
    record.encode(&mut stored);
    stored.into()
}

fn restore(checkpoint: &Checkpoint<'_>) -> Result<State, Box<dyn Error>> {
    let fields = &checkpoint.fields;
    let mut restorer = StateRestorer::new(LessorConfig::default(), &Root::empty(fields.clone()));
    for (tree, rows) in &checkpoint.rows {
        rows.iter()
            .try_for_each(|(key, value)| restorer.pair(*tree, key, value))?;
    }
    // The index accepts gaps in a key's versions only among compacted records.
    let lacks_mark = checkpoint
        .incomplete
        .contains(&TreeId::Meta)
        .then_some(fields.compact_revision);
    let compacted = checkpoint.gaps.first().map(|_| fields.revision).or(lacks_mark);
    if let Some(compacted @ 1..) = compacted {
        let (_, key, value) = Row::ScheduledCompaction(compacted).encode();
        restorer.pair(TreeId::Meta, &key, &value)?;
    }
    let (mut batch, mut count) = (IndexRebuildBatch::default(), 0usize);
    checkpoint.for_each(|record| {
        let head = &record.head;
        let fields = KeyValueView::of_head(head);
        batch.push_head(record.revision(), &fields, head.value_length, head.tombstone)?;
        count += 1;
        if count.is_multiple_of(RESTORE_SLICE) {
            batch.sort();
            restorer.records(&batch)?;
            batch.clear();
        }
        Ok(())
    })?;
    batch.sort();
    restorer.records(&batch)?;
    Ok(restorer.finish())
}
