//! The backup's interface to a cluster. `grpc` implements it for real members, and the simulation for a model.

use crate::Result;
use crate::format::BackedUpAuthStatus;
use crate::format::record::BucketRow;
use async_trait::async_trait;
use futures_util::future::LocalBoxFuture;
use ringd_client::proto::admin::{Fence, MetadataChangesResponse, Witness};
use ringd_client::proto::{RangeResponse, WatchCreateRequest, WatchResponse};
use std::sync::Arc;

pub(crate) trait Cluster {
    /// Opens a separate connection to the member at `endpoint`, counted modulo the number of endpoints.
    fn connect(&self, endpoint: usize) -> Result<Box<dyn Member>>;
}

#[async_trait(?Send)]
pub trait Member {
    fn endpoint(&self) -> String;
    /// A linearizable read of the status. `compact_revision` is the last known compact revision.
    async fn status(&self, compact_revision: i64) -> Result<ClusterStatus>;
    async fn auth_status(&self) -> Result<BackedUpAuthStatus>;
    /// Whether `auth_status` has found new entries in the cluster's log since the last call.
    fn take_log_growth(&self) -> bool {
        true
    }
    /// The changes since a witness. They come with the whole state if that is `wanted`, or if the member lacks some of
    /// them. `None` from etcd.
    async fn metadata_changes(
        &self,
        _after: Option<Witness>,
        _wanted: bool,
    ) -> Result<Option<MetadataChangesResponse>> {
        Ok(None)
    }
    /// The fences, and the alarms that stand in for them.
    async fn fences(&self) -> Result<Vec<Fence>>;
    /// Reads up to `limit` keys, from `first` on, as they were at `revision`, or as they are if that is 0. Returns
    /// `None` if the revision is compacted.
    async fn page(&self, first: &[u8], revision: i64, limit: usize) -> Result<Option<RangeResponse>>;
    /// Returns once the member has created the watch.
    async fn watch(&self, request: WatchCreateRequest) -> Result<Box<dyn Watch>>;
    async fn leases(&self) -> Result<Vec<i64>>;
    /// The TTL that a lease was granted with; not positive if the lease has ended.
    async fn granted_ttl(&self, lease: i64) -> Result<i64>;
    /// Returns once the member has taken a snapshot. The returned future downloads it.
    async fn snapshot(&self) -> Result<Download>;
}

pub(crate) type Download = LocalBoxFuture<'static, Result<Arc<dyn Database>>>;

/// A watch that does not resume by itself, because each reconnect must show that the cluster has the same history.
#[async_trait(?Send)]
pub trait Watch {
    /// The next response. A cancellation is an error, unless a compaction caused it.
    async fn next(&mut self) -> Result<WatchResponse>;
}

/// A copy of a member's database. Its methods may block.
pub trait Database: Send + Sync {
    /// The pairs of all buckets, with the `key` bucket last.
    fn rows(&self) -> Result<Rows>;
}

pub(crate) type Rows = Box<dyn Iterator<Item = Result<BucketRow>> + Send>;

#[derive(Clone, Copy, Debug)]
pub struct ClusterStatus {
    pub cluster_id: u64,
    pub raft_term: u64,
    pub revision: i64,
    pub compact_revision: i64,
}
