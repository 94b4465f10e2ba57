//! Puts a range of any size into response order within a bounded amount of memory.
//!
//! Each pass scans the whole range in the index, and selects the first key-values that follow those of the previous
//! pass, as many as fit. Nearly every range needs one pass. The index and the memory of a pass are both parts of
//! `--memory-budget`, which bounds the number of passes.

use crate::core::{Context, TaskExit};
use crate::limits::{API_VALUE_COPIES, API_WALK_ROWS};
use crate::read::gather::{Gatherer, Upcoming};
use crate::read::memory::ReadMemoryReservation;
use crate::read::value_order;
use crate::read::walk::{RangeIterator, value_memory, with_cached_value, with_value};
use ringd_reactor::serve;
use ringd_state_machine::state::range::{RangeEvaluator, RangeResultKey};
use std::cmp::Ordering;

/// Memory per key-value while it is sorted, apart from its key.
const API_SORTED_ROW_BYTES: usize = 96;
/// Bytes of its first value that a sort keeps, to skip what the other values share with it.
const API_SORT_PIVOT_BYTES: usize = 4 << 10;

/// The read memory of one response. Its ranges are sorted one at a time, so they share the memory of a pass.
///
/// A range that is sorted again while it is sent needs exactly what it needed when it was measured. So a response never
/// waits for this memory in the middle of its message.
pub(super) struct SortMemory {
    grant: ReadMemoryReservation,
    /// The most bytes of key-values in a pass, and as many again that are kept from earlier passes.
    pass_max: usize,
    /// Bytes that are held until the response is sent.
    kept: usize,
    /// Bytes that are reserved for passes.
    pass: usize,
    is_pass_repeated: bool,
    /// The part of `kept` that was reserved before the proposal, and has not been charged yet.
    uncharged: usize,
}

impl SortMemory {
    pub(super) fn new(cx: &Context) -> SortMemory {
        SortMemory {
            grant: cx.grant(),
            pass_max: cx.settings(|settings| settings.memory.reads.max()) / 2,
            kept: 0,
            pass: 0,
            is_pass_repeated: false,
            uncharged: 0,
        }
    }

    /// Continues the reservation that a write has made before its proposal.
    pub(super) fn reserved(cx: &Context, grant: ReadMemoryReservation) -> SortMemory {
        SortMemory {
            kept: grant.bytes(),
            uncharged: grant.bytes(),
            grant,
            ..SortMemory::new(cx)
        }
    }

    /// Reserves bytes until the response is sent.
    pub(super) async fn reserve(&mut self, cx: &Context, bytes: usize) -> Result<(), TaskExit> {
        self.kept += bytes;
        cx.grow_to(&mut self.grant, self.kept + self.pass).await
    }

    /// Counts bytes that apply has allocated, so that other reads wait instead of this one.
    pub(super) fn charge(&mut self, bytes: usize) {
        let reserved = bytes.min(self.uncharged);
        self.uncharged -= reserved;
        if bytes > reserved {
            self.kept += bytes - reserved;
            self.grant.charge(bytes - reserved);
        }
    }

    async fn reserve_pass(&mut self, cx: &Context, bytes: usize) -> Result<(), TaskExit> {
        if bytes <= self.pass {
            return Ok(());
        }
        self.pass = bytes;
        cx.grow_to(&mut self.grant, self.kept + bytes).await
    }

    /// Whether `walk`, the result of a pass, is all of `range` and can be kept until it is sent. If not, the memory of
    /// the passes stays reserved, to repeat them.
    pub(super) fn keep(&mut self, range: &SortedRange, walk: &RangeIterator) -> bool {
        let kept = self.kept + walk.held_bytes();
        self.is_pass_repeated |= !range.is_done() || kept > self.pass_max;
        if self.is_pass_repeated {
            self.grant.end_overdraft();
            return false;
        }
        (self.kept, self.pass) = (kept, 0);
        self.grant.shrink(kept);
        true
    }
}

