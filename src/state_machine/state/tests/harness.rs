//! A test member: the state, a page store built from maps, and response encoding like the server's.

use crate::mvcc::compactions::KvHash;
use crate::mvcc::index::IndexRebuildBatch;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::state::compare::TxnRangeCompareEvaluator;
use crate::state::hash::KvHasher;
use crate::state::lease::LessorConfig;
use crate::state::outcome::{self, RangeOutcome, TxnOperationOutcome, TxnOutcome};
use crate::state::plan::{decide_compared, needed_by_txn};
use crate::state::range::{RangeEvaluator, ReadableRevisions, ResponseFieldSelection};
use crate::state::tests::model::ExpectedApplyResponse;
use crate::state::{ApplyProgress, CommittedEntry, CompactionProgress, State, StateError, StateRestorer};
use bytes::Bytes;
use prost::Message;
use ringd_proto::etcdserverpb::{
    self as pb, InternalRaftRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request, response_op::Response,
};
use ringd_proto::mvccpb::KeyValue;
use ringd_storage::pages::{Root, TreeId};
use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

pub(crate) struct Member {
    pub state: State,
    pub index: u64,
    /// The work budget of each apply call.
    pub budget: usize,
    pub wants_response: bool,
    /// The contents of the page store: records as stored, and the trees.
    records: BTreeMap<Revision, (bool, Bytes)>,
    trees: BTreeMap<(TreeId, Vec<u8>), Vec<u8>>,
    root: Root,
    pub now: Duration,
    pub view: View,
    /// Counts ranges evaluated during apply, fetches of stored key-values, and resumed applies.
    pub seen: Cell<[usize; 3]>,
}

impl Member {
    pub(super) fn new() -> Member {
        let mut state = State::new(LessorConfig::default());
        let root = Root::empty(Default::default());
        let view = state.publish(1, true, root.clone());
        Member {
            state,
            index: 0,
            budget: usize::MAX,
            wants_response: true,
            records: BTreeMap::new(),
            trees: BTreeMap::new(),
            root,
            now: Duration::ZERO,
            view,
            seen: Cell::default(),
        }
    }

    /// Applies a request, and checks that the forecast was right about whether it stores anything.
    pub(super) fn apply_raw(&mut self, request: &InternalRaftRequest) -> outcome::Outcome {
        let forecast = self.state.forecast(request);
        let next = self.state.readable().revision + 1;
        let outcome = self.fetch_and_apply(request);
        if let Some(bytes) = forecast.bytes.filter(|_| request.standby.is_none()) {
            let window = self.state.window().view();
            let has_put = window.scan(Revision::new(next, 0)).any(|record| !record.tombstone);
            let has_lease = matches!(outcome.result, Ok(outcome::ApplyResponse::LeaseGrant { .. }));
            assert_eq!(bytes > 0, has_put || has_lease, "{request:?}: {outcome:?}");
            let mut records = window.scan(Revision::new(next, 0));
            let has_created = records.any(|record| !record.tombstone && record.fields().version == 1);
            assert!(!forecast.creates_keys || has_created, "{request:?}: {outcome:?}");
        }
        outcome
    }

    /// Applies a request, fetching the stored key-values that it needs, and publishes the new view.
    fn fetch_and_apply(&mut self, request: &InternalRaftRequest) -> outcome::Outcome {
        self.index += 1;
        self.state.limits.compared_values = self.budget;
        let needs = self.state.required_records(request);
        let entry = CommittedEntry {
            index: self.index,
            term: 1,
            request,
            wants_response: self.wants_response,
            now: self.now,
        };
        if !needs.is_empty() {
            // Apply may not need the key-values in `needs`, so try without them; if it asks, it must ask for all.
            match self.state.apply(&entry, &HashMap::new(), self.budget) {
                ApplyProgress::NeedsRecords(missing) => {
                    self.count(1);
                    assert_eq!(missing, needs);
                }
                progress => return self.finish(&entry, progress),
            }
        }
        let progress = self.state.apply(&entry, &self.fetch(request, &needs), self.budget);
        self.finish(&entry, progress)
    }

