//! ringd's Diagnostics service: the store's usage by prefix, and the member's load and settings.

use crate::core::observers::load::{LoadMeasurementRequest, LoadReport, PerCoreCallLoad};
use crate::core::{CallParts, Caller, Context, ScanTurn, TaskExit, TaskPriority};
use crate::error;
use crate::limits::API_SLICE_ROWS;
use crate::limits::diagnostics::LOAD_WATCHES_MAX;
use bytes::Bytes;
use prost::Message;
use raft::ProgressState;
use ringd_grpc_server::Net;
use ringd_keys::PREFIX_DEPTH_MAX;
use ringd_log_core::limits::{LOAD_DURATION_MAX, LOAD_DURATION_MIN, LOAD_MEASUREMENTS_MAX};
use ringd_log_core::mailbox::messages::Status as MemberStatus;
use ringd_log_core::mailbox::rpc;
use ringd_proto::depth::decode;
use ringd_proto::ringdpb::{
    ClientsRequest, ClientsResponse, ConnectedClient, LoadRequest, LoadResponse, MemberProgress, RefusedClient,
    Setting, SettingsRequest, SettingsResponse, UsageRequest, UsageResponse,
};
use ringd_reactor::serve;
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::mvcc::index::PinnedIndex;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::usage::{KeyVersionSizes, KeyspaceUsageTotals};
use ringd_state_machine::mvcc::view::View;
use ringd_storage::pages::{KeyVersionScan, RecordId, TreeScanProgress};
use std::cmp::Reverse;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// How often a load measurement checks whether all serve cores have reported.
const LOAD_POLL: Duration = Duration::from_millis(20);

/// How long `Clients` waits for the TLS files, and how many connected clients it lists.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECTED_CLIENTS_MAX: usize = 100;

pub(super) async fn clients(cx: &Context, _: ClientsRequest) -> Result<ClientsResponse, Status> {
    let files = cx.settings(|settings| settings.diagnostics.files.clone());
    let tls = cx.settings(|settings| settings.metrics.client_tls.clone());
    let connected = files.connected_clients(CLIENTS_TIMEOUT, tls.clone()).await;
    let connected = connected.ok_or_else(|| Status::new(Code::Unavailable, "failed to read the TLS files in time"))?;
    let text = |host: Option<IpAddr>| host.map(|host| host.to_canonical().to_string()).unwrap_or_default();
    let connected = (connected.into_iter().take(CONNECTED_CLIENTS_MAX)).map(|client| ConnectedClient {
        host: text(client.host),
        common_name: client.common_name,
        expiry: client.admission.as_ref().copied().unwrap_or_default(),
        refusal: client.admission.err().unwrap_or_default(),
    });
    let refused = tls.refused_clients().into_iter().map(|client| RefusedClient {
        host: text(client.host),
        reason: client.reason.name().to_string(),
        error: client.error,
        count: client.count,
        first_age_ms: client.first.elapsed().as_millis() as u64,
        last_age_ms: client.last.elapsed().as_millis() as u64,
    });
    Ok(ClientsResponse {
        header: Some(cx.header()),
        refused: refused.collect(),
        connected: connected.collect(),
    })
}

pub(super) async fn settings(cx: &Context, _: SettingsRequest) -> Result<SettingsResponse, Status> {
    let flags = cx.settings(|settings| settings.diagnostics.redacted_flags.clone());
    let settings = flags.iter().map(|(name, value)| Setting {
        name: name.to_string(),
        value: value.clone(),
    });
    Ok(SettingsResponse {
        header: Some(cx.header()),
        settings: settings.collect(),
    })
}

pub(super) fn usage(parts: &mut CallParts<'_>, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let request: UsageRequest = decode(message).map_err(|error| error::status(&error.into()))?;
    parts.queue_scan(caller, move |parts, turn| start_usage(parts, caller, turn, &request));
    Ok(())
}

fn start_usage(
    parts: &mut CallParts<'_>,
    caller: Caller,
    turn: ScanTurn,
    request: &UsageRequest,
) -> Result<(), Status> {
    let tally_of = |_: &View| KeyspaceUsageTotals::new(request).map_err(|error| invalid(&error.to_string()));
    let (view, pin, mut tally) = parts.reads.pin_history(tally_of)?;
    let header = Some(parts.env.identity().header_of(&view));
    let db_size_quota = parts.env.settings.member.quota_reported;
    let respond = move |cx: Context| async move {
        let mut memory = turn.memory;
        let permit = turn.permit;
        scan_pages(&cx, &view, &mut tally).await?;
        scan_window(&cx, &view, &mut tally).await?;
        drop(view);
        let status = cx.query(rpc::Status {}).await?;
        let response = UsageResponse {
            header,
            db_size: status.size as i64,
            db_size_in_use: status.size_in_use as i64,
            db_size_quota,
            data_bytes: status.data_bytes,
            ..tally.finish()
        };
        let encoded = response.encode_to_vec();
        drop((response, permit));
        memory.shrink(encoded.len());
        cx.send_whole(encoded.into()).await
    };
    parts.spawn_read(caller, pin, TaskPriority::Long, respond);
    Ok(())
}

/// Counts the records in the page file. Leaf pages hold keys and value lengths, so large values are not read.
async fn scan_pages(cx: &Context, view: &View, tally: &mut KeyspaceUsageTotals) -> Result<(), TaskExit> {
    let mut scan = KeyVersionScan::new(RecordId::ZERO);
    let pages = cx.pages().for_scan();
    loop {
        let step = pages.retry(view, |cache| {
            let index = cx.index().pin();
            scan.step_heads(&view.pages, cache, API_SLICE_ROWS, |head| {
                let revision = Revision::new(head.id.main, head.id.sub);
                let lengths = (head.value_length, head.stored_length);
                count(tally, &index, view, (head.key, revision), lengths);
                ControlFlow::Continue(())
            })
        });
        if step.await? == TreeScanProgress::End {
            return Ok(());
        }
        serve::yield_now().await;
        cx.check_open()?;
    }
}

