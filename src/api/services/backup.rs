//! `Maintenance.Snapshot`, which streams the state in etcd's database format.

use crate::core::{CallParts, Caller, Context, ScanTurn, TaskExit, TaskPriority};
use crate::error;
use crate::limits::backup::API_SNAPSHOT_JSON_PART_BYTES;
use crate::method::{Method, Permission};
use crate::read::memory::ScanKind;
use aws_lc_rs::digest::{self, SHA256};
use bytes::{Buf, Bytes};
use prost::Message;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::rpc;
use ringd_peers::snapshots::bbolt_source::{SnapshotReadError, SnapshotSender};
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use ringd_reactor::serve::{self, Either, PageFileReader};
use ringd_rpc::grpc::Status;
use ringd_state_machine::limits::EXPORT_CHUNK_BYTES;
use ringd_state_machine::mvcc::removed::RemovedRecords;
use ringd_state_machine::state::backend::EtcdDbExporter;
use ringd_state_machine::state::version::storage_version;
use ringd_state_machine::state_table::Operation;
use ringd_storage::pages::Root;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

/// Maximum database bytes in one `Snapshot` response. Each export chunk becomes one message, which is cheaper for the
/// client than etcd's 32 KiB messages. Only large values are split, so that unread calls queue little.
const API_SNAPSHOT_PART_BYTES: usize = 2 * EXPORT_CHUNK_BYTES;
/// The least time that a backup waits for its client before it gives its turn to another backup. It also checks for
/// waiting backups at this interval.
const BACKUP_YIELD_AFTER: Duration = Duration::from_millis(50);
/// Rate limit of a backup. Twice the rate of a snapshot to a follower, since a client waits for only one backup.
const API_SNAPSHOT_BYTES_PER_SECOND: u64 = 256 << 20;

pub(super) fn snapshot(parts: &mut CallParts<'_>, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let _: SnapshotRequest = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    let file = PageFileReader::new(parts.reads.store.file());
    parts.spawn_task(caller, TaskPriority::Long, None, |cx| send(cx, file));
    Ok(())
}

/// A backup of a standby cluster's incomplete copy would restore as if it were whole.
fn check_complete(cx: &Context) -> Result<(), Status> {
    if !cx.view().role.allows(Operation::StaleBackup) {
        return Err(error::copying());
    }
    Ok(())
}

/// Fails unless the member has every acknowledged write, or the client allows stale data (safety rule 70).
///
/// A running member that has lost its leader serves what it has, because etcd's recovery from a lost quorum begins with
/// that backup. A client that asks for a leader is refused instead.
async fn check_current(cx: &Context) -> Result<(), Status> {
    if cx.auth(|auth| auth.allows_stale()) {
        return Ok(());
    }
    if cx.settings(|settings| settings.member.raft_status.leader() != 0) {
        cx.read_index().await?;
    }
    let view = cx.view();
    cx.auth(|auth| auth.check_current(&view))
}

/// Waits until a checkpoint has all that was applied and removed before this call, and returns the storage version.
async fn checkpoint(cx: &Context) -> Result<String, TaskExit> {
    let status = cx.query(rpc::Status {}).await?;
    if !status.is_checkpoint_current {
        cx.query(rpc::Checkpoint {}).await?;
    }
    Ok(storage_version(status.cluster_version.as_deref()))
}

/// Streams the database file, followed by its SHA-256 as the last message.
async fn send(cx: Context, file: PageFileReader) -> Result<(), TaskExit> {
    check_current(&cx).await?;
    check_complete(&cx)?;
    let version = checkpoint(&cx).await?;
    let mut turn = cx.scan_turn(ScanKind::Backup).await?;
    let (root, removed) = *cx.query(rpc::NewestCheckpoint {}).await?;
    // The checkpoint may be newer than the permissions that admitted the call.
    cx.authorize(Permission::Root)?;
    check_complete(&cx)?;
    let mut backup = Box::new(Backup {
        root,
        removed,
        file,
        version,
        sent: 0,
        hasher: digest::Context::new(&SHA256),
    });
    // Boxed, so that a call that only waits is small.
    while Box::pin(backup.send_during(&cx, turn)).await?.is_continue() {
        cx.wait_writable().await?;
        turn = cx.scan_turn(ScanKind::Backup).await?;
    }
    let hash = Bytes::copy_from_slice(backup.hasher.clone().finish().as_ref());
    cx.wait_writable().await?;
    backup.send_part(&cx, 0, hash)?;
    tracing::info!(
        "total-bytes" = backup.sent,
        "successfully sent database snapshot to client"
    );
    cx.finish()
}

