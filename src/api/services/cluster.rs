//! The Cluster service and `Maintenance.MoveLeader`: membership changes and leadership transfer.

use crate::core::{Context, ViewBasis};
use crate::error;
use crate::limits::MEMBER_PROBE_TIMEOUT;
use crate::limits::assembly::DEPARTURE_DRAINS_MAX;
use crate::method::Method;
use crate::peers::forward::forward_promotion;
use crate::peers::profiles;
use crate::peers::task_context::PeerTaskContext;
use ringd_log_core::mailbox::messages::{MemberChange, MemberChangeError, MoveLeaderError};
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::{
    Member as MemberMessage, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, MoveLeaderRequest, MoveLeaderResponse, ResponseHeader,
};
use ringd_reactor::serve;
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::{arrival, identity};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The length of one wait for the calls in flight, before a member proposes its own removal.
const DEPARTURE_DRAIN: Duration = Duration::from_millis(500);

/// Probes the other members and returns those that respond. Connection state is not enough before a membership change:
/// a member that has just died or stalled may still look connected, and counting it could lose the quorum permanently.
async fn reachable_members(cx: &PeerTaskContext) -> Vec<u64> {
    let status = cx.status().await;
    let members = status.map(|status| status.members).unwrap_or_default();
    let others = members.iter().filter(|member| member.id != cx.member_id);
    let probes = serve::join(others.map(async |member| cx.probe(member, false).await.map(|_| member.id)));
    probes.await.into_iter().flatten().collect()
}

/// Converts a member to its protobuf form.
fn message_of(member: &Member) -> MemberMessage {
    MemberMessage {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

fn messages_of(members: &[Member]) -> Vec<MemberMessage> {
    members.iter().map(message_of).collect()
}

/// The header for responses that have no store revision.
fn header(cx: &Context) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision: 0,
        ..cx.header()
    })
}

/// A guard that sends clients to the other members until it is dropped. A removed member gets no more entries, so the
/// calls that it had in flight would end without a result.
struct Departure(Option<Arc<SharedRaftStatus>>);

impl Departure {
    /// Waits for the calls in flight, if `change` removes this member and it has `--initial-cluster-state=auto`.
    async fn begin(cx: &Context, change: &MemberChange) -> Result<Departure, Status> {
        let raft_status = cx.settings(|settings| {
            let is_own = *change == MemberChange::Remove(settings.member.identity.member_id);
            (is_own && settings.peers.assembly.is_some()).then(|| settings.member.raft_status.clone())
        });
        let Some(raft_status) = raft_status else {
            return Ok(Departure(None));
        };
        cx.confirm_permission().await?;
        raft_status.begin_departure();
        let departure = Departure(Some(raft_status));
        for _ in 0..DEPARTURE_DRAINS_MAX {
            serve::sleep(DEPARTURE_DRAIN).await;
            if cx.query(rpc::Status {}).await?.pending == 0 {
                break;
            }
        }
        Ok(departure)
    }

    /// Keeps clients away until the member stops.
    fn complete(&mut self) {
        self.0 = None;
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        if let Some(raft_status) = &self.0 {
            raft_status.cancel_departure();
        }
    }
}

/// Changes the membership and returns the new member list.
async fn change(cx: &Context, change: MemberChange) -> Result<Vec<MemberMessage>, Status> {
    let counts_members = matches!(change, MemberChange::Add(_) | MemberChange::Remove(_));
    let is_multi_voter = cx.core.with_reads(|reads| reads.is_multi_voter());
    let reachable = if counts_members && is_multi_voter {
        Some(reachable_members(&PeerTaskContext::with_timeout(&cx.core, MEMBER_PROBE_TIMEOUT)).await)
    } else {
        None
    };
    let check = rpc::CheckMemberChange { change, reachable };
    // A change that lacks a quorum gets its own error at once, rather than a timeout.
    match cx.query(check.clone()).await? {
        Ok(()) | Err(MemberChangeError::NotLeader) => {}
        Err(error) => return Err(member_error_status(error)),
    }
    let mut departure = Departure::begin(cx, &check.change).await?;
    let result = cx
        .with_permission(async |basis| propose_change(cx, basis, check.clone()).await)
        .await;
    // A member often learns of its removal from its peers, and stops without applying it.
    if result.is_ok() || cx.core.is_stopping() {
        departure.complete();
    }
    result
}

async fn propose_change(
    cx: &Context,
    basis: ViewBasis,
    checked: rpc::CheckMemberChange,
) -> Result<Vec<MemberMessage>, Status> {
    let request = rpc::ChangeMembers {
        id: cx.core.next_request_id(),
        change: checked.change,
        reachable: checked.reachable,
        based_on: basis.index(),
    };
    let mut result = cx.change_members(request.clone()).await?;
    if let (Err(MemberChangeError::NotLeader), MemberChange::Promote(id)) = (&result, &request.change) {
        // The HTTP request that forwards a promotion carries no condition.
        if request.based_on.is_some() {
            return Err(error::unconfirmed());
        }
        let token = cx.auth(|auth| auth.token());
        result = forward_promotion(&cx.core, &request, *id, token.as_deref()).await?;
    }
    result.map(|members| messages_of(&members)).map_err(member_error_status)
}