/// Adds the records written since the last checkpoint to the usage report. They are not compressed yet.
async fn scan_window(cx: &Context, view: &View, tally: &mut KeyspaceUsageTotals) -> Result<(), TaskExit> {
    let mut next = Revision::new(view.pages.fields().revision + 1, 0);
    loop {
        let start = next;
        for record in view.window.scan(start).take(API_SLICE_ROWS) {
            next = Revision::new(record.revision.main, record.revision.sub + 1);
            let length = record.fields().value.len();
            count(
                tally,
                &cx.index().pin(),
                view,
                (record.key(), record.revision),
                (length, length),
            );
        }
        if next == start {
            return Ok(());
        }
        serve::yield_now().await;
        cx.check_open()?;
    }
}

/// Counts a key version as live or as history, unless it has been compacted and only waits to be removed.
fn count(
    tally: &mut KeyspaceUsageTotals,
    index: &PinnedIndex<'_, View>,
    view: &View,
    (key, revision): (&[u8], Revision),
    (value_bytes, stored_value_bytes): (usize, usize),
) {
    let live = index.get(key, view.revision).filter(|meta| meta.revision == revision);
    let compacted = view.compact_revision;
    if live.is_some() || revision.main >= compacted || index.is_kept(key, revision, compacted) {
        let record = KeyVersionSizes {
            value_bytes,
            stored_value_bytes,
            live_version: live.map(|meta| meta.version),
        };
        tally.add(key, record);
    }
}

pub(super) async fn load(cx: &Context, request: LoadRequest) -> Result<LoadResponse, Status> {
    let mut total = PerCoreCallLoad::default();
    for report in measure(cx, &request).await? {
        let load = report
            .get()
            .and_then(Option::as_ref)
            .ok_or_else(too_many_measurements)?;
        total.methods.merge(&load.methods);
        total.prefixes.merge(&load.prefixes);
        total.clients.merge(&load.clients);
        total.lagging_watches.extend_from_slice(&load.lagging_watches);
        serve::yield_now().await;
    }
    total
        .lagging_watches
        .sort_by_key(|watch| Reverse(watch.revisions_behind));
    total.lagging_watches.truncate(LOAD_WATCHES_MAX);
    let status = cx.query(rpc::Status {}).await?;
    let metrics = cx.settings(|settings| settings.metrics.registry.clone());
    Ok(LoadResponse {
        header: Some(cx.header()),
        duration_ms: request.duration_ms,
        methods: total.methods.rows(),
        prefixes: total.prefixes.rows(),
        clients: total.clients.client_rows(),
        lagging_watches: total.lagging_watches,
        watches: metrics.sum(|core| &core.watches),
        unsynced_watches: metrics.sum(|core| &core.slow_watches),
        members: member_progress(&status),
        leader: status.leader,
        apply_lag: status.commit_index.saturating_sub(status.applied_index),
    })
}

/// Has every serve core measure its load, and waits for all their reports.
async fn measure(cx: &Context, request: &LoadRequest) -> Result<Vec<Arc<LoadReport>>, Status> {
    let duration = Duration::from_millis(request.duration_ms.into());
    let depth = request.depth as usize;
    if !(LOAD_DURATION_MIN..=LOAD_DURATION_MAX).contains(&duration) {
        let bounds = format!("between {LOAD_DURATION_MIN:?} and {LOAD_DURATION_MAX:?}");
        return Err(invalid(&format!("the duration is {duration:?}, but must be {bounds}")));
    }
    if depth > PREFIX_DEPTH_MAX {
        return Err(invalid(&format!(
            "cannot group keys by {depth} path segments: the depth must be at most {PREFIX_DEPTH_MAX}"
        )));
    }
    let mut reports = Vec::new();
    for queue in cx.settings(|settings| settings.diagnostics.measurements.clone()).iter() {
        let report = Arc::new(LoadReport::new());
        let request = LoadMeasurementRequest {
            duration,
            depth,
            by_port: request.by_port,
            report: Arc::downgrade(&report),
        };
        queue.try_send(request).map_err(|_| too_many_measurements())?;
        reports.push(report);
    }
    while reports.iter().any(|report| report.get().is_none()) {
        serve::sleep(LOAD_POLL).await;
        if !cx.core.with_net(|net| cx.caller.is_open(net)) {
            return Err(Status::new(Code::Canceled, "context canceled"));
        }
        if cx.is_stopping() {
            return Err(error::stopped());
        }
    }
    Ok(reports)
}

fn member_progress(status: &MemberStatus) -> Vec<MemberProgress> {
    let members = status.members.iter().map(|member| {
        let progress = status.raft.progress.iter().find(|progress| progress.id == member.id);
        let replication = progress.map_or("", |progress| match progress.state {
            ProgressState::Probe => "probe",
            ProgressState::Replicate => "replicate",
            ProgressState::Snapshot => "snapshot",
        });
        MemberProgress {
            id: member.id,
            name: member.name.clone(),
            is_learner: member.is_learner,
            replication: replication.to_string(),
            entries_behind: progress.map_or(0, |progress| status.commit_index.saturating_sub(progress.matched)),
        }
    });
    members.collect()
}

fn invalid(problem: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("ringd: {problem}"))
}

fn too_many_measurements() -> Status {
    let text = format!("ringd: {LOAD_MEASUREMENTS_MAX} load measurements are already running; retry later");
    Status::new(Code::ResourceExhausted, text)
}
