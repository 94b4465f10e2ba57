//! The Watch service, on top of each serve core's watch hub, which matches events to watches.
//!
//! Event delivery runs at the end of a loop iteration, after a new view, a request, new send capacity or a
//! timer. A task loads the pages that unsynced watches need, and then schedules event delivery again.

use super::watch_access::{authorize_all, authorize_create, go_status};
use crate::core::keyed::KeyedRequest;
use crate::core::{CallParts, Caller, CoreEnv, ProgressHints, ReadPath, Watches, WatchesRequest};
use crate::error;
use crate::method::Method;
use crate::read::records::KeyValueReadError;
use bytes::Bytes;
use ringd_flow::Flow;
use ringd_grpc_server::Net;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::watch_create_request::FilterType;
use ringd_proto::etcdserverpb::watch_request::RequestUnion;
use ringd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::mvcc::watch::{CreateRequest, EventHistoryReadError, WatchOptions};
use ringd_state_machine::state_table::Operation;
use ringd_storage::pages::{PageAddress, ReadFailure};
use std::sync::Arc;
use std::time::Duration;

/// Delay before watches retry a failed page read.
const WATCH_READ_RETRY: Duration = Duration::from_secs(1);

pub(super) fn message(
    parts: &mut CallParts<'_>,
    watches: &mut Watches,
    net: &mut Net,
    caller: Caller,
    message: Bytes,
) -> Result<(), Status> {
    let length = message.len();
    let request: WatchRequest = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    if !parts.reads.role().allows(Operation::Read) {
        return Err(error::copying());
    }
    if watches.ends_stale_streams() {
        parts.auth(caller).check_current(parts.reads.index.pin().view())?;
    }
    let refusal;
    let request = match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            let flow = parts.classify(caller, &create.key);
            refusal = authorize_create(parts, caller, &create.key, &create.range_end).or_else(|| {
                let is_fenced = || (parts.reads.index.pin().view().freshness).is_fenced(&create.key, &create.range_end);
                if watches.ends_fenced_watches() && is_fenced() && !parts.auth(caller).allows_stale() {
                    return Some(go_status(error::moved()));
                }
                if parts
                    .calls
                    .get(caller)
                    .is_some_and(|state| !state.charge.has_room(true))
                {
                    return Some("etcdserver: too many requests: too many watches for --memory-budget".into());
                }
                parts
                    .check_rate(net, caller, KeyedRequest::Watch(&create.key), length)
                    .err()
                    .map(go_status)
            });
            WatchesRequest::Create(create_request(create, refusal.as_deref(), flow))
        }
        Some(RequestUnion::CancelRequest(cancel)) => WatchesRequest::Cancel(cancel.watch_id),
        Some(RequestUnion::ProgressRequest(_)) => WatchesRequest::Progress,
        None => return Ok(()),
    };
    if matches!(request, WatchesRequest::Progress) {
        ProgressHints(watches).expect_waits(parts, caller, net.now());
    }
    let metrics = &parts.env.metrics;
    let view = parts.reads.index.pin();
    watches.request(net, caller, request, view.view(), metrics);
    watches.charge(parts.calls, caller);
    if !caller.has_capacity(net) || watches.is_busy(caller) {
        // Responses are queued regardless of send capacity, so stop reading requests until they have drained.
        caller.set_paused(net, true);
        caller.request_writable(net);
    }
    Ok(())
}

/// Resumes a watch stream that has send capacity again.
pub(super) fn writable(watches: &mut Watches, net: &mut Net, caller: Caller) {
    caller.set_paused(net, watches.is_busy(caller));
    watches.writable(caller);
}

/// Runs watch event delivery if it has work.
pub(super) fn advance(parts: &mut CallParts<'_>, watches: &mut Watches, net: &mut Net) {
    if watches.take_due() {
        advance_hub(parts, watches, net);
    }
    if watches.pin_streamed_revisions(&mut parts.reads.pins, &parts.reads.index) {
        parts.start_read_deadline();
    }
}

fn advance_hub(parts: &mut CallParts<'_>, watches: &mut Watches, net: &mut Net) {
    let view = parts.reads.index.pin().view().clone();
    if !view.role.allows(Operation::Read) {
        for caller in parts.calls.matching(|state| state.method == Method::Watch) {
            parts.fail_with_watches(watches, net, caller, &error::copying());
        }
    }
    if watches.needs_authorization(&view, net.now()) {
        authorize_all(parts, watches, net, &view);
    }
    let metrics = &parts.env.metrics;
    let advance = watches.advance(net, &view, &parts.reads.index, &parts.reads.pages, metrics);
    for failure in &advance.failures {
        if let EventHistoryReadError::Read(ReadFailure::Corrupt(corrupt)) = failure {
            parts.reads.pages.corrupt(corrupt);
        }
    }
    for stream in &advance.aborted {
        let Some(caller) = watches.caller(*stream) else {
            continue;
        };
        tracing::warn!("reset a watch stream: a large revision became unreadable while its events were sent");
        // Clients reconnect after this status, and resume after the last revision that they received.
        parts.fail_with_watches(watches, net, caller, &error::expired());
    }
    if advance.more || !advance.missing.is_empty() {
        schedule_advance(parts.env, parts.reads, watches, view, advance.missing);
    }
}

/// Loads the pages that unsynced watches need in a task, then schedules watch event delivery again.
fn schedule_advance(env: &CoreEnv, reads: &ReadPath, watches: &mut Watches, view: View, missing: Vec<PageAddress>) {
    if std::mem::replace(&mut watches.has_task, true) {
        return;
    }
    let Some(core) = env.handle() else {
        return;
    };
    let store = reads.store.clone();
    let pages = reads.pages.clone();
    serve::spawn(async move {
        let corrupt_pages = match pages.load_all(&view, &missing).await {
            Ok(corrupt_pages) => corrupt_pages,
            Err(failure) => {
                if let KeyValueReadError::Disk(description) = failure {
                    tracing::error!("failed to read the page file for unsynced watchers; retrying: {description}");
                    serve::sleep(WATCH_READ_RETRY).await;
                }
                Vec::new()
            }
        };
        serve::next_iteration().await;
        core.with_watches(|parts, watches| {
            // The page addresses are meaningless if a raft snapshot has replaced the store and its page file.
            let is_same = Arc::ptr_eq(&store, &parts.reads.store);
            watches.loaded(if is_same { corrupt_pages } else { Vec::new() });
        });
    });
}

fn create_request<'a>(create: &'a WatchCreateRequest, refusal: Option<&'a str>, flow: Flow) -> CreateRequest<'a> {
    let filtered = |filter: FilterType| create.filters.contains(&(filter as i32));
    CreateRequest {
        key: &create.key,
        range_end: &create.range_end,
        start_revision: create.start_revision,
        watch_id: create.watch_id,
        options: WatchOptions {
            no_put: filtered(FilterType::Noput),
            no_delete: filtered(FilterType::Nodelete),
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            progress_notify: create.progress_notify,
        },
        refusal,
        flow,
    }
}
