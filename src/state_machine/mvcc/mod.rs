//! Revisions, the lock-free index, the in-memory event window, watch cursors and compaction.

pub mod compactions;
pub mod freshness;
#[allow(unsafe_code)]
pub mod index;
pub mod marker;
pub mod readers;
pub mod record;
pub mod removed;
pub mod revision;
pub mod usage;
pub mod view;
pub mod watch;
pub mod window;
