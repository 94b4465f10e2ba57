//! The bounds on the page's requests.

use std::time::Duration;

pub(super) const CONNECTIONS_MAX: usize = 64;
/// The entries in one response to a listing or a search, and the time after which it reads no further page.
pub(super) const LISTED_MAX: usize = 100;
pub(super) const LISTING_TIME: Duration = Duration::from_millis(300);
/// The largest keys of a prefix, and the time after which measuring it stops.
pub(super) const LARGEST_KEYS_MAX: u32 = 20;
pub(super) const MEASURING_TIME: Duration = Duration::from_secs(120);
/// The text of a value in one response, and the bytes that make about as much text in hexadecimal.
pub(super) const TEXT_BYTES_MAX: usize = 128 << 10;
pub(super) const HEX_BYTES_MAX: usize = 32 << 10;
/// The versions in one page of a history, and the size of each one's diff.
pub(super) const VERSIONS_MAX: usize = 10;
pub(super) const DIFF_BYTES_MAX: usize = 32 << 10;
/// What is left of each line of a diff that exceeds that size.
pub(super) const DIFF_LINE_BYTES_MAX: usize = 512;
pub(super) const CHANGES_MAX: usize = 200;