    fn fetch(&self, request: &InternalRaftRequest, needs: &[Revision]) -> HashMap<Revision, Bytes> {
        let placeholders = self.state.placeholders(request);
        HashMap::from_iter(needs.iter().map(|at| {
            let stored = &self.records[at].1;
            let value = KeyValueView::decode(stored).expect("a record").value;
            let placeholder = placeholders.of(*at, value);
            (*at, placeholder.unwrap_or_else(|| stored.clone()))
        }))
    }

    fn count(&self, what: usize) {
        let mut seen = self.seen.get();
        seen[what] += 1;
        self.seen.set(seen);
    }

    fn finish(&mut self, entry: &CommittedEntry<'_>, mut progress: ApplyProgress) -> outcome::Outcome {
        loop {
            match progress {
                ApplyProgress::Done(outcome) => {
                    self.view = self.state.publish(1, true, self.root.clone());
                    assert_eq!(outcome.revision, self.view.revision);
                    return outcome;
                }
                ApplyProgress::More => {
                    self.count(2);
                    progress = self.state.resume(self.budget);
                }
                ApplyProgress::NeedsRecords(needs) if self.state.running.is_some() => {
                    self.count(1);
                    progress = self.state.apply(entry, &self.fetch(entry.request, &needs), self.budget);
                }
                ApplyProgress::NeedsRecords(needs) => panic!("{needs:?} were already provided"),
            }
        }
    }

    pub(super) fn apply(&mut self, request: &InternalRaftRequest) -> Result<ExpectedApplyResponse, StateError> {
        let outcome = self.apply_raw(request);
        Ok(match outcome.result? {
            outcome::ApplyResponse::Range(range) => {
                ExpectedApplyResponse::Range(self.render_range(request.range.as_ref().unwrap(), range))
            }
            outcome::ApplyResponse::Put(put) => ExpectedApplyResponse::Put(self.render_put(&put)),
            outcome::ApplyResponse::Delete(delete) => ExpectedApplyResponse::Delete(self.render_delete(&delete)),
            outcome::ApplyResponse::Txn(txn) => {
                ExpectedApplyResponse::Txn(self.render_txn(request.txn.as_ref().unwrap(), txn))
            }
            _ => ExpectedApplyResponse::Other,
        })
    }

    /// Serves a range request from the published view, bypassing the log.
    pub(super) fn range(&self, request: &RangeRequest) -> Result<pb::RangeResponse, StateError> {
        let run = RangeEvaluator::new(request, self.readable())?;
        self.assert_streaming_matches(&run);
        Ok(self.run(run))
    }

    /// A read-only transaction on the published view.
    pub(super) fn read_txn(&self, request: &TxnRequest) -> Result<pb::TxnResponse, StateError> {
        let pinned = self.state.index().pin();
        let needed = needed_by_txn(request, &pinned, self.view.revision);
        let fetched: HashMap<_, _> = needed.into_iter().map(|at| (at, self.stored(at))).collect();
        let mut comparing = TxnRangeCompareEvaluator::new(request);
        while !comparing.step(&pinned, self.view.revision, &fetched) {}
        let decided = decide_compared(request, &comparing, &pinned, self.readable(), &fetched)?;
        let ranges = decided
            .ranges
            .into_iter()
            .map(|run| Response::ResponseRange(self.run(run)));
        Ok(pb::TxnResponse {
            header: header(decided.revision),
            succeeded: decided.succeeded,
            responses: ranges
                .map(|response| pb::ResponseOp {
                    response: Some(response),
                })
                .collect(),
        })
    }

    fn readable(&self) -> ReadableRevisions {
        ReadableRevisions {
            revision: self.view.revision,
            compact_revision: self.view.compact_revision,
        }
    }

    fn stored(&self, at: Revision) -> Bytes {
        match self.view.window.get(at) {
            Some(record) => Bytes::copy_from_slice(record.stored()),
            None => self.records[&at].1.clone(),
        }
    }

    fn key_value(&self, at: Revision) -> KeyValue {
        KeyValue::decode(self.stored(at)).unwrap()
    }

