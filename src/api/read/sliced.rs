//! Long ranges: answers of any length, their rows found as the caller takes them.
//!
//! A unary answer begins with its length, so the range is walked twice: once for the length, once for the bytes. Rows
//! in key order are found in the index each time, a few at a time, and none are kept. Other orders have to hold all
//! rows, against the memory budget.

use crate::api::answer::{self, Runs, row_bytes};
use crate::api::core::{ApiCore, Caller, Context, Ended, Pace, Read, Wanted};
use crate::api::error;
use crate::api::memory::{Grant, Grown};
use crate::api::method::Method;
use crate::api::read::rows::Batch;
use crate::api::records::Records;
use crate::grpc::Status;
use crate::limits::{API_PART_BYTES, API_SLICE_ROWS, API_STREAM_ROWS_MIN, API_WALK_ROWS};
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::net::Net;
use crate::proto::etcdserverpb::{RangeRequest, ResponseHeader};
use crate::proto::wire::{HeaderField, put_varint, varint_length};
use crate::reactor::serve;
use crate::state::StateError;
use crate::state::depth::decode;
use crate::state::range::{Projection, RangeRows, RangeRun, Row};
use crate::state::validate;
use bytes::Bytes;
use std::collections::VecDeque;
use std::rc::Rc;

/// What sorting a row takes for a moment, in sizes of the row.
const SORTING: usize = 3;

/// The rows of a range in the order in which they are shown. A clone goes on from the same place.
#[derive(Clone)]
struct Walk {
    source: Source,
    projection: Projection,
    batch: Batch,
}

#[derive(Clone)]
enum Source {
    /// The index, each time.
    Index { run: Box<RangeRun>, done: bool },
    /// All of them are here.
    Held { held: Rc<Held>, next: usize },
}

/// Rows that were sorted. Those whose records tell the rest are kept as their revisions.
struct Held {
    rows: Vec<Row>,
    revisions: Vec<Revision>,
    more: bool,
    count: i64,
    _memory: Grant,
}

impl Held {
    fn new(found: RangeRows, mut memory: Grant) -> Held {
        let RangeRows { rows, more, count, .. } = found;
        let by_record = found.projection != Projection::FromIndex;
        let (rows, revisions): (Vec<Row>, Vec<Revision>) = match by_record {
            true => (Vec::new(), rows.iter().map(|row| row.revision).collect()),
            false => (rows, Vec::new()),
        };
        let bytes = rows.iter().map(row_size).sum::<usize>() + size_of_val(&revisions[..]);
        memory.shrink(bytes);
        Held {
            rows,
            revisions,
            more,
            count,
            _memory: memory,
        }
    }

    /// Some rows from number `at` on.
    fn batch(&self, at: usize) -> VecDeque<Row> {
        let named = |revision: &Revision| Row {
            revision: *revision,
            create_revision: 0,
            version: 0,
            key: None,
        };
        let rows = self.rows.iter().skip(at).take(API_WALK_ROWS).cloned();
        let named = self.revisions.iter().skip(at).take(API_WALK_ROWS).map(named);
        rows.chain(named).collect()
    }
}

/// What a row takes in memory, its key included.
fn row_size(row: &Row) -> usize {
    size_of::<Row>() + row.key.as_ref().map_or(0, |key| key.len())
}

/// A part of a walk that was measured.
struct Measured {
    rows: usize,
    /// Bytes of the rows in a `RangeResponse`.
    length: usize,
    /// What is told at the end of a range, more and count, if nothing follows.
    end: Option<(bool, i64)>,
}

impl Walk {
    /// More and count, at the end of the walk.
    fn summary(self) -> (bool, i64) {
        match self.source {
            Source::Index { run, .. } => {
                let found = run.finish(|_| &[]);
                (found.more, found.count)
            }
            Source::Held { held, .. } => (held.more, held.count),
        }
    }
}

