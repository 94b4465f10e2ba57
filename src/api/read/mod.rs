//! The read path.
//!
//! * `point`: gets of a single key, served from memory in batches.
//! * `short_range`: a few key-values, from memory or after loading a page or two.
//! * `long_range`: ranges of any length, read incrementally under flow control.
//! * `long_txn`: read-only transactions of any size.
//! * `buffered`: small responses to transactions and writes, which are encoded whole.
//! * `streamed`: all larger ones. `sorted` puts their ranges in order.
//!
//! They get their records from `records` and `read_ahead`, within the budget of `memory`. Backups, hashes and usage
//! reports read the whole store, and take turns in a `scan_queue`.

pub(super) mod buffered;
mod lengths;
pub(super) mod long_range;
mod long_txn;
pub mod memory;
pub(super) mod output;
pub(super) mod pagination;
pub(super) mod point;
pub(super) mod preload;
pub(super) mod read_ahead;
pub(crate) mod records;
pub(super) mod rows;
pub(super) mod scan_queue;
pub(super) mod short_range;
mod sorted;
pub(super) mod streamed;
mod value_order;
mod walk;
