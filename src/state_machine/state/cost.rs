//! Estimates what apply will store and do for a write, before it is proposed (safety rule 71).
//!
//! A small request can ask for much: a put with `ignore_value` copies a stored value, and a compare or a deletion may
//! cover every key. Apply refuses nothing for its cost, so the proposer charges this estimate instead. It comes from
//! the newest keys of the index, takes logarithmic time for each operation, and reads no record. Nothing replicated
//! depends on it.

use crate::limits::DELETION_BYTES;
use crate::mvcc::index::{KeyIndexReader, NEWEST};
use crate::state::compare::{self, needs_values};
use crate::state::plan::{KeyInterval, possible_operations, union};
use crate::state::quota;
use crate::state::range::{RangeEvaluator, RangeResultKey};
use ringd_flow::WriteCost;
use ringd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op::Request,
};
use ringd_proto::interval::RangeEnd;
use std::ops::ControlFlow;

// Work is measured in the bytes of puts that take as long, which is about a nanosecond for each.

/// Decoding, planning and running an operation or a compare.
const OPERATION_BYTES: usize = 256;
/// Visiting a key in a scan of the index, which may be the only live one in its leaf.
const VISIT_BYTES: usize = 128;
/// Fetching a value, or deleting a key.
const RECORD_BYTES: usize = 1024;
/// The least work of a write whose cost is variable. The writes in flight are not in the index yet, so this limits how
/// many writes can follow one that makes them costly.
const VARIABLE_BYTES_MIN: usize = 4096;
/// The same for each put with `ignore_value`, whose value a write in flight may have made large.
const KEPT_VALUE_BYTES: usize = 32 << 10;
/// The keys of a write's ranges that are measured. Further ones are taken to have the same mean size.
const MEASURED_KEYS: usize = 1024;

/// The cost of a put, which is variable only with `ignore_value`.
pub fn of_put(request: &PutRequest, keys: &impl KeyIndexReader) -> WriteCost {
    let stored_bytes = quota::put_bytes(request);
    if !request.ignore_value {
        return WriteCost::storing(stored_bytes);
    }
    variable(
        stored_bytes + keys.newest_value_length(&request.key),
        RECORD_BYTES + KEPT_VALUE_BYTES,
    )
}

/// The cost of a deletion, which is variable only for a range.
pub fn of_delete(request: &DeleteRangeRequest, keys: &impl KeyIndexReader) -> WriteCost {
    if request.range_end.is_empty() {
        return WriteCost::default();
    }
    let (deleted_keys, work_bytes) = deletion_work(vec![interval(&request.key, &request.range_end)], keys);
    WriteCost {
        deleted_keys,
        ..variable(0, work_bytes)
    }
}

/// The cost of all branches of a transaction, because a write in flight can change the result of any compare.
fn of_txn(request: &TxnRequest, keys: &impl KeyIndexReader) -> WriteCost {
    let mut walk = TxnWalk {
        takes_all_branches: true,
        ..TxnWalk::default()
    };
    walk.add_scans(request);
    walk.add(request, keys);
    walk.count_held_keys(keys);
    let is_variable = walk.reads_value || !(walk.scanned.is_empty() && walk.deleted.is_empty() && walk.held == 0);
    let visited = walk.estimate.visited_keys() + measure(walk.scanned, keys, 0, |_| 0).keys;
    let values = measure(walk.compared, keys, MEASURED_KEYS, |key| keys.newest_value_length(key));
    let (deleted_keys, deletion_bytes) = deletion_work(walk.deleted, keys);
    let work_bytes =
        walk.work_bytes + visited * VISIT_BYTES + (values.keys * RECORD_BYTES + values.bytes) + deletion_bytes;
    let stored_bytes = quota::txn_bytes(request) + walk.estimate.kept_bytes;
    if is_variable {
        return WriteCost {
            deleted_keys: if deleted_keys > 0 {
                possible_deletions(request, keys)
            } else {
                0
            },
            ..variable(stored_bytes, work_bytes)
        };
    }
    WriteCost {
        work_bytes,
        ..WriteCost::storing(stored_bytes)
    }
}

/// The cost of a log entry.
pub fn of_entry(request: &InternalRaftRequest, keys: &impl KeyIndexReader) -> WriteCost {
    match (&request.put, &request.delete_range, &request.txn) {
        (Some(put), ..) => of_put(put, keys),
        (None, Some(delete), _) => of_delete(delete, keys),
        (None, None, Some(txn)) if !is_fixed(txn) => of_txn(txn, keys),
        _ => of_fixed(request),
    }
}

