//! The one way from a client's call into the log.
//!
//! Whatever its method, a proposal passes the backpressure on its flow. Writes of keys come here directly, and
//! everything else from a task.
//!
//! Each proposal gets:
//!
//! * **A permission check**, so that a denied call costs the log nothing. A denial counts only after a ReadIndex round;
//!   if users or roles have changed by then, apply decides. Apply remains the only check that permits a write of keys.
//! * **A flow and a rate limit.** A small proposal that adds no data is *urgent* while its flow has little in flight:
//!   it bypasses the log core's queue, and takes space that the queue leaves free.
//! * **A deadline**: the client's, or else the request timeout.
//! * **A link to its call**, whose end withdraws it. Until the input behind it is read, it stays in
//!   `api::core::log::outbox`. After that the log core gets `Request::Withdraw` (`log_core::requests::withdrawals`),
//!   and passes it to raft no more. The waiter remains, because the audit log needs the outcome of a copy that
//!   raft already has.

use super::client::{Denial, Proposal};
use super::outbox::UnsentProposal;
use super::waiter::{Oneshot, TaskRequestKind, Waiter, WriteRequest};
use crate::core::access::confirm::confirm_permission;
use crate::core::call::caller::Caller;
use crate::core::{CallParts, CoreHandle};
use crate::error;
use crate::method::Method;
use bytes::Bytes;
use ringd_flow::limits::URGENT_FLOW_BYTES;
use ringd_flow::{BacklogShare, Backpressure, Flow};
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::messages::{Request, RequestDropReason};
use ringd_log_core::mailbox::rpc::{self, LogCoreRequest, Propose};
use ringd_proto::etcdserverpb::TxnRequest;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth::{AuthError, Principal};
use std::ops::Range;
use std::time::Duration;

/// On whose behalf a task proposes.
#[derive(Clone, Copy)]
pub(in crate::core) enum Proposer<'a> {
    Call(Caller),
    /// A user whose canceled lock or campaign has left a key behind. Nothing withdraws its deletion.
    Cleanup(&'a str),
}

/// The origin, flow and deadline with which a proposal has been admitted.
#[derive(Clone, Copy)]
pub(in crate::core) struct ProposalTicket {
    /// The client's call. For a lock or an election, that is not the call that proposes.
    origin: Option<Caller>,
    share: BacklogShare,
    /// The proposal's deadline, on the log core's clock.
    pub deadline: Duration,
}

impl ProposalTicket {
    /// The flow whose turn the proposal waits for.
    pub(crate) fn flow(&self) -> Option<Flow> {
        (!self.share.is_urgent).then_some(self.share.flow)
    }
}

/// Sends the log core the proposal of `bytes` that `build` makes, and waits for the reply.
pub(in crate::core) async fn propose<Q: LogCoreRequest>(
    core: &CoreHandle,
    proposer: Proposer<'_>,
    (kind, bytes): (TaskRequestKind, usize),
    build: impl FnOnce(&ProposalTicket) -> Q,
) -> Result<Q::Response, Status> {
    let result = Oneshot::new();
    core.with_calls(|parts, net| {
        let ticket = parts.admit_keyless(net, proposer, bytes)?;
        let result = result.clone();
        parts.submit(net, &ticket, Waiter::Task { result, kind }, build(&ticket));
        Ok::<_, Status>(())
    })?;
    rpc::response::<Q>(result.wait().await?).map_err(error::dropped)
}

/// Confirms the permission of a call that holds a request of `bytes` meanwhile. Without a leader the confirmation takes
/// long, so backpressure already applies to a large request.
pub(in crate::core) async fn confirm_holding(core: &CoreHandle, caller: Caller, bytes: usize) -> Result<(), Status> {
    let share = core.with_calls(|parts, net| {
        if bytes as u64 <= URGENT_FLOW_BYTES || !parts.reads.is_multi_voter() {
            return Ok(None);
        }
        parts.hold_write(net, caller, bytes).map(Some)
    })?;
    let confirmed = confirm_permission(core, caller).await;
    if let Some(share) = share {
        core.with_calls(|parts, _| parts.release_write(share));
    }
    confirmed
}