pub(super) async fn add(cx: &Context, request: MemberAddRequest) -> Result<MemberAddResponse, Status> {
    // etcd sorts and normalizes the URLs of a new member, but keeps those of an update as given.
    let mut peer_urls = arrival::peer_urls(&request.peer_ur_ls).map_err(error::on_arrival)?;
    peer_urls.sort();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let id = identity::added_member_id(&peer_urls, now.as_secs());
    let member = Member {
        id,
        peer_urls,
        is_learner: request.is_learner,
        ..Default::default()
    };
    let members = change(cx, MemberChange::Add(member)).await?;
    Ok(MemberAddResponse {
        header: header(cx),
        member: members.iter().find(|member| member.id == id).cloned(),
        members,
    })
}

pub(super) async fn remove(cx: &Context, request: MemberRemoveRequest) -> Result<MemberRemoveResponse, Status> {
    let members = change(cx, MemberChange::Remove(request.id)).await?;
    let header = header(cx);
    Ok(MemberRemoveResponse { header, members })
}

pub(super) async fn update(cx: &Context, request: MemberUpdateRequest) -> Result<MemberUpdateResponse, Status> {
    arrival::peer_urls(&request.peer_ur_ls).map_err(error::on_arrival)?;
    let update = MemberChange::Update {
        id: request.id,
        peer_urls: request.peer_ur_ls,
    };
    let members = change(cx, update).await?;
    let header = header(cx);
    Ok(MemberUpdateResponse { header, members })
}

pub(super) async fn promote(cx: &Context, request: MemberPromoteRequest) -> Result<MemberPromoteResponse, Status> {
    profiles::refresh_learner(&cx.core, request.id).await;
    let members = change(cx, MemberChange::Promote(request.id)).await?;
    let header = header(cx);
    Ok(MemberPromoteResponse { header, members })
}

pub(super) async fn list(cx: &Context, request: MemberListRequest) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        cx.read_index().await?;
        cx.authorize(Method::MemberList.permission())?;
    }
    let status = cx.query(rpc::Status {}).await?;
    Ok(MemberListResponse {
        header: header(cx),
        members: messages_of(&status.members),
    })
}

pub(super) async fn move_leader(cx: &Context, request: MoveLeaderRequest) -> Result<MoveLeaderResponse, Status> {
    let to = request.target_id;
    if !cx.query(rpc::Status {}).await?.is_leader {
        return Err(member_error_status(MemberChangeError::NotLeader));
    }
    cx.confirm_permission().await?;
    match cx.query(rpc::MoveLeader { to }).await? {
        // etcd's `MoveLeaderResponse` has no header either.
        Ok(()) => Ok(MoveLeaderResponse::default()),
        Err(MoveLeaderError::NotLeader) => Err(member_error_status(MemberChangeError::NotLeader)),
        Err(MoveLeaderError::BadTransferee) => Err(Status::new(
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee",
        )),
        Err(MoveLeaderError::TimedOut) => Err(Status::new(
            Code::Unknown,
            "etcdserver: request timed out, leader transfer took too long",
        )),
    }
}

fn member_error_status(error: MemberChangeError) -> Status {
    let (code, text) = match error {
        MemberChangeError::IdExists => (Code::FailedPrecondition, "etcdserver: member ID already exist"),
        MemberChangeError::PeerUrlExists => (Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
        MemberChangeError::NotFound => (Code::NotFound, "etcdserver: member not found"),
        MemberChangeError::NotLearner => (
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member",
        ),
        MemberChangeError::TooManyMembers => (Code::FailedPrecondition, "etcdserver: too many members in cluster"),
        MemberChangeError::TooManyLearners => (
            Code::FailedPrecondition,
            "etcdserver: too many learner members in cluster",
        ),
        MemberChangeError::NotEnoughStarted => (
            Code::FailedPrecondition,
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        MemberChangeError::Unhealthy => (Code::Unavailable, "etcdserver: unhealthy cluster"),
        // Clients match this error text exactly, so the learner's lag is reported only in the leader's log output.
        MemberChangeError::LearnerNotReady => (
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        MemberChangeError::LearnerOutOfSpace => (
            Code::FailedPrecondition,
            "etcdserver: cannot promote a learner that is out of space; check its quota, disk and memory budget",
        ),
        MemberChangeError::ReadOnlyReplica => (
            Code::FailedPrecondition,
            "etcdserver: cannot promote a read-only replica; restart it without --learner-role first",
        ),
        MemberChangeError::NotLeader => (Code::FailedPrecondition, "etcdserver: not leader"),
    };
    Status::new(code, text)
}
