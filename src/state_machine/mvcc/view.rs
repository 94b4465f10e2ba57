//! The view: a consistent state of the store at one revision, published after every batch of applied raft entries.

use super::freshness::Freshness;
use super::revision::Revision;
use super::window::EventWindowSnapshot;
use crate::auth::Permissions;
use crate::state_table::ClusterRole;
use ringd_storage::pages::Root;
use std::sync::Arc;

/// An immutable state of the store. Each clone pins its blocks of the event window and its pages of the page file.
#[derive(Clone, Debug)]
pub struct View {
    /// The store revision.
    pub revision: i64,
    /// The compact revision, below which reads fail; -1 before the first compaction.
    pub compact_revision: i64,
    /// The revision of the store's [bump marker](super::marker), if it has one.
    pub marker: Option<Revision>,
    /// Whether the cluster is open, fenced or a standby cluster.
    pub role: ClusterRole,
    /// Which keys may be stale, because another cluster takes their writes.
    pub freshness: Freshness,
    /// The revision at which the cluster was promoted, if this member has applied that since it loaded its state; or 0.
    /// No watch continues across it, because its client may have seen writes that this cluster lacks.
    pub promoted_at: i64,
    /// Raft index of the last entry applied.
    pub applied_index: u64,
    /// Raft term of this member when the view was published.
    pub term: u64,
    /// Whether this member is the only voter, in which case a linearizable read needs no ReadIndex.
    pub sole_voter: bool,
    /// Whether an alarm is raised, whose error takes precedence over that of a denied write.
    pub has_alarm: bool,
    /// The event window, which holds the newest part of the history.
    pub window: EventWindowSnapshot,
    /// The history up to the last checkpoint, in the page file. Overlaps the event window.
    pub pages: Root,
    /// The users' permissions; `None` while authentication is disabled.
    pub permissions: Option<Arc<Permissions>>,
}
