//! `Maintenance.Snapshot`, which streams the state in etcd's database format, and `Maintenance.Defragment`.

use crate::api::core::{ApiCore, Caller, Context, TaskExit, TaskPriority};
use crate::api::error;
use crate::api::method::Method;
use crate::grpc::Status;
use crate::limits::backup::{
    API_SNAPSHOT_BYTES_PER_SECOND, API_SNAPSHOT_PART_BYTES, DEFRAGMENT_COMPACTION_POLL, DEFRAGMENT_COMPACTION_WAIT,
    DEFRAGMENT_NO_PROGRESS_MAX, DEFRAGMENT_SLACK_BYTES,
};
use crate::log_core::mailbox::rpc;
use crate::net::Net;
use crate::pages::Root;
use crate::peers::snapshots::SnapshotSender;
use crate::peers::transport::SnapshotSource;
use crate::proto::etcdserverpb::{DefragmentRequest, DefragmentResponse, SnapshotRequest, SnapshotResponse};
use crate::reactor::serve::{self, PageFileReader};
use crate::state::depth::decode;
use crate::state::version::storage_version;
use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use prost::Message;
use std::time::{Duration, Instant};

pub(super) fn snapshot(core: &mut ApiCore, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let _: SnapshotRequest = decode(message).map_err(|error| error::stream_status(&error))?;
    let file = PageFileReader::new(core.reads.store.file());
    core.spawn_task(caller, TaskPriority::Background, None, |cx| send(cx, file));
    Ok(())
}

/// Returns the page tree root of a checkpoint that contains everything applied before this call.
async fn checkpointed_root(cx: &Context) -> Result<Root, TaskExit> {
    let wanted = cx.view().applied_index;
    loop {
        let root = cx.view().pages.clone();
        if root.fields().applied_index >= wanted {
            return Ok(root);
        }
        cx.query(rpc::Checkpoint { shrink: false }).await?;
        // Readers see the checkpoint only once the entry that is being applied has finished, so wait a moment.
        serve::sleep(Duration::from_millis(1)).await;
        cx.check_open()?;
    }
}

/// Streams the database file, followed by its SHA-256 as the last message.
async fn send(cx: Context, file: PageFileReader) -> Result<(), TaskExit> {
    let status = cx.query(rpc::Status {}).await?;
    let version = storage_version(status.cluster_version.as_deref());
    let mut source = SnapshotSender::new(checkpointed_root(&cx).await?, file, API_SNAPSHOT_BYTES_PER_SECOND);
    let (mut hasher, mut sent) = (digest::Context::new(&SHA256), 0);
    while let Some(mut chunk) = source.next_part().await.map_err(|error| failed(&error))? {
        hasher.update(&chunk);
        while !chunk.is_empty() {
            let part = chunk.split_to(chunk.len().min(API_SNAPSHOT_PART_BYTES));
            sent += part.len() as u64;
            let remaining_bytes = source.length().unwrap_or_default().saturating_sub(sent);
            send_part(&cx, &version, remaining_bytes, part).await?;
        }
    }
    let hash = Bytes::copy_from_slice(hasher.finish().as_ref());
    send_part(&cx, &version, 0, hash).await?;
    tracing::info!("total-bytes" = sent, "successfully sent database snapshot to client");
    cx.finish()
}

/// Sends a part of the snapshot under flow control. Each part restarts the time limit, so only a stalled download times
/// out.
async fn send_part(cx: &Context, version: &str, remaining_bytes: u64, part: Bytes) -> Result<(), TaskExit> {
    cx.wait_writable().await?;
    cx.reset_deadline();
    let response = SnapshotResponse {
        header: None,
        remaining_bytes,
        blob: part,
        version: version.to_string(),
    };
    let length = response.encoded_len();
    cx.send(|net, caller| caller.send_message(net, length, |out| response.encode_raw(out)))?;
    cx.connections
        .with(|core, _| core.calls.count_streamed(cx.caller, Method::Snapshot, length));
    Ok(())
}

fn failed(error: &std::io::Error) -> TaskExit {
    tracing::error!("failed to send database snapshot to client: {error}");
    TaskExit::Failed(error::page_read_failed(&error.to_string()))
}

/// Runs checkpoints that move pages from the end of the page file into free space, until the file is about the size of
/// its contents. The member keeps serving.
pub(super) async fn defragment(cx: &Context, _: DefragmentRequest) -> Result<DefragmentResponse, Status> {
    // A compaction that is not physical responds before it has removed anything. Leave time for the checkpoints.
    let wait = (cx.time_left().unwrap_or(Duration::MAX) / 2).min(DEFRAGMENT_COMPACTION_WAIT);
    let until = Instant::now() + wait;
    while Instant::now() < until && cx.query(rpc::Status {}).await?.is_compacting {
        serve::sleep(DEFRAGMENT_COMPACTION_POLL).await;
    }
    let (mut least, mut fruitless) = (u64::MAX, 0);
    while fruitless < DEFRAGMENT_NO_PROGRESS_MAX {
        let file = cx.query(rpc::Checkpoint { shrink: true }).await?;
        let slack = file.size_in_use / 50 + DEFRAGMENT_SLACK_BYTES;
        if file.size <= file.size_in_use + slack && !file.is_removing {
            break;
        }
        // Freed space is reusable only two checkpoints later, so measure progress by file size plus size in use.
        let extent = file.size + file.size_in_use;
        fruitless = if extent < least { 0 } else { fruitless + 1 };
        least = least.min(extent);
    }
    Ok(DefragmentResponse { header: None })
}
