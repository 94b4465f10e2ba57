//! The read path.
//!
//! * `point`: gets of a single key, served from memory in batches.
//! * `short_range`: a few key-values, from memory or after loading a page or two.
//! * `long_range`: ranges of any length, read incrementally under flow control.
//! * `buffered`: responses that are encoded whole: read-only transactions, and small responses to writes.
//! * `write_response`: large responses to writes, which are streamed.
//!
//! They get their records from `records` and `read_ahead`, within the budget of `memory`. Backups, hashes and usage
//! reports read the whole store, and take turns in a `scan_queue`.

pub(super) mod buffered;
pub(super) mod long_range;
pub mod memory;
mod output;
pub(super) mod pagination;
pub(super) mod point;
pub mod preload;
pub(super) mod read_ahead;
pub mod records;
pub(super) mod rows;
pub(super) mod scan_queue;
pub(super) mod short_range;
mod value_order;
mod walk;
pub(super) mod write_response;
