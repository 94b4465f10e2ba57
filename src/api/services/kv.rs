//! The KV service: validates requests, passes reads to `read`, proposes writes and responds with their results.

use super::txn_response;
use crate::core::keyed::KeyedRequest;
use crate::core::{
    CallParts, Caller, Context, PendingRead, ProgressHints, Proposal, TaskExit, TaskPriority, WriteRequest,
};
use crate::encode::SinglePutTxnResponse;
use crate::error;
use crate::limits::SPARE_TXN_OPERATIONS_MAX;
use crate::read::buffered::{self, AppliedWrite};
use crate::read::point;
use crate::read::range::serve_range;
use bytes::Bytes;
use ringd_flow::WriteCost;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::rpc::AppliedProposal;
use ringd_proto::depth::{NormalForm, decode_hot, decode_txn, decode_write};
use ringd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest,
    TxnRequest,
};
use ringd_proto::wire::EncodedResponseHeader;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::arrival::{self, TxnMemoryLimits, TxnResponseMemory};
use ringd_state_machine::state::cost::{self, TxnEstimate};
use ringd_state_machine::state::delta::GuardedPut;
use ringd_state_machine::state::outcome::{ApplyResponse, PutOutcome};
use ringd_state_machine::state::standby::StandbyError;
use ringd_state_machine::state::{authz, quota, validate};

/// Protobuf field numbers of `InternalRaftRequest`.
const PUT: u32 = 4;
const DELETE_RANGE: u32 = 5;
const TXN: u32 = 6;

pub(super) fn range(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let request: RangeRequest = decode_hot(&message).map_err(|error| error::status(&error.into()))?;
    parts.admit_keyed(net, caller, KeyedRequest::Range(&request), message.len())?;
    validate::check_range(&request).map_err(|error| error::status(&error))?;
    if request.range_end.is_empty() {
        point::get(parts, hints, net, caller, request);
        return Ok(());
    }
    if !request.serializable && parts.reads.is_multi_voter() {
        parts.enqueue_read(net, PendingRead::Range { caller, request });
        return Ok(());
    }
    let index = parts.reads.index.clone();
    serve_range(parts, hints, net, caller, &request, &index.pin())
}

pub(super) fn put(parts: &mut CallParts<'_>, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let length = message.len();
    let (request, message) = decode_write::<PutRequest>(message).map_err(|error| error::status(&error.into()))?;
    parts.admit_keyed(net, caller, KeyedRequest::Put(&request), length)?;
    validate::check_put(&request).map_err(|error| error::status(&error))?;
    let cost = if request.ignore_value && parts.is_permitted(caller, KeyedRequest::Put(&request)) {
        cost::of_put(&request, &parts.reads.index.pin())
    } else {
        WriteCost::storing(quota::put_bytes(&request))
    };
    let proposal = Proposal {
        field: PUT,
        message: &message,
        cost,
        denial: parts.find_denial(caller, |user| authz::check_put_key(user, &request)),
        guarded_put: None,
    };
    parts.propose(net, caller, &proposal, |_, _| WriteRequest::Put)
}

pub(super) fn delete_range(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let length = message.len();
    let (request, message) =
        decode_write::<DeleteRangeRequest>(message).map_err(|error| error::status(&error.into()))?;
    parts.admit_keyed(net, caller, KeyedRequest::Delete(&request), length)?;
    validate::check_delete(&request).map_err(|error| error::status(&error))?;
    let cost = if !request.range_end.is_empty() && parts.is_permitted(caller, KeyedRequest::Delete(&request)) {
        cost::of_delete(&request, &parts.reads.index.pin())
    } else {
        WriteCost::default()
    };
    let proposal = Proposal {
        field: DELETE_RANGE,
        message: &message,
        cost,
        denial: parts.find_denial(caller, |user| authz::check_delete(user, &request)),
        guarded_put: None,
    };
    parts.propose(net, caller, &proposal, |_, _| WriteRequest::Delete)
}

pub(super) fn txn(parts: &mut CallParts<'_>, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let max = parts.env.settings.requests.max_txn_operations;
    let length = message.len();
    let mut request = parts.take_spare_txn();
    let message = validate::decode_txn(message, max, &mut request).map_err(|error| error::status(&error))?;
    parts.admit_keyed(net, caller, KeyedRequest::Txn(&request), length)?;
    validate::check_txn(&request, max).map_err(|error| error::status(&error))?;
    if validate::is_read_only(&request) {
        if !validate::is_serializable(&request) && parts.reads.is_multi_voter() {
            parts.enqueue_read(net, PendingRead::Txn { caller, request });
            return Ok(());
        }
        return buffered::read_txn(parts, net, caller, request);
    }
    check_fenced_reads(parts, &request)?;
    // A request that will be denied must neither cost a look at the keys, nor learn anything about them.
    let cost = if !cost::is_fixed(&request) && parts.is_permitted(caller, KeyedRequest::Txn(&request)) {
        match estimate_txn(parts, &request)? {
            (cost, Some(memory)) => return propose_with_memory(parts, net, caller, message, cost, memory),
            (cost, None) => cost,
        }
    } else {
        WriteCost::storing(quota::txn_bytes(&request))
    };
    let proposal = Proposal {
        field: TXN,
        message: &message,
        cost,
        denial: parts.find_denial(caller, |user| authz::check_txn_keys(user, &request)),
        guarded_put: if parts.env.raft_status().uses_deltas() {
            GuardedPut::find_compressible(&request, message.bytes())
        } else {
            None
        },
    };
    if request.compare.len() + request.success.len() + request.failure.len() <= SPARE_TXN_OPERATIONS_MAX {
        prost::Message::clear(&mut request);
        parts.keep_spare_txn(request);
    }
    parts.propose(net, caller, &proposal, |entry, request| {
        WriteRequest::EncodedTxn(entry.slice(request), None)
    })
}

