//! Conversion between the page store and etcd's backend database.
//!
//! [`names`] lists the buckets and keys, and [`Row`] is a decoded key-value pair. [`EtcdDbExporter`] writes a root of
//! the page store as a database file, and [`EtcdDbImporter`] builds a page store from one. The `bbolt` module
//! implements the file format.
//!
//! The small trees of the page store hold etcd's own keys and values, which are copied byte for byte. The page store's
//! commit fields (applied index, term, membership) and its `Meta` tree are mapped to and from etcd's `auth`, `cluster`
//! and `meta` buckets.

mod export;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod import;
pub mod names;
mod row;
#[cfg(test)]
mod tests;

pub use export::{EtcdDbExportError, EtcdDbExportProgress, EtcdDbExporter, fixed_rows};
pub use import::{
    EtcdDbImportError, EtcdDbImportProgress, EtcdDbImportSummary, EtcdDbImporter, KeyBucketDecoder, PageFileBuilder,
};
pub use row::{ConfState, Row, decode_marker};
