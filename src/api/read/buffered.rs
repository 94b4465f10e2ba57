//! Encodes small responses whole: those to ranges, to read-only transactions, and to writes that return records.
//!
//! Transactions and writes also run their `plan` here. They start again after each page load, unlike a `range`.

use crate::core::{
    CallParts, Caller, KeyReadingRequest, RaftWaitProgress, ReadPath, TaskExit, TaskPriority, WriteRequest,
};
use crate::encode::{self, TxnRangeResolver, encode};
use crate::error;
use crate::limits::{API_PART_BYTES, API_SLICE_ROWS, API_SMALL_LOADS, TXN_INLINE_SCANS};
use crate::read::long_txn;
use crate::read::memory::ReadMemoryReservation;
use crate::read::plan::{MissingPage, Obstacle, Plan, plan};
use crate::read::records::{PageReader, Records};
use crate::read::sorted::SortMemory;
use crate::read::streamed::{StreamedResponse, failure_after_apply};
use bytes::Bytes;
use ringd_grpc_server::Net;
use ringd_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};
use ringd_proto::interval::RangeEnd;
use ringd_rpc::grpc::Status;
use ringd_state_machine::mvcc::index::{KeyIndexReader, PinnedIndex};
use ringd_state_machine::mvcc::readers::CompactionGuard;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::compare::{TxnRangeCompareEvaluator, needs_values};
use ringd_state_machine::state::outcome::{ApplyResponse, RangeOutcome, TxnOperationOutcome, TxnOutcome};
use ringd_state_machine::state::plan::{decide_compared, needed_by_txn};
use ringd_state_machine::state::range::{RangeEvaluator, RangeQueryResult, ReadableRevisions};

/// Why the response to a write cannot be encoded right away.
pub(crate) enum EncodeFailure {
    /// The response needs these records, which are not in memory.
    MissingRecords(Vec<Revision>),
    /// The response is too large to be buffered.
    TooLarge,
}

/// Encodes the response to a range whose key-values have been found.
pub(super) fn encode_range(
    run: &RangeEvaluator,
    keys: &PinnedIndex<'_, View>,
    view: &View,
    pages: &PageReader,
    identity: encode::Identity,
) -> Result<Vec<u8>, Obstacle> {
    let mut records = Records::resident(view);
    let rows = finish_cached(keys, &mut records, pages, |runs| runs.finish(run.clone()))?;
    if encode::rows_length(&rows, &records) > API_PART_BYTES {
        return Err(Obstacle::TooLarge);
    }
    let header = identity.header(rows.revision, view.term);
    encode::range_response(&header, &rows, &records).ok_or(Obstacle::TooLarge)
}

/// Runs `finish`, and retries with the records that it lacks taken from the page cache. Fails if they are not cached.
fn finish_cached<T>(
    keys: &PinnedIndex<'_, View>,
    records: &mut Records<'_>,
    pages: &PageReader,
    finish: impl Fn(&mut TxnRangeResolver<'_, PinnedIndex<'_, View>>) -> T,
) -> Result<T, Obstacle> {
    loop {
        let mut runs = TxnRangeResolver {
            keys,
            records,
            missing: Vec::new(),
        };
        let finished = finish(&mut runs);
        let missing = runs.missing;
        if missing.is_empty() {
            return Ok(finished);
        }
        records.take_cached(pages, &missing, API_PART_BYTES)?;
    }
}

pub(crate) fn read_txn(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    request: TxnRequest,
) -> Result<(), Status> {
    parts.calls.set_progress(caller, RaftWaitProgress::Readable(net.now()));
    // The range count for the metrics is an estimate: the branch taken and the number of compares evaluated are not
    // known yet.
    let ranges = (request.compare.len() + request.success.len().max(request.failure.len())) as u64;
    parts.env.metrics.ranges.add(ranges);
    parts.env.metrics.read_txns.add(u64::from(ranges > 1));
    serve_read_txn(parts, net, caller, request, API_SMALL_LOADS)
}

