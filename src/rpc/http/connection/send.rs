//! The sending half of a connection: responses, stream queues, flow control and the round-robin scheduler.

use std::time::Duration;

use bytes::Bytes;

use super::{Connection, Event};
use crate::http::frame::{self, ErrorCode, FrameHeader, HEADER_LENGTH, flag, kind};
use crate::http::hpack::HeaderField;
use crate::http::output::ZeroCopyPayloads;
use crate::http::stream::{OwnedHeaderField, QueuedTrailers, ResponseEnd, SendState, Stream, StreamKey};
use crate::limits::{
    HTTP_CONNECTION_QUEUE_BYTES, HTTP_DIRECT_BYTES, HTTP_DIRECT_FRAMES_BYTES, HTTP_FRAME_BYTES, HTTP_OUTPUT_BYTES,
    HTTP_PINGS_PER_DATA, HTTP_RESET_MEMORY, HTTP_SHARED_BYTES_MIN, HTTP_STREAM_QUEUE_BYTES,
    HTTP_WINDOW_UPDATES_PER_DATA, HTTP_WINDOW_UPDATES_PER_STREAM,
};

/// The capacity in bytes at which a waiting producer is woken. Any capacity suffices once its queue is empty.
const MIN_WAKE_BYTES: usize = 4_096;

/// The reason why a send failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The stream was reset, or its response is complete.
    #[error("cannot send on a closed HTTP/2 stream")]
    Gone,
    /// A second response header, data before the header, or any send after the end of the response.
    #[error("HTTP/2 response parts were sent out of order: {0}")]
    OutOfOrder(&'static str),
}

/// The last DATA frame written, while it is still in the output buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastDataFrame {
    stream: u32,
    /// The offset of the frame's header in the output buffer.
    start: usize,
    /// The offset at which the frame's payload ends once fully written.
    end: usize,
}