/// Goes on with a range that is long or needs the disk.
pub(in crate::api) fn spawn_range(core: &mut ApiCore, net: &mut Net, caller: Caller, view: View, run: &RangeRun) {
    let (at_main, run) = (run.at_main(), run.afresh());
    let header = core.settings.identity.header(view.revision, view.term);
    core.run(net, caller, view, at_main, Pace::Long, move |task, view| async move {
        let walk = walk(&task, run, view).await?;
        send_range(&task, &header, walk).await
    });
}

pub(in crate::api) fn range_stream(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let request: RangeRequest = decode(message).map_err(|error| error::stream_status(&error))?;
    validate::check_range_stream(&request).map_err(|error| error::status(&error))?;
    if !request.serializable && core.others_decide() {
        core.confirm(net, Read::RangeStream { caller, request });
        return Ok(());
    }
    range_stream_now(core, net, caller, &request)
}

/// Answers a range by a stream from what is published.
pub(in crate::api) fn range_stream_now(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    request: &RangeRequest,
) -> Result<(), Status> {
    let view = core.index.clone().pin().view().clone();
    let readable = core.readable(caller, &view, Wanted::Range(request))?;
    let run = RangeRun::new(request, readable).map_err(|error| error::status(&error))?;
    let (at_main, run) = (run.at_main(), run.afresh());
    let header = core.settings.identity.header(view.revision, view.term);
    let chunk_bytes = core.settings.max_request_bytes / 2;
    core.run(net, caller, view, at_main, Pace::Long, move |task, view| async move {
        let walk = walk(&task, run, view).await?;
        send_stream(&task, &header, walk, at_main, chunk_bytes).await
    });
    Ok(())
}

async fn walk(cx: &Context, run: RangeRun, view: View) -> Result<Walk, Ended> {
    let projection = run.projection();
    let source = if run.is_in_key_order() {
        Source::Index {
            run: Box::new(run),
            done: false,
        }
    } else {
        let mut memory = cx.grant();
        let found = find(cx, &view, run, &mut Records::resident(&view), &mut memory).await?;
        let held = Rc::new(Held::new(found, memory));
        Source::Held { held, next: 0 }
    };
    let batch = Batch::default();
    Ok(Walk {
        source,
        projection,
        batch,
    })
}

/// All rows of a range, sorted and cut, and what they take held.
pub(in crate::api) async fn find(
    cx: &Context,
    view: &View,
    mut run: RangeRun,
    records: &mut Records<'_>,
    grant: &mut Grant,
) -> Result<RangeRows, Ended> {
    loop {
        let before = run.rows().len();
        let done = run.step_within(&cx.index.pin(), API_SLICE_ROWS);
        let bytes: usize = run.rows()[before..].iter().map(row_size).sum();
        cx.grow(grant, SORTING * bytes).await?;
        serve::yield_now().await;
        cx.check_open()?;
        if done {
            break;
        }
    }
    if run.needs_values() {
        let missing = records.missing(run.rows().iter().map(|row| row.revision));
        cx.fetch(view, records, missing, grant).await?;
    }
    let pinned = cx.index.pin();
    Ok(Runs {
        keys: &pinned,
        records,
        missing: Vec::new(),
    }
    .finish(run))
}

/// Looks for more rows if none is left of the last batch, and yields then. Whether there is one.
async fn fill(cx: &Context, walk: &mut Walk) -> Result<bool, Ended> {
    while walk.batch.is_empty() {
        match &mut walk.source {
            Source::Index { done: true, .. } => return Ok(false),
            Source::Index { run, done } => {
                *done = run.step_within(&cx.index.pin(), API_WALK_ROWS);
                walk.batch.refill(run.take_rows().into());
            }
            Source::Held { held, next } => {
                walk.batch.refill(held.batch(*next));
                if walk.batch.is_empty() {
                    return Ok(false);
                }
                *next += walk.batch.len();
            }
        }
        serve::yield_now().await;
        cx.check_open()?;
    }
    Ok(true)
}

