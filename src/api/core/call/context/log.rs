//! A task's queries and proposals to the log core.

use super::Context;
use crate::core::CoreHandle;
use crate::core::access::authn::request_header_for;
use crate::core::access::confirm::{ViewBasis, confirm_permission};
use crate::core::log::propose::{ProposalTicket, Proposer, confirm_holding, propose};
use crate::core::log::submit::{long_query, query, read_index};
use crate::core::log::waiter::TaskRequestKind;
use crate::error;
use bytes::Bytes;
use prost::Message;
use ringd_flow::limits::URGENT_FLOW_BYTES;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::mailbox::rpc::{self, LogCoreRequest};
use ringd_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, RequestHeader, ResponseHeader};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth;
use ringd_state_machine::state::cost;
use ringd_state_machine::state::outcome::ApplyResponse;

impl Context {
    /// Sends a query to the log core and waits for the reply.
    pub(crate) async fn query<Q: LogCoreRequest>(&self, request: Q) -> Result<Q::Response, Status> {
        query(&self.core, request).await
    }

    /// Like [`Self::query`], without the request timeout.
    pub(crate) async fn long_query<Q: LogCoreRequest>(&self, request: Q) -> Result<Q::Response, Status> {
        long_query(&self.core, request).await
    }

    /// Waits for a ReadIndex round: afterwards the published view contains everything committed before this call.
    pub(crate) async fn read_index(&self) -> Result<(), Status> {
        read_index(&self.core).await
    }

    /// Checks the permission of the call's method against the cluster's current users and roles (safety rule 31).
    pub(crate) async fn confirm_permission(&self) -> Result<(), Status> {
        confirm_permission(&self.core, self.caller).await
    }

    /// Runs `attempt`, which proposes, for a caller whom the cluster's current users and roles permit the call (safety
    /// rule 31). If its conditional proposal is refused, it runs again after a ReadIndex round.
    pub(crate) async fn with_permission<T>(
        &self,
        attempt: impl AsyncFn(ViewBasis) -> Result<T, Status>,
    ) -> Result<T, Status> {
        if let Some(basis) = self.core.with_calls(|parts, _| parts.assumed_basis(self.caller)) {
            match attempt(basis).await {
                Err(status) if status == error::unconfirmed() => {}
                result => return result,
            }
        }
        self.confirm_permission().await?;
        attempt(ViewBasis::Confirmed).await
    }

    /// Proposes a request if the caller has the permission, and waits until it is applied. Returns the response header
    /// and the result.
    pub(crate) async fn propose(
        &self,
        request: InternalRaftRequest,
    ) -> Result<(ResponseHeader, ApplyResponse), Status> {
        let bytes = request.encoded_len();
        if bytes as u64 > URGENT_FLOW_BYTES {
            // A conditional proposal keeps a copy of the request for a second attempt, which backpressure would not
            // count.
            confirm_holding(&self.core, self.caller, bytes).await?;
            return self.propose_confirmed(request).await;
        }
        self.with_permission(async |basis| self.propose_on(basis, request.clone()).await)
            .await
    }

    /// Like [`Self::propose`], after [`Self::confirm_permission`]. It does not yield before the request is submitted.
    pub(crate) async fn propose_confirmed(
        &self,
        request: InternalRaftRequest,
    ) -> Result<(ResponseHeader, ApplyResponse), Status> {
        self.propose_on(ViewBasis::Confirmed, request).await
    }

    /// Like [`Self::propose`], within [`Self::with_permission`].
    pub(crate) async fn propose_on(
        &self,
        basis: ViewBasis,
        request: InternalRaftRequest,
    ) -> Result<(ResponseHeader, ApplyResponse), Status> {
        let header = self.core.with_calls(|parts, _| {
            let id = parts.log.next_request_id();
            match &request.authenticate {
                // A login request is proposed without a user, whatever credentials it carries.
                Some(_) => Ok(RequestHeader {
                    id,
                    ..Default::default()
                }),
                None => parts.auth(self.caller).request_header(id),
            }
        });
        let header = header.map_err(|status| basis.refusal(status))?;
        self.propose_with(Proposer::Call(self.caller), basis, header, request)
            .await
    }

    /// Proposes a membership change, within [`Self::with_permission`], and waits until it is applied.
    pub(crate) async fn change_members(
        &self,
        change: rpc::ChangeMembers,
    ) -> Result<<rpc::ChangeMembers as LogCoreRequest>::Response, Status> {
        let bytes = self
            .core
            .with_calls(|parts, _| parts.calls.get(self.caller).map_or(0, |call| call.request_length));
        let proposer = Proposer::Call(self.caller);
        propose(&self.core, proposer, (TaskRequestKind::Query, bytes), |_| change).await
    }

    /// Proposes a request on behalf of the named user. Works even after the task's gRPC call has closed.
    pub(crate) async fn propose_for(&self, name: &str, request: InternalRaftRequest) -> Result<(), Status> {
        let header = self.core.with_calls(|parts, _| {
            let id = parts.log.next_request_id();
            request_header_for(parts.reads.index.pin().view(), id, name)
        });
        self.propose_with(Proposer::Cleanup(name), ViewBasis::Confirmed, header, request)
            .await
            .map(drop)
    }

    async fn propose_with(
        &self,
        proposer: Proposer<'_>,
        basis: ViewBasis,
        header: RequestHeader,
        mut request: InternalRaftRequest,
    ) -> Result<(ResponseHeader, ApplyResponse), Status> {
        let id = header.id;
        request.header = Some(header);
        if request.encoded_len() > self.core.settings(|settings| settings.requests.max_bytes) {
            return Err(error::too_large());
        }
        // A request that apply would deny needs no log entry.
        if let Some(permissions) = self.permissions() {
            auth::check_request(permissions.proposer(&request), &request)
                .map_err(|denial| basis.refusal(error::auth(denial)))?;
        }
        let compact_revision = || self.core.with_reads(|reads| reads.compact_revision());
        let kind = match request.compaction {
            // A compaction to an already compacted revision can only fail, so it has no removal to wait for.
            Some(CompactionRequest { revision, physical }) if physical && revision > compact_revision() => {
                TaskRequestKind::PhysicalCompaction { revision }
            }
            _ => TaskRequestKind::Proposal,
        };
        let payload = Bytes::from(request.encode_to_vec());
        let cost = cost::of_fixed(&request);
        drop(request);
        let bytes = payload.len();
        let proposal = |ticket: &ProposalTicket| rpc::Propose {
            delta: None,
            id,
            payload,
            cost,
            deadline: Some(ticket.deadline),
            flow: ticket.flow(),
            based_on: basis.index(),
        };
        let applied = propose(&self.core, proposer, (kind, bytes), proposal).await?;
        let header = self.core.with_calls(|parts, net| {
            parts.observe_apply(self.caller, &applied, net.now());
            parts.env.identity().header(applied.outcome.revision, applied.view.term)
        });
        Ok((header, applied.outcome.result.map_err(|error| error::status(&error))?))
    }
}

/// Forwards the corruption that this serve core's readers find to the log core.
pub async fn forward_corruption(core: CoreHandle) {
    loop {
        let (damage, description) = serve::next_corruption().await;
        core.post(Request::Damaged { damage, description });
    }
}
