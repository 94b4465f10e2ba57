//! Limits of standby clusters and fences. Apply depends on the first six, so members must not differ in them.

use ringd_storage::limits::pages::VALUE_MAX_BYTES;

/// The most prefixes that a standby cluster copies, and the most over all fences of a cluster.
pub(crate) const STANDBY_PREFIXES_MAX: usize = 64;
/// The longest prefix of a standby cluster or a fence, in bytes.
pub(crate) const STANDBY_PREFIX_BYTES_MAX: usize = 512;
/// The most bytes of changes that are applied at once, and so the size of the largest revision that can be replicated.
pub const STANDBY_CHANGES_BYTES_MAX: usize = 128 << 20;
/// The most batches into which the changes that are applied at once can be split.
pub(crate) const STANDBY_PARTS_MAX: usize = 1 << 16;
/// The highest revision, key version and auth revision that a replicator or a bump can set. Counting on from there
/// never overflows.
pub const STANDBY_NUMBER_MAX: i64 = 1 << 62;
/// The most records and leases that a full member reads, without yielding, to see whether changes shrink its store.
pub(crate) const STANDBY_FORECAST_FIELDS_MAX: usize = 1 << 19;
/// How long a standby cluster serves linearizable reads after the last batch that did not lag. A replicator sends one
/// every second, so this outlasts an election in either cluster.
pub(crate) const STANDBY_SILENCE_MAX: std::time::Duration = std::time::Duration::from_secs(10);

const _: () = assert!(STANDBY_NUMBER_MAX < super::RESTORE_REVISION_MAX);
const _: () = assert!(STANDBY_CHANGES_BYTES_MAX <= VALUE_MAX_BYTES);

/// The most bytes of changes in one of a replicator's batches, unless `--max-request-bytes` allows less.
pub const STANDBY_BATCH_BYTES: usize = 1 << 20;
