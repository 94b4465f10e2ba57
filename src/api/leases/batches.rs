//! Takes the batches of `api::leases::queue` to the leader, whichever member that is, and delivers the
//! answers. A batch has one task, and one timer serves all.

use super::{keep_alive, service};
use crate::core::leases::Leases;
use crate::core::leases::queue::{Batch, BatchedRequest};
use crate::core::leases::requests::LeaseRequest;
use crate::core::{CallParts, CoreHandle, query, read_index};
use crate::error;
use crate::leases::leader::{LeaseBatchRequest, Route};
use crate::limits::leases::{BATCHES_MAX, PIPELINES_MAX};
use ringd_grpc_server::Net;
use ringd_grpc_server::limits::NET_TICK;
use ringd_log_core::mailbox::leases::{LeaseAnswer, LeaseCheck, LeaseOperation};
use ringd_log_core::mailbox::rpc;
use ringd_peers::limits::transport::LEADER_POLL_INTERVAL;
use ringd_reactor::accept::spare_descriptors;
use ringd_reactor::serve::{self, Either};
use ringd_rpc::grpc::{Code, Status};
use std::pin::pin;
use std::sync::Arc;

/// The part (1/N) of the spare file descriptors that one operation's connections may use, if the leader lacks the
/// endpoint for batches.
const PIPELINES_DESCRIPTOR_PART: u64 = 32;

/// Starts the batches that are due. Called at the end of each loop iteration.
pub(crate) fn advance(parts: &mut CallParts<'_>, leases: &mut Leases, net: &mut Net) {
    if parts.calls.lease_requests() > 0
        && let Some(core) = parts.env.handle()
    {
        if net.now() >= leases.queues.check_at {
            tick(parts, leases, net);
        }
        start_batches(parts, leases, net, core);
    }
    // A request takes memory in its call's buffer, which may be half empty, and in a batch.
    let request_bytes = 2 * size_of::<LeaseRequest>() + size_of::<BatchedRequest>();
    leases.memory.set(parts.calls.lease_requests() * request_bytes);
    keep_alive::resume_connections(parts, leases, net);
}

/// Fails the calls that have waited too long, and adapts the limit of pipelines to the spare file descriptors.
fn tick(parts: &mut CallParts<'_>, leases: &mut Leases, net: &mut Net) {
    let now = net.now();
    leases.queues.check_at = now + NET_TICK;
    let (status, started_by) = match parts.env.leader() {
        _ if parts.env.has_given_up() => (error::stopped(), Some(now)),
        0 => (error::no_leader(), now.checked_sub(parts.env.settings.requests.timeout)),
        _ => (error::timed_out(), now.checked_sub(parts.env.settings.requests.timeout)),
    };
    for caller in parts
        .calls
        .matching(|state| state.leases.count() > 0 && Some(state.leases.waiting_since) <= started_by)
    {
        parts.fail(net, caller, &status);
    }
    for operation in LeaseOperation::ALL {
        leases.queues.of(operation).forget_ended(parts.calls);
    }
    let affordable = (spare_descriptors() / PIPELINES_DESCRIPTOR_PART) as usize;
    leases.queues.pipelines_max = affordable.clamp(BATCHES_MAX, PIPELINES_MAX);
}

fn start_batches(parts: &mut CallParts<'_>, leases: &mut Leases, net: &Net, core: CoreHandle) {
    let now = net.now();
    let leader = parts.env.leader();
    let route = Route::to(parts.env, parts.reads, &leases.queues, leader);
    // Nothing wakes a serve core for a change of leader. A deposed leader's own log core returns its batches.
    let mut wake_at = (route != Route::Local || parts.env.is_stopping()).then_some(now + LEADER_POLL_INTERVAL);
    if leader != 0 {
        leases.queues.follow(leader);
        let pipelines = (route == Route::Pipelined).then_some(leases.queues.pipelines_max);
        for operation in LeaseOperation::ALL {
            let queue = leases.queues.of(operation);
            while let Some(batch) = queue.start(parts.calls, operation, pipelines, now) {
                serve::spawn(run(core.clone(), batch, route));
            }
            wake_at = wake_at.into_iter().chain(queue.deadline(now)).min();
        }
    }
    if let Some(at) = wake_at.filter(|at| *at < leases.queues.wake_at || leases.queues.wake_at <= now) {
        leases.queues.wake_at = at;
        serve::spawn(async move {
            serve::sleep(at - now).await;
            core.with_leases(|_, leases, net| {
                if leases.queues.wake_at == at {
                    leases.queues.wake_at = net.now();
                }
            });
        });
    }
}

