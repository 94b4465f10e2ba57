//! Sends a message of known length in parts, each encoded only when there is send capacity and memory for it.
//!
//! Once the read has delayed a compaction for too long, the rest of the message is read at once and buffered. If there
//! is no memory for that, the read fails as if it had arrived after the compaction.

use crate::core::{Context, TaskExit};
use crate::encode;
use crate::error;
use crate::limits::{API_MEMORY_POLL, API_PART_BYTES};
use crate::read::memory::{MemoryReserveResult, ReadMemoryReservation};
use crate::read::walk::{RangeIterator, fill, row_length, with_row};
use ringd_grpc_server::ResponseMemoryPermit;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::range::ResponseFieldSelection;
use std::time::{Duration, Instant};

/// How long a read that delays a compaction waits for the memory to buffer its rest, which caches may have to give up.
const API_EVICTION_WAIT: Duration = Duration::from_millis(250);

/// A gRPC response message that is being sent in parts.
pub(crate) struct ResponsePartWriter<'a> {
    cx: &'a Context,
    part: Vec<u8>,
    /// Bytes of the response message that have not been sent, including those buffered in `part`.
    unsent: usize,
    memory: ResponsePartMemory,
}

/// The memory reservation that covers `ResponsePartWriter::part`.
enum ResponsePartMemory {
    None,
    Part(ResponseMemoryPermit),
    /// A memory reservation for all unsent bytes of the response.
    Rest {
        _grant: ReadMemoryReservation,
    },
}

impl ResponsePartWriter<'_> {
    /// Begins a message of `length` bytes.
    pub(super) fn begin(cx: &Context, length: usize) -> Result<ResponsePartWriter<'_>, TaskExit> {
        Status::check_send_length(length).map_err(TaskExit::Failed)?;
        cx.send(|net, caller| caller.begin_message(net, length))?;
        Ok(ResponsePartWriter {
            cx,
            part: Vec::new(),
            unsent: length,
            memory: ResponsePartMemory::None,
        })
    }

    /// Begins the only message of a response.
    pub(crate) fn begin_unary(cx: &Context, length: usize) -> Result<ResponsePartWriter<'_>, TaskExit> {
        let output = ResponsePartWriter::begin(cx, length)?;
        cx.response_started(length);
        Ok(output)
    }

    /// Bytes that may be appended to the response without waiting for capacity or memory.
    fn available(&self) -> usize {
        match &self.memory {
            ResponsePartMemory::None => 0,
            ResponsePartMemory::Part(reserved) => reserved.bytes().saturating_sub(self.part.len()),
            ResponsePartMemory::Rest { .. } => API_PART_BYTES,
        }
    }

    /// Sends the current part of the response, and waits for capacity and memory for a next part of at least `bytes`.
    async fn next_part(&mut self, bytes: usize) -> Result<(), TaskExit> {
        if matches!(self.memory, ResponsePartMemory::Rest { .. }) {
            return Ok(());
        }
        self.memory = ResponsePartMemory::None;
        if !self.part.is_empty() {
            let full = std::mem::take(&mut self.part);
            self.unsent -= full.len();
            self.cx.send(|net, caller| caller.send_part(net, full.into()))?;
            serve::yield_now().await;
        }
        if let Some(reserved) = self.cx.reserve(bytes.max(API_PART_BYTES).min(self.unsent)).await? {
            self.part.reserve(reserved.bytes());
            self.memory = ResponsePartMemory::Part(reserved);
            return Ok(());
        }
        let mut grant = self.cx.grant();
        let deadline = Instant::now() + API_EVICTION_WAIT;
        loop {
            match grant.grow(self.unsent) {
                MemoryReserveResult::Granted => break,
                MemoryReserveResult::Busy if Instant::now() < deadline => serve::sleep(API_MEMORY_POLL).await,
                _ => return Err(error::status(&StateError::Compacted).into()),
            }
        }
        self.part.reserve_exact(self.unsent);
        self.memory = ResponsePartMemory::Rest { _grant: grant };
        Ok(())
    }

    /// Appends a few bytes to the response message.
    pub(crate) async fn put(&mut self, bytes: &[u8]) -> Result<(), TaskExit> {
        if bytes.len() > self.available() {
            self.next_part(bytes.len()).await?;
        }
        self.part.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends the next `rows` key-values of `walk` to the response message.
    pub(super) async fn put_rows(&mut self, walk: &mut RangeIterator, rows: usize) -> Result<(), TaskExit> {
        let cx = self.cx;
        let mut left = rows;
        let mut buffer = Vec::new();
        let mut view = None;
        while left > 0 {
            if walk.batch.is_empty() {
                view = None;
            }
            if !fill(cx, walk).await? {
                tracing::error!(
                    rows,
                    "range found fewer keys while sending than it had counted at the same revision; failing the request"
                );
                return Err(error::expired().into());
            }
            let seen = view.get_or_insert_with(|| cx.view());
            let available = self.available();
            left -= (walk.batch).put(seen, cx.pages(), walk.projection, left, available, &mut self.part);
            if left == 0 {
                break;
            }
            let length = walk.batch.next_length(seen, cx.pages(), walk.projection);
            if let Some(length) = length
                .map(encode::kv_length)
                .filter(|length| *length > self.available())
                && !matches!(self.memory, ResponsePartMemory::Rest { .. })
            {
                // Do not hold a view while waiting for the client.
                view = None;
                walk.batch.release_pages();
                self.next_part(length).await?;
                continue;
            }
            // The next key-value has to be fetched from disk, or is encoded alone.
            let reads_records = walk.projection != ResponseFieldSelection::FromIndex;
            if reads_records && walk.batch.read_ahead(cx.pages(), seen, true).await {
                continue;
            }
            let Some(row) = walk.batch.pop() else {
                continue;
            };
            left -= 1;
            let length = encode::kv_length(row_length(cx, seen, &row, walk.projection, &mut buffer).await?);
            if length > self.available() {
                // Do not hold a view while waiting for the client.
                view = None;
                walk.batch.release_pages();
                self.next_part(length).await?;
            }
            let seen = view.get_or_insert_with(|| cx.view());
            let tag = walk.batch.tag();
            let put = |row: &[u8]| encode::put_field(&mut self.part, tag, row);
            with_row(cx, seen, &row, walk.projection, &mut buffer, put).await?;
        }
        walk.batch.release_pages();
        Ok(())
    }

    /// Appends the last few bytes of the response message and sends its unsent rest.
    pub(crate) async fn end(mut self, tail: &[u8]) -> Result<(), TaskExit> {
        self.part.extend_from_slice(tail);
        match self.memory {
            ResponsePartMemory::Rest { .. } => self.cx.send_parts(&self.part).await,
            _ => self.cx.send(|net, caller| caller.send_part(net, self.part.into())),
        }
    }
}
