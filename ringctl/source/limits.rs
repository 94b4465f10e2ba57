//! The bounds on reading a source.

/// The memory in which versions are sorted. More of them are sorted in runs, and merged.
pub(super) const SORT_BYTES_MAX: usize = 48 << 20;
/// A spool continues in a temporary file after this size.
pub(super) const SPOOL_MEMORY_BYTES_MAX: usize = 8 << 20;
/// An index for reading all values has those up to this size, because reading a page for each would cost far more.
pub(super) const INDEXED_VALUE_BYTES_MAX: usize = 512;
/// The unit in which an index is read.
pub(super) const BLOCK_BYTES: usize = 16 << 10;
/// The keys in one page of a scan, and the bytes that a page with values aims at.
pub(super) const PAGE_KEYS: i64 = 500;
pub const PAGE_BYTES: usize = 4 << 20;
/// A client that must bound its memory takes no larger response. A page that exceeds it is read again in parts.
pub const RESPONSE_BYTES_MAX: i64 = 32 << 20;
/// A scan narrows its range if the server had to count more keys than this for one page.
pub(super) const COUNTED_KEYS_MAX: i64 = 20 * PAGE_KEYS;