async fn run(core: CoreHandle, mut batch: Batch, route: Route) {
    let answers = {
        let attempt = pin!(attempt(&core, batch.operation, &mut batch.requests, route));
        match serve::either(attempt, batch.abandoned.notified()).await {
            Either::Left(answers) => answers,
            Either::Right(()) => Ok(Vec::new()),
        }
    };
    core.follow_store();
    core.with_leases(|parts, leases, net| {
        leases.queues.of(batch.operation).finish(&batch);
        match answers {
            Err(status) if status != error::timed_out() && status.code != Code::ResourceExhausted => {
                for request in batch.requests {
                    parts.fail(net, request.caller, &status);
                }
            }
            answers => deliver(parts, leases, net, batch, answers.unwrap_or_default()),
        }
    });
}

/// Asks the leader once. Requests that are denied get their result here, and leave `requests`.
async fn attempt(
    core: &CoreHandle,
    operation: LeaseOperation,
    requests: &mut Vec<BatchedRequest>,
    route: Route,
) -> Result<Vec<LeaseAnswer>, Status> {
    let auth_revision = match operation {
        LeaseOperation::Renew => Some(authorize_renewals(core, requests).await?),
        _ => None,
    };
    let ids = requests.iter().map(|request| request.id).collect();
    let batch = LeaseBatchRequest {
        operation,
        ids,
        auth_revision,
    };
    if route == Route::Local {
        return Ok(batch.ask_log_core(core).await?.unwrap_or_default());
    }
    let mut answers = Box::pin(batch.forward(core, route));
    if operation == LeaseOperation::Renew {
        return answers.await;
    }
    // A query is authorized when it is answered, by users and roles that this round makes current (safety rule 31).
    let mut confirmed = pin!(read_index(core));
    match serve::either(confirmed.as_mut(), answers.as_mut()).await {
        Either::Left(confirmed) => {
            confirmed?;
            answers.await
        }
        Either::Right(answers) => confirmed.await.and(answers),
    }
}

/// Keeps the renewals whose users may write all keys of the lease, and returns the auth revision for the leader to
/// compare (safety rule 31). A ReadIndex round instead would let leases expire whenever apply lags on this member.
async fn authorize_renewals(core: &CoreHandle, requests: &mut Vec<BatchedRequest>) -> Result<u64, Status> {
    let mut checks = Vec::new();
    let mut checked = Vec::new();
    let mut permitted = Vec::new();
    let auth_revision = core.with_calls(|parts, net| {
        // Read first, so that no check uses older users and roles.
        let auth_revision = parts.reads.auth_revision();
        for turn in requests.chunk_by(|one, next| one.caller == next.caller) {
            match parts.auth(turn[0].caller).user_to_check() {
                Ok(None) => permitted.extend_from_slice(turn),
                Ok(Some(user)) => {
                    let user = Arc::new(user);
                    checks.extend(turn.iter().map(|request| LeaseCheck {
                        user: user.clone(),
                        id: Some(request.id),
                    }));
                    checked.extend_from_slice(turn);
                }
                Err(status) => parts.fail(net, turn[0].caller, &status),
            }
        }
        auth_revision
    });
    if !checks.is_empty() {
        let results = query(core, rpc::CheckLeases { checks, writes: true }).await?;
        core.with_calls(|parts, net| {
            for (request, result) in checked.into_iter().zip(results) {
                match result {
                    Ok(()) => permitted.push(request),
                    Err(denial) => keep_alive::resolve(parts, net, request, Err(denial)),
                }
            }
        });
    }
    *requests = permitted;
    Ok(auth_revision)
}

/// Responds to the requests that have an answer, and defers the rest.
fn deliver(parts: &mut CallParts<'_>, leases: &mut Leases, net: &mut Net, batch: Batch, answers: Vec<LeaseAnswer>) {
    if answers.iter().any(|answer| !matches!(answer, LeaseAnswer::Retry)) {
        leases.queues.of(batch.operation).reset_backoff();
    }
    let mut answers = answers.into_iter();
    for request in batch.requests {
        let BatchedRequest { caller, id, .. } = request;
        match answers.next().unwrap_or(LeaseAnswer::Retry) {
            LeaseAnswer::Retry => leases.queues.of(batch.operation).defer(parts.calls, request, net.now()),
            LeaseAnswer::Renewed { ttl_s, renewer } => {
                leases.renewers.insert(id, renewer);
                keep_alive::resolve(parts, net, request, Ok(ttl_s));
            }
            LeaseAnswer::NotFound if batch.operation == LeaseOperation::Renew => {
                keep_alive::resolve(parts, net, request, Ok(0))
            }
            LeaseAnswer::NotFound => service::respond_time_to_live(parts, net, caller, id, None),
            LeaseAnswer::Remaining(lease) => service::respond_time_to_live(parts, net, caller, id, Some(lease)),
        }
    }
}
