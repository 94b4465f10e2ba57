//! The read path.
//!
//! `plan` decides how each response is produced, and two executors produce them:
//!
//! * `buffered` encodes a small response whole, which is the cheapest way.
//! * `streamed` sends one of any size in bounded memory. `sorted` puts its ranges in order.
//!
//! Ranges enter at `range`, and transactions and writes at `buffered`. `point` is the batched fast path of `range` for
//! gets from memory. `long_txn` evaluates a streamed transaction, and `range_stream` is always streamed.
//!
//! They get their records from `records` and `read_ahead`, within the budget of `memory`. Where small records are
//! scattered, `gather` reads further ahead. Backups, hashes and usage reports read the whole store, and take turns in a
//! `scan_queue`.

pub(super) mod buffered;
mod gather;
mod gathered;
mod lengths;
mod long_txn;
pub mod memory;
pub(super) mod output;
pub(super) mod pagination;
mod plan;
pub(super) mod point;
pub(super) mod preload;
pub(super) mod range;
pub(super) mod range_stream;
pub(super) mod read_ahead;
pub(crate) mod records;
pub(super) mod rows;
pub(super) mod scan_queue;
mod sorted;
pub(super) mod streamed;
mod value_order;
mod walk;
