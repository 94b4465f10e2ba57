//! Reads from a member of ringd or etcd over gRPC.

use super::cluster::{Cluster, ClusterStatus, Download, Member, Watch};
use super::connection::Connection;
use super::{fences, spool};
use crate::format::BackedUpAuthStatus;
use crate::limits::{CALL_TIMEOUT, STALL_TIMEOUT};
use crate::{Error, Result};
use async_trait::async_trait;
use ringd_client::proto::admin::{
    Fence, MetadataChangesRequest, MetadataChangesResponse, MetadataExportRequest, Witness,
};
use ringd_client::proto::watch_request::RequestUnion;
use ringd_client::proto::{
    AuthStatusRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RangeResponse, StatusRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringd_client::{Client, Code, Method, Reason, Request, RequestSender, ResponseStream};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

const WATCH: Method = Method::read("/etcdserverpb.Watch/Watch");

/// A cluster, or one member if the client has one endpoint.
pub(crate) struct GrpcConnection {
    client: Client,
    spool_directory: PathBuf,
    /// The last auth status, and the raft index up to which it is known to hold.
    known_auth: Cell<Option<(BackedUpAuthStatus, u64)>>,
    has_log_grown: Cell<bool>,
    /// Whether the member has turned out to be an etcd.
    lacks_changes: Cell<bool>,
}

struct GrpcWatch {
    _requests: RequestSender<WatchRequest>,
    responses: ResponseStream<WatchResponse>,
}

impl Connection for Client {
    async fn call<R: Request + 'static>(&self, request: R) -> ringd_client::Result<R::Response> {
        Client::call(self, request).await
    }

    fn endpoints(&self) -> Vec<String> {
        Client::endpoints(self)
    }

    fn with_endpoint(&self, endpoint: &str) -> ringd_client::Result<Client> {
        Client::with_endpoint(self, endpoint)
    }

    fn with_require_leader(&self, require_leader: bool) -> Client {
        Client::with_require_leader(self, require_leader)
    }

    fn with_timeout(&self, timeout: Duration) -> Client {
        Client::with_timeout(self, timeout)
    }

    fn to_member(&self, spool_directory: &Path) -> impl Member {
        GrpcConnection::new(self.clone(), spool_directory.to_path_buf())
    }
}

impl Cluster for GrpcConnection {
    fn connect(&self, endpoint: usize) -> Result<Box<dyn Member>> {
        let endpoints = self.client.endpoints();
        let client = self.client.with_endpoint(&endpoints[endpoint % endpoints.len()])?;
        let client = client.with_require_leader(true).with_timeout(CALL_TIMEOUT);
        Ok(Box::new(GrpcConnection::new(client, self.spool_directory.clone())))
    }
}

#[async_trait(?Send)]
impl Member for GrpcConnection {
    fn endpoint(&self) -> String {
        self.client.endpoints().concat()
    }

    async fn status(&self, compact_revision: i64) -> Result<ClusterStatus> {
        let response = self.client.get(count_at(0)).await?;
        let header = response
            .header
            .ok_or_else(|| Error::Cluster("a response has no header".to_string()))?;
        let oldest = compact_revision.max(1);
        let read_oldest = RangeRequest {
            serializable: true,
            ..count_at(oldest)
        };
        let compact_revision = match self.client.get(read_oldest).await {
            Err(error) if error.reason() == Some(Reason::Compacted) => self.compaction_after(oldest).await?,
            Err(error) if error.reason() != Some(Reason::FutureRevision) => return Err(error.into()),
            _ => compact_revision,
        };
        Ok(ClusterStatus {
            cluster_id: header.cluster_id,
            raft_term: header.raft_term,
            revision: header.revision,
            compact_revision,
        })
    }

    /// AuthStatus is a raft entry, which every member syncs to its disk. So that an idle cluster stays idle, it is
    /// repeated only if the log has grown by more than that entry.
    async fn auth_status(&self) -> Result<BackedUpAuthStatus> {
        let member = self.client.call(StatusRequest {}).await.ok();
        let index = member.map(|member| member.raft_index.max(member.raft_applied_index));
        if let (Some((auth, valid_to)), Some(index)) = (self.known_auth.get(), index)
            && index == valid_to
        {
            return Ok(auth);
        }
        self.has_log_grown.set(true);
        let status = self.client.call(AuthStatusRequest {}).await?;
        let auth = BackedUpAuthStatus {
            auth_revision: status.auth_revision,
            auth_enabled: status.enabled,
        };
        self.known_auth.set(index.map(|index| (auth, index.saturating_add(1))));
        Ok(auth)
    }

