//! Converts a stopped member's data directory in place, from etcd's form to ringd's ([`import`]) and back ([`export`]).
//!
//! Both directions copy the database as it is, at its applied index, and write a new WAL that starts there and holds
//! all later entries with the term and vote. Nothing is applied here: the server that starts next replays that WAL as
//! after any restart. The new files are built beside the old ones, and `switch` exchanges them so that a crash at any
//! point leaves one complete state. `docs/start/migration.md` describes the states of a directory.
//!
//! Everything here blocks, and reaches files only through `disk::file_system`, so that it also runs on the simulated
//! disk. The caller holds ringd's lock on the data directory.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod backup_hash;
mod checks;
mod directories;
mod dry_run;
mod error;
mod etcd_database;
mod etcd_wal;
mod export;
mod files;
mod import;
pub mod limits;
mod membership;
mod membership_log;
mod origin;
mod page_file;
mod raft_log;
mod rehearsal;
mod saved;
mod snapshot_file;
mod switch;

pub use checks::{ConfiguredMember, check_stray_database};
pub use directories::{Progress, SnapAndWalDirs};
pub use dry_run::{DryRunOutcome, ImportForecast, SpaceForExport, dry_run};
pub use error::ConversionError;
pub use export::{check_exported, export};
pub use import::{EtcdImportOptions, EtcdImportOutcome, import};
pub use origin::imported_from;
pub use rehearsal::StoreEstimate;
pub use saved::delete_superseded;
pub use switch::{ImportExportRecovery, ImportExportSummary, recover};
