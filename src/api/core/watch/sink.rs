//! Connects a serve core's watch hub to its gRPC streams.

use crate::core::call::caller::Caller;
use crate::counters::CoreMetrics;
use crate::limits::{API_DIRECT_BYTES, WATCH_COPIED_BYTES_MAX, WATCH_PINNED_BUFFERS};
use crate::method::Method;
use bytes::Bytes;
use ringd_grpc_server::Net;
use ringd_state_machine::mvcc::watch::{Message, StreamId, WatchResponseSink};
use std::cell::RefCell;

/// Sends watch responses on their gRPC streams.
pub(in crate::core) struct GrpcWatchSink<'a> {
    net: &'a mut Net,
    callers: &'a [Option<Caller>],
    /// Bytes sent, indexed by stream id.
    sent_bytes: &'a mut [u64],
    /// Watch streams that had no send capacity.
    blocked: RefCell<Vec<Caller>>,
    /// The addresses of the shared event buffers that responses sent without a copy keep alive.
    pinned: [Option<*const u8>; WATCH_PINNED_BUFFERS],
    metrics: &'a CoreMetrics,
}

impl<'a> GrpcWatchSink<'a> {
    /// Creates a sink for the streams in `callers`, which is indexed by stream id.
    pub(super) fn new(
        net: &'a mut Net,
        callers: &'a [Option<Caller>],
        sent_bytes: &'a mut [u64],
        metrics: &'a CoreMetrics,
    ) -> GrpcWatchSink<'a> {
        GrpcWatchSink {
            net,
            callers,
            sent_bytes,
            blocked: RefCell::default(),
            pinned: [None; WATCH_PINNED_BUFFERS],
            metrics,
        }
    }

    /// Requests a `writable` event for each watch stream that had no send capacity.
    pub(super) fn request_writable(self) {
        for caller in self.blocked.into_inner() {
            caller.request_writable(self.net);
        }
    }

    fn count(&mut self, stream: StreamId, length: usize) {
        self.sent_bytes[stream as usize] += length as u64;
        self.metrics.methods[Method::Watch as usize].sent.add(1);
        self.metrics.sent_bytes.add(length as u64);
    }

    /// Sends a message with large events without copying them, if possible. Returns whether it was sent.
    fn try_send_shared(&mut self, caller: Caller, message: &Message<'_>) -> bool {
        let Some((head, buffer, events)) = message.shared_events() else {
            return false;
        };
        let address = buffer.as_ptr();
        let is_pinned = (self.pinned.iter_mut()).any(|pinned| *pinned.get_or_insert(address) == address);
        is_pinned && self.net.try_send_shared(caller.call, head, buffer.slice(events))
    }

    fn caller(&self, stream: StreamId) -> Option<Caller> {
        *self.callers.get(stream as usize)?
    }
}

impl WatchResponseSink for GrpcWatchSink<'_> {
    fn can_send(&self, stream: StreamId) -> bool {
        let Some(caller) = self.caller(stream) else { return true };
        let has_capacity = !caller.is_open(self.net) || caller.has_capacity(self.net);
        if !has_capacity {
            self.blocked.borrow_mut().push(caller);
        }
        has_capacity
    }

    fn is_flushing(&self, stream: StreamId) -> bool {
        self.caller(stream)
            .is_some_and(|caller| self.net.is_flushing(caller.call))
    }

    fn prefers_short_messages(&self) -> bool {
        self.net.prefers_short_messages()
    }

    fn send(&mut self, stream: StreamId, message: Message<'_>) {
        let Some(caller) = self.caller(stream) else { return };
        let length = message.length();
        self.count(stream, length);
        if self.try_send_shared(caller, &message) {
            return;
        }
        // Send errors are ignored: the `cancelled` event reports a stream that has closed.
        if length <= WATCH_COPIED_BYTES_MAX {
            let _ = caller.send_message(self.net, length, |out| message.copy_to(out));
        } else if caller.begin_message(self.net, length).is_ok() {
            for part in message.to_parts() {
                let _ = caller.send_part(self.net, part);
            }
        }
    }

    fn can_send_progress(&self, stream: StreamId) -> bool {
        // Check the stream's own send queue, so that other calls' long responses cannot block progress notifications.
        let is_short = |caller: Caller| self.net.queued(caller.call) < API_DIRECT_BYTES;
        self.caller(stream).is_some_and(is_short) || self.can_send(stream)
    }

    fn begin(&mut self, stream: StreamId, length: usize) {
        let Some(caller) = self.caller(stream) else { return };
        self.count(stream, length);
        let _ = caller.begin_message(self.net, length);
    }

    fn send_part(&mut self, stream: StreamId, part: Bytes) {
        let Some(caller) = self.caller(stream) else { return };
        let _ = caller.send_part(self.net, part);
    }

    fn resume(&mut self, stream: StreamId) {
        let caller = self.caller(stream);
        self.blocked.get_mut().extend(caller);
    }
}