#[derive(Clone)]
struct SortedRow {
    sort_key: u64,
    /// The key-value's position in key order, which decides ties in both directions.
    position: usize,
    row: RangeResultKey,
}

impl SortedRow {
    fn bytes(&self) -> usize {
        API_SORTED_ROW_BYTES + self.row.key.as_ref().map_or(0, |key| key.len())
    }
}

/// The key-values that a pass has selected so far.
#[derive(Default)]
struct Selection {
    rows: Vec<SortedRow>,
    bytes: usize,
    /// The key-values after this one are left to the next pass.
    last: Option<SortedRow>,
}

/// A range, and how far its passes have got.
pub(super) struct SortedRange {
    /// An evaluator that has not started. Each pass steps a clone of it.
    run: RangeEvaluator,
    /// The last key-value of the previous pass.
    after: Option<SortedRow>,
    /// The key-values that the limit still allows; 0 after the last pass.
    left: usize,
}

impl SortedRange {
    pub(super) fn new(run: RangeEvaluator) -> SortedRange {
        let left = run.limit().unwrap_or(usize::MAX);
        SortedRange { run, after: None, left }
    }

    pub(super) fn is_done(&self) -> bool {
        self.left == 0
    }

    /// The next key-values in response order. A range in key order yields them all, without a scan.
    pub(super) async fn next_pass(&mut self, cx: &Context, memory: &mut SortMemory) -> Result<RangeIterator, TaskExit> {
        let mut run = self.run.clone();
        if run.is_in_key_order() {
            self.left = 0;
            return Ok(RangeIterator::of_index(run));
        }
        if run.top_rows().is_some() {
            self.left = 0;
            return top_rows(cx, run, memory).await;
        }
        let mut selection = self.select(cx, &mut run, memory).await?;
        self.truncate(cx, &mut selection, usize::MAX).await?;
        self.after = selection.last;
        self.left = self.after.as_ref().map_or(0, |_| self.left - selection.rows.len());
        let mut found = run.finish(|_| &[]);
        found.rows = selection.rows.into_iter().map(|sorted| sorted.row).collect();
        found.rows.shrink_to_fit();
        Ok(RangeIterator::of_rows(found))
    }

    async fn select(
        &self,
        cx: &Context,
        run: &mut RangeEvaluator,
        memory: &mut SortMemory,
    ) -> Result<Selection, TaskExit> {
        let mut selection = Selection::default();
        let rows_max = self.left.saturating_mul(2).max(API_WALK_ROWS);
        let mut position = 0;
        let mut is_done = false;
        let small_bytes = usize::from(run.needs_values()) * API_VALUE_COPIES * API_SORT_PIVOT_BYTES;
        let mut value_bytes = small_bytes;
        let mut pivot = None;
        let mut gatherer = Gatherer::default();
        while !is_done {
            is_done = run.step_within(&cx.index().pin(), API_WALK_ROWS);
            let rows = run.take_unsorted_rows();
            if run.needs_values() {
                let revisions = || rows.iter().map(|row| row.revision);
                let upcoming = || Upcoming::in_index(cx, revisions().collect(), run);
                gatherer.before_batch(cx, revisions().map(Some), upcoming).await?;
            }
            for row in rows {
                position += 1;
                let sort_key = if run.needs_values() {
                    let mut code = |value: &[u8]| {
                        let start = || value[..value.len().min(API_SORT_PIVOT_BYTES)].to_vec();
                        value_order::code(pivot.get_or_insert_with(start), value)
                    };
                    // Small values need no further reservation, and no yield.
                    let if_small = |value: &[u8]| (value.len() <= API_SORT_PIVOT_BYTES).then(|| code(value));
                    let cached = (value_bytes == small_bytes).then(|| with_cached_value(cx, &row, if_small)?);
                    let code = match cached.flatten() {
                        Some(code) => code,
                        None => {
                            value_bytes = value_memory(cx, &row).await?.max(value_bytes);
                            memory.reserve_pass(cx, selection.bytes + value_bytes).await?;
                            with_value(cx, &row, code).await?
                        }
                    };
                    run.sort_key(position, &row, code)
                } else {
                    run.sort_key(position, &row, [0; 8])
                };
                let row = SortedRow {
                    sort_key,
                    position,
                    row,
                };
                if self.is_selected(cx, &row, &selection).await? {
                    selection.bytes += row.bytes();
                    selection.rows.push(row);
                }
            }
            memory.reserve_pass(cx, selection.bytes + value_bytes).await?;
            if selection.bytes > memory.pass_max || selection.rows.len() > rows_max {
                self.truncate(cx, &mut selection, memory.pass_max / 3 * 2).await?;
            }
            serve::yield_now().await;
            cx.check_open()?;
        }
        Ok(selection)
    }

