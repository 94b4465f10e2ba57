//! etcd's names of buckets and of their fixed keys.

/// The bucket of the history, keyed by revision.
pub const KEY: &[u8] = b"key";
/// The bucket of the consistent index and term, and the compaction revisions.
pub const META: &[u8] = b"meta";
/// The bucket of leases, keyed by ID.
pub const LEASE: &[u8] = b"lease";
/// The bucket of raised alarms.
pub const ALARM: &[u8] = b"alarm";
/// The bucket of the cluster version and the downgrade status.
pub const CLUSTER: &[u8] = b"cluster";
/// The bucket of members, keyed by ID.
pub const MEMBERS: &[u8] = b"members";
/// The bucket of the IDs of removed members.
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
/// The bucket of the auth revision and of whether authentication is enabled.
pub const AUTH: &[u8] = b"auth";
/// The bucket of users, keyed by name.
pub const AUTH_USERS: &[u8] = b"authUsers";
/// The bucket of roles, keyed by name.
pub const AUTH_ROLES: &[u8] = b"authRoles";

/// The buckets that every backend has, in file order.
pub const BUCKETS: [&[u8]; 10] = [
    ALARM,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    CLUSTER,
    KEY,
    LEASE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
];

/// The key in the `auth` bucket that stores whether authentication is enabled.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
pub const AUTH_REVISION: &[u8] = b"authRevision";
/// The key in the `cluster` bucket that stores the cluster version.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
pub(crate) const DOWNGRADE: &[u8] = b"downgrade";
/// The key in the `meta` bucket that stores raft's `ConfState`.
pub(super) const CONF_STATE: &[u8] = b"confState";
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
pub const TERM: &[u8] = b"term";
/// Not one of etcd's: the key in the page store's `Meta` tree that stores the bump marker's key in the `key` bucket.
pub const BUMP_MARKER: &[u8] = b"bumpMarker";
/// Not one of etcd's: the key in the `cluster` bucket that stores the quotas by prefix.
pub const QUOTAS: &[u8] = ringd_storage::pages::FORMAT_3_KEY;
/// Not one of etcd's: with a revision appended, the keys in the `cluster` bucket that store how much a key has grown
/// over its quota.
pub(crate) const QUOTA_GROWTH: &[u8] = b"ringdQuotas/";
/// Not one of etcd's: the key in the page store's `Meta` tree for the index at which the last quota was deleted.
pub(crate) const QUOTAS_ENDED: &[u8] = b"ringdQuotasEnded";
/// Not one of etcd's: the key in the `cluster` bucket that stores the state of a standby cluster and of fences.
pub const STANDBY: &[u8] = ringd_storage::pages::FORMAT_4_KEY;
/// Not one of etcd's: with a number appended, the keys in the `cluster` bucket that store the parts of a large batch.
pub(crate) const STANDBY_PART: &[u8] = b"ringdStandby/";
/// Not one of etcd's: the key in the page store's `Meta` tree for the index at which that state was last in use.
pub(crate) const STANDBY_ENDED: &[u8] = b"ringdStandbyEnded";
/// Not one of etcd's: the key in the page store's `Meta` tree that stores the last witness.
pub(crate) const WITNESS: &[u8] = b"ringdWitness";
/// The value of every ID in the `members_removed` bucket.
pub const REMOVED: &[u8] = b"removed";
