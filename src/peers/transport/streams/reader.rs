//! Decodes and validates the messages of an incoming stream.

use super::{StreamContext, StreamError};
use crate::limits::transport::CONNECTION_IO_TIMEOUT;
use crate::transport::outbox::PeerChannelKind;
use bytes::Bytes;
use ringd_log_core::peer_protocol::codec::{CodecError, MessageDecoder, MsgAppStreamDecoder, PeerStreamMessage};
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_log_core::peer_protocol::{validate, wire};
use ringd_reactor::serve::PolledSocket;
use ringd_rpc::http::http1::client::{ClientError, ResponseEvent, ResponseParser};
use std::fmt::Display;
use std::time::Duration;

/// The most reads of one stream in a loop iteration of the log core. They yield about as many bytes as one iteration
/// can apply.
const STREAM_READS_PER_ITERATION: usize = 32;

/// A decoder for either a message stream or a msgapp stream.
enum PeerStreamDecoder {
    Append(MsgAppStreamDecoder),
    Message(MessageDecoder),
}

impl PeerStreamDecoder {
    fn receive(&mut self, bytes: Bytes) {
        match self {
            PeerStreamDecoder::Append(decoder) => decoder.receive(bytes),
            PeerStreamDecoder::Message(decoder) => decoder.receive(bytes),
        }
    }

    fn next_item(&mut self) -> Result<Option<PeerStreamMessage>, CodecError> {
        match self {
            PeerStreamDecoder::Append(decoder) => decoder.next_item(),
            PeerStreamDecoder::Message(decoder) => decoder.next_item(),
        }
    }

    fn is_at_boundary(&self) -> bool {
        match self {
            PeerStreamDecoder::Append(decoder) => decoder.is_at_boundary(),
            PeerStreamDecoder::Message(decoder) => decoder.is_at_boundary(),
        }
    }
}

/// The body of a peer's unending response.
pub(crate) struct StreamReader {
    pub(super) socket: PolledSocket,
    pub(super) heard_at: Duration,
    local: u64,
    peer: u64,
    response: ResponseParser,
    /// Whether `response` may hold bytes that arrived with its head.
    is_new: bool,
    decoder: PeerStreamDecoder,
}

impl StreamReader {
    /// Reads the stream that member `peer` sends to member `local`. `response` has already parsed the response's head.
    pub(crate) fn new(
        socket: PolledSocket,
        response: ResponseParser,
        channel: PeerChannelKind,
        local: u64,
        peer: u64,
    ) -> StreamReader {
        StreamReader {
            socket,
            heard_at: Duration::ZERO,
            local,
            peer,
            response,
            is_new: true,
            decoder: match channel {
                PeerChannelKind::Append => PeerStreamDecoder::Append(MsgAppStreamDecoder::new(local, peer)),
                _ => PeerStreamDecoder::Message(MessageDecoder::default()),
            },
        }
    }

    pub(super) fn deadline(&self) -> Duration {
        self.heard_at + CONNECTION_IO_TIMEOUT
    }

    /// Delivers the messages that have arrived. Returns `Some` once the peer has ended the stream.
    pub(super) fn read(
        &mut self,
        cx: &mut StreamContext,
        now: Duration,
        deliver: &mut impl FnMut(TransportEvent),
    ) -> Result<Option<()>, StreamError> {
        // As in etcd, a member that was frozen this long drops the stale messages in its socket.
        if now >= self.deadline() {
            return Err(StreamError::TimedOut("read"));
        }
        if std::mem::take(&mut self.is_new) && self.decode(cx, deliver)? {
            return Ok(Some(()));
        }
        for _ in 0..STREAM_READS_PER_ITERATION {
            if !self.socket.is_readable() {
                break;
            }
            let response = &mut self.response;
            match self.socket.receive(&mut cx.buffer, response.input())? {
                Some(0) => response.receive(&[]),
                Some(_) => {}
                None => break,
            }
            self.heard_at = now;
            if self.decode(cx, deliver)? {
                return Ok(Some(()));
            }
        }
        Ok(None)
    }

    /// Returns whether the response has ended.
    fn decode(&mut self, cx: &StreamContext, deliver: &mut impl FnMut(TransportEvent)) -> Result<bool, StreamError> {
        while let Some(event) = self.response.next_event()? {
            match event {
                ResponseEvent::Body(bytes) => {
                    cx.counters.of(self.peer).received_bytes.add_shared(bytes.len() as u64);
                    self.decoder.receive(bytes);
                }
                ResponseEvent::End if self.decoder.is_at_boundary() => return Ok(true),
                ResponseEvent::End => return Err(StreamError::Truncated),
                ResponseEvent::Head(_) => return Err(ClientError::Malformed("response head inside a body").into()),
            }
            while let Some(item) = self.decoder.next_item()? {
                self.validate(item, cx).into_iter().for_each(&mut *deliver);
            }
        }
        Ok(false)
    }

    fn validate(&self, item: PeerStreamMessage, cx: &StreamContext) -> Option<TransportEvent> {
        let from = self.peer;
        let drop_message = |reason: &dyn Display| {
            cx.counters.of(from).received_failures.add_shared(1);
            cx.warnings.warn(&format!("{from:x}"), "dropped Raft message", reason);
            None
        };
        match item {
            PeerStreamMessage::Heartbeat => None,
            PeerStreamMessage::Message(message) => match validate::stateless(&message, self.local, Some(from)) {
                Ok(()) => Some(TransportEvent::Message(message)),
                Err(refusal) => drop_message(&refusal),
            },
            PeerStreamMessage::ProgressHints(message) => Some(TransportEvent::ProgressHints { from, message }),
            PeerStreamMessage::Unknown(number) => drop_message(&wire::WireError::MessageType(number)),
        }
    }
}
