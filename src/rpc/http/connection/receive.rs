//! The receiving half of a connection: one function per frame type.

use bytes::Bytes;

use super::{
    Connection, ConnectionPhase, Event, FrameParseResult, PartialHeaderBlock, ShutdownState, StreamOrConnError,
};
use crate::http::flow::{MAX_WINDOW, ReceiveWindow, SendWindow};
use crate::http::frame::{self, ErrorCode, FrameHeader, flag, kind, read_u32, setting};
use crate::http::stream::{Stream, StreamKey};
use crate::limits::{
    HTTP_CONTINUATION_FRAMES, HTTP_EXCESS_HEADER_BYTES, HTTP_FRAME_BYTES, HTTP_IDLE_FRAMES_PER_RESET,
    HTTP_ORDINARY_HEADER_BYTES, HTTP_RAPID_RESET_TIME, HTTP_STREAMS, HTTP_UNSENT_RESPONSES,
    HTTP_WINDOW_UPDATES_PER_STREAM,
};

impl Connection {
    /// Parses and handles the next received frame.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<FrameParseResult, StreamOrConnError> {
        if self.phase == ConnectionPhase::Preface && !self.read_magic()? {
            return Ok(FrameParseResult::NeedBytes);
        }
        let frame = self.input.next_frame(HTTP_FRAME_BYTES);
        let frame = frame.map_err(|_| StreamOrConnError::connection(ErrorCode::FRAME_SIZE_ERROR, "frame too long"))?;
        let Some((header, payload)) = frame else {
            return Ok(FrameParseResult::NeedBytes);
        };
        let event = self.on_frame(&header, payload)?;
        Ok(event.map_or(FrameParseResult::Again, FrameParseResult::Event))
    }

    fn read_magic(&mut self) -> Result<bool, StreamOrConnError> {
        let seen = self.input.peek();
        let length = seen.len().min(frame::PREFACE.len());
        if seen[..length] != frame::PREFACE[..length] {
            return Err(StreamOrConnError::protocol("no HTTP/2 preface"));
        }
        match self.input.take_exact(frame::PREFACE.len()) {
            Some(magic) if magic[..] == frame::PREFACE[..] => {
                self.phase = ConnectionPhase::FirstSettings;
                Ok(true)
            }
            Some(_) => Err(StreamOrConnError::protocol("no HTTP/2 preface")),
            None => Ok(false),
        }
    }

    #[inline]
    fn on_frame(&mut self, header: &FrameHeader, payload: Bytes) -> Result<Option<Event>, StreamOrConnError> {
        if self.phase == ConnectionPhase::FirstSettings {
            if header.kind != kind::SETTINGS || header.has(flag::ACK) {
                return Err(StreamOrConnError::protocol("first frame is not SETTINGS"));
            }
            self.phase = ConnectionPhase::Open;
        }
        if let Some(block) = &self.block
            && (header.kind != kind::CONTINUATION || header.stream != block.id)
        {
            return Err(StreamOrConnError::protocol("header block interrupted"));
        }
        match header.kind {
            kind::DATA => self.on_data(header, payload),
            kind::HEADERS => self.on_headers(header, &payload),
            kind::CONTINUATION => self.on_continuation(header, &payload),
            kind::RST_STREAM => self.on_reset(header, &payload),
            kind::WINDOW_UPDATE => self.on_window_update(header, &payload).map(|()| None),
            kind::SETTINGS => self.on_settings(header, &payload).map(|()| None),
            kind::PING => self.on_ping(header, &payload).map(|()| None),
            kind::PRIORITY => self.on_priority(header, &payload).map(|()| None),
            kind::GOAWAY => self.on_goaway(header, &payload).map(|()| None),
            kind::PUSH_PROMISE => Err(StreamOrConnError::protocol("PUSH_PROMISE from a client")),
            _ => self.on_idle_frame().map(|()| None),
        }
    }

    /// Rate-limits frames that advance no request, such as PRIORITY frames and frames for closed streams.
    fn on_idle_frame(&mut self) -> Result<(), StreamOrConnError> {
        if self.rate_limits.idle_frames.take(self.now) {
            Ok(())
        } else {
            Err(StreamOrConnError::calm("too many frames without progress"))
        }
    }

    /// Whether no stream of this id was ever open.
    fn is_idle(&self, id: u32) -> bool {
        id > self.last_stream || id.is_multiple_of(2)
    }

    fn on_headers(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<Option<Event>, StreamOrConnError> {
        if header.stream.is_multiple_of(2) {
            return Err(StreamOrConnError::protocol(
                "HEADERS on a stream that a client may not open",
            ));
        }
        let range =
            frame::unpad(header, payload).ok_or(StreamOrConnError::protocol("padding longer than the frame"))?;
        let mut fragment = &payload[range];
        if header.has(flag::PRIORITY) {
            let Some((priority, rest)) = fragment.split_first_chunk::<5>() else {
                return Err(StreamOrConnError::connection(
                    ErrorCode::FRAME_SIZE_ERROR,
                    "HEADERS too short for its priority",
                ));
            };
            if read_u32(priority) & MAX_WINDOW == header.stream {
                // A stream error would still require decoding the block for the HPACK table; a connection error is
                // simpler.
                return Err(StreamOrConnError::protocol("stream depends on itself"));
            }
            fragment = rest;
        }
        let end_stream = header.has(flag::END_STREAM);
        if header.has(flag::END_HEADERS) {
            return self.on_block(header.stream, end_stream, fragment);
        }
        let bytes = fragment.to_vec();
        self.block = Some(Box::new(PartialHeaderBlock {
            id: header.stream,
            end_stream,
            continuations: 0,
            bytes,
        }));
        Ok(None)
    }

    fn on_continuation(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<Option<Event>, StreamOrConnError> {
        let mut block = self
            .block
            .take()
            .ok_or(StreamOrConnError::protocol("CONTINUATION without HEADERS"))?;
        block.continuations += 1;
        if block.continuations > HTTP_CONTINUATION_FRAMES {
            return Err(StreamOrConnError::calm("header block in too many frames"));
        }
        if block.bytes.len() + payload.len() > self.block_max {
            return Err(StreamOrConnError::calm("header block too long"));
        }
        block.bytes.extend_from_slice(payload);
        if header.has(flag::END_HEADERS) {
            return self.on_block(block.id, block.end_stream, &block.bytes);
        }
        self.block = Some(block);
        Ok(None)
    }

    /// Handles a complete header block. It is always decoded, to keep the HPACK table in sync.
    fn on_block(&mut self, id: u32, end: bool, block: &[u8]) -> Result<Option<Event>, StreamOrConnError> {
        let decoded = self.decoder.decode(block, &mut self.headers);
        decoded.map_err(|_| {
            StreamOrConnError::connection(ErrorCode::COMPRESSION_ERROR, "header block cannot be decoded")
        })?;
        if id > self.last_stream {
            return self.on_request(id, end);
        }
        if let Some(stream) = self.streams.find(id) {
            return self.on_trailers(stream, end).map(Some);
        }
        if self.recently_reset.contains(&id) {
            return self.on_idle_frame().map(|()| None);
        }
        Err(StreamOrConnError::connection(
            ErrorCode::STREAM_CLOSED,
            "HEADERS on a closed stream",
        ))
    }

    fn on_request(&mut self, id: u32, end: bool) -> Result<Option<Event>, StreamOrConnError> {
        self.last_stream = id;
        if self.drain == ShutdownState::Final {
            // The stream is above the final GOAWAY's last stream ID, so the client retries it on another connection.
            self.remember_reset(id);
            return self.on_idle_frame().map(|()| None);
        }
        self.headers.check_request();
        if self.headers.is_truncated() {
            self.refuse_large_request(id, end);
            // Free the header list, whose buffer has grown with this header block.
            self.headers.clear();
            return Ok(None);
        }
        if self.headers.malformed().is_some() {
            return Err(StreamOrConnError::stream(id, ErrorCode::PROTOCOL_ERROR));
        }
        let limit = HTTP_STREAMS.min(self.config.max_concurrent_streams as usize);
        // Only complete responses pile up with each new stream, so only they justify refusing one. Streaming responses
        // wait for send capacity, however much they queue.
        let is_backed_up = self.queued > self.queue_max as usize && self.ended >= HTTP_UNSENT_RESPONSES;
        let excess_header_bytes = self.headers.size().saturating_sub(HTTP_ORDINARY_HEADER_BYTES) as u32;
        let has_room = self.streams.excess_header_bytes() + excess_header_bytes <= HTTP_EXCESS_HEADER_BYTES;
        if self.streams.len() >= limit || is_backed_up || !has_room {
            return Err(StreamOrConnError::stream(id, ErrorCode::REFUSED_STREAM));
        }
        let content_length = self.headers.content_length();
        if end && content_length.is_some_and(|length| length > 0) {
            return Err(StreamOrConnError::stream(id, ErrorCode::PROTOCOL_ERROR));
        }
        let receive = ReceiveWindow::new(self.config.stream_window);
        let mut stream = Stream::new(id, SendWindow::new(self.peer_window), receive);
        stream.progressed = self.now;
        stream.remote_open = !end;
        stream.content_left = content_length;
        stream.header_bytes = self.headers.size() as u32;
        let stream = self.streams.insert(stream);
        self.rate_limits.window_updates.credit(HTTP_WINDOW_UPDATES_PER_STREAM);
        Ok(Some(Event::Request { stream, end }))
    }

    fn on_trailers(&mut self, key: StreamKey, end: bool) -> Result<Event, StreamOrConnError> {
        // The check below modifies the header list, so the decoder must not reuse it for an identical block.
        self.decoder.forget();
        self.headers.check_trailers();
        let broken = self.headers.malformed().is_some() || self.headers.is_truncated() || !end;
        let id = key.id();
        let Some(stream) = self.streams.get_mut(key) else {
            return Err(StreamOrConnError::stream(id, ErrorCode::INTERNAL_ERROR));
        };
        if !stream.remote_open {
            return Err(StreamOrConnError::stream(id, ErrorCode::STREAM_CLOSED));
        }
        if broken || stream.content_left.is_some_and(|left| left > 0) {
            return Err(StreamOrConnError::stream(id, ErrorCode::PROTOCOL_ERROR));
        }
        stream.remote_open = false;
        Ok(Event::Trailers { stream: key })
    }

    fn on_data(&mut self, header: &FrameHeader, payload: Bytes) -> Result<Option<Event>, StreamOrConnError> {
        let id = header.stream;
        if self.is_idle(id) {
            return Err(StreamOrConnError::protocol("DATA on an idle stream"));
        }
        let content =
            frame::unpad(header, &payload).ok_or(StreamOrConnError::protocol("padding longer than the frame"))?;
        // The connection's window is replenished immediately, so a slow consumer blocks only its own stream.
        if !self.receive.receive(payload.len()) {
            return Err(StreamOrConnError::connection(
                ErrorCode::FLOW_CONTROL_ERROR,
                "DATA beyond the connection's window",
            ));
        }
        if let Some(increment) = self.receive.release(payload.len()) {
            self.write_window_update(0, increment);
        }
        let Some(key) = self.streams.find(id) else {
            if self.recently_reset.contains(&id) {
                return self.on_idle_frame().map(|()| None);
            }
            return Err(StreamOrConnError::stream(id, ErrorCode::STREAM_CLOSED));
        };
        let Some(stream) = self.streams.get_mut(key).filter(|stream| stream.remote_open) else {
            return Err(StreamOrConnError::stream(id, ErrorCode::STREAM_CLOSED));
        };
        if !stream.receive.receive(payload.len()) {
            return Err(StreamOrConnError::stream(id, ErrorCode::FLOW_CONTROL_ERROR));
        }
        let end = header.has(flag::END_STREAM) || self.input.take_empty_end(id);
        if let Some(left) = &mut stream.content_left {
            match left.checked_sub(content.len() as u64) {
                Some(rest) if rest == 0 || !end => *left = rest,
                _ => return Err(StreamOrConnError::stream(id, ErrorCode::PROTOCOL_ERROR)),
            }
        }
        stream.remote_open = !end;
        let padding = payload.len() - content.len();
        if padding > 0 {
            self.release(key, padding);
        }
        if content.is_empty() && !end {
            let is_allowed = self.rate_limits.empty_data.take(self.now);
            return if is_allowed {
                Ok(None)
            } else {
                Err(StreamOrConnError::calm("too many empty DATA frames"))
            };
        }
        // Pass an unpadded payload on as it is, which avoids another reference to its buffer.
        let data = if padding == 0 { payload } else { payload.slice(content) };
        Ok(Some(Event::Data { stream: key, data, end }))
    }

    /// Flow control: returns `length` bytes of consumed data to the stream's receive window.
    pub fn release(&mut self, stream: StreamKey, length: usize) {
        let Some(found) = self.streams.get_mut(stream) else {
            return;
        };
        if self.throttle.is_some() {
            found.receive.consume(length);
            return self.update_throttled(stream);
        }
        let increment = found.receive.release(length);
        if let Some(increment) = increment.filter(|_| found.remote_open) {
            self.write_window_update(stream.id(), increment);
        }
    }

    fn on_reset(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<Option<Event>, StreamOrConnError> {
        if payload.len() != 4 {
            return Err(StreamOrConnError::connection(
                ErrorCode::FRAME_SIZE_ERROR,
                "RST_STREAM length is not 4",
            ));
        }
        if self.is_idle(header.stream) {
            return Err(StreamOrConnError::protocol("RST_STREAM on an idle stream"));
        }
        let Some(stream) = self.streams.find(header.stream) else {
            return self.on_idle_frame().map(|()| None);
        };
        // Resetting a stream whose responses were all sent, as when a watch is cancelled, costs no more than any call.
        let is_rapid =
            |open: &Stream| open.has_outstanding_response() && self.now < open.progressed + HTTP_RAPID_RESET_TIME;
        if self.streams.get(stream).is_some_and(is_rapid) && !self.rate_limits.resets.take(self.now) {
            return Err(StreamOrConnError::calm("too many resets"));
        }
        self.remove(stream);
        // Some clients send another RST_STREAM for each frame that was still in flight.
        self.rate_limits.idle_frames.credit(HTTP_IDLE_FRAMES_PER_RESET);
        Ok(Some(Event::Reset {
            stream,
            code: ErrorCode(read_u32(payload)),
        }))
    }

    fn on_window_update(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<(), StreamOrConnError> {
        if payload.len() != 4 {
            return Err(StreamOrConnError::connection(
                ErrorCode::FRAME_SIZE_ERROR,
                "WINDOW_UPDATE length is not 4",
            ));
        }
        if !self.rate_limits.window_updates.take(self.now) {
            return Err(StreamOrConnError::calm("too many WINDOW_UPDATE frames"));
        }
        let id = header.stream;
        let increment = read_u32(payload) & MAX_WINDOW;
        if id == 0 {
            if increment == 0 {
                return Err(StreamOrConnError::protocol("WINDOW_UPDATE by 0"));
            }
            self.recheck_waiting |= !self.waiting.is_empty();
            let overflow =
                StreamOrConnError::connection(ErrorCode::FLOW_CONTROL_ERROR, "connection window above 2^31 - 1");
            return self.send.grow(increment).map_err(|_| overflow);
        }
        if self.is_idle(id) {
            return Err(StreamOrConnError::protocol("WINDOW_UPDATE on an idle stream"));
        }
        let Some(key) = self.streams.find(id) else {
            return Ok(());
        };
        if increment == 0 {
            return Err(StreamOrConnError::stream(id, ErrorCode::PROTOCOL_ERROR));
        }
        let Some(stream) = self.streams.get_mut(key) else {
            return Ok(());
        };
        stream
            .send
            .grow(increment)
            .map_err(|_| StreamOrConnError::stream(id, ErrorCode::FLOW_CONTROL_ERROR))?;
        self.recheck_waiting |= stream.wants_writable;
        self.make_ready(key);
        Ok(())
    }

    fn on_settings(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<(), StreamOrConnError> {
        if header.stream != 0 {
            return Err(StreamOrConnError::protocol("SETTINGS frame on a stream other than 0"));
        }
        let is_ack = header.has(flag::ACK);
        if !payload.len().is_multiple_of(6) || (is_ack && !payload.is_empty()) {
            return Err(StreamOrConnError::connection(
                ErrorCode::FRAME_SIZE_ERROR,
                "SETTINGS has an invalid length",
            ));
        }
        if is_ack && self.unacknowledged_settings > 0 {
            self.unacknowledged_settings -= 1;
            return Ok(());
        }
        if !self.rate_limits.settings.take(self.now) {
            return Err(StreamOrConnError::calm("too many SETTINGS frames"));
        }
        if is_ack {
            return Ok(());
        }
        let mut last_window = None;
        let mut largest_window = None;
        for entry in payload.as_chunks::<6>().0 {
            let id = u16::from_be_bytes([entry[0], entry[1]]);
            let value = read_u32(&entry[2..]);
            if id == setting::INITIAL_WINDOW_SIZE {
                last_window = Some(value);
                largest_window = largest_window.max(last_window);
            } else {
                self.on_setting(id, value)?;
            }
        }
        // Applying an initial window size visits every stream, and one frame can hold thousands of such settings. Only
        // the largest of them can overflow a window.
        for window in [largest_window, last_window].into_iter().flatten() {
            self.on_setting(setting::INITIAL_WINDOW_SIZE, window)?;
        }
        frame::write_settings_ack(self.output());
        self.count_control(frame::HEADER_LENGTH);
        Ok(())
    }

    /// Applies one of the peer's settings. SETTINGS_MAX_FRAME_SIZE is only validated, because no valid value is below
    /// the frame size that the server sends.
    fn on_setting(&mut self, id: u16, value: u32) -> Result<(), StreamOrConnError> {
        match id {
            setting::HEADER_TABLE_SIZE => self.encoder.set_table_size(value),
            setting::ENABLE_PUSH if value > 1 => {
                return Err(StreamOrConnError::protocol("ENABLE_PUSH is neither 0 nor 1"));
            }
            setting::MAX_FRAME_SIZE if !(16_384..1 << 24).contains(&value) => {
                return Err(StreamOrConnError::protocol("MAX_FRAME_SIZE out of range"));
            }
            setting::INITIAL_WINDOW_SIZE => {
                let overflow = StreamOrConnError::connection(ErrorCode::FLOW_CONTROL_ERROR, "window above 2^31 - 1");
                if value > MAX_WINDOW {
                    return Err(overflow);
                }
                let change = i64::from(value) - i64::from(self.peer_window);
                self.peer_window = value;
                for (key, stream) in self.streams.iter_mut() {
                    stream.send.shift(change).map_err(|_| overflow)?;
                    if stream.is_sendable() && !std::mem::replace(&mut stream.is_ready, true) {
                        self.ready.push_back(key);
                    }
                }
                self.recheck_waiting |= !self.waiting.is_empty();
            }
            _ => {}
        }
        Ok(())
    }

    fn on_ping(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<(), StreamOrConnError> {
        if header.stream != 0 {
            return Err(StreamOrConnError::protocol("PING frame on a stream other than 0"));
        }
        let Ok(payload) = <&[u8; 8]>::try_from(payload) else {
            return Err(StreamOrConnError::connection(
                ErrorCode::FRAME_SIZE_ERROR,
                "PING length is not 8",
            ));
        };
        if !self.rate_limits.pings.take(self.now) {
            return Err(StreamOrConnError::calm("too many PING frames"));
        }
        if header.has(flag::ACK) {
            self.on_ping_ack(payload);
            return Ok(());
        }
        frame::write_ping(self.output(), flag::ACK, payload);
        self.count_control(frame::HEADER_LENGTH + 8);
        if self
            .keepalive
            .on_ping(self.now, !self.streams.is_empty(), &self.config.keepalive)
        {
            Ok(())
        } else {
            // gRPC clients look for this exact text, and then ping less often.
            Err(StreamOrConnError::calm("too_many_pings"))
        }
    }

    fn on_priority(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<(), StreamOrConnError> {
        if header.stream == 0 {
            return Err(StreamOrConnError::protocol("PRIORITY frame on stream 0"));
        }
        let code = if payload.len() != 5 {
            ErrorCode::FRAME_SIZE_ERROR
        } else if read_u32(payload) & MAX_WINDOW == header.stream {
            ErrorCode::PROTOCOL_ERROR
        } else {
            return self.on_idle_frame();
        };
        if self.is_idle(header.stream) {
            // RST_STREAM must not be sent for an idle stream.
            return Err(StreamOrConnError::connection(code, "bad PRIORITY on an idle stream"));
        }
        Err(StreamOrConnError::stream(header.stream, code))
    }

    /// A client's GOAWAY only concerns server-initiated streams, and there are none. The client closes when it is done.
    fn on_goaway(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<(), StreamOrConnError> {
        if header.stream != 0 {
            return Err(StreamOrConnError::protocol("GOAWAY frame on a stream other than 0"));
        }
        if payload.len() < 8 {
            return Err(StreamOrConnError::connection(
                ErrorCode::FRAME_SIZE_ERROR,
                "GOAWAY too short",
            ));
        }
        self.on_idle_frame()
    }
}
