//! The Watch service, on top of the core's watch hub.
//!
//! The hub is advanced at most once per loop iteration, after a new view, a request, new send capacity or a timer. A
//! task loads the pages that unsynced watches need, and then schedules another advance.

use crate::api::core::{ApiCore, Caller, WatchesRequest};
use crate::api::error;
use crate::api::read::records::{PageReader, RecordError};
use crate::grpc::Status;
use crate::limits::WATCH_READ_RETRY;
use crate::log_core::mailbox::messages::Request;
use crate::mvcc::view::View;
use crate::mvcc::watch::{CreateRequest, HistoryFailure, WatchOptions};
use crate::net::Net;
use crate::pages::{PageAddress, ReadFailure};
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use crate::reactor::serve;
use crate::state::depth::decode;
use bytes::Bytes;
use std::sync::Arc;

pub(super) fn message(core: &mut ApiCore, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let request: WatchRequest = decode(message).map_err(|error| error::stream_status(&error))?;
    let refusal = match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => core.refuses_watch(caller, &create.key, &create.range_end),
        _ => None,
    };
    let request = match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => WatchesRequest::Create(create_request(create, refusal.as_deref())),
        Some(RequestUnion::CancelRequest(cancel)) => WatchesRequest::Cancel(cancel.watch_id),
        Some(RequestUnion::ProgressRequest(_)) => WatchesRequest::Progress,
        None => return Ok(()),
    };
    let metrics = core.settings.metrics.core(core.number);
    let view = core.index.pin();
    core.watches.request(net, caller, request, view.view(), metrics);
    if !caller.has_capacity(net) || core.watches.is_busy(caller) {
        // Responses are queued regardless of send capacity, so stop reading requests until they have drained.
        caller.set_paused(net, true);
        caller.request_writable(net);
    }
    Ok(())
}

/// A stream has send capacity again.
pub(super) fn writable(core: &mut ApiCore, net: &mut Net, caller: Caller) {
    caller.set_paused(net, core.watches.is_busy(caller));
    core.watches.writable(caller);
}

/// Advances the hub if it has work.
pub(super) fn advance(core: &mut ApiCore, net: &mut Net) {
    if core.watches.take_due() {
        advance_hub(core, net);
    }
    core.protect_streamed_revisions();
}

fn advance_hub(core: &mut ApiCore, net: &mut Net) {
    let view = core.index.pin().view().clone();
    core.end_forbidden_watches(net, &view);
    core.watches.count_others(core.calls_of_turn());
    let metrics = core.settings.metrics.core(core.number);
    let advance = core.watches.advance(net, &view, &core.index, &core.pages, metrics);
    for failure in &advance.failures {
        if let HistoryFailure::Read(ReadFailure::Corrupt(corrupt)) = failure
            && let RecordError::Corrupt(description) = core.pages.corrupt(corrupt)
        {
            core.post(Request::Corrupt { description });
        }
    }
    for stream in &advance.aborted {
        let Some(caller) = core.watches.caller(*stream) else {
            continue;
        };
        tracing::warn!("reset a watch stream: a large revision was compacted or became unreadable while it was sent");
        // Clients reconnect after this status, and resume after the last revision that they received.
        core.fail(net, caller, &error::expired());
    }
    if advance.more || !advance.missing.is_empty() {
        schedule_advance(core, view, advance.missing);
    }
}

/// Loads the missing pages in a task, then schedules another advance.
fn schedule_advance(core: &mut ApiCore, view: View, missing: Vec<PageAddress>) {
    if std::mem::replace(&mut core.watches.has_task, true) {
        return;
    }
    let Some(connections) = core.connections() else {
        return;
    };
    let (store, pages): (_, PageReader) = (core.store.clone(), core.pages.clone());
    serve::spawn(async move {
        let corrupt_pages = match pages.load_all(&view, &missing).await {
            Ok(corrupt_pages) => corrupt_pages,
            Err(failure) => {
                if let RecordError::Disk(description) = failure {
                    tracing::error!("watches wait for a page that could not be read: {description}");
                    serve::sleep(WATCH_READ_RETRY).await;
                }
                Vec::new()
            }
        };
        serve::next_turn().await;
        connections.with(|core, _| {
            // Page addresses are meaningless in the page file of a store that has replaced this one.
            let is_same = Arc::ptr_eq(&store, &core.store);
            core.watches.loaded(if is_same { corrupt_pages } else { Vec::new() });
        });
    });
}

fn create_request<'a>(create: &'a WatchCreateRequest, refusal: Option<&'a str>) -> CreateRequest<'a> {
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
    }
}
