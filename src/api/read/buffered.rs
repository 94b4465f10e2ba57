//! Answers that are made whole before they are sent: transactions, and writes that show what was there before.
//!
//! Small ones are made in the call's own turn, or as soon as a few pages have come from the disk. For larger ones a
//! task among the long reads takes hold of the memory first: of the records it fetches, and of twice the answer, which
//! is a message and its bytes for a moment.

use crate::api::answer::{self, Runs, encode};
use crate::api::core::{ApiCore, Caller, Context, Decided, Ended, Pace, Wanted, WriteRequest};
use crate::api::error;
use crate::api::memory::Grant;
use crate::api::read::cached::{finish_cached, is_quick};
use crate::api::read::sliced;
use crate::api::records::{Cached, PageReads, Records};
use crate::grpc::Status;
use crate::limits::{API_DIRECT_ROWS, API_PART_BYTES, API_SLICE_ROWS, API_SMALL_LOADS};
use crate::log_core::messages::Dropped;
use crate::mvcc::index::{KeyReader, Pinned};
use crate::mvcc::readers::Hold;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::net::Net;
use crate::pages::{PageAddress, RecordId};
use crate::proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};
use crate::reactor::serve;
use crate::state::compare::Comparing;
use crate::state::outcome::Answer;
use crate::state::plan;
use crate::state::range::{RangeRows, RangeRun, Readable, Row};
use bytes::Bytes;

/// What is missing to make an answer.
pub(in crate::api) enum Lacking {
    /// Records that are not in memory.
    Records(Vec<Revision>),
    /// Leave to make so many bytes.
    Memory(usize),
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
            after_load(core, caller, view, (address, id), move |core, net, _| {
                if let Err(status) = answer_txn(core, net, caller, request, loads - 1) {
                    core.fail(net, caller, &status);
                }
            });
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
    go_on: impl FnOnce(&mut ApiCore, &mut Net, &View) + 'static,
) {
    let view = view.clone();
    core.spawn_task(caller, Pace::Short, None, move |cx| async move {
        cx.pages.load_ahead(&view, &address, id).await?;
        cx.check_open()?;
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
    let identity = core.settings.identity;
    let index = core.index.clone();
    let mut records = Records::resident(view);
    let encode = |records: &Records<'_>| {
        let pinned = index.pin();
        encode_write(&pinned, &shown, identity, view, records, API_PART_BYTES)
    };
    let encoded = match encode(&records) {
        Err(Lacking::Records(missing)) => match records.take_cached(&core.pages, &missing, API_PART_BYTES) {
            Cached::All => encode(&records),
            Cached::Lacks(address, id) if loads > 0 && is_quick(&address) && missing.len() <= API_DIRECT_ROWS => {
                return after_load(core, caller, view, (address, id), move |core, net, view| {
                    show_within(core, net, caller, shown, view, hold, loads - 1);
                });
            }
            _ => Err(Lacking::Records(missing)),
        },
        encoded => encoded,
    };
    if let Ok(bytes) = encoded
        && !waits_for_memory(net, caller, &bytes, loads)
    {
        let sent = core.answer_bytes(net, caller, &bytes);
        return core.fail_if(net, caller, sent.map_err(of_applied_write));
    }
    // What its ranges read was kept by the answer's own hold (rule 13), and is from now on as that of other
    // reads. What else it names is in the view.
    let view = view.clone();
    let reads_at = hold.as_ref().map(Hold::at_main);
    reads_at.into_iter().for_each(|at_main| core.begin_reading(at_main));
    drop(hold);
    // A compaction that came before may be waiting for it already.
    core.hurry_reads();
    core.spawn_task(caller, Pace::Long, reads_at, move |task| async move {
        let mut grant = task.grant();
        let bytes = match make_shown(&task, view, &shown, identity, &mut grant).await {
            Err(Ended::Failed(status)) => return Err(of_applied_write(status).into()),
            made => made?,
        };
        drop(shown);
        task.send_whole(bytes).await
    });
}

/// "Too many requests" tells a client that its write had no effect, so one that was applied times out instead.
fn of_applied_write(status: Status) -> Status {
    match status == error::dropped(Dropped::TooManyRequests) {
        true => error::timed_out(),
        false => status,
    }
}

async fn make_shown(
    cx: &Context,
    view: View,
    shown: &Shown,
    identity: answer::Identity,
    grant: &mut Grant,
) -> Result<Bytes, Ended> {
    let mut records = Records::resident(&view);
    let mut bytes_max = API_PART_BYTES;
    loop {
        let encoded = encode_write(&cx.index.pin(), shown, identity, &view, &records, bytes_max);
        match encoded {
            Ok(bytes) => return Ok(bytes),
            Err(Lacking::Records(missing)) => cx.fetch(&view, &mut records, missing, grant).await?,
            Err(Lacking::Memory(bytes)) => {
                cx.grow(grant, 2 * bytes).await?;
                bytes_max = bytes;
            }
        }
    }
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

/// About what the rows of a transaction's ranges would take in memory, were it carried out on `view`. Both branches
/// count.
pub(in crate::api) fn rows_bytes(request: &TxnRequest, keys: &impl KeyReader, view: &View) -> usize {
    let mut rows = 0u64;
    let (mut outermost, mut transactions) = (Some(request), Vec::new());
    while let Some(request) = outermost.take().or_else(|| transactions.pop()) {
        for RequestOp { request } in request.success.iter().chain(&request.failure) {
            match request {
                Some(Request::RequestRange(range)) if !range.range_end.is_empty() => {
                    rows += RangeRun::rows_at_most(range, keys, view.revision);
                }
                Some(Request::RequestTxn(nested)) => transactions.push(nested),
                _ => {}
            }
        }
    }
    usize::try_from(rows)
        .unwrap_or(usize::MAX)
        .saturating_mul(size_of::<Row>())
}

/// The response to a write, or what is missing for it. At most `bytes_max` bytes of records are shown.
fn encode_write(
    keys: &impl KeyReader,
    shown: &Shown,
    identity: answer::Identity,
    view: &View,
    records: &Records<'_>,
    bytes_max: usize,
) -> Result<Bytes, Lacking> {
    let header = |revision| Some(identity.header(revision, view.term));
    let complete = "nothing is missing";
    let check = |missing: Vec<Revision>, bytes: &dyn Fn() -> usize| match missing.is_empty() {
        false => Err(Lacking::Records(missing)),
        true if bytes() > bytes_max => Err(Lacking::Memory(bytes())),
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
