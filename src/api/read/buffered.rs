//! Answers that are made whole before they are sent: transactions, and writes that show what was there before.
//!
//! Small ones are made in the call's own turn, or as soon as a few pages have come from the disk. For larger ones a
//! task among the long reads takes hold of the memory first: of the records it fetches, and of twice the answer, which
//! is a message and its bytes for a moment. Larger responses to writes are streamed instead, see `written`.

use crate::api::answer::{self, Runs, encode};
use crate::api::core::{ApiCore, Caller, Context, Decided, Ended, Pace, Wanted, WriteRequest};
use crate::api::error;
use crate::api::memory::Grant;
use crate::api::read::cached::{finish_cached, is_quick};
use crate::api::read::sliced;
use crate::api::read::written::{Response, failure_after_apply};
use crate::api::records::{Cached, PageReads, Records};
use crate::grpc::Status;
use crate::limits::{API_DIRECT_ROWS, API_PART_BYTES, API_SLICE_ROWS, API_SMALL_LOADS};
use crate::mvcc::index::{KeyReader, Pinned};
use crate::mvcc::readers::Hold;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::net::Net;
use crate::pages::{PageAddress, RecordId};
use crate::proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};
use crate::reactor::serve;
use crate::state::compare::Comparing;
use crate::state::outcome::{Answer, OperationOutcome, RangeOutcome, TxnOutcome};
use crate::state::plan;
use crate::state::range::{RangeRows, RangeRun, Readable};
use bytes::Bytes;

/// What is missing to make an answer.
pub(in crate::api) enum Lacking {
    /// Records that are not in memory.
    Records(Vec<Revision>),
    /// It is too large to be made whole.
    Room,
}

pub(in crate::api) fn read_txn(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    request: TxnRequest,
) -> Result<(), Status> {
    core.decided(caller, Decided::Readable(net.now()));
    // Which branch is taken, and how many compares that takes, is not known yet.
    let ranges = (request.compare.len() + request.success.len().max(request.failure.len())) as u64;
    core.metrics().ranges.add(ranges);
    core.metrics().read_txns.add(u64::from(ranges > 1));
    answer_txn(core, net, caller, request, API_SMALL_LOADS)
}

/// Answers from the newest view, and tries again after each of up to `loads` pages that it lacks.
fn answer_txn(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    request: TxnRequest,
    loads: usize,
) -> Result<(), Status> {
    let index = core.index.clone();
    let pinned = index.pin();
    let view = pinned.view();
    let readable = core.readable(caller, view, Wanted::Txn(&request))?;
    match read_small_txn(&request, readable, &pinned, &core.pages, core.settings.identity, net)? {
        Ok(bytes) if !waits_for_memory(net, caller, &bytes, loads) => {
            return core.answer_bytes(net, caller, &bytes);
        }
        Err(Cached::Lacks(address, id)) if loads > 0 && is_quick(&address) && core.store.has(view) => {
            after_load(
                core,
                caller,
                view,
                (address, id),
                |_, ended| ended,
                move |core, net, _| {
                    if let Err(status) = answer_txn(core, net, caller, request, loads - 1) {
                        core.fail(net, caller, &status);
                    }
                },
            );
            return Ok(());
        }
        _ => {}
    }
    let view = view.clone();
    drop(pinned);
    let at_main = lowest_revision(&request, &view);
    let identity = core.settings.identity;
    core.run(net, caller, view, at_main, Pace::Long, move |task, view| async move {
        let mut grant = task.grant();
        let bytes = make_read(&task, view, readable, &request, identity, &mut grant).await?;
        task.send_whole(bytes).await
    });
    Ok(())
}

/// Loads a page for a record and goes on, among the calls: behind long reads a small answer would wait for long.
fn after_load(
    core: &mut ApiCore,
    caller: Caller,
    view: &View,
    (address, id): (PageAddress, RecordId),
    failure: fn(&Context, Ended) -> Ended,
    go_on: impl FnOnce(&mut ApiCore, &mut Net, &View) + 'static,
) {
    let view = view.clone();
    core.spawn_task(caller, Pace::Short, None, move |cx| async move {
        let loaded = cx.pages.load_ahead(&view, &address, id).await.map_err(Ended::from);
        loaded
            .and_then(|()| cx.check_open())
            .map_err(|ended| failure(&cx, ended))?;
        cx.connections.with(|core, net| go_on(core, net, &view));
        Err(Ended::HandedOver)
    });
}

/// Whether an answer that needed the disk goes to the long reads after all, which wait for memory and are not refused.
fn waits_for_memory(net: &Net, caller: Caller, answer: &[u8], loads: usize) -> bool {
    loads < API_SMALL_LOADS && !caller.has_memory(net, answer.len())
}

/// A write whose answer shows records.
pub(in crate::api) struct Shown {
    pub payload: WriteRequest,
    pub answer: Answer,
}

/// Shows what a write did: at once when that is little and in the window, else by a task.
pub(in crate::api) fn show(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    shown: Shown,
    view: &View,
    hold: Option<Hold>,
) {
    show_within(core, net, caller, shown, view, hold, API_SMALL_LOADS);
}

