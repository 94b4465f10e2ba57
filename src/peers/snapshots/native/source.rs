//! Serves native snapshots, on a leader or a follower.
//!
//! A source pins one checkpoint for each receiver, so that an interrupted transfer finds the same stream again. The
//! pin ends shortly after the last byte, or after `RESUME_TIME` without a connection. While the transfer runs, the
//! limits of safety rule 8 apply as to any reader.

use super::messages::{FetchRequest, PageStreamHead};
use crate::limits::snapshots::RESUME_TIME;
use crate::snapshots::SnapshotSource;
use crate::transport::LocalFuture;
use bytes::Bytes;
use ringd_log_core::peer_protocol::messages::StoredCheckpoint;
use ringd_reactor::serve::{self, PageFileReader};
use ringd_storage::pages::{MergedPageRead, PageStreamExporter, PageStreamStep, ReadFailure};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Concurrent disk reads of one page stream.
const STREAM_READS: usize = 16;
/// How long a source keeps a checkpoint that it has sent completely, in case the last bytes are lost.
const SENT_PIN_TIME: Duration = Duration::from_secs(2);

/// A checkpoint, and the page file that has its pages.
#[derive(Clone)]
pub(crate) struct ReadableCheckpoint {
    pub stored: StoredCheckpoint,
    pub file: PageFileReader,
}

/// The checkpoint that is kept for one receiver.
struct Pin {
    checkpoint: ReadableCheckpoint,
    /// The number of the receiver's newest stream. Older ones stop.
    stream: u64,
    /// When the pin ends; `None` while that stream is open.
    until: Option<Instant>,
}

/// The checkpoints that this member is sending, or keeps for a transfer to resume.
#[derive(Default)]
pub(crate) struct SnapshotPins {
    by_receiver: RefCell<BTreeMap<u64, Pin>>,
    streams: Cell<u64>,
}

impl SnapshotPins {
    /// The checkpoint that is pinned for `receiver`, if it is still usable and contains the entry `index_min`.
    pub(super) fn pinned(&self, receiver: u64, index_min: u64) -> Option<ReadableCheckpoint> {
        self.expire(Instant::now());
        let checkpoint = self.by_receiver.borrow().get(&receiver)?.checkpoint.clone();
        let root = &checkpoint.stored.root;
        (!root.is_expired() && root.fields().applied_index >= index_min).then_some(checkpoint)
    }

    /// Pins `checkpoint` for `receiver`, and begins its stream.
    pub(super) async fn open(
        self: &Rc<Self>,
        receiver: u64,
        checkpoint: ReadableCheckpoint,
        request: FetchRequest,
    ) -> io::Result<(PageStreamHead, PageStreamSender)> {
        let StoredCheckpoint { root, format } = checkpoint.stored.clone();
        assert!(
            root.fields().applied_index >= request.index_min,
            "rule 38: a native snapshot contains the requested entry"
        );
        let stream = self.streams.get() + 1;
        self.streams.set(stream);
        let mut sender = PageStreamSender {
            exporter: PageStreamExporter::new(root.clone(), format, request.from),
            file: checkpoint.file.clone(),
            pins: self.clone(),
            receiver,
            stream,
            pin_time: RESUME_TIME,
        };
        let pin = Pin {
            checkpoint,
            stream,
            until: None,
        };
        self.by_receiver.borrow_mut().insert(receiver, pin);
        let PageStreamStep::Starts(from) = sender.next_step().await? else {
            unreachable!("a stream starts before its first part");
        };
        let head = PageStreamHead {
            index: root.fields().applied_index,
            bytes: root.bytes_in_use(),
            format,
            dictionary_bytes: root.dictionary_bytes() as u64,
            from,
        };
        Ok((head, sender))
    }

    /// Releases the checkpoints whose time has passed.
    pub(super) fn expire(&self, now: Instant) {
        (self.by_receiver.borrow_mut()).retain(|_, pin| pin.until.is_none_or(|until| now < until));
    }

    /// The number of pinned checkpoints.
    pub(super) fn count(&self) -> usize {
        self.by_receiver.borrow().len()
    }

    fn is_newest(&self, receiver: u64, stream: u64) -> bool {
        (self.by_receiver.borrow().get(&receiver)).is_some_and(|pin| pin.stream == stream)
    }
}

/// Reads one page stream. Dropping it starts the time after which its checkpoint is released.
pub(crate) struct PageStreamSender {
    exporter: PageStreamExporter,
    file: PageFileReader,
    pins: Rc<SnapshotPins>,
    receiver: u64,
    stream: u64,
    /// How long the checkpoint stays pinned after this stream.
    pin_time: Duration,
}

impl PageStreamSender {
    /// Runs the exporter until the stream starts, has a part, or ends. All of it is background work.
    async fn next_step(&mut self) -> io::Result<PageStreamStep> {
        loop {
            serve::pace().await;
            if !self.pins.is_newest(self.receiver, self.stream) {
                return Err(io::Error::other("the receiver has requested the snapshot again"));
            }
            match self.exporter.step().map_err(|failure| self.failed(failure))? {
                PageStreamStep::Skipping => {}
                PageStreamStep::Read(reads) => self.load(&reads).await?,
                step => return Ok(step),
            }
        }
    }

    async fn load(&mut self, reads: &[MergedPageRead]) -> io::Result<()> {
        for reads in reads.chunks(STREAM_READS) {
            let results = serve::join(reads.iter().map(|read| self.file.read(read.offset(), read.length()))).await;
            for (read, result) in reads.iter().zip(results) {
                let (buffer, length) = result.map_err(io::Error::other)?;
                let inserted = self.exporter.insert(read, &buffer[..length]);
                inserted.map_err(|failure| self.failed(failure))?;
            }
        }
        Ok(())
    }

    fn failed(&mut self, failure: ReadFailure) -> io::Error {
        self.pin_time = Duration::ZERO;
        match failure {
            ReadFailure::Corrupt(_) => io::Error::other(serve::report_corruption(&self.file, &failure)),
            _ => io::Error::other(failure),
        }
    }
}

impl SnapshotSource for PageStreamSender {
    fn next_part(&mut self) -> LocalFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(async {
            let PageStreamStep::Part(part) = self.next_step().await? else {
                self.pin_time = SENT_PIN_TIME;
                return Ok(None);
            };
            Ok(Some(part.into()))
        })
    }
}

impl Drop for PageStreamSender {
    fn drop(&mut self) {
        if let Some(pin) = self.pins.by_receiver.borrow_mut().get_mut(&self.receiver)
            && pin.stream == self.stream
        {
            pin.until = Some(Instant::now() + self.pin_time);
        }
    }
}
