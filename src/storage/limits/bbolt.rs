//! Limits for bbolt files.

/// The page size of written files. The reader uses the size in the meta page.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The maximum size of a leaf with several elements, including overflow pages. Single-page leaves would waste much
/// space on values of half a page or more.
pub(crate) const LEAF_BYTES: usize = 8 * PAGE_BYTES;
/// Maximum length of a key or bucket name. Same as bbolt.
pub(crate) const KEY_BYTES_MAX: usize = 32_768;
/// Maximum length of a value that is read or written. bbolt allows 2 GiB, but ringd never stores values that large.
pub(crate) const VALUE_BYTES_MAX: usize = 1 << 30;
/// Maximum B+tree depth within a bbolt bucket. A deeper tree could not fit in a file.
pub(crate) const DEPTH_MAX: usize = 64;
/// Maximum nesting depth of buckets.
pub(crate) const NESTING_MAX: usize = 16;
/// bbolt pages up to this size are read whole; of larger ones, only the requested byte ranges are read.
pub(crate) const PAGE_READ_BYTES_MAX: usize = 64 << 10;
/// Read-ahead size for sequential reads.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(KEY_BYTES_MAX < PAGE_READ_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX >= super::pages::VALUE_MAX_BYTES);
