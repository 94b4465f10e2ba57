//! The bbolt file format, which etcd uses for its database, and so for backups and raft snapshots.
//!
//! A file is written sequentially, in two passes and with only a few pages in memory ([`FileSizingPass`], [`Writer`]).
//! It is read in key order and treated as untrusted input. This module does not interpret the buckets. `format`
//! describes the layout, and `docs/internals/pages.md` gives an overview.

mod error;
mod format;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod reader;
mod source;
#[cfg(test)]
pub(crate) mod tests;
mod tree;
mod writer;

pub use error::ReadError;
pub use format::{announced_length, is_database};
pub use reader::cursor::{BucketElement, Cursor, ValueOrBucket};
pub use reader::{Bucket, File};
pub use source::{DiskFile, DiskFileSource, FileByteSource};
pub use writer::{FileLayout, FileSizingPass, WriteError, Writer};
