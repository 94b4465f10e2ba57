//! The parsers for values and files that people write, one for each kind, shared by ringd and ringctl.
//!
//! A spelling with one plausible meaning is accepted. One with two is refused, with an error that shows a valid form.
//! A flag of etcd is first read by Go's rules, so that whatever etcd accepts keeps etcd's meaning.

mod durations;
mod error;
mod files;
mod lists;
mod numbers;
mod patterns;
mod pem_blocks;
#[cfg(test)]
mod tests;
mod times;

pub use durations::{duration, go_duration};
pub use error::ValueError;
pub use files::{TextFileError, file_url_path, key_lines, secret, stream_line, text, text_or_bytes};
pub(crate) use lists::comma_list;
pub use lists::{is_weak_separator, list, pair_list, prefix_list};
pub use numbers::{byte_flag, count, size};
pub use patterns::PrefixPattern;
pub(crate) use patterns::{PatternError, check_grouping_pattern};
pub use pem_blocks::{Pem, PemError};
pub use times::{InvalidTime, LocalZone, TimeError, time};
