//! Read-only transactions of any size: compares read one value at a time, and the response is streamed.

use crate::core::{Context, TaskExit};
use crate::error;
use crate::limits::API_DIRECT_BYTES;
use crate::read::sorted::SortMemory;
use crate::read::streamed::StreamedResponse;
use crate::read::walk::{RangeIterator, fill, value_memory, with_value};
use prost::Message;
use ringd_proto::etcdserverpb::{Compare, RangeRequest, ResponseHeader, TxnRequest};
use ringd_reactor::serve;
use ringd_state_machine::limits::arrival::TXN_RANGE_BYTES;
use ringd_state_machine::state::compare::{self, TxnRangeCompareEvaluator};
use ringd_state_machine::state::plan;
use ringd_state_machine::state::range::{RangeEvaluator, ReadableRevisions};
use ringd_state_machine::state::read::NoPrefetchedValues;

/// Evaluates the transaction, sends its response and completes the call.
pub(super) async fn send(
    cx: &Context,
    header: &ResponseHeader,
    readable: ReadableRevisions,
    request: TxnRequest,
) -> Result<(), TaskExit> {
    let comparing = evaluate_compares(cx, &request, readable.revision).await?;
    let mut memory = SortMemory::new(cx);
    let ranges = request.success.len().max(request.failure.len());
    let bytes = ranges * TXN_RANGE_BYTES + request.encoded_len();
    if bytes > API_DIRECT_BYTES {
        memory.reserve(cx, bytes).await?;
    }
    let decided = plan::decide_compared(&request, &comparing, &cx.index().pin(), readable, &NoPrefetchedValues)
        .map_err(|error| error::status(&error))?;
    drop((request, comparing));
    StreamedResponse::of_read_txn(header, decided)
        .verify_and_send(cx, memory)
        .await
}

/// Evaluates the compares of values and of ranges.
async fn evaluate_compares(
    cx: &Context,
    request: &TxnRequest,
    at_main: i64,
) -> Result<TxnRangeCompareEvaluator, TaskExit> {
    let mut comparing = TxnRangeCompareEvaluator::without_values(request);
    let mut holds = true;
    for compare in request.compare.iter().filter(|compare| compare::needs_values(compare)) {
        // After one compare has failed, the results of the others do not matter.
        holds = holds && holds_for_values(cx, compare, at_main).await?;
        comparing.decide(compare, holds);
    }
    while !comparing.is_done() {
        comparing.step(&cx.index().pin(), at_main, &NoPrefetchedValues);
        serve::yield_now().await;
        cx.check_open()?;
    }
    Ok(comparing)
}

/// Whether the compare holds for every value in its range. It does not hold for an empty range.
async fn holds_for_values(cx: &Context, compare: &Compare, at_main: i64) -> Result<bool, TaskExit> {
    let range = RangeRequest {
        key: compare.key.clone(),
        range_end: compare.range_end.clone(),
        ..Default::default()
    };
    let mut walk = RangeIterator::of_index(RangeEvaluator::resolved(&range, at_main, at_main));
    let mut grant = cx.grant();
    let mut has_keys = false;
    while fill(cx, &mut walk).await? {
        has_keys = true;
        while let Some(row) = walk.batch.pop() {
            let bytes = value_memory(cx, &row).await?;
            if bytes > API_DIRECT_BYTES {
                cx.grow_to(&mut grant, bytes).await?;
            }
            if !with_value(cx, &row, |value| compare::holds_for_value(compare, value)).await? {
                return Ok(false);
            }
        }
    }
    Ok(has_keys)
}