    fn run(&self, mut run: RangeEvaluator) -> pb::RangeResponse {
        while !run.step(&self.state.index().pin()) {}
        let values: Vec<_> = match run.needs_values() {
            true => run
                .rows()
                .iter()
                .map(|row| self.key_value(row.revision).value)
                .collect(),
            false => Vec::new(),
        };
        let found = run.finish(|place| &values[place]);
        let kvs = found.rows.into_iter().map(|row| match found.projection {
            ResponseFieldSelection::Record => self.key_value(row.revision),
            ResponseFieldSelection::WithoutValue => KeyValue {
                value: Bytes::new(),
                ..self.key_value(row.revision)
            },
            ResponseFieldSelection::FromIndex => KeyValue {
                key: row.key.unwrap().into_vec().into(),
                create_revision: row.create_revision,
                mod_revision: row.revision.main,
                version: row.version,
                ..Default::default()
            },
        });
        pb::RangeResponse {
            header: header(found.revision),
            kvs: kvs.collect(),
            more: found.more,
            count: found.count,
        }
    }

    /// Streaming a range result in key order, a few key-values at a time, gives the same key-values, count and `more`
    /// as buffering it.
    fn assert_streaming_matches(&self, run: &RangeEvaluator) {
        if !run.is_in_key_order() {
            return;
        }
        let mut walk = run.restarted();
        let mut whole = run.clone();
        while !whole.step(&self.state.index().pin()) {}
        let mut rows = Vec::new();
        while !{
            let done = walk.step_within(&self.state.index().pin(), 3);
            assert!(walk.rows().len() <= 3);
            rows.extend(walk.take_rows());
            done
        } {}
        let walked = walk.finish(|_| &[]);
        let whole = whole.finish(|_| &[]);
        assert_eq!(rows, whole.rows);
        assert_eq!((walked.count, walked.more), (whole.count, whole.more));
    }

    fn render_range(&self, request: &RangeRequest, range: RangeOutcome) -> pb::RangeResponse {
        match range {
            RangeOutcome::Deferred { revision, at_main } => {
                self.run(RangeEvaluator::resolved(request, revision, at_main))
            }
            RangeOutcome::Evaluated(run) => {
                self.count(0);
                self.run(*run)
            }
            RangeOutcome::Skipped => panic!("a response was requested"),
        }
    }

    fn render_put(&self, put: &outcome::PutOutcome) -> pb::PutResponse {
        pb::PutResponse {
            header: header(put.revision),
            prev_kv: put.previous.map(|at| self.key_value(at)),
        }
    }

    fn render_delete(&self, delete: &outcome::DeleteOutcome) -> pb::DeleteRangeResponse {
        pb::DeleteRangeResponse {
            header: header(delete.revision),
            deleted: delete.deleted,
            prev_kvs: delete.previous.iter().map(|at| self.key_value(*at)).collect(),
        }
    }

    fn render_txn(&self, request: &TxnRequest, txn: TxnOutcome) -> pb::TxnResponse {
        let operations = if txn.succeeded {
            &request.success
        } else {
            &request.failure
        };
        assert_eq!(operations.len(), txn.operations.len());
        let responses = operations.iter().zip(txn.operations);
        pb::TxnResponse {
            header: header(txn.revision),
            succeeded: txn.succeeded,
            responses: responses
                .map(|(operation, outcome)| self.render_operation(operation, outcome))
                .collect(),
        }
    }

    fn render_operation(&self, operation: &RequestOp, outcome: TxnOperationOutcome) -> pb::ResponseOp {
        let response = match (operation.request.as_ref(), outcome) {
            (Some(Request::RequestRange(request)), TxnOperationOutcome::Range(range)) => {
                Some(Response::ResponseRange(self.render_range(request, range)))
            }
            (_, TxnOperationOutcome::Put(put)) => Some(Response::ResponsePut(self.render_put(&put))),
            (_, TxnOperationOutcome::Delete(delete)) => {
                Some(Response::ResponseDeleteRange(self.render_delete(&delete)))
            }
            (Some(Request::RequestTxn(request)), TxnOperationOutcome::Txn(txn)) => {
                Some(Response::ResponseTxn(self.render_txn(request, *txn)))
            }
            (None, TxnOperationOutcome::Empty) => None,
            (request, outcome) => panic!("{outcome:?} for {request:?}"),
        };
        pb::ResponseOp { response }
    }

