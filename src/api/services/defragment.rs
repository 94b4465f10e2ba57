//! `Maintenance.Defragment`.

use crate::core::Context;
use ringd_log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::{DefragmentRequest, DefragmentResponse};
use ringd_reactor::serve;
use ringd_rpc::grpc::{Code, Status};
use ringd_storage::pages::DefragmentationError;
use std::time::{Duration, Instant};

/// How long defragmentation waits for a compaction in progress.
const DEFRAGMENT_COMPACTION_WAIT: Duration = Duration::from_secs(60);
/// How often defragmentation checks whether that compaction has finished.
const DEFRAGMENT_COMPACTION_POLL: Duration = Duration::from_millis(100);

/// Erases what is compacted from the page file, and shrinks the file to about the size of its contents. The member
/// keeps serving, and finishes even if the client gives up.
pub(super) async fn defragment(cx: &Context, _: DefragmentRequest) -> Result<DefragmentResponse, Status> {
    // As in etcd, a member without a quorum can be defragmented: that changes no replicated state.
    if cx.settings(|settings| settings.member.raft_status.leader() != 0) {
        cx.confirm_permission().await?;
    }
    // A compaction that is not physical responds before it has removed anything. Leave time for the checkpoints.
    let wait = (cx.time_left().unwrap_or(Duration::MAX) / 2).min(DEFRAGMENT_COMPACTION_WAIT);
    let until = Instant::now() + wait;
    while cx.query(rpc::Status {}).await?.is_compacting {
        if Instant::now() >= until {
            tracing::warn!("defragmenting during a compaction; what it has not removed yet stays in the page file");
            break;
        }
        serve::sleep(DEFRAGMENT_COMPACTION_POLL).await;
    }
    cx.long_query(rpc::Defragment {}).await?.map_err(|error| {
        let code = match error {
            DefragmentationError::NoSpace(_) => Code::ResourceExhausted,
            DefragmentationError::Readers => Code::FailedPrecondition,
            DefragmentationError::Io(_) => Code::Internal,
        };
        Status::new(code, format!("etcdserver: failed to defragment: {error}"))
    })?;
    Ok(DefragmentResponse { header: None })
}
