//! Orders key-values by value while holding only two values at a time.
//!
//! A value may have to come from the disk, and real values begin alike, so neither comparing pairs nor sorting by the
//! first bytes will do. Each value is instead read once, and reduced to where and how it differs from a pivot. Only
//! the values that still tie are read again, with one of them as the pivot.

use crate::core::{Context, TaskExit};
use crate::limits::API_WALK_ROWS;
use crate::read::walk::with_value;
use ringd_reactor::serve;
use ringd_state_machine::state::range::RangeResultKey;
use std::cmp::Ordering;

/// A code that never descends as `value` ascends. No other value has the code of the pivot itself.
pub(super) fn code(pivot: &[u8], value: &[u8]) -> [u8; 8] {
    let shared = shared_length(pivot, value);
    let last_class = 2 * pivot.len() + 1;
    let class = match value.get(shared).cmp(&pivot.get(shared)) {
        Ordering::Less | Ordering::Equal => shared,
        Ordering::Greater => last_class - shared,
    };
    let rest = u64::from_be_bytes(std::array::from_fn(|at| value.get(shared + at).copied().unwrap_or(0)));
    let class_bits = last_class.ilog2() + 1;
    ((class as u64) << (u64::BITS - class_bits) | rest >> class_bits).to_be_bytes()
}

fn shared_length(left: &[u8], right: &[u8]) -> usize {
    const BLOCK: usize = 16;
    let blocks = left.as_chunks::<BLOCK>().0.iter().zip(right.as_chunks::<BLOCK>().0);
    let start = BLOCK * blocks.take_while(|(left, right)| left == right).count();
    let bytes = left[start..].iter().zip(&right[start..]);
    start + bytes.take_while(|(left, right)| left == right).count()
}

/// For each item, its rank when sorted by value, as big-endian bytes. Equal values get equal ranks.
pub(super) async fn ranks<T>(
    cx: &Context,
    items: &[T],
    row_of: impl Fn(&T) -> &RangeResultKey,
) -> Result<Vec<[u8; 8]>, TaskExit> {
    let row = |at: usize| row_of(&items[at]);
    let mut ranks = vec![[0; 8]; items.len()];
    let mut order = Vec::from_iter(0..items.len());
    let mut ties = Vec::from_iter((items.len() > 1).then_some(0..items.len()));
    let mut reads = 0usize;
    while let Some(tie) = ties.pop() {
        // The pivot is chosen at random, so that no order of the values takes quadratic time.
        let pivot = with_value(cx, row(order[rand::random_range(tie.clone())]), <[u8]>::to_vec).await?;
        let mut start = tie.start;
        let tied = &mut order[tie];
        // The page file holds the values in revision order.
        tied.sort_unstable_by_key(|&at| row(at).revision);
        for &at in &*tied {
            ranks[at] = with_value(cx, row(at), |value| code(&pivot, value)).await?;
            reads += 1;
            if reads.is_multiple_of(API_WALK_ROWS) {
                serve::yield_now().await;
                cx.check_open()?;
            }
        }
        tied.sort_unstable_by_key(|&at| u64::from_be_bytes(ranks[at]));
        let pivot_code = code(&pivot, &pivot);
        let mut rest = &*tied;
        while let Some(alike) = rest.chunk_by(|&left, &right| ranks[left] == ranks[right]).next() {
            if alike.len() > 1 && ranks[alike[0]] != pivot_code {
                ties.push(start..start + alike.len());
            }
            alike.iter().for_each(|&at| ranks[at] = (start as u64).to_be_bytes());
            start += alike.len();
            rest = &rest[alike.len()..];
        }
    }
    Ok(ranks)
}