impl Connection {
    /// Sends the response headers; with `end` they are the whole response.
    pub fn respond(
        &mut self,
        stream: StreamKey,
        status: u16,
        fields: &[HeaderField<'_>],
        end: bool,
    ) -> Result<(), SendError> {
        let found = self.streams.get_mut(stream).ok_or(SendError::Gone)?;
        if found.local != SendState::Idle {
            return Err(SendError::OutOfOrder("header sent twice"));
        }
        found.local = if end { SendState::Ended } else { SendState::Open };
        self.ended += u32::from(end);
        let start = self.begin_headers(stream.id(), end);
        self.encoder.encode_response(status, fields, &mut self.output);
        self.finish_headers(start);
        if end {
            self.complete(stream);
        }
        Ok(())
    }

    /// Sends a part of the response body: immediately if it is small and flow control allows, otherwise through the
    /// stream's queue, where `data` is not copied. [`capacity`](Self::capacity) returns how much to send.
    pub fn send_data(&mut self, stream: StreamKey, data: Bytes, end: bool) -> Result<(), SendError> {
        self.send_prefixed(stream, &[], data, end)
    }

    /// Like [`send_data`](Self::send_data), with a few bytes of framing before `data`.
    pub(crate) fn send_prefixed(
        &mut self,
        stream: StreamKey,
        prefix: &[u8],
        data: Bytes,
        end: bool,
    ) -> Result<(), SendError> {
        self.check_open(stream)?;
        let length = prefix.len() + data.len();
        if length == 0 && !end {
            return Ok(());
        }
        if self.is_direct(stream, length) {
            self.write_data_header(stream, length, end);
            self.output.extend_from_slice(prefix);
            self.output.extend_from_slice(&data);
            if end {
                self.complete(stream);
            }
        } else {
            if !prefix.is_empty() {
                self.enqueue(stream, Bytes::copy_from_slice(prefix), ResponseEnd::None);
            }
            self.enqueue(
                stream,
                data,
                if end { ResponseEnd::EndStream } else { ResponseEnd::None },
            );
        }
        Ok(())
    }

    /// Like [`send_data`](Self::send_data), but `write` appends exactly `length` bytes to the buffer it is given, which
    /// is the output buffer itself if they can be sent immediately.
    ///
    /// # Panics
    /// If `write` appends a different number of bytes, which would break the framing.
    pub(crate) fn send_data_with(
        &mut self,
        stream: StreamKey,
        length: usize,
        end: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SendError> {
        self.check_open(stream)?;
        if length == 0 {
            return self.send_prefixed(stream, &[], Bytes::new(), end);
        }
        if self.is_direct(stream, length) {
            self.write_data_header(stream, length, end);
            self.reserve_output(length);
            let start = self.output.len();
            write(&mut self.output);
            assert_eq!(self.output.len() - start, length, "wrong body length on {stream:?}");
            if end {
                self.complete(stream);
            }
        } else if self.is_direct_in_frames(stream, length) {
            self.write_frames(stream, length, end, write);
        } else {
            let mut body = Vec::with_capacity(length);
            write(&mut body);
            assert_eq!(body.len(), length, "wrong body length on stream {}", stream.id());
            self.enqueue(
                stream,
                Bytes::from(body),
                if end { ResponseEnd::EndStream } else { ResponseEnd::None },
            );
        }
        Ok(())
    }

    /// Sends `prefix`, `head` and then `body`, which is not copied, if all of it can be sent immediately. Returns false
    /// otherwise. `prefix` and `head` must fit in one frame.
    pub(crate) fn try_send_shared(&mut self, stream: StreamKey, prefix: &[u8], head: &[u8], mut body: Bytes) -> bool {
        let mut framing = prefix.len() + head.len();
        let can_send = self.check_open(stream).is_ok() && self.is_direct_in_frames(stream, framing + body.len());
        if !can_send || framing >= HTTP_FRAME_BYTES || body.is_empty() {
            return false;
        }
        while !body.is_empty() {
            let payload = body.split_to(body.len().min(HTTP_FRAME_BYTES - framing));
            let header = FrameHeader {
                length: framing + payload.len(),
                kind: kind::DATA,
                flags: 0,
                stream: stream.id(),
            };
            header.write(self.output());
            if std::mem::take(&mut framing) > 0 {
                self.output.extend_from_slice(prefix);
                self.output.extend_from_slice(head);
            }
            self.shared.insert(self.output.len(), payload);
            self.count_data(stream, header.length);
        }
        self.last_data = None;
        true
    }

    /// Ends the response with trailers, after the data already queued.
    pub(crate) fn send_trailers(&mut self, stream: StreamKey, fields: &[HeaderField<'_>]) -> Result<(), SendError> {
        self.check_open(stream)?;
        let found = self.streams.get_mut(stream).ok_or(SendError::Gone)?;
        found.local = SendState::Ended;
        self.ended += 1;
        if found.has_pending() {
            let own = |field: &HeaderField<'_>| OwnedHeaderField {
                name: field.name.into(),
                value: field.value.into(),
                repeated: field.repeated,
            };
            found.tail = ResponseEnd::Trailers(QueuedTrailers(fields.iter().map(own).collect()));
            return Ok(());
        }
        self.write_trailers(stream, fields);
        Ok(())
    }

    /// Resets the stream and drops its queued data. Does nothing if it is closed.
    pub fn reset(&mut self, stream: StreamKey, code: ErrorCode) {
        if self.is_open(stream) {
            self.remove(stream);
            self.write_reset(stream.id(), code);
        }
    }

    /// The bytes that a producer may queue now within the flow control windows and the queue limits. This backpressure
    /// is advisory: sending more is not an error, but the excess is buffered in memory.
    pub(crate) fn capacity(&self, stream: StreamKey) -> usize {
        let Some(found) = self.streams.get(stream) else {
            return 0;
        };
        let own = found
            .send
            .available()
            .min(HTTP_STREAM_QUEUE_BYTES)
            .saturating_sub(found.queued);
        own.min(self.shared_capacity())
    }

    fn shared_capacity(&self) -> usize {
        (self.send.available().min(HTTP_CONNECTION_QUEUE_BYTES)).saturating_sub(self.queued)
    }

    /// Whether data on a stream would be sent immediately: its queue is empty, and both flow control windows are open.
    pub(crate) fn flows(&self, stream: StreamKey) -> bool {
        let Some(found) = self.streams.get(stream) else {
            return false;
        };
        let window = found.send.available().min(self.send.available());
        found.queued == 0 && window >= MIN_WAKE_BYTES && self.output_length() < HTTP_OUTPUT_BYTES
    }

    /// Whether both flow control windows cover the stream's queued data, and that data or the output buffer is large
    /// enough to be worth a flush.
    pub(crate) fn is_flushing(&self, stream: StreamKey) -> bool {
        self.streams.get(stream).is_some_and(|found| {
            let is_covered = found.queued <= found.send.available().min(self.send.available());
            is_covered && (found.queued >= HTTP_STREAM_QUEUE_BYTES / 2 || self.output_length() >= HTTP_OUTPUT_BYTES)
        })
    }

    /// Bytes in the stream's queue.
    pub(crate) fn queued(&self, stream: StreamKey) -> usize {
        self.streams.get(stream).map_or(0, |found| found.queued)
    }

    /// Requests one [`Event::Writable`] as soon as the stream has enough [`capacity`](Self::capacity).
    pub fn notify_writable(&mut self, stream: StreamKey) {
        let now = self.now;
        if let Some(found) = self.streams.get_mut(stream) {
            if !std::mem::replace(&mut found.wants_writable, true) {
                if !found.has_pending() {
                    found.progressed = now;
                }
                self.waiting.push(stream);
            }
            self.recheck_waiting = true;
        }
    }

    /// Wakes the producers that have waited longest, as many as the connection has capacity for. Waking thousands for
    /// each window update would cost the square of their number.
    pub(super) fn wake_producers(&mut self) {
        self.recheck_waiting = false;
        let mut wakeups = self.shared_capacity().div_ceil(MIN_WAKE_BYTES);
        if wakeups > 0 && std::mem::take(&mut self.wakes_all) {
            wakeups = usize::MAX;
        }
        let mut visited = 0;
        let count = self.waiting.len();
        while wakeups > 0 && visited < count {
            let stream = self.waiting[visited];
            visited += 1;
            let capacity = self.capacity(stream);
            let Some(found) = self.streams.get_mut(stream) else {
                continue;
            };
            if capacity < MIN_WAKE_BYTES && (capacity == 0 || found.queued > 0) {
                self.waiting.push(stream);
                continue;
            }
            found.wants_writable = false;
            self.pending.push_back(Event::Writable { stream });
            wakeups -= 1;
        }
        self.has_deferred_wakeups = 0 < visited && visited < count;
        self.waiting.drain(..visited);
        if self.waiting.len() > 2 * self.streams.len() {
            self.waiting.retain(|stream| self.streams.get(*stream).is_some());
        }
    }

    /// Whether more producers may be woken, in case the last ones leave capacity. If so, call
    /// [`next_event`](Self::next_event) again once those have run.
    pub fn take_deferred_wakeups(&mut self) -> bool {
        self.recheck_waiting |= self.has_deferred_wakeups;
        std::mem::take(&mut self.has_deferred_wakeups)
    }

    /// Whether [`take_output`](Self::take_output) would return anything.
    #[cfg(test)]
    pub(crate) fn has_output(&self) -> bool {
        !self.output.is_empty() || (self.send.available() > 0 && !self.ready.is_empty())
    }

    /// Takes all pending output, and replaces it with the empty buffer `spare`. Queued data is scheduled here, up to
    /// the output limit. This may wake waiting producers and resume parsing, so call [`next_event`](Self::next_event)
    /// again afterwards.
    pub fn take_output(&mut self, spare: Vec<u8>, now: Duration) -> Vec<u8> {
        let (buffer, shared) = self.take_vectored_output(spare, now);
        shared.flatten(buffer)
    }

    /// Like [`take_output`](Self::take_output), without copying the shared payloads into the buffer.
    pub fn take_vectored_output(&mut self, spare: Vec<u8>, now: Duration) -> (Vec<u8>, ZeroCopyPayloads) {
        debug_assert!(spare.is_empty());
        self.now = now;
        self.schedule();
        if !self.output.is_empty() {
            self.recent_output_bytes = (self.output.len() as u32).max(self.recent_output_bytes / 4 * 3);
        }
        self.control_bytes = 0;
        self.last_data = None;
        self.recheck_waiting |= !self.waiting.is_empty();
        (
            std::mem::replace(&mut self.output, spare),
            std::mem::take(&mut self.shared),
        )
    }

    /// Serves the ready streams round-robin, one frame at a time.
    fn schedule(&mut self) {
        while self.output_length() < HTTP_OUTPUT_BYTES {
            let Some(key) = self.ready.pop_front() else { return };
            let Some(stream) = self.streams.get_mut(key) else {
                continue;
            };
            stream.is_ready = false;
            let window = stream.send.available().min(self.send.available());
            let length = stream.queued.min(window).min(HTTP_FRAME_BYTES);
            let last = length == stream.queued;
            if length == 0 && !last {
                if stream.send.available() > 0 {
                    // The connection's send window is exhausted, so no stream can send; keep the round-robin order.
                    stream.is_ready = true;
                    return self.ready.push_front(key);
                }
                continue;
            }
            stream.progressed = self.now;
            let end = last && matches!(stream.tail, ResponseEnd::EndStream);
            if length > 0 || end {
                self.queued -= length;
                self.write_data_header(key, length, end);
                if let Some(stream) = self.streams.get_mut(key) {
                    stream.dequeue(length, &mut self.output, &mut self.shared);
                }
                // A frame whose payload may not be in the output buffer can't be extended.
                self.last_data.take_if(|_| length >= HTTP_SHARED_BYTES_MIN);
            }
            self.after_turn(key, last, end);
        }
    }

    fn after_turn(&mut self, key: StreamKey, last: bool, end: bool) {
        if end {
            return self.complete(key);
        }
        if !last {
            return self.make_ready(key);
        }
        let Some(stream) = self.streams.get_mut(key) else {
            return;
        };
        if let ResponseEnd::Trailers(fields) = std::mem::replace(&mut stream.tail, ResponseEnd::None) {
            let borrowed: Vec<HeaderField<'_>> = fields
                .0
                .iter()
                .map(|field| HeaderField {
                    name: &field.name,
                    value: &field.value,
                    repeated: field.repeated,
                })
                .collect();
            self.write_trailers(key, &borrowed);
        }
    }

    /// Adds a stream to the ready queue if it can send.
    pub(super) fn make_ready(&mut self, key: StreamKey) {
        if let Some(stream) = self.streams.get_mut(key)
            && stream.is_sendable()
            && !std::mem::replace(&mut stream.is_ready, true)
        {
            self.ready.push_back(key);
        }
    }

    fn check_open(&self, stream: StreamKey) -> Result<(), SendError> {
        match self.streams.get(stream).ok_or(SendError::Gone)?.local {
            SendState::Open => Ok(()),
            SendState::Idle => Err(SendError::OutOfOrder("no header yet")),
            SendState::Ended => Err(SendError::OutOfOrder("response has ended")),
        }
    }

    /// Whether data can be written straight to the output buffer: its stream has no queue, it fits both flow control
    /// windows, it is small if it would overtake other streams, and the buffer is not full.
    #[inline]
    fn is_direct(&self, stream: StreamKey, length: usize) -> bool {
        let Some(found) = self.streams.get(stream) else {
            return false;
        };
        !found.has_pending()
            && length <= found.send.available().min(self.send.available())
            && length
                <= if self.ready.is_empty() {
                    HTTP_FRAME_BYTES
                } else {
                    HTTP_DIRECT_BYTES
                }
            && self.output_length() < HTTP_OUTPUT_BYTES
    }

    /// Whether a body of a few frames can go straight to the output buffer. Only while no other stream is waiting.
    fn is_direct_in_frames(&self, stream: StreamKey, length: usize) -> bool {
        let fits = |found: &Stream| !found.has_pending() && length <= found.send.available().min(self.send.available());
        let is_free = self.ready.is_empty() && self.output_length() < HTTP_OUTPUT_BYTES;
        is_free && length <= HTTP_DIRECT_FRAMES_BYTES && self.streams.get(stream).is_some_and(fits)
    }

    /// Reserves `length` more bytes of output. Beyond a few small responses, the buffer grows to its usual size at
    /// once, because doubling would copy every response again.
    #[inline]
    fn reserve_output(&mut self, length: usize) {
        if self.output.capacity() - self.output.len() < length {
            let usual = self.recent_output_bytes as usize * 3 / 2;
            let needed = self.output.len() + length;
            let capacity = if needed > HTTP_DIRECT_BYTES {
                needed.max(usual)
            } else {
                needed
            };
            self.output.reserve(capacity - self.output.len());
        }
    }

    /// Has `write` append a body to the output buffer in one piece, then splits it in place into DATA frames.
    fn write_frames(&mut self, key: StreamKey, length: usize, end: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.output().len();
        let frames = length.div_ceil(HTTP_FRAME_BYTES);
        self.reserve_output(length + frames * HEADER_LENGTH);
        self.output.resize(start + HEADER_LENGTH, 0);
        write(&mut self.output);
        assert_eq!(
            self.output.len() - start - HEADER_LENGTH,
            length,
            "wrong body length on stream {}",
            key.id()
        );
        self.output.resize(start + length + frames * HEADER_LENGTH, 0);
        for frame in (0..frames).rev() {
            let offset = frame * HTTP_FRAME_BYTES;
            let header = FrameHeader {
                length: (length - offset).min(HTTP_FRAME_BYTES),
                kind: kind::DATA,
                flags: if end && frame + 1 == frames {
                    flag::END_STREAM
                } else {
                    0
                },
                stream: key.id(),
            };
            let from = start + HEADER_LENGTH + offset;
            let to = start + offset + frame * HEADER_LENGTH;
            if frame > 0 {
                self.output.copy_within(from..from + header.length, to + HEADER_LENGTH);
            }
            self.output[to..to + HEADER_LENGTH].copy_from_slice(&header.bytes());
            self.count_data(key, header.length);
        }
        self.last_data = None;
        if end {
            self.complete(key);
        }
    }

    fn enqueue(&mut self, key: StreamKey, data: Bytes, tail: ResponseEnd) {
        let now = self.now;
        let Some(stream) = self.streams.get_mut(key) else {
            return;
        };
        if !stream.has_pending() {
            stream.progressed = now;
        }
        self.queued += data.len();
        stream.enqueue(data);
        if matches!(tail, ResponseEnd::EndStream) {
            stream.local = SendState::Ended;
            stream.tail = tail;
            self.ended += 1;
        }
        self.make_ready(key);
    }

    /// Writes the header of a DATA frame whose payload follows, or extends the previous frame: consecutive parts of one
    /// stream share a frame. This saves bytes, and some clients close connections on which many small DATA frames
    /// arrive faster than they are read.
    #[inline]
    fn write_data_header(&mut self, key: StreamKey, length: usize, end: bool) {
        let flags = if end { flag::END_STREAM } else { 0 };
        let position = self.output().len();
        match &mut self.last_data {
            Some(last)
                if last.stream == key.id()
                    && last.end == position
                    && position + length <= last.start + HEADER_LENGTH + HTTP_FRAME_BYTES =>
            {
                last.end += length;
                let whole = (last.end - last.start - HEADER_LENGTH) as u16;
                self.output[last.start + 1..last.start + 3].copy_from_slice(&whole.to_be_bytes());
                self.output[last.start + 4] |= flags;
            }
            last => {
                let end = position + HEADER_LENGTH + length;
                *last = Some(LastDataFrame {
                    stream: key.id(),
                    start: position,
                    end,
                });
                FrameHeader {
                    length,
                    kind: kind::DATA,
                    flags,
                    stream: key.id(),
                }
                .write(&mut self.output);
            }
        }
        self.count_data(key, length);
    }

    /// Accounts for a DATA frame of `length` bytes.
    #[inline]
    fn count_data(&mut self, key: StreamKey, length: usize) {
        self.send.consume(length);
        if let Some(stream) = self.streams.get_mut(key) {
            stream.send.consume(length);
        }
        self.rate_limits.window_updates.credit(HTTP_WINDOW_UPDATES_PER_DATA);
        self.rate_limits.pings.credit(HTTP_PINGS_PER_DATA);
        self.keepalive.on_sent();
    }

    fn write_trailers(&mut self, key: StreamKey, fields: &[HeaderField<'_>]) {
        let start = self.begin_headers(key.id(), true);
        self.encoder.encode_trailers(fields, &mut self.output);
        self.finish_headers(start);
        self.complete(key);
    }

    /// Starts a HEADERS frame whose length is not known yet; returns its offset.
    #[inline]
    fn begin_headers(&mut self, id: u32, end: bool) -> usize {
        let flags = flag::END_HEADERS | if end { flag::END_STREAM } else { 0 };
        self.keepalive.on_sent();
        let output = self.output();
        let start = output.len();
        FrameHeader {
            length: 0,
            kind: kind::HEADERS,
            flags,
            stream: id,
        }
        .write(output);
        start
    }

    #[inline]
    fn finish_headers(&mut self, start: usize) {
        let length = self.output.len() - start - HEADER_LENGTH;
        if length > HTTP_FRAME_BYTES {
            return self.split_headers(start);
        }
        self.output[start + 1..start + 3].copy_from_slice(&(length as u16).to_be_bytes());
    }

    /// Splits a header block that is longer than a frame into HEADERS and CONTINUATION frames.
    #[cold]
    fn split_headers(&mut self, start: usize) {
        let block = self.output.split_off(start + HEADER_LENGTH);
        let flags = self.output[start + 4];
        let stream = frame::read_u32(&self.output[start + 5..]);
        self.output.truncate(start);
        let mut parts = block.chunks(HTTP_FRAME_BYTES).enumerate().peekable();
        while let Some((number, part)) = parts.next() {
            let ends = if parts.peek().is_none() { flag::END_HEADERS } else { 0 };
            let (kind, kept) = if number == 0 {
                (kind::HEADERS, flags & !flag::END_HEADERS)
            } else {
                (kind::CONTINUATION, 0)
            };
            FrameHeader {
                length: part.len(),
                kind,
                flags: kept | ends,
                stream,
            }
            .write(&mut self.output);
            self.output.extend_from_slice(part);
        }
    }

    /// Closes a stream whose response is fully written. If the request is unfinished, RST_STREAM(NO_ERROR) stops it.
    fn complete(&mut self, key: StreamKey) {
        let Some(stream) = self.streams.get(key) else { return };
        let remote_open = stream.remote_open;
        // Each served request raises the peer's allowance of resets, frames on closed streams and window updates.
        self.rate_limits.resets.credit(1);
        self.rate_limits.idle_frames.credit(2);
        self.rate_limits.window_updates.credit(HTTP_WINDOW_UPDATES_PER_STREAM);
        if remote_open {
            self.write_reset(key.id(), ErrorCode::NO_ERROR);
        }
        self.remove(key);
    }

    pub(super) fn write_reset(&mut self, id: u32, code: ErrorCode) {
        frame::write_reset(self.output(), id, code);
        self.remember_reset(id);
        self.count_control(HEADER_LENGTH + 4);
    }

    pub(super) fn remember_reset(&mut self, id: u32) {
        if self.recently_reset.len() >= HTTP_RESET_MEMORY {
            self.recently_reset.pop_front();
        }
        self.recently_reset.push_back(id);
    }

    pub(super) fn write_window_update(&mut self, id: u32, increment: u32) {
        frame::write_window_update(self.output(), id, increment);
        self.count_control(HEADER_LENGTH + 4);
    }

    /// Responds with 431 to a request whose header list exceeds the limit.
    pub(super) fn refuse_large_request(&mut self, id: u32, end: bool) {
        let start = self.begin_headers(id, true);
        self.encoder.encode_response(431, &[], &mut self.output);
        self.finish_headers(start);
        if !end {
            // Frames already in flight for the refused request must not count against the peer's rate limit.
            self.rate_limits.idle_frames.credit(2);
            self.write_reset(id, ErrorCode::NO_ERROR);
        }
    }
}