/// Hands the encoded row to `take`, wherever it is.
async fn with_row<R>(
    cx: &Context,
    view: &View,
    row: &Row,
    projection: Projection,
    buffer: &mut Vec<u8>,
    take: impl FnOnce(&[u8]) -> R,
) -> Result<R, Ended> {
    let mut records = Records::resident(view);
    if projection != Projection::FromIndex && records.bytes(row.revision).is_none() {
        records.fetch(&cx.pages, vec![row.revision]).await?;
    }
    let bytes = row_bytes(row, projection, &records, buffer);
    Ok(take(bytes.expect("fetched")))
}

/// The encoded length of a row, without reading its value.
async fn row_length(
    cx: &Context,
    view: &View,
    row: &Row,
    projection: Projection,
    buffer: &mut Vec<u8>,
) -> Result<usize, Ended> {
    match row_bytes(row, projection, &Records::resident(view), buffer) {
        Some(bytes) => Ok(bytes.len()),
        None => {
            let with_value = projection == Projection::Record;
            Ok(cx.pages.record_length(view, row.revision, with_value).await?)
        }
    }
}

/// Walks to the end, or as far as a chunk goes: until it has `chunk_bytes` and enough rows, and another follows.
async fn measure(cx: &Context, mut walk: Walk, chunk_bytes: usize) -> Result<Measured, Ended> {
    let (mut rows, mut length) = (0, 0);
    let (mut view, mut buffer) = (None, Vec::new());
    loop {
        if walk.batch.is_empty() {
            view = None;
        }
        if !fill(cx, &mut walk).await? {
            let end = Some(walk.summary());
            return Ok(Measured { rows, length, end });
        }
        if rows >= API_STREAM_ROWS_MIN && length >= chunk_bytes {
            return Ok(Measured {
                rows,
                length,
                end: None,
            });
        }
        let view = view.get_or_insert_with(|| cx.view());
        let at_once = walk.batch.next_length(view, &mut cx.pages.cache(), walk.projection);
        let row = walk.batch.pop().expect("filled");
        length += answer::kv_length(match at_once {
            Some(length) => length,
            None => row_length(cx, view, &row, walk.projection, &mut buffer).await?,
        });
        rows += 1;
    }
}

/// Sends parts of the message that was begun, of `length` bytes: `head`, so many rows of the walk, `tail`. Nothing
/// is made before it can be sent, and before its memory is reserved.
async fn send_rows(
    cx: &Context,
    walk: &mut Walk,
    rows: usize,
    length: usize,
    head: Vec<u8>,
    tail: &[u8],
) -> Result<(), Ended> {
    let (mut part, mut buffer, mut view) = (head, Vec::new(), None);
    let (mut sent, mut unsent) = (0, length);
    let Some(mut room) = cx.reserve(API_PART_BYTES.min(length)).await? else {
        return send_held(cx, walk, None, rows, unsent, part, tail).await;
    };
    while sent < rows {
        if walk.batch.is_empty() {
            view = None;
        }
        if !fill(cx, walk).await? {
            tracing::error!(
                rows,
                "a range found fewer rows when it was walked again at the same revision"
            );
            return Err(Ended::Failed(error::expired()));
        }
        let seen = view.get_or_insert_with(|| cx.view());
        let left = room.bytes().saturating_sub(part.len());
        let rows_max = rows - sent;
        sent += (walk.batch).put(seen, &mut cx.pages.cache(), walk.projection, rows_max, left, &mut part);
        if sent == rows {
            break;
        }
        // The next one has to be fetched, or does not fit.
        let Some(row) = walk.batch.pop() else {
            continue;
        };
        sent += 1;
        let length = row_length(cx, seen, &row, walk.projection, &mut buffer).await?;
        let length = answer::kv_length(length);
        if length > room.bytes().saturating_sub(part.len()) {
            // No view is held while the caller is waited for.
            view = None;
            walk.batch.release_pages();
            let full = std::mem::take(&mut part);
            unsent -= full.len();
            cx.send(|net, caller| caller.send_part(net, full.into()))?;
            drop(room);
            serve::yield_now().await;
            room = match cx.reserve(length.max(API_PART_BYTES)).await? {
                Some(room) => room,
                None => return send_held(cx, walk, Some(row), rows - sent, unsent, part, tail).await,
            };
            part.reserve(room.bytes());
        }
        let seen = view.get_or_insert_with(|| cx.view());
        with_row(cx, seen, &row, walk.projection, &mut buffer, |row| {
            answer::put_kv(&mut part, row)
        })
        .await?;
    }
    part.extend_from_slice(tail);
    cx.send(|net, caller| caller.send_part(net, part.into()))
}

