//! Pulls a native snapshot from a source, and resumes after interruptions.

use super::messages::{FetchRequest, PageStreamHead, TransferProgress};
use super::page_request::{self, IncomingPageStream, PageRequestError};
use crate::limits::snapshots::{RECEIVED_PARTS_MAX, RETRY_PAUSE, SENDER_SILENCE_MAX, SOURCE_PATIENCE};
use crate::snapshots::{await_sender, disk};
use crate::transport::identity::SourceMember;
use crate::transport::{LocalFuture, Transport};
use bytes::Bytes;
use ringd_log_core::consensus::position::EntryIndexAndTerm;
use ringd_log_core::limits::snapshots::SNAPSHOT_WRITE_BYTES;
use ringd_log_core::snapshots::receiver::native::{
    NativeReceiveError, NativeReceiver, SnapshotRequirements, discard_partial,
};
use ringd_reactor::disk::ThreadPoolDisk;
use ringd_reactor::serve;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Why no snapshot was fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// A source's snapshot is invalid, or does not suit this member's flags. A bbolt snapshot may do.
    #[error("{0}")]
    Unsuitable(String),
    /// This member cannot connect to the source. A sender that connects to it may still deliver bbolt.
    #[error("{0}")]
    Unreachable(String),
    /// The source did not complete the transfer.
    #[error("{0}")]
    Unavailable(String),
    /// The source refuses because its own data is corrupt.
    #[error("{0}")]
    CorruptSource(String),
    /// This member's disk failed or is full.
    #[error("{0}")]
    Disk(String),
}

impl FetchError {
    /// Whether only the source has failed, so that the partial snapshot is still valid.
    fn is_of_source(&self) -> bool {
        matches!(
            self,
            FetchError::Unreachable(_) | FetchError::Unavailable(_) | FetchError::CorruptSource(_)
        )
    }
}

impl From<NativeReceiveError> for FetchError {
    fn from(error: NativeReceiveError) -> FetchError {
        match error {
            NativeReceiveError::Disk(_) => FetchError::Disk(error.to_string()),
            _ => FetchError::Unsuitable(error.to_string()),
        }
    }
}

/// A snapshot that is complete and durable, under the name `RECEIVED_FILE`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchedSnapshot {
    pub position: EntryIndexAndTerm,
    /// The bytes that were received, over all connections.
    pub bytes: u64,
}

/// Fetches a snapshot into `directory`, continuing a partial one there. The caller installs or discards it, and must
/// not receive another snapshot meanwhile. The partial snapshot is kept if only the source has failed. While the
/// source is silent, `gives_up` decides whether to end before the timeouts.
pub(crate) async fn fetch(
    transport: &Transport,
    directory: &Path,
    source: &SourceMember,
    requirements: SnapshotRequirements,
    report: &dyn Fn(TransferProgress),
    gives_up: &dyn Fn() -> bool,
) -> Result<FetchedSnapshot, FetchError> {
    let mut fetch = Fetch {
        transport,
        requirements,
        report,
        gives_up,
        directory: directory.to_path_buf(),
        writer: None,
        bytes: 0,
    };
    match fetch.try_source(&transport.with_known_urls(source)).await {
        Ok(position) => {
            let bytes = fetch.bytes;
            Ok(FetchedSnapshot { position, bytes })
        }
        Err(error) => {
            tracing::warn!("source-id" = format!("{:x}", source.id), %error, "failed to fetch a native snapshot");
            fetch.close(error.is_of_source()).await;
            Err(error)
        }
    }
}

/// Deletes the partial snapshot in `directory`, if there is one.
pub(super) async fn discard(directory: PathBuf) {
    serve::run_long(move || match disk() {
        Ok(mut disk) => discard_partial(&mut disk, &directory),
        Err(error) => tracing::warn!(%error, "failed to delete a partial snapshot; keeping it"),
    })
    .await;
}

/// The partial snapshot and its disk, which move to a helper thread for each call.
struct Writer {
    disk: ThreadPoolDisk,
    receiver: NativeReceiver,
}

impl Writer {
    /// Appends `parts`. After the last ones of a connection, returns whether the stream is complete.
    fn write(&mut self, parts: &[Bytes], is_last: bool) -> Result<bool, NativeReceiveError> {
        (parts.iter()).try_for_each(|part| self.receiver.append(&mut self.disk, part))?;
        Ok(is_last && self.receiver.flush(&mut self.disk)?)
    }
}

/// About one write's worth of a stream.
struct ReceivedParts {
    parts: Vec<Bytes>,
    bytes: usize,
    /// Why no more will follow on this connection.
    end: Option<PageRequestError>,
}

impl ReceivedParts {
    async fn read(stream: &mut IncomingPageStream, gives_up: &dyn Fn() -> bool) -> ReceivedParts {
        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut end = None;
        while bytes < SNAPSHOT_WRITE_BYTES && parts.len() < RECEIVED_PARTS_MAX && end.is_none() {
            let part = await_sender(stream.next_part(), gives_up).await;
            match part.unwrap_or_else(|silent| Err(PageRequestError::Refused(silent.to_string()))) {
                Ok(Some(part)) => {
                    bytes += part.len();
                    parts.push(part);
                }
                Ok(None) => end = Some(PageRequestError::Broken("the snapshot is truncated".to_string())),
                Err(error) => end = Some(error),
            }
        }
        ReceivedParts { parts, bytes, end }
    }
}