    async fn is_selected(&self, cx: &Context, row: &SortedRow, selection: &Selection) -> Result<bool, TaskExit> {
        for (bound, must_follow) in [(&self.after, true), (&selection.last, false)] {
            let Some(bound) = bound else { continue };
            let mut order = row.sort_key.cmp(&bound.sort_key);
            if order.is_eq() && self.run.needs_values() {
                let other = with_value(cx, &bound.row, <[u8]>::to_vec).await?;
                order = self.directed(with_value(cx, &row.row, |value| value.cmp(&other)).await?);
            }
            if order.then(row.position.cmp(&bound.position)).is_gt() != must_follow {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn directed(&self, ascending: Ordering) -> Ordering {
        if self.run.is_descending() {
            ascending.reverse()
        } else {
            ascending
        }
    }

    /// Sorts the selection, and drops what exceeds the limit or `bytes_max`. At least one key-value stays.
    async fn truncate(&self, cx: &Context, selection: &mut Selection, bytes_max: usize) -> Result<(), TaskExit> {
        let Selection { rows, bytes, last } = selection;
        rows.sort_unstable_by_key(|sorted| (sorted.sort_key, sorted.position));
        if self.run.needs_values() {
            let ties = rows.chunk_by_mut(|left, right| left.sort_key == right.sort_key);
            for tied in ties.filter(|tied| tied.len() > 1) {
                self.sort_by_whole_value(cx, tied).await?;
            }
        }
        let before = rows.len();
        while rows.len() > self.left || (rows.len() > 1 && *bytes > bytes_max) {
            *bytes -= rows.pop().map_or(0, |dropped| dropped.bytes());
        }
        if rows.len() < before {
            *last = rows.last().cloned();
        }
        Ok(())
    }

    /// Sorts key-values that have the same sort key. Their ranks take its place meanwhile.
    async fn sort_by_whole_value(&self, cx: &Context, tied: &mut [SortedRow]) -> Result<(), TaskExit> {
        let sort_key = tied[0].sort_key;
        let ranks = value_order::ranks(cx, tied, |sorted| &sorted.row).await?;
        for (sorted, rank) in tied.iter_mut().zip(ranks) {
            sorted.sort_key = self.run.sort_key(sorted.position, &sorted.row, rank);
        }
        tied.sort_unstable_by_key(|sorted| (sorted.sort_key, sorted.position));
        tied.iter_mut().for_each(|sorted| sorted.sort_key = sort_key);
        serve::yield_now().await;
        cx.check_open()
    }
}

/// The only pass of a range whose evaluator selects the key-values itself.
async fn top_rows(cx: &Context, mut run: RangeEvaluator, memory: &mut SortMemory) -> Result<RangeIterator, TaskExit> {
    loop {
        let is_done = run.step(&cx.index().pin());
        memory
            .reserve_pass(cx, run.rows().iter().map(RangeResultKey::size).sum())
            .await?;
        if is_done {
            return Ok(RangeIterator::of_rows(run.finish(|_| &[])));
        }
        serve::yield_now().await;
        cx.check_open()?;
    }
}
