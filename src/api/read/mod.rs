//! Reads of clients: a key from memory (`point`), short ranges from memory or a page or two (`cached`), long ones in
//! slices as their callers take them (`sliced`), and answers that have to be made whole (`buffered`).
//! Responses to writes that return records are made whole if they are small, and else streamed (`written`).

pub(super) mod buffered;
pub(super) mod long_range;
pub mod memory;
mod output;
pub(super) mod point;
pub mod preload;
pub mod records;
pub(super) mod rows;
pub(super) mod short_range;
mod value_order;
pub mod version_eviction;
mod walk;
pub(super) mod write_response;
