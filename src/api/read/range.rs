//! Serves a range: tries to encode its response at once, and runs the `plan` that follows from that.

use crate::core::{CallParts, Caller, Context, KeyReadingRequest, ProgressHints, TaskExit, TaskPriority};
use crate::encode::Identity;
use crate::error;
use crate::limits::{API_DIRECT_ROWS, API_SHORT_LOADS};
use crate::read::buffered::encode_range;
use crate::read::plan::{Obstacle, Plan, plan};
use crate::read::sorted::SortMemory;
use crate::read::streamed::StreamedResponse;
use ringd_grpc_server::Net;
use ringd_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use ringd_rpc::grpc::Status;
use ringd_state_machine::mvcc::index::PinnedIndex;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::RangeEvaluator;

/// Serves a range from the published view: immediately if it is short and in memory, otherwise from a task.
pub(crate) fn serve_range(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    caller: Caller,
    request: &RangeRequest,
    pinned: &PinnedIndex<'_, View>,
) -> Result<(), Status> {
    parts.env.metrics.ranges.add(1);
    let mut is_served = try_serve(parts, hints, net, caller, request, pinned)?;
    while !is_served {
        let index = parts.reads.index.clone();
        is_served = try_serve(parts, hints, net, caller, request, &index.pin())?;
    }
    Ok(())
}

/// Returns false if the range needs a task, and a compaction or a snapshot has overtaken the view.
fn try_serve(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    caller: Caller,
    request: &RangeRequest,
    pinned: &PinnedIndex<'_, View>,
) -> Result<bool, Status> {
    let view = pinned.view();
    let identity = parts.env.identity();
    let readable = parts.auth(caller).readable(view, KeyReadingRequest::Range(request))?;
    let mut run = RangeEvaluator::new(request, readable).map_err(|error| error::status(&error))?;
    if request.count_only && request.range_end.is_empty() && !request.serializable && request.revision <= 0 {
        // The revision probe of etcd's cache library, whose prefix may also be a key.
        hints.probe(parts, caller, &request.key, view.revision, net.now());
    }
    // Scan one key-value more than a short range may have, to find out whether this range is longer.
    let is_short = run.step_within(pinned, API_DIRECT_ROWS + 1) && run.rows().len() <= API_DIRECT_ROWS;
    net.charge_keys(run.counted());
    let attempt = if is_short {
        encode_range(&run, pinned, view, &parts.reads.pages, identity)
    } else {
        let is_newest = run.at_main() == view.revision;
        let rows_max = is_newest.then(|| RangeEvaluator::rows_at_most(request, pinned, view.revision));
        Err(Obstacle::Unscanned { rows_max })
    };
    let next = plan(attempt, API_SHORT_LOADS, |length| caller.has_memory(net, length));
    let (priority, run) = match &next {
        Plan::Reply(bytes) => {
            parts.reply(net, caller, bytes.len(), |out| out.extend_from_slice(bytes));
            return Ok(true);
        }
        Plan::Load(_) => (TaskPriority::Foreground, run),
        Plan::Scan | Plan::Stream => (TaskPriority::Long, run.restarted()),
    };
    let Some(pin) = parts.reads.pin_read(view, run.at_main()) else {
        return Ok(false);
    };
    if matches!(next, Plan::Stream) {
        let header = identity.header_of(view);
        parts.spawn_read(caller, pin, priority, move |cx| send_streamed(cx, header, run));
    } else {
        let view = view.clone();
        parts.spawn_read(caller, pin, priority, move |cx| {
            send_buffered(cx, next, run, view, identity)
        });
    }
    Ok(true)
}

/// Runs the steps from `next` on, until the response is sent whole or has to be streamed.
async fn send_buffered(
    cx: Context,
    mut next: Plan<Vec<u8>>,
    mut run: RangeEvaluator,
    view: View,
    identity: Identity,
) -> Result<(), TaskExit> {
    let mut loads_left = API_SHORT_LOADS;
    loop {
        match next {
            Plan::Reply(bytes) => {
                cx.whole_response_started(&bytes);
                return cx.send(|net, caller| caller.reply(net, bytes.len(), |out| out.extend_from_slice(&bytes)));
            }
            Plan::Load(page) => {
                cx.pages().load_with_read_ahead(&view, &page.address, page.id).await?;
                cx.check_open()?;
                loads_left -= 1;
            }
            Plan::Scan => {
                while !run.step(&cx.index().pin()) {}
                // Every retry looks up all key-values again, and this range has many.
                loads_left = 1;
            }
            Plan::Stream => {
                let header = identity.header_of(&view);
                let run = run.restarted();
                return Err(cx.continue_long(move |cx| send_streamed(cx, header, run)));
            }
        }
        let attempt = encode_range(&run, &cx.index().pin(), &view, cx.pages(), identity);
        next = plan(attempt, loads_left, |length| {
            cx.core.with_net(|net| cx.caller.has_memory(net, length))
        });
    }
}

/// Streams the response to a range that has not been started.
async fn send_streamed(cx: Context, header: ResponseHeader, mut run: RangeEvaluator) -> Result<(), TaskExit> {
    cx.core
        .with_reads(|reads| reads.remainders.continue_list(&mut run, &cx.index().pin()));
    let response = StreamedResponse::of_range(&header, run);
    response.send(&cx, SortMemory::new(&cx)).await
}