/// The cost of a log entry that does not depend on the keys.
pub fn of_fixed(request: &InternalRaftRequest) -> WriteCost {
    WriteCost {
        revoked_lease: request.lease_revoke.map_or(0, |revoke| revoke.id),
        is_remedy: request.compaction.is_some() || request.alarm.is_some(),
        ..WriteCost::storing(quota::entry_bytes(request))
    }
}

/// The keys that the range deletions of a transaction remove, in the branches that no compare of one key rules out.
fn possible_deletions(request: &TxnRequest, keys: &impl KeyIndexReader) -> usize {
    let mut walk = TxnWalk::default();
    walk.add(request, keys);
    measure(walk.deleted, keys, 0, |_| 0).keys
}

/// Whether a transaction costs only its entry whatever the store holds, as all of Kubernetes' do.
#[inline]
pub fn is_fixed(request: &TxnRequest) -> bool {
    let is_fixed_branch = |branch: &[RequestOp]| match branch {
        [only] => match &only.request {
            Some(Request::RequestPut(put)) => !put.ignore_value,
            Some(Request::RequestDeleteRange(delete)) => delete.range_end.is_empty(),
            Some(Request::RequestRange(_)) | None => true,
            Some(Request::RequestTxn(_)) => false,
        },
        _ => branch.is_empty(),
    };
    let is_lookup = |compare: &Compare| !compare::is_sliced(compare) && !needs_values(compare);
    request.compare.iter().all(is_lookup) && is_fixed_branch(&request.success) && is_fixed_branch(&request.failure)
}

/// A range between two writes. Apply must evaluate it, because no revision identifies the state that it sees.
pub struct HeldRange<'a> {
    pub request: &'a RangeRequest,
    /// The most keys of the store that it visits.
    pub keys: usize,
    /// The memory that it needs if it finds the keys of all puts before it.
    pub new_bytes: usize,
}

/// A transaction's demands. Its limits apply to the branches that no compare of one key rules out now, as if one
/// followed the other.
#[derive(Default)]
pub struct TxnEstimate<'a> {
    pub cost: WriteCost,
    /// The length of the values that puts with `ignore_value` write again.
    pub kept_bytes: usize,
    pub held_ranges: Vec<HeldRange<'a>>,
    /// The number of operations whose responses have records, and of the others.
    pub reading_operations: usize,
    pub other_operations: usize,
}

impl<'a> TxnEstimate<'a> {
    pub fn of(request: &'a TxnRequest, keys: &impl KeyIndexReader) -> TxnEstimate<'a> {
        let mut walk = TxnWalk::default();
        walk.add(request, keys);
        walk.count_held_keys(keys);
        TxnEstimate {
            cost: of_txn(request, keys),
            ..walk.estimate
        }
    }

    /// The keys that the ranges between writes visit.
    pub fn visited_keys(&self) -> usize {
        self.held_ranges.iter().map(|range| range.keys).sum()
    }
}

/// Recursion is as deep as the request, which decoding has bounded.
#[derive(Default)]
struct TxnWalk<'a> {
    takes_all_branches: bool,
    /// Its `held_ranges` are all ranges of the newest revision after the first write.
    estimate: TxnEstimate<'a>,
    /// How many of those another write follows.
    held: usize,
    has_written: bool,
    new_bytes: usize,
    /// The work on single keys.
    work_bytes: usize,
    /// Whether any of that work fetches a value.
    reads_value: bool,
    /// The ranges of all compares, of those whose values are fetched, and of deletions.
    scanned: Vec<KeyInterval<'a>>,
    compared: Vec<KeyInterval<'a>>,
    deleted: Vec<KeyInterval<'a>>,
}

impl<'a> TxnWalk<'a> {
    /// Apply decodes the whole request and evaluates all of its range compares, whichever branches it takes.
    fn add_scans(&mut self, request: &'a TxnRequest) {
        self.work_bytes += OPERATION_BYTES * (request.compare.len() + request.success.len() + request.failure.len());
        let ranges = request.compare.iter().filter(|compare| compare::is_sliced(compare));
        self.scanned
            .extend(ranges.map(|compare| interval(&compare.key, &compare.range_end)));
        for operation in request.success.iter().chain(&request.failure) {
            if let Some(Request::RequestTxn(nested)) = &operation.request {
                self.add_scans(nested);
            }
        }
    }