struct Fetch<'a> {
    transport: &'a Transport,
    requirements: SnapshotRequirements,
    report: &'a dyn Fn(TransferProgress),
    gives_up: &'a dyn Fn() -> bool,
    directory: PathBuf,
    writer: Option<Writer>,
    bytes: u64,
}

impl Fetch<'_> {
    /// Requests the stream again and again, for as long as this source's transfer advances.
    async fn try_source(&mut self, source: &SourceMember) -> Result<EntryIndexAndTerm, FetchError> {
        let mut furthest = 0;
        let mut advanced_at = None;
        for attempt in 0.. {
            let request = FetchRequest {
                index_min: self.requirements.index_min,
                from: self.open().await?.receiver.position(),
            };
            let response = await_sender(
                page_request::send(self.transport, source, attempt, &request),
                self.gives_up,
            )
            .await;
            let interruption = match response.map_err(|silent| FetchError::Unavailable(silent.to_string()))? {
                Ok((head, stream)) => {
                    let Some(interruption) = self.receive(source.id, head, stream).await? else {
                        break;
                    };
                    let reached = self.open().await?.receiver.position().pages;
                    if reached > furthest || advanced_at.is_none() {
                        (furthest, advanced_at) = (reached, Some(Instant::now()));
                    }
                    interruption
                }
                Err(error) => error,
            };
            let patience = if (self.gives_up)() {
                SENDER_SILENCE_MAX
            } else {
                SOURCE_PATIENCE
            };
            match (interruption, advanced_at) {
                (PageRequestError::Broken(_), Some(at)) if Instant::now() < at + patience => {}
                (_, None) if attempt + 1 < source.urls.len() => continue,
                (PageRequestError::Broken(reason), None) => return Err(FetchError::Unreachable(reason)),
                (PageRequestError::CorruptSource(reason), _) => return Err(FetchError::CorruptSource(reason)),
                (error, _) => return Err(FetchError::Unavailable(error.to_string())),
            }
            serve::sleep(RETRY_PAUSE).await;
        }
        let Writer { mut disk, receiver } = self.take().await?;
        let requirements = self.requirements;
        Ok(serve::run_long(move || receiver.finish(&mut disk, &requirements)).await?)
    }

    /// Writes the stream of one connection. Returns the interruption, unless the snapshot is complete.
    async fn receive(
        &mut self,
        source: u64,
        head: PageStreamHead,
        mut stream: IncomingPageStream,
    ) -> Result<Option<PageRequestError>, FetchError> {
        self.requirements.check(&head)?;
        tracing::info!(
            "source-id" = format!("{source:x}"),
            "snapshot-index" = head.index,
            "total-bytes" = head.bytes,
            "resumed-at-bytes" = head.from.bytes(),
            "fetching a native snapshot"
        );
        let started = Instant::now();
        let bytes_before = self.bytes;
        let mut progress = TransferProgress {
            source,
            bytes: head.from.bytes(),
            total_bytes: head.bytes,
            remaining_ms: 0,
        };
        (self.report)(progress);
        (self.call(move |writer| writer.receiver.begin(&mut writer.disk, head))).await?;
        let gives_up = self.gives_up;
        let mut next = Some(ReceivedParts::read(&mut stream, gives_up).await);
        loop {
            let ReceivedParts { parts, bytes, end } = next.take().expect("the stream has not ended");
            self.bytes += bytes as u64;
            progress.bytes = head.bytes.min(progress.bytes + bytes as u64);
            (self.report)(progress.with_estimate(self.bytes - bytes_before, started.elapsed()));
            // The next parts arrive while these are verified and written.
            let is_last = end.is_some();
            let mut written = Ok(false);
            let both: [LocalFuture<'_, ()>; 2] = [
                Box::pin(async { written = self.call(move |writer| writer.write(&parts, is_last)).await }),
                Box::pin(async {
                    if !is_last {
                        next = Some(ReceivedParts::read(&mut stream, gives_up).await);
                    }
                }),
            ];
            serve::join(both.into_iter()).await;
            let is_complete = written?;
            if is_last {
                return Ok(end.filter(|_| !is_complete));
            }
            serve::pace().await;
        }
    }

    /// Runs a short call on a helper thread.
    async fn call<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&mut Writer) -> Result<T, NativeReceiveError> + Send + 'static,
    ) -> Result<T, FetchError> {
        let mut writer = self.take().await?;
        let (result, writer) = serve::run_blocking(move || (call(&mut writer), writer)).await;
        self.writer = Some(writer);
        Ok(result?)
    }

    async fn open(&mut self) -> Result<&Writer, FetchError> {
        let writer = self.take().await?;
        Ok(self.writer.insert(writer))
    }

    /// Takes the partial snapshot, and opens it if it is not open.
    async fn take(&mut self) -> Result<Writer, FetchError> {
        if let Some(writer) = self.writer.take() {
            return Ok(writer);
        }
        let directory = self.directory.clone();
        let opened = serve::run_long(move || {
            let mut disk = disk().map_err(|error| FetchError::Disk(error.to_string()))?;
            let receiver =
                NativeReceiver::open(&mut disk, &directory).map_err(|error| FetchError::Disk(error.to_string()))?;
            Ok(Writer { disk, receiver })
        });
        opened.await
    }

    async fn close(self, keeps_file: bool) {
        if let Some(Writer { mut disk, receiver }) = self.writer {
            serve::run_blocking(move || receiver.close(&mut disk)).await;
        }
        if !keeps_file {
            discard(self.directory).await;
        }
    }
}