/// Serves a read-only transaction from the newest view. On a page cache miss, loads the page and retries, up to
/// `loads` times.
fn serve_read_txn(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    request: TxnRequest,
    loads: usize,
) -> Result<(), Status> {
    let identity = parts.env.identity();
    let (header, readable, pin) = loop {
        let index = parts.reads.index.clone();
        let pinned = index.pin();
        let view = pinned.view();
        let readable = parts.auth(caller).readable(view, KeyReadingRequest::Txn(&request))?;
        let attempt = read_small_txn(&request, readable, &pinned, &parts.reads.pages, identity, net)?;
        match plan(attempt, loads, |length| caller.has_memory(net, length)) {
            Plan::Reply(bytes) => {
                parts.reply(net, caller, bytes.len(), |out| out.extend_from_slice(&bytes));
                return Ok(());
            }
            Plan::Load(page) if parts.reads.store.owns(view) => {
                let retry = move |parts: &mut CallParts<'_>, net: &mut Net, _: &View| {
                    let result = serve_read_txn(parts, net, caller, request, loads - 1);
                    parts.fail_if(net, caller, result);
                };
                after_load(parts, caller, view, page, std::convert::identity, retry);
                return Ok(());
            }
            Plan::Load(_) | Plan::Scan | Plan::Stream => {}
        }
        if let Some(pin) = parts.reads.pin_read(view, lowest_revision(&request, view)) {
            break (identity.header_of(view), readable, pin);
        }
    };
    parts.spawn_read(caller, pin, TaskPriority::Long, move |task| async move {
        long_txn::send(&task, &header, readable, request).await
    });
    Ok(())
}

/// Loads a page and calls `resume`, at foreground priority so that a small response does not queue behind long reads.
fn after_load(
    parts: &mut CallParts<'_>,
    caller: Caller,
    view: &View,
    MissingPage { address, id }: MissingPage,
    failure: fn(TaskExit) -> TaskExit,
    resume: impl FnOnce(&mut CallParts<'_>, &mut Net, &View) + 'static,
) {
    let view = view.clone();
    parts.spawn_task(caller, TaskPriority::Foreground, None, move |cx| async move {
        let loaded = cx
            .pages()
            .load_with_read_ahead(&view, &address, id)
            .await
            .map_err(TaskExit::from);
        loaded.and_then(|()| cx.check_open()).map_err(failure)?;
        cx.core.with_calls(|parts, net| resume(parts, net, &view));
        Err(TaskExit::HandedOver)
    });
}

/// An applied write whose response may contain records.
pub(crate) struct AppliedWrite {
    pub payload: WriteRequest,
    pub answer: ApplyResponse,
    pub memory: Option<Box<ReadMemoryReservation>>,
}

/// Responds to a write: immediately if the response is small and its records are in memory, otherwise from a task.
pub(crate) fn respond_to_write(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    write: AppliedWrite,
    view: &View,
    hold: Option<CompactionGuard>,
) {
    respond_to_write_within(parts, net, caller, write, view, hold, API_SMALL_LOADS);
}

/// Responds to a write. On a cache miss for a few records, loads the page and retries, up to `loads` times.
fn respond_to_write_within(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    write: AppliedWrite,
    view: &View,
    hold: Option<CompactionGuard>,
    loads: usize,
) {
    if !parts.reads.store.owns(view) {
        // The response's records were in a store that a raft snapshot has since replaced.
        return parts.fail(net, caller, &error::timed_out());
    }
    let attempt = encode_small_write(parts.reads, parts.env.identity(), &write, view);
    let next = plan(attempt, loads, |length| caller.has_memory(net, length));
    if let Plan::Reply(bytes) = &next {
        return parts.reply(net, caller, bytes.len(), |out| out.extend_from_slice(bytes));
    }
    if parts.env.handle().is_none() {
        // The response needs an async task, and none starts during shutdown.
        return parts.fail(net, caller, &error::timed_out());
    }
    if let Plan::Load(page) = next {
        let retry = move |parts: &mut CallParts<'_>, net: &mut Net, view: &View| {
            respond_to_write_within(parts, net, caller, write, view, hold, loads - 1);
        };
        return after_load(parts, caller, view, page, failure_after_apply, retry);
    }
    // Pin the revision before dropping `hold`, which keeps compaction off these records (`docs/internals/safety.md`,
    // rule 13).
    let reads_at = write.answer.reads_at();
    reads_at.into_iter().for_each(|at_main| parts.reads.pins.pin(at_main));
    drop(hold);
    // Start the time limit for reads, because an earlier compaction may already be waiting for this pinned revision.
    parts.start_read_deadline();
    let response = StreamedResponse::of_write(&write.payload, write.answer, parts.env.identity(), view.term);
    let reserved = write.memory;
    parts.spawn_task(caller, TaskPriority::Long, reads_at, move |cx| async move {
        let memory = reserved.map_or_else(|| SortMemory::new(&cx), |grant| SortMemory::reserved(&cx, *grant));
        response.send(&cx, memory).await.map_err(failure_after_apply)
    });
}

