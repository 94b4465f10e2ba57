//! Reserves the memory of a writing transaction's response, before the transaction is proposed.
//!
//! Apply evaluates the ranges that lie between two writes, and holds their results. A write that has taken effect must
//! not be rejected, so the memory is reserved first. If the estimate proves far too low, apply gives up the response
//! (`state::run::txn`).

use crate::core::{Context, TaskExit};
use crate::error;
use crate::limits::{
    API_STREAMED_RANGE_BYTES, API_WALK_ROWS, TXN_OPERATION_BYTES, TXN_STEPS_BYTES_MIN, TXN_UNRESERVED_BYTES,
};
use crate::read::memory::ReadMemoryReservation;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::cost::TxnEstimate;
use ringd_state_machine::state::range::{RangeEvaluator, RangeResultKey, ResponseFieldSelection};

/// The memory that a transaction's response needs.
#[derive(Default)]
pub(super) struct ResponseMemory {
    /// For the key-values of the ranges between writes.
    held_bytes: usize,
    /// For the steps of the response, and for new keys of the transaction that those ranges may find.
    other_bytes: usize,
    /// The ranges that hold their keys, whose lengths only a scan can tell.
    unmeasured: Vec<RangeRequest>,
}

impl ResponseMemory {
    /// Fails if the response at `revision` needs more than `most` bytes. `None` if it needs no reservation.
    pub(super) fn of(estimate: &TxnEstimate<'_>, revision: i64, most: usize) -> Result<Option<ResponseMemory>, Status> {
        let step_bytes =
            estimate.reading_operations * API_STREAMED_RANGE_BYTES + estimate.other_operations * TXN_OPERATION_BYTES;
        let mut memory = ResponseMemory {
            other_bytes: step_bytes,
            ..Default::default()
        };
        for range in &estimate.held_ranges {
            let run = RangeEvaluator::resolved(range.request, revision, revision);
            memory.other_bytes += range.new_bytes;
            if run.projection() != ResponseFieldSelection::FromIndex {
                memory.held_bytes += range.keys.min(run.top_rows().unwrap_or(usize::MAX)) * size_of::<RangeResultKey>();
            } else if range.keys > 0 {
                memory.unmeasured.push(range.request.clone());
            }
        }
        if step_bytes > most.max(TXN_STEPS_BYTES_MIN) || memory.held_bytes > most {
            return Err(error::exceeds_read_memory(most));
        }
        let is_large = memory.held_bytes + memory.other_bytes > TXN_UNRESERVED_BYTES;
        Ok((is_large || !memory.unmeasured.is_empty()).then_some(memory))
    }

    /// The memory of this estimate itself.
    pub(super) fn size(&self) -> usize {
        size_of_val(&self.unmeasured[..])
    }

    /// Completes the estimate in slices, and waits for its memory.
    pub(super) async fn reserve(mut self, cx: &Context) -> Result<ReadMemoryReservation, TaskExit> {
        let most = cx.settings(|settings| settings.memory.reads.max());
        for range in self.unmeasured {
            let revision = cx.index().pin().view().revision;
            let mut run = RangeEvaluator::resolved(&range, revision, revision);
            let mut is_done = false;
            while !is_done {
                is_done = run.step_within(&cx.index().pin(), API_WALK_ROWS);
                // A range that keeps only its top key-values needs them until its end.
                if is_done || run.top_rows().is_none() {
                    self.held_bytes += run.take_unsorted_rows().iter().map(RangeResultKey::size).sum::<usize>();
                }
                if self.held_bytes > most {
                    return Err(error::exceeds_read_memory(most).into());
                }
                serve::yield_now().await;
                cx.check_open()?;
            }
        }
        let mut memory = cx.grant();
        let bytes = self.held_bytes + self.other_bytes;
        if bytes > TXN_UNRESERVED_BYTES {
            cx.grow_to(&mut memory, bytes).await?;
        }
        Ok(memory)
    }
}
