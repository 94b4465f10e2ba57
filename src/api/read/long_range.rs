//! Long ranges: responses of any length, encoded under the client's flow control.
//!
//! A gRPC message starts with its length, so the range is walked twice: once to measure it and once to encode it. In
//! key order, each walk reads key-values from the index in batches and keeps none. Other sort orders have to hold all
//! key-values, which counts against the memory budget.

use crate::api::core::{ApiCore, Caller, Context, KeyReadingRequest, PendingRead, TaskExit, TaskPriority};
use crate::api::encode::{self, TxnRangeResolver};
use crate::api::error;
use crate::api::method::Method;
use crate::api::read::memory::ReadMemoryReservation;
use crate::api::read::output::ResponsePartWriter;
use crate::api::read::records::Records;
use crate::api::read::walk::{EncodedRangeSize, RangeIterator, measure, row_size};
use crate::limits::API_SLICE_ROWS;
use bytes::Bytes;
use ringd_base::varint::{put_varint, varint_length};
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use ringd_proto::wire::EncodedResponseHeader;
use ringd_rpc::grpc::Status;
use ringd_runtime::net::Net;
use ringd_runtime::reactor::serve;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::{RangeEvaluator, RangeQueryResult};
use ringd_state_machine::state::validate;

/// Peak memory for sorting a key-value, as a multiple of its size.
const SORT_MEMORY_FACTOR: usize = 3;

/// Continues a range in a long task, because it is long or needs the disk.
pub(in crate::api) fn spawn_range(core: &mut ApiCore, net: &mut Net, caller: Caller, view: View, run: &RangeEvaluator) {
    let (at_main, mut run) = (run.at_main(), run.restarted());
    core.reads.remainders.continue_list(&mut run, &core.reads.index.pin());
    let header = core.settings.identity.header(view.revision, view.term);
    core.spawn_read(
        net,
        caller,
        view,
        at_main,
        TaskPriority::Long,
        move |task, view| async move {
            let walk = walk(&task, run, view).await?;
            send_range(&task, &header, walk).await
        },
    );
}

pub(in crate::api) fn range_stream(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let request: RangeRequest = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    validate::check_range_stream(&request).map_err(|error| error::status(&error))?;
    if !request.serializable && core.reads.is_multi_voter() {
        core.enqueue_read(net, PendingRead::RangeStream { caller, request });
        return Ok(());
    }
    range_stream_now(core, net, caller, &request)
}

/// Serves a `RangeStream` from the published view.
pub(in crate::api) fn range_stream_now(
    core: &mut ApiCore,
    net: &mut Net,
    caller: Caller,
    request: &RangeRequest,
) -> Result<(), Status> {
    let view = core.reads.index.clone().pin().view().clone();
    let readable = core.auth(caller).readable(&view, KeyReadingRequest::Range(request))?;
    let run = RangeEvaluator::new(request, readable).map_err(|error| error::status(&error))?;
    let (at_main, run) = (run.at_main(), run.restarted());
    let header = core.settings.identity.header(view.revision, view.term);
    let chunk_bytes = core.settings.max_request_bytes / 2;
    core.spawn_read(
        net,
        caller,
        view,
        at_main,
        TaskPriority::Long,
        move |task, view| async move {
            let walk = walk(&task, run, view).await?;
            send_stream(&task, &header, walk, at_main, chunk_bytes).await
        },
    );
    Ok(())
}

async fn walk(cx: &Context, run: RangeEvaluator, view: View) -> Result<RangeIterator, TaskExit> {
    if run.is_in_key_order() {
        return Ok(RangeIterator::of_index(run));
    }
    let mut memory = cx.grant();
    let found = find(cx, &view, run, &mut Records::resident(&view), &mut memory).await?;
    Ok(RangeIterator::of_rows(found, Some(memory)))
}

/// Finds all key-values of a range, sorted and limited, and adds their memory to the reservation `grant`.
pub(in crate::api) async fn find(
    cx: &Context,
    view: &View,
    mut run: RangeEvaluator,
    records: &mut Records<'_>,
    grant: &mut ReadMemoryReservation,
) -> Result<RangeQueryResult, TaskExit> {
    loop {
        let before = run.rows().len();
        let done = run.step_within(&cx.index.pin(), API_SLICE_ROWS);
        let bytes: usize = run.rows()[before..].iter().map(row_size).sum();
        cx.grow(grant, SORT_MEMORY_FACTOR * bytes).await?;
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
    Ok(TxnRangeResolver {
        keys: &pinned,
        records,
        missing: Vec::new(),
    }
    .finish(run))
}

/// Sends a `RangeResponse`.
async fn send_range(cx: &Context, header: &ResponseHeader, mut walk: RangeIterator) -> Result<(), TaskExit> {
    let EncodedRangeSize { rows, length, end } = measure(cx, walk.clone(), usize::MAX).await?;
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    head.extend_from_slice(&EncodedResponseHeader::new(header));
    if let Some((more, count)) = end {
        encode::put_range_end(&mut tail, more, count);
    }
    let length = head.len() + length + tail.len();
    let mut output = ResponsePartWriter::begin(cx, length)?;
    cx.connections.with(|core, net| {
        core.observers.response_encoded(cx.caller, &tail);
        core.calls.response_started(cx.caller, net.now(), length);
    });
    output.put(&head).await?;
    output.put_rows(&mut walk, rows).await?;
    output.end(&tail).await?;
    cx.finish()
}

/// Sends the chunks of a `RangeStream`. Only the last has the header, `more` and `count`. The revision is not pinned
/// between chunks: a compaction that passes `at_main` then fails the stream, as in etcd.
async fn send_stream(
    cx: &Context,
    header: &ResponseHeader,
    mut walk: RangeIterator,
    at_main: i64,
    chunk_bytes: usize,
) -> Result<(), TaskExit> {
    loop {
        cx.unpin_revision();
        cx.wait_writable().await?;
        cx.pin_revision(at_main)?;
        let EncodedRangeSize { rows, length, end } = measure(cx, walk.clone(), chunk_bytes).await?;
        let (mut first, mut tail) = (Vec::new(), Vec::new());
        if let Some((more, count)) = end {
            first.extend_from_slice(&EncodedResponseHeader::new(header));
            encode::put_range_end(&mut tail, more, count);
        }
        // Field 1 of a `RangeStreamResponse` is the `RangeResponse`.
        let response = first.len() + length + tail.len();
        let mut head = vec![0x0a];
        put_varint(&mut head, response as u64);
        head.extend_from_slice(&first);
        let length = 1 + varint_length(response as u64) + response;
        let mut output = ResponsePartWriter::begin(cx, length)?;
        cx.count_streamed(Method::RangeStream, length);
        output.put(&head).await?;
        output.put_rows(&mut walk, rows).await?;
        output.end(&tail).await?;
        if end.is_some() {
            return cx.finish();
        }
    }
}