/// Encodes the response to a write, if it is small and its records are in memory.
fn encode_small_write(
    reads: &ReadPath,
    identity: encode::Identity,
    write: &AppliedWrite,
    view: &View,
) -> Result<Bytes, Obstacle> {
    let pinned = reads.index.pin();
    let is_short = match (&write.answer, &write.payload) {
        (ApplyResponse::Delete(delete), _) => delete.previous.len() <= API_SLICE_ROWS,
        (ApplyResponse::Txn(txn), WriteRequest::Txn(request)) => {
            rows_left(request, txn, &pinned, API_SLICE_ROWS).is_some()
        }
        _ => true,
    };
    if !is_short {
        return Err(Obstacle::TooLarge);
    }
    let mut records = Records::resident(view);
    let encode = |records: &Records<'_>| encode_write(&pinned, write, identity, view, records);
    let missing = match encode(&records) {
        Ok(bytes) => return Ok(bytes),
        Err(EncodeFailure::TooLarge) => return Err(Obstacle::TooLarge),
        Err(EncodeFailure::MissingRecords(missing)) => missing,
    };
    let cached = records.take_cached(&reads.pages, &missing, API_PART_BYTES);
    cached.map_err(|obstacle| obstacle.among(missing.len()))?;
    encode(&records).map_err(|_| Obstacle::TooLarge)
}

/// Subtracts the records that the response to an applied transaction may return or sort; `None` if they exceed `left`.
/// Operations and scans count too, because they are work even if they return nothing.
fn rows_left(request: &TxnRequest, txn: &TxnOutcome, keys: &impl KeyIndexReader, mut left: usize) -> Option<usize> {
    let branch = if txn.succeeded {
        &request.success
    } else {
        &request.failure
    };
    for (operation, outcome) in branch.iter().zip(&txn.operations) {
        let rows = match (outcome, &operation.request) {
            (TxnOperationOutcome::Range(RangeOutcome::Evaluated(run)), _) => run.rows().len(),
            (
                TxnOperationOutcome::Range(RangeOutcome::Deferred { at_main, .. }),
                Some(Request::RequestRange(range)),
            ) if !range.range_end.is_empty() => {
                // At an old revision, even a count can take several slices.
                let (_, None) = keys.count(&range.key, RangeEnd::from_request(&range.range_end), *at_main) else {
                    return None;
                };
                (RangeEvaluator::rows_at_most(range, keys, *at_main) as usize).max(API_SLICE_ROWS / TXN_INLINE_SCANS)
            }
            (TxnOperationOutcome::Txn(nested), Some(Request::RequestTxn(request))) => {
                left = rows_left(request, nested, keys, left)?;
                0
            }
            (TxnOperationOutcome::Delete(delete), _) => delete.previous.len(),
            _ => 0,
        };
        left = left.checked_sub(rows.max(1))?;
    }
    Some(left)
}