/// Reads the rest of a message at once, `first` and `rows` more, and holds it while the caller takes it: a
/// compaction has waited long enough. Where there is no memory for its `bytes` the read ends as one that came after
/// the compaction.
async fn send_held(
    cx: &Context,
    walk: &mut Walk,
    first: Option<Row>,
    rows: usize,
    bytes: usize,
    mut held: Vec<u8>,
    tail: &[u8],
) -> Result<(), Ended> {
    let mut grant = cx.grant();
    if grant.grow(bytes) != Grown::Yes {
        return Err(Ended::Failed(error::status(&StateError::Compacted)));
    }
    held.reserve_exact(bytes.saturating_sub(held.len()));
    let (mut next, mut left, mut buffer) = (first, rows, Vec::new());
    loop {
        let view = cx.view();
        if let Some(row) = next.take() {
            let put = |row: &[u8]| answer::put_kv(&mut held, row);
            with_row(cx, &view, &row, walk.projection, &mut buffer, put).await?;
        }
        if left == 0 {
            break;
        }
        if !fill(cx, walk).await? {
            return Err(Ended::Failed(error::expired()));
        }
        left -= (walk.batch).put(
            &view,
            &mut cx.pages.cache(),
            walk.projection,
            left,
            API_PART_BYTES,
            &mut held,
        );
        // The next one has to be fetched, or is a part by itself.
        next = if left > 0 { walk.batch.pop() } else { None };
        left -= usize::from(next.is_some());
        serve::yield_now().await;
    }
    walk.batch.release_pages();
    held.extend_from_slice(tail);
    cx.send_parts(&held).await
}

/// Sends a `RangeResponse`.
async fn send_range(cx: &Context, header: &ResponseHeader, mut walk: Walk) -> Result<(), Ended> {
    let Measured { rows, length, end } = measure(cx, walk.clone(), usize::MAX).await?;
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    head.extend_from_slice(&HeaderField::new(header));
    if let Some((more, count)) = end {
        answer::put_range_end(&mut tail, more, count);
    }
    let length = head.len() + length + tail.len();
    cx.send(|net, caller| caller.begin_message(net, length))?;
    cx.connections
        .with(|api, net| api.answer_begins(net, cx.caller, length));
    send_rows(cx, &mut walk, rows, length, head, &tail).await?;
    cx.finish()
}

/// Sends the chunks of a `RangeStream`: only the last has header, more and count. Between two chunks nothing is kept
/// from compactions; one that passes `at_main` there ends the stream, as in etcd.
async fn send_stream(
    cx: &Context,
    header: &ResponseHeader,
    mut walk: Walk,
    at_main: i64,
    chunk_bytes: usize,
) -> Result<(), Ended> {
    loop {
        cx.done_reading();
        cx.wait_for_room().await?;
        cx.read_on(at_main)?;
        let Measured { rows, length, end } = measure(cx, walk.clone(), chunk_bytes).await?;
        let (mut first, mut tail) = (Vec::new(), Vec::new());
        if let Some((more, count)) = end {
            first.extend_from_slice(&HeaderField::new(header));
            answer::put_range_end(&mut tail, more, count);
        }
        // `RangeStreamResponse` has the response as its field 1.
        let response = first.len() + length + tail.len();
        let mut head = vec![0x0a];
        put_varint(&mut head, response as u64);
        head.extend_from_slice(&first);
        let length = 1 + varint_length(response as u64) + response;
        cx.send(|net, caller| caller.begin_message(net, length))?;
        cx.connections
            .with(|api, _| api.count_streamed(Method::RangeStream, length));
        send_rows(cx, &mut walk, rows, length, head, &tail).await?;
        if end.is_some() {
            return cx.finish();
        }
        walk.batch.release_pages();
    }
}
