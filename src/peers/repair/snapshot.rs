//! Fetches the snapshot that repairs this member, from a peer that has healthy data and that the log core trusts.

use crate::limits::snapshots::PROGRESS_LOG_INTERVAL;
use crate::snapshots::ReceiveError;
use crate::snapshots::native::fetch::{FetchError, FetchedSnapshot, fetch};
use crate::snapshots::native::messages::TransferProgress;
use crate::snapshots::native::page_request;
use crate::snapshots::native::transfers::NativeSnapshots;
use crate::transport::Transport;
use crate::transport::identity::SourceMember;
use ringd_log_core::peer_protocol::messages::{RepairFailure, RepairRequest, TransportEvent};
use ringd_log_core::snapshots::receiver::native::SnapshotRequirements;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

/// Fetches and installs a snapshot, or reports the failure to the log core.
pub(crate) async fn run(native: Rc<NativeSnapshots>, transport: Transport, request: RepairRequest) {
    let installer = &native.installer;
    if !installer.begin_receiving() {
        let failure = RepairFailure::Other(ReceiveError::Busy.to_string());
        return installer.link.send(TransportEvent::RepairFailed(failure));
    }
    let installed = match fetch_from_any(&native, &transport, &request).await {
        Ok(index) => (installer.install(TransportEvent::RepairFetched { index }).await)
            .map_err(|error| RepairFailure::Other(error.to_string())),
        Err(failure) => Err(failure),
    };
    installer.end_receiving();
    if let Err(failure) = installed {
        native.discard_partial_later();
        installer.link.send(TransportEvent::RepairFailed(failure));
    }
}

/// Tries each trusted peer, the leader last, and returns the index of the first snapshot that is fetched.
async fn fetch_from_any(
    native: &NativeSnapshots,
    transport: &Transport,
    request: &RepairRequest,
) -> Result<u64, RepairFailure> {
    let mut sources = transport.peers();
    if let Some(confirmed) = &request.sources {
        sources.retain(|source| confirmed.contains(&source.id));
        if sources.is_empty() {
            return Err(RepairFailure::Other(
                "no quorum confirms the hash of any peer".to_string(),
            ));
        }
    }
    sources.sort_by_key(|source| source.id == request.leader);
    let mut reasons = Vec::new();
    let mut corrupt = 0;
    let mut unreachable = 0;
    let mut needs_bbolt = false;
    for source in &sources {
        let error = match page_request::is_supported(transport, source).await {
            Ok(true) => match fetch_from(native, transport, source, request).await {
                Ok(fetched) => return Ok(fetched.position.index),
                Err(error) => error,
            },
            Ok(false) => FetchError::Unsuitable("it has no native snapshots".to_string()),
            Err(error) => FetchError::Unreachable(error.to_string()),
        };
        reasons.push(format!("member {:x}: {error}", source.id));
        match error {
            FetchError::Disk(reason) => return Err(RepairFailure::Other(reason)),
            FetchError::Unsuitable(_) => needs_bbolt |= source.id == request.leader,
            FetchError::Unreachable(_) => unreachable += 1,
            FetchError::CorruptSource(_) => corrupt += 1,
            FetchError::Unavailable(_) => {}
        }
    }
    Err(match reasons.join("; ") {
        _ if sources.is_empty() => RepairFailure::Other(
            "no peer has contacted this member; they are down, or it was removed, or they are corrupt too".to_string(),
        ),
        reasons if needs_bbolt => RepairFailure::NeedsBbolt(reasons),
        reasons if corrupt > 0 && corrupt + unreachable == sources.len() => RepairFailure::NoHealthyPeer(reasons),
        reasons => RepairFailure::Other(reasons),
    })
}

async fn fetch_from(
    native: &NativeSnapshots,
    transport: &Transport,
    source: &SourceMember,
    request: &RepairRequest,
) -> Result<FetchedSnapshot, FetchError> {
    let requirements = SnapshotRequirements {
        member_id: request.member_id,
        index_min: request.index_min,
        compression: native.installer.compression,
    };
    let counters = &native.counters.of(source.id).snapshots_received;
    let logged_at = Cell::new(Instant::now());
    let report = |progress: TransferProgress| {
        progress.publish(counters);
        if logged_at.get().elapsed() >= PROGRESS_LOG_INTERVAL {
            logged_at.set(Instant::now());
            progress.log(source.id);
        }
    };
    // The streams of a frozen source time out long before its transfer does.
    let was_active = transport.active_since(source.id).is_some();
    let gives_up = || native.installer.is_contended.get() || was_active && transport.active_since(source.id).is_none();
    let fetched = fetch(
        transport,
        &native.installer.directory,
        source,
        requirements,
        &report,
        &gives_up,
    )
    .await;
    TransferProgress::default().publish(counters);
    fetched
}