impl CallParts<'_> {
    /// Proposes a client's write. `payload` gets the log entry and the request's range in it, and returns what the
    /// response needs. Keeping the received bytes instead would prevent the reuse of their buffer.
    pub(crate) fn propose(
        &mut self,
        net: &mut Net,
        caller: Caller,
        proposal: &Proposal<'_>,
        payload: impl FnOnce(&Bytes, Range<usize>) -> WriteRequest,
    ) -> Result<(), Status> {
        let id = self.log.next_request_id();
        let header = self.auth(caller).request_header(id)?;
        let entry = self.log.encode_entry(&header, proposal)?;
        let start = entry.len() - proposal.message.bytes().len();
        let payload = payload(&entry, start..entry.len());
        let mut request = Propose {
            id,
            payload: entry,
            delta: None,
            cost: proposal.cost,
            deadline: None,
            flow: None,
            based_on: None,
        };
        if let Some(denial) = proposal.denial {
            return self.deny(caller, denial, request, payload);
        }
        if let Some(put) = &proposal.guarded_put {
            request.delta = self.encode_delta(caller, &request.payload, &put.shifted(start));
        }
        self.submit_write(net, caller, request, payload)
    }

    /// Applies backpressure to a request of `bytes` that waits to be proposed, until [`Self::release_write`].
    pub(crate) fn hold_write(&mut self, net: &mut Net, caller: Caller, bytes: usize) -> Result<BacklogShare, Status> {
        let share = self.admit(net, caller, self.calls.flow_of(caller), bytes)?.share;
        self.log.writes.add(share, net.now());
        Ok(share)
    }

    pub(crate) fn release_write(&mut self, share: BacklogShare) {
        self.log.writes.release(share);
    }

    fn submit_write(
        &mut self,
        net: &mut Net,
        caller: Caller,
        mut request: Propose,
        payload: WriteRequest,
    ) -> Result<(), Status> {
        let mut flow = self.calls.flow_of(caller);
        let bytes = request.payload.len();
        if request.cost.is_costly(bytes) {
            flow = flow.of_costly_writes();
        }
        let ticket = self.admit(net, caller, flow, bytes)?;
        (request.flow, request.deadline) = (ticket.flow(), Some(ticket.deadline));
        self.submit(net, &ticket, Waiter::Write { caller, payload }, request);
        Ok(())
    }

    /// The error that apply would give a write if this member is up to date, as far as `check` can tell.
    pub(crate) fn find_denial(
        &self,
        caller: Caller,
        check: impl FnOnce(Principal<'_>) -> Result<(), AuthError>,
    ) -> Option<Denial> {
        let pinned = self.reads.index.pin();
        let permissions = pinned
            .view()
            .permissions
            .as_ref()
            .filter(|_| !pinned.view().has_alarm)?;
        let error = check(self.auth(caller).principal(permissions).ok()?).err()?;
        let auth_revision = permissions.revision();
        Some(Denial { error, auth_revision })
    }

    /// Fails a denied write without a log entry, once a ReadIndex round has shown that users and roles are current. If
    /// they were not, the entry is proposed as it is, and apply gives etcd's response.
    fn deny(&mut self, caller: Caller, denial: Denial, request: Propose, payload: WriteRequest) -> Result<(), Status> {
        if !self.reads.is_multi_voter() {
            return Err(error::auth(denial.error));
        }
        let core = self.env.handle().ok_or_else(error::stopped)?;
        serve::spawn(async move {
            let confirmed = confirm_holding(&core, caller, request.payload.len()).await;
            core.with_calls(|parts, net| {
                let current = parts.find_denial(caller, |_| Err(denial.error));
                let result = confirmed.and_then(|()| match current {
                    Some(current) if current.auth_revision == denial.auth_revision => Err(error::auth(denial.error)),
                    _ => parts.submit_write(net, caller, request, payload),
                });
                parts.fail_if(net, caller, result);
            });
        });
        Ok(())
    }

    /// Admits a proposal other than a put, a deletion or a transaction. Its flow is that of its user's calls of its
    /// method.
    fn admit_keyless(&mut self, net: &mut Net, proposer: Proposer<'_>, bytes: usize) -> Result<ProposalTicket, Status> {
        let (user_flow, method, caller) = match proposer {
            Proposer::Cleanup(user) => (self.env.settings.flow.policy.classify(user, b""), Method::Unlock, None),
            Proposer::Call(caller) => {
                let state = self.calls.get(caller).ok_or_else(error::canceled)?;
                // A call counts once, even if its conditional proposal is refused.
                if state.proposal.is_none() {
                    self.check_keyless_rate(net, caller, bytes)?;
                }
                (state.flow, state.method, Some(caller))
            }
        };
        let flow = user_flow.of_kind(method as u64);
        // These two methods add data, as writes of keys do. The other methods must pass even when writes are throttled.
        let adds_data = matches!(method, Method::LeaseGrant | Method::StandbyAppend);
        let is_urgent = !adds_data && self.log.writes.may_be_urgent(flow, bytes);
        let share = BacklogShare { flow, bytes, is_urgent };
        match caller {
            Some(caller) if !is_urgent => self.admit(net, caller, flow, bytes),
            _ => self.ticket(net, caller, share),
        }
    }

    /// Applies backpressure to a proposal that waits for its turn.
    fn admit(&mut self, net: &mut Net, caller: Caller, flow: Flow, bytes: usize) -> Result<ProposalTicket, Status> {
        let ticket = self.ticket(net, Some(caller), BacklogShare::queued(flow, bytes))?;
        let connection = caller.call.connection;
        let now = net.now();
        let is_stale = self.log.outbox.is_stale(connection, now);
        match self.log.writes.check(flow, bytes, connection, is_stale, now) {
            Backpressure::Accept => {}
            Backpressure::Pause => {
                self.record_pause(connection, true, now);
                net.pause_reading(connection);
            }
            Backpressure::Refuse => return Err(error::dropped(RequestDropReason::TooManyRequests)),
        }
        Ok(ticket)
    }

    /// Fails if the client has gone, or a hard limit is reached.
    fn ticket(&self, net: &Net, caller: Option<Caller>, share: BacklogShare) -> Result<ProposalTicket, Status> {
        let mut origin = caller;
        let mut left = self.env.settings.requests.timeout;
        if let Some(caller) = caller {
            let mut state = self.calls.get(caller).ok_or_else(error::canceled)?;
            if let Some(parent) = state.parent {
                (origin, state) = (Some(parent), self.calls.get(parent).ok_or_else(error::canceled)?);
            }
            left = state.deadline.map_or(left, |at| left.min(at.saturating_sub(net.now())));
        }
        if !self.log.has_capacity(if share.is_urgent { 0 } else { share.bytes }) {
            return Err(error::dropped(RequestDropReason::TooManyRequests));
        }
        let deadline = self.env.log_core_time(net) + left;
        Ok(ProposalTicket {
            origin,
            share,
            deadline,
        })
    }

    fn submit(&mut self, net: &Net, ticket: &ProposalTicket, waiter: Waiter, proposal: impl LogCoreRequest) {
        let token = self.log.register(net.now(), waiter, Some(ticket.share));
        let request = proposal.request(token);
        match ticket.origin {
            Some(origin) => (self.log.outbox).push(UnsentProposal { origin, token, request }, net),
            None => self.log.post(request),
        }
    }

    /// Withdraws the proposal of a call that is ending without a response. Its waiter still gets the outcome.
    pub(in crate::core) fn withdraw(&mut self, caller: Caller) {
        let token = self.calls.get(caller).and_then(|state| state.proposal);
        if let Some(token) = token.filter(|token| self.log.is_in_flight(*token)) {
            self.log.post(Request::Withdraw { token });
        }
    }

    /// Reads the connections again whose flows are back below their limit.
    pub(in crate::core) fn resume_writers(&mut self, net: &mut Net) {
        let log = &mut self.log;
        let now = net.now();
        log.writes.exchange(&self.env.settings.flow.member_backlog);
        log.writes.resume(now, |connection| {
            log.outbox.resumed(connection, now);
            net.resume_reading(connection);
        });
    }

    /// An empty transaction, with the allocations of an earlier one if [`Self::keep_spare_txn`] has kept that.
    pub(crate) fn take_spare_txn(&mut self) -> TxnRequest {
        std::mem::take(&mut self.log.spare_txn)
    }

    /// Keeps the allocations of a transaction that has been cleared, for the next one.
    pub(crate) fn keep_spare_txn(&mut self, cleared: TxnRequest) {
        self.log.spare_txn = cleared;
    }
}