/// What a backup keeps between its turns.
///
/// A backup whose client is slow gives up its turn, and with it all its buffers, when another backup waits. In its next
/// turn it exports the same checkpoint again and skips what it has sent. It gives up its turn only after it has waited
/// for its client as long as it has worked, so the repeated work at most doubles its duration.
struct Backup {
    root: Root,
    /// The compacted records that `root` still holds.
    removed: RemovedRecords,
    file: PageFileReader,
    version: String,
    sent: u64,
    /// The hash of the bytes sent.
    hasher: digest::Context,
}

impl Backup {
    /// Sends the database file from where the last turn ended. Returns `Continue` if the backup gave up its turn before
    /// the end.
    async fn send_during(&mut self, cx: &Context, mut turn: ScanTurn) -> Result<ControlFlow<()>, TaskExit> {
        let cache_bytes = cx.settings(|settings| settings.memory.reads.backup_cache_bytes());
        let export = EtcdDbExporter::new(self.root.clone(), self.removed.clone());
        let mut source = SnapshotSender::new(export, self.file.clone(), cache_bytes, API_SNAPSHOT_BYTES_PER_SECOND);
        let part_bytes = if cx.caller.is_in_process() {
            API_SNAPSHOT_JSON_PART_BYTES
        } else {
            API_SNAPSHOT_PART_BYTES
        };
        let began = Instant::now();
        let mut waited = Duration::ZERO;
        let mut to_skip = self.sent;
        while let Some(mut chunk) = source.next_chunk().await.map_err(|error| failed(&error))? {
            cx.check_open()?;
            let skipped = to_skip.min(chunk.len() as u64);
            to_skip -= skipped;
            chunk.advance(skipped as usize);
            while !chunk.is_empty() {
                turn.memory.end_overdraft();
                let worked = began.elapsed().saturating_sub(waited);
                if waited >= worked.max(BACKUP_YIELD_AFTER) && turn.permit.is_wanted() {
                    return Ok(ControlFlow::Continue(()));
                }
                let since = Instant::now();
                let woken = serve::either(cx.wait_writable(), serve::sleep(BACKUP_YIELD_AFTER)).await;
                waited += since.elapsed();
                let Either::Left(writable) = woken else { continue };
                writable?;
                let part = chunk.split_to(chunk.len().min(part_bytes));
                self.hasher.update(&part);
                self.sent += part.len() as u64;
                let remaining_bytes = source.length().unwrap_or_default().saturating_sub(self.sent);
                self.send_part(cx, remaining_bytes, part)?;
            }
        }
        Ok(ControlFlow::Break(()))
    }

    /// Sends one message. Each restarts the time limit, so only a stalled download times out.
    fn send_part(&self, cx: &Context, remaining_bytes: u64, part: Bytes) -> Result<(), TaskExit> {
        cx.reset_deadline();
        let response = SnapshotResponse {
            header: None,
            remaining_bytes,
            blob: part,
            version: self.version.clone(),
        };
        let length = response.encoded_len();
        cx.send(|net, caller| caller.send_message(net, length, |out| response.encode_raw(out)))?;
        cx.count_streamed(Method::Snapshot, length);
        Ok(())
    }
}

fn failed(error: &SnapshotReadError) -> Status {
    tracing::error!("failed to send database snapshot to client: {error}");
    match error {
        SnapshotReadError::Corrupt(_) => error::corrupt(),
        SnapshotReadError::Disk(_) | SnapshotReadError::Export(_) => error::page_read_failed(&error.to_string()),
    }
}
