//! The page store: a checksummed copy-on-write B+tree in one file.
//!
//! Keeps every record of the history by revision, and small trees for leases, users, roles, members, alarms and the
//! rest. A checkpoint adds a batch of changes and becomes the file's state by one write of a meta page, or not at all.
//! Readers work on a [`Root`] with a [`PageCache`] of their own; see `docs/pages.md` for the format and its rules.
//! This module knows nothing of what the records mean, uses no clock and reaches the disk only through `io::disk`.

mod boot;
mod builder;
mod cache;
mod changes;
mod codec;
mod compression;
mod failure;
mod free;
pub mod fuzz;
mod meta;
mod migration;
mod near;
mod node;
mod output;
mod page;
pub mod prefetch;
mod preload;
mod record;
mod resident;
mod rewrite;
mod root;
mod runs;
mod scan;
mod store;
#[cfg(test)]
pub(crate) mod tests;
mod thin;

pub use boot::{BootScan, Decoded, LeafBatch};
pub use cache::{CacheUse, PageCache};
pub use changes::{Records, TreeUpdates};
pub use compression::{CompressedValues, CompressionJob, CompressionOptions};
pub use failure::{Aborted, CutError, StoreFailure};
pub use meta::is_page_file;
pub use migration::Migration;
pub use near::Near;
pub use page::{Corrupt, PageAddress, ReadFailure, TreeId};
pub use preload::{Preload, PreloadRead};
pub use record::{NewRecord, Record, RecordHead, RecordId, RecordView};
pub use root::warm::Leaves;
pub use root::{Root, StateFields, TreeValue};
pub use scan::{RecordScan, Scanned, TreeScan};
pub use store::check::Check;
pub use store::checkpoint::{Commit, Cut, Progress};
pub use store::{Options, PageStore, Pin};
pub use thin::Thinner;
