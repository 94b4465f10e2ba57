//! Asks the leader about a batch of leases: its own log core, or a peer over HTTP.
//!
//! etcd and ringd 0.3 lack the route for batches. A follower learns that from their first response in a term, and then
//! pipelines etcd's requests instead.

use crate::core::leases::queue::LeaseQueues;
use crate::core::{CoreEnv, CoreHandle, ReadPath, query};
use crate::limits::leases::BATCH_LEASES;
use prost::Message;
use ringd_log_core::mailbox::leases::{LeaseAnswer, LeaseOperation};
use ringd_log_core::mailbox::rpc;
use ringd_peers::transport::{PeerRequest, PeerResponse};
use ringd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest};
use ringd_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::lease::TimeToLive;
use ringd_wire_format::bounded;

pub(crate) const BATCH_PATH: &str = "/ringd/leases";
/// The query of a single renewal, before the auth revision that authorized it. etcd ignores it.
pub(crate) const AUTH_REVISION_PARAMETER: &str = "auth-revision=";
/// etcd's text for an unknown lease.
pub(crate) const NOT_FOUND: &str = "lease not found";

/// How a batch reaches the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Local,
    Batched,
    Pipelined,
}

impl Route {
    pub(super) fn to(env: &CoreEnv, reads: &ReadPath, queues: &LeaseQueues, leader: u64) -> Route {
        match queues.unbatched_leader {
            _ if leader == env.identity().member_id => Route::Local,
            Some(unbatched) if unbatched == (leader, env.header(reads).raft_term) => Route::Pipelined,
            _ => Route::Batched,
        }
    }
}

#[derive(Message)]
struct BatchRequest {
    /// A position in [`LeaseOperation::ALL`].
    #[prost(uint32, tag = "1")]
    operation: u32,
    #[prost(sfixed64, repeated, tag = "2")]
    ids: Vec<i64>,
    #[prost(uint64, optional, tag = "3")]
    auth_revision: Option<u64>,
}

/// The answers in the order of the IDs. Those that are missing at the end are to be retried.
#[derive(Message)]
struct BatchResponse {
    #[prost(message, repeated, tag = "1")]
    answers: Vec<EncodedAnswer>,
}

#[derive(Message)]
struct EncodedAnswer {
    /// Absent if the request is to be retried.
    #[prost(bool, optional, tag = "1")]
    exists: Option<bool>,
    #[prost(int64, tag = "2")]
    ttl_s: i64,
    #[prost(int64, tag = "3")]
    granted_ttl_s: i64,
    #[prost(bytes = "vec", repeated, tag = "4")]
    keys: Vec<Vec<u8>>,
}

/// The body of the response to a batch.
pub(crate) fn encode_answers(answers: Vec<LeaseAnswer>) -> Vec<u8> {
    let plain = |exists, ttl_s| EncodedAnswer {
        exists,
        ttl_s,
        ..Default::default()
    };
    let answers = answers.into_iter().map(|answer| match answer {
        LeaseAnswer::Retry => plain(None, 0),
        LeaseAnswer::NotFound => plain(Some(false), 0),
        LeaseAnswer::Renewed { ttl_s, .. } => plain(Some(true), ttl_s),
        LeaseAnswer::Remaining(lease) => EncodedAnswer {
            exists: Some(true),
            ttl_s: lease.remaining_s.unwrap_or(0),
            granted_ttl_s: lease.granted_ttl_s,
            keys: lease.keys.into_iter().map(Vec::from).collect(),
        },
    });
    let answers = answers.collect();
    BatchResponse { answers }.encode_to_vec()
}

/// One operation for a batch of leases.
pub(crate) struct LeaseBatchRequest {
    pub operation: LeaseOperation,
    pub ids: Vec<i64>,
    /// The auth revision at which a ringd member has authorized renewals.
    pub auth_revision: Option<u64>,
}

impl LeaseBatchRequest {
    /// Decodes the body of a request for [`BATCH_PATH`].
    pub(crate) fn decode(body: &[u8]) -> Option<LeaseBatchRequest> {
        let request = bounded::decode::<BatchRequest>(body).ok()?;
        Some(LeaseBatchRequest {
            operation: *LeaseOperation::ALL.get(request.operation as usize)?,
            ids: Some(request.ids).filter(|ids| ids.len() <= BATCH_LEASES)?,
            auth_revision: request.auth_revision,
        })
    }

    /// This member's answers; `None` if the batch was authorized at another auth revision than this member's (safety
    /// rule 31).
    pub(crate) async fn ask_log_core(self, core: &CoreHandle) -> Result<Option<Vec<LeaseAnswer>>, Status> {
        let current = core.with_reads(|reads| reads.auth_revision());
        if self.auth_revision.is_some_and(|revision| revision != current) {
            return Ok(None);
        }
        let LeaseBatchRequest { operation, ids, .. } = self;
        query(core, rpc::LeaseBatch { operation, ids }).await.map(Some)
    }