    fn add(&mut self, request: &'a TxnRequest, keys: &impl KeyIndexReader) {
        for compare in request.compare.iter().filter(|compare| needs_values(compare)) {
            if compare::is_sliced(compare) {
                self.compared.push(interval(&compare.key, &compare.range_end));
            } else {
                self.add_fetch(keys.newest_value_length(&compare.key));
            }
        }
        let all = request.success.iter().chain(&request.failure);
        let all = (self.takes_all_branches).then(|| all.filter_map(|operation| operation.request.as_ref()));
        let possible = all.is_none().then(|| possible_operations(request, keys, NEWEST));
        for operation in all.into_iter().flatten().chain(possible.into_iter().flatten()) {
            match operation {
                Request::RequestRange(request) => {
                    self.estimate.reading_operations += 1;
                    if self.has_written && !request.range_end.is_empty() && request.revision <= 0 {
                        let keys = 0;
                        let new_bytes = self.new_bytes;
                        self.estimate.held_ranges.push(HeldRange {
                            request,
                            keys,
                            new_bytes,
                        });
                    }
                }
                Request::RequestPut(put) => {
                    if put.ignore_value {
                        self.estimate.kept_bytes += keys.newest_value_length(&put.key);
                        self.add_fetch(KEPT_VALUE_BYTES);
                    }
                    self.new_bytes += size_of::<RangeResultKey>() + put.key.len();
                    self.add_write(put.prev_kv);
                }
                Request::RequestDeleteRange(delete) => self.add_deletion(delete),
                Request::RequestTxn(nested) => {
                    self.estimate.other_operations += 1;
                    self.add(nested, keys);
                }
            }
        }
    }

    fn count_held_keys(&mut self, keys: &impl KeyIndexReader) {
        self.estimate.held_ranges.truncate(self.held);
        for range in &mut self.estimate.held_ranges {
            range.keys = RangeEvaluator::rows_at_most(range.request, keys, NEWEST) as usize;
        }
    }

    fn add_deletion(&mut self, request: &'a DeleteRangeRequest) {
        if !request.range_end.is_empty() {
            self.deleted.push(interval(&request.key, &request.range_end));
        }
        self.add_write(request.prev_kv);
    }

    fn add_fetch(&mut self, value_bytes: usize) {
        self.reads_value = true;
        self.work_bytes += RECORD_BYTES + value_bytes;
    }

    fn add_write(&mut self, returns_records: bool) {
        self.has_written = true;
        self.held = self.estimate.held_ranges.len();
        self.estimate.reading_operations += usize::from(returns_records);
        self.estimate.other_operations += usize::from(!returns_records);
    }
}

fn variable(stored_bytes: usize, work_bytes: usize) -> WriteCost {
    WriteCost {
        stored_bytes,
        work_bytes: work_bytes.max(VARIABLE_BYTES_MIN),
        is_variable: true,
        ..WriteCost::default()
    }
}

fn interval<'a>(key: &'a [u8], range_end: &'a [u8]) -> KeyInterval<'a> {
    (key, RangeEnd::from_request(range_end))
}

/// The keys in `ranges`, and the work of deleting them. Tombstones count as work and not as stored bytes, because the
/// disk's reserve has room for all of them.
fn deletion_work(ranges: Vec<KeyInterval<'_>>, keys: &impl KeyIndexReader) -> (usize, usize) {
    let deleted = measure(ranges, keys, MEASURED_KEYS, <[u8]>::len);
    (
        deleted.keys,
        deleted.keys * (RECORD_BYTES + DELETION_BYTES) + deleted.bytes,
    )
}

struct RangeSize {
    keys: usize,
    bytes: usize,
}

/// Counts each key in `ranges` once, and estimates the sum of their `size` from the first `sample` of them.
fn measure(
    mut ranges: Vec<KeyInterval<'_>>,
    keys: &impl KeyIndexReader,
    sample: usize,
    size: impl Fn(&[u8]) -> usize,
) -> RangeSize {
    ranges.retain(|(start, end)| end.contains(start, start));
    let mut count = 0;
    let mut measured = 0;
    let mut bytes = 0;
    for (start, end) in union(ranges) {
        // At the newest revision, a count is complete after one step.
        count += keys.count(start, end, NEWEST).0 as usize;
        if measured < sample {
            keys.range(start, end, NEWEST, &mut |key, _| {
                (measured, bytes) = (measured + 1, bytes + size(key));
                match measured < sample {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
        }
    }
    RangeSize {
        keys: count,
        bytes: bytes * count / measured.max(1),
    }
}
