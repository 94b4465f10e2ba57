//! Short ranges: served immediately from memory, or after loading a page or two at foreground priority, so that they do
//! not queue behind long reads.

use crate::core::{CallParts, Caller, Context, KeyReadingRequest, ProgressHints, TaskExit, TaskPriority};
use crate::encode::{self, Identity, TxnRangeResolver};
use crate::error;
use crate::limits::{API_DIRECT_ROWS, API_PART_BYTES, API_SHORT_LOADS, API_WHOLE_ROWS};
use crate::read::long_range::send_range;
use crate::read::records::{PageCacheLookupResult, PageReader, Records};
use ringd_grpc_server::Net;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_rpc::grpc::Status;
use ringd_state_machine::mvcc::index::PinnedIndex;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::RangeEvaluator;
use ringd_storage::pages::{PageAddress, RecordId};

/// The result of trying to encode a short range.
pub(crate) enum ShortRange {
    /// The encoded response.
    Response(Vec<u8>),
    /// This page has to be loaded first, to read the record with this id.
    Miss(PageAddress, RecordId),
    /// The key-values are too large or unreadable, so the range is served as a long range.
    SlowPath,
}

/// Encodes the response to a range whose key-values have been found.
pub(crate) fn encode_short_range(
    run: &RangeEvaluator,
    keys: &PinnedIndex<'_, View>,
    view: &View,
    pages: &PageReader,
    identity: Identity,
) -> ShortRange {
    let mut records = Records::resident(view);
    match finish_cached(keys, &mut records, pages, |runs| runs.finish(run.clone())) {
        Ok(rows) if encode::rows_length(&rows, &records) <= API_PART_BYTES => {
            let header = identity.header(rows.revision, view.term);
            encode::range_response(&header, &rows, &records).map_or(ShortRange::SlowPath, ShortRange::Response)
        }
        Err(PageCacheLookupResult::Miss(address, id)) => ShortRange::Miss(address, id),
        _ => ShortRange::SlowPath,
    }
}

/// Runs `finish`, and retries with the records that it lacks taken from the page cache. Fails if they are not cached.
pub(crate) fn finish_cached<T>(
    keys: &PinnedIndex<'_, View>,
    records: &mut Records<'_>,
    pages: &PageReader,
    finish: impl Fn(&mut TxnRangeResolver<'_, PinnedIndex<'_, View>>) -> T,
) -> Result<T, PageCacheLookupResult> {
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
        match records.take_cached(pages, &missing, API_PART_BYTES) {
            PageCacheLookupResult::Hit => {}
            other => return Err(other),
        }
    }
}

/// Serves a range from the published view: immediately if it is short and in memory, otherwise from a task. A
/// medium range is also encoded whole, in a long task: measuring and then streaming it would take 50 % longer.
pub(crate) fn serve_range(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    caller: Caller,
    request: &RangeRequest,
    pinned: &PinnedIndex<'_, View>,
) -> Result<(), Status> {
    parts.env.metrics.ranges.add(1);
    let view = pinned.view();
    let readable = parts.auth(caller).readable(view, KeyReadingRequest::Range(request))?;
    let mut run = RangeEvaluator::new(request, readable).map_err(|error| error::status(&error))?;
    if request.count_only && request.range_end.is_empty() && !request.serializable && request.revision <= 0 {
        // The revision probe of etcd's cache library, whose prefix may also be a key.
        hints.probe(parts, caller, &request.key, view.revision, net.now());
    }
    // Scan one key-value more than a short range may have, to find out whether this range is longer.
    let found = run.step_within(pinned, API_DIRECT_ROWS + 1);
    net.charge_keys(run.counted());
    let short = if found && run.rows().len() <= API_DIRECT_ROWS {
        encode_short_range(&run, pinned, view, &parts.reads.pages, parts.env.identity())
    } else {
        ShortRange::SlowPath
    };
    if let ShortRange::Response(bytes) = &short
        && caller.has_memory(net, bytes.len())
    {
        return parts.respond_bytes(net, caller, bytes);
    }
    // Keys can be counted without a scan only at the newest revision.
    let is_new = run.at_main() == view.revision;
    let rows = (!found).then(|| RangeEvaluator::rows_at_most(request, pinned, view.revision));
    let is_whole = is_new && rows.is_some_and(|rows| rows <= API_WHOLE_ROWS);
    let Some(pin) = parts.reads.pin_read(view, run.at_main()) else {
        let index = parts.reads.index.clone();
        return serve_range(parts, hints, net, caller, request, &index.pin());
    };
    let identity = parts.env.identity();
    let (priority, run, loads) = match short {
        ShortRange::Miss(address, _) if is_small_page(&address) => (TaskPriority::Foreground, run, API_SHORT_LOADS),
        // Every retry after a page load looks up all key-values again, which is too expensive for many key-values.
        ShortRange::SlowPath if is_whole => (TaskPriority::Long, run.restarted(), 1),
        _ => {
            let (header, run) = (identity.header(view.revision, view.term), run.restarted());
            parts.spawn_read(caller, pin, TaskPriority::Long, move |cx| send_range(cx, header, run));
            return Ok(());
        }
    };
    let view = view.clone();
    parts.spawn_read(caller, pin, priority, move |cx| {
        send_short_range(cx, run, view, identity, loads)
    });
    Ok(())
}

/// Whether a page is small enough to be loaded at foreground priority, for a short range.
pub(crate) fn is_small_page(address: &PageAddress) -> bool {
    address.length() <= API_PART_BYTES
}

/// Continues a short range in a task, because it needs the disk or more time.
async fn send_short_range(
    cx: Context,
    mut run: RangeEvaluator,
    view: View,
    identity: Identity,
    loads: usize,
) -> Result<(), TaskExit> {
    while !run.step(&cx.index().pin()) {}
    for _ in 0..loads {
        let short = encode_short_range(&run, &cx.index().pin(), &view, cx.pages(), identity);
        match short {
            ShortRange::Response(bytes) if has_memory(&cx, bytes.len()) => return reply(&cx, &bytes),
            ShortRange::Miss(address, id) if is_small_page(&address) => {
                cx.pages().load_with_read_ahead(&view, &address, id).await?
            }
            _ => break,
        }
        cx.check_open()?;
    }
    let (header, run) = (identity.header(view.revision, view.term), run.restarted());
    Err(cx.continue_long(move |cx| send_range(cx, header, run)))
}

/// Whether the response may be buffered whole. Otherwise it is encoded under flow control.
fn has_memory(cx: &Context, length: usize) -> bool {
    cx.core.with_net(|net| cx.caller.has_memory(net, length))
}

/// Completes a unary call with a message that is small enough to be sent at once.
fn reply(cx: &Context, message: &[u8]) -> Result<(), TaskExit> {
    cx.whole_response_started(message);
    cx.send(|net, caller| caller.reply(net, message.len(), |out| out.extend_from_slice(message)))
}
