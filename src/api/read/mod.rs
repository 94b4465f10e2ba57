//! Reads of clients: a key from memory (`point`), short ranges from memory or a page or two (`cached`), long ones in
//! slices as their callers take them (`sliced`), and answers that have to be made whole (`buffered`).
//! Responses to writes that return records are made whole if they are small, and else streamed (`written`).

pub(super) mod buffered;
pub(super) mod cached;
mod output;
pub(super) mod point;
pub(super) mod rows;
pub(super) mod sliced;
mod value_order;
mod walk;
pub(super) mod written;