    fn take_log_growth(&self) -> bool {
        self.has_log_grown.take()
    }

    async fn metadata_changes(&self, after: Option<Witness>, wanted: bool) -> Result<Option<MetadataChangesResponse>> {
        if self.lacks_changes.get() {
            return Ok(None);
        }
        let read = async {
            if !wanted {
                let response = self.client.call(MetadataChangesRequest { after }).await?;
                if response.is_continued {
                    return Ok(response);
                }
            }
            self.client
                .with_timeout(STALL_TIMEOUT)
                .call(MetadataExportRequest { after })
                .await
        };
        match read.await {
            Err(error) if error.code() == Code::Unimplemented => {
                self.lacks_changes.set(true);
                Ok(None)
            }
            response => Ok(Some(response?)),
        }
    }

    async fn fences(&self) -> Result<Vec<Fence>> {
        fences::read(&self.client).await
    }

    async fn page(&self, first: &[u8], revision: i64, limit: usize) -> Result<Option<RangeResponse>> {
        let request = RangeRequest {
            revision,
            limit: limit as i64,
            // The member is known to have the revision, and what it holds there never changes.
            serializable: true,
            ..RangeRequest::from_key(first)
        };
        match self.client.with_timeout(STALL_TIMEOUT).get(request).await {
            Err(error) if error.reason() == Some(Reason::Compacted) => Ok(None),
            response => Ok(Some(response?)),
        }
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<Box<dyn Watch>> {
        let mut watch = self.open_watch(request).await?;
        let timed_out = |_| Error::Cluster("timed out creating a watch".to_string());
        let created = timeout(CALL_TIMEOUT, watch.next()).await.map_err(timed_out)?;
        if created.is_err() {
            // A stale token cancels a watch without failing its call, so the client would keep the token. A read
            // makes it log in again for the next attempt.
            let _ = self.client.get(count_at(0)).await;
        }
        match created? {
            response if response.created && !response.canceled => Ok(Box::new(watch)),
            _ => Err(Error::Cluster("the member did not create the watch".to_string())),
        }
    }

    async fn leases(&self) -> Result<Vec<i64>> {
        let response = self.client.call(LeaseLeasesRequest {}).await?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    async fn granted_ttl(&self, id: i64) -> Result<i64> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        Ok(self.client.call(request).await?.granted_ttl)
    }

    async fn snapshot(&self) -> Result<Download> {
        spool::start_download(self.client.with_timeout(STALL_TIMEOUT), self.spool_directory.clone()).await
    }
}

impl GrpcConnection {
    pub(super) fn new(client: Client, spool_directory: PathBuf) -> GrpcConnection {
        GrpcConnection {
            client,
            spool_directory,
            known_auth: Cell::new(None),
            has_log_grown: Cell::new(true),
            lacks_changes: Cell::new(false),
        }
    }

    async fn open_watch(&self, request: WatchCreateRequest) -> Result<GrpcWatch> {
        let create = WatchCreateRequest {
            fragment: true,
            ..request
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let (_requests, responses) = self.client.bidi_stream(WATCH, &request).await?;
        Ok(GrpcWatch { _requests, responses })
    }

    /// No RPC returns the compact revision directly; only a watch that starts before it reports it.
    async fn compaction_after(&self, start_revision: i64) -> Result<i64> {
        let read = async {
            let request = WatchCreateRequest {
                start_revision,
                ..WatchCreateRequest::key([0])
            };
            let mut watch = self.open_watch(request).await?;
            loop {
                let response = watch.next().await?;
                if response.compact_revision > 0 {
                    return Ok(response.compact_revision);
                }
            }
        };
        let timed_out = |_| Error::Cluster("timed out reading the compact revision".to_string());
        timeout(2 * CALL_TIMEOUT, read).await.map_err(timed_out)?
    }
}

fn count_at(revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        count_only: true,
        ..RangeRequest::key([0])
    }
}

#[async_trait(?Send)]
impl Watch for GrpcWatch {
    async fn next(&mut self) -> Result<WatchResponse> {
        match self.responses.next().await.transpose()? {
            Some(response) if !response.canceled || response.compact_revision > 0 => Ok(response),
            Some(response) => Err(Error::Cluster(format!(
                "the watch was cancelled: {}",
                response.cancel_reason
            ))),
            None => Err(Error::Cluster("the member closed the watch".to_string())),
        }
    }
}
