//! Accounts for memory: the [`pool`] behind `--memory-budget`, and a [`tally`] of each kind of buffer. An
//! [`ordered_slab`] keeps its entries without an allocation for each.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod ordered_slab;
pub mod pool;
pub mod tally;
