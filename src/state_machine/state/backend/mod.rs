//! Conversion between the page store and etcd's backend database.
//!
//! [`names`] lists the buckets and keys, and [`Row`] is a decoded key-value pair. [`EtcdDbExporter`] writes a root of
//! the page store as a database file, and [`EtcdDbImporter`] builds a page store from one. The `bbolt` module
//! implements the file format.
//!
//! The small trees of the page store hold etcd's own keys and values, which are copied byte for byte. The page store's
//! commit fields (applied index, term, membership) and its `Meta` tree are mapped to and from etcd's `auth`, `cluster`
//! and `meta` buckets.
//!
//! # Buckets
//!
//! Each item has the bucket, its `key = value`, and their place in the page file.
//!
//! * `alarm`: `AlarmMember` = empty → the alarms tree.
//! * `auth`: `authEnabled`, `authRevision` → the `Meta` tree; `authRevision` defaults to 1.
//! * `authRoles`, `authUsers`: name = `authpb.Role`, `authpb.User` → the roles and users trees. A user has an extra
//!   field 100, which etcd ignores: the auth revision at which the user was created or its password last changed.
//! * `cluster`: `clusterVersion` = text, `downgrade` = JSON → the `Meta` tree.
//! * `cluster`: `ringdQuotas`, `ringdQuotas/…` = quotas by prefix, which etcd ignores → the `Meta` tree, if the
//!   members' JSON has `quotas`. etcd drops that field, so quotas that it has carried along are not imported.
//! * `cluster`: `ringdStandby`, `ringdStandby/…` = the state of a standby cluster, which etcd ignores → the `Meta`
//!   tree, only from a peer's snapshot whose members' JSON has `standbyCluster`.
//! * `key`: 17-byte revision (18 for a tombstone) = `mvccpb.KeyValue` → the records.
//! * `key`: 17-byte revision = empty → `bumpMarker` in the `Meta` tree, with that revision as its value.
//! * `lease`: ID = `leasepb.Lease` → the leases tree.
//! * `members`, `members_removed`: hexadecimal ID = JSON, `removed` → the members tree.
//! * `meta`: `consistent_index`, `term` → the commit's applied index and term.
//! * `meta`: `confState` = JSON → the commit's membership.
//! * `meta`: `scheduledCompactRev`, `finishedCompactRev` → the `Meta` tree.
//! * `meta`: `storageVersion` → not stored; it is the cluster version's major and minor, from 3.6 on.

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
