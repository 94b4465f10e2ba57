//! Orders key-values by value while holding only two values at a time.
//!
//! A merge sort that reads a value for each comparison.

use crate::api::core::{Context, TaskExit};
use crate::api::read::walk::with_value;
use crate::limits::API_WALK_ROWS;
use ringd_runtime::reactor::serve;
use ringd_state_machine::state::range::RangeResultKey;

/// For each key-value, its rank when sorted by value, as big-endian bytes. Equal values get equal ranks.
pub(super) async fn ranks(cx: &Context, rows: &[RangeResultKey]) -> Result<Vec<[u8; 8]>, TaskExit> {
    let mut values = SortValueReader { cx, rows, reads: 0 };
    let mut order: Vec<usize> = (0..rows.len()).collect();
    let mut width = 1;
    while width < order.len() {
        let mut merged = Vec::with_capacity(order.len());
        for pair in order.chunks(2 * width) {
            let (left, right) = pair.split_at(width.min(pair.len()));
            values.merge([left, right], &mut merged).await?;
        }
        (order, width) = (merged, 2 * width);
    }
    let (mut ranks, mut rank, mut last) = (vec![[0; 8]; rows.len()], 0u64, Vec::new());
    for at in order {
        let value = values.read(at).await?;
        rank += u64::from(value != last);
        (ranks[at], last) = (rank.to_be_bytes(), value);
    }
    Ok(ranks)
}

struct SortValueReader<'a> {
    cx: &'a Context,
    rows: &'a [RangeResultKey],
    reads: usize,
}

impl SortValueReader<'_> {
    async fn read(&mut self, at: usize) -> Result<Vec<u8>, TaskExit> {
        self.reads += 1;
        if self.reads.is_multiple_of(API_WALK_ROWS) {
            serve::yield_now().await;
            self.cx.check_open()?;
        }
        with_value(self.cx, &self.rows[at], <[u8]>::to_vec).await
    }

    async fn merge(&mut self, mut runs: [&[usize]; 2], merged: &mut Vec<usize>) -> Result<(), TaskExit> {
        let mut heads = [None, None];
        while runs.iter().all(|run| !run.is_empty()) {
            for (head, run) in heads.iter_mut().zip(runs) {
                if head.is_none() {
                    *head = Some(self.read(run[0]).await?);
                }
            }
            let lower = usize::from(heads[1] < heads[0]);
            merged.push(runs[lower][0]);
            (runs[lower], heads[lower]) = (&runs[lower][1..], None);
        }
        merged.extend(runs.into_iter().flatten());
        Ok(())
    }
}
