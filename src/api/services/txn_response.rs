//! Reserves the memory of a writing transaction's response, before the transaction is proposed.
//!
//! Apply evaluates the ranges that lie between two writes, and holds their results. A write that has taken effect must
//! not be rejected, so the memory is reserved first. If the estimate proves far too low, apply gives up the response
//! (`state::run::txn`).

use crate::core::{Context, TaskExit};
use crate::error;
use crate::limits::API_WALK_ROWS;
use crate::read::memory::ReadMemoryReservation;
use ringd_reactor::serve;
use ringd_state_machine::state::arrival::TxnResponseMemory;
use ringd_state_machine::state::range::RangeEvaluator;

/// Completes the estimate in slices, and waits for its memory.
pub(super) async fn reserve(cx: &Context, mut needed: TxnResponseMemory) -> Result<ReadMemoryReservation, TaskExit> {
    let max = cx.settings(|settings| settings.memory.reads.max());
    for range in needed.take_unmeasured() {
        let revision = cx.index().pin().view().revision;
        let mut run = RangeEvaluator::resolved(&range, revision, revision);
        let mut is_done = false;
        while !is_done {
            is_done = (needed.measure(&mut run, &cx.index().pin(), API_WALK_ROWS, max)).map_err(error::on_arrival)?;
            serve::yield_now().await;
            cx.check_open()?;
        }
    }
    let mut memory = cx.grant();
    if let Some(bytes) = needed.bytes_to_reserve() {
        cx.grow_to(&mut memory, bytes).await?;
    }
    Ok(memory)
}