/// Tries again after each of up to `loads` pages that a few records lack.
fn show_within(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    shown: Shown,
    view: &View,
    hold: Option<Hold>,
    loads: usize,
) {
    if !core.store.has(view) {
        // What it shows was in a store that was replaced since: the answer comes too late.
        return core.fail(net, caller, &error::timed_out());
    }
    let encoded = encode_small_write(core, &shown, view);
    if let Ok(bytes) = &encoded
        && bytes.len() <= API_PART_BYTES
        && caller.has_memory(net, bytes.len())
    {
        return core.reply(net, caller, bytes.len(), |out| out.extend_from_slice(bytes));
    }
    if core.connections().is_none() {
        // No task starts during shutdown.
        return core.fail(net, caller, &error::timed_out());
    }
    if let Err(Cached::Lacks(address, id)) = encoded
        && loads > 0
        && is_quick(&address)
    {
        let retry = move |core: &mut ApiCore, net: &mut Net, view: &View| {
            show_within(core, net, caller, shown, view, hold, loads - 1);
        };
        return after_load(core, caller, view, (address, id), failure_after_apply, retry);
    }
    // Its records were kept by the answer's own hold (rule 13), and are from now on kept as those of other reads.
    let reads_at = shown.answer.reads_at();
    reads_at.into_iter().for_each(|at_main| core.begin_reading(at_main));
    drop(hold);
    // A compaction that came before may be waiting for it already.
    core.hurry_reads();
    let response = Response::new(&shown.payload, shown.answer, core.settings.identity, view.term);
    core.spawn_task(caller, Pace::Long, reads_at, move |cx| async move {
        response
            .send(&cx)
            .await
            .map_err(|ended| failure_after_apply(&cx, ended))
    });
}

/// The response to a write, or the page that it lacks; [`Cached::No`] when it is too large to be made in this turn.
fn encode_small_write(core: &ApiCore, shown: &Shown, view: &View) -> Result<Bytes, Cached> {
    let pinned = core.index.pin();
    let rows = match (&shown.answer, &shown.payload) {
        (Answer::Delete(delete), _) => delete.previous.len() as u64,
        (Answer::Txn(txn), WriteRequest::Txn(request)) => rows_at_most(request, txn, &pinned),
        _ => 1,
    };
    if rows > API_SLICE_ROWS as u64 {
        return Err(Cached::No);
    }
    let mut records = Records::resident(view);
    let encode = |records: &Records<'_>| encode_write(&pinned, shown, core.settings.identity, view, records);
    let missing = match encode(&records) {
        Ok(bytes) => return Ok(bytes),
        Err(Lacking::Room) => return Err(Cached::No),
        Err(Lacking::Records(missing)) => missing,
    };
    match records.take_cached(&core.pages, &missing, API_PART_BYTES) {
        Cached::All => encode(&records).map_err(|_| Cached::No),
        lacks @ Cached::Lacks(..) if missing.len() <= API_DIRECT_ROWS => Err(lacks),
        _ => Err(Cached::No),
    }
}

/// At most how many records the response to an applied transaction returns or sorts.
fn rows_at_most(request: &TxnRequest, txn: &TxnOutcome, keys: &impl KeyReader) -> u64 {
    let branch = if txn.succeeded {
        &request.success
    } else {
        &request.failure
    };
    let rows = |(operation, outcome): (&RequestOp, &OperationOutcome)| match (outcome, &operation.request) {
        (OperationOutcome::Range(RangeOutcome::Found(run)), _) => run.rows().len() as u64,
        (OperationOutcome::Range(RangeOutcome::Later { at_main, .. }), Some(Request::RequestRange(range)))
            if !range.range_end.is_empty() =>
        {
            RangeRun::rows_at_most(range, keys, *at_main)
        }
        (OperationOutcome::Txn(nested), Some(Request::RequestTxn(request))) => rows_at_most(request, nested, keys),
        (OperationOutcome::Delete(delete), _) => delete.previous.len() as u64,
        _ => 1,
    };
    branch.iter().zip(&txn.operations).map(rows).sum()
}

async fn make_read(
    cx: &Context,
    view: View,
    readable: Readable,
    request: &TxnRequest,
    identity: answer::Identity,
    grant: &mut Grant,
) -> Result<Bytes, Ended> {
    let mut records = Records::resident(&view);
    let missing = {
        let pinned = cx.index.pin();
        records.missing(plan::needed_by_txn(request, &pinned, view.revision))
    };
    cx.fetch(&view, &mut records, missing, grant).await?;
    let mut comparing = Comparing::new(request);
    while !comparing.is_done() {
        comparing.step(&cx.index.pin(), view.revision, &records);
        serve::yield_now().await;
        cx.check_open()?;
    }
    let decided = plan::decide_compared(request, &comparing, &cx.index.pin(), readable, &records)
        .map_err(|error| Ended::Failed(error::status(&error)))?;
    let mut found = Vec::with_capacity(decided.ranges.len());
    for run in decided.ranges {
        let rows = sliced::find(cx, &view, run, &mut records, grant).await?;
        let shown = answer::shown_revisions(&rows);
        let missing = records.missing(shown);
        cx.fetch(&view, &mut records, missing, grant).await?;
        found.push(rows);
    }
    let bytes: usize = found.iter().map(|rows| answer::rows_length(rows, &records)).sum();
    cx.grow(grant, 2 * bytes).await?;
    let header = identity.header(decided.revision, view.term);
    let response = answer::read_txn_response(header, decided.succeeded, &found, &records);
    Ok(encode(&response.expect("nothing is missing")))
}

