//! Reads a member's revision and compact revision, and opens watches.

use crate::{Error, Result, Timestamp};
use ringd_client::proto::watch_request::RequestUnion;
use ringd_client::proto::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use ringd_client::{Client, Method, Reason, RequestSender, ResponseStream};

const WATCH: Method = Method::read("/etcdserverpb.Watch/Watch");

/// The cluster's ID, term and revisions, as read by a poll that began at `started`.
#[derive(Clone, Copy)]
pub struct PolledClusterStatus {
    pub started: Timestamp,
    pub cluster_id: u64,
    pub raft_term: u64,
    pub revision: i64,
    pub compact_revision: i64,
}

impl PolledClusterStatus {
    /// Polls the cluster's revisions with a linearizable read. `compact_revision` is the last known compact revision.
    pub async fn take(client: &Client, started: Timestamp, compact_revision: i64) -> Result<PolledClusterStatus> {
        let response = client.get(count_at(0)).await?;
        let header = response
            .header
            .ok_or_else(|| Error::Cluster("a response has no header".to_string()))?;
        let oldest = compact_revision.max(1);
        let read_oldest = RangeRequest {
            serializable: true,
            ..count_at(oldest)
        };
        // No RPC returns the compact revision directly; only a watch that starts before it reports it.
        let compact_revision = match client.get(read_oldest).await {
            Err(error) if error.reason() == Some(Reason::Compacted) => compaction_after(client, oldest).await?,
            Err(error) if error.reason() != Some(Reason::FutureRevision) => return Err(error.into()),
            _ => compact_revision,
        };
        Ok(PolledClusterStatus {
            started,
            cluster_id: header.cluster_id,
            raft_term: header.raft_term,
            revision: header.revision,
            compact_revision,
        })
    }
}

fn count_at(revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        count_only: true,
        ..RangeRequest::key([0])
    }
}

async fn compaction_after(client: &Client, revision: i64) -> Result<i64> {
    let mut watch = NonResumingWatch::open(client, WatchCreateRequest::key([0]), revision).await?;
    loop {
        let response = watch.next().await?;
        if response.compact_revision > 0 {
            return Ok(response.compact_revision);
        }
    }
}

/// A watch that does not resume by itself, because each reconnect must check that the cluster was not restored.
pub struct NonResumingWatch {
    _requests: RequestSender<WatchRequest>,
    responses: ResponseStream<WatchResponse>,
}

impl NonResumingWatch {
    pub async fn open(client: &Client, keys: WatchCreateRequest, start_revision: i64) -> Result<NonResumingWatch> {
        let create = WatchCreateRequest {
            start_revision,
            fragment: true,
            ..keys
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let (_requests, responses) = client.bidi_stream(WATCH, &request).await?;
        Ok(NonResumingWatch { _requests, responses })
    }

    /// The next watch response. A cancellation is an error, unless a compaction caused it.
    pub async fn next(&mut self) -> Result<WatchResponse> {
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
