//! Receives a bbolt snapshot from ringd or etcd. Blocking threads write the database to a file, import that into a page
//! file and sync the page file (`log_core::snapshots::receiver`). At most one write's worth of the database is in
//! memory.

use super::{ReceiveError, await_sender, disk};
use crate::transport::SnapshotBody;
use raft::eraftpb::Message;
use ringd_log_core::limits::snapshots::SNAPSHOT_WRITE_BYTES;
use ringd_log_core::peer_protocol::messages::ReceivedSnapshot;
use ringd_log_core::snapshots::receiver::SnapshotReceiver;
use ringd_reactor::disk::ThreadPoolDisk;
use ringd_reactor::serve;
use ringd_storage::pages::CompressionOptions;
use std::path::PathBuf;
use std::time::Instant;

/// Receives a snapshot into `directory` and imports it into a durable page file. Also returns its size in bytes.
pub(super) async fn receive(
    directory: PathBuf,
    compression: CompressionOptions,
    message: Message,
    mut body: SnapshotBody,
    gives_up: &dyn Fn() -> bool,
) -> Result<(ReceivedSnapshot, u64), ReceiveError> {
    let started = Instant::now();
    let opened = serve::run_blocking(move || {
        let mut disk = disk()?;
        let receiver = SnapshotReceiver::begin(&mut disk, &directory, message).map_err(ReceiveError::File)?;
        Ok::<_, ReceiveError>((disk, receiver))
    });
    let (mut disk, mut receiver) = opened.await?;
    let mut buffered: Vec<u8> = Vec::with_capacity(SNAPSHOT_WRITE_BYTES);
    loop {
        let part = await_sender(body.next_part(), gives_up).await;
        let failed = match part.and_then(|part| part.map_err(ReceiveError::Connection)) {
            Ok(Some(part)) => {
                buffered.extend_from_slice(&part);
                if buffered.len() < SNAPSHOT_WRITE_BYTES {
                    continue;
                }
                let result;
                (disk, receiver, buffered, result) = write_buffer(disk, receiver, buffered).await;
                result.err()
            }
            Ok(None) => break,
            Err(reason) => Some(reason),
        };
        if let Some(reason) = failed {
            serve::run_long(move || receiver.abandon(&mut disk)).await;
            return Err(reason);
        }
    }
    let (mut disk, receiver, _, written) = write_buffer(disk, receiver, buffered).await;
    let finished = serve::run_long(move || match written {
        Ok(()) => receiver.finish(&mut disk, compression).map_err(ReceiveError::File),
        Err(reason) => {
            receiver.abandon(&mut disk);
            Err(reason)
        }
    });
    let (received, bytes) = finished.await?;
    let index = received.position.index;
    tracing::info!(index, bytes, took = ?started.elapsed(), "imported received snapshot into a page file");
    Ok((received, bytes))
}

/// Writes buffered snapshot data to disk on a blocking thread, and returns ownership of all arguments.
async fn write_buffer(
    mut disk: ThreadPoolDisk,
    mut receiver: SnapshotReceiver,
    mut buffered: Vec<u8>,
) -> (ThreadPoolDisk, SnapshotReceiver, Vec<u8>, Result<(), ReceiveError>) {
    serve::run_blocking(move || {
        let result = receiver.append(&mut disk, &buffered).map_err(ReceiveError::File);
        buffered.clear();
        (disk, receiver, buffered, result)
    })
    .await
}