/// A transaction's cost, and the memory to reserve for its response. Fails if it is too costly to be applied at once.
fn estimate_txn(parts: &CallParts<'_>, request: &TxnRequest) -> Result<(WriteCost, Option<TxnResponseMemory>), Status> {
    let keys = parts.reads.index.pin();
    let settings = &parts.env.settings.memory;
    let limits = TxnMemoryLimits {
        available: settings.budget.available(),
        read_max: settings.reads.max(),
    };
    let estimate = TxnEstimate::of(request, &keys);
    let memory = arrival::check_txn(&estimate, keys.view().revision, limits).map_err(error::on_arrival)?;
    Ok((estimate.cost, memory))
}

/// Fails if a transaction that writes would read or compare a fenced key. Apply refuses only writes to such keys.
#[inline]
fn check_fenced_reads(parts: &CallParts<'_>, request: &TxnRequest) -> Result<(), Status> {
    let pinned = parts.reads.index.pin();
    let view = pinned.view();
    if view.freshness.has_fenced_prefixes() && view.freshness.reads_fenced_key(request) {
        return Err(error::status(&StandbyError::of_write_in(view.role).into()));
    }
    Ok(())
}

/// Proposes a transaction once the memory for its response is reserved. Meanwhile it counts as a write in flight.
fn propose_with_memory(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    message: NormalForm,
    cost: WriteCost,
    memory: TxnResponseMemory,
) -> Result<(), Status> {
    parts.env.handle().ok_or_else(error::stopped)?;
    let share = parts.hold_write(net, caller, message.bytes().len() + memory.size())?;
    parts.spawn_task(caller, TaskPriority::Long, None, move |cx| async move {
        let memory = txn_response::reserve(&cx, memory).await;
        cx.core.with_calls(|parts, net| {
            parts.release_write(share);
            let memory = Some(Box::new(memory?));
            let proposal = Proposal {
                field: TXN,
                message: &message,
                cost,
                denial: None,
                guarded_put: None,
            };
            parts.propose(net, caller, &proposal, |entry, request| {
                WriteRequest::EncodedTxn(entry.slice(request), memory)
            })?;
            Err(TaskExit::HandedOver)
        })
    });
    Ok(())
}

pub(super) async fn compact(cx: &Context, request: CompactionRequest) -> Result<CompactionResponse, Status> {
    let request = InternalRaftRequest {
        compaction: Some(request),
        ..Default::default()
    };
    let (header, _) = cx.propose(request).await?;
    let header = Some(header);
    Ok(CompactionResponse { header })
}

/// Responds to a write that has been applied.
pub(super) fn applied(
    parts: &mut CallParts<'_>,
    hints: &mut ProgressHints<'_>,
    net: &mut Net,
    caller: Caller,
    payload: WriteRequest,
    applied: AppliedProposal,
) {
    let AppliedProposal {
        outcome, view, hold, ..
    } = applied;
    let answer = match outcome.result {
        Ok(answer) => answer,
        Err(error) => return parts.fail(net, caller, &error::status(&error)),
    };
    let identity = parts.env.identity();
    if let ApplyResponse::Put(PutOutcome {
        revision,
        previous: None,
    }) = answer
    {
        let response = EncodedResponseHeader::new(&identity.header(revision, view.term));
        return parts.reply(net, caller, response.len(), |out| out.extend_from_slice(&response));
    }
    if let ApplyResponse::Txn(txn) = &answer
        && let Some(response) = SinglePutTxnResponse::of(txn, identity, view.term)
    {
        return parts.reply(net, caller, response.length(), |out| response.encode(out));
    }
    if matches!(&answer, ApplyResponse::Txn(txn) if !txn.is_complete()) {
        tracing::warn!("failed to hold the ranges between the writes of an applied transaction; reporting a timeout");
        return parts.fail(net, caller, &error::timed_out());
    }
    let (payload, memory) = match payload {
        WriteRequest::EncodedTxn(message, memory) => {
            let request = decode_txn(message, parts.env.settings.requests.max_txn_operations);
            let request = request.expect("it was decoded before it was proposed");
            // Without a failure branch, the client must get the key's value elsewhere, such as from its watch.
            if let (ApplyResponse::Txn(txn), [compare], []) = (&answer, &request.compare[..], &request.failure[..])
                && !txn.succeeded
            {
                hints.conflict(parts, caller, &compare.key, txn.revision, net.now());
            }
            (WriteRequest::Txn(Box::new(request)), memory)
        }
        payload => (payload, None),
    };
    let write = AppliedWrite {
        payload,
        answer,
        memory,
    };
    buffered::respond_to_write(parts, net, caller, write, &view, hold);
}