/// The answer to a small transaction, or the page that it lacks; [`Cached::No`] when it is not so small.
fn read_small_txn(
    request: &TxnRequest,
    readable: Readable,
    keys: &Pinned<'_, View>,
    pages: &PageReads,
    identity: answer::Identity,
    net: &mut Net,
) -> Result<Result<Bytes, Cached>, Status> {
    let view = keys.view();
    let mut records = Records::resident(view);
    let needed = plan::needed_by_txn(request, keys, view.revision);
    let values = needed.len();
    // Each page that comes has all rows found again, which is much for many of them.
    let if_few = |lacking, rows: usize| {
        if values + rows <= API_DIRECT_ROWS {
            lacking
        } else {
            Cached::No
        }
    };
    let missing = records.missing(needed);
    let mut comparing = Comparing::new(request);
    let compared = records.take_cached(pages, &missing, API_PART_BYTES);
    if !compared.is_all() {
        return Ok(Err(if_few(compared, 0)));
    }
    if !comparing.step(keys, view.revision, &records) {
        return Ok(Err(Cached::No));
    }
    let mut decided =
        plan::decide_compared(request, &comparing, keys, readable, &records).map_err(|error| error::status(&error))?;
    if !run_short(&mut decided.ranges, keys, net) {
        return Ok(Err(Cached::No));
    }
    let finished = finish_cached(keys, &mut records, pages, |runs| -> Vec<RangeRows> {
        decided.ranges.iter().map(|run| runs.finish(run.clone())).collect()
    });
    let rows = decided.ranges.iter().map(|run| run.rows().len()).sum();
    let ranges = match finished {
        Ok(ranges) => ranges,
        Err(lacking) => return Ok(Err(if_few(lacking, rows))),
    };
    let bytes: usize = ranges.iter().map(|rows| answer::rows_length(rows, &records)).sum();
    if bytes > API_PART_BYTES {
        return Ok(Err(Cached::No));
    }
    let header = identity.header(decided.revision, view.term);
    let response = answer::read_txn_response(header, decided.succeeded, &ranges, &records);
    Ok(response.map(|response| encode(&response)).ok_or(Cached::No))
}

/// Runs the ranges of a transaction if all of them together are short. Whether they were.
fn run_short(ranges: &mut [RangeRun], keys: &impl KeyReader, net: &mut Net) -> bool {
    let mut left = API_SLICE_ROWS;
    ranges.iter_mut().all(|run| {
        let is_whole = run.step(keys);
        net.spend(run.counted());
        let is_short = is_whole && run.rows().len() <= left;
        left = left.saturating_sub(run.rows().len());
        is_short
    })
}

/// The oldest revision that a read-only transaction looks at, as far as it can be read.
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

/// The response to a write, or what is missing for it.
fn encode_write(
    keys: &impl KeyReader,
    shown: &Shown,
    identity: answer::Identity,
    view: &View,
    records: &Records<'_>,
) -> Result<Bytes, Lacking> {
    let header = |revision| Some(identity.header(revision, view.term));
    let complete = "nothing is missing";
    let check = |missing: Vec<Revision>, bytes: &dyn Fn() -> usize| match missing.is_empty() {
        false => Err(Lacking::Records(missing)),
        true if bytes() > API_PART_BYTES => Err(Lacking::Room),
        true => Ok(()),
    };
    match (&shown.answer, &shown.payload) {
        (Answer::Put(put), _) => {
            check(records.missing(put.previous), &|| records.length(put.previous))?;
            let response = answer::put_response(put, header(put.revision), records);
            Ok(encode(&response.expect(complete)))
        }
        (Answer::Delete(delete), _) => {
            let shown = || delete.previous.iter().copied();
            check(records.missing(shown()), &|| records.length(shown()))?;
            let response = answer::delete_response(delete, header(delete.revision), records);
            Ok(encode(&response.expect(complete)))
        }
        (Answer::Txn(txn), WriteRequest::Txn(request)) => {
            let mut runs = Runs {
                keys,
                records,
                missing: Vec::new(),
            };
            let shown = runs.txn(request, txn.clone());
            check(runs.missing, &|| answer::txn_length(&shown, records))?;
            let response = answer::txn_response(&shown, header(txn.revision), records);
            Ok(encode(&response.expect(complete)))
        }
        _ => unreachable!("only these show records"),
    }
}