    /// Runs all pending compactions to completion.
    pub(super) fn compact(&mut self, budget: usize) {
        loop {
            match self.state.compaction_step(budget) {
                CompactionProgress::Idle => break,
                CompactionProgress::More => {}
                CompactionProgress::Finished(revision) => assert!(revision <= self.view.compact_revision),
                CompactionProgress::NeedsRecords { from, through } => {
                    let records = self.records.range(from..=Revision::new(through, u32::MAX));
                    let keys: Vec<_> = records
                        .take(budget)
                        .map(|(at, (_, bytes))| (*at, KeyValue::decode(bytes.clone()).unwrap().key))
                        .collect();
                    let next = match keys.last() {
                        Some((at, _)) if keys.len() == budget => Revision::new(at.main, at.sub + 1),
                        _ => Revision::new(through + 1, 0),
                    };
                    let keys: Vec<_> = keys.into_iter().map(|(_, key)| key).collect();
                    self.state.compact_records(&keys, next);
                }
            }
        }
        self.view = self.state.publish(1, true, self.root.clone());
    }

    /// Writes the state's changes to the test page store, as a checkpoint does.
    pub(super) fn checkpoint(&mut self) {
        let changes = self.state.take_changes();
        let new = Revision::new(self.root.fields().revision + 1, 0);
        for record in changes.window.scan(new) {
            let stored = Bytes::copy_from_slice(record.stored());
            self.records.insert(record.revision, (record.tombstone, stored));
        }
        for (removed, tombstone) in changes.removed.iter() {
            let record = self
                .records
                .remove(&removed)
                .expect("a removed record exists and is removed only once");
            assert_eq!(record.0, tombstone);
        }
        for update in changes.updates {
            match update.value {
                Some(value) => self.trees.insert((update.tree, update.key), value),
                None => self.trees.remove(&(update.tree, update.key)),
            };
        }
        let fields = ringd_storage::pages::StateMachineMetadata {
            revision: changes.revision,
            compact_revision: changes.compact_revision,
            applied_index: changes.applied_index,
            term: changes.applied_term,
            ..Default::default()
        };
        self.root = Root::empty(fields);
    }

    /// Restarts from the last checkpoint. The caller replays the later entries.
    pub(super) fn restart(&mut self) {
        let mut restore = StateRestorer::new(LessorConfig::default(), &self.root);
        for ((tree, key), value) in &self.trees {
            restore.pair(*tree, key, value).unwrap();
        }
        let mut batch = IndexRebuildBatch::default();
        for (at, (tombstone, bytes)) in &self.records {
            let record = KeyValueView::decode(bytes).unwrap();
            batch.push(*at, &record, *tombstone).unwrap();
        }
        batch.sort();
        restore.records(&batch).unwrap();
        self.state = restore.finish();
        self.index = self.state.applied_index();
        self.view = self.state.publish(1, true, self.root.clone());
    }

    /// All records of the in-memory event window and the page store, in order.
    pub(super) fn history(&self) -> BTreeMap<Revision, (bool, Bytes)> {
        let mut all = self.records.clone();
        for record in self.view.window.scan(Revision::ZERO) {
            all.entry(record.revision)
                .or_insert((record.tombstone, Bytes::copy_from_slice(record.stored())));
        }
        all
    }

    /// The revisions in the page store.
    pub(super) fn stored_revisions(&self) -> impl Iterator<Item = Revision> {
        self.records.keys().copied()
    }

    pub(super) fn hash_kv(&self, wanted: i64) -> Result<KvHash, StateError> {
        let pinned = self.state.index().pin();
        let mut hasher = KvHasher::new(wanted, self.readable())?;
        while !hasher.prepare(&pinned) {}
        for (at, (tombstone, bytes)) in self.history() {
            let key = KeyValue::decode(bytes.clone()).unwrap().key;
            if !hasher.feed(&pinned, at, tombstone, &key, &bytes) {
                break;
            }
        }
        Ok(hasher.finish())
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..Default::default()
    })
}