    /// Tries each of the leader's URLs once. There may be fewer answers than leases.
    pub(super) async fn forward(&self, core: &CoreHandle, route: Route) -> Result<Vec<LeaseAnswer>, Status> {
        let client = core.peer_client();
        let timeout = core.settings(|settings| settings.requests.timeout);
        let term = core.header().raft_term;
        let Some(leader) = query(core, rpc::Leader {}).await?.filter(|leader| !leader.is_self) else {
            return Ok(Vec::new());
        };
        let (line, bodies) = self.encode(route);
        let mut lacks_route = false;
        for url in &leader.peer_urls {
            let requests = bodies.iter().map(|body| PeerRequest {
                url,
                line: &line,
                content_type: "application/protobuf",
                body,
                token: None,
            });
            let responses = client.pipeline(&Vec::from_iter(requests), timeout).await;
            let answers = match &responses[..] {
                _ if route == Route::Pipelined => {
                    let answers = responses
                        .iter()
                        .zip(&self.ids)
                        .map(|(response, id)| self.decode_single(response, *id));
                    answers.map(|answer| answer.unwrap_or(LeaseAnswer::Retry)).collect()
                }
                [PeerResponse { status: 200, body, .. }] => self.decode_answers(body),
                refused => {
                    lacks_route |= refused.iter().any(|response| (400..500).contains(&response.status));
                    continue;
                }
            };
            if answers.iter().any(|answer| !matches!(answer, LeaseAnswer::Retry)) {
                return Ok(answers);
            }
        }
        if lacks_route {
            core.with_leases(|_, leases, _| leases.queues.unbatched_leader = Some((leader.id, term)));
        }
        Ok(Vec::new())
    }

    /// The request line, and the body of each request.
    fn encode(&self, route: Route) -> (String, Vec<Vec<u8>>) {
        let ids = self.ids.iter().copied();
        if route != Route::Pipelined {
            let request = BatchRequest {
                operation: self.operation as u32,
                ids: ids.collect(),
                auth_revision: self.auth_revision,
            };
            (format!("POST {BATCH_PATH}"), vec![request.encode_to_vec()])
        } else if self.operation == LeaseOperation::Renew {
            let revision = self.auth_revision.unwrap_or_default();
            let bodies = ids.map(|id| LeaseKeepAliveRequest { id }.encode_to_vec()).collect();
            (format!("POST /leases?{AUTH_REVISION_PARAMETER}{revision}"), bodies)
        } else {
            let keys = self.operation == LeaseOperation::TimeToLiveWithKeys;
            let requests = ids.map(|id| LeaseInternalRequest {
                lease_time_to_live_request: Some(LeaseTimeToLiveRequest { id, keys }),
            });
            let bodies = requests.map(|request| request.encode_to_vec()).collect();
            ("POST /leases/internal".to_string(), bodies)
        }
    }

    fn decode_answers(&self, body: &[u8]) -> Vec<LeaseAnswer> {
        let answers = bounded::decode::<BatchResponse>(body)
            .unwrap_or_default()
            .answers
            .into_iter();
        let answers = answers.map(|answer| match answer.exists {
            None => LeaseAnswer::Retry,
            Some(false) => LeaseAnswer::NotFound,
            Some(true) if self.operation == LeaseOperation::Renew => renewed(answer.ttl_s),
            Some(true) => remaining(answer.ttl_s, answer.granted_ttl_s, answer.keys),
        });
        answers.collect()
    }

    /// The answer in the response to one of etcd's requests.
    fn decode_single(&self, response: &PeerResponse, id: i64) -> Option<LeaseAnswer> {
        match response.status {
            // A proxy's 404 must not make a client give up its lease.
            404 if response.body.starts_with(NOT_FOUND.as_bytes()) => Some(LeaseAnswer::NotFound),
            200 if self.operation == LeaseOperation::Renew => {
                let lease = bounded::decode::<LeaseKeepAliveResponse>(&response.body[..]).ok()?;
                (lease.id == id).then(|| renewed(lease.ttl))
            }
            200 => {
                let response = bounded::decode::<LeaseInternalResponse>(&response.body[..]).ok()?;
                let lease = response.lease_time_to_live_response.filter(|lease| lease.id == id)?;
                Some(remaining(lease.ttl, lease.granted_ttl, lease.keys))
            }
            _ => None,
        }
    }
}

fn renewed(ttl_s: i64) -> LeaseAnswer {
    LeaseAnswer::Renewed { ttl_s, renewer: None }
}

fn remaining(ttl_s: i64, granted_ttl_s: i64, keys: Vec<impl Into<Vec<u8>>>) -> LeaseAnswer {
    LeaseAnswer::Remaining(TimeToLive {
        granted_ttl_s,
        remaining_s: Some(ttl_s),
        keys: keys.into_iter().map(|key| key.into().into_boxed_slice()).collect(),
    })
}