/// Encodes the response to a read-only transaction, if it is small and its records are in memory.
fn read_small_txn(
    request: &TxnRequest,
    readable: ReadableRevisions,
    keys: &PinnedIndex<'_, View>,
    pages: &PageReader,
    identity: encode::Identity,
    net: &mut Net,
) -> Result<Result<Bytes, Obstacle>, Status> {
    // Even listing the revisions of a range's values takes unbounded time and memory.
    if (request.compare.iter()).any(|compare| needs_values(compare) && !compare.range_end.is_empty()) {
        return Ok(Err(Obstacle::TooLarge));
    }
    let is_scan = |operation: &&RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => !range.range_end.is_empty(),
        _ => false,
    };
    if request.success.iter().chain(&request.failure).filter(is_scan).count() > TXN_INLINE_SCANS {
        return Ok(Err(Obstacle::TooLarge));
    }
    let view = keys.view();
    let mut records = Records::resident(view);
    let needed = needed_by_txn(request, keys, view.revision);
    let values = needed.len();
    let missing = records.missing(needed);
    let mut comparing = TxnRangeCompareEvaluator::new(request);
    if let Err(obstacle) = records.take_cached(pages, &missing, API_PART_BYTES) {
        return Ok(Err(obstacle.among(values)));
    }
    if !comparing.step(keys, view.revision, &records) {
        return Ok(Err(Obstacle::TooLarge));
    }
    let mut decided =
        decide_compared(request, &comparing, keys, readable, &records).map_err(|error| error::status(&error))?;
    if !run_short(&mut decided.ranges, keys, net) {
        return Ok(Err(Obstacle::TooLarge));
    }
    let finished = finish_cached(keys, &mut records, pages, |runs| -> Vec<RangeQueryResult> {
        decided.ranges.iter().map(|run| runs.finish(run.clone())).collect()
    });
    let rows: usize = decided.ranges.iter().map(|run| run.rows().len()).sum();
    let ranges = match finished {
        Ok(ranges) => ranges,
        Err(obstacle) => return Ok(Err(obstacle.among(values + rows))),
    };
    let bytes: usize = ranges.iter().map(|rows| encode::rows_length(rows, &records)).sum();
    if bytes > API_PART_BYTES {
        return Ok(Err(Obstacle::TooLarge));
    }
    let header = identity.header(decided.revision, view.term);
    let response = encode::read_txn_response(header, decided.succeeded, &ranges, &records);
    Ok(response.map(|response| encode(&response)).ok_or(Obstacle::TooLarge))
}

/// Scans the index for a transaction's ranges. Returns false if together they have too many key-values.
fn run_short(ranges: &mut [RangeEvaluator], keys: &impl KeyIndexReader, net: &mut Net) -> bool {
    let mut left = API_SLICE_ROWS;
    ranges.iter_mut().all(|run| {
        let is_whole = run.step(keys);
        net.charge_keys(run.counted());
        let is_short = is_whole && run.found() <= left;
        left = left.saturating_sub(run.found());
        is_short
    })
}

/// The oldest revision that a read-only transaction reads, but no lower than the compact revision.
fn lowest_revision(request: &TxnRequest, view: &View) -> i64 {
    let revisions = request
        .success
        .iter()
        .chain(&request.failure)
        .map(|operation| match &operation.request {
            Some(Request::RequestRange(range)) if range.revision > 0 => range.revision,
            _ => view.revision,
        });
    let lowest = revisions.fold(view.revision, i64::min);
    lowest.max(view.compact_revision)
}

/// Encodes the response to a write from the records that are in memory.
fn encode_write(
    keys: &impl KeyIndexReader,
    write: &AppliedWrite,
    identity: encode::Identity,
    view: &View,
    records: &Records<'_>,
) -> Result<Bytes, EncodeFailure> {
    let header = |revision| Some(identity.header(revision, view.term));
    let complete = "all records were fetched";
    let check = |missing: Vec<Revision>, bytes: &dyn Fn() -> usize| match missing.is_empty() {
        false => Err(EncodeFailure::MissingRecords(missing)),
        true if bytes() > API_PART_BYTES => Err(EncodeFailure::TooLarge),
        true => Ok(()),
    };
    match (&write.answer, &write.payload) {
        (ApplyResponse::Put(put), _) => {
            check(records.missing(put.previous), &|| records.length(put.previous))?;
            let response = encode::put_response(put, header(put.revision), records);
            Ok(encode(&response.expect(complete)))
        }
        (ApplyResponse::Delete(delete), _) => {
            let previous = || delete.previous.iter().copied();
            check(records.missing(previous()), &|| records.length(previous()))?;
            let response = encode::delete_response(delete, header(delete.revision), records);
            Ok(encode(&response.expect(complete)))
        }
        (ApplyResponse::Txn(txn), WriteRequest::Txn(request)) => {
            let mut runs = TxnRangeResolver {
                keys,
                records,
                missing: Vec::new(),
            };
            let resolved = runs.txn(request, txn.clone());
            check(runs.missing, &|| encode::txn_length(&resolved, records))?;
            let response = encode::txn_response(&resolved, header(txn.revision), records);
            Ok(encode(&response.expect(complete)))
        }
        _ => unreachable!("only puts, deletions and transactions return records"),
    }
}
